//! Answers the requests that attach no session: posts, history, closes, and those for `Handler::request`.

use std::error::Error as StdError;

use bytes::Bytes;
use http::{Method, Request};
use http_body::Body as HttpBody;

use super::{Answer, BODY_TIMEOUT, Server, queries::queried_channel};
use crate::{
    hub::{
        AccessPermit, Call, Denial, Intent, Requester, Right, Validity, shared_state::LoadRequest,
    },
    id::{SessionId, TopicName},
    proto::wire::MAX_MESSAGE_BYTES,
    server::{
        Body, ClientVersion, Framing, Negotiation, Posted, ReceiveError,
        encoding::dialect::LEGACY_ACK,
        history,
        http::responses,
        receive,
        request::{content, received::answer_posts},
    },
};

impl Server {
    /// Answers a request that attaches no session: a `GET` for a page of history or for a shared state, a query, a
    /// post of pushes from a postman client (one that speaks exosphere's own protocol), or any other request, which goes
    /// to the route's handler.
    pub(super) async fn answer_unattached<B>(
        &self,
        negotiation: &Negotiation,
        requester: &Requester,
        path: &TopicName,
        body: B,
    ) -> Answer
    where
        B: HttpBody<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send,
    {
        let parts = requester.head();
        if parts.method == Method::GET
            && let Some(at_most) = history::asked(parts)?
        {
            let permit = self.admit_request(negotiation, requester, path, Intent::Read).await?;
            let session = self.find_session(negotiation, path).await;
            let topic = match history::requested_channel(parts) {
                Some(name) => {
                    let intent = Intent::Further(Right::Read);
                    self.admit_reader(session, &permit, &name, intent).await?.topic().clone()
                }
                None => path.clone(),
            };
            let (read, before) = ((&permit, &topic), negotiation.position.as_ref());
            return Ok(history::answer(&self.hub, session, read, before, at_most).await);
        }
        if parts.method == Method::GET
            && let Some((load_request, name)) =
                history::state::asked(parts).zip(history::requested_channel(parts))
        {
            return Box::pin(self.answer_state(negotiation, requester, path, &name, load_request?))
                .await;
        }
        let refuse = |error: ReceiveError| error.answer(&*self.application, requester, Some(path));
        let posted =
            receive(body, MAX_MESSAGE_BYTES, BODY_TIMEOUT, &self.connect_policy.bodies).await;
        let Posted { body, mut held } = posted.map_err(refuse)?;
        if content::is_compressed(&parts.headers) {
            held.set_complete(body.len() + MAX_MESSAGE_BYTES)
                .map_err(|full| refuse(full.into()))?;
        }
        let answer = if let Some(name) = queried_channel(parts) {
            Box::pin(self.answer_query(negotiation, requester, path, &name, body)).await
        } else if negotiation.postman && parts.method == Method::POST {
            let body = content::decompress(&parts.headers, body, MAX_MESSAGE_BYTES)?;
            let session = self.find_session(negotiation, path).await;
            answer_posts(
                &self.hub,
                &*self.application,
                session,
                negotiation,
                requester,
                path,
                &body,
            )
            .await
        } else {
            self.request(negotiation, requester, path, body).await
        };
        drop(held); // The handler has returned, so the memory is free.
        answer
    }

    /// Answers a request for the shared state of the channel `name`.
    ///
    /// If the user was removed from a topic or signed out while the state was loading, the session and the right to
    /// read are checked again before the state is sent.
    async fn answer_state(
        &self,
        negotiation: &Negotiation,
        requester: &Requester,
        path: &TopicName,
        name: &str,
        load_request: LoadRequest,
    ) -> Answer {
        let permit = self.admit_request(negotiation, requester, path, Intent::Read).await?;
        // Without its session, the client may be another user than it believes.
        let session =
            self.find_session(negotiation, path).await.ok_or_else(history::state::no_session)?;
        let reader = self.admit_reader(Some(session), &permit, name, Intent::Follow).await?;
        if self.hub.gate().channels.has_map(reader.topic()) {
            let position = negotiation.position.as_ref();
            history::state::catch_up_with_map(&self.hub, session, requester.head(), position)
                .await?;
        }
        let response =
            history::state::answer(&self.hub, session, path, &reader, load_request).await?;
        // The state may contain what was written after the user's removal.
        let validity = permit.validity(&self.hub);
        if !validity.is_valid() {
            self.find_session(negotiation, path).await.ok_or_else(history::state::no_session)?;
            if let Validity::NeedsNewRequest(denial) = validity {
                return Err(denial.into());
            }
            self.admit_reader(Some(session), &permit, name, Intent::Follow).await?;
        }
        Ok(response)
    }

