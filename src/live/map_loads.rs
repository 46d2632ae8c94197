//! Encodes a topic's map for the clients that load it.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    api::{directory::LateCluster, handler::HandlerError, state::MAX_BYTES, topic::Topic},
    hub::shared_state::{Loaded, Loader},
    proto::{Close, FailedCall, wire::maps::Checksum},
};

/// The most keys that a client may load. Each change copies a page's state, so a larger one would fall behind.
const MAX_KEYS: usize = 10_000;

/// A map as clients get it. Its version is its checksum.
#[derive(Serialize)]
struct LoadedMap<'a> {
    version: u32,
    state: BTreeMap<&'a str, &'a RawValue>,
    orders: BTreeMap<&'a str, String>,
}

/// Returns the function that loads the maps of a channel.
pub(super) fn loader(cluster: LateCluster) -> Loader {
    Arc::new(move |access| {
        let cluster = cluster.clone();
        Box::pin(async move {
            let topic = cluster.get().map_err(HandlerError::from)?.topic(access.topic())?;
            topic.hub.until_caught_up().await;
            Ok(load(&topic)?)
        })
    })
}

fn load(topic: &Topic) -> Result<Loaded, HandlerError> {
    let too_large = |what| {
        let reason = format!(
            "the map has more than {what}, which is too much for a client: split the topic"
        );
        HandlerError::from(Close::from(FailedCall::too_large(reason)))
    };
    let copy = topic.copy_of_map();
    let mut checksum = Checksum::default();
    let mut state = BTreeMap::new();
    let mut orders = BTreeMap::new();
    for entry in copy.entries() {
        if state.len() == MAX_KEYS {
            return Err(too_large("10,000 keys"));
        }
        checksum ^= Checksum::of(entry.order);
        state.insert(entry.key, serde_json::from_str(entry.value)?);
        orders.insert(entry.key, entry.order.to_string());
    }
    let json = serde_json::to_vec(&LoadedMap { version: checksum.0, state, orders })?;
    if json.len() > MAX_BYTES {
        return Err(too_large("8 MiB"));
    }
    Ok(Loaded {
        version: Some(checksum.0.into()),
        json: Some(json.into()),
        is_private: false,
        rows: None,
    })
}
