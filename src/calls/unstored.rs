//! Calls that are not stored, from a client whose own path is a channel of an `App`: a POST, a plain WebSocket, or a
//! Socket.IO or gRPC message without a key. Each passes the channel's gate, as a push to that channel would.

use super::bound::BoundSession;
use crate::{
    api::handler::Retries,
    base::clock,
    hub::{AnswerSlot, Call},
    message::Message,
    proto::{CallError, Core},
};

impl BoundSession {
    /// Handles a call that is not stored, from a client whose own path is the channel.
    pub(super) async fn call_own_channel(&self, call: Call) -> Result<(), CallError> {
        match call {
            Call::Message(message) => self.call_until_done(message, AnswerSlot::default()).await,
            Call::Asked(message, answer) => self.call_until_done(message, answer).await,
            #[cfg(feature = "socketio")]
            Call::Event(event) => self.call_and_acknowledge(event).await,
            _ => Ok(()),
        }
    }

    /// Runs the handler of the client's own channel for one call, and again after a pause while it asks for a retry.
    /// The handler's answer goes into `answer`.
    async fn call_until_done(&self, message: Message, answer: AnswerSlot) -> Result<(), CallError> {
        let mut retries = Retries::of_channel(self.id());
        loop {
            let call = Call::Asked(message.clone(), answer.clone());
            // A client without a session has just passed the gate.
            let result = match self.session.allowed() {
                Some(_) => self.handle_channel_call(self, call).await,
                None => {
                    let push = None;
                    self.route_to_channel(self.session.path(), call, push).await.unwrap_or(Ok(()))
                }
            };
            let has_minimum = || !self.session.hub().read(Core::is_below_minimum);
            match retries.pause_after(&result, clock::now()) {
                Some(pause)
                    if self.try_wait_before_retry(&result, pause).await && has_minimum() => {}
                _ => return retries.conclude(result),
            }
        }
    }

    /// Runs a Socket.IO event as a call, and acknowledges it with the answer or the refusal.
    #[cfg(feature = "socketio")]
    async fn call_and_acknowledge(&self, event: crate::hub::Emitted) -> Result<(), CallError> {
        use crate::hub::Payload;
        let answer = AnswerSlot::default();
        let result = match event.to_call() {
            Ok(message) => self.call_until_done(message, answer.clone()).await,
            Err(refusal) => Err(refusal.into()),
        };
        if let Some(acknowledge) = event.acknowledge {
            match &result {
                Ok(()) => acknowledge(Payload::of_call_answer(&answer.get())),
                Err(CallError::EndsSession { .. }) => {}
                Err(CallError::Failed(failed)) => {
                    acknowledge(Payload::of_refusal(&failed.answer.to_refusal()))
                }
            }
        }
        result
    }
}
