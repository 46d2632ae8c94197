//! Answers a client that asks for older messages of its topic, or of one of its channels.

mod channels;
pub(super) mod state;

use bytes::Bytes;
use http::{Response, StatusCode, request::Parts};
use percent_encoding::percent_decode_str;

use super::{
    Body, Parameters, attaching,
    encoding::dialect::postman_frame,
    http::responses,
    request::{history_terms::at_most, negotiation::name},
};
use crate::{
    base::clock,
    hub::{AccessPermit, BucketOwner, Denial, Hub, RefusalCause, RefusedClient},
    id::{Principal, SessionId, TopicName},
    proto::{Core, HistoryReader, Page, Position, wire::channels::HEADER},
};

pub(super) use self::channels::fill_pages;
pub(crate) use super::request::history_terms::{MAX_MESSAGES, name_of};

/// Returns how many older messages a request asks for, if it asks for any.
///
/// # Errors
///
/// An error response that states the valid range.
pub(super) fn asked(parts: &Parts) -> Result<Option<usize>, Response<Body>> {
    let parameters = Parameters::new(&parts.uri, &parts.headers);
    if !parameters.has(name::HISTORY) {
        return Ok(None);
    }
    let number = at_most(&parameters.get(name::HISTORY, 8).unwrap_or_default());
    number.map(Some).map_err(|expected| responses::error(StatusCode::BAD_REQUEST, expected))
}

/// Returns the channel of which a request asks for a page, if it names one.
pub(super) fn requested_channel(parts: &Parts) -> Option<String> {
    let parameters = Parameters::new(&parts.uri, &parts.headers);
    let name = || parameters.get(HEADER, 3 * TopicName::MAX_BYTES).unwrap_or_default();
    parameters.has(HEADER).then(|| percent_decode_str(&name()).decode_utf8_lossy().into_owned())
}

/// Responds with the latest messages, before a position if one is given, as JSON. The client must
/// name its session, which must be in the topic.
///
/// The page has up to `at_most` messages of `topic`. `permit` is for the path that the client connects to.
pub(super) async fn answer(
    hub: &Hub,
    session: Option<SessionId>,
    (permit, topic): (&AccessPermit, &TopicName),
    before: Option<&Position>,
    at_most: usize,
) -> Response<Body> {
    let page = async {
        let session = session?;
        let mut received = hub.with(|core, _| acknowledged_by(core, session, topic).cloned())?;
        if let Some(before) = before {
            received.merge(before);
        }
        // Otherwise messages between the page and the client's position could be missing.
        if let Err(response) = attaching::catch_up_with_client(hub, session, &received).await {
            return Some(response);
        }
        let reader = Reader { session, path: permit.topic(), topic, user: permit.principal() };
        if let Err(denial) = reader.check(hub) {
            return Some(denial.into());
        }
        let text = encode(topic, &page_for(hub, session, topic, |_| before.cloned(), at_most)?);
        reader.charge_rate(hub, text.len());
        let body = hub.gate().reads().hold_shared(reader.user, &Bytes::from(text));
        Some(responses::text(responses::JSON, Body::from(body)))
    };
    match page.await {
        Some(response) => response,
        None => {
            let sentence = "only a session that is in the topic can read its history: name yours \
                            in X-Atmosphere-tracking-id";
            responses::error(StatusCode::FORBIDDEN, sentence)
        }
    }
}

/// A session that reads a page. That counts towards its rates, and towards its user's share of the memory.
struct Reader<'a> {
    session: SessionId,
    /// The path of its connection.
    path: &'a str,
    topic: &'a TopicName,
    user: Option<&'a Principal>,
}

impl Reader<'_> {
    /// Refuses a request for a page of history or a shared state, and records the refusal, if the client has exceeded
    /// its rate limit, or if responses that are not yet downloaded hold too much memory. The client may try again
    /// later.
    fn check(&self, hub: &Hub) -> Result<(), Denial> {
        let gate = hub.gate();
        let checked = if gate.reads().has_room(self.user) {
            gate.limiter().check(self.bucket_owner(hub), clock::now())
        } else {
            Err(Denial::for_a_second(
                RefusalCause::Pages,
                "too many pages are on their way; try again later",
            ))
        };
        checked.map_err(|denial| {
            let (topic, principal) = (Some(self.topic.clone()), self.user.cloned());
            let subject =
                RefusedClient { route: None, topic, principal, session: Some(self.session) };
            gate.refusals().refuse(&subject, denial)
        })
    }

    fn charge_rate(&self, hub: &Hub, bytes: usize) {
        hub.gate().limiter().charge_message(self.bucket_owner(hub), bytes, clock::now());
    }

    fn bucket_owner(&self, hub: &Hub) -> BucketOwner {
        hub.gate().limiter().buckets_for_reading(self.path, self.topic, self.session)
    }
}

/// Returns the latest messages, before a position if one is given, except those that filters
/// withhold from the session. Returns `None` if the session is not in the topic.
pub(crate) fn page_for(
    hub: &Hub,
    session: SessionId,
    topic: &TopicName,
    before: impl FnOnce(&Core) -> Option<Position>,
    at_most: usize,
) -> Option<Page> {
    let mut page = hub.with(|core, _| {
        acknowledged_by(core, session, topic)?;
        let reader = HistoryReader::Session(session);
        let before = before(core);
        Some(core.history(topic, reader, before.as_ref(), at_most))
    })?;
    // Outside the lock, because filters are application code.
    if !hub.filters().withholds_nothing() {
        page.entries.retain(|entry| hub.filters().deliver(session, entry));
    }
    Some(page)
}

/// Returns a session's acknowledged position in a topic, if it is a member.
fn acknowledged_by<'a>(
    core: &'a Core,
    session: SessionId,
    topic: &TopicName,
) -> Option<&'a Position> {
    let topics = core.replica().topics();
    let member = topics.get(topics.find(topic)?).members.get(&session)?;
    // `until` is set once the session has left the topic.
    member.until.is_none().then_some(&member.acknowledged)
}

/// Encodes a page of history as JSON: its messages, the positions of its start and end, whether older ones exist, and
/// whether it has a gap.
fn encode(topic: &TopicName, page: &Page) -> String {
    let messages: Vec<_> = page.entries.iter().map(|entry| postman_frame(entry).encode()).collect();
    let messages = messages.join(",");
    let older = name_of(page.older);
    let start = &page.start;
    let end = &page.end;
    let topic = serde_json::Value::from(topic.as_str());
    let gap = if page.has_gap { r#","gap":true"# } else { "" };
    format!(
        r#"{{"messages":[{messages}],"topic":{topic},"start":"{start}","end":"{end}","older":"{older}"{gap}}}"#
    )
}
