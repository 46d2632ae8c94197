//! The file of a backup. Each line is a JSON object:
//!
//! ```text
//! {"backup":1,"has_maps":true}
//! {"table":"/stock","key":"soup","value":12}
//! {"table":"/holds","key":"7","value":"ana","expires":1800000000000}
//! {"map":"/readings","key":"oven","value":181.5}
//! {"entries":3}
//! ```
//!
//! The last line counts the entries, so that a file that was cut off is noticed.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Millis, Rows, STAGED};

/// The version of the format.
pub(crate) const VERSION: u32 = 1;

/// One line. It has the fields of the first line, of an entry, or of the last line.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) backup: Option<u32>,
    /// True if the file covers maps too. Otherwise a restore leaves them alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) has_maps: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) table: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) map: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<Cow<'a, str>>,
    /// A value of `null` is read as `None`.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) entries: Option<u64>,
}

impl<'a> Line<'a> {
    /// Returns the line of an entry, which still lacks its table or map.
    pub(crate) fn of_entry(key: &'a str, value: &'a [u8]) -> Self {
        let value = serde_json::from_slice(value).expect("a value is JSON");
        Self { key: Some(key.into()), value: Some(value), ..Self::default() }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(self).expect("a line can be written");
        // Raw JSON of the application may have line breaks, but only between its tokens.
        bytes.retain(|byte| !matches!(byte, b'\n' | b'\r'));
        bytes.push(b'\n');
        bytes
    }
}

/// Returns the lines of a backup of `rows` and of the entries of `maps`.
pub(crate) fn lines<'a>(
    rows: &'a Rows,
    maps: Option<impl Iterator<Item = Line<'a>>>,
) -> impl Iterator<Item = Vec<u8>> {
    let first = Line { backup: Some(VERSION), has_maps: Some(maps.is_some()), ..Line::default() };
    let tables = rows.tables().filter(|(name, _)| !name.starts_with(STAGED));
    let of_tables = tables.flat_map(|(name, table)| {
        table.iter().map(|(key, row)| Line {
            table: Some(Cow::Borrowed(name)),
            expires: row.expires,
            ..Line::of_entry(key, &row.value)
        })
    });
    let entries = of_tables.chain(maps.into_iter().flatten()).map(Some).chain([None]).zip(0..);
    let rest = entries.map(|(line, count)| {
        line.unwrap_or_else(|| Line { entries: Some(count), ..Line::default() })
    });
    [first].into_iter().chain(rest).map(|line| line.encode())
}
