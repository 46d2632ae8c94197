//! Answers the queries of our own clients. Each is a POST to the path of the client's session, and names its channel.
//!
//! It then runs as a POST to that channel would, outside the session. So any node can answer it, and none stores it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Method, request::Parts};
use tokio::time::timeout;

use super::{Answer, Server};
use crate::{
    hub::{Call, Denial, Intent, Requester},
    id::TopicName,
    message::{Message, Refusal, event::Named, refusal::code},
    proto::{
        Act, ChannelPart, Close,
        wire::{
            MAX_MESSAGE_BYTES,
            channels::{LATE_FAILURE, QUERY_HEADER},
        },
    },
    server::{Body, Negotiation, Parameters, history, http::responses, request::content},
};

/// For how long a running query stays silent. Clients and proxies take a longer silence for a frozen node.
const LONGEST_SILENCE: Duration = Duration::from_secs(1);

/// Returns the channel that a request queries, if it is a query.
pub(super) fn queried_channel(parts: &Parts) -> Option<String> {
    let is_query = parts.method == Method::POST
        && Parameters::new(&parts.uri, &parts.headers).has(QUERY_HEADER);
    is_query.then(|| history::requested_channel(parts).unwrap_or_default())
}

impl Server {
    /// Runs the query in `body` in the channel `name`, and responds with its answer.
    pub(super) async fn answer_query(
        &self,
        negotiation: &Negotiation,
        requester: &Requester,
        path: &TopicName,
        name: &str,
        body: Bytes,
    ) -> Answer {
        let parts = requester.head();
        let own = self.admit_request(negotiation, requester, path, Intent::Read).await?;
        // Without its session, the client may be another user than it believes.
        let session =
            self.find_session(negotiation, path).await.ok_or_else(responses::no_session)?;
        let query = content::read(&parts.headers, body, MAX_MESSAGE_BYTES)?;
        let topic = self.topic_with_query(name, &query).map_err(Denial::from)?;
        let permit = self.application.admit(own.requester(), &topic, Intent::Post).await?;
        if self.hub.gate().channels.has_map(&topic) {
            let position = negotiation.position.as_ref();
            history::state::catch_up_with_map(&self.hub, session, parts, position).await?;
        }
        let no_session = None;
        let mailbox =
            self.application.mailbox(&permit, no_session).ok_or_else(responses::not_found)?;
        let hub = Arc::clone(&self.hub);
        let mut answering = Box::pin(async move {
            let answer = tokio::select! {
                biased;
                answer = mailbox.ask_for_answer(&hub, &permit, Call::Message(query)) => answer?,
                () = hub.until_impediments(|set| !set.allows(Act::Serve)) => return Err(left_to_other_nodes()),
            };
            Ok(Body::from(answer.unwrap_or_else(|| Message::text("null")).as_bytes().clone()))
        });
        let body = match timeout(LONGEST_SILENCE, &mut answering).await {
            Ok(body) => body.map_err(responses::ended)?,
            Err(_) => Body::padded(
                Box::pin(async { answering.await.unwrap_or_else(late_failure) }),
                LONGEST_SILENCE,
            ),
        };
        Ok(responses::text(responses::JSON, body))
    }

    /// Returns the topic `name`, if its channel has this query. Clients repeat a query, so it must never run a call.
    fn topic_with_query(&self, name: &str, query: &Message) -> Result<TopicName, Refusal> {
        let Some(Named { name: query, .. }) = Named::parse(query) else {
            return Err(Refusal::own(
                code::INVALID_DATA,
                r#"a query is the JSON text ["name", data]"#,
            ));
        };
        let topic =
            TopicName::parse(name).map_err(|why| Refusal::own(code::NOT_FOUND, why.to_string()))?;
        if self.hub.gate().channels.of(&topic).is_some_and(|kind| kind.has_query(&query)) {
            return Ok(topic);
        }
        self.hub.check_peers_lack(&topic, ChannelPart::Handler(&query))?;
        let why =
            format!("this channel has no query \"{query:.64}\": add it with `Channel::query`");
        Err(Refusal::own(code::UNKNOWN_EVENT, why))
    }
}

/// Returns the end of a query whose node has become unfit. The client repeats it, and a balancer finds another node.
fn left_to_other_nodes() -> Close {
    Refusal::temporary("this node cannot finish the query: ask another")
        .with_code(code::UNAVAILABLE)
        .into()
}

/// Returns the body for a query that has failed after its response had begun.
fn late_failure(close: Close) -> Body {
    let refusal = close.coded().map(|refusal| refusal.to_json().to_string());
    Body::from(Bytes::from(format!("{LATE_FAILURE}{}", refusal.unwrap_or_default())))
}
