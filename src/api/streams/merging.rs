//! Merges the parts of a run into few messages, and takes those apart again. A message costs far more memory than a
//! token, so a stream that has ended is kept in this form.

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use serde_json::Value;

use super::writer::PART_BYTES;
use crate::message::stream::{EntryKind, Merged, StreamEnd, StreamEntry};

/// Collects the parts of one run.
#[derive(Debug, Default)]
pub(super) struct Merger {
    full: Vec<Chunk>,
    last: Chunk,
}

/// The contents of one merged message.
#[derive(Debug, Default)]
struct Chunk {
    merged: Merged,
    cuts: Vec<u8>,
    json: Vec<(usize, Value)>,
    bytes: usize,
}

impl Merger {
    /// Adds the parts of an entry.
    pub(super) fn add(&mut self, StreamEntry { step, json, .. }: StreamEntry) {
        let EntryKind::Parts(_, parts) = step else { return };
        let mut json = json.into_iter().peekable();
        for (at, part) in parts.iter().enumerate() {
            match json.next_if(|&(place, _)| place == at) {
                Some((_, value)) => self.add_json(value),
                None => self.add_text(part),
            }
        }
    }

    /// Adds a part of text, which must not be empty.
    fn add_text(&mut self, part: &str) {
        let chunk = self.chunk_for(part.len());
        chunk.merged.text += part;
        let last_byte = chunk.merged.text.len() - 1;
        chunk.cuts.resize(last_byte / 8 + 1, 0);
        chunk.cuts[last_byte / 8] |= 1 << (last_byte % 8);
        chunk.merged.next += 1;
    }

    fn add_json(&mut self, part: Value) {
        // Its place and the punctuation take room too.
        let chunk = self.chunk_for(part.to_string().len() + 9);
        chunk.json.push((chunk.merged.next - chunk.merged.first, part));
        chunk.merged.next += 1;
    }

    pub(super) fn into_entries(mut self, run: u64, end: StreamEnd) -> Vec<StreamEntry> {
        self.last.merged.end = Some(end);
        self.full.push(self.last);
        let entry = |Chunk { merged, cuts, json, .. }| {
            let merged = Merged { cuts: STANDARD_NO_PAD.encode(cuts), ..merged };
            StreamEntry { json, ..StreamEntry::new(run, EntryKind::Merged(merged)) }
        };
        self.full.into_iter().map(entry).collect()
    }

    /// Returns the chunk that takes a further part, and counts the part's bytes there.
    fn chunk_for(&mut self, bytes: usize) -> &mut Chunk {
        if self.last.bytes >= PART_BYTES {
            let first = self.last.merged.next;
            let merged = Merged { first, next: first, ..Merged::default() };
            self.full.push(std::mem::replace(&mut self.last, Chunk { merged, ..Chunk::default() }));
        }
        self.last.bytes += bytes;
        &mut self.last
    }
}

/// Returns the parts as they were appended, with an empty text in the place of each one of `json`.
pub(super) fn parts_of(merged: &Merged, json: &[(usize, Value)]) -> Vec<String> {
    let cuts = STANDARD_NO_PAD.decode(&merged.cuts).unwrap_or_default();
    let is_cut = |byte: usize| cuts.get(byte / 8).is_some_and(|bits| bits >> (byte % 8) & 1 == 1);
    let mut json_places = json.iter().map(|&(place, _)| place).peekable();
    let mut parts = Vec::new();
    let mut text = String::new();
    for (at, letter) in merged.text.char_indices() {
        while json_places.next_if_eq(&parts.len()).is_some() {
            parts.push(String::new());
        }
        text.push(letter);
        if is_cut(at + letter.len_utf8() - 1) {
            parts.push(std::mem::take(&mut text));
        }
    }
    parts.extend(json_places.map(|_| String::new()));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{message::Message, proto::dice::Dice, proto::wire::MAX_MESSAGE_BYTES};

    #[test]
    fn any_parts_come_apart_as_they_were_appended() {
        let long = "\u{1}".repeat(PART_BYTES);
        for seed in 0..200 {
            let mut dice = Dice::new(seed);
            let texts = ["", "", "a", "\n\"", "\u{e9}t\u{e9}", "\u{1f600}", "eight by", &long];
            let parts = Vec::from_iter((0..dice.below(12)).map(|_| dice.pick(&texts).unwrap()));
            let mut merger = Merger::default();
            for part in &parts {
                if part.is_empty() {
                    merger.add_json(Value::Null);
                } else {
                    merger.add_text(part);
                }
            }

            let mut read = Vec::new();
            for entry in merger.into_entries(1, StreamEnd::Finished) {
                assert!(Message::json(&entry).unwrap().len() <= MAX_MESSAGE_BYTES);
                let EntryKind::Merged(merged) = &entry.step else { panic!("{entry:?}") };
                assert_eq!(merged.first, read.len());
                read.extend(parts_of(merged, &entry.json));
                assert_eq!(merged.next, read.len());
            }

            assert_eq!(read, parts, "seed {seed}");
        }
    }
}
