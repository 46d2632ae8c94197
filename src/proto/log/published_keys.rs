//! The keys of published messages. A message that is published again with the same key counts once.
//!
//! Every node collects the keys from the journals, so it recognizes them even if the node that published
//! first is dead. Two nodes may publish with one key before either has heard of the other. Then each
//! node delivers the message that reached it first, and empties the other one. A node that knows a key
//! only from a snapshot, and never had the message, delivers the next one: a session may lack it.
//!
//! A key lives for [`KEPT_FOR`] from its message's publication, so its age goes with it into snapshots and stores. The
//! age of a message leaves out the time in which no node ran. So a key that comes with an old message is also judged by
//! the time of day. Whether two messages are the same never depends on this node's clock, so all nodes agree on that.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{
    id::{MessageId, PushKey, TopicName},
    proto::{Entry, Threshold, limits::REMEMBERED_FOR, time::Calendar, wire::marks::OwnKey},
};

/// How long a key is remembered.
pub(crate) const KEPT_FOR: Duration = REMEMBERED_FOR;

/// Two messages with one key are the same only if they were published within this time. The rest of [`KEPT_FOR`] allows
/// for the delays and clocks of nodes: one that forgets a key first must not publish a message that others drop.
pub(crate) const TWINS_WITHIN: Duration = Duration::from_secs(595);

/// How long the key of an event of the tables is remembered. It only spares readers a gap, so it must not crowd out others.
const EFFECTS_KEPT_FOR: Duration = Duration::from_secs(60);

/// How many keys are remembered by default. That is enough for 1,000 a second.
pub(crate) const DEFAULT_LIMIT: usize = 655_360;

type Place = (TopicName, PushKey);

/// The keys of the last published messages, by topic.
#[derive(Debug)]
pub(crate) struct PublishedKeys {
    known: BTreeMap<Place, KnownKey>,
    /// The same keys, by the end of their lives.
    expiry_order: BTreeSet<(Duration, Place)>,
    /// How many keys are remembered, of all topics together. At the limit, the oldest one is evicted.
    pub(in crate::proto) limit: usize,
    evicted_keys: u64,
    /// The start of the table's clock, which shows the time since `clock_started_at` plus `skipped`.
    clock_started_at: Option<Instant>,
    skipped: Duration,
    pub(in crate::proto) calendar: Calendar,
}

/// The message that was published with a key.
#[derive(Clone, Copy, Debug)]
struct KnownKey {
    /// When the key is forgotten, by the table's clock.
    until: Duration,
    id: MessageId,
    /// When the message was published, as the time since 1970.
    time: Option<Duration>,
    /// True if the message came here old or from a store, so that all nodes may have been down since its publication.
    arrived_aged: bool,
    /// True if this node had the message.
    was_here: bool,
}

impl PublishedKeys {
    /// Remembers the idempotency key of a message that this node stores. Returns false if the message is a duplicate:
    /// this node has already stored another message with that key.
    ///
    /// A key that is known only from a snapshot (`was_here` is false) makes no duplicate. It is assigned to this
    /// message.
    pub(crate) fn try_remember(&mut self, key: &PushKey, entry: &Entry, now: Instant) -> bool {
        let place = (entry.topic.clone(), key.clone());
        let life =
            if entry.own_key() == Some(OwnKey::Effect) { EFFECTS_KEPT_FOR } else { KEPT_FOR };
        let age = entry.age.saturating_add(KEPT_FOR - life);
        let Some(known) = self.insert(place, entry.id, age, entry.keyed_at(), now) else {
            return true;
        };
        if !known.was_here {
            known.arrived_aged = !entry.age.is_zero();
            (known.id, known.time, known.was_here) = (entry.id, entry.keyed_at(), true);
        }
        known.id == entry.id
    }

    /// Remembers a key of a snapshot, whether or not this node has its message.
    pub(crate) fn learn(&mut self, place: Place, id: MessageId, age: Duration, now: Instant) {
        self.insert(place, id, age, None, now);
    }

    /// Makes all keys older, by time that has passed in a store.
    pub(crate) fn skip(&mut self, time: Duration) {
        self.skipped = self.skipped.saturating_add(time);
    }

    /// Ends the loading of a store. `downtime` is only the latest one: a stored message may have outlasted others.
    pub(crate) fn finish_loading(&mut self, downtime: Duration) {
        self.skip(downtime);
        self.known.values_mut().for_each(|known| known.arrived_aged = true);
    }

