//! [`Bookmark`]: what a client with a single position token has received, in all topics of its session.
//!
//! A token of gRPC, an event stream or a poll is the client's position in the topic of its path, plus further
//! entries. Each of those says that the client has the messages of one origin in one topic, up to some number. They
//! stand for the session's other topics, and for what the client has from other nodes and this node lacks.
//!
//! A further entry has the form of any other. Its origin is mixed
//! with the topic's name, and its number has the highest bit set. Such entries only ever prevent duplicates: to forget
//! one loses no message.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    id::{MessageId, NodeId, Seq, TopicName},
    proto::{Entry, Position, duties::hash, limits::REMEMBERED_FOR, position::PAST},
};

/// The bit that marks the number of a further entry.
const FURTHER: u64 = 1 << 63;

/// The origin of the further entry that counts the messages of other topics.
const COUNT: NodeId = NodeId::from_bits(u64::MAX);

/// The bits of that count. A client may send any number, and counting on must not overflow.
const MAX_COUNT: u64 = u64::MAX >> 2;

/// The most further entries. At the limit, the one that has not changed for longest is forgotten. A token then
/// has 3 KB, and proxies allow 4 KB for the headers of a response.
const MAX_FURTHER: usize = 128;

/// How long a further entry is kept without a change. By then all nodes know that the client has those messages.
const KEPT: Duration = REMEMBERED_FOR;

/// What one client has received, beyond its position in the topic of its path.
#[derive(Debug)]
pub(crate) struct Bookmark {
    path: TopicName,
    /// The further entries with which the client has connected.
    received_before_connect: Position,
    /// The current further entries, each with the time of its last change, the latest last.
    other_topic_entries: VecDeque<(NodeId, Seq, Instant)>,
    /// How many messages of other topics the client has been sent.
    other_topic_messages: u64,
    /// The further entries at the last mark, with that count.
    marked: Position,
}

impl Bookmark {
    /// Returns the part of a client's token that is its position in the topic of its path.
    pub(crate) fn path_part(token: &Position) -> Position {
        token.iter().filter(|&(origin, next)| !is_further(origin, next)).collect()
    }

    /// Creates the bookmark of a client that has connected to the topic `path` with the position `token`.
    ///
    /// The bookmark keeps the token's further entries, which carry the bit `FURTHER` and say what the client has of
    /// other topics. An ordinary entry becomes a further one if it is ahead of `known`, the operations that this node
    /// has. So the client does not get those messages again once they arrive here.
    pub(crate) fn new(path: TopicName, token: &Position, known: &Position, now: Instant) -> Self {
        let mut bookmark = Self {
            path,
            received_before_connect: Position::new(),
            other_topic_entries: VecDeque::new(),
            other_topic_messages: count_of(token),
            marked: Position::new(),
        };
        for (origin, next) in token.iter().filter(|&(origin, _)| origin != COUNT) {
            if is_further(origin, next) {
                bookmark.advance(origin, next, now);
            } else if origin != PAST && next > known.get(origin) {
                bookmark.advance(
                    origin_in_topic(origin, &bookmark.path),
                    Seq::new(next.get() | FURTHER),
                    now,
                );
            }
        }
        bookmark.received_before_connect = bookmark.other_topics_position();
        bookmark
    }

    /// Removes from `entries` the messages that the client had when it connected. Records the remaining ones as sent,
    /// if they are of other topics than that of its path. Forgets records that have not changed for `KEPT`.
    ///
    /// A new session (`is_resumed` is false) has joined its other topics afresh, so it gets all of their messages, such
    /// as a last value.
    pub(crate) fn send(&mut self, entries: &mut Vec<Arc<Entry>>, is_resumed: bool, now: Instant) {
        if self.received_before_connect != Position::new() {
            let may_have = |entry: &Entry| is_resumed || *entry.topic() == self.path;
            entries.retain(|entry| {
                !(may_have(entry) && self.received_before_connect.covers(other_topic_id_of(entry)))
            });
        }
        for entry in entries {
            if *entry.topic() != self.path {
                let place = other_topic_id_of(entry);
                self.advance(place.origin, place.seq.next(), now);
                self.other_topic_messages += 1;
            }
        }
        while self
            .other_topic_entries
            .pop_front_if(|(_, _, changed)| now >= *changed + KEPT)
            .is_some()
        {}
    }

