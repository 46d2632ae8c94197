//! Takes the events of [tables](crate::proto::tables) into the journal, with the mark up to which they are published.

use std::time::Instant;

use super::{Core, Refused};
use crate::{
    id::{Cause, TopicName},
    message::Message,
    proto::{Act, Recipients, RecordKey, tables::GroupId},
};

impl Core {
    /// Publishes an effect of a commit, unless one with this key is known. Without a message, that is a gap.
    ///
    /// A majority has decided it, so a node that has stopped still publishes it.
    pub(crate) fn relay_from_tables(
        &mut self,
        topic: &TopicName,
        key: &str,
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
        let Some(message) = message else { return self.publish_gap(topic, key, now).map(drop) };
        let cause = Cause::published(key.parse().expect("the key is short"));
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

    /// Returns the mark up to which this node has the effects of those tables, or 0.
    pub(crate) fn table_mark(&self, origin: GroupId) -> u64 {
        let record = self.replica.records().get(&RecordKey::TableMark);
        let mark = record
            .and_then(|(_, value)| value.strip_prefix(&origin.0.to_be_bytes())?.first_chunk());
        mark.map_or(0, |mark| u64::from_be_bytes(*mark))
    }
}
