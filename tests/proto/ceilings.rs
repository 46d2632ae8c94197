//! Limits what the excuses of a seeded run may cover, so that none grows unnoticed.

use std::fmt::Debug;

/// The lowest ceiling of a short run. One fault can need its excuse for a few pushes at once.
const LOWEST: u64 = 3;

/// Fails if an excuse has covered more than its ceiling, which is for 100 seeds. An excuse without one may cover nothing.
/// `excuse` is the name of a variant, because the count may come from another process.
pub(crate) fn check(excuse: &str, covered: u64, seeds: u64, ceilings: &[(impl Debug, u64)]) {
    let per_hundred = ceilings
        .iter()
        .find(|(known, _)| format!("{known:?}") == excuse)
        .map_or(0, |(_, most)| *most);
    let most = (per_hundred * seeds).div_ceil(100).max(per_hundred.min(LOWEST));
    assert!(
        covered <= most,
        "the excuse `{excuse}` covers {covered} in {seeds} seeds, and its ceiling is {most}: find out why it has grown"
    );
}