    /// Admits a request to its own path. If that is a channel whose guard refuses, ends the client's session there.
    pub(super) async fn admit_request(
        &self,
        negotiation: &Negotiation,
        requester: &Requester,
        path: &TopicName,
        intent: Intent,
    ) -> Result<AccessPermit, Denial> {
        let denial = match self.application.admit(requester, path, intent).await {
            Ok(permit) => return Ok(permit),
            Err(denial) => denial,
        };
        if denial.lost_channel().is_some()
            && let Some(session) = Box::pin(self.find_session(negotiation, path)).await
        {
            self.hub.end_refused_subscription(session, &denial);
        }
        Err(denial)
    }

    /// Admits the client of `permit` to read the channel `name`. If its guard refuses, ends the session's subscription.
    async fn admit_reader(
        &self,
        session: Option<SessionId>,
        permit: &AccessPermit,
        name: &str,
        intent: Intent,
    ) -> Result<AccessPermit, Denial> {
        let admitted = self.application.admit_reader(permit, name, intent).await;
        if let (Some(session), Err(denial)) = (session, &admitted) {
            self.hub.end_refused_subscription(session, denial);
        }
        admitted
    }

    /// Closes the session of a client that leaves. For a postman client (one that speaks exosphere's own protocol), the
    /// close is handled as an empty last post. Any other client gets a success even if there is no such session.
    pub(super) async fn close(
        &self,
        negotiation: &Negotiation,
        requester: &Requester,
        path: &TopicName,
    ) -> Answer {
        let session = self.find_session(negotiation, path).await;
        if negotiation.postman {
            let body = Bytes::new();
            return answer_posts(
                &self.hub,
                &*self.application,
                session,
                negotiation,
                requester,
                path,
                &body,
            )
            .await;
        }
        if let Some(session) = session {
            self.hub.with(|core, now| core.close_for_client(session, now));
        }
        Ok(responses::done())
    }

    /// Admits a plain HTTP request, and offers it to the route's handler, which may return a response of its own. By
    /// default, `GET` and `HEAD` get an empty success, and the body of a `POST` becomes a message for the handler. An
    /// Atmosphere heartbeat or acknowledgement in a session needs only the right to read, and is not offered.
    async fn request(
        &self,
        negotiation: &Negotiation,
        requester: &Requester,
        path: &TopicName,
        body: Bytes,
    ) -> Answer {
        let parts = requester.head();
        let session = self.find_session(negotiation, path).await;
        // An old Atmosphere client omits the `protocol` parameter when it posts. If it names a session, it has
        // had a handshake, and so speaks the protocol.
        let had_legacy_handshake = session.is_some() && negotiation.client == ClientVersion::Legacy;
        let protocol = negotiation.protocol || had_legacy_handshake;
        let is_heartbeat_or_ack =
            protocol && [LEGACY_ACK, Framing::PADDING].iter().any(|signal| body == signal);
        let intent = match session {
            _ if parts.method.is_safe() => Intent::Read,
            Some(_) if is_heartbeat_or_ack && parts.method == Method::POST => Intent::Read,
            Some(_) => Intent::Write,
            None if parts.method == Method::POST => Intent::Post,
            None => Intent::Request,
        };
        let permit = self.admit_request(negotiation, requester, path, intent).await?;
        if parts.method.is_safe() || intent != Intent::Read {
            let request = Request::from_parts(parts.clone(), body.clone());
            if let Some(response) = self.application.request(&permit, session, request).await {
                return Ok(response.map(Body::from));
            }
        }
        match parts.method {
            Method::GET | Method::HEAD => Ok(responses::done()),
            Method::POST => self.post(&permit, session, protocol, body).await,
            _ => Err(responses::method_not_allowed()),
        }
    }

    /// Passes a posted message to the handler of the path, in the name of the session if the client
    /// has one. The answer is the handler's result.
    ///
    /// `protocol` is true if the client speaks the Atmosphere protocol. Its heartbeats and acknowledgements then do not
    /// count as messages, and its response has no body.
    async fn post(
        &self,
        permit: &AccessPermit,
        session: Option<SessionId>,
        protocol: bool,
        body: Bytes,
    ) -> Answer {
        let mailbox = self.application.mailbox(permit, session).ok_or_else(responses::not_found)?;
        let message = content::read(&permit.requester().head().headers, body, MAX_MESSAGE_BYTES)?;
        let call = match message.as_text() {
            Some(LEGACY_ACK) if protocol => return Ok(responses::done()),
            Some(Framing::PADDING) if protocol => Call::Heartbeat,
            _ => Call::Message(message),
        };
        let answer =
            mailbox.ask_for_answer(&self.hub, permit, call).await.map_err(responses::ended)?;
        // A stock Atmosphere client would take a body for a message of its topic.
        let mut response = match answer.filter(|_| !protocol) {
            Some(answer) => responses::text(responses::JSON, Body::from(answer.as_bytes().clone())),
            None => responses::done(),
        };
        if let Some(session) = session {
            responses::set_session_header(&mut response, session);
        }
        Ok(response)
    }
}
