//! What Tower Control shows of topics beyond their reports: what applies to them, and the streams that they carry.

use std::{num::NonZeroUsize, sync::Arc};

use super::{calendar, millis, subscription_report};
use crate::{
    api::{
        reports::{StreamReport, TopicDetails, TopicLimits},
        streams::{self, TextStream, report::KeptRun},
        topic::Topic,
        websocket::WebSocket,
    },
    id::TopicName,
    node::Node,
    proto::{Core, Pattern, streams::CHANNEL_STREAMS},
    report::{Page, SubscriptionReport},
};

/// How many scheduled messages of a topic are listed, and how many subscriptions.
const MAX_TASKS: NonZeroUsize = NonZeroUsize::new(50).expect("not zero");

impl Node {
    /// Returns how many messages of the cluster somebody waits for, once that is counted.
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.inner.hub.awaited()
    }

    /// Returns the operator's report on a topic, with its filters, limits, scheduled messages and exclusive
    /// subscriptions. `None` unless the topic exists, is closed, or has a scheduled message.
    pub(crate) async fn topic_details(&self, name: &TopicName) -> Option<TopicDetails> {
        let mut schedules = self.schedule_reports(Some(name.as_str()), MAX_TASKS).items;
        schedules.retain(|schedule| schedule.topic == name.as_str());
        let mut topic =
            self.topic_report(name).or_else(|| (!schedules.is_empty()).then(Default::default))?;
        topic.name = name.to_string();
        let mut filters = self.own_report().filters;
        // If the topic carries the broadcasts of a WebSocket path, list the filters that match that path too.
        let path = WebSocket::path_of_broadcasts(name);
        filters
            .retain(|filter| path.iter().chain([name]).any(|name| matches(&filter.pattern, name)));
        let gate = self.inner.hub.gate();
        let has_versions = gate.states.interval(name).is_some() && !gate.channels.has_map(name);
        let read = |core: &Core| {
            let topics = core.replica().topics();
            // `awaited` is the number of messages that a reader has yet to get. The work to count them is ignored.
            let mut work_done = 0;
            let awaited =
                topics.find(name).map_or(0, |key| core.view().awaited(key, &mut work_done));
            topic.accounting.awaited = Some(awaited);
            topic.history_messages = topics.history_of(name).messages;
            topic.last_value = topics.has_last_value(name);
            let subscriptions = subscriptions(core, name);
            let version =
                topics.by_name(name).filter(|_| has_versions).map(|topic| topic.log.version.0);
            TopicDetails {
                topic,
                version,
                filters,
                limits: limits(core, name),
                schedules,
                subscriptions,
            }
        };
        Some(self.inspect(read).await)
    }

    /// Returns a page of reports on the text streams whose names begin with `prefix`, and whose topics come after
    /// `after`. A text stream can be started several times, and each writing is a run. Only the latest run is reported.
    pub(crate) async fn stream_reports(
        &self,
        prefix: &str,
        after: Option<&TopicName>,
        limit: NonZeroUsize,
    ) -> Page<StreamReport> {
        let mut page = Page { items: Vec::new(), next: None, total: None, unanswered: Vec::new() };
        for prefix in topics_for(prefix) {
            let room = NonZeroUsize::new(limit.get().saturating_sub(page.items.len()));
            let topics =
                self.topic_reports(&prefix, after, room.unwrap_or(NonZeroUsize::MIN)).await;
            for topic in topics.items {
                if let Some(run) = self.latest_run(&topic.name).await {
                    page.items.push(self.run_report(&run));
                }
                tokio::task::yield_now().await;
            }
            page.next = topics.next;
            if page.next.is_some() {
                break;
            }
        }
        page
    }

    /// Returns the kept stream that operators know by this name.
    pub(crate) fn kept_stream(&self, name: &str) -> Option<TextStream> {
        let topic = self.kept_topic_of(name)?;
        Some(TextStream::new(Topic::new(topic, Arc::clone(&self.inner.hub))))
    }

    fn kept_topic_of(&self, stream: &str) -> Option<TopicName> {
        let is_kept = |topic: &TopicName| {
            let log = |core: &Core| Some(core.replica().topics().by_name(topic)?.log.len());
            self.inner.hub.read(log) > Some(0)
        };
        topics_for(stream).filter_map(|topic| TopicName::parse(&topic).ok()).find(is_kept)
    }

    /// Returns a stream with its text, if anything of it is kept.
    pub(crate) async fn stream_report(&self, name: &str) -> Option<StreamReport> {
        let run = self.latest_run(&self.kept_topic_of(name)?).await?;
        let (text, cut) = run.text();
        Some(StreamReport { text: Some(text), cut, ..self.run_report(&run) })
    }

    async fn latest_run(&self, topic: &str) -> Option<KeptRun> {
        let topic = TopicName::parse(topic).ok()?;
        let copy = |core: &Core| {
            Some(core.replica().topics().by_name(&topic)?.log.iter().cloned().collect())
        };
        KeptRun::latest(self.inspect(copy).await?)
    }

    fn run_report(&self, run: &KeptRun) -> StreamReport {
        run.report(|writer| self.members().with_unannounced().get(writer).is_some())
    }
}

/// Returns the topics that a stream's name may stand for, in their order: that of a channel's stream, and of any other.
fn topics_for(name: &str) -> impl Iterator<Item = String> + use<> {
    let of_channel = name.starts_with('/').then(|| format!("{CHANNEL_STREAMS}{name}"));
    of_channel.into_iter().chain([streams::topic_of(name)])
}

/// Reports the limits of a topic's log and history. A topic that does not exist gets the node's general log limits.
fn limits(core: &Core, name: &TopicName) -> TopicLimits {
    let topics = core.replica().topics();
    let general = core.limits().log;
    let history = topics.history_of(name);
    let own = topics.by_name(name).map(|topic| topic.log.capacity());
    let (messages, bytes) = own.unwrap_or_else(|| (general.messages.get(), general.bytes.get()));
    TopicLimits {
        messages,
        bytes,
        unread_for_ms: millis(general.unread_for),
        history_bytes: history.bytes,
        history_kept_for_ms: millis(history.kept_for),
    }
}

/// Returns the exclusive subscriptions to a topic, and to patterns that match it.
fn subscriptions(core: &Core, name: &TopicName) -> Vec<SubscriptionReport> {
    let calendar = calendar();
    let readers = core.view().exclusive_readers_after("");
    let readers = readers.filter(|reader| reader.key.topics.includes(name));
    readers.take(MAX_TASKS.get()).map(|reader| subscription_report(&reader, &calendar)).collect()
}

fn matches(pattern: &str, name: &TopicName) -> bool {
    pattern.parse::<Pattern>().is_ok_and(|pattern| pattern.matches(name))
}
