//! Answers a client that asks for the shared state of a channel. The same limits apply as for a page of history.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryFutureExt;
use http::{HeaderValue, Response, StatusCode, header, request::Parts};

use super::Reader;
use crate::{
    hub::{
        AccessPermit, Denial, Hub,
        shared_state::{ClientLoader, LoadRequest, StateJson},
    },
    id::{SessionId, TopicName},
    proto::{
        Position,
        wire::{
            channels::{SEEN_HEADER, STATE_HEADER},
            rows::{ROWS_HEADER, Rows},
        },
    },
    server::{
        Body, Parameters, attaching,
        http::{gzip, responses},
    },
};

/// Parses a request for a shared state: the version that the client has, and the rows that it wants. Returns `None` for
/// any other request, and an error response if the rows are invalid. 20 and 64 limit the bytes of the two values.
pub(in crate::server) fn asked(parts: &Parts) -> Option<Result<LoadRequest, Response<Body>>> {
    let parameters = Parameters::new(&parts.uri, &parts.headers);
    let known = parameters.get(STATE_HEADER, 20)?.parse().ok();
    let rows = if parameters.has(ROWS_HEADER) {
        parameters.get(ROWS_HEADER, 64).and_then(|text| Rows::parse(&text))
    } else {
        Some(Rows::FIRST_PAGE)
    };
    let invalid = || {
        responses::error(
            StatusCode::BAD_REQUEST,
            "X-Exosphere-Rows must be FIRST,LAST,LIMIT, with a limit from 1 to 5000",
        )
    };
    Some(rows.map(|rows| LoadRequest { known, rows }).ok_or_else(invalid))
}

/// Waits until this node has the writes that a client has received of a map. Returns an error response if it lags.
///
/// The client names its `position`, and the messages that it has seen since.
pub(in crate::server) async fn catch_up_with_map(
    hub: &Hub,
    session: SessionId,
    parts: &Parts,
    position: Option<&Position>,
) -> Result<(), Response<Body>> {
    let mut position = position.cloned().unwrap_or_default();
    let parameters = Parameters::new(&parts.uri, &parts.headers);
    let seen = parameters.get(SEEN_HEADER, Position::MAX_TOKEN_CHARS).unwrap_or_default();
    for id in seen.split(',').filter_map(|id| id.parse().ok()) {
        position.pass(id);
    }
    attaching::catch_up_with_client(hub, session, &position).await
}

pub(in crate::server) fn no_session() -> Response<Body> {
    responses::error(
        StatusCode::GONE,
        "only a session can load a state: name yours in X-Atmosphere-tracking-id",
    )
}

/// Loads the shared state of the permit's topic. Responds with its version, and with the state unless the client has
/// that version. The load counts towards the client's limits for reading, and fails if they are exceeded. `path` is
/// that of the session's connection.
pub(in crate::server) async fn answer(
    hub: &Arc<Hub>,
    session: SessionId,
    path: &TopicName,
    permit: &AccessPermit,
    load_request: LoadRequest,
) -> Result<Response<Body>, Denial> {
    let (topic, requester) = (permit.topic(), permit.requester());
    let reader = Reader { session, path, topic, user: requester.holder().principal.as_ref() };
    reader.check(hub)?;
    let no_bytes = 0;
    reader.charge_rate(hub, no_bytes); // Also a load that fails, or that the client does not wait for, counts.
    let loader = ClientLoader { hub, requester, topic, allowed: permit.allowed() };
    let Some(loaded) = loader.state(load_request).await.transpose()? else {
        // Without `Retry-After`, a client asks again soon, and shows no error yet.
        return Ok(responses::error(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many clients wait for states",
        ));
    };
    // The load of another client may have found the version alone.
    if permit.awaits_load() && loaded.json.is_some() {
        hub.grant_reading_to(session, &permit.after_load());
    }
    let version = loaded.version.unwrap_or(0);
    let only_version = || StateJson::new(format!(r#"{{"version":{version}}}"#).into());
    let json = loaded.json.unwrap_or_else(only_version);
    let memory = hub.gate().reads();
    // Other responses may have used up the memory during the load. The check then refuses this one.
    if !memory.has_room(reader.user) {
        reader.check(hub)?;
    }
    reader.charge_rate(hub, json.text.len());
    let mut body = memory.hold_shared(reader.user, &json.text);
    let mut response = responses::text(responses::JSON, Body::default());
    let compress = || gzip::compress(&json.text).map_ok(Bytes::from);
    if json.text.len() >= gzip::MIN_BYTES
        && gzip::is_accepted(&requester.head().headers)
        && let Ok(gzipped) = json.gzipped.get_or_try_init(compress).await
    {
        body = memory.hold_shared(reader.user, gzipped);
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response.map(|_| Body::from(body)))
}
