//! Reports on topics, their messages and their readers, a page at a time.

#[cfg(feature = "control")]
mod details;
#[cfg(feature = "control")]
mod maps;

use std::{num::NonZeroUsize, ops::Bound, sync::Arc, time::Instant};

use base64::{Engine, engine::general_purpose::STANDARD};

use super::{MAX_COMPARED, PENDING_WITHIN, SLICE, calendar, millis, now_ms, sessions::state_of};
use crate::{
    id::{MessageId, SessionId, TopicName},
    node::Node,
    proto::{Core, Entry, ExclusiveReader, Recipients, TopicState},
    report::{
        AccountingReport, MessageEntry, Page, ReaderReport, ScheduleReport, SubscriptionReport,
        TopicReport,
    },
};

/// How much of a message's content is shown, in bytes.
const MAX_SHOWN_BYTES: usize = 4 << 10;

/// How much of the content of all messages of a page is shown, in bytes.
const MAX_PAGE_BYTES: usize = 512 << 10;

/// How many of the session ids in a message's list of included or excluded recipients are shown.
const MAX_NAMED: usize = 64;

/// After how many sessions and messages a list of topics releases the core's lock.
const MAX_STEPS: usize = 5_000;

impl Node {
    /// Returns the topics whose names begin with `prefix` and come after `after`, ordered by name: at most
    /// `limit`. The private topics of sessions are not included.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn topic_reports(
        &self,
        prefix: &str,
        after: Option<&TopicName>,
        limit: NonZeroUsize,
    ) -> Page<TopicReport> {
        let after = after.map(TopicName::as_str).filter(|after| *after >= prefix);
        let mut from = match after {
            Some(after) => Bound::Excluded(after.to_owned()),
            None => Bound::Included(prefix.to_owned()),
        };
        let mut items = Vec::new();
        let mut is_exhausted = false;
        // Scan in slices, so that the core's lock is held only briefly. `steps` counts the sessions and messages that a
        // slice has visited to find how many messages still wait for a reader (`awaited`).
        while items.len() < limit.get() && !is_exhausted {
            let read = |core: &Core| {
                let first = from.clone();
                let mut scanned_topics = 0;
                let mut steps = 0;
                for (name, key) in
                    core.view().topics_from(first.as_ref().map(String::as_str)).take(SLICE)
                {
                    scanned_topics += 1;
                    from = Bound::Excluded(name.as_str().to_owned());
                    if name.is_private() {
                        // Skip all private topics at once.
                        from = Bound::Excluded(TopicName::LAST_PRIVATE.to_owned());
                        return;
                    }
                    if !name.as_str().starts_with(prefix) {
                        break;
                    }
                    let mut report = topic_report(core, core.replica().topics().get(key));
                    report.accounting.awaited = Some(core.view().awaited(key, &mut steps));
                    items.push(report);
                    if items.len() == limit.get() || steps >= MAX_STEPS {
                        return;
                    }
                }
                is_exhausted = scanned_topics < SLICE;
            };
            self.inspect(read).await;
        }
        let total = self.inner.hub.with(|core, _| core.replica().topics().named());
        let next = items.last().filter(|_| !is_exhausted).map(|last| last.name.clone());
        let total = prefix.is_empty().then_some(total);
        Page { items, next, total, unanswered: Vec::new() }
    }

    /// Returns the messages of the cluster that wait to be [published later](crate::Topic::publish_in), ordered by
    /// topic and name. `after` is the `next` of the previous page.
    pub(crate) fn schedule_reports(
        &self,
        after: Option<&str>,
        limit: NonZeroUsize,
    ) -> Page<ScheduleReport> {
        let now_ms = now_ms();
        self.inner.hub.with(|core, now| {
            let reports = core.view().scheduled_after(after.unwrap_or_default()).map(|scheduled| {
                let report = ScheduleReport {
                    topic: scheduled.key.topic.to_string(),
                    name: scheduled.key.name.to_string(),
                    due_ms: now_ms + millis(scheduled.due.saturating_duration_since(now)),
                    period_ms: scheduled.period.map(millis),
                    published: scheduled.published,
                };
                (scheduled.key, report)
            });
            Page { total: Some(core.scheduled()), ..Page::first(reports, limit) }
        })
    }

    /// Returns the [exclusive subscriptions](crate::Topic::subscribe_exclusive) of the cluster, each with the node
    /// that currently consumes it. `after` is the `next` of the previous page.
    pub(crate) fn subscription_reports(
        &self,
        after: Option<&str>,
        limit: NonZeroUsize,
    ) -> Page<SubscriptionReport> {
        let calendar = calendar();
        self.inner.hub.read(|core| {
            let readers = core.view().exclusive_readers_after(after.unwrap_or_default());
            let reports =
                readers.map(|reader| (reader.key, subscription_report(&reader, &calendar)));
            Page::first(reports, limit)
        })
    }

    /// Returns the closed topics, ordered by name, even if nothing is kept of them.
    pub(crate) fn closed_topics(&self) -> Vec<TopicName> {
        self.inner.hub.with(|core, _| core.replica().closures().closed().cloned().collect())
    }

    /// Returns a report on a topic, if the topic exists or is closed.
    pub(crate) fn topic_report(&self, name: &TopicName) -> Option<TopicReport> {
        self.inner.hub.with(|core, _| {
            let topics = core.replica().topics();
            let report = topics.find(name).map(|key| topic_report(core, topics.get(key)));
            report.or_else(|| core.is_closed(name).then(|| closed(name)))
        })
    }

    /// Returns the kept messages of a topic that are older than `before`, the newest first, or `None` if
    /// there is no such topic. The number of sessions that wait for a message is missing if more than
    /// 100,000 pairs of a message and a session would have to be compared.
    ///
    /// Of each message's content 4 KiB are shown, or less if `limit` is above 128. Of the sessions that it
    /// names the first 64 are shown.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn message_reports(
        &self,
        name: &TopicName,
        before: Option<MessageId>,
        limit: NonZeroUsize,
    ) -> Option<Page<MessageEntry>> {
        let calendar = calendar();
        let read = |core: &Core| {
            let topics = core.replica().topics();
            let key = topics.find(name)?;
            let TopicState { log, members, .. } = topics.get(key);
            let is_before_cursor = |entry: &&Arc<Entry>| before.is_some_and(|id| entry.id() != id);
            let skipped = usize::from(before.is_some());
            let rest = log.iter().rev().skip_while(is_before_cursor).skip(skipped);
            let entries: Vec<_> = rest.take(limit.get() + 1).collect();
            let can_count_waiting = entries.len().saturating_mul(members.len()) <= MAX_COMPARED;
            let entries = entries.into_iter().map(|entry| {
                let stored = core.view().stored_at(entry.id());
                (
                    Arc::clone(entry),
                    stored,
                    can_count_waiting.then(|| core.view().waiting(key, entry)),
                    core.view().is_missed(entry.id()),
                )
            });
            Some((entries.collect::<Vec<_>>(), log.len()))
        };
        let (entries, total) = self.inspect(read).await?;
        let shown_bytes = MAX_SHOWN_BYTES.min(MAX_PAGE_BYTES / limit);
        let entries = entries.into_iter().map(|(entry, stored, waiting, missed)| {
            let stored_ms = stored.map(&calendar);
            (
                entry.id(),
                MessageEntry { stored_ms, waiting, missed, ..message_entry(&entry, shown_bytes) },
            )
        });
        Some(Page { total: Some(total), ..Page::first(entries, limit) })
    }

    /// Returns the sessions that read a topic and come after `after`, ordered by id, or `None` if there is
    /// no such topic.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn reader_reports(
        &self,
        name: &TopicName,
        after: Option<SessionId>,
        limit: NonZeroUsize,
    ) -> Option<Page<ReaderReport>> {
        let read = |core: &Core| {
            let topics = core.replica().topics();
            let key = topics.find(name)?;
            let members = &topics.get(key).members;
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            let readers = members.range((from, Bound::Unbounded)).map(|(&id, member)| {
                let session = core.replica().session(id);
                let report = ReaderReport {
                    session: id.to_string(),
                    node: session.map(|session| session.claim.node.to_string()).unwrap_or_default(),
                    state: session.map_or("detached", state_of).to_owned(),
                    position: member.acknowledged.token(),
                    pending: core.view().pending_in(key, id, PENDING_WITHIN),
                };
                (id, report)
            });
            Some(Page { total: Some(members.len()), ..Page::first(readers, limit) })
        };
        self.inspect(read).await
    }
}

