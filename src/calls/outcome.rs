//! Gives the outcome of a call to its client, and records a failed or dropped call for operators, without its data.

use std::time::Instant;

use super::{
    call::{ClientCall, Kind, Target},
    connection::Connection,
    run::Halt,
};
#[cfg(feature = "socketio")]
use crate::hub::Payload;
use crate::{
    base::{clock, without_data},
    hub::{Call, CurrentCall, Denial, RefusalCause, RefusedClient, send_push_failure},
    id::{PushKey, TopicName},
    message::{Message, Refusal, event::Named, refusal::code},
    proto::{BegunPush, CallError, CallOutcome, CloseCode, FailureKind, wire::marks::CallMark},
    report::FailedCallReport,
};

impl Connection {
    /// Counts a call that will not run again, and delivers its outcome. If its handler has ended the session, the client
    /// gets the close instead.
    pub(super) fn conclude(
        &self,
        call: &mut ClientCall,
        result: Result<(), CallError>,
        now: Instant,
    ) -> Result<(), CallError> {
        let result = call.retries.conclude(result);
        CurrentCall::with_tally(|tally| tally.conclude(&result, call.arrived_at, now));
        let outcome = match &result {
            Ok(()) => Ok(CurrentCall::take_answer()),
            Err(error) => {
                self.record_failure(call, error);
                if error.kind() == FailureKind::NotBegun {
                    let denial = Denial::new(RefusalCause::Database, error.cause().to_owned());
                    self.record_dropped_push(call, &denial);
                }
                let CallError::Failed(failed) = error else { return result };
                Err(failed.answer.to_refusal())
            }
        };
        match (&mut call.kind, outcome) {
            (Kind::Stored(push), outcome) => {
                let channel =
                    if let Target::Channel(topic, _) = &call.target { Some(topic) } else { None };
                self.finish_push(push, channel.filter(|_| CurrentCall::was_silent()), outcome);
            }
            (Kind::Direct(Some(slot)), Ok(answer)) => {
                slot.set(answer, CurrentCall::unmet_demand(self.hub()))
            }
            (Kind::Ephemeral, Err(refusal)) => self.record_untaken(call, &refusal),
            #[cfg(feature = "socketio")]
            (Kind::Emitted(acknowledge), outcome) => {
                if let Some(acknowledge) = acknowledge.take() {
                    acknowledge(match outcome {
                        Ok(answer) => {
                            Payload::of_call_answer(&answer.unwrap_or_else(|| "null".into()))
                        }
                        Err(refusal) => Payload::of_refusal(&refusal),
                    });
                }
            }
            _ => {}
        }
        result
    }

    /// Records that a push is handled, together with the outcome that its client waits for.
    ///
    /// A client may retry an event after its answer has been dropped, and must still learn that it has failed. So that is
    /// also recorded among the session's push keys, which last longer. `proto/replica/answers.rs` reads them.
    ///
    /// `silent_in` is the call's channel, if its handler has emitted nothing.
    fn finish_push(
        &self,
        push: &BegunPush,
        silent_in: Option<&TopicName>,
        outcome: Result<Option<Message>, Refusal>,
    ) {
        let (id, key) = (self.id(), &push.key);
        let is_awaited = CurrentCall::waiting_session().is_some();
        if is_awaited {
            self.hub().counters().answered();
        }
        self.hub().with(|core, now| {
            if let Some(channel) = silent_in {
                core.end_silent_run(id, key, channel, now);
            }
            match outcome {
                Ok(answer) if is_awaited => {
                    core.conclude_push(id, key, CallOutcome::answer(answer), now);
                }
                Err(refusal) if is_awaited => {
                    if let Some(event) = key.event_id() {
                        core.note_push(id, &CallMark::Failed(event).key(), now);
                        if refusal.is_temporary() {
                            core.note_push(id, &CallMark::FailedForNow(event).key(), now);
                        }
                    }
                    core.conclude_push(id, key, CallOutcome::refusal(refusal.encode()), now);
                }
                Err(refusal) if matches!(key, PushKey::Counted { .. }) => {
                    send_push_failure(core, id, (key, &push.message), &refusal, now);
                    core.finish_push(id, key, now);
                }
                _ => core.finish_push(id, key, now),
            }
            core.continue_queue(id, push.queue);
        });
    }

