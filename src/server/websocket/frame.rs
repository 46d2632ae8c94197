//! Encodes the WebSocket frames of a server (RFC 6455, section 5.2), which are complete and never
//! masked.
//!
//! A message is encoded once, in one allocation, and all of its receivers share the result.

use bytes::Bytes;

use crate::{message::Message, proto::CloseCode, server::Framing};

/// Encodes a message as it is.
pub(crate) fn message(message: &Message) -> Bytes {
    let opcode = if message.is_text() { opcode::TEXT } else { opcode::BINARY };
    frame(opcode, &[], message.as_bytes())
}

/// Encodes a text message, with the framing that its receivers use.
pub(crate) fn text(framing: Framing, text: &str) -> Bytes {
    frame(opcode::TEXT, framing.prefix(text).as_str().as_bytes(), text.as_bytes())
}

/// Encodes a text frame without checking its text again.
pub(crate) fn json(json: &[u8]) -> Bytes {
    frame(opcode::TEXT, &[], json)
}

/// Encodes a text message that consists of these parts.
#[cfg(feature = "socketio")]
pub(crate) fn text_of(parts: &[&str]) -> Bytes {
    let len = parts.iter().map(|part| part.len()).sum();
    let mut frame = begin(opcode::TEXT, len);
    parts.iter().for_each(|part| frame.extend_from_slice(part.as_bytes()));
    Bytes::from(frame)
}

/// Encodes a binary message, which never gets Atmosphere's length prefix.
pub(crate) fn binary(bytes: &[u8]) -> Bytes {
    frame(opcode::BINARY, &[], bytes)
}

/// Encodes a ping that carries a number. The client sends the number back in its pong.
pub(crate) fn ping(number: u64) -> Bytes {
    ping_of(&number.to_be_bytes())
}

/// Encodes a ping with a payload of at most 125 bytes. The client sends the payload back in its
/// pong.
pub(crate) fn ping_of(payload: &[u8]) -> Bytes {
    frame(opcode::PING, &[], payload)
}

/// Returns the number in a pong, if it answers a numbered [`ping`].
pub(crate) fn pong_number(payload: &[u8]) -> Option<u64> {
    payload.try_into().ok().map(u64::from_be_bytes)
}

/// Encodes the answer to a client's ping, whose payload has at most 125 bytes.
pub(crate) fn pong(payload: &[u8]) -> Bytes {
    frame(opcode::PONG, &[], payload)
}

/// Encodes a close frame. `reason` is cut at 123 bytes. With [`CloseCode::NONE`], the frame has
/// neither code nor reason.
pub(crate) fn close(code: u16, reason: &str) -> Bytes {
    match code {
        CloseCode::NONE => frame(opcode::CLOSE, &[], &[]),
        _ => {
            let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
            frame(opcode::CLOSE, &code.to_be_bytes(), reason.as_bytes())
        }
    }
}

/// Passes an encoded text message to `write`: a short one as it is, and a long one as several messages. Each of
/// these begins with `+`, but the last with `=`. The text is not copied.
///
/// The original frame's header is dropped: 4 bytes with a 16-bit length (`SHORT`), and otherwise 10.
pub(crate) fn in_parts(frame: &Bytes, mut write: impl FnMut(&Bytes)) {
    if frame.len() <= PART_BYTES {
        return write(frame);
    }
    let mut rest = frame.slice(if frame[1] == SHORT { 4 } else { 10 }..);
    while !rest.is_empty() {
        let mut end = rest.len().min(PART_BYTES);
        // A part must not end within a character.
        while rest.get(end).is_some_and(|byte| byte & 0xc0 == 0x80) {
            end -= 1;
        }
        let piece = rest.split_to(end);
        let mut head = begin(opcode::TEXT, 1 + piece.len());
        head.push(if rest.is_empty() { b'=' } else { b'+' });
        write(&Bytes::copy_from_slice(&head));
        write(&piece);
    }
}

/// The longest part of a text.
const PART_BYTES: usize = 16 << 10;

fn frame(opcode: u8, prefix: &[u8], payload: &[u8]) -> Bytes {
    let mut frame = begin(opcode, prefix.len() + payload.len());
    frame.extend_from_slice(prefix);
    frame.extend_from_slice(payload);
    Bytes::from(frame)
}

