//! The calls with which an application watches its connection, and changes its user.

use tracing::warn;

use super::Client;
use crate::client::{errors::ConnectError, machine::ClientMachine, shared::Shared};

impl Client {
    /// Connects again at once, with new values for the headers of [`header_with`](super::ClientBuilder::header_with).
    /// To wait for the result, call [`connected`](Self::connected).
    ///
    /// Call this when the application has a new credential or new rights. The session continues, no message is lost,
    /// and no event is emitted unless the client cannot connect. This cannot revive a client after `Event::Ended`.
    ///
    /// Call it also when another user has signed in, and before you push for that user. Then the event is
    /// [`Event::UserChanged`](super::Event::UserChanged), and the pushes that were made before this call fail.
    /// A push between two calls without a connection is sent only if a node accepts the headers of that time as the
    /// current user's.
    ///
    /// If [`Principal::until`](crate::Principal::until) says when the credential expires, the client does this
    /// before that time by itself.
    pub fn renew(&self) {
        self.shared.handle(ClientMachine::renew);
    }

    /// Drops the user's session, pushes, states and unread events, also without a connection. Then it
    /// [renews](Self::renew), and the next session begins with `Event::UserChanged`. Call this after a sign-out.
    pub fn forget(&self) {
        self.shared.handle(ClientMachine::forget);
    }

    /// Waits until the client is connected. After [`renew`](Self::renew), that is with the new credential, and with the
    /// new rights in its channels. It waits for their guards for at most 30 s, and then succeeds without them.
    ///
    /// # Errors
    ///
    /// [`ConnectError::Denied`], [`ConnectError::Refused`], [`ConnectError::Unreachable`]: each node has failed since
    /// the last connection or renewal. The client keeps trying, unless it has ended: see [`state`](Self::state).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(alias = "renewed")]
    pub fn connected(&self) -> impl Future<Output = Result<(), ConnectError>> + Send + use<> {
        let shared = self.shared.clone();
        async move {
            shared.until(ClientMachine::outcome).await?;
            let is_done = |machine: &ClientMachine| {
                !machine.is_live() || machine.channels.has_current_rights()
            };
            shared.wait_for_channels(is_done).await;
            Ok(())
        }
    }

    /// Returns the state of the connection.
    pub fn state(&self) -> ConnectionState {
        self.shared.read(ClientMachine::connection_state)
    }

    /// Returns the cluster's size, as the last node reported it. `None` if that node's version does not report it.
    pub fn nodes(&self) -> Option<usize> {
        self.shared.read(|machine| machine.nodes.size())
    }

    /// Returns a key that stands for the user and shows no name. It is empty for a guest, and `None` if no node has
    /// named a user.
    pub fn user(&self) -> Option<String> {
        self.shared.read(|machine| machine.current_user.key().map(str::to_owned))
    }
}

/// The state of a client's connection: see [`Client::state`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ConnectionState {
    /// A node has accepted the client. A renewal changes this only if it fails.
    Connected,
    /// The client makes another connection.
    Reconnecting,
    /// The client makes another connection, and a node has refused its credentials.
    Unauthorized,
    /// The session has ended for good.
    Closed,
}

/// Returns `Ok` once the client has had a connection, or the error once all nodes have failed. `None` until then.
pub(super) fn first_outcome(machine: &ClientMachine) -> Option<Result<(), ConnectError>> {
    match machine.session() {
        Some(_) => Some(Ok(())),
        None => machine.outcome(),
    }
}

/// Waits for the first connection after `error`, for as long as the failures are temporary.
pub(super) async fn keep_trying(shared: &Shared, error: ConnectError) -> Result<(), ConnectError> {
    if !error.is_temporary() {
        return Err(error);
    }
    warn!(%error, "cannot connect, retrying");
    let final_outcome = |machine: &ClientMachine| {
        let outcome = first_outcome(machine)?;
        let is_temporary = outcome.as_ref().is_err_and(ConnectError::is_temporary);
        (!is_temporary || machine.is_ended()).then_some(outcome)
    };
    shared.until(final_outcome).await
}
