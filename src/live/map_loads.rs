//! Encodes a topic's map or table for the clients that load it.

use std::{io::Write, sync::Arc};

use crate::{
    api::{directory::LateCluster, handler::HandlerError},
    hub::shared_state::{Loaded, Loader, StateJson},
    id::SortKey,
    proto::{Close, FailedCall, wire::maps::Checksum},
};

/// The size limit of a load. It leaves room for a map that several nodes have filled at once, each up to its limit.
const MAX_BYTES: usize = 32 << 20;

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

/// Encodes `{"state":{KEY:VALUE},"orders":{KEY:ORDER},"version":CHECKSUM}`. The values are JSON already.
///
/// A table also has a `floor`: the load contains all writes up to that order.
fn load<'a>(
    entries: impl Iterator<Item = (&'a str, &'a [u8], SortKey)>,
    floor: Option<SortKey>,
) -> Result<Loaded, HandlerError> {
    let mut checksum = Checksum::default();
    let mut json = br#"{"state":{"#.to_vec();
    let mut orders = Vec::new();
    for (key, value, order) in entries {
        let key_start = json.len();
        if !orders.is_empty() {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, key)?;
        json.push(b':');
        orders.extend_from_slice(&json[key_start..]);
        json.extend_from_slice(value);
        orders.push(b'"');
        orders.extend_from_slice(&order.digits());
        orders.push(b'"');
        checksum ^= Checksum::of(order);
        if json.len() + orders.len() > MAX_BYTES {
            let reason =
                "the state has more than 32 MiB, which is too much for a client: split the topic";
            return Err(Close::from(FailedCall::too_large(reason.to_owned())).into());
        }
    }
    json.extend_from_slice(br#"},"orders":{"#);
    json.append(&mut orders);
    write!(json, r#"}},"version":{}"#, checksum.0)?;
    if let Some(floor) = floor {
        write!(json, r#","floor":"{floor}""#)?;
    }
    json.push(b'}');
    json.shrink_to_fit();
    Ok(Loaded {
        version: Some(checksum.0.into()),
        json: Some(StateJson::new(json.into())),
        is_private: false,
        rows: None,
    })
}
