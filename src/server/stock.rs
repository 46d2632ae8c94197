//! Disconnects a stock Atmosphere client gracefully, in a drain or when the node asks the client to reconnect.
//!
//! Such a client reports no position, and some versions give up after one refusal. So the node
//!
//! - finds out what the client has received before it detaches the session: see [`Core::allow_graceful_disconnect`];
//! - refuses no such client while it drains. It redirects a request to its own URL, so that the balancer chooses
//!   again. It accepts a WebSocket, and then closes it.

use std::{sync::Arc, time::Duration};

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tokio::{runtime::Handle, time::timeout};
use tracing::Span;

use super::{Body, ClientVersion, Feed, Negotiation, Purpose, http::responses};
use crate::{
    hub::{Hub, connection::Transport},
    proto::{Act, Close, CloseCode, Core, Detachment},
};

/// How long a client may take to reconnect after a clean close. Atmosphere's own samples wait for 5 s.
pub(super) const RETURN_WITHIN: Duration = Duration::from_secs(6);

/// The parameter that counts the redirects of a request.
const REDIRECTS: &str = "X-Exosphere-Redirects=";

/// How often a request is redirected. Browsers give up after 16 to 20.
const MAX_REDIRECTS: u8 = 14;

/// The longest query that is redirected. nginx refuses a response whose head exceeds 4 KiB.
const MAX_QUERY_BYTES: usize = 2 << 10;

/// Returns whether this is a stock client, which does not speak postman.
pub(super) fn is_plain(negotiation: &Negotiation) -> bool {
    negotiation.is_stock() && !negotiation.postman
}

/// Returns whether a close asks its client to come back, although nothing is wrong with its connection.
pub(super) fn is_graceful_disconnect(close: &Close) -> bool {
    close.code == CloseCode::GoingAway
}

/// Returns whether a client that closes its WebSocket with this code is back at once, or never.
///
/// A browser sends 1001 when a page is left, and so does a proxy that restarts. atmosphere.js sends no code when it is
/// closed, and when its device goes offline.
pub(super) fn is_leaving_code(code: u16) -> bool {
    code == CloseCode::GoingAway.get() || code == CloseCode::NONE
}

/// Starts a task that detaches the session of a gracefully disconnected client once it has reconnected to any node, or
/// after `RETURN_WITHIN`. Returns false if there is no such reconnect to wait for.
pub(super) fn try_detach_after_return(feed: &Feed) -> bool {
    let (hub, key) = (feed.hub(), feed.key());
    let is_awaited = move |core: &Core| core.awaits_next_poll(key);
    let can_wait = !hub.tasks().is_cancelled() && Handle::try_current().is_ok();
    if !can_wait
        || !feed.ended().is_some_and(|close| is_graceful_disconnect(&close))
        || !hub.read(is_awaited)
    {
        return false;
    }
    let waiting = Arc::clone(hub);
    hub.tasks().spawn(Span::current(), async move {
        let is_back = waiting.until_reported(|core| !is_awaited(core));
        waiting.tasks().until_cancelled(timeout(RETURN_WITHIN, is_back)).await;
        waiting.detach(key, Detachment::Lost);
    });
    true
}

/// Adapts an error response to a stock client: redirects the client during a drain or a recheck, or removes a body
/// that it would take for a message.
pub(super) fn adapt_refusal(response: &mut Response<Body>, request: &Request<()>, hub: &Hub) {
    let Ok(negotiation) = Negotiation::read(request.uri(), request.headers()) else { return };
    let Purpose::Connect(transport) = negotiation.purpose else { return };
    if !is_plain(&negotiation)
        || request.method() != Method::GET
        || transport == Transport::WebSocket
    {
        return;
    }
    let reason = response.headers().get("x-atmosphere-error");
    let is_rechecked = reason.is_some_and(|reason| reason == Close::SIGN_IN_AGAIN);
    if response.status() == StatusCode::SERVICE_UNAVAILABLE
        && (is_rechecked || !hub.may(Act::Stay))
        && follows_redirects(request, &negotiation)
        && let Some(location) = same_url_again(request.uri().query().unwrap_or_default())
    {
        *response = responses::redirect(location);
    } else if transport == Transport::Streaming {
        // Up to 4.0, the page would get the body as a message. A header has the reason too.
        *response.body_mut() = Body::default();
    }
}

/// Returns true for browsers and for `fetch`. The `XMLHttpRequest` of Node.js misreads a relative redirect.
fn follows_redirects(request: &Request<()>, negotiation: &Negotiation) -> bool {
    let agent = request.headers().get(header::USER_AGENT);
    negotiation.client == ClientVersion::Modern
        || agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

/// Returns a relative URL that repeats the request's `query`, with the count in its `REDIRECTS` parameter raised by
/// one. Returns `None` after `MAX_REDIRECTS` redirects, or if the query is too long.
fn same_url_again(query: &str) -> Option<HeaderValue> {
    let (query, count) = match query.rsplit_once(&format!("&{REDIRECTS}")) {
        Some((rest, count)) => (rest, count.parse().ok()?),
        None => (query, 0),
    };
    if count >= MAX_REDIRECTS || query.len() > MAX_QUERY_BYTES {
        return None;
    }
    HeaderValue::from_bytes(format!("?{query}&{REDIRECTS}{}", count + 1).as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirected_query_may_have_any_letters() {
        assert!(same_url_again("user=Jos\u{e9}").is_some());
    }

    #[test]
    fn a_request_is_redirected_fewer_times_than_a_browser_allows() {
        let mut query = "a=1".to_owned();
        while let Some(location) = same_url_again(&query) {
            query = location.to_str().unwrap().strip_prefix('?').unwrap().to_owned();
        }
        assert_eq!(query, "a=1&X-Exosphere-Redirects=14");
    }
}
