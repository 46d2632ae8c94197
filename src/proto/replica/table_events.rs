//! Applies the [`EventFilter`] to the messages that the replica stores.

use std::sync::Arc;

use super::Replica;
use crate::proto::{
    Entry, RecordKey,
    tables::{Ancestry, EventFilter, GroupId},
    wire::marks::OwnKey,
};

impl Replica {
    /// Sets which tables this node has. While it has none, the events of all tables pass.
    pub(in crate::proto) fn set_tables(&mut self, ancestry: Option<Ancestry>) {
        self.table_events = ancestry.map(|ancestry| self.filter_for(ancestry));
    }

    /// Returns the mark up to which this node has the effects of these tables, or 0.
    pub(in crate::proto) fn table_mark(&self, ancestry: Ancestry) -> u64 {
        self.filter_for(ancestry).published()
    }

    /// Notes the value of a record with a mark, even if another version of that record wins.
    pub(super) fn note_table_mark(&mut self, value: &[u8]) {
        if let Some((filter, (origin, mark))) = self.table_events.as_mut().zip(read_mark(value)) {
            filter.handle_mark(origin, mark);
        }
    }

    /// Returns the entry to store. That is a gap if it has an event of tables which is not new to `filter`.
    pub(super) fn screen(&mut self, entry: Arc<Entry>, filter: Option<EventFilter>) -> Arc<Entry> {
        let Some(filter) = filter else { return entry };
        let Some(id) = entry.cause().and_then(OwnKey::effect_in) else { return entry };
        if let Some(current) = &mut self.table_events {
            current.handle_effect(id);
        }
        let is_emptied = entry.to().are_none();
        if is_emptied || filter.is_new(id) { entry } else { entry.as_gap(&id.to_string()).into() }
    }

    fn filter_for(&self, ancestry: Ancestry) -> EventFilter {
        let current = self.table_events.filter(|filter| filter.ancestry() == ancestry);
        let mut filter = current.unwrap_or_else(|| EventFilter::new(ancestry));
        let record = self.records.get(&RecordKey::TableMark);
        if let Some((origin, mark)) = record.and_then(|(_, value)| read_mark(value)) {
            filter.handle_mark(origin, mark);
        }
        filter
    }
}

/// Returns the origin and the mark in the value of a record.
fn read_mark(value: &[u8]) -> Option<(GroupId, u64)> {
    let (origin, rest) = value.split_first_chunk()?;
    Some((GroupId(u64::from_be_bytes(*origin)), u64::from_be_bytes(*rest.first_chunk()?)))
}
