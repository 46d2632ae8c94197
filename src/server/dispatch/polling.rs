//! Answers the polls of Atmosphere, postman and plain clients.
//!
//! A session's `Poller` keeps its state from one poll to the next. A *parting* is what the client's previous node
//! reports: whether the client left with all that was sent (`Whole`), or had lost its connection (`Lost`).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Method, Response, Version, request::Parts};

use super::{Answer, Server};
use crate::{
    hub::{AccessPermit, Incident, MissedEnd, Validity, connection::Transport},
    id::{SessionId, TopicName},
    proto::{Act, Core, Parting, Position},
    server::{
        Body, ClientVersion, ConnectionPermit, Greeting, Negotiation, Purpose, attaching,
        encoding::dialect::Dialect,
        http::responses,
        middleware::{FollowUp, WaitsIn},
        pending_connects::PendingConnect,
        poll::{
            long_poll::{Etag, LongPoll},
            poller::{AcceptedPoll, Connection, MissedAnswer, Poller},
        },
        request::local::is_kept_by_client,
    },
};

/// How long a poll from the other side of a partition is held, so that no client changes sides without a pause.
const CROSSING_PAUSE: Duration = Duration::from_millis(250);

impl Server {
    /// Answers a poll. Continues with the session's `Poller` if the client has received the last answer. Otherwise
    /// attaches the session again, with a new `Poller`.
    ///
    /// A postman client (one that speaks exosphere's own protocol) numbers its polls in a series, and gets an error if
    /// its count of answers differs from the node's. An Atmosphere client that may have lost its connection gets the
    /// handshake again. `pending_connect` counts this request as a connect in progress until it is attached.
    pub(super) async fn poll(
        self: &Arc<Self>,
        negotiation: &Negotiation,
        permit: &AccessPermit,
        pending_connect: Option<PendingConnect<'_>>,
    ) -> Answer {
        let path = permit.topic();
        let parts = permit.requester().head();
        let existing_poller = self.poller_of(negotiation, path);
        if let Some(poller) = &existing_poller {
            poller.feed().renew(&*self.application, permit);
        }
        let accepted = existing_poller
            .as_ref()
            .map(|poller| poller.begin(negotiation.position.as_ref(), negotiation.series));
        let may_greet = negotiation.protocol && negotiation.client == ClientVersion::Modern;
        let mut may_batch = !may_greet || matches!(accepted, Some(Ok(_)));
        let (poller, AcceptedPoll { number, is_reconnect }) = match (existing_poller, accepted) {
            (Some(poller), Some(Ok(accepted))) => (poller, accepted),
            (_, missed) => {
                let missed = missed.and_then(Result::err);
                if matches!(missed, Some(MissedAnswer::Series)) {
                    return Err(responses::series_out_of_sync());
                }
                if let Some(answer) = self.answer_missed_end(negotiation, path).await {
                    return Ok(answer);
                }
                let feed = self.open(negotiation, permit).await?;
                self.count_client(parts);
                if negotiation.series.is_some() || !negotiation.postman {
                    feed.finish_move().await;
                }
                let parting =
                    if may_greet && missed.is_none() { feed.parting().await } else { None };
                may_batch |= parting == Some(Parting::Whole);
                let session = feed.session();
                let watches_connection =
                    !matches!(missed, Some(MissedAnswer::Attachment { watches_connection: false }));
                let position = negotiation.position.clone();
                let poller =
                    Arc::new(Poller::new(feed, path.clone(), watches_connection, position));
                self.polls.insert(session, Arc::clone(&poller));
                let accepted = poller.start();
                let was_gone = poller.feed().attached().was_gone || parting == Some(Parting::Lost);
                let is_reconnect = missed.is_some() || was_gone;
                (poller, AcceptedPoll { is_reconnect, ..accepted })
            }
        };
        drop(pending_connect); // From here on, the poll waits only for messages.
        let greeting = Greeting::of_poll(negotiation, is_reconnect);
        let connection = connection_of(negotiation, parts);
        let session = poller.feed().session();
        let left_series = negotiation.series.filter(|_| number.is_first()).map(|left| left.name);
        let poll = LongPoll::new(poller, number, connection, negotiation, greeting, may_batch);
        let mut response = if negotiation.purpose == Purpose::Connect(Transport::Jsonp) {
            responses::long_running(responses::SCRIPT, Body::from(poll))
        } else if negotiation.is_stock() {
            responses::long_running(responses::TEXT_PLAIN, Body::from(poll))
        } else if negotiation.postman {
            self.await_series(poll, session, left_series, parts).await?
        } else {
            self.await_plain_poll(poll, negotiation, permit).await?
        };
        responses::set_session_header(&mut response, session);
        if negotiation.series.is_none() {
            self.browser_cookies.offer_cookie(&mut response, parts, &negotiation.holder);
        }
        Ok(response)
    }

