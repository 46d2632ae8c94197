//! Writes to [maps](crate::proto::Maps), and repairs them on peers and in clients.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Core, Refused};
use crate::{
    id::{Cause, MessageId, SessionId, SortKey, TopicName},
    message::Message,
    proto::{
        Act, MapUsage, Op, Recipients, Time,
        maps::{Repair, Write},
        wire::{
            MAX_MESSAGE_BYTES,
            maps::{Checksum, EntryName, WriteNumber},
        },
    },
};

/// The room that a write's event needs in addition to its value, in bytes. It is enough for any key.
const EVENT_BYTES: usize = 2 << 10;

/// Why a map was not changed.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_enums, reason = "the node must handle each")]
pub enum MapRefused {
    /// The write would exceed this limit.
    Full(MapUsage),
    /// The topic takes no such message now.
    Topic(Refused),
}

impl Core {
    /// Sets a key of a topic's map to a `value` in JSON, or removes it. This beats all writes that this node knows.
    ///
    /// # Errors
    ///
    /// [`MapRefused`]: nothing changed.
    pub fn write_map(
        &mut self,
        topic: &TopicName,
        key: &str,
        value: Option<&str>,
        now: Instant,
    ) -> Result<MessageId, MapRefused> {
        let name = EntryName::new(topic, key);
        let time = self.prepare_write(&name, value, now)?;
        let call = None;
        Ok(self.commit_write(name, value, time, call, now))
    }

    /// Checks that a write has room, and returns its time.
    pub(super) fn prepare_write(
        &mut self,
        name: &EntryName,
        value: Option<&str>,
        now: Instant,
    ) -> Result<Time, MapRefused> {
        let topic = name.topic();
        self.check(Act::Write).map_err(MapRefused::Topic)?;
        if let Some(value) = value {
            let bytes = value.len() + EVENT_BYTES;
            if bytes > MAX_MESSAGE_BYTES {
                return Err(MapRefused::Topic(Refused::TooLarge { bytes }));
            }
            if let Some(usage) = self.replica.maps().exceeded_by(name, value) {
                return Err(MapRefused::Full(usage));
            }
        }
        self.make_room_for(topic, now).map_err(MapRefused::Topic)?;
        // The event gets the same time, which must follow those of the topic's other messages.
        let earliest = self.next_time_in(topic, now).since_1970();
        Ok(self.replica.maps().next_time(name, earliest, self.id, now))
    }

    pub(super) fn commit_write(
        &mut self,
        name: EntryName,
        value: Option<&str>,
        time: Time,
        call: Option<(Cause, Time)>,
        now: Instant,
    ) -> MessageId {
        let number = WriteNumber::at(time);
        let number = if value.is_some() { number } else { number.removal() };
        let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
        self.commit(Op::MapWritten { name, number, value, call }, now)
    }

    /// Returns the sessions that are connected here, and whose clients may follow the map of `topic`.
    pub fn map_followers(&self, topic: &TopicName) -> Vec<SessionId> {
        let mut followers = self.connected_subscribers(topic);
        followers.retain(|session| self.attachment_of(*session).is_some());
        followers
    }

    /// Sends a map's checksum to its [followers](Self::map_followers). It reaches them after the events of all writes
    /// that it covers, and before any other. So a client whose entries have another checksum must load them again.
    pub fn send_map_checksum(&mut self, topic: &TopicName, now: Instant) {
        self.send_checksum(topic, self.replica.maps().size_of(topic).checksum, now);
    }

    /// Does the same as [`send_map_checksum`](Self::send_map_checksum) with a given checksum, such as that of a table.
    pub(crate) fn send_checksum(&mut self, topic: &TopicName, checksum: Checksum, now: Instant) {
        if self.restoring.is_some() {
            return;
        }
        let notice = format!(r#"{{"version":{}}}"#, checksum.0);
        for followers in self.map_followers(topic).chunks(Recipients::MAX_NAMED) {
            let to = Recipients::only(followers.iter().copied());
            self.publish_notice(topic, to, notice.as_str().into(), now);
        }
    }

    /// Forgets old tombstones, and makes some of the repairs that are due.
    pub(super) fn sweep_maps(&mut self, now: Instant) {
        self.replica.maps.sweep(self.limits.steps_at_once(), now);
        self.replica.answer_map_checks(self.limits.steps_at_once(), now);
        for _ in 0..self.limits.at_once.get() {
            match self.replica.maps.poll_repair() {
                Some((Repair::Check, write)) => self.check_write(write, now),
                Some((Repair::Remove, write)) => self.remove_again(&write, now),
                None => return,
            }
        }
    }

    /// Asks the peers whether they have removed a write.
    fn check_write(&mut self, Write { name, number, by }: Write, now: Instant) {
        let view = self.replica.applied().clone();
        self.commit(Op::MapChecked { name, number, write: by, view }, now);
    }

    fn remove_again(&mut self, Write { name, number, .. }: &Write, now: Instant) {
        let number = number.repeated_removal();
        self.commit(Op::MapWritten { name: name.clone(), number, value: None, call: None }, now);
        let event = name.event(None, SortKey::new(number.0, self.id));
        self.publish_notice(name.topic(), Recipients::Everyone, event.into(), now);
    }

    /// Publishes a checksum or a repair. If the topic takes no message now, a later checksum corrects the clients.
    ///
    /// The next write follows this message's time. So that time ignores this node's clock, which would otherwise set a
    /// map ahead to which the node has never written.
    fn publish_notice(&mut self, topic: &TopicName, to: Recipients, notice: Message, now: Instant) {
        if self.check(Act::Record).and_then(|()| self.make_room_for(topic, now)).is_err() {
            return;
        }
        let topics = self.replica.topics();
        let time = match topics.by_name(topic) {
            Some(open) => open.log.next_time(Duration::ZERO, self.id, now),
            None => {
                let last = topics.gone(topic).map_or(Time::NONE, |gone| gone.last.time());
                last.next(Duration::ZERO, Duration::ZERO, self.id)
            }
        };
        let message = time.stamp(notice);
        self.commit(Op::Published { topic: topic.clone(), to, message, cause: None }, now);
    }
}
