//! [`HandledKeys`]: the pushes that a closed session has handled, in little memory.
//!
//! A client whose acknowledgement was lost sends its push again in its next session. If its key is not remembered here,
//! it counts as a new push. A node that has deferred the session's close needs these keys too, to run no push again.
//!
//! A key is either a name, or a number within one run of a client.

use std::{ops::Range, sync::Arc};

use serde::{Deserialize, Serialize};

use super::call_keys::{CallKey, CallKeys};
use crate::id::{Principal, PushKey};

/// How many named keys are kept: the last ones, and as many as can be open at once.
const MAX_NAMED: usize = 64;

/// How many ranges of numbers are kept. At the limit, the first one is forgotten.
const MAX_RANGES: usize = 32;

/// The keys of a closed session's last pushes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct HandledKeys {
    /// Runs of the client, each with a range of handled numbers.
    runs: Vec<(u64, Range<u64>)>,
    /// The named keys, the latest first.
    named: Vec<Arc<str>>,
    /// Frames have this and `sender` in an array of their own.
    #[serde(skip)]
    pub(in crate::proto) calls: CallKeys,
    /// Whose session it was, if that is known. The keys count only in the later sessions of that sender.
    #[serde(skip)]
    pub(in crate::proto) sender: Option<Sender>,
}

/// The user or the guest who has sent a session's pushes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(in crate::proto) struct Sender {
    pub(in crate::proto) principal: Option<Principal>,
}

impl HandledKeys {
    /// Creates the set of a session's handled pushes from the keys of its accepted ones. `runs` has the accepted
    /// numbers of each client run, a series of pushes that the client numbers in order. `named` has the keys that are
    /// names, oldest first, of which the newest `MAX_NAMED` are kept. `open` pushes are not handled, so they are left
    /// out. Later pushes of other channels may be handled.
    pub(super) fn new<'a>(
        runs: impl Iterator<Item = (u64, Range<u64>)>,
        mut calls: CallKeys,
        named: impl DoubleEndedIterator<Item = &'a Arc<str>>,
        open: &[&PushKey],
    ) -> Self {
        let mut ranges = Vec::new();
        for (run, mut numbers) in runs {
            // The open pushes of a run are in the order of their numbers.
            for key in open {
                if let PushKey::Counted { epoch: run_id, number } = key
                    && *run_id == run
                    && numbers.contains(number)
                {
                    ranges.push((run, numbers.start..*number));
                    numbers.start = number + 1;
                }
            }
            ranges.push((run, numbers));
        }
        ranges.retain(|(_, numbers)| !numbers.is_empty());
        let is_handled = |name: &Arc<str>| !open.contains(&&PushKey::Named(Arc::clone(name)));
        let named = named.rev().filter(|name| is_handled(name)).take(MAX_NAMED).cloned();
        for call in open.iter().copied().filter_map(CallKey::of) {
            calls.remove(call);
        }
        Self { runs: ranges, named: named.collect(), calls, sender: None }
    }

    /// Adds the key of a push that a node has handled after the close.
    pub(in crate::proto) fn insert(&mut self, key: PushKey) {
        if let Some(call) = CallKey::of(&key) {
            return self.calls.insert(call);
        }
        match key {
            PushKey::Counted { epoch: run_id, number } => {
                self.add_range(run_id, number..number.saturating_add(1))
            }
            named => self.add_name(named.to_name()),
        }
    }

    /// Adds the handled pushes of `other`: its ranges of push numbers, its named keys and its calls.
    pub(in crate::proto) fn merge(&mut self, other: Self) {
        for (run, numbers) in other.runs {
            self.add_range(run, numbers);
        }
        for name in other.named.into_iter().rev() {
            self.add_name(name);
        }
        self.calls.merge(other.calls);
        self.sender = self.sender.take().or(other.sender);
    }

    /// Completes decoded keys with their further array. Old stores lack it, and have the calls among the names.
    pub(in crate::proto) fn complete(&mut self, further: Option<(CallKeys, Option<Sender>)>) {
        (self.calls, self.sender) =
            further.unwrap_or_else(|| (CallKeys::among(self.named.iter().rev()), None));
        self.named.retain(|name| CallKey::of_name(name).is_none());
        self.named.shrink_to_fit();
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.named.is_empty() && self.calls.is_empty()
    }

    /// Returns how much memory the contents take, in bytes.
    pub(in crate::proto) fn cost(&self) -> usize {
        let names: usize = self.named.iter().map(|name| name.len()).sum();
        let user = self.sender.as_ref().and_then(|sender| sender.principal.as_ref());
        let texts = names + user.map_or(0, |user| user.as_str().len());
        size_of_val(&self.runs[..]) + size_of_val(&self.named[..]) + self.calls.cost() + texts
    }

    /// Returns whether the push with this key is remembered as handled.
    pub(in crate::proto) fn has(&self, key: &PushKey) -> bool {
        match key {
            PushKey::Counted { epoch: run_id, number } => {
                self.runs.iter().any(|(run, numbers)| run == run_id && numbers.contains(number))
            }
            named => {
                CallKey::of(key).is_some_and(|call| self.calls.has(call))
                    || self.named.contains(&named.to_name())
            }
        }
    }

    /// Records that the pushes with the numbers `new` are handled. `run` identifies the series in which the client has
    /// numbered them. Extends a range that they touch, or adds one. Beyond `MAX_RANGES`, the oldest range is forgotten.
    fn add_range(&mut self, run: u64, new: Range<u64>) {
        let touches = |(other, known): &&mut (u64, Range<u64>)| {
            *other == run && known.start <= new.end && new.start <= known.end
        };
        match self.runs.iter_mut().find(touches) {
            Some((_, known)) => *known = known.start.min(new.start)..known.end.max(new.end),
            None => self.runs.push((run, new)),
        }
        if self.runs.len() > MAX_RANGES {
            self.runs.remove(0);
        }
    }

    fn add_name(&mut self, name: Arc<str>) {
        if !self.named.contains(&name) {
            self.named.truncate(MAX_NAMED - 1);
            self.named.insert(0, name);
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
        let keys =
            HandledKeys::new([(7, 2..6)].into_iter(), CallKeys::default(), names.iter(), &open);
        let handled: Vec<_> = (1..7).filter(|&number| keys.has(&counted(number))).collect();
        assert_eq!(handled, [2, 3, 5]);
        assert!(keys.has(&named("done")));
        assert!(!keys.has(&named("open")));
    }
}