/// Returns the header of a frame, with room for its payload.
///
/// As RFC 6455 says, a tiny length is the header's second byte. For a longer one, that byte is `SHORT` or `LONG`, and
/// the length follows in 2 or 8 bytes.
fn begin(opcode: u8, len: usize) -> Vec<u8> {
    let (second, extended_bytes) = match len {
        0..=MAX_TINY => (len as u8, 0),
        _ if len <= usize::from(u16::MAX) => (SHORT, 2),
        _ => (LONG, 8),
    };
    let mut frame = Vec::with_capacity(2 + extended_bytes + len);
    frame.extend_from_slice(&[FINAL | opcode, second]);
    frame.extend_from_slice(&(len as u64).to_be_bytes()[8 - extended_bytes..]);
    frame
}

/// The types of frames.
pub(crate) mod opcode {
    pub(crate) const CONTINUATION: u8 = 0x0;
    pub(crate) const TEXT: u8 = 0x1;
    pub(crate) const BINARY: u8 = 0x2;
    pub(crate) const CLOSE: u8 = 0x8;
    pub(crate) const PING: u8 = 0x9;
    pub(crate) const PONG: u8 = 0xa;
}

/// The first bit of a frame. If it is set, no more frames of its message follow.
pub(crate) const FINAL: u8 = 0x80;
/// In place of a length: the length is in the next two bytes.
pub(crate) const SHORT: u8 = 126;
/// In place of a length: the length is in the next eight bytes.
pub(crate) const LONG: u8 = 127;
/// The longest payload of a control frame, and of a frame whose length is in its second byte.
pub(crate) const MAX_TINY: usize = 125;
/// The space in a control frame after the close code.
const MAX_REASON_BYTES: usize = MAX_TINY - 2;

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::{
        Message, WebSocket,
        protocol::{Role, frame::coding},
    };

    use super::*;

    #[test]
    fn parts_end_between_characters() {
        let [first, last] = ["x".repeat(PART_BYTES - 1), "\u{e4}".to_owned()];
        let mut written = Vec::new();
        in_parts(&text(Framing::Bare, &format!("{first}{last}")), |bytes| {
            written.extend_from_slice(bytes)
        });
        let parts = [format!("+{first}"), format!("={last}")];
        assert_eq!(written, parts.map(|part| text(Framing::Bare, &part)).concat());
    }

    /// Decodes `frame` with tungstenite.
    fn read(frame: &[u8]) -> Message {
        let io = std::io::Cursor::new(frame.to_vec());
        WebSocket::from_raw_socket(io, Role::Client, None).read().unwrap()
    }

    #[test]
    fn a_client_reads_frames_of_every_length() {
        for len in [0, 1, 123, 124, 125, 126, 127, 65_532, 65_535, 65_536, 100_000] {
            let payload = "x".repeat(len);
            let framed = format!("{len}|{payload}");
            assert_eq!(read(&text(Framing::Bare, &payload)), Message::text(payload.as_str()));
            assert_eq!(read(&text(Framing::Length, &payload)), Message::text(framed));
            assert_eq!(read(&binary(payload.as_bytes())), Message::binary(payload));
        }
    }

    #[test]
    fn a_text_frame_has_the_length_prefix_between_its_header_and_the_text() {
        assert_eq!(text(Framing::Length, "hi")[..], *b"\x81\x042|hi");
        assert_eq!(text(Framing::Bare, "")[..], *b"\x81\x00");
    }

    #[test]
    fn a_pong_carries_the_number_of_its_ping() {
        let Message::Ping(payload) = read(&ping(u64::MAX - 1)) else { panic!("no ping") };
        assert_eq!(pong_number(&payload), Some(u64::MAX - 1));
        assert_eq!(pong_number(b"1234567"), None);
        assert_eq!(pong_number(b"123456789"), None);
    }

    #[test]
    fn a_long_close_reason_is_cut_at_a_character_boundary() {
        // 61 characters of two bytes each are 122 bytes. The next would be bytes 123 and 124.
        let reason = "\u{e9}".repeat(80);
        let Message::Close(Some(close)) = read(&close(4000, &reason)) else { panic!("no close") };
        assert_eq!(close.code, coding::CloseCode::Library(4000));
        assert_eq!(close.reason.as_str(), "\u{e9}".repeat(61));
        assert_eq!(read(&super::close(CloseCode::NONE, "ignored")), Message::Close(None));
    }
}