    /// Notes that a mark was set behind everything that was sent.
    pub(crate) fn mark(&mut self) {
        self.marked = self.token(None).unwrap_or_default();
    }

    /// Returns whether a client with this token has the messages of the other topics up to the last mark. The count
    /// alone proves nothing: the client may have missed them, and read as many others on a node that is cut off.
    pub(crate) fn has_reached_mark(&self, token: &Position) -> bool {
        let is_forgotten = |origin| origin != COUNT && self.next_of(origin).is_none();
        self.marked.iter().all(|(origin, next)| token.get(origin) >= next || is_forgotten(origin))
    }

    /// Returns whether a client with this token has messages of other topics that it has got from another node since.
    pub(crate) fn is_behind(&self, token: &Position) -> bool {
        token.iter().any(|(origin, next)| {
            origin != COUNT && is_further(origin, next) && self.next_of(origin) < Some(next)
        })
    }

    /// Returns the position token with which the client can resume after everything that it was sent.
    ///
    /// The token has `given`, the position in the topic of the client's path, if it reads that. It also has the entries
    /// for other topics and the count of their messages, unless it would get too long. Returns `None` if there is
    /// neither `given` nor a message of another topic.
    pub(crate) fn token(&self, given: Option<&Position>) -> Option<Position> {
        let mut further = self.other_topics_position();
        if self.other_topic_messages > 0 {
            further.advance(COUNT, Seq::new(self.other_topic_messages | FURTHER));
        }
        let Some(given) = given else { return (self.other_topic_messages > 0).then_some(further) };
        further.merge(given);
        Some(if further.iter().count() <= Position::MAX_ORIGINS { further } else { given.clone() })
    }

    /// Turns the client's position token after the message `entry` into the token before it. For a message of another
    /// topic than that of the client's path, this also lowers the token's `COUNT` of such messages by one.
    pub(crate) fn step_back(&self, token: &mut Position, entry: &Entry) {
        if *entry.topic() == self.path {
            token.retreat(entry.place());
        } else {
            token.retreat(other_topic_id_of(entry));
            token.retreat(MessageId::new(
                COUNT,
                Seq::new(count_of(token).saturating_sub(1) | FURTHER),
            ));
        }
    }

    /// Records that the client has the messages before `next` of `origin`, an id that stands for one node in one topic.
    /// The record becomes the newest in `other_topic_entries`. Beyond `MAX_FURTHER`, the oldest one is evicted.
    fn advance(&mut self, origin: NodeId, next: Seq, now: Instant) {
        let known = self.other_topic_entries.iter().position(|&(other, ..)| other == origin);
        let before = known.and_then(|index| self.other_topic_entries.remove(index));
        self.other_topic_entries.push_back((
            origin,
            before.map_or(next, |(_, old, _)| old.max(next)),
            now,
        ));
        if self.other_topic_entries.len() > MAX_FURTHER {
            self.other_topic_entries.pop_front();
        }
    }

    fn next_of(&self, origin: NodeId) -> Option<Seq> {
        self.other_topic_entries
            .iter()
            .find(|&&(other, ..)| other == origin)
            .map(|&(_, next, _)| next)
    }

    fn other_topics_position(&self) -> Position {
        self.other_topic_entries.iter().map(|&(origin, next, _)| (origin, next)).collect()
    }
}

fn is_further(origin: NodeId, next: Seq) -> bool {
    origin != PAST && next.get() & FURTHER != 0
}

fn count_of(token: &Position) -> u64 {
    token.get(COUNT).get() & MAX_COUNT
}

fn origin_in_topic(origin: NodeId, topic: &TopicName) -> NodeId {
    NodeId::from_bits(origin.to_bits() ^ hash(topic.as_str()))
}

