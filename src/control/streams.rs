//! Where the event streams are served, and how an event is published there.

use serde::Serialize;

use crate::{api::topic::Topic, base::logging::warn, node::now_ms, report::EventReport};

/// The path of the event stream.
pub(super) const PATH: &str = "/api/v1/events";

/// The path where Atmosphere's tools read the same events in their own format.
pub(super) const ATMOSPHERE_PATH: &str = "/atmosphere/admin/events";

/// Returns whether a path is that of an event stream, whose answer never ends.
pub(super) fn is_stream(path: &str) -> bool {
    path == PATH || path == ATMOSPHERE_PATH
}

/// Sends an event to all who follow a stream.
pub(super) fn publish(topic: &Topic, event: &impl Serialize) {
    let Ok(text) = serde_json::to_string(event) else { return };
    if let Err(error) = topic.publish_untraced(text.into()) {
        warn!(%error, "cannot publish an event to the Tower Control event stream");
    }
}

/// Builds an event report with the current time.
pub(super) fn report(
    kind: &str,
    node: impl ToString,
    subject: impl ToString,
    detail: impl ToString,
) -> EventReport {
    EventReport {
        kind: kind.to_owned(),
        at_ms: now_ms(),
        node: node.to_string(),
        subject: subject.to_string(),
        detail: detail.to_string(),
    }
}
