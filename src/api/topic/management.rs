//! The operations that manage a topic, from any node: withdraw messages, add and remove sessions, close and
//! open it.

use thiserror::Error;

use super::{CANNOT_JOIN, Topic};
use crate::{
    hub::CurrentCall,
    id::{InvalidTopicName, MessageId, SessionId},
    proto::{Closures, Recipients, Refused},
};

impl Topic {
    /// Withdraws a message from all sessions that have not got it yet, on every node. The sessions get no
    /// gap for it.
    ///
    /// Clients that already have the message keep it, and a message that is on its way to a client may
    /// still arrive. The message counts as [`DropCause::Withdrawn`](crate::DropCause::Withdrawn), and its
    /// receipts are settled.
    ///
    /// # Errors
    ///
    /// [`WithdrawError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let prices = node.topic("prices/EURUSD")?;
    /// let wrong = prices.publish("10.843").await?;
    /// prices.withdraw(wrong.id()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn withdraw(&self, id: MessageId) -> Result<(), WithdrawError> {
        self.withdraw_from(id, Recipients::Everyone)
    }

    /// Withdraws a message from the given sessions, on every node, as far as they have not got it yet.
    /// These sessions get no gap for it, and all others get the message. At most 1,000 sessions can be
    /// named for one message in total.
    ///
    /// # Errors
    ///
    /// [`WithdrawError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn exclude(
        &self,
        id: MessageId,
        sessions: impl IntoIterator<Item = SessionId>,
    ) -> Result<(), WithdrawError> {
        self.withdraw_from(id, Recipients::only(sessions))
    }

    /// Adds a session to this topic, on whichever node its client is. The client reads the topic from now
    /// on. Harmless if the session is in the topic already.
    ///
    /// # Errors
    ///
    /// [`JoinError`]: the session's topics are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn add(&self, session: SessionId) -> Result<(), JoinError> {
        Ok(self.hub.effect(|core, now| core.join_for_application(session, &self.name, now))?)
    }

    /// Removes a session from this topic, on whichever node its client is. The client still gets what was
    /// published before.
    ///
    /// # Errors
    ///
    /// [`JoinError`]: the session's topics are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn remove(&self, session: SessionId) -> Result<(), JoinError> {
        Ok(self.hub.effect(|core, now| core.leave(session, &self.name, now))?)
    }

    /// Ends the connections of all clients that read this topic, on every node, so that the clients connect
    /// again: see [`Session::resume`](crate::Session::resume).
    ///
    /// # Errors
    ///
    /// [`ResumeError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing happened.
    pub async fn resume(&self) -> Result<(), ResumeError> {
        Ok(self.hub.effect(|core, now| core.resume(&self.name, now))?)
    }

    /// Closes this topic on every node. Its sessions leave it. Nobody can publish to it or join it until it
    /// is [opened](Self::open) again. Harmless if it is closed already.
    ///
    /// Its sessions still get what was published before. If one node closes a topic and another opens it,
    /// the node that knew of the other's decision wins. If neither knew, all nodes agree on one of the two
    /// decisions.
    ///
    /// The topic stays closed for as long as the cluster runs, or a node's [store](crate::Builder::store)
    /// survives. At most 1,024 topics can be closed.
    ///
    /// # Errors
    ///
    /// [`ClosureError`]: the topic is unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn close(&self) -> Result<(), ClosureError> {
        self.set_closed(true)
    }

    /// Opens this topic again on every node. Sessions that were in it must join it again. Harmless if it is
    /// open already.
    ///
    /// # Errors
    ///
    /// [`ClosureError`]: the topic is unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn open(&self) -> Result<(), ClosureError> {
        self.set_closed(false)
    }

    /// Returns whether this topic is closed, as far as this node has heard.
    pub fn is_closed(&self) -> bool {
        self.hub.with(|core, _| core.is_closed(&self.name))
    }

    fn set_closed(&self, is_closed: bool) -> Result<(), ClosureError> {
        if CurrentCall::is_in_transaction() {
            return Err(ClosureError::InTransaction);
        }
        Ok(self.hub.effect(|core, now| core.set_closed(&self.name, is_closed, now))?)
    }

    fn withdraw_from(&self, id: MessageId, from: Recipients) -> Result<(), WithdrawError> {
        if CurrentCall::is_in_transaction() {
            return Err(WithdrawError::InTransaction);
        }
        Ok(self.hub.effect(|core, now| core.withdraw(&self.name, id, from, now))?)
    }
}

