//! Counts what each excuse of a seeded run has covered, so that an excuse cannot grow unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use crate::EXCUSED;

/// For each excuse, the pushes or other things that it has covered.
#[derive(Default)]
pub(crate) struct Excuses(BTreeMap<&'static str, BTreeSet<String>>);

impl Excuses {
    /// Notes that an excuse covers something. Each thing counts once.
    pub(crate) fn cover(&mut self, excuse: &'static str, what: impl ToString) {
        self.0.entry(excuse).or_default().insert(what.to_string());
    }

    /// Lists excuses in the summary, also if they cover nothing.
    pub(crate) fn list(&mut self, excuses: &[&'static str]) {
        for excuse in excuses {
            self.0.entry(excuse).or_default();
        }
    }

    /// Returns the words for the summary of a run.
    pub(crate) fn counts(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(excuse, covered)| format!("{EXCUSED}{excuse}={}", covered.len()))
    }
}
