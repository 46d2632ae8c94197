//! Gets the headers for an attempt to connect, also while the application's token service fails or hangs.

use std::{io, mem, pin::pin, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::http::HeaderMap;
use tracing::warn;

use super::Connector;
use crate::client::shared::Shared;

/// How long a reconnect waits for a new value, if the previous one may still be used.
const REUSE_AFTER: Duration = Duration::from_secs(2);

/// How long the client waits for a header's function before it calls the function again.
const FETCH_AGAIN_AFTER: Duration = Duration::from_secs(4);

/// The application's function that fetches the value of a header.
pub(in crate::client) type Fetch =
    dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync;

/// Returns the headers for an attempt to connect. Falls back to the previous values if a fetch fails or is slow.
pub(in crate::client) async fn for_attempt(
    shared: &Shared,
    connector: &Connector,
) -> io::Result<HeaderMap> {
    let fetched =
        shared.update_without_waking(|machine, _| mem::take(&mut machine.renewal.fetched));
    let has_just_failed =
        shared.update_without_waking(|machine, now| machine.renewal.has_fetch_just_failed(now));
    if has_just_failed && let Some(previous) = reusable(shared) {
        return connector.credentials(&previous).await;
    }
    let mut fetching = pin!(connector.credentials(&fetched));
    let in_time = timeout(REUSE_AFTER, &mut fetching).await;
    let result = match in_time {
        Ok(result) => result,
        Err(_) if reusable(shared).is_some() => {
            Err(io::Error::other(format!("a header's function takes more than {REUSE_AFTER:?}")))
        }
        Err(_) => fetching.await,
    };
    let error = match result {
        Ok(credentials) => return Ok(credentials),
        Err(error) => error,
    };
    let previous = reusable(shared);
    let is_first_failure =
        shared.update_without_waking(|machine, now| machine.renewal.record_failed_fetch(now));
    if is_first_failure {
        let uses_previous = previous.is_some();
        warn!(%error, uses_previous, "cannot fetch the credential for a connection");
    }
    connector.credentials(&previous.ok_or(error)?).await
}

/// Calls the function of the header `name`, and calls it again while it does not return. Earlier calls continue, in case
/// they are only slow. Returns the first value, or the last error once all calls have failed.
///
/// The caller's timeout limits the number of calls.
pub(super) async fn fetch(name: &str, function: &Fetch) -> Result<String, String> {
    let mut calls = FuturesUnordered::from_iter([function()]);
    let mut has_warned = false;
    loop {
        let returned = timeout(FETCH_AGAIN_AFTER, calls.next()).await;
        match returned {
            Ok(Some(Err(_))) if !calls.is_empty() => {}
            Ok(result) => return result.expect("a call is under way"),
            Err(_) => {
                if !mem::replace(&mut has_warned, true) {
                    warn!(header = name, "fetching the credential is slow, fetching it again");
                }
                calls.push(function());
            }
        }
    }
}

/// Returns the headers of the last connection, if the client may present them again.
fn reusable(shared: &Shared) -> Option<HeaderMap> {
    if !shared.update_without_waking(|machine, now| machine.renewal.is_reusable(now)) {
        return None;
    }
    let endpoint = shared.endpoint.lock().clone()?;
    Some(endpoint.credentials.lock().clone())
}
