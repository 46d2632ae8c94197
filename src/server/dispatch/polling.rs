//! Answers long polls.

use std::sync::Arc;

use http::{Version, request::Parts};

use super::{Answer, Server};
use crate::{
    id::TopicName,
    proto::Parting,
    server::{
        Body, ClientVersion, Greeting, Negotiation, Slot, Transport,
        http::is_kept,
        long_poll::LongPoll,
        poller::{Begun, Connection, Lost, Poller},
        responses,
    },
};

impl Server {
    pub(super) async fn poll(
        &self,
        negotiation: &Negotiation,
        path: &TopicName,
        parts: &Parts,
    ) -> Answer {
        let asked = self.session_of(negotiation, path);
        let found = asked.and_then(|session| self.polls.find(session, path));
        let begun = found
            .as_ref()
            .map(|poller| poller.begin(negotiation.position.as_ref(), negotiation.series));
        let waits = negotiation.protocol && negotiation.client == ClientVersion::Modern;
        let mut is_certain = !waits || matches!(begun, Some(Ok(_)));
        let (poller, Begun { ticket, is_back }) = match (found, begun) {
            (Some(poller), Some(Ok(begun))) => (poller, begun),
            (_, lost) => {
                let lost = lost.and_then(Result::err);
                if matches!(lost, Some(Lost::Series)) {
                    return Err(responses::out_of_turn());
                }
                let feed = self.open(negotiation, path, parts).await?;
                self.count_client(parts);
                let parting = if waits && lost.is_none() { feed.parting().await } else { None };
                is_certain |= parting == Some(Parting::Whole);
                let session = feed.session();
                let watches = !matches!(lost, Some(Lost::Attachment { watches: false }));
                let poller = Arc::new(Poller::new(feed, path.clone(), watches));
                self.polls.insert(session, Arc::clone(&poller));
                let begun = poller.start();
                let was_gone = poller.feed().attached().was_gone || parting == Some(Parting::Lost);
                let is_back = lost.is_some() || was_gone;
                (poller, Begun { is_back, ..begun })
            }
        };
        let greeting = Greeting::of_poll(negotiation, is_back);
        let connection = connection_of(negotiation, parts);
        let session = poller.feed().session();
        let poll = LongPoll::new(poller, ticket, connection, negotiation, greeting, is_certain);
        let mut response = match negotiation.transport {
            Transport::Jsonp => responses::going_on(responses::SCRIPT, Body::from(poll)),
            _ if negotiation.is_stock() => {
                responses::going_on(responses::TEXT_PLAIN, Body::from(poll))
            }
            _ if negotiation.postman => answer_series(poll).await?,
            _ => self.answer_whole(poll).await?,
        };
        responses::name_session(&mut response, session);
        self.reception.offer_cookie(&mut response, parts, &negotiation.holder);
        Ok(response)
    }

    /// Answers a plain poll, and adds the position that its client has reached with the answer.
    async fn answer_whole(&self, mut poll: LongPoll) -> Answer {
        let place = self.admission.parking.take(1);
        if place.is_none() {
            poll.hurry();
        }
        let (answer, token) = poll.answer(true).await.map_err(responses::ended)?;
        let mut response = match answer.is_empty() {
            true if place.is_none() => responses::nothing_yet(),
            true => responses::nothing_new(),
            false => responses::text(responses::TEXT_PLAIN, Body::from(answer)),
        };
        if let Some(token) = token {
            responses::name_position(&mut response, &token);
        }
        Ok(response)
    }
}

/// Answers a poll of a client that speaks postman with a piece of an event stream.
async fn answer_series(mut poll: LongPoll) -> Answer {
    let (answer, _) = poll.answer(false).await.map_err(responses::ended)?;
    Ok(if answer.is_empty() {
        responses::nothing_new()
    } else {
        responses::text(responses::EVENTS, Body::from(answer))
    })
}

/// Returns the connection of a request, if the client will use it again unless the connection is
/// lost.
fn connection_of(negotiation: &Negotiation, parts: &Parts) -> Option<Connection> {
    let is_kept = parts.version != Version::HTTP_10 && is_kept(&parts.headers);
    let slot = parts.extensions.get::<Slot>().filter(|_| is_kept && negotiation.is_stock());
    slot.map(Slot::connection)
}
