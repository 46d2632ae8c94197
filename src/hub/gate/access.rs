//! [`Access`]: what a guard is asked.

use std::{fmt, sync::Arc};

use http::request::Parts;
use serde::de::DeserializeOwned;

use super::{Allowed, Requester, Right};
use crate::{
    hub::{Refusal, Rows},
    id::{Principal, TopicName},
};

/// A client's request to read or to write a topic: see [`Builder::authorize`](crate::Builder::authorize).
#[derive(Clone)]
pub struct Access {
    requester: Requester,
    topic: TopicName,
    params: Vec<(String, String)>,
    right: Right,
    rows: Rows,
    /// For a load: what the guard of an `App`'s channel has just allowed the client.
    #[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only an `App` reads it"))]
    pub(crate) allowed: Option<Arc<Allowed>>,
}

impl Access {
    /// Describes a client's request to read or write `topic`. `params` are the parameters of the matching pattern.
    pub(in crate::hub) fn new(
        requester: Requester,
        topic: TopicName,
        params: Vec<(String, String)>,
        right: Right,
    ) -> Self {
        Self { requester, topic, params, right, rows: Rows::FIRST_PAGE, allowed: None }
    }

    pub(in crate::hub) fn for_load(self, rows: Rows, allowed: Option<Arc<Allowed>>) -> Self {
        Self { rows, allowed, ..self }
    }

    /// Returns the names and values of all parameters of the guard's pattern, in order.
    #[cfg(feature = "live")]
    pub(crate) fn params(&self) -> impl Iterator<Item = (&str, &str)> {
        self.params.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns which rows the load of a [list](crate::Versioned::list) must return.
    pub(crate) fn rows(&self) -> Rows {
        self.rows
    }

    /// Returns the topic. Its name is decoded, and the same on every transport.
    pub fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// Returns true if the client wants to write: to send messages and questions to the topic's handler. Returns
    /// false if it wants to read: live messages, the history, and who is present.
    pub fn is_write(&self) -> bool {
        self.right == Right::Write
    }

    /// Returns the part of the topic's name that stands for `{name}` in the guard's pattern.
    pub fn param(&self, name: &str) -> Option<&str> {
        self.params.iter().find(|(param, _)| param == name).map(|(_, value)| value.as_str())
    }

    /// Returns who the client is, if the application has [authenticated](crate::Builder::authenticate) it.
    pub fn principal(&self) -> Option<&Principal> {
        self.requester.holder().principal.as_ref()
    }

    /// Returns the [claims](Principal::with_claims) of the client's principal.
    ///
    /// # Errors
    ///
    /// A refusal for `?`, if the client is anonymous, has no claims, or has claims of another type.
    pub fn claims<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        let principal = self.principal().ok_or_else(|| Refusal::new("sign in first"))?;
        let claims = principal.claims_json().unwrap_or("null");
        serde_json::from_str(claims).map_err(|_| Refusal::new("the user lacks the needed claims"))
    }

    /// Returns the `auth` object of a Socket.IO client. It is empty for all other clients.
    ///
    /// # Errors
    ///
    /// A refusal for `?`, if the object is not of this type.
    pub fn auth<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        let invalid = |error| Refusal::new(format!("`auth` is invalid: {error}"));
        serde_json::from_str(self.requester.auth()).map_err(invalid)
    }

    /// Returns the client's request as it arrived, with its credentials. Its path is the transport's own, so decide
    /// by [`topic`](Self::topic).
    ///
    /// The request is empty when a node checks a Socket.IO socket that is connected to another node. The principal
    /// and its claims are still available.
    pub fn request(&self) -> &Parts {
        self.requester.head()
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Access");
        fields.field("topic", &self.topic).field("is_write", &self.is_write());
        fields.field("principal", &self.principal()).finish_non_exhaustive()
    }
}
