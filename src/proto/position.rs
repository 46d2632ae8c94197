//! Positions: how far a reader has read, or what a node has stored, as one number for each origin.
//!
//! A [`Position`] means the same on every node, because an operation has the same origin and number
//! everywhere. It describes what a node knows: the next operation of each journal that it lacks. It
//! also describes where a session is in a topic: the next message that it has not read.
//!
//! # Invariants
//!
//! 1. Origins are in ascending order, and each occurs at most once.
//! 2. No number is zero: an origin that is not listed is at its first operation.
//! 3. A position from outside has at most [`MAX_ORIGINS`](Position::MAX_ORIGINS) origins.

use std::{fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use smallvec::SmallVec;
use thiserror::Error;

use super::tools::preload;
use crate::id::{MessageId, NodeId, Seq};

/// The made-up origin of the messages of retired nodes. Their numbers in it are their [times](super::Time).
pub(crate) const PAST: NodeId = NodeId::from_bits(0);

/// A version vector: the next unseen operation of each origin. By default, nothing was seen.
#[derive(Debug, Default, Eq, Hash, PartialEq)]
pub struct Position(SmallVec<(NodeId, Seq), 2>); // Most topics have one or two origins.

impl Position {
    /// The most origins that a position from a peer or a client may name.
    pub const MAX_ORIGINS: usize = 256;

    /// The longest token, in characters: enough for every position. Most have about 15 for each node.
    pub const MAX_TOKEN_CHARS: usize = (1 + Self::MAX_ORIGINS * (8 + 10)).div_ceil(3) * 4;

    /// The most other nodes whose operations a node applies. A position also names the node itself, and the past.
    pub(crate) const MAX_OTHERS: usize = Self::MAX_ORIGINS - 2;

    /// The first byte of a token, before it is encoded as text.
    const TOKEN_VERSION: u8 = 1;

    /// Creates a position at which nothing was seen.
    pub const fn new() -> Self {
        Self(SmallVec::new())
    }

    /// Records that everything of `origin` before `next` was seen. Never moves back. Returns
    /// whether that was new.
    #[inline]
    pub fn advance(&mut self, origin: NodeId, next: Seq) -> bool {
        match self.0.binary_search_by_key(&origin, |&(node, _)| node) {
            Ok(at) if self.0[at].1 < next => self.0[at].1 = next,
            Err(at) if next > Seq::FIRST => self.insert(at, origin, next),
            Ok(_) | Err(_) => return false,
        }
        true
    }

    #[cold]
    fn insert(&mut self, at: usize, origin: NodeId, next: Seq) {
        self.0.reserve_exact(1); // There are many positions, and each seldom gets another origin.
        self.0.insert(at, (origin, next));
    }

    /// Goes back to before a message, as if neither it nor later operations of its origin had been seen.
    pub(crate) fn retreat(&mut self, id: MessageId) {
        if id.seq == Seq::FIRST {
            self.forget(id.origin);
        } else if let Ok(at) = self.0.binary_search_by_key(&id.origin, |&(node, _)| node) {
            self.0[at].1 = self.0[at].1.min(id.seq);
        }
    }

    /// Returns how much memory the entries take, in bytes.
    pub(super) fn cost(&self) -> usize {
        size_of_val(&self.0[..])
    }

    /// Adds everything that `other` has seen. Returns whether any of it was new.
    pub fn merge(&mut self, other: &Self) -> bool {
        let mut news = false;
        for &(origin, next) in &other.0 {
            news |= self.advance(origin, next);
        }
        news
    }

    /// Keeps only what `other` has seen as well.
    pub fn meet(&mut self, other: &Self) {
        self.0.retain_mut(|(origin, next)| {
            *next = other.get(*origin).min(*next);
            *next > Seq::FIRST
        });
    }

    /// Removes `origin`, as if nothing of it had been seen.
    pub fn forget(&mut self, origin: NodeId) {
        self.0.retain(|(node, _)| *node != origin);
    }

    /// Removes the origins for which `keep` returns false.
    pub(super) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|(origin, _)| keep(*origin));
    }

    /// Removes all origins, and keeps the memory.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// [Preloads](preload) the entries.
    #[inline]
    pub(super) fn preload(&self) {
        if let (Some(first), Some(last)) = (self.0.first(), self.0.last()) {
            preload::touch(first.0);
            preload::touch(last.1);
        }
    }

    /// Records that a message was seen, and all earlier ones of its origin.
    pub(crate) fn pass(&mut self, id: MessageId) {
        self.advance(id.origin, id.seq.next());
    }

    /// Returns the next operation of `origin` that was not seen yet.
    #[inline]
    pub fn get(&self, origin: NodeId) -> Seq {
        super::tools::work::step();
        match self.0.binary_search_by_key(&origin, |&(node, _)| node) {
            Ok(at) => self.0[at].1,
            Err(_) => Seq::FIRST,
        }
    }

    /// Returns whether this message was seen.
    pub fn covers(&self, id: MessageId) -> bool {
        id.seq < self.get(id.origin)
    }

    /// Returns whether this position covers everything that `other` covers.
    #[inline]
    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|&(origin, next)| self.get(origin) >= next)
    }

    /// Returns the origins of which something was seen, in ascending order, each with its next operation.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, Seq)> {
        self.0.iter().copied()
    }

    /// Returns how many operations were seen, of all origins together.
    pub fn total(&self) -> u64 {
        self.0.iter().fold(0, |sum, &(_, next)| sum.saturating_add(next.get()))
    }

    /// Returns the position as text. Clients can hand it back to any node, on any transport.
    ///
    /// The text is Base64url without padding. It encodes a version byte and, for each origin, its 8
    /// bytes (big endian) and its number as a LEB128 varint.
    pub fn token(&self) -> String {
        let mut bytes = Vec::with_capacity(1 + self.0.len() * (8 + 10)); // A varint has up to 10 bytes.
        bytes.push(Self::TOKEN_VERSION);
        for &(origin, next) in &self.0 {
            bytes.extend(origin.to_bits().to_be_bytes());
            write_varint(&mut bytes, next.get());
        }
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Parses a token. Accepts any text: an invalid token is an error, never a panic.
    ///
    /// # Errors
    ///
    /// [`InvalidToken`] if [`token`](Self::token) cannot have returned this text.
    pub fn parse_token(token: &str) -> Result<Self, InvalidToken> {
        if token.len() > Self::MAX_TOKEN_CHARS {
            return Err(InvalidToken);
        }
        let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| InvalidToken)?;
        let (&Self::TOKEN_VERSION, mut rest) = bytes.split_first().ok_or(InvalidToken)? else {
            return Err(InvalidToken);
        };
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let (origin, tail) = rest.split_first_chunk().ok_or(InvalidToken)?;
            let (next, tail) = read_varint(tail).ok_or(InvalidToken)?;
            entries.push((NodeId::from_bits(u64::from_be_bytes(*origin)), Seq::new(next)));
            rest = tail;
        }
        Self::from_entries(entries).ok_or(InvalidToken)
    }

    /// Creates a position from entries. Returns `None` if they break an invariant.
    fn from_entries(entries: Vec<(NodeId, Seq)>) -> Option<Self> {
        let ascending = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let positive = entries.iter().all(|&(_, next)| next > Seq::FIRST);
        (ascending && positive && entries.len() <= Self::MAX_ORIGINS)
            .then(|| Self(SmallVec::from(&entries[..])))
    }
}

