//! Deprecated methods of the core, which forward to [`View`](crate::proto::View).

#![expect(missing_docs, reason = "the view has the documentation")]

use std::{ops::Bound, time::Instant};

use super::Core;
use crate::{
    id::{MessageId, NodeId, SessionId, TopicName},
    proto::{
        Deliveries, DeliveryFacts, Entry, ExclusiveReader, Fate, Lag, NearLimit, Scheduled,
        SessionRecord, TopicKey, Usage,
    },
};

impl Core {
    #[deprecated(note = "call it on `Core::view`")]
    pub fn sessions_after(&self, after: Option<SessionId>) -> impl Iterator<Item = &SessionRecord> {
        self.view().sessions_after(after)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn deliveries(&self) -> Deliveries {
        self.view().deliveries()
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn stored_at(&self, id: MessageId) -> Option<Instant> {
        self.view().stored_at(id)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn waiting(&self, topic: TopicKey, entry: &Entry) -> usize {
        self.view().waiting(topic, entry)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn detached(&self) -> usize {
        self.view().detached()
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn attached(&self) -> usize {
        self.view().attached()
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn lag_of(&self, peer: NodeId) -> Lag {
        self.view().lag_of(peer)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn pending_in(&self, topic: TopicKey, session: SessionId, within: usize) -> usize {
        self.view().pending_in(topic, session, within)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn topics_from(&self, from: Bound<&str>) -> impl Iterator<Item = (&TopicName, TopicKey)> {
        self.view().topics_from(from)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn near_limits(&self) -> Vec<NearLimit> {
        self.view().near_limits()
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn usage(&self) -> Usage {
        self.view().usage()
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn testify(
        &self,
        message: MessageId,
        session: SessionId,
        topic: Option<&TopicName>,
        calendar: impl Fn(Instant) -> u64,
    ) -> DeliveryFacts {
        self.view().testify(message, session, topic, calendar)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn fate(&self, id: MessageId) -> Fate {
        self.view().fate(id)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn scheduled_after(&self, after: &str) -> impl Iterator<Item = Scheduled<'_>> {
        self.view().scheduled_after(after)
    }

    #[deprecated(note = "call it on `Core::view`")]
    pub fn exclusive_readers_after(
        &self,
        after: &str,
    ) -> impl Iterator<Item = ExclusiveReader<'_>> {
        self.view().exclusive_readers_after(after)
    }
}