/// Builds the operator's report on a topic: its readers, the size of its log, and its history settings.
fn topic_report(core: &Core, topic: &TopicState) -> TopicReport {
    TopicReport {
        name: topic.name.as_str().to_owned(),
        sessions: topic.members.len(),
        messages: topic.log.len(),
        bytes: topic.log.bytes(),
        closed: core.is_closed(&topic.name),
        history_messages: core.replica().topics().history_of(&topic.name).messages,
        last_value: core.replica().topics().has_last_value(&topic.name),
        accounting: AccountingReport::stored(&topic.log.accounting()),
    }
}

/// Builds the report on an exclusive subscription. `calendar` converts an instant to Unix milliseconds.
fn subscription_report(
    reader: &ExclusiveReader<'_>,
    calendar: impl Fn(Instant) -> u64,
) -> SubscriptionReport {
    SubscriptionReport {
        topics: reader.key.topics.to_string(),
        name: reader.key.name.to_string(),
        node: reader.node.map(|node| node.to_string()),
        changed_ms: calendar(reader.since),
    }
}

/// Returns a report on a closed topic of which nothing is kept.
fn closed(name: &TopicName) -> TopicReport {
    TopicReport { name: name.as_str().to_owned(), closed: true, ..TopicReport::default() }
}

/// Builds the report on a message, with at most `shown_bytes` of its content.
fn message_entry(entry: &Entry, shown_bytes: usize) -> MessageEntry {
    let message = entry.message();
    let id = entry.id();
    let bytes = message.as_bytes();
    let text =
        message.as_text().map(|text| text[..text.floor_char_boundary(shown_bytes)].to_owned());
    let shown = text.as_ref().map_or(bytes.len(), String::len).min(shown_bytes);
    let (to, named) = match entry.to() {
        Recipients::Everyone => ("everyone", [].as_slice()),
        Recipients::Except(named) => ("except", &named[..]),
        Recipients::Only(named) => ("only", &named[..]),
    };
    MessageEntry {
        id: id.to_string(),
        origin: id.origin.to_string(),
        published_ms: entry.published().map(millis),
        bytes: bytes.len(),
        base64: text.is_none().then(|| STANDARD.encode(&bytes[..shown])),
        text,
        cut: shown < bytes.len(),
        to: to.to_owned(),
        named: named.iter().take(MAX_NAMED).map(ToString::to_string).collect(),
        named_in_all: named.len(),
        // The key with which the application has published the message, or the push whose handler has.
        cause: entry.cause().map(|cause| match cause.published_key() {
            Some(key) => format!("key {key}"),
            None => format!("{} {:?}", cause.session, cause.key),
        }),
        ..MessageEntry::default()
    }
}