/// Why a session could not join or leave a topic. The session's topics are unchanged.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum JoinError {
    /// The name is not a valid topic name. Trying again does not help.
    #[error(transparent)]
    InvalidTopicName(#[from] InvalidTopicName),
    /// The topic is new, and the node has as many topics as it may have: see
    /// [`Limits::topics`](crate::Limits::topics). Waiting helps.
    #[error(
        "this node has as many topics as `Limits::topics` allows: raise the limit, or wait until topics are unused"
    )]
    NoRoom,
    /// The session has ended. Trying again does not help.
    #[error("this client has no open session: it ended, or the message was posted without one")]
    SessionOver,
    /// This node is shutting down. The session continues on another node.
    #[error("this node is shutting down: the client continues on another node")]
    ShuttingDown,
    /// The session is in 128 topics already. Leaving one helps.
    #[error("the session is in 128 topics, which is the limit: leave one first")]
    TooManyTopics,
    /// The topic is [closed](Topic::close). Waiting until it is opened again helps.
    #[error("the topic is closed: an operator or the application must open it")]
    TopicClosed,
}

debug_as_sentence!(JoinError);

impl From<Refused> for JoinError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Leaving => Self::ShuttingDown,
            Refused::NoRoom => Self::NoRoom,
            Refused::TooManyTopics => Self::TooManyTopics,
            Refused::TopicClosed => Self::TopicClosed,
            _ => Self::SessionOver,
        }
    }
}

/// Why a message was not withdrawn. Nothing changed.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum WithdrawError {
    /// The running handler takes `Tx`, and a rollback could not undo this. Trying again does not help.
    #[error("{CANNOT_JOIN}: do it in a handler without `Tx`")]
    InTransaction,
    /// This node does not have the message: all sessions have it, it has expired, it has not arrived here
    /// yet, or it belongs to another topic. Trying again helps if the message has not arrived yet.
    #[error(
        "message not found on this node: already delivered to all, expired, of another topic, or not \
         replicated here yet"
    )]
    NotKept,
    /// This node is shutting down. Another node may carry out the request.
    #[error("this node is shutting down: ask another node")]
    ShuttingDown,
    /// The message would have to name more than 1,000 sessions as exceptions or recipients. Withdrawing it
    /// from all sessions helps.
    #[error(
        "the message would name {named} sessions; the limit is 1,000: withdraw it from all instead"
    )]
    TooManySessions {
        /// How many sessions the message would name.
        named: usize,
    },
}

debug_as_sentence!(WithdrawError);

impl From<Refused> for WithdrawError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Leaving => Self::ShuttingDown,
            Refused::TooManyRecipients { named } => Self::TooManySessions { named },
            _ => Self::NotKept,
        }
    }
}

/// Why a request to make clients reconnect failed. Nothing happened.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ResumeError {
    /// The session has ended. Trying again does not help.
    #[error("the session has ended")]
    SessionOver,
    /// This node is shutting down. Another node may carry out the request.
    #[error("this node is shutting down: ask another node")]
    ShuttingDown,
}

debug_as_sentence!(ResumeError);

impl From<Refused> for ResumeError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Leaving => Self::ShuttingDown,
            _ => Self::SessionOver,
        }
    }
}

/// Why a topic was neither closed nor opened. The topic is unchanged.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ClosureError {
    /// The running handler takes `Tx`, and a rollback could not undo this. Trying again does not help.
    #[error("{CANNOT_JOIN}: do it in a handler without `Tx`")]
    InTransaction,
    /// This node is shutting down. Another node may carry out the request.
    #[error("this node is shutting down: ask another node")]
    ShuttingDown,
    /// The limit of closed topics is reached. Opening one helps.
    #[error("{} topics are closed, which is the limit: open one first", Closures::MAX)]
    TooMany,
}

debug_as_sentence!(ClosureError);

impl From<Refused> for ClosureError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::TooManyClosed => Self::TooMany,
            _ => Self::ShuttingDown,
        }
    }
}
