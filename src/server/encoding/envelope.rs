//! Wraps texts for each transport.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use crate::{
    hub::connection::Transport,
    server::{Framing, Purpose, websocket::frame},
};

/// The format in which a transport carries a text.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::server) enum Envelope {
    /// A text frame of a WebSocket.
    Frame,
    /// An event, as `EventSource` reads it.
    Event,
    /// No format: the body of the response is the texts, one after the other.
    Chunk,
}

impl Envelope {
    /// Returns the envelope for a request with this purpose.
    pub(in crate::server) fn of(purpose: Purpose) -> Self {
        match purpose {
            Purpose::Connect(Transport::WebSocket) => Self::Frame,
            Purpose::Connect(Transport::EventStream) => Self::Event,
            _ => Self::Chunk,
        }
    }

    /// Frames `text` as the client asked, and wraps it.
    pub(in crate::server) fn wrap(self, framing: Framing, text: &str) -> Bytes {
        match self {
            Self::Frame => frame::text(framing, text),
            Self::Event => event(framing, text),
            Self::Chunk => {
                let prefix = framing.prefix(text);
                Bytes::from([prefix.as_str().as_bytes(), text.as_bytes()].concat())
            }
        }
    }
}

/// Encodes `text` as one event. The reader turns every line end into a line feed, and drops one
/// space at the beginning of a line. So the length counts the text as the reader will see it, and
/// such a space is doubled. No text can end its event or begin another.
fn event(framing: Framing, text: &str) -> Bytes {
    let text = with_line_feeds(text);
    let mut event = BytesMut::with_capacity(text.len() + 32);
    event.extend_from_slice(b"data:");
    event.extend_from_slice(framing.prefix(&text).as_str().as_bytes());
    for (at, line) in text.split('\n').enumerate() {
        if at > 0 {
            event.extend_from_slice(b"\r\ndata:");
        }
        if line.starts_with(' ') && (at > 0 || framing == Framing::Bare) {
            event.extend_from_slice(b" ");
        }
        event.extend_from_slice(line.as_bytes());
    }
    event.extend_from_slice(b"\r\n\r\n");
    event.freeze()
}

fn with_line_feeds(text: &str) -> Cow<'_, str> {
    if text.contains('\r') {
        Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n"))
    } else {
        Cow::Borrowed(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::request::callback::Callback;

    /// Returns the data of the events in a stream, as an `EventSource` reads it.
    fn read(stream: &str) -> Vec<String> {
        let (mut events, mut data) = (Vec::new(), Vec::new());
        for line in stream.replace("\r\n", "\n").replace('\r', "\n").split('\n') {
            if line.is_empty() {
                if !data.is_empty() {
                    events.push(std::mem::take(&mut data).join("\n"));
                }
                continue;
            }
            let (field, value) = line.split_once(':').unwrap_or((line, ""));
            if field == "data" {
                data.push(value.strip_prefix(' ').unwrap_or(value).to_owned());
            }
        }
        events
    }

    #[test]
    fn any_text_is_encoded_as_exactly_one_server_sent_event() {
        let texts = [
            ("", ""),
            ("hi", "hi"),
            (" hi", " hi"),
            ("  \n  a", "  \n  a"),
            ("a\n\nid:7\ndata:forged", "a\n\nid:7\ndata:forged"),
            ("a\r\n\r\ndata:forged\r\n\r\n", "a\n\ndata:forged\n\n"),
            ("a\rb\n\rc", "a\nb\n\nc"),
            ("\u{feff}|\u{2028}", "\u{feff}|\u{2028}"),
            (":comment", ":comment"),
        ];
        for (text, seen) in texts {
            for framing in [Framing::Bare, Framing::Length] {
                let event = Envelope::Event.wrap(framing, text);
                let event = str::from_utf8(&event).unwrap();
                assert_eq!(read(&event.repeat(2)), vec![framing.encode_text(seen); 2], "{text:?}");
            }
        }
    }

    #[test]
    fn an_event_has_a_data_field_for_each_line() {
        assert_eq!(
            Envelope::Event.wrap(Framing::Length, "a\nb")[..],
            *b"data:3|a\r\ndata:b\r\n\r\n"
        );
        assert_eq!(Envelope::Chunk.wrap(Framing::Length, "a\nb")[..], *b"3|a\nb");
        assert_eq!(Envelope::Chunk.wrap(Framing::Bare, " ")[..], *b" ");
    }

    #[test]
    fn a_jsonp_callback_must_be_an_identifier() {
        for name in ["atmosphere0", "$", "_a.b9", &"x".repeat(64)] {
            assert!(Callback::read(name).is_some(), "{name}");
        }
        for name in ["", "9a", "a b", "a()", "a;b", "a\n", ".a", "\u{e9}", "a<b", &"x".repeat(65)] {
            assert_eq!(Callback::read(name), None, "{name}");
        }
    }

    #[test]
    fn a_text_cannot_break_out_of_its_jsonp_string_literal() {
        let script = Callback::read("cb").unwrap().call("a\"\n</script>\u{2028}".as_bytes());
        let expected = "/**/cb({\"message\" : \"a\\\"\\n\\u003c/script>\\u2028\"});";
        assert_eq!(script, expected);
    }
}
