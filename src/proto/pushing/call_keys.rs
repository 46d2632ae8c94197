//! [`CallKeys`]: the keys of a session's calls, as ranges of their numbers.
//!
//! Here a *call* is any push with the key `ask:RUN.NUMBER` and a random run id, also a request about channels. Its number
//! may arrive out of order, or never. So only a number that was inserted counts as known.
//!
//! A *block* is 64 consecutive numbers of one run. A *span* is either one block with holes, or a range of full blocks.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{id::PushKey, proto::Threshold};

/// How many spans are remembered. At the limit, the one that has been unchanged for the longest time is forgotten.
const MAX_SPANS: usize = 64;

const BLOCK_LEN: u64 = u64::BITS as u64;

/// A set of calls. Its spans do not overlap, and the one that has changed last comes last.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "Vec<Span>")]
pub(in crate::proto) struct CallKeys(Vec<Span>);

impl CallKeys {
    /// Returns the calls among `names`, which has the oldest first.
    pub(super) fn among<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> Self {
        names.filter_map(CallKey::of_name).map(|call| call.0).collect::<Vec<_>>().into()
    }

    pub(super) fn insert(&mut self, call: CallKey) {
        self.add(call.0);
    }

    pub(super) fn remove(&mut self, CallKey(call): CallKey) {
        let Some(at) = self.0.iter().position(|span| span.overlaps(&call)) else { return };
        let span = self.0.remove(at);
        if span.first < call.first {
            self.add(Span { last: call.first - 1, ..span });
        }
        if call.last < span.last {
            self.add(Span { first: call.last + 1, ..span });
        }
        self.add(Span { bits: span.bits & !call.bits, ..call });
    }

    /// Adds the calls of `other`. At the limit, the latest spans of both sets stay.
    pub(super) fn merge(&mut self, other: Self) {
        for span in interleave(std::mem::take(&mut self.0), other.0) {
            self.add(span);
        }
    }

    pub(super) fn has(&self, CallKey(call): CallKey) -> bool {
        self.0.iter().rev().any(|span| span.overlaps(&call) && span.bits & call.bits != 0)
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_SPANS
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how much memory the contents take, in bytes.
    pub(super) fn cost(&self) -> usize {
        self.0.capacity() * size_of::<Span>()
    }

    /// Joins `new` with the spans that it can, and makes the result the latest span.
    fn add(&mut self, mut new: Span) {
        while let Some(at) = self.0.iter().rposition(|span| span.can_join(&new)) {
            let span = self.0.remove(at);
            new.first = new.first.min(span.first);
            new.last = new.last.max(span.last);
            new.bits |= span.bits;
        }
        if Threshold::NamedPushes.is_crossed_if(self.is_full()) {
            self.0.remove(0);
        }
        self.0.reserve_exact(1); // Most sessions need one or two.
        self.0.push(new);
    }
}

impl From<Vec<Span>> for CallKeys {
    /// Reads a peer's spans, and skips invalid ones.
    fn from(spans: Vec<Span>) -> Self {
        let mut calls = Self::default();
        for span in spans {
            if span.first == span.last || span.first < span.last && span.is_full() {
                calls.add(span);
            }
        }
        calls
    }
}

/// The key of one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallKey(Span);

impl CallKey {
    pub(super) fn of_name(name: &Arc<str>) -> Option<Self> {
        Self::of(&PushKey::Named(Arc::clone(name)))
    }

    /// Returns `None` if the key is not that of a call, or its number is beyond the last block.
    pub(super) fn of(key: &PushKey) -> Option<Self> {
        let (run_id, number) = key.as_random_question()?;
        let index = number - 1;
        let block = u32::try_from(index / BLOCK_LEN).ok()?;
        Some(Self(Span { run_id, first: block, last: block, bits: 1 << (index % BLOCK_LEN) }))
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct Span {
    run_id: u64,
    /// The first and the last block. Block 0 has the numbers 1 to 64.
    first: u32,
    last: u32,
    /// The known numbers of each block. The lowest bit stands for the lowest number.
    bits: u64,
}

impl Span {
    fn is_full(&self) -> bool {
        self.bits == u64::MAX
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.is_within(0, other)
    }

    /// Returns whether one span can hold exactly the numbers of both.
    fn can_join(&self, other: &Self) -> bool {
        self.overlaps(other) || self.is_full() && other.is_full() && self.is_within(1, other)
    }

    fn is_within(&self, blocks: u32, other: &Self) -> bool {
        self.run_id == other.run_id
            && self.first <= other.last.saturating_add(blocks)
            && other.first <= self.last.saturating_add(blocks)
    }
}

/// Merges two lists that have their latest items last, by each item's distance from the end.
pub(super) fn interleave<T>(mut one: Vec<T>, mut other: Vec<T>) -> impl Iterator<Item = T> {
    let mut latest_first = Vec::new();
    while !one.is_empty() || !other.is_empty() {
        latest_first.extend(one.pop());
        latest_first.extend(other.pop());
    }
    latest_first.into_iter().rev()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::proto::dice::Dice;

    fn call(run: u64, number: u64) -> CallKey {
        CallKey::of(&PushKey::question(u64::MAX - run, number)).unwrap()
    }

    #[test]
    fn it_agrees_with_a_set_in_any_order_of_numbers() {
        for seed in 0..20 {
            let mut dice = Dice::new(seed);
            let mut halves = [CallKeys::default(), CallKeys::default()];
            let mut set = BTreeSet::new();
            for _ in 0..seed * 400 {
                let (run, number) = (dice.between(0, 1), dice.between(1, 400));
                halves[dice.below(2)].insert(call(run, number));
                set.insert((run, number));
            }
            let [mut calls, other] = halves;
            calls.merge(rmp_serde::from_slice(&rmp_serde::to_vec(&other).unwrap()).unwrap());
            let removed = dice.between(1, 400);
            calls.remove(call(0, removed));
            set.remove(&(0, removed));
            for (run, number) in (1..500).flat_map(|number| [(0, number), (1, number)]) {
                assert_eq!(
                    calls.has(call(run, number)),
                    set.contains(&(run, number)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn a_merge_at_the_limit_keeps_the_latest_calls_of_both_sides() {
        let [mut calls, other] = [0..100, 100..200]
            .map(|runs| CallKeys::from(runs.map(|run| call(run, 1).0).collect::<Vec<_>>()));
        calls.merge(other);
        assert!((68..100).chain(168..200).all(|run| calls.has(call(run, 1))));
    }

    #[test]
    fn invalid_spans_of_a_peer_are_skipped() {
        let endless = Span { run_id: 1, first: 0, last: u32::MAX, bits: 0 };
        let reversed = Span { run_id: 1, first: 1, last: 0, bits: u64::MAX };
        assert!(CallKeys::from(vec![endless, reversed]).is_empty());
    }
}
