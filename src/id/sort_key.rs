//! [`SortKey`]: the place of a message in its topic's history.

use std::{fmt, str::FromStr};

use super::{ExpectedId, InvalidId, NodeId, digits::hexadecimal};

/// The place of a message in its topic's history, which is the same on every node and for every client.
///
/// Messages from different nodes can arrive in different orders. Sorted by this key, all readers have the order of the
/// history, also after a partition.
///
/// Its text form is 32 hexadecimal digits, which sort as the keys do.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct SortKey {
    time: u64,
    origin: NodeId,
}

impl SortKey {
    pub(crate) const fn new(time: u64, origin: NodeId) -> Self {
        Self { time, origin }
    }

    /// Returns the text form, without an allocation.
    pub(crate) fn digits(self) -> [u8; 32] {
        let mut digits = [0; 32];
        digits[..16].copy_from_slice(&hexadecimal(self.time));
        digits[16..].copy_from_slice(&hexadecimal(self.origin.to_bits()));
        digits
    }
}

impl fmt::Display for SortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.digits()).expect("digits are ASCII"))
    }
}

impl fmt::Debug for SortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for SortKey {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let is_digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u128::from_str_radix(text, 16).ok().filter(|_| is_digits);
        let bits = bits.ok_or(InvalidId(ExpectedId::SortKey))?;
        Ok(Self::new((bits >> 64) as u64, NodeId::from_bits(bits as u64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_keys_sort_as_the_keys_do_and_are_read_again() {
        let keys = [(0, 0), (0, u64::MAX), (9, 10), (10, 9), (16, 0), (u64::MAX, 1)];
        let keys = keys.map(|(time, origin)| SortKey::new(time, NodeId::from_bits(origin)));
        let texts = keys.map(|key| key.to_string());
        assert!(keys.is_sorted() && texts.is_sorted());
        assert_eq!(texts.map(|text| text.parse::<SortKey>().unwrap()), keys);
        for wrong in [String::new(), "0".repeat(31), format!("+{}", "0".repeat(31))] {
            assert!(wrong.parse::<SortKey>().is_err(), "{wrong}");
        }
    }
}
