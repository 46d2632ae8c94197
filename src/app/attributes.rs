//! The attributes of sessions: typed values that every node knows.

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

use crate::{
    app::session::Session,
    message::{JsonError, Message},
    proto::{Attributes, Core, Person, Refused},
};

/// The longest name of an attribute, in bytes.
const MAX_NAME_BYTES: usize = 64;

impl Session {
    /// Sets an attribute of this session, such as the name or the status of its user. Every node of the
    /// cluster then knows it, for as long as the session lives. See also [`Presence`](crate::Presence).
    ///
    /// If two nodes set the same attribute at the same time, all nodes keep the same one of the two values.
    ///
    /// # Errors
    ///
    /// [`AttributeError`]: the attributes are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Close, Message, Session};
    ///
    /// async fn set_status(session: Session, message: Message) -> Result<(), Close> {
    ///     session.set_attribute("status", message.as_text().unwrap_or("here")).await?;
    ///     let status: Option<String> = session.attribute("status")?;
    ///     println!("{status:?}");
    ///     Ok(())
    /// }
    /// ```
    pub async fn set_attribute<T>(&self, name: &str, value: &T) -> Result<(), AttributeError>
    where
        T: Serialize + Sync + ?Sized,
    {
        let value = Message::json(value)?;
        self.change_attribute(name, value.as_text())
    }

    /// Removes an attribute of this session. Harmless if there is none with this name.
    ///
    /// # Errors
    ///
    /// [`AttributeError`]: the attributes are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn remove_attribute(&self, name: &str) -> Result<(), AttributeError> {
        self.change_attribute(name, None)
    }

    /// Returns an attribute of this session, on whichever node it was set. Returns `None` if it was not set.
    /// [`Handler::disconnect`](crate::Handler::disconnect) can still read it.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the attribute has another type.
    pub fn attribute<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JsonError> {
        let find = |core: &Core| core.replica().attributes(self.id())?.get(name).cloned();
        read(self.hub().with(|core, _| find(core)).as_deref())
    }

    fn change_attribute(&self, name: &str, value: Option<&str>) -> Result<(), AttributeError> {
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Err(AttributeError::InvalidName { bytes: name.len() });
        }
        self.hub().with(|core, now| {
            let known = core.replica().attributes(self.id());
            let bytes = known.map_or(0, |known| known.bytes_with(name, value));
            if bytes > Attributes::MAX_BYTES && value.is_some() {
                Err(AttributeError::TooLarge { bytes })
            } else {
                Ok(core.set_attribute(self.id(), name, value, now)?)
            }
        })
    }
}

impl Person {
    /// Returns an attribute of this person. Returns `None` if it was not set.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the attribute has another type.
    pub fn attribute<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JsonError> {
        read(self.attributes.get(name).map(|value| &**value))
    }
}

fn read<T: DeserializeOwned>(value: Option<&str>) -> Result<Option<T>, JsonError> {
    value.map(|value| Message::text(value).parse_json()).transpose()
}

/// Why an attribute was not set. The session's attributes are unchanged.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum AttributeError {
    /// The name is empty or too long. Another name helps.
    #[error("the name of the attribute has {bytes} bytes; it must have 1 to {MAX_NAME_BYTES}")]
    InvalidName {
        /// The length of the name.
        bytes: usize,
    },
    /// The value cannot be written as JSON. Trying again does not help.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The session has ended. Trying again does not help.
    #[error("this client has no open session: it ended, or the message was posted without one")]
    SessionOver,
    /// This node is shutting down. The session continues on another node.
    #[error("this node is shutting down: the client continues on another node")]
    ShuttingDown,
    /// The names and values of the session's attributes would have more than 4 KiB together. Removing some
    /// helps.
    #[error("the session's attributes would have {bytes} bytes; the limit is 4 KiB: remove some")]
    TooLarge {
        /// How many bytes they would have.
        bytes: usize,
    },
}

impl From<Refused> for AttributeError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Leaving => Self::ShuttingDown,
            _ => Self::SessionOver,
        }
    }
}
