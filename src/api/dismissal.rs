//! Taking access away. A guard's answer holds for a connection, so the application must end that connection.

use std::sync::Arc;

use thiserror::Error;

use super::{session::ClusterHandle, topic::Topic};
use crate::{
    hub::Hub,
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
    /// # Errors
    ///
    /// [`DismissError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing happened.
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
        dismiss(&self.hub, person, Some(self.name().clone()), &close)
    }
}

impl ClusterHandle {
    /// Ends all sessions and bare WebSockets of a person, on all nodes. Their clients get `close`.
    ///
    /// Make [`authenticate`](crate::Builder::authenticate) refuse the person's credential first, or the person can
    /// come back. A guard that is checking this person during the call is asked again.
    ///
    /// # Errors
    ///
    /// [`DismissError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing happened.
    #[doc(alias = "kick", alias = "sign_out", alias = "logout")]
    pub async fn close_sessions(
        &self,
        person: &Principal,
        close: Close,
    ) -> Result<(), DismissError> {
        dismiss(&self.directory.hub, person, None, &close)
    }
}

/// Removes a user from a topic on all nodes, or without a topic ends all of the user's sessions.
fn dismiss(
    hub: &Arc<Hub>,
    person: &Principal,
    topic: Option<TopicName>,
    close: &Close,
) -> Result<(), DismissError> {
    let dismissal = Dismissal::new(Dismissed::Person { principal: person.clone(), topic }, close);
    hub.dismiss(dismissal).map_err(|_| DismissError::ShuttingDown)
}

/// Why a person's access was not taken away.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum DismissError {
    /// This node is shutting down. Another node can do it.
    #[error("this node is shutting down: ask another node")]
    ShuttingDown,
}
