//! Taking access away. A guard's answer holds for a connection, so the application must end that connection.

use std::sync::Arc;

use thiserror::Error;

use super::{
    session::ClusterHandle,
    topic::{CANNOT_JOIN, Topic},
    users::User,
};
use crate::{
    api::topic::PublishError,
    hub::{CurrentCall, Hub, NotSafe},
    id::{Principal, TopicName},
    proto::{Close, Dismissal, Dismissed},
};

impl Topic {
    /// Removes a person from this topic, on all nodes.
    ///
    /// The person's sessions and bare WebSockets at this topic's path end, and their clients get `close`. The
    /// person's other sessions leave the topic, and go on: a channel ends with the reason of `close`. Change what
    /// your [guard](crate::Builder::authorize) answers first, or the person can come back. A guard that is checking
    /// this person during the call is asked again.
    ///
    /// It waits for the other nodes as [`User::recheck`] does.
    ///
    /// # Errors
    ///
    /// [`DismissError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// The first poll takes effect. Dropping the future after that only ends the wait for other nodes.
    ///
    /// # Examples
    ///
    /// ```
    /// # use exosphere::{Close, CloseCode, Node, Principal};
    /// # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let close = Close::new(CloseCode::Forbidden, "you were removed from the project");
    /// node.topic("/project/7")?.remove_person(&Principal::new("bob")?, close).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "kick", alias = "ban", alias = "revoke")]
    pub async fn remove_person(
        &self,
        person: &Principal,
        close: Close,
    ) -> Result<(), DismissError> {
        dismiss(&self.hub, person, Some(self.name().clone()), &close).await
    }
}

impl ClusterHandle {
    /// Ends all sessions and bare WebSockets of a person, on all nodes. Their clients get `close`.
    /// So does a page or a Rust client that was between two connections, if it is back within 30 s and passes the
    /// sign-in. Calls that a node has accepted are still handled. To end only one login, use [`User::recheck`].
    ///
    /// Make [`authenticate`](crate::Builder::authenticate) refuse the person's credential first, or the person can
    /// come back. A guard that is checking this person during the call is asked again.
    ///
    /// It waits for the other nodes as [`User::recheck`] does.
    ///
    /// # Errors
    ///
    /// [`DismissError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// The first poll takes effect. Dropping the future after that only ends the wait for other nodes.
    #[doc(alias = "kick", alias = "sign_out", alias = "logout")]
    pub async fn close_sessions(
        &self,
        person: &Principal,
        close: Close,
    ) -> Result<(), DismissError> {
        dismiss(&self.directory.hub, person, None, &close).await
    }
}

impl User {
    /// Makes all devices of this user pass the sign-in and their guards again, on all nodes. Call it after you have
    /// revoked a login, changed a role, or removed or added a member.
    ///
    /// Each node forgets what the guards have said, and closes the user's connections. The sessions go on, so a device
    /// that is let in again misses no stored event. Calls that a node has accepted still run if their guard agrees.
    ///
    /// | client | what it does |
    /// |---|---|
    /// | a page | reconnects, and stays `connected`. It loads its states again, and retries refused channels and states |
    /// | Rust | reconnects without an event, and loads its states again. A channel that has ended needs a new `subscribe` |
    /// | Socket.IO, atmosphere.js, `EventSource` | reconnects as after a lost connection |
    /// | gRPC | its call ends with `UNAVAILABLE`, and it must resume with a new one |
    ///
    /// This returns once all live nodes have applied the recheck. An event that is emitted afterwards, on any node,
    /// reaches only devices that have passed again. After 2 s, it logs a warning and returns `Ok`. A node that is frozen
    /// or cut off applies the recheck when it is back.
    ///
    /// # Limits
    ///
    /// - If a handler rechecks its own caller, that connection gets only the answer, and waits up to 3 s for it. The
    ///   handler's events follow on the next connection.
    /// - In a handler that takes `Tx`, this acts between the commit and the answer.
    /// - Ephemeral events are lost while a device reconnects.
    /// - If your own server runs a middleware before the node, the node cannot see a request that is still in there.
    ///   To cover that moment, check the login in the sign-in too.
    ///
    /// # Errors
    ///
    /// [`DismissError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// The first poll takes effect. Dropping the future after that only ends the wait for other nodes.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// node.cluster().user("ana").recheck().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "revoke", alias = "logout", alias = "reauthorize")]
    pub async fn recheck(&self) -> Result<(), DismissError> {
        let Some(user) = &self.principal else { return Ok(()) };
        let hub = &self.topic().hub;
        if CurrentCall::is_in_transaction() {
            CurrentCall::with_joined(|joined| joined.rechecks.push(user.clone()));
            return Ok(());
        }
        hub.recheck(user).map_err(|_| DismissError::ShuttingDown)?;
        Ok(hub.secure_access().await?)
    }
}

/// Removes a user from a topic on all nodes, or without a topic ends all of the user's sessions.
async fn dismiss(
    hub: &Arc<Hub>,
    person: &Principal,
    topic: Option<TopicName>,
    close: &Close,
) -> Result<(), DismissError> {
    if CurrentCall::is_in_transaction() {
        return Err(DismissError::InTransaction);
    }
    let dismissal = Dismissal::new(Dismissed::Person { principal: person.clone(), topic }, close);
    hub.dismiss(dismissal).map_err(|_| DismissError::ShuttingDown)?;
    Ok(hub.secure_access().await?)
}

/// Why a person's access was not taken away.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum DismissError {
    /// The running handler takes `Tx`, and a rollback could not undo this. Trying again does not help.
    #[error("{CANNOT_JOIN}: take the right away in the database, and call `tx.recheck`")]
    InTransaction,
    /// This node has stopped before the change was safe. It may take effect, or be lost: repeat it on another node.
    #[error("{}", PublishError::NotSafe)]
    NotSafe,
    /// This node is shutting down. Another node can do it.
    #[error("this node is shutting down: ask another node")]
    ShuttingDown,
}

debug_as_sentence!(DismissError);

impl From<NotSafe> for DismissError {
    fn from(NotSafe: NotSafe) -> Self {
        Self::NotSafe
    }
}
