//! [`Assembly`]: puts the latest run of a stream together from its messages, which may come in any order, and twice.
//!
//! A run comes as parts while it is written, and merged after its end. The two forms are collected apart.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    id::SortKey,
    message::{
        Message,
        stream::{EntryKind, Merged, StreamEnd, StreamEntry, WriterNotice},
    },
};

/// One writing of a stream, from its beginning.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct StreamText {
    /// The id that its writer has. It changes with each start.
    pub id: String,
    /// The text so far.
    pub text: String,
    /// What the writer has passed to `append_json`.
    pub data: Vec<Value>,
    /// `None` while it is being written. A writer whose node was only cut off goes on after a failure.
    pub end: Option<StreamEnd>,
}

#[derive(Debug, Default)]
pub(super) struct Assembly {
    run: u64,
    written: Sequence,
    merged: Sequence,
    /// The orders of the writer's last message, and of the last notice that its node is gone.
    heard_at: Option<SortKey>,
    gone_at: Option<SortKey>,
    shown: Option<StreamText>,
    revision: u64,
}

/// The parts of one form of a run.
#[derive(Debug, Default)]
struct Sequence {
    has_start: bool,
    /// How many parts `text` and `data` have.
    count: usize,
    text: String,
    data: Vec<Value>,
    /// The parts that follow a missing one, by their first number.
    waiting: BTreeMap<usize, Span>,
    /// The end, and after how many parts it comes.
    end: Option<(usize, StreamEnd)>,
}

/// The parts of one message.
#[derive(Debug)]
struct Span {
    next: usize,
    text: String,
    json: Vec<(usize, Value)>,
}

impl Assembly {
    pub(super) fn handle_message(&mut self, message: &Message, order: Option<SortKey>) {
        self.handle_page([(message, order)].into_iter());
    }

    pub(super) fn handle_page<'a>(
        &mut self,
        messages: impl Iterator<Item = (&'a Message, Option<SortKey>)>,
    ) {
        for (message, order) in messages {
            if let Ok(entry) = message.parse_json() {
                self.add(entry, order);
            }
        }
        if self.is_whole() {
            let is_gone = self.gone_at > self.heard_at;
            let end = self.best().end.as_ref().map(|(_, end)| end.clone());
            self.show(end.or_else(|| is_gone.then(StreamEnd::writer_gone)));
        }
    }

    /// Fails the run if the history has not had what it lacks.
    pub(super) fn handle_history_end(&mut self) {
        if self.run > 0 && !self.is_whole() {
            self.show(Some(StreamEnd::not_kept()));
        }
    }

    /// Returns whether no part of the run is known to be missing.
    pub(super) fn is_whole(&self) -> bool {
        self.best().is_whole()
    }

    pub(super) const fn shown(&self) -> Option<&StreamText> {
        self.shown.as_ref()
    }

    /// Returns a number that changes with [`shown`](Self::shown).
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    fn add(
        &mut self,
        StreamEntry { run, step, json, count, .. }: StreamEntry,
        at: Option<SortKey>,
    ) {
        if run > self.run {
            let (shown, revision) = (self.shown.take(), self.revision);
            *self = Self { run, shown, revision, ..Self::default() };
        }
        match step {
            _ if run < self.run => {}
            EntryKind::Start(_) => self.written.has_start = true,
            EntryKind::Parts(first, parts) => {
                self.heard_at = self.heard_at.max(at);
                let span = Span { next: first + parts.len(), text: parts.concat(), json };
                self.written.add(first, span);
            }
            EntryKind::End(_) if self.written.end.is_some() => {}
            EntryKind::End(end) => self.written.end = Some((count.unwrap_or(0), end)),
            EntryKind::Notice(WriterNotice::Gone) => self.gone_at = self.gone_at.max(at),
            EntryKind::Notice(WriterNotice::Stop) => {}
            EntryKind::Merged(Merged { end, first, next, text, .. }) => {
                self.merged.has_start |= first == 0;
                self.merged.add(first, Span { next, text, json });
                if let Some(end) = end {
                    self.merged.end = Some((next, end));
                }
            }
        }
    }