/// Returns the id that stands for a message in the further entries.
fn other_topic_id_of(entry: &Entry) -> MessageId {
    let MessageId { origin, seq } = entry.id();
    MessageId::new(origin_in_topic(origin, entry.topic()), Seq::new(seq.get() | FURTHER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Recipients;

    fn entry(topic: &str, node: u64, seq: u64) -> Arc<Entry> {
        let id = MessageId::new(NodeId::from_bits(node), Seq::new(seq));
        Arc::new(Entry::new(id, TopicName::parse(topic).unwrap(), Recipients::Everyone, "m".into()))
    }

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn bookmark(token: &Position, known: &Position) -> (Bookmark, Instant) {
        let now = Instant::now();
        (Bookmark::new(TopicName::parse("/path").unwrap(), token, known, now), now)
    }

    fn at(node: u64, next: u64) -> Position {
        [(NodeId::from_bits(node), Seq::new(next))].into_iter().collect()
    }

    #[test]
    fn a_client_gets_exactly_what_follows_the_token_of_any_message() {
        let all = vec![entry("/a", 7, 5), entry("/a", 8, 1), entry("/b", 7, 2), entry("/b", 7, 9)];
        let (mut first, now) = bookmark(&Position::new(), &Position::new());
        first.send(&mut all.clone(), false, now);
        first.mark();
        let mut token = first.token(None).unwrap();
        for had in (1..=all.len()).rev() {
            assert_eq!(first.has_reached_mark(&token), had == all.len());
            assert_eq!(Bookmark::path_part(&token), Position::new());
            let mut again = all.clone();
            bookmark(&token.token().parse().unwrap(), &at(7, 99)).0.send(&mut again, true, now);
            assert_eq!(again.len(), all.len() - had);
            assert!(again.iter().zip(&all[had..]).all(|(one, other)| Arc::ptr_eq(one, other)));
            first.step_back(&mut token, &all[had - 1]);
        }
    }

    #[test]
    fn messages_from_another_node_do_not_confirm_those_that_the_client_has_missed() {
        let (mut here, now) = bookmark(&Position::new(), &Position::new());
        here.send(&mut vec![entry("/a", 7, 1)], true, now);
        here.mark();
        let (mut there, _) = bookmark(&Position::new(), &Position::new());
        there.send(&mut vec![entry("/a", 8, 1), entry("/a", 8, 2)], true, now);
        let token = there.token(None).unwrap();
        assert!(!here.has_reached_mark(&token));
        assert!(here.is_behind(&token));
        assert!(!there.is_behind(&token));
    }

    #[test]
    fn a_client_that_is_ahead_of_its_node_skips_what_it_has_also_after_a_further_move() {
        let (first, now) = bookmark(&at(7, 6), &at(7, 3));
        let token = first.token(Some(&at(7, 3))).unwrap();
        assert_eq!(Bookmark::path_part(&token), at(7, 3));
        for mut bookmark in [first, bookmark(&token, &at(7, 99)).0] {
            let mut entries = vec![entry("/path", 7, 5), entry("/path", 7, 6)];
            bookmark.send(&mut entries, false, now);
            assert_eq!(entries.iter().map(|entry| entry.id().seq.get()).collect::<Vec<_>>(), [6]);
        }
    }

    #[test]
    fn the_token_of_a_client_with_one_topic_is_its_position_and_others_are_bounded() {
        let (mut bookmark, now) = bookmark(&at(7, 2), &at(7, 2));
        bookmark.send(&mut vec![entry("/path", 7, 2)], true, now);
        assert_eq!(bookmark.token(Some(&at(7, 3))), Some(at(7, 3)));
        bookmark.send(&mut (2..199).map(|node| entry("/a", node, 1)).collect(), true, now);
        assert_eq!(bookmark.token(None).unwrap().iter().count(), MAX_FURTHER + 1);
        bookmark.send(&mut Vec::new(), true, now + KEPT);
        assert_eq!(bookmark.token(None).unwrap().iter().count(), 1);
    }
}
