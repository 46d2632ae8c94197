//! Splits a peer request that is too long for one message between nodes, and joins it again.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The maximum length of a request or of a part. Escaped as JSON, that fits a message between nodes.
pub(super) const MAX_PART_BYTES: usize = 256 << 10;

/// How long the first parts of a request are kept while the next one has not arrived.
const KEPT_FOR: Duration = Duration::from_secs(15);

/// A piece of the JSON of a question.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Part {
    /// The same for all parts of a question.
    question: u64,
    text: String,
    is_last: bool,
}

/// Splits a long request to a peer into parts of at most `MAX_PART_BYTES`, in the order in which they must be sent. All
/// parts carry the same random id, `question`, by which the peer joins them.
pub(super) fn split(mut text: &str) -> impl Iterator<Item = Part> {
    let question = Uuid::new_v4().as_u64_pair().0;
    std::iter::from_fn(move || {
        let (first, rest) = text.split_at(text.floor_char_boundary(MAX_PART_BYTES));
        text = rest;
        (!first.is_empty()).then(|| Part {
            question,
            text: first.to_owned(),
            is_last: rest.is_empty(),
        })
    })
}

/// The requests of which some parts have arrived.
#[derive(Default)]
pub(super) struct Joiner(HashMap<u64, (Instant, String)>);

impl Joiner {
    /// Appends a part to the text of its request, whose id is `question`. Returns the whole text if this is the last
    /// part. Also forgets incomplete texts that have had no part for `KEPT_FOR`.
    pub(super) fn push(&mut self, part: Part, now: Instant) -> Option<String> {
        self.0.retain(|_, (at, _)| now < *at + KEPT_FOR);
        let mut text = self.0.remove(&part.question).map(|(_, text)| text).unwrap_or_default();
        text.push_str(&part.text);
        if part.is_last {
            return Some(text);
        }
        self.0.insert(part.question, (now, text));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_text_is_split_between_characters_and_joined_again() {
        let (text, mut joiner) = ("\u{20ac}".repeat(MAX_PART_BYTES), Joiner::default());
        let joined: Vec<_> = split(&text).map(|part| joiner.push(part, clock::now())).collect();
        assert_eq!(joined, [None, None, None, Some(text)]);
        assert!(joiner.0.is_empty());
    }
}
