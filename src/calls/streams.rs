//! Admits clients to the streams of channels, and lets them know when a writer's node is gone.
//!
//! A stream has a topic of its own, to which a client subscribes as to a channel. The guards are those of the channel.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use tracing::Span;

use super::ClusterLookup;
use crate::{
    api::{streams::TextStream, topic::Topic},
    base::clock,
    hub::{AccessPermit, ChannelKind, Denial, Intent, Requester, Right},
    id::TopicName,
    message::{Refusal, refusal::code},
    proto::{ChannelPart, streams::channel_and_name},
};

/// How often a stream with readers is checked while the members stay the same. A dead writer's start can arrive late.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How long a stream is watched after the gate has admitted a reader, who has yet to join.
const JOINS_WITHIN: Duration = Duration::from_secs(30);

/// Returns the topic whose guards decide about `topic`.
pub(super) fn guarded_topic(topic: &TopicName) -> TopicName {
    let channel = channel_and_name(topic).and_then(|(channel, _)| TopicName::parse(channel).ok());
    channel.unwrap_or_else(|| topic.clone())
}

impl ClusterLookup {
    /// Asks the gate whether a client may read the stream `name`, which has this `topic`.
    pub(super) async fn admit_to_stream(
        self: &Arc<Self>,
        requester: &Requester,
        topic: &TopicName,
        name: &str,
    ) -> Result<AccessPermit, Denial> {
        let (hub, channel) = (&self.hub, guarded_topic(topic));
        self.check_is_channel(requester, &channel)?;
        let intent = Intent::Further(Right::Read);
        let permit = hub.gate().admit(hub, self, requester, &channel, intent).await?;
        if !hub.gate().channels.of(&channel).is_some_and(|kind| kind.has_stream(name)) {
            let announced = ChannelKind::announced_stream(name);
            hub.check_peers_lack(&channel, ChannelPart::Handler(&announced))?;
            return Err(Refusal::own(code::NOT_FOUND, ChannelKind::why_no_stream(name)).into());
        }
        if hub.read(|core| core.is_closed(&channel)) {
            return Err(Refusal::own(code::REFUSED, "the topic is closed").into());
        }
        self.watch_writer(topic);
        Ok(permit.for_stream(topic.clone()))
    }

    /// Starts the task that checks a stream's writer while the stream has readers, unless there is one.
    fn watch_writer(self: &Arc<Self>, topic: &TopicName) {
        if self.watched_streams.lock().insert(topic.clone(), clock::now()).is_some() {
            return;
        }
        let (directory, topic) = (Arc::clone(self), topic.clone());
        self.clients.spawn(Span::none(), async move {
            let stream = TextStream::new(Topic::new(topic.clone(), Arc::clone(&directory.hub)));
            let mut members = directory.members.renewed();
            let checking = async {
                while directory.keeps_watching(&topic) {
                    stream.report_gone_writer().await;
                    if timeout(CHECK_EVERY, members.changed()).await == Ok(None) {
                        return;
                    }
                }
            };
            directory.clients.until_cancelled(checking).await;
        });
    }

    /// Returns whether a stream has readers, or is about to. Otherwise forgets its task.
    fn keeps_watching(&self, topic: &TopicName) -> bool {
        let has_readers = self.hub.read(|core| {
            core.replica().topics().by_name(topic).is_some_and(|topic| !topic.members.is_empty())
        });
        let mut watched = self.watched_streams.lock();
        let is_needed =
            has_readers || watched.get(topic).is_some_and(|&at| clock::now() < at + JOINS_WITHIN);
        if !is_needed {
            watched.remove(topic);
        }
        is_needed
    }
}
