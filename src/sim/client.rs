//! [`Client`]: a simulated client, as a test uses it.

use std::{fmt, sync::Arc};

use parking_lot::Mutex;

use super::{
    client_state::ClientState,
    connection::{Controls, Intent},
};
use crate::{
    id::SessionId,
    message::{AnswerError, Message},
    proto::Close,
};

/// A client of a simulated cluster. Cheap to clone: a clone is the same client.
///
/// The client carries out these calls while the cluster [runs](super::Cluster::run_for).
#[derive(Clone)]
pub struct Client {
    pub(super) state: Arc<Mutex<ClientState>>,
    controls: Controls,
}

impl Client {
    pub(super) fn new(run_id: u64, controls: Controls) -> Self {
        Self { state: Arc::new(Mutex::new(ClientState::new(run_id))), controls }
    }

    /// Pushes a message, and repeats that until the message is acknowledged.
    pub fn push(&self, message: impl Into<Message>) {
        self.send(|state| state.push(message.into()));
    }

    /// Pushes a fleeting message. It is dropped if the client is not connected, or if the next one comes first.
    pub fn push_fleeting(&self, message: impl Into<Message>) {
        self.send(|state| state.next_fleeting = Some(message.into()));
    }

    /// Pushes a message to which the client expects an [answer](Self::answers). Questions keep their order among
    /// themselves. Unlike those of a real client, they are sent after all other pushes that wait.
    pub fn ask(&self, message: impl Into<Message>) {
        self.send(|state| state.questions.ask(message.into()));
    }

    /// Returns the results of the client's questions, in the order of their arrival. `None` means that the handler
    /// returned without an answer.
    pub fn answers(&self) -> Vec<Result<Option<Message>, AnswerError>> {
        self.state.lock().questions.answers.clone()
    }

    /// Answers the questions of [`Session::ask`](crate::Session::ask) from now on. An error is a refusal, with
    /// its reason. `answer` must not use this client.
    pub fn on_question(
        &self,
        answer: impl FnMut(Message) -> Result<Message, String> + Send + 'static,
    ) {
        self.state.lock().questions.answering = Some(Box::new(answer));
    }

    fn send(&self, queue: impl FnOnce(&mut ClientState)) {
        queue(&mut self.state.lock());
        let push_waker = self.state.lock().push_waker.take();
        if let Some(push_waker) = push_waker {
            push_waker.wake();
        }
    }

    /// Connects to a node, or moves to it. The client keeps its session and its messages.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn connect(&self, node: usize) {
        self.controls.set(Intent::Connected(node));
    }

    /// Drops the connection, until the client [connects](Self::connect) again.
    pub fn disconnect(&self) {
        self.controls.set(Intent::Away);
    }

    /// Ends the session.
    pub fn close(&self) {
        self.controls.set(Intent::Over);
    }

    /// Returns the messages that the client received, each once, in the order of their arrival.
    pub fn received(&self) -> Vec<Message> {
        self.state.lock().received.clone()
    }

    /// Returns the fleeting messages that the client received, in the order of their arrival.
    pub fn fleeting(&self) -> Vec<Message> {
        self.state.lock().fleeting.clone()
    }

    /// Returns how many pushes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.state.lock().acknowledged
    }

    /// Returns how many pushes are not acknowledged yet.
    pub fn unacknowledged(&self) -> usize {
        self.state.lock().unacknowledged()
    }

    /// Returns how many pushes were refused for good, for example because they are too large.
    pub fn refused(&self) -> usize {
        self.state.lock().refused
    }

    /// Returns how many gaps the client received.
    pub fn gaps(&self) -> usize {
        self.state.lock().gaps
    }

    /// Returns how often the client came back after its session had ended, and so began a new one.
    pub fn expired(&self) -> usize {
        self.state.lock().expired
    }

    /// Returns the client's session, once it has one.
    pub fn session(&self) -> Option<SessionId> {
        self.state.lock().session
    }

    /// Returns whether the client is connected.
    pub fn is_connected(&self) -> bool {
        self.state.lock().is_connected
    }

    /// Returns the close with which a node told the client not to reconnect, if there was one.
    pub fn ended(&self) -> Option<Close> {
        self.state.lock().ended.clone()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("session", &self.session()).finish_non_exhaustive()
    }
}
