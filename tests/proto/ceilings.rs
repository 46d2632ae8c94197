//! Limits what the excuses of a seeded run may cover, so that none grows unnoticed.

use std::fmt::Debug;

/// From so many seeds on, a ceiling has no margin for chance. A shorter run may never cover more than so many.
const ENOUGH_SEEDS: u64 = 30;

/// Fails if an excuse has covered more than its ceiling, which is for 100 seeds. An excuse without one may cover nothing.
/// `excuse` is the name of a variant, because the count may come from another process.
pub(crate) fn check(excuse: &str, covered: u64, seeds: u64, ceilings: &[(impl Debug, u64)]) {
    let per_hundred = ceilings
        .iter()
        .find(|(known, _)| format!("{known:?}") == excuse)
        .map_or(0, |(_, most)| *most);
    let scaled = |seeds: u64| (per_hundred * seeds).div_ceil(100);
    // Chance alone moves a count by about its square root, which matters in a short run.
    let with_margin = scaled(seeds) + 2 * scaled(seeds).isqrt();
    let most = with_margin.min(scaled(seeds.max(ENOUGH_SEEDS)));
    assert!(
        covered <= most,
        "the excuse `{excuse}` covers {covered} in {seeds} seeds, and its ceiling is {most}: find out why it has grown"
    );
}
