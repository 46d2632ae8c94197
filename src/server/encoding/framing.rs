//! Marks where one message ends and the next begins, if a client asks for that.
//!
//! With `X-Atmosphere-TrackMessageSize`, every text is preceded by its length and a `|`. The length
//! counts UTF-16 code units, as `String.length` does in a browser. Only the client's request
//! decides about framing, and never the content of a message. So a text that happens to end in `|X`
//! is a text like any other.

use std::{fmt, fmt::Write};

/// How texts are framed for one client.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Framing {
    /// A text is sent as it is.
    #[default]
    Bare,
    /// A text is sent as `<UTF-16 code units>|<text>`.
    Length,
}

impl Framing {
    /// The text of the padding and of a heartbeat.
    pub(crate) const PADDING: &str = "X";

    /// Returns the framed form of `text`.
    #[cfg(test)]
    pub(crate) fn encode_text(self, text: &str) -> String {
        let prefix = self.prefix(text);
        let mut framed = String::with_capacity(prefix.as_str().len() + text.len());
        framed.push_str(prefix.as_str());
        framed.push_str(text);
        framed
    }

    /// Returns what must be sent before `text`.
    pub(crate) fn prefix(self, text: &str) -> Prefix {
        let mut prefix = Prefix::default();
        if self == Self::Length {
            write!(prefix, "{}|", utf16_units(text)).expect("a length has at most 20 digits");
        }
        prefix
    }

    /// Returns a framed heartbeat. The client drops it without passing it to the application.
    pub(crate) fn heartbeat(self) -> &'static str {
        match self {
            Self::Bare => Self::PADDING,
            Self::Length => "1|X",
        }
    }
}

/// The part before a framed text: its length and the delimiter, or nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Prefix {
    bytes: [u8; Self::MAX_BYTES],
    len: usize,
}

impl Prefix {
    /// The digits of the largest `u64`, and the delimiter.
    const MAX_BYTES: usize = 21;

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..self.len]).expect("a prefix is written as text")
    }
}

impl fmt::Write for Prefix {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.len + text.len();
        self.bytes.get_mut(self.len..end).ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}

/// Returns the number of UTF-16 code units in `text`.
///
/// This is one for each character, and one more for each that takes four bytes in UTF-8.
fn utf16_units(text: &str) -> usize {
    let units = |byte: u8| usize::from(byte & 0xc0 != 0x80) + usize::from(byte >= 0xf0);
    text.bytes().map(units).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a stream as a client does: a length, a delimiter, that many code units, and so on.
    fn decode(stream: &str) -> Vec<String> {
        let units: Vec<u16> = stream.encode_utf16().collect();
        let (mut texts, mut at) = (Vec::new(), 0);
        while at < units.len() {
            let digits = units[at..].iter().position(|unit| *unit == u16::from(b'|')).unwrap();
            let len =
                String::from_utf16(&units[at..at + digits]).unwrap().parse::<usize>().unwrap();
            let start = at + digits + 1;
            texts.push(String::from_utf16(&units[start..start + len]).unwrap());
            at = start + len;
        }
        texts
    }

    #[test]
    fn every_text_is_framed_with_its_exact_length() {
        let long = "\u{1f600}\u{e9}|".repeat(10_000);
        let texts = [
            "",
            " ",
            "  hi  \n\n",
            "X",
            "|X",
            "1|X",
            "a|X",
            "a|b|c|",
            "\u{1f600}\u{e9}",
            "0|",
            "41|uuid|0|X|",
            "line\r\nline",
            "\u{10ffff}",
            "\u{0}",
            "\u{ffff}",
            &long,
        ];
        let stream: String = texts.iter().map(|text| Framing::Length.encode_text(text)).collect();
        assert_eq!(decode(&stream), texts);
        for text in texts {
            assert_eq!(utf16_units(text), text.encode_utf16().count());
            assert_eq!(Framing::Bare.encode_text(text), text);
        }
    }

    #[test]
    fn a_length_counts_utf16_units_as_browsers_do() {
        assert_eq!(Framing::Length.encode_text("\u{1f600}\u{e9}"), "3|\u{1f600}\u{e9}");
        assert_eq!(Framing::Length.heartbeat(), Framing::Length.encode_text(Framing::PADDING));
        assert_eq!(Framing::Bare.heartbeat(), "X");
    }
}
