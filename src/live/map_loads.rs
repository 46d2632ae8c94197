//! Encodes a topic's map for the clients that load it.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    api::{directory::LateCluster, handler::HandlerError},
    hub::shared_state::{Loaded, Loader},
    proto::{Close, FailedCall, MapCopy, wire::maps::Checksum},
};

/// The size limit of a load. It leaves room for a map that several nodes have filled at once, each up to its limit.
const MAX_BYTES: usize = 32 << 20;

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
            Ok(load(&topic.copy_of_map().await.map_err(HandlerError::from)?)?)
        })
    })
}

fn load(copy: &MapCopy) -> Result<Loaded, HandlerError> {
    let mut checksum = Checksum::default();
    let mut state = BTreeMap::new();
    let mut orders = BTreeMap::new();
    for entry in copy.entries() {
        checksum ^= Checksum::of(entry.order);
        state.insert(entry.key, serde_json::from_str(entry.value)?);
        orders.insert(entry.key, entry.order.to_string());
    }
    let json = serde_json::to_vec(&LoadedMap { version: checksum.0, state, orders })?;
    if json.len() > MAX_BYTES {
        let reason =
            "the map has more than 32 MiB, which is too much for a client: split the topic";
        return Err(Close::from(FailedCall::too_large(reason.to_owned())).into());
    }
    Ok(Loaded {
        version: Some(checksum.0.into()),
        json: Some(json.into()),
        is_private: false,
        rows: None,
    })
}