    /// Returns the response to a poll, and lets it [wait](WaitsIn) where no session layer waits with it. `kind` is the
    /// content type of a successful `answer`.
    pub(super) async fn await_poll(
        &self,
        parts: &Parts,
        kind: HeaderValue,
        mut answer: BoxFuture<'static, Answer>,
    ) -> Answer {
        match WaitsIn::of(parts) {
            WaitsIn::Service => answer.await,
            WaitsIn::Server(passage) => {
                let hub = Arc::clone(&self.hub);
                let is_version1 = parts.version < Version::HTTP_2;
                let response = answer.map(move |(Ok(mut response) | Err(mut response))| {
                    if is_version1 && !hub.may(Act::Ready) {
                        responses::end_connection(&mut response);
                    }
                    response
                });
                Ok(passage.follow_with(FollowUp::Await(response.boxed())))
            }
            WaitsIn::Body => {
                if let Some(answer) = (&mut answer).now_or_never() {
                    return answer;
                }
                // A later refusal loses its status. Clients cannot parse its body, and connect again.
                let body = answer.map(|(Ok(response) | Err(response))| response.into_body());
                Ok(responses::long_running(kind, Body::later(body.boxed())))
            }
        }
    }

    /// Does the same for a poll of a postman client.
    async fn await_series(
        self: &Arc<Self>,
        poll: LongPoll,
        session: SessionId,
        left_series: Option<u64>,
        parts: &Parts,
    ) -> Answer {
        let needs_filler = matches!(WaitsIn::of(parts), WaitsIn::Body);
        let answer = Arc::clone(self).answer_series(poll, session, left_series, needs_filler);
        self.await_poll(parts, responses::EVENTS, answer.boxed()).await
    }

    /// Does the same for a plain poll. Its head has its position, so it cannot wait in its body.
    async fn await_plain_poll(
        self: &Arc<Self>,
        poll: LongPoll,
        negotiation: &Negotiation,
        permit: &AccessPermit,
    ) -> Answer {
        let requester = permit.requester();
        let answer = Arc::clone(self).answer_plain_poll(poll, negotiation.position.clone()).boxed();
        if !matches!(WaitsIn::of(requester.head()), WaitsIn::Body) {
            return self.await_poll(requester.head(), responses::TEXT_PLAIN, answer).await;
        }
        let answer = answer.await;
        // tower-sessions saves nothing after a server error.
        match permit.validity(&self.hub) {
            Validity::NeedsNewRequest(denial) => Err(denial.into()),
            Validity::Valid | Validity::AskGuardsAgain => answer,
        }
    }

    /// Answers a poll whose session the application has ended since the client's last poll, perhaps on another node.
    /// The answer has the session's last messages and its close reason. Returns `None` if there is no such end, or if
    /// the poll continues no series (the numbered polls of exosphere's own clients).
    async fn answer_missed_end(
        &self,
        negotiation: &Negotiation,
        path: &TopicName,
    ) -> Option<Response<Body>> {
        let session = negotiation.tracking_id.session().filter(|_| negotiation.series.is_some())?;
        attaching::catch_up_with_peers(&self.hub, &self.tasks).await;
        let end = self.hub.missed_end(session, &negotiation.holder)?;
        response_with_end(&end, negotiation, path)
    }

    /// Answers a poll or a post that the sign-in has refused, if the client's own call has signed it out. After a 401, it
    /// would wait for that call until it signs in again.
    pub(super) async fn answer_signed_out(
        &self,
        parts: &Parts,
        negotiation: &Negotiation,
        path: &TopicName,
    ) -> Option<Response<Body>> {
        let session = negotiation.tracking_id.session().filter(|_| negotiation.series.is_some())?;
        if self.hub.read(|core| core.replica().inbox(session).is_some_and(|inbox| !inbox.is_idle()))
        {
            attaching::catch_up_with_peers(&self.hub, &self.tasks).await;
        }
        if parts.method != Method::GET
            || negotiation.purpose != Purpose::Connect(Transport::LongPolling)
        {
            let is_spared = self.hub.read(|core| core.is_spared(session));
            return (is_spared && parts.method == Method::POST).then(responses::post_again);
        }
        let end = self.tasks.until_cancelled(self.hub.end_by_own_call(session)).await??;
        response_with_end(&end, negotiation, path)
    }

