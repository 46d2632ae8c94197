//! [`AskedQuestions`]: gives a call's questions to devices the same numbers in each run.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::TopicName;

/// The topic of a user, and the name of a question.
pub(crate) type QuestionKind = (TopicName, &'static str);

/// The numbers that one run of a call has used for its questions.
///
/// A question gives its number back unless a device may have begun it. So a run that has to ask more often than another
/// still ends with the same number, by which the device recognizes the question.
#[derive(Debug, Default)]
pub(crate) struct AskedQuestions {
    used: BTreeMap<QuestionKind, BTreeSet<u64>>,
    /// True if a device may have begun a question of an earlier run on this node.
    pub(crate) has_earlier_run_asked: bool,
}

impl AskedQuestions {
    /// Takes the lowest free number.
    pub(crate) fn take_number(&mut self, kind: QuestionKind) -> u64 {
        let used = self.used.entry(kind).or_default();
        let number = (1..).find(|number| !used.contains(number)).unwrap_or(0);
        used.insert(number);
        number
    }

    pub(crate) fn give_back(&mut self, kind: QuestionKind, number: u64) {
        self.used.entry(kind).or_default().remove(&number);
    }

    /// Begins the next run.
    pub(super) fn restart(&mut self) {
        self.has_earlier_run_asked |= self.used.values().any(|used| !used.is_empty());
        self.used.clear();
    }
}
