//! The settings for who may read and write a topic, and how fast.

use std::time::Duration;

use http::request::Parts;

use super::Builder;
use crate::{
    hub::{Access, Rates, Refusal},
    node::StartError,
};

impl Builder {
    /// Adds a guard that decides who may read and who may write the topics of a pattern, on every transport.
    ///
    /// The pattern is written as a [route](Self::route) is, and may end with `*` for any further text. If several
    /// patterns match, all their guards must agree. Topics without a guard are open to every client that
    /// [`authenticate`](Self::authenticate) and the handler's [`ready`](crate::Handler::ready) let in.
    ///
    /// A guard also opens its topics as channels: clients may subscribe to them, and push to their routes. They must
    /// still pass the route's `ready`, unless the guard has that route's own pattern.
    ///
    /// The guard is asked when a client connects or comes back, and for each poll and POST. For a connection in both
    /// directions it is asked twice: for reading, and for writing. A client that may only read stays connected, and
    /// its messages are refused. While a connection is open, the guard is asked again every 30 to 36 s: always for a
    /// path that the client may write to, and otherwise while the topic has messages. To end access sooner, see [`Topic::remove_person`](crate::Topic::remove_person). What the
    /// application does itself is not checked.
    ///
    /// A channel's guard is asked when the client subscribes, and again for each push, after a reconnect, and when
    /// the user's claims change. For fleeting messages, an answer is reused for 5 s. To do the same for pushes, call
    /// [`remember_access`](Self::remember_access).
    ///
    /// After a reconnect, delivery to channels and Socket.IO rooms pauses until their guards allow access. A slow
    /// guard delays the client's other channels by at most 2 s.
    ///
    /// A refused client gets 403 with the reason. A guard that panics, or does not answer within 10 s, refuses as
    /// [`Refusal::temporary`] does: with 503, after which clients try again.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Access, Node, Refusal};
    ///
    /// #[derive(serde::Deserialize)]
    /// struct User {
    ///     projects: Vec<String>,
    ///     is_guest: bool,
    /// }
    ///
    /// async fn members_only(access: Access) -> Result<(), Refusal> {
    ///     let user: User = access.claims()?;
    ///     if !user.projects.iter().any(|id| access.param("id") == Some(id)) {
    ///         return Err(Refusal::new("members only"));
    ///     }
    ///     if access.is_write() && user.is_guest {
    ///         return Err(Refusal::new("guests may only read"));
    ///     }
    ///     Ok(())
    /// }
    ///
    /// let builder = Node::builder("app").authorize("/project/{id}", members_only);
    /// # drop(builder);
    /// ```
    #[doc(alias = "guard", alias = "permission")]
    pub fn authorize<F, Fut>(mut self, pattern: &str, guard: F) -> Self
    where
        F: Fn(Access) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        self.shown.add("authorize", pattern);
        if let Err(why) = self.gate.add_guard(pattern, guard) {
            self.mistake.get_or_insert_with(|| StartError::InvalidGuard {
                pattern: pattern.to_owned(),
                why,
            });
        }
        self
    }

    /// Lets this node remember for some time that a client may push to a channel that it has subscribed to. Such a push
    /// calls neither [`authenticate`](Self::authenticate) nor a [guard](Self::authorize). By default, each push to a raw
    /// route calls both, and the channels of an `App` remember for 10 s.
    ///
    /// Use this if they verify a token or ask a database. The node forgets at once when:
    ///
    /// - the application [removes the user](crate::Topic::remove_person) or
    ///   [signs them out](crate::ClusterHandle::close_sessions), on any node;
    /// - the client comes with other claims, or its credential [expires](crate::Principal::until);
    /// - the channel ends.
    ///
    /// Any other change takes up to `time` to stop a user's pushes, such as a row that was deleted in your database. So
    /// does a removal on a node that this one cannot reach. A refusal is never remembered.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let builder = exosphere::Node::builder("app").remember_access(Duration::from_secs(30));
    /// # drop(builder);
    /// ```
    #[doc(alias = "cache")]
    pub fn remember_access(mut self, time: Duration) -> Self {
        self.gate.permit_lifetime_override = Some(time);
        self
    }

    /// Sets the rate limits for the clients whose paths match a pattern, which is written as for
    /// [`authorize`](Self::authorize). The first matching pattern counts. Other paths have [`Rates::default`].
    ///
    /// A client with a session is slowed, and loses only fleeting messages. A post without a session, a new session
    /// and a request for a new topic get 429 with `Retry-After`. Each node counts for itself.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Node, Rate, Rates};
    ///
    /// let rates = Rates::default().messages(Rate::per_second(10)).topics(Rate::per_minute(20));
    /// let builder = Node::builder("chat").rate_limit("/chat/{room}", rates);
    /// # drop(builder);
    /// ```
    #[doc(alias = "throttle")]
    pub fn rate_limit(mut self, pattern: &str, rates: Rates) -> Self {
        self.shown.add("rate_limit", format!("{pattern}: {}", rates.describe()));
        if let Err(why) = self.gate.add_rates(pattern, rates) {
            self.mistake.get_or_insert_with(|| StartError::InvalidRates {
                pattern: pattern.to_owned(),
                why,
            });
        }
        self
    }

    /// Tells anonymous clients apart that post without a session. Posts with the same key share their
    /// [rate limits](Self::rate_limit).
    ///
    /// Without a key, each connection has a share. A proxy sends many clients over one connection, so behind a proxy,
    /// return the address that it has forwarded. Trust that header only if the proxy always sets it.
    ///
    /// # Examples
    ///
    /// ```
    /// let builder = exosphere::Node::builder("app").anonymous_key(|request| {
    ///     Some(request.headers.get("x-real-ip")?.to_str().ok()?.to_owned())
    /// });
    /// # drop(builder);
    /// ```
    pub fn anonymous_key(
        mut self,
        key_of: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.gate.limiter.visitor_key = Some(Box::new(key_of));
        self
    }
}
