//! Reads the events of a [map](super::maps).

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    id::SortKey,
    message::{Message, event::Named},
};

/// A write or a removal, as the readers of its topic get it.
#[derive(Debug)]
pub(crate) struct MapEvent<'a> {
    pub(crate) key: Cow<'a, str>,
    /// `None` for a removal.
    pub(crate) value: Option<&'a RawValue>,
    pub(crate) order: SortKey,
    /// True if further writes of the same transaction follow. Only a table has transactions.
    #[cfg_attr(
        not(feature = "client"),
        allow(dead_code, reason = "only a client holds writes back")
    )]
    pub(crate) has_more: bool,
}

impl<'a> MapEvent<'a> {
    /// Returns `None` for any other message.
    pub(crate) fn parse(message: &'a Message) -> Option<Self> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            key: Cow<'a, str>,
            value: Option<&'a RawValue>,
            order: &'a str,
            #[serde(default)]
            more: bool,
        }

        let Named { name, data, .. } = Named::parse(message)?;
        let Fields { key, value, order, more } = serde_json::from_str(data.get()).ok()?;
        let value = match &*name {
            "map:set" => Some(value.unwrap_or(RawValue::NULL)),
            "map:remove" => None,
            _ => return None,
        };
        Some(Self { key, value, order: order.parse().ok()?, has_more: more })
    }
}