/// The [token](Position::token).
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.token())
    }
}

/// Parses a [token](Position::token).
impl FromStr for Position {
    type Err = InvalidToken;

    fn from_str(token: &str) -> Result<Self, InvalidToken> {
        Self::parse_token(token)
    }
}

impl Clone for Position {
    /// A derived clone would round the capacity up.
    fn clone(&self) -> Self {
        Self(SmallVec::from(&self.0[..]))
    }
}

impl Serialize for Position {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_slice().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_entries(Vec::deserialize(deserializer)?)
            .ok_or_else(|| de::Error::custom("not a position"))
    }
}

impl FromIterator<(NodeId, Seq)> for Position {
    fn from_iter<I: IntoIterator<Item = (NodeId, Seq)>>(entries: I) -> Self {
        let mut position = Self::new();
        for (origin, next) in entries {
            position.advance(origin, next);
        }
        position
    }
}

/// The text is not a position token. The request that carried it can still be served, from the start.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error("not a position token")]
#[non_exhaustive]
pub struct InvalidToken;

debug_as_sentence!(InvalidToken);

fn write_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Reads the varint at the start, which must be as short as possible. Returns it with the remaining bytes.
fn read_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (index, &byte) in bytes.iter().enumerate().take(10) {
        let bits = u64::from(byte & 0x7f);
        let shift = 7 * index as u32;
        if bits << shift >> shift != bits {
            return None;
        }
        value |= bits << shift;
        if byte < 0x80 {
            let shortest = index == 0 || byte != 0;
            return shortest.then_some((value, &bytes[index + 1..]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(entries: &[(u64, u64)]) -> Position {
        entries.iter().map(|&(node, next)| (NodeId::from_bits(node), Seq::new(next))).collect()
    }

    #[test]
    fn a_position_never_goes_back() {
        let mut position = position(&[(7, 3)]);
        assert!(!position.advance(NodeId::from_bits(7), Seq::new(2)));
        assert!(!position.advance(NodeId::from_bits(9), Seq::FIRST));
        assert!(position.advance(NodeId::from_bits(7), Seq::new(4)));
        assert!(position.advance(NodeId::from_bits(1), Seq::new(1)));
        assert_eq!(position, self::position(&[(1, 1), (7, 4)]));
    }

    #[test]
    fn merge_returns_the_maximum_and_meet_the_minimum() {
        let (a, b) = (position(&[(1, 5), (2, 1)]), position(&[(1, 3), (3, 2)]));
        let mut both = a.clone();
        assert!(both.merge(&b));
        assert!(!both.merge(&b));
        assert_eq!(both, position(&[(1, 5), (2, 1), (3, 2)]));
        assert!(both.includes(&a) && both.includes(&b) && !a.includes(&b));
        both.meet(&a);
        assert_eq!(both, a);
        both.meet(&b);
        assert_eq!(both, position(&[(1, 3)]));
    }

    #[test]
    fn a_position_token_round_trips_and_malformed_tokens_are_rejected() {
        let all = [(1, 1), (2, 127), (3, 128), (u64::MAX, u64::MAX)];
        for entries in [&all[..0], &all[..1], &all] {
            let position = position(entries);
            assert_eq!(Position::parse_token(&position.token()), Ok(position));
        }
        let refused = |bytes: &[u8]| {
            Position::parse_token(&URL_SAFE_NO_PAD.encode(bytes)) == Err(InvalidToken)
        };
        let one = [0, 0, 0, 0, 0, 0, 0, 1];
        assert!(refused(&[]), "no version");
        assert!(refused(&[2]), "another version");
        assert!(refused(&[&[1], &one[..7]].concat()), "half an origin");
        assert!(refused(&[&[1], &one[..], &[0x80]].concat()), "half a number");
        assert!(refused(&[&[1], &one[..], &[0]].concat()), "a zero");
        assert!(refused(&[&[1], &one[..], &[0x81, 0]].concat()), "a long number");
        assert!(refused(&[&[1], &one[..], &[0xff; 9][..], &[2]].concat()), "too large a number");
        assert!(refused(&[&[1], &one[..], &[1], &one[..], &[1]].concat()), "an origin twice");
        assert_eq!(Position::parse_token("AQ=="), Err(InvalidToken));
        let longest = position(&(1..=256).map(|node| (node, u64::MAX)).collect::<Vec<_>>());
        assert_eq!(Position::parse_token(&longest.token()), Ok(longest));
    }
}
