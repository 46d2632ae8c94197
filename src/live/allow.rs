//! [`Allow`]: the answer of a guard that lets a client in.

use std::{any::Any, collections::BTreeSet, sync::Arc};

use serde::Serialize;
use serde_json::{Map, Value};

use super::Result;
use crate::{hub::Allowed, id::Principal};

/// What a guard allows a client. To keep a client out, return [`refuse`](super::refuse).
///
/// # Examples
///
/// ```
/// use exosphere::live::*;
///
/// #[derive(Clone, Copy, PartialEq, serde::Serialize)]
/// enum Role {
///     Moderator,
///     Member,
/// }
///
/// async fn member(user: Principal) -> Result<Allow> {
///     let role = if user.as_str() == "ana" { Role::Moderator } else { Role::Member };
///     Ok(Allow::write().with(role).show("role", role))
/// }
///
/// async fn clear(Granted(role): Granted<Role>) -> Result {
///     if role != Role::Moderator {
///         return refuse("moderators_only", "Only a moderator may clear the room.");
///     }
///     Ok(())
/// }
///
/// let room: Channel = Channel::new(member).on("clear", clear).presence();
/// # drop(room);
/// ```
#[derive(Debug)]
#[must_use]
pub struct Allow {
    may_write: bool,
    granted: Option<Arc<dyn Any + Send + Sync>>,
    shown: Vec<(String, serde_json::Result<Value>)>,
    visible: Option<Visible>,
}

/// Whom a client may see online.
#[derive(Debug)]
enum Visible {
    Everybody,
    Only(BTreeSet<Principal>),
}

impl Allow {
    /// Lets the client hear events, see the history, the presence and the state, and make the calls of
    /// [`on_read`](super::Channel::on_read).
    pub fn read() -> Self {
        Self { may_write: false, granted: None, shown: Vec::new(), visible: None }
    }

    /// Lets the client read, and make all calls.
    pub fn write() -> Self {
        Self { may_write: true, ..Self::read() }
    }

    /// Passes one value, such as a role, on to handlers and loads. They take it as [`Granted`](super::Granted).
    pub fn with<T: Clone + Send + Sync + 'static>(self, value: T) -> Self {
        Self { granted: Some(Arc::new(value)), ..self }
    }

    /// Shows an attribute of the client, such as a display name, in the [presence](super::Channel::presence) of this
    /// channel and of no other. It is set when the client subscribes or reconnects.
    pub fn show(mut self, name: impl Into<String>, value: impl Serialize) -> Self {
        self.shown.push((name.into(), serde_json::to_value(value)));
        self
    }

    /// Lets the client see these users [online](super::App::online), such as its contacts or its tenant's users.
    /// Any other user that it watches seems to be offline. Of more than 100 users, it must name those that it watches.
    ///
    /// The guard of a channel fails if it returns this.
    #[doc(alias = "watch", alias = "contacts")]
    pub fn see_only(self, users: impl IntoIterator<Item = Principal>) -> Self {
        Self { visible: Some(Visible::Only(users.into_iter().collect())), ..self }
    }

    /// Lets the client see everybody who is [online](super::App::online), whichever tenant they belong to. The guard of
    /// a channel fails if it returns this.
    pub fn see_everybody(self) -> Self {
        Self { visible: Some(Visible::Everybody), ..self }
    }

    /// Returns the answer of a channel's guard as the gate keeps it.
    ///
    /// # Errors
    ///
    /// As for `into_allowed`, or the guard limits whom the client sees, which a channel would not enforce.
    pub(super) fn into_allowed_in_channel(self) -> Result<Allowed> {
        if self.visible.is_some() {
            return Err(
                "`Allow::see_only` and `see_everybody` are only for the guard of `App::online`"
                    .into(),
            );
        }
        self.into_allowed()
    }

    /// Returns the answer as the gate keeps it.
    ///
    /// # Errors
    ///
    /// An attribute cannot be written as JSON.
    pub(super) fn into_allowed(self) -> Result<Allowed> {
        let Self { may_write, granted, shown, visible } = self;
        let shown = shown.into_iter().map(|(name, value)| Ok((name, value?)));
        let shown = shown.collect::<serde_json::Result<Map<_, _>>>()?;
        let shown = (!shown.is_empty()).then(|| Value::Object(shown).to_string());
        let visible = match visible {
            Some(Visible::Everybody) => None,
            Some(Visible::Only(users)) => Some(users),
            None => Some(BTreeSet::new()),
        };
        Ok(Allowed { may_write, granted, shown, visible })
    }
}

/// A guard that lets every user read and write, and refuses guests.
///
/// # Errors
///
/// None: the argument already refuses a client that has not signed in.
pub async fn signed_in(_: Principal) -> Result<Allow> {
    Ok(Allow::write())
}

/// A guard that lets every client read and write that the [sign-in](super::App::sign_in) has not refused, guests too.
///
/// # Errors
///
/// None.
pub async fn anyone() -> Result<Allow> {
    Ok(Allow::write())
}