    /// Removes up to `at_most` idempotency keys, oldest first. A key is removed if it has expired, or if the table has
    /// more than `limit` keys. Only the second case counts as `evicted_keys`.
    ///
    /// The `Threshold` calls only record which limit was reached. `is_crossed_if` returns its argument.
    pub(crate) fn forget(&mut self, at_most: usize, now: Instant) {
        let clock = self.clock(Some(now));
        for _ in 0..at_most {
            match self.expiry_order.first() {
                Some((until, _)) if *until <= clock => Threshold::KeyAge.record_crossed(),
                Some(_) if Threshold::Keys.is_crossed_if(self.expiry_order.len() > self.limit) => {
                    self.evicted_keys += 1
                }
                _ => return,
            }
            if let Some((_, place)) = self.expiry_order.pop_first() {
                self.known.remove(&place);
            }
        }
    }

    /// Returns the message that was published with a key.
    pub(crate) fn get(&self, topic: &TopicName, key: &PushKey, now: Instant) -> Option<MessageId> {
        let known = self.known.get(&(topic.clone(), key.clone()))?;
        (self.age(known, Some(now)) < KEPT_FOR).then_some(known.id)
    }

    /// Returns each unexpired idempotency key as its topic and key, the id of its message, and its age at `now`. The
    /// keys are sorted by topic. With `None`, the time for which this node has run is not counted.
    pub(crate) fn iter(
        &self,
        now: Option<Instant>,
    ) -> impl Iterator<Item = (&Place, MessageId, Duration)> {
        let all =
            self.known.iter().map(move |(place, known)| (place, known.id, self.age(known, now)));
        all.filter(|(.., age)| *age < KEPT_FOR)
    }

    /// Returns how many keys were forgotten before their time.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted_keys
    }

    /// Remembers an idempotency key for the message `id`, and returns the key's entry. `place` is the topic and the
    /// key. The message is `age` old, and was published at `time` since 1970, if that is known.
    ///
    /// An existing entry stays if it is for this message, or for one published less than `TWINS_WITHIN` apart.
    /// Otherwise the newer message gets the key. Returns `None` if this message is the older one, or if its key has
    /// expired. Each new key removes up to two old ones, so the table shrinks back to its limit.
    fn insert(
        &mut self,
        place: Place,
        id: MessageId,
        age: Duration,
        time: Option<Duration>,
        now: Instant,
    ) -> Option<&mut KnownKey> {
        self.clock_started_at.get_or_insert(now);
        let clock = self.clock(Some(now));
        let until = clock.saturating_add(KEPT_FOR.checked_sub(age).filter(|left| !left.is_zero())?);
        let is_duplicate = |known: &KnownKey| {
            let time_apart = known.time.zip(time).map(|(one, other)| one.abs_diff(other));
            let time_apart = time_apart.unwrap_or_default().max(known.until.abs_diff(until));
            time_apart < TWINS_WITHIN && clock < known.until
        };
        match self.known.get(&place).copied() {
            Some(known) if known.id == id || is_duplicate(&known) => {}
            Some(known) if known.until > until => return None,
            earlier => {
                if let Some(earlier) = earlier {
                    self.expiry_order.remove(&(earlier.until, place.clone()));
                }
                self.expiry_order.insert((until, place.clone()));
                self.known.insert(
                    place.clone(),
                    KnownKey { until, id, time, arrived_aged: false, was_here: false },
                );
                let at_most = 2;
                self.forget(at_most, now);
            }
        }
        self.known.get_mut(&place)
    }

    /// Returns the age of a key by the table's clock. For a key that came late, returns the age by the time of day if
    /// that is greater.
    fn age(&self, known: &KnownKey, now: Option<Instant>) -> Duration {
        let today = now.filter(|_| known.arrived_aged).and_then(|now| self.calendar.at(now));
        let by_calendar = today.zip(known.time).map(|(today, time)| today.saturating_sub(time));
        let left = known.until.saturating_sub(self.clock(now));
        KEPT_FOR.saturating_sub(left).max(by_calendar.unwrap_or_default())
    }

    /// Returns the time on the table's clock.
    fn clock(&self, now: Option<Instant>) -> Duration {
        let run =
            now.zip(self.clock_started_at).map(|(now, begun)| now.saturating_duration_since(begun));
        self.skipped.saturating_add(run.unwrap_or_default())
    }
}