    /// Returns the refusal of a call that no route can take. A stored one counts as dropped.
    pub(super) fn refuse_unroutable(&self, call: &ClientCall, refusal: Refusal) -> Halt {
        self.record_dropped_push(
            call,
            &Denial::new(RefusalCause::Guard, refusal.reason().to_owned()),
        );
        Halt::Failed(refusal.into())
    }

    /// Records that no handler gets a call, if it is stored and so was acknowledged.
    pub(super) fn record_dropped_push(&self, call: &ClientCall, denial: &Denial) {
        if call.stored().is_some() {
            let is_client_notified = !self.hub().read(|core| core.is_ending(self.id()));
            let refusals = self.hub().gate().refusals();
            refusals.record_dropped_push(&self.sender_of(call), denial, is_client_notified);
        }
    }

    /// Records that no handler runs an ephemeral call.
    pub(super) fn record_dropped_ephemeral(
        &self,
        subject: &RefusedClient,
        cause: RefusalCause,
        why: &str,
    ) {
        let denial = Denial::new(cause, format!("ephemeral call dropped: {why}"));
        let _ = self.hub().gate().refusals().refuse(subject, denial); // Nobody waits for it.
    }

    /// Records an ephemeral call that no handler can take, because its client gets no answer.
    fn record_untaken(&self, call: &ClientCall, refusal: &Refusal) {
        let why = match refusal.code() {
            Some(code::UNKNOWN_EVENT | code::TOO_LARGE) => refusal.reason(),
            // The reason may quote the data, which does not belong in the log.
            Some(code::INVALID_DATA) => "its data is not what its handler takes",
            _ => return,
        };
        self.record_dropped_ephemeral(&self.sender_of(call), RefusalCause::Handler, why);
    }

    /// Reads a message that no handler will get, for the records of operators.
    pub(super) fn unrun_call(&self, message: Message) -> ClientCall {
        ClientCall::unstored(self, Call::Message(message), clock::now())
    }

    /// Records that a call has failed, and will not run again.
    #[cold]
    pub(super) fn record_failure(&self, call: &ClientCall, error: &CallError) {
        let topic = self.topic_of(call);
        let name = match &call.kind {
            #[cfg(feature = "socketio")]
            Kind::RawEvent(name, _) => Some(name.clone()),
            // All of a raw route's message is data.
            _ if !self.directory().table.is_channel(topic) => None,
            _ => Named::parse(&call.message).map(|named| named.name.into_owned()),
        };
        self.hub().failed_calls().record(FailedCallReport {
            at_ms: clock::unix_millis(),
            principal: self.session().principal().map(ToString::to_string),
            session: self.has_session.then(|| self.id().to_string()),
            topic: topic.to_string(),
            code: code_of(error),
            cause: cause_of(error, name.as_deref()),
            name,
            times: 1,
            ..FailedCallReport::default()
        });
    }

    /// Describes this client in the channel that it has called.
    pub(super) fn sender_of(&self, call: &ClientCall) -> RefusedClient {
        match &call.target {
            Target::Channel(topic, _) => self.refused_client_in(topic),
            _ => self.subject(),
        }
    }

    fn topic_of<'a>(&'a self, call: &'a ClientCall) -> &'a TopicName {
        if let Target::Channel(topic, _) = &call.target { topic } else { self.own.topic() }
    }
}

/// Returns the code that the client gets. An error of a raw route may have none, and gets the nearest.
fn code_of(error: &CallError) -> String {
    let nearest = match error.answer().code {
        CloseCode::Internal => code::INTERNAL,
        CloseCode::TryAgainLater => code::UNAVAILABLE,
        CloseCode::TooLarge => code::TOO_LARGE,
        _ => code::REFUSED,
    };
    error.answer().to_refusal().code().unwrap_or(nearest).to_owned()
}

fn cause_of(error: &CallError, name: Option<&str>) -> String {
    // The text for the log begins with the call's name.
    let bare = name.and_then(|name| error.cause().strip_prefix(&format!("call {name:?}: ")));
    let cause = without_data(bare.unwrap_or_else(|| error.cause()));
    match error {
        CallError::EndsSession { .. } => format!("a handler ended the session: {cause}"),
        _ if error.kind() == FailureKind::Retry => format!("its last retry failed: {cause}"),
        CallError::Failed(_) => cause.into_owned(),
    }
}
