//! What Tower Control shows of maps.

use std::{num::NonZeroUsize, ops::Bound};

use super::{MAX_PAGE_BYTES, MAX_SHOWN_BYTES, millis};
use crate::{
    api::reports::{MapEntryReport, MapReport},
    base::clock,
    id::TopicName,
    node::Node,
    proto::Core,
    report::Page,
};

impl Node {
    /// Returns a page of the maps whose topics begin with `prefix`, and come after `after`.
    pub(crate) async fn map_reports(
        &self,
        prefix: &str,
        after: Option<&TopicName>,
        limit: NonZeroUsize,
    ) -> Page<MapReport> {
        let first = match after {
            Some(after) if after.as_str() >= prefix => Bound::Excluded(after.as_str()),
            _ => Bound::Included(prefix),
        };
        let read = |core: &Core| {
            let limits = core.limits().maps;
            let maps = core
                .replica()
                .maps()
                .sizes(first)
                .take_while(|(topic, _)| topic.starts_with(prefix));
            let reports = maps.map(|(topic, size)| {
                let report = MapReport {
                    name: topic.to_string(),
                    keys: size.keys,
                    bytes: size.bytes,
                    max_keys: limits.keys,
                    max_bytes: limits.bytes,
                };
                (topic, report)
            });
            Page::first(reports, limit)
        };
        self.inspect(read).await
    }

    /// Returns a page of a map's entries whose keys begin with `prefix`, and come after `after`.
    pub(crate) async fn map_entry_reports(
        &self,
        topic: &TopicName,
        prefix: &str,
        after: &str,
        limit: NonZeroUsize,
    ) -> Page<MapEntryReport> {
        let read = |core: &Core| {
            (core.replica().maps().copy_of(topic), core.replica().maps().size_of(topic))
        };
        let (copy, size) = self.inspect(read).await;
        let first = if after >= prefix { Bound::Excluded(after) } else { Bound::Included(prefix) };
        let shown_bytes = MAX_SHOWN_BYTES.min(MAX_PAGE_BYTES / limit);
        let entries = copy.entries_from(first).take_while(|entry| entry.key.starts_with(prefix));
        let reports = entries.map(|entry| {
            let text = &entry.value[..entry.value.floor_char_boundary(shown_bytes)];
            let report =
                MapEntryReport {
                    key: entry.key.to_owned(),
                    text: text.to_owned(),
                    cut: text.len() < entry.value.len(),
                    bytes: entry.value.len(),
                    // A clock that was ahead has left a time in the future.
                    written_ms: millis(entry.written).min(clock::unix_millis().saturating_sub(
                        millis(clock::now().saturating_duration_since(entry.since)),
                    )),
                    node: entry.by.origin.to_string(),
                };
            (entry.key, report)
        });
        Page { total: prefix.is_empty().then_some(size.keys), ..Page::first(reports, limit) }
    }
}
