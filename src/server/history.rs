//! Answers a client that asks for older messages of its topic.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, request::Parts};

use super::{
    Body, Parameters,
    encoding::dialect::postman_frame,
    http::responses,
    opening,
    request::{history_terms::at_most, negotiation::name},
};
use crate::{
    base::Tasks,
    hub::{Hub, Pass},
    id::{SessionId, TopicName},
    proto::{Core, HistoryReader, Page, Position},
};

pub(crate) use super::request::history_terms::{MAX_MESSAGES, name_of};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Returns how many older messages a request asks for, if it asks for any.
///
/// # Errors
///
/// An error response that states the valid range.
#[expect(clippy::result_large_err, reason = "it is the response, one for each request")]
pub(super) fn asked(parts: &Parts) -> Result<Option<usize>, Response<Body>> {
    let parameters = Parameters::new(&parts.uri, &parts.headers);
    if !parameters.has(name::HISTORY) {
        return Ok(None);
    }
    let number = at_most(&parameters.get(name::HISTORY, 8).unwrap_or_default());
    number.map(Some).map_err(|expected| responses::error(StatusCode::BAD_REQUEST, expected))
}

/// Responds with the latest messages, before a position if one is given, as JSON. The client must
/// name its session, which must be in the topic.
pub(super) async fn answer(
    hub: &Hub,
    tasks: &Tasks,
    session: Option<SessionId>,
    pass: &Pass,
    before: Option<&Position>,
    at_most: usize,
) -> Response<Body> {
    let topic = pass.topic();
    let page = async {
        let session = session?;
        let has = hub.with(|core, _| acknowledged_by(core, session, topic).cloned())?;
        // Catch up with the client's position first, or messages between the page and that position
        // could be missing.
        opening::catch_up_with(hub, tasks, &has).await;
        page_for(hub, session, topic, |_| before.cloned(), at_most)
    };
    match page.await {
        Some(page) => responses::text(JSON, Body::from(Bytes::from(encode(&page)))),
        None => {
            let sentence = "only a session that is in the topic can read its history: name yours \
                            in X-Atmosphere-tracking-id";
            responses::error(StatusCode::FORBIDDEN, sentence)
        }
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
    if !hub.filters().let_all_pass() {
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
    member.until.is_none().then_some(&member.acknowledged)
}

fn encode(page: &Page) -> String {
    let messages: Vec<_> = page.entries.iter().map(|entry| postman_frame(entry).encode()).collect();
    let messages = messages.join(",");
    let older = name_of(page.older);
    let start = &page.start;
    let end = &page.end;
    format!(r#"{{"messages":[{messages}],"start":"{start}","end":"{end}","older":"{older}"}}"#)
}