impl Default for PublishedKeys {
    fn default() -> Self {
        Self {
            known: BTreeMap::new(),
            expiry_order: BTreeSet::new(),
            limit: DEFAULT_LIMIT,
            evicted_keys: 0,
            clock_started_at: None,
            skipped: Duration::ZERO,
            calendar: Calendar::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{Cause, Seq},
        proto::{
            Recipients, Time,
            testing::{node, start},
        },
    };

    const SECOND: Duration = Duration::from_secs(1);

    fn id(seq: u64) -> MessageId {
        MessageId::new(node(1), Seq::new(seq))
    }

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).unwrap()
    }

    fn key(name: u64) -> PushKey {
        PushKey::Named(name.to_string().into())
    }

    fn message(seq: u64, age: Duration) -> Entry {
        let mut entry = Entry::new(id(seq), topic("/a"), Recipients::Everyone, "m".into());
        entry.add_age(age);
        entry
    }

    #[test]
    fn a_key_is_remembered_for_its_topic_and_for_the_rest_of_its_life() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        assert!(keys.try_remember(&key(1), &message(1, 100 * SECOND), now));
        assert!(
            keys.try_remember(&key(1), &message(1, Duration::ZERO), now),
            "it is the same message"
        );
        assert!(!keys.try_remember(&key(1), &message(2, Duration::ZERO), now));
        assert_eq!(keys.get(&topic("/b"), &key(1), now), None);
        keys.skip(200 * SECOND);
        assert_eq!(keys.iter(Some(now)).next().unwrap().2, 300 * SECOND);
        let found = [299, 300].map(|time| keys.get(&topic("/a"), &key(1), now + time * SECOND));
        assert_eq!(found, [Some(id(1)), None]);
    }

    #[test]
    fn a_message_is_new_if_its_node_has_forgotten_the_key_a_moment_earlier() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        keys.try_remember(&key(1), &message(1, Duration::ZERO), now);
        let later = now + KEPT_FOR - SECOND;
        assert!(keys.try_remember(&key(1), &message(2, Duration::ZERO), later));
        assert!(keys.try_remember(&key(1), &message(1, KEPT_FOR - SECOND), later), "it came late");
        assert_eq!(keys.get(&topic("/a"), &key(1), later + 10 * SECOND), Some(id(2)));
    }

    #[test]
    fn a_key_ages_while_no_node_runs() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        keys.calendar.set(1_000 * SECOND + KEPT_FOR, now);
        let mut remember = |seq, published| {
            let mut stored = message(seq, SECOND).caused_by(Some(Cause::published(key(1))));
            stored.time = Time::of(published * SECOND);
            (keys.try_remember(&key(1), &stored, now), keys.get(&topic("/a"), &key(1), now))
        };
        assert_eq!(remember(1, 999), (true, None));
        assert_eq!(remember(2, 1_000), (false, None), "it is a twin of the first");
        assert_eq!(remember(3, 1_599), (true, Some(id(3))));
    }

    #[test]
    fn a_key_of_the_last_moment_before_a_crash_stays_old_after_a_second_restart() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        keys.calendar.set(1_000 * SECOND + KEPT_FOR, now);
        let mut stored = message(1, Duration::ZERO).caused_by(Some(Cause::published(key(1))));
        stored.time = Time::of(999 * SECOND);
        keys.try_remember(&key(1), &stored, now);
        keys.finish_loading(SECOND);
        assert_eq!(keys.get(&topic("/a"), &key(1), now), None);
    }

    #[test]
    fn only_a_key_that_gives_way_before_its_time_counts_as_evicted() {
        let (mut keys, now) = (PublishedKeys { limit: 2, ..PublishedKeys::default() }, start());
        for (name, age) in [(1, 5), (2, 9), (3, 0)] {
            keys.try_remember(&key(name), &message(name, age * SECOND), now);
        }
        assert_eq!(keys.get(&topic("/a"), &key(2), now), None, "it was the oldest");
        keys.forget(9, now + KEPT_FOR);
        assert_eq!((keys.known.len(), keys.expiry_order.len(), keys.evicted()), (0, 0, 1));
    }

    #[test]
    fn the_keys_of_busy_tables_give_way_before_those_of_the_application() {
        let (mut keys, now) = (PublishedKeys { limit: 2, ..PublishedKeys::default() }, start());
        keys.try_remember(&key(1), &message(1, 300 * SECOND), now);
        for seq in 2..9 {
            let key = PushKey::Named(format!("exosphere-tx:1.{seq}.0").into());
            let event = message(seq, Duration::ZERO).caused_by(Some(Cause::published(key.clone())));
            keys.try_remember(&key, &event, now);
        }
        assert_eq!(keys.get(&topic("/a"), &key(1), now), Some(id(1)));
    }

    #[test]
    fn a_key_keeps_its_age_in_a_snapshot_without_its_message() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        keys.learn((topic("/a"), key(1)), id(1), KEPT_FOR - SECOND, now);
        let found = [now, now + SECOND].map(|time| keys.get(&topic("/a"), &key(1), time));
        assert_eq!(found, [Some(id(1)), None]);
    }

    #[test]
    fn a_key_known_only_from_a_snapshot_does_not_suppress_the_next_message() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        keys.learn((topic("/a"), key(1)), id(1), SECOND, now);
        assert_eq!(keys.get(&topic("/a"), &key(1), now), Some(id(1)));
        assert!(keys.try_remember(&key(1), &message(2, Duration::ZERO), now));
        assert!(!keys.try_remember(&key(1), &message(1, SECOND), now));
    }
}
