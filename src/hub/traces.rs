//! Traces of messages. With feature `otel`, a published message carries its span, and its
//! deliveries on any node are spans of the same trace. Without the feature, a node only forwards
//! the trace data that it receives.

#[cfg(feature = "otel")]
mod spans;

#[cfg(feature = "otel")]
use super::Hub;
#[cfg(feature = "otel")]
use crate::proto::{AttachmentKey, Batch};
use crate::{
    id::{MessageId, TopicName},
    message::Message,
};

/// Publishes a message, in a span of its own.
#[cfg_attr(not(feature = "otel"), expect(unused_variables, reason = "it is in the span"))]
pub(crate) fn traced<E: ToString>(
    topic: &TopicName,
    message: Message,
    publish: impl FnOnce(Message) -> Result<MessageId, E>,
) -> Result<MessageId, E> {
    #[cfg(feature = "otel")]
    let (span, message) = spans::Publish::begin(topic, message);
    let published = publish(message);
    #[cfg(feature = "otel")]
    span.end(&published);
    published
}

#[cfg(feature = "otel")]
impl Hub {
    /// Records a span for each message in a connection's batch that belongs to a trace.
    pub(super) fn trace(&self, key: AttachmentKey, batch: &Batch) {
        let mut entries =
            batch.entries.iter().filter(|entry| entry.message().trace().is_some()).peekable();
        if entries.peek().is_some()
            && let Some(session) = self.session_of(key)
        {
            // A fan-out loop or the cluster thread may write the batch.
            crate::base::logging::without_guard(|| {
                for entry in entries {
                    spans::deliver(self.id(), session, entry);
                }
            });
        }
    }
}
