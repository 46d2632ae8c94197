//! Takes the events of [tables](crate::proto::tables) into the journal, with the mark up to which they are published.

use std::time::Instant;

use super::{Core, Refused};
use crate::{
    id::TopicName,
    message::Message,
    proto::{
        Act, Recipients, RecordKey,
        tables::{Ancestry, EffectId, GroupId},
        wire::marks::OwnKey,
    },
};

impl Core {
    /// Publishes an effect of a commit, unless its key is known. Without a message, that is a gap.
    ///
    /// A majority has decided it, so a node that has stopped still publishes it.
    pub(crate) fn relay_from_tables(
        &mut self,
        topic: &TopicName,
        id: EffectId,
        message: Option<Message>,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record).map_err(|_| Refused::Leaving)?;
        // Each node must have the events of the last leader before those of this one.
        let last_mark =
            self.replica.records().get(&RecordKey::TableMark).map(|(record, _)| record.by);
        if let Some(by) = last_mark.filter(|by| by.origin != self.id) {
            self.follow_repeated(by, now);
        }
        let Some(message) = message else {
            return self.publish_gap(topic, &id.to_string(), now).map(drop);
        };
        let cause = OwnKey::effect(id);
        self.publish_own(topic, Recipients::Everyone, message, Some(cause), now).map(drop)
    }

    /// Records that the journal has the effects up to `mark` of the tables that began with the group `origin`.
    pub(crate) fn set_table_mark(
        &mut self,
        origin: GroupId,
        mark: u64,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record).map_err(|_| Refused::Leaving)?;
        let value = [origin.0.to_be_bytes(), mark.to_be_bytes()].concat();
        self.set_record(RecordKey::TableMark, Some(value.into()), now);
        Ok(())
    }

    /// Sets which tables this node has. The events of any others become gaps here.
    pub(crate) fn set_tables(&mut self, ancestry: Option<Ancestry>) {
        self.replica.set_tables(ancestry);
    }

    /// Returns the mark up to which this node has the effects of those tables, or 0.
    pub(crate) fn table_mark(&self, ancestry: Ancestry) -> u64 {
        self.replica.table_mark(ancestry)
    }
}
