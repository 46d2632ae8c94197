//! [`Requester`]: a client before the gate, with everything that a guard may ask about it.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};

use http::{HeaderValue, Request, request::Parts};

use super::{Denial, Validity};
use crate::{
    base::clock,
    hub::{Hub, connection::ClientRequest},
    id::{BrowserId, Principal, TopicName},
    proto::Holder,
};

/// The head of a requester whose request is not kept.
static NO_REQUEST: LazyLock<Arc<Parts>> =
    LazyLock::new(|| Arc::new(Request::new(()).into_parts().0));

/// A client and its request. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Requester {
    holder: Holder,
    /// The request, with its credentials.
    head: Arc<Parts>,
    kept: KeptRequest,
    /// When the request came. `None` if there was none.
    arrived: Option<Instant>,
    /// How many rechecks the node knew when the request arrived. The highest number until its first sign-in.
    known_rechecks: u64,
    /// The other end of the client's connection, if the node's own server has accepted it.
    address: Option<SocketAddr>,
    /// The `auth` object of a Socket.IO client.
    auth: Option<Arc<str>>,
    /// True if the client's credential may follow its request, as the `token` of its `auth`.
    signs_in_later: bool,
    /// The topic with whose path `authenticate` was asked.
    identified_for: Option<TopicName>,
    /// True if the sign-in of an `App` has answered for this request, and is not asked again.
    pub(super) is_signed_in: bool,
    /// How many sign-outs the node knew when the request arrived. The highest number if no sign-out matters.
    known_sign_outs: u32,
}

/// When the node's server has received a request, before any middleware. It is among the request's extensions.
#[derive(Clone, Copy)]
pub(crate) struct Arrival(pub(crate) Instant);

/// How much of the request a [lasting](Requester::lasting) copy keeps. `No` if the requester is no such copy.
#[derive(Clone)]
enum KeptRequest {
    No,
    /// It has had the whole request since this time.
    Whole(SystemTime),
    /// It has only the request without its credentials.
    Redacted(ClientRequest),
}

impl Requester {
    /// Creates a requester who is yet to be identified.
    ///
    /// `known_sign_outs` starts at the highest number, which means that no sign-out affects this client yet.
    pub(crate) fn new(
        head: Arc<Parts>,
        address: Option<SocketAddr>,
        browser: Option<BrowserId>,
    ) -> Self {
        let holder = Holder::new(None, browser);
        Self {
            holder,
            head,
            kept: KeptRequest::No,
            arrived: Some(clock::now()),
            known_rechecks: u64::MAX,
            address,
            auth: None,
            signs_in_later: false,
            identified_for: None,
            is_signed_in: false,
            known_sign_outs: u32::MAX,
        }
    }

    /// Creates a requester of whom only the principal is known. Guards see an empty request.
    pub(crate) fn without_request(principal: Option<Principal>) -> Self {
        let mut requester = Self::new(Arc::clone(&NO_REQUEST), None, None);
        requester.holder.principal = principal;
        requester.arrived = None;
        requester
    }

    /// Creates the requester of a simulated client, which nobody authenticates.
    #[cfg(all(feature = "sim", feature = "socketio"))]
    pub(crate) fn simulated(head: Parts, principal: Option<Principal>) -> Self {
        Self { head: Arc::new(head), ..Self::without_request(principal) }
    }

    /// Returns a copy to keep for as long as a connection lasts. If the copy has the credentials,
    /// `prune_extensions` removes the extensions that are not needed.
    pub(crate) fn lasting(
        &self,
        kind: RequestCopy,
        prune_extensions: impl FnOnce(&mut http::Extensions),
    ) -> Self {
        if self.is_lasting() {
            return self.clone(); // It is such a copy already.
        }
        if kind == RequestCopy::Redacted {
            let kept = KeptRequest::Redacted(self.redacted());
            return Self { head: Arc::clone(&NO_REQUEST), kept, ..self.clone() };
        }
        let mut copy = Parts::clone(&self.head);
        prune_extensions(&mut copy.extensions);
        if copy.extensions.is_empty() {
            copy.extensions = http::Extensions::new(); // An emptied map still takes memory.
        }
        // The originals are slices of the server's read buffer, and would keep all of it alive.
        for value in copy.headers.values_mut() {
            *value = HeaderValue::from_bytes(value.as_bytes()).expect("it was a valid value");
        }
        copy.uri = copy.uri.to_string().parse().unwrap_or(copy.uri);
        Self { head: Arc::new(copy), kept: KeptRequest::Whole(clock::calendar()), ..self.clone() }
    }

    /// Returns a copy that has sent this `auth` object.
    #[cfg(feature = "socketio")]
    pub(crate) fn with_auth(&self, auth: &str) -> Self {
        Self { auth: Some(auth).filter(|auth| *auth != "{}").map(Arc::from), ..self.clone() }
    }

    /// Lets the client's credential follow its request. `authenticate` then decides about each topic, and its refusal
    /// of the bare request only leaves the client anonymous.
    #[cfg(feature = "socketio")]
    pub(crate) fn allow_later_sign_in(&mut self) {
        self.signs_in_later = true;
    }