    fn best(&self) -> &Sequence {
        if self.merged.end.is_some() && self.merged.is_whole() {
            &self.merged
        } else {
            &self.written
        }
    }

    /// Extends the shown text, which is a beginning of the best one, or else of an earlier run.
    fn show(&mut self, end: Option<StreamEnd>) {
        let id = self.run.to_string();
        let known = self.shown.take().filter(|shown| shown.id == id);
        let is_new = known.is_none();
        let mut shown = known.unwrap_or_else(|| StreamText { id, ..StreamText::default() });
        let Sequence { text, data, .. } = self.best();
        let more_text = text.get(shown.text.len()..).unwrap_or_default();
        let more_data = data.get(shown.data.len()..).unwrap_or_default();
        let is_changed =
            is_new || !more_text.is_empty() || !more_data.is_empty() || shown.end != end;
        shown.text += more_text;
        shown.data.extend_from_slice(more_data);
        self.shown = Some(StreamText { end, ..shown });
        self.revision += u64::from(is_changed);
    }
}

impl Sequence {
    fn add(&mut self, first: usize, span: Span) {
        if first >= self.count && span.next > first {
            self.waiting.insert(first, span);
        }
        while let Some(Span { next, text, json }) = self.waiting.remove(&self.count) {
            self.count = next;
            self.text += &text;
            self.data.extend(json.into_iter().map(|(_, part)| part));
        }
    }

    fn is_whole(&self) -> bool {
        let lacks_last_parts = self.end.as_ref().is_some_and(|&(count, _)| count > self.count);
        self.has_start && self.waiting.is_empty() && !lacks_last_parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{dice::Dice, testing::node};

    const RUN: [&str; 8] = [
        r#"{"run":4,"parts":[0,["old"]]}"#,
        r#"{"run":5,"start":""}"#,
        r#"{"run":5,"parts":[0,["a","b"]]}"#,
        r#"{"run":5,"notice":"gone"}"#,
        r#"{"run":5,"parts":[2,["","c"]],"json":[[0,7]]}"#,
        r#"{"run":5,"end":{"end":"finished"},"count":4}"#,
        r#"{"run":5,"merged":{"first":0,"next":2,"text":"ab","cuts":""}}"#,
        r#"{"run":5,"merged":{"end":{"end":"finished"},"first":2,"next":4,"text":"c","cuts":""},"json":[[0,7]]}"#,
    ];

    fn hear(assembly: &mut Assembly, at: usize) {
        assembly.handle_message(&RUN[at].into(), Some(SortKey::new(at as u64, node(1))));
    }

    #[test]
    fn messages_in_any_order_show_a_beginning_of_the_text_and_end_only_with_all_of_it() {
        for seed in 0..500 {
            let (mut dice, mut assembly) = (Dice::new(seed), Assembly::default());
            let some = Vec::from_iter((0..dice.below(20)).map(|_| dice.below(RUN.len())));
            for at in some.into_iter().chain([7, 6]) {
                hear(&mut assembly, at);
                let Some(shown) = assembly.shown() else { continue };
                assert!("abc".starts_with(&shown.text), "seed {seed}");
                assert!(shown.end != Some(StreamEnd::Finished) || shown.text == "abc", "{seed}");
            }
            let StreamText { data, end, .. } = assembly.shown().unwrap();
            assert_eq!((data, end), (&vec![7.into()], &Some(StreamEnd::Finished)), "seed {seed}");
        }
    }

    #[test]
    fn a_run_fails_while_its_writer_is_gone_or_its_start_is_missing() {
        let mut assembly = Assembly::default();
        let mut ends = Vec::new();
        for at in [2, 1, 3, 4] {
            hear(&mut assembly, at);
            assembly.handle_history_end();
            ends.push(assembly.shown().unwrap().end.clone());
        }
        assert_eq!(ends, [Some(StreamEnd::not_kept()), None, Some(StreamEnd::writer_gone()), None]);
    }
}
