//! Loads a state, or an older page of a list.

use std::{io, mem, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::sleep;
use tracing::debug;

use super::{
    ANSWER_WITHIN,
    follower::{Loaded, Request},
    map_copy::MapCopy,
};
use crate::{
    base::clock,
    client::{
        channels::is_missing_channel,
        connector::{OwnHeader, POSITION},
        errors::SubscribeError,
        requests::HttpReader,
        subscribing::Channel,
    },
    message::{Refusal, refusal::code},
    proto::{
        Backoff,
        wire::{
            channels::{HEADER, STATE_HEADER},
            rows::ROWS_HEADER,
        },
    },
};

/// The pauses before a failed load is repeated.
const BACKOFF: Backoff = Backoff::from_millis(125, 5_000);

/// Loads a state's version over HTTP, and the state too unless its version is `known`. Retries until a node answers or
/// refuses, or until no data has arrived for `within`.
///
/// If the state is a map, also returns its entries. Passes each failure to `on_failure`, except a first quick one, which
/// is normal when the client changes nodes.
pub(super) async fn load<S: DeserializeOwned>(
    channel: &Channel,
    request: Request,
    within: Duration,
    on_failure: impl Fn(Refusal),
) -> Result<(Loaded<S>, Option<MapCopy>), SubscribeError> {
    let is_page = request.rows.is_page();
    let own = headers(channel, request);
    let left =
        |reader: &HttpReader<'_>| within.saturating_sub(clock::now() - reader.last_progress_at);
    let refused = |reason: &str| SubscribeError::Refused { reason: reason.to_owned() };
    let mut reader = HttpReader::new(&channel.shared);
    let mut failure = None;
    let mut has_failed = false;
    for pause in BACKOFF.pauses() {
        if channel.shared.read(|machine| machine.is_ended()) {
            break;
        }
        if left(&reader).is_zero() {
            return Err(failure.map_or(SubscribeError::TimedOut, SubscribeError::Denied));
        }
        let mut wait = pause;
        let began = clock::now();
        let answer = reader.get(&own, ANSWER_WITHIN.min(left(&reader))).await;
        let has_timed_out = clock::now() - began >= ANSWER_WITHIN;
        let cause = match answer {
            Ok(answer) => {
                let json: Value = serde_json::from_str(&answer.body).unwrap_or_default();
                if let Some(version) =
                    json["version"].as_u64().filter(|_| answer.status.is_success())
                {
                    if is_page && !json["cursor"].is_string() {
                        return Err(refused("on this node, the state is no list"));
                    }
                    match read_load(version, &json) {
                        Ok(loaded) => return Ok(loaded),
                        // A newer release may have written a value that will go again.
                        Err(unreadable) if within == Duration::MAX => on_failure(unreadable),
                        Err(unreadable) => return Err(refused(unreadable.reason())),
                    }
                    sleep(with_jitter(wait)).await;
                    continue;
                }
                failure = answer.refusal.as_deref().cloned();
                // A node has accepted the channel, so only another version of the application can lack it.
                let is_deploy = failure.as_ref().is_some_and(is_missing_channel);
                if answer.status == 403 && answer.is_from_node && !is_deploy {
                    return Err(
                        failure.map_or_else(|| refused(answer.reason()), SubscribeError::Denied)
                    );
                }
                debug!(topic = channel.name, status = %answer.status, reason = answer.reason(), "loading a state failed");
                wait = wait.max(answer.retry_after.unwrap_or_default());
                Some(failure.clone().unwrap_or_else(|| unavailable(answer.status.to_string())))
            }
            // The client's own state shows that it is offline.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => None,
            Err(error) => Some(unavailable(error.to_string())),
        };
        if let Some(cause) = cause
            && (mem::replace(&mut has_failed, true) || has_timed_out)
        {
            on_failure(cause);
        }
        sleep(with_jitter(wait).min(left(&reader))).await;
    }
    Err(SubscribeError::Ended)
}

fn headers(channel: &Channel, Request { known, rows }: Request) -> [OwnHeader; 4] {
    let known = known.map_or_else(|| "none".to_owned(), |version| version.to_string());
    let received = channel
        .shared
        .read(|machine| machine.channels.current_position(&channel.name, &machine.inbox.seen));
    [
        (POSITION, received),
        (ROWS_HEADER, Some(rows.header())),
        (HEADER, Some(utf8_percent_encode(&channel.name, NON_ALPHANUMERIC).to_string())),
        (STATE_HEADER, Some(known)),
    ]
}

fn read_load<S: DeserializeOwned>(
    version: u64,
    json: &Value,
) -> Result<(Loaded<S>, Option<MapCopy>), Refusal> {
    let Some(mut map) = MapCopy::of_load(json) else {
        let state = json.get("state").map(parse_state).transpose()?;
        return Ok((Loaded { version, state, start: json["start"].as_i64() }, None));
    };
    let (state, unreadable) = parse_entries(&json["state"]);
    if let Some(unreadable) = unreadable.clone().filter(|_| state.is_none()) {
        return Err(unreadable);
    }
    map.unreadable = unreadable;
    // A map's version is its checksum, which does not rise.
    Ok((Loaded { version: 0, state, start: None }, Some(map)))
}

/// Reads the entries of a map. If some are no part of an `S`, returns the state without them if there is one, and an
/// error that names the first.
pub(super) fn parse_entries<S: DeserializeOwned>(entries: &Value) -> (Option<S>, Option<Refusal>) {
    let unreadable = match parse_state(entries) {
        Ok(state) => return (Some(state), None),
        Err(unreadable) => unreadable,
    };
    let all = entries.as_object().into_iter().flatten().map(|(key, it)| (key.clone(), it.clone()));
    let is_readable =
        |entry: &(String, Value)| S::deserialize(Value::from_iter([entry.clone()])).is_ok();
    (S::deserialize(Value::from_iter(all.filter(is_readable))).ok(), Some(unreadable))
}

fn parse_state<S: DeserializeOwned>(state: &Value) -> Result<S, Refusal> {
    // Tracking the path is slower, so only a failure does that.
    S::deserialize(state).or_else(|_| serde_path_to_error::deserialize(state)).map_err(|error| {
        Refusal::own(code::INVALID_DATA, format!("the state has another type: {error}"))
    })
}

/// Describes a failed load for which no node has given a code.
fn unavailable(reason: String) -> Refusal {
    Refusal::own(code::UNAVAILABLE, reason)
}

/// Returns a random duration from `time` to twice that, so that clients do not act together.
pub(super) fn with_jitter(time: Duration) -> Duration {
    time + time * u32::from(uuid::Uuid::new_v4().as_bytes()[0]) / 256
}
