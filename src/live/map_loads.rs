//! Encodes a topic's map or table for the clients that load it.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    api::{directory::LateCluster, handler::HandlerError},
    hub::shared_state::{Loaded, Loader},
    id::SortKey,
    proto::{Close, FailedCall, wire::maps::Checksum},
};

/// The size limit of a load. It leaves room for a map that several nodes have filled at once, each up to its limit.
const MAX_BYTES: usize = 32 << 20;

/// What an entry takes in a load besides its key and its value: its order, and punctuation.
const ENTRY_BYTES: usize = 42;

/// A map as clients get it. Its version is its checksum.
#[derive(Serialize)]
struct LoadedMap<'a> {
    version: u32,
    state: BTreeMap<&'a str, &'a RawValue>,
    orders: BTreeMap<&'a str, String>,
    /// Of a table: it has all writes up to this order.
    #[serde(skip_serializing_if = "Option::is_none")]
    floor: Option<String>,
}

/// Returns the function that loads the maps of a channel.
pub(super) fn loader(cluster: LateCluster) -> Loader {
    Arc::new(move |access| {
        let cluster = cluster.clone();
        Box::pin(async move {
            let cluster = cluster.get().map_err(HandlerError::from)?;
            #[cfg(feature = "tables")]
            if cluster.hub().gate().channels.has_table(access.topic()) {
                return Ok(load_table(&cluster, access.topic()).await?);
            }
            let copy =
                cluster.topic(access.topic())?.copy_of_map().await.map_err(HandlerError::from)?;
            let entries =
                copy.entries().map(|entry| (entry.key, entry.value.as_bytes(), entry.order));
            Ok(load(entries, None)?)
        })
    })
}

/// Reads all commits so far, and so all whose events the client may have had.
#[cfg(feature = "tables")]
async fn load_table(
    cluster: &crate::api::session::ClusterHandle,
    name: &str,
) -> Result<Loaded, HandlerError> {
    let rows = super::tables::current_rows(cluster).await?;
    let table = rows.table(name).cloned().unwrap_or_default();
    let entries = table.iter().map(|(key, row)| (&**key, &*row.value, row.order()));
    load(entries, Some(rows.latest_order()))
}

fn load<'a>(
    entries: impl Iterator<Item = (&'a str, &'a [u8], SortKey)>,
    floor: Option<SortKey>,
) -> Result<Loaded, HandlerError> {
    let mut checksum = Checksum::default();
    let mut state = BTreeMap::new();
    let mut orders = BTreeMap::new();
    let mut bytes = 0;
    for (key, value, order) in entries {
        bytes += 2 * key.len() + value.len() + ENTRY_BYTES;
        if bytes > MAX_BYTES {
            let reason =
                "the state has more than 32 MiB, which is too much for a client: split the topic";
            return Err(Close::from(FailedCall::too_large(reason.to_owned())).into());
        }
        checksum ^= Checksum::of(order);
        state.insert(key, serde_json::from_slice(value)?);
        orders.insert(key, order.to_string());
    }
    let floor = floor.map(|floor| floor.to_string());
    let json = serde_json::to_vec(&LoadedMap { version: checksum.0, state, orders, floor })?;
    Ok(Loaded {
        version: Some(checksum.0.into()),
        json: Some(json.into()),
        is_private: false,
        rows: None,
    })
}
