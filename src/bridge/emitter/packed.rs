//! Arguments of events in MessagePack, as the npm package `notepack.io` writes them, and as JSON.

use std::fmt;

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, MapAccess, SeqAccess, Visitor},
    ser::SerializeTuple,
};

use crate::socketio::Binary;

/// A JavaScript value, decoded from MessagePack.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum Packed {
    Null,
    Bool(bool),
    Integer(i64),
    Large(u64),
    Number(f64),
    Text(String),
    Bytes(Binary),
    List(Vec<Self>),
    #[serde(serialize_with = "as_map")]
    Object(Vec<(String, Self)>),
}

/// The arguments of an event.
pub(super) struct PackedArguments(pub(super) Vec<Packed>);

impl Serialize for PackedArguments {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|argument| tuple.serialize_element(argument))?;
        tuple.end()
    }
}

fn as_map<S: Serializer>(entries: &[(String, Packed)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(entries.iter().map(|(name, value)| (name, value)))
}

impl<'de> Deserialize<'de> for Packed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(PackedVisitor)
    }
}

struct PackedVisitor;

impl<'de> Visitor<'de> for PackedVisitor {
    type Value = Packed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of JavaScript")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Packed, E> {
        Ok(Packed::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Packed, E> {
        Ok(Packed::Bool(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Packed, E> {
        Ok(Packed::Integer(value))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Packed, E> {
        Ok(Packed::Large(value))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Packed, E> {
        Ok(Packed::Number(value))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Packed, E> {
        Ok(Packed::Text(value.to_owned()))
    }

    fn visit_bytes<E: de::Error>(self, value: &[u8]) -> Result<Packed, E> {
        Ok(Packed::Bytes(Binary(Bytes::copy_from_slice(value))))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Packed, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Packed::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Packed, A::Error> {
        let mut object = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            object.push(entry);
        }
        Ok(Packed::Object(object))
    }

    /// Reads a MessagePack extension value. A date becomes text. JavaScript's `undefined`, which is extension type 0
    /// with one zero byte, becomes null.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Packed, D::Error> {
        let (kind, content) = <(i8, Packed)>::deserialize(inner)?;
        match (kind, content) {
            (DATE, Packed::Bytes(Binary(bytes))) => {
                Ok(date(&bytes).map_or(Packed::Null, Packed::Text))
            }
            (0, Packed::Bytes(Binary(bytes))) if bytes[..] == [0] => Ok(Packed::Null),
            // Version 4 has one extension for both, and only their encodings tell them apart.
            _ => Err(de::Error::custom(
                "unknown value: a Date or an ArrayBuffer needs version 5 of the emitter",
            )),
        }
    }
}

/// Converts a MessagePack timestamp into the text that JavaScript writes for a date in JSON.
///
/// A timestamp has 4 bytes (seconds), 8 bytes (30 bits of nanoseconds, then 34 bits of seconds), or 12 bytes (4 of
/// nanoseconds, then 8 of seconds). Returns `None` for any other length.
fn date(bytes: &[u8]) -> Option<String> {
    let (seconds, nanos) = match bytes.len() {
        4 => (i64::from(u32::from_be_bytes(bytes.try_into().ok()?)), 0),
        8 => {
            let both = u64::from_be_bytes(bytes.try_into().ok()?);
            ((both & 0x3_ffff_ffff) as i64, (both >> 34) as u32)
        }
        12 => {
            let (nanos, seconds) = bytes.split_first_chunk::<4>()?;
            (i64::from_be_bytes(seconds.try_into().ok()?), u32::from_be_bytes(*nanos))
        }
        _ => return None,
    };
    Some(crate::base::day::rfc_3339(seconds, nanos / 1_000_000))
}

/// The MessagePack extension type for dates.
const DATE: i8 = -1;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socketio::Arguments;

    #[test]
    fn a_date_is_formatted_as_javascript_formats_it_in_json() {
        for (seconds, said) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400, "2000-02-29T00:00:00.000Z"),
            (1_797_705_129, "2026-12-19T18:32:09.000Z"),
            (-1, "1969-12-31T23:59:59.000Z"),
        ] {
            let bytes = [&[0; 4][..], &i64::to_be_bytes(seconds)].concat();
            assert_eq!(date(&bytes).as_deref(), Some(said));
        }
        let both = (5_000_000_u64 << 34 | 1).to_be_bytes();
        assert_eq!(date(&both).as_deref(), Some("1970-01-01T00:00:01.005Z"));
        assert_eq!(date(&[0; 5]), None);
    }

    #[test]
    fn arguments_become_json_with_binary_attachments() {
        // [-1, {"a": <bytes 7>}, 1.5, undefined, date]
        let packed =
            b"\x95\xff\x81\xa1a\xc4\x01\x07\xcb\x3f\xf8\0\0\0\0\0\0\xd4\0\0\xd6\xff\0\0\0\0";
        let arguments = PackedArguments(rmp_serde::from_slice(packed).unwrap());
        let arguments = Arguments::new(&arguments).unwrap();
        let json =
            r#"[-1,{"a":{"_placeholder":true,"num":0}},1.5,null,"1970-01-01T00:00:00.000Z"]"#;
        assert_eq!(arguments.as_json(), json);
        assert_eq!(arguments.attachments(), [&b"\x07"[..]]);
        assert_eq!(Arguments::new(&PackedArguments(Vec::new())).unwrap().as_json(), "[]");
    }
}