    /// Shows guards the request as if it had this `Authorization` header.
    #[cfg(feature = "socketio")]
    pub(crate) fn set_authorization(&mut self, value: HeaderValue) {
        if self.has_request() {
            Arc::make_mut(&mut self.head).headers.insert(http::header::AUTHORIZATION, value);
        }
    }

    pub(super) fn signs_in_later(&self) -> bool {
        self.signs_in_later
    }

    /// Records an answer of `authenticate`. A further answer for the same request does not prolong a running credential.
    pub(super) fn set_identity(&mut self, principal: Option<Principal>, topic: Option<TopicName>) {
        self.holder.principal = principal.map(|user| {
            let Some(earlier) = self.holder.principal.as_ref().filter(|earlier| **earlier == user)
            else {
                return user;
            };
            let now = clock::calendar();
            match earlier.time_left(now).filter(|left| !left.is_zero()) {
                Some(left) if user.time_left(now).is_none_or(|new| new > left) => {
                    user.until(now + left)
                }
                _ => user,
            }
        });
        self.identified_for = topic;
    }

    /// Records that `authenticate` has accepted this client for a topic before.
    pub(crate) fn mark_authenticated_for(&mut self, topic: &TopicName) {
        self.identified_for = Some(topic.clone());
        self.known_sign_outs = u32::MAX;
    }

    /// Discards the result of `authenticate`, so that the gate calls it again.
    pub(crate) fn begin_sign_in(&mut self, hub: &Hub) {
        self.known_rechecks = self.known_rechecks.min(hub.removals().rechecks.count());
        self.identified_for = None;
        self.is_signed_in = false;
        if self.known_sign_outs == u32::MAX {
            self.known_sign_outs = match self.head.extensions.get() {
                Some(&Arrival(time)) => hub.removals().sign_out_count_at(time),
                None => hub.removals().sign_out_count(),
            };
        }
    }

    /// Returns whether this request may still begin a connection.
    pub(crate) fn validity(&self, hub: &Hub) -> Validity {
        if self.is_rechecked(hub) {
            Validity::NeedsNewRequest(Denial::of_recheck())
        } else if self.is_stale(hub) {
            Validity::NeedsNewRequest(Denial::of_stale_request())
        } else {
            Validity::Valid
        }
    }

    /// Returns whether the user may have been signed out since the request arrived, or its credential has expired.
    ///
    /// Such a request proves nothing any more: a middleware or a proxy may have written the user into it.
    pub(super) fn is_stale(&self, hub: &Hub) -> bool {
        self.holder.principal.as_ref().is_some_and(|user| {
            hub.removals().is_signed_out_since(user, self.known_sign_outs)
                || user.time_left(clock::calendar()) == Some(Duration::ZERO)
        })
    }

    /// Returns false if guards see an empty request in place of the client's.
    pub(crate) fn has_request(&self) -> bool {
        !Arc::ptr_eq(&self.head, &NO_REQUEST)
    }

    /// Returns whether the user may have been rechecked since the request arrived. A second sign-in with this request
    /// would not do, because it holds what a middleware has found out earlier.
    pub(super) fn is_rechecked(&self, hub: &Hub) -> bool {
        let user = self.holder.principal.as_ref();
        user.is_some_and(|user| hub.removals().rechecks.has_since(user, self.known_rechecks))
    }

    /// Returns whether the user may have been rechecked or signed out since the request arrived.
    pub(crate) fn is_revoked(&self, hub: &Hub) -> bool {
        let is_signed_out = |user| hub.removals().is_signed_out_since(user, self.known_sign_outs);
        self.is_rechecked(hub) || self.holder.principal.as_ref().is_some_and(is_signed_out)
    }

    /// Returns whether this is a [lasting](Self::lasting) copy.
    pub(super) fn is_lasting(&self) -> bool {
        !matches!(self.kept, KeptRequest::No)
    }

    pub(super) fn is_identified_for(&self, topic: &TopicName) -> bool {
        self.identified_for.as_ref() == Some(topic)
    }

    pub(super) fn identified_for(&self) -> Option<&TopicName> {
        self.identified_for.as_ref()
    }

    pub(super) fn arrived(&self) -> Option<Instant> {
        self.arrived
    }

    pub(crate) fn holder(&self) -> &Holder {
        &self.holder
    }

    pub(crate) fn head(&self) -> &Parts {
        &self.head
    }

    /// Returns the request as handlers and operators may see it.
    pub(crate) fn redacted(&self) -> ClientRequest {
        let since = match &self.kept {
            KeptRequest::No => clock::calendar(),
            KeptRequest::Whole(since) => *since,
            KeptRequest::Redacted(request) => return request.clone(),
        };
        ClientRequest::new(&self.head.uri, &self.head.headers, self.address, since)
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the client's `auth`, a JSON object.
    pub(crate) fn auth(&self) -> &str {
        self.auth.as_deref().unwrap_or("{}")
    }
}

impl fmt::Debug for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requester").field("holder", &self.holder).finish_non_exhaustive()
    }
}

/// What a lasting copy of a requester keeps of the request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RequestCopy {
    /// For guards and loads that run later, and read the credentials.
    WithCredentials,
    Redacted,
}