    /// Returns the `Poller` that served the earlier polls of the client's session.
    fn poller_of(&self, negotiation: &Negotiation, path: &TopicName) -> Option<Arc<Poller>> {
        // The session may have ended, with messages that its client is yet to fetch.
        let session_id = negotiation.tracking_id.session().filter(|&session| {
            self.hub.read(|core| {
                let record = core.replica().session_or_closed(session);
                record.is_some_and(|record| record.holder.admits(&negotiation.holder))
            })
        });
        self.polls.find(session_id?, path)
    }

    /// Waits for messages, and answers a plain HTTP poll with one complete response. The response names the position
    /// that the client has reached with it. If too many polls wait on this node already, this one is answered at once.
    async fn answer_plain_poll(
        self: Arc<Self>,
        mut poll: LongPoll,
        position: Option<Position>,
    ) -> Answer {
        let wait_permit = self.connect_policy.parking.take(1);
        if wait_permit.is_none() {
            self.hub.warnings().note(Incident::Polls, "a plain poll", "answered at once");
            poll.end_within(Duration::ZERO);
        }
        let (answer, token) = match (poll.answer(Etag::Sent).await, position) {
            // The claim of a node that the client has polled before may come late. The next poll wins again.
            (Err(close), Some(position))
                if close.code == crate::proto::CloseCode::Superseded
                    || close.asks_to_reconnect() =>
            {
                (Bytes::new(), Some(position.token()))
            }
            (answer, _) => answer.map_err(responses::ended)?,
        };
        let mut response = match answer.is_empty() {
            true if wait_permit.is_none() => responses::nothing_yet(),
            true => responses::nothing_new(),
            false => responses::text(responses::TEXT_PLAIN, Body::from(answer)),
        };
        if let Some(token) = token {
            responses::set_position_header(&mut response, &token);
        }
        Ok(response)
    }

    /// Answers a poll of a postman client, in the event stream format. `left_series` is the series that the poll has
    /// named, if it begins another one.
    ///
    /// If that series is cut off, the hello does not wait for a message. Until the client has it, the other side of a
    /// partition takes the client's pushes, and keeps their answers.
    async fn answer_series(
        self: Arc<Self>,
        mut poll: LongPoll,
        session: SessionId,
        left_series: Option<u64>,
        needs_filler: bool,
    ) -> Answer {
        // Boxed, because each poll has this future.
        let has_crossed = async { Some(Box::pin(self.has_crossed(session, left_series?)).await) };
        let answer = tokio::select! {
            biased;
            answer = poll.answer(Etag::Omitted) => answer,
            Some(true) = has_crossed => {
                poll.end_within(CROSSING_PAUSE);
                poll.answer(Etag::Omitted).await
            }
        };
        let (answer, _) = answer.map_err(responses::ended)?;
        let answer = if needs_filler && answer.is_empty() { poll.filler() } else { answer };
        Ok(if answer.is_empty() {
            responses::nothing_new()
        } else {
            responses::text(responses::EVENTS, Body::from(answer))
        })
    }

    /// Waits until the node of `left_series` has given the session up, or is cut off. Returns true in the second case.
    async fn has_crossed(&self, session: SessionId, left_series: u64) -> bool {
        let is_cut_off = |core: &Core| core.is_series_cut_off(left_series);
        let has_moved =
            |core: &Core| !core.lacks_series(session, left_series) && !core.is_taking_over(session);
        self.hub.until_reported(|core| has_moved(core) || is_cut_off(core)).await;
        self.hub.read(is_cut_off)
    }
}

/// Returns the last response of a series.
fn response_with_end(
    end: &MissedEnd,
    negotiation: &Negotiation,
    path: &TopicName,
) -> Option<Response<Body>> {
    let dialect = Dialect::new(negotiation, path);
    let mut answer = Vec::new();
    for entry in &end.news {
        answer.extend_from_slice(dialect.message(entry));
    }
    answer.extend_from_slice(&dialect.closed(&end.close)?);
    Some(responses::text(responses::EVENTS, Body::from(Bytes::from(answer))))
}

/// Returns the request's connection, if the client is expected to reuse it.
fn connection_of(negotiation: &Negotiation, parts: &Parts) -> Option<Connection> {
    let is_own = is_kept_by_client(parts);
    let permit =
        parts.extensions.get::<ConnectionPermit>().filter(|_| is_own && negotiation.is_stock());
    permit.map(ConnectionPermit::connection)
}
