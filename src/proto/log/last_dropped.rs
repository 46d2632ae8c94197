//! The message that a topic has dropped last of each origin. It outlasts the origin's retirement, and decides whether
//! a reader that comes back has missed something.
//!
//! A position does not name an origin that began after it was made, nor one that was retired before. In a history,
//! the [past](super::topic_log) tells the two apart: at a retirement, it grows beyond the origin's dropped messages.

use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{Position, Time, position::PAST},
};

/// How many origins are listed, unless more are not retired. At the limit, the earliest is forgotten.
const MAX_ORIGINS: usize = 8;

/// The last dropped message of each origin with its time, the latest last. The time is [`Time::NONE`] without a
/// history, and if an old store has named the message. Such messages have no order, so only the
/// last one is listed.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastDropped(Vec<(MessageId, Time)>);

impl LastDropped {
    /// Records `id` as the last dropped message of its origin, unless a later one is listed. The list stays sorted by
    /// time. A message without a time (`Time::NONE`) has no order, so it stays only until the next one is recorded.
    ///
    /// At `MAX_ORIGINS`, the earliest origins are evicted, except those for which `is_needed` returns true.
    pub(crate) fn note(&mut self, id: MessageId, time: Time, is_needed: impl Fn(NodeId) -> bool) {
        if self.iter().any(|(known, _)| known.origin == id.origin && known.seq >= id.seq) {
            return;
        }
        if let [only @ (_, Time::NONE)] = &mut self.0[..] {
            return *only = (id, time); // The usual case without a history.
        }
        self.0.retain(|&(known, time)| known.origin != id.origin && time != Time::NONE);
        while self.0.len() >= MAX_ORIGINS
            && let Some(at) = self.0.iter().position(|(known, _)| !is_needed(known.origin))
        {
            self.0.remove(at);
        }
        let is_later = |(_, known): &(_, Time)| time != Time::NONE && *known > time;
        self.0.reserve_exact(1);
        self.0.insert(self.0.iter().position(is_later).unwrap_or(self.0.len()), (id, time));
    }

    pub(crate) fn forget_untimed(&mut self) {
        self.0.retain(|&(_, time)| time != Time::NONE);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (MessageId, Time)> {
        self.0.iter().copied()
    }

    pub(crate) fn latest(&self) -> Option<(MessageId, Time)> {
        self.0.last().copied()
    }

    /// Returns the time of the latest message, or [`Time::NONE`].
    pub(crate) fn time(&self) -> Time {
        self.latest().map_or(Time::NONE, |(_, time)| time)
    }

    /// Returns the number in the past after the dropped messages of an origin.
    pub(crate) fn end_of(&self, origin: NodeId) -> Seq {
        let timed = self.iter().find(|&(id, time)| id.origin == origin && time != Time::NONE);
        timed.map_or(Seq::FIRST, |(_, time)| time.seq().next())
    }

    /// Returns whether a position covers a dropped message, or `None` if it does not show that.
    pub(crate) fn is_covered((id, time): (MessageId, Time), position: &Position) -> Option<bool> {
        if position.get(id.origin) > Seq::FIRST {
            return Some(position.covers(id));
        }
        (time != Time::NONE).then(|| position.get(PAST) > time.seq())
    }
}
