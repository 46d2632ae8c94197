//! [`HandledKeys`]: the pushes that a closed session has handled, in little memory.
//!
//! A client whose acknowledgement was lost sends its push again in its next session. A key that is not remembered here
//! makes an ordinary push then.

use std::{ops::Range, sync::Arc};

use crate::id::PushKey;

/// How many named keys are kept: the last ones, and as many as can be open at once.
const MAX_NAMED: usize = 64;

/// The keys of a closed session's last pushes.
#[derive(Debug, Default)]
pub(in crate::proto) struct HandledKeys {
    /// For each run of the client, its last numbers without a gap.
    runs: Box<[(u64, Range<u64>)]>,
    named: Box<[Arc<str>]>,
}

impl HandledKeys {
    /// Takes the accepted keys, the oldest name first. Leaves out those that are `open`, since no handler will get them.
    pub(super) fn new<'a>(
        runs: impl Iterator<Item = (u64, Range<u64>)>,
        named: impl DoubleEndedIterator<Item = &'a Arc<str>>,
        open: &[&PushKey],
    ) -> Self {
        let runs = runs.map(|(run, numbers)| {
            let open = open.iter().filter_map(|key| match key {
                PushKey::Counted { epoch, number } if *epoch == run => Some(*number),
                _ => None,
            });
            (run, numbers.start..open.min().unwrap_or(numbers.end))
        });
        let is_handled = |name: &Arc<str>| !open.contains(&&PushKey::Named(Arc::clone(name)));
        let named = named.rev().filter(|name| is_handled(name)).take(MAX_NAMED).cloned();
        Self { runs: runs.collect(), named: named.collect() }
    }

    pub(in crate::proto) fn has(&self, key: &PushKey) -> bool {
        match key {
            PushKey::Counted { epoch, number } => {
                self.runs.iter().any(|(run, numbers)| run == epoch && numbers.contains(number))
            }
            PushKey::Named(name) => self.named.contains(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_that_was_still_open_does_not_count_as_handled() {
        let counted = |number| PushKey::Counted { epoch: 7, number };
        let named = |name: &str| PushKey::Named(name.into());
        let names: [Arc<str>; 2] = ["done".into(), "open".into()];
        let open = [&counted(4), &named("open")];
        let keys = HandledKeys::new([(7, 2..6)].into_iter(), names.iter(), &open);
        let handled: Vec<_> = (1..7).filter(|&number| keys.has(&counted(number))).collect();
        assert_eq!(handled, [2, 3]);
        assert!(keys.has(&named("done")));
        assert!(!keys.has(&named("open")));
    }
}
