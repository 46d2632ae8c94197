//! Events that a client may send again, as `socket.io-client` does with its option `retries`.
//!
//! Such an event is a [keyed push](crate::server::keyed), and its outcome is the acknowledgement. Only that of an `App`
//! can carry an error. So if another handler fails, nothing is acknowledged, and the client's next retry is a new push.

use super::{
    channel::Channel,
    connection::EngineConnection,
    packet::{self, Sink},
};
use crate::{
    base::logging::debug,
    hub::{EventForm, Payload},
    id::SessionId,
    message::Message,
    proto::{Push, PushOutcome, Refused},
    server::keyed::{self, Rerun},
};

/// The arguments of the acknowledgement for an event whose answer is gone. Without any acknowledgement, the client
/// would retry until the key is forgotten too, and the handler would run again.
const ANSWER_LOST: &str =
    r#"[{"error":"answer_lost","message":"the event was handled, but its answer is not known"}]"#;

/// The pause before an event is pushed again that the core has deferred.
const RETRY_AFTER: std::time::Duration = std::time::Duration::from_millis(50);

impl EngineConnection {
    /// Pushes a keyed event to the core, retrying while the core defers it. `id` is the acknowledgement id.
    pub(super) async fn push_event(
        &self,
        session: SessionId,
        (key, event): (String, Message),
        id: Option<i64>,
    ) {
        loop {
            let push = |channel: &mut Channel| channel.push_event(&key, &event, id);
            let pushed = self.state.lock().channel_of(session).map(push);
            match pushed {
                Some(Push::Later) => {}
                Some(Push::Refused(why)) => {
                    return debug!(%why, "Socket.IO event with an idempotency key refused");
                }
                _ => return,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

impl Channel {
    /// Pushes an event that has the idempotency key `key`, and returns whether the core has accepted, deferred or
    /// refused it. With an `id`, the client awaits an acknowledgement. A retry runs the handler again after a failure:
    /// for a channel's call, only after a temporary one.
    fn push_event(&mut self, key: &str, event: &Message, id: Option<i64>) -> Push {
        let rerun = match self.form {
            EventForm::Calls => Rerun::AfterTemporaryFailure, // The namespace is a channel of an `App`.
            _ => Rerun::AfterFailure,
        };
        let (key, facts) = keyed::push_key(&self.feed, key, rerun);
        if let Some(id) = id {
            self.keyed_events.expect(&key, id);
        }
        self.feed.push_with(&key, event, facts).unwrap_or(Push::Refused(Refused::NoSession))
    }

    /// Writes the acknowledgements of events that are stored and handled, once that is safe.
    pub(super) fn write_answers(&mut self, sink: &mut dyn Sink) {
        let feed = &self.feed;
        let is_held = |answer| feed.hub().read(|core| core.holds_answer(feed.session(), answer));
        while let Some((id, outcome)) = self.keyed_events.take_due(is_held) {
            let is_call = self.form == EventForm::Calls;
            let payload = match outcome {
                PushOutcome::Answered(answer) if is_call => Payload::of_call_answer(&answer),
                PushOutcome::Done if is_call => Payload::of_call_answer(&Message::text("null")),
                PushOutcome::Refused(refusal) if is_call => Payload::of_refusal(&refusal),
                PushOutcome::Answered(answer) => {
                    Payload::of_answer(&answer, self.form == EventForm::Arguments)
                }
                PushOutcome::Done => Payload::default(),
                PushOutcome::Forgotten => {
                    Payload { json: ANSWER_LOST.to_owned(), attachments: Vec::new() }
                }
                PushOutcome::Pending | PushOutcome::Refused { .. } => continue,
            };
            sink.packet(packet::acknowledgement(&self.namespace, payload, id));
        }
    }
}
