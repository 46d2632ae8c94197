//! Decodes what a client sends on a WebSocket: frames (RFC 6455, section 5), put together into
//! messages.
//!
//! A reader does no I/O. It is given bytes in whatever pieces they arrive, and takes from their
//! front what makes up the next frame. It copies each payload once, while it unmasks it. So a
//! message never keeps a read buffer alive, and between messages a reader owns no memory.
//!
//! # Invariants
//!
//! 1. An incomplete message has at most `limit_bytes`, and takes little more memory than what has
//!    arrived. If the message is passed on in pieces, only the beginning of an incomplete character
//!    is kept.
//! 2. An incomplete control frame has at most 125 bytes.

use std::mem;

use bytes::Bytes;
use thiserror::Error;

use super::{Incoming, frame, frame::opcode};
use crate::{message::Message, proto::CloseCode};

/// A decoder for the frames of one client.
#[derive(Debug)]
pub(crate) struct FrameReader {
    limit_bytes: usize,
    /// True if a message beyond the limit is passed on in pieces, and not refused.
    in_pieces: bool,
    stage: Stage,
    /// The message whose last frame is still to come, as far as it has arrived.
    message: Option<Fragments>,
}

impl FrameReader {
    /// Creates a reader that refuses messages of more than `limit_bytes`.
    pub(crate) fn new(limit_bytes: usize) -> Self {
        let stage = Stage::Head(Head::default());
        Self { limit_bytes, in_pieces: false, stage, message: None }
    }

    /// Creates a reader that passes on messages of more than `limit_bytes` in pieces, as they
    /// arrive.
    pub(crate) fn in_pieces(limit_bytes: usize) -> Self {
        Self { in_pieces: true, ..Self::new(limit_bytes) }
    }

    /// Takes bytes from the front of `input` until they complete a frame or are used up.
    ///
    /// # Errors
    ///
    /// [`Violation`] if the client violated the protocol. The reader must not be used again.
    pub(crate) fn read(&mut self, input: &mut &[u8]) -> Result<Option<Incoming>, Violation> {
        loop {
            match &mut self.stage {
                Stage::Head(head) => {
                    let Some(payload) = head.read(input)? else { return Ok(None) };
                    self.begin(payload)?;
                }
                Stage::Data(payload) => {
                    let message = self.message.as_mut().expect("a data frame belongs to a message");
                    let is_read = payload.try_complete(input, &mut message.bytes);
                    let is_last = is_read && payload.is_final;
                    let frame = message.take_frame(is_last)?;
                    if is_read {
                        self.stage = Stage::Head(Head::default());
                    }
                    if is_last {
                        self.message = None;
                    }
                    if frame.is_some() || !is_read {
                        return Ok(frame);
                    }
                }
                Stage::Control { payload, bytes } => {
                    if !payload.try_complete(input, bytes) {
                        return Ok(None);
                    }
                    let frame = match payload.opcode {
                        opcode::PING => Incoming::Ping(mem::take(bytes).into()),
                        opcode::PONG => Incoming::Pong(mem::take(bytes).into()),
                        _ => read_close(bytes)?,
                    };
                    self.stage = Stage::Head(Head::default());
                    return Ok(Some(frame));
                }
            }
        }
    }

    /// Returns how much memory the incomplete message takes, in bytes.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |message| message.bytes.capacity())
    }

    /// Frees the incomplete message. The reader must not be used again.
    pub(crate) fn give_up(&mut self) {
        self.message = None;
    }

    /// Returns true if a frame or a message has begun and not ended.
    #[cfg(test)]
    pub(crate) fn is_within_message(&self) -> bool {
        !matches!(self.stage, Stage::Head(Head { len: 0, .. })) || self.message.is_some()
    }

    /// Validates a frame whose header is decoded, and prepares to read its payload.
    fn begin(&mut self, payload: Payload) -> Result<(), Violation> {
        if payload.opcode >= opcode::CLOSE {
            if !payload.is_final {
                return Err(Violation::FragmentedControl);
            }
            if payload.missing_bytes > frame::MAX_TINY {
                return Err(Violation::LongControl);
            }
            self.stage = Stage::Control { payload, bytes: Vec::new() };
            return Ok(());
        }
        let continues = payload.opcode == opcode::CONTINUATION;
        match &self.message {
            Some(_) if !continues => return Err(Violation::Unfinished),
            None if continues => return Err(Violation::NothingToContinue),
            _ => {}
        }
        let is_text = payload.opcode == opcode::TEXT;
        let message = self.message.get_or_insert_with(|| Fragments::new(is_text));
        let left_bytes = self.limit_bytes.saturating_sub(message.bytes.len());
        if payload.missing_bytes > left_bytes {
            if !self.in_pieces {
                return Err(Violation::TooBig(self.limit_bytes));
            }
            message.is_long = true;
        }
        self.stage = Stage::Data(payload);
        Ok(())
    }
}

/// Decodes the code and the reason of a close frame.
fn read_close(payload: &[u8]) -> Result<Incoming, Violation> {
    let (code, reason) = match payload {
        [] => return Ok(Incoming::Closed { code: CloseCode::NONE, reason: String::new() }),
        [high, low, reason @ ..] => (u16::from_be_bytes([*high, *low]), reason),
        [_] => return Err(Violation::CloseCode),
    };
    if !CloseCode::may_be_sent(code) {
        return Err(Violation::CloseCode);
    }
    let reason = str::from_utf8(reason).map_err(|_| Violation::NotText)?;
    Ok(Incoming::Closed { code, reason: reason.to_owned() })
}

/// The part of a frame that is read next.
#[derive(Debug)]
enum Stage {
    Head(Head),
    /// The payload of a frame of `message`.
    Data(Payload),
    /// The payload of a control frame, which may come between the frames of a message.
    Control {
        payload: Payload,
        bytes: Vec<u8>,
    },
}

/// A message that is not complete yet.
#[derive(Debug)]
struct Fragments {
    is_text: bool,
    /// True if the message is too long to be passed on as a whole.
    is_long: bool,
    /// The bytes that have arrived and were not passed on.
    bytes: Vec<u8>,
}

impl Fragments {
    fn new(is_text: bool) -> Self {
        Self { is_text, is_long: false, bytes: Vec::new() }
    }

    /// Takes what can be passed on: a complete message, or a piece of one that is too long.
    fn take_frame(&mut self, is_last: bool) -> Result<Option<Incoming>, Violation> {
        if !self.is_long {
            return is_last.then(|| self.take(is_last).map(Incoming::Message)).transpose();
        }
        let piece = self.take(is_last)?;
        let should_emit = is_last || !piece.is_empty();
        Ok(should_emit.then_some(Incoming::Piece { piece, is_last }))
    }

    /// Takes all bytes, except an incomplete UTF-8 sequence at the end whose rest may still come.
    fn take(&mut self, is_last: bool) -> Result<Message, Violation> {
        let mut bytes = mem::take(&mut self.bytes);
        if self.is_text && !is_last {
            self.bytes = bytes.split_off(end_of_characters(&bytes));
        }
        bytes.shrink_to_fit();
        let bytes = Bytes::from(bytes);
        if self.is_text {
            Message::from_utf8(bytes).map_err(|_| Violation::NotText)
        } else {
            Ok(Message::binary(bytes))
        }
    }
}

/// Returns where the last complete character ends, if the bytes after it may begin another one.
fn end_of_characters(bytes: &[u8]) -> usize {
    match str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => bytes.len(),
    }
}

/// The header of a frame, as far as it has arrived.
#[derive(Debug, Default)]
struct Head {
    bytes: [u8; Self::MAX_BYTES],
    len: usize,
}

impl Head {
    /// Two bytes, up to eight more for the length, and four for the mask.
    const MAX_BYTES: usize = 14;

    /// Takes header bytes from the front of `input`. Returns the description of the payload once the header is
    /// complete.
    fn read(&mut self, input: &mut &[u8]) -> Result<Option<Payload>, Violation> {
        if !self.try_fill(input, 2) {
            return Ok(None);
        }
        let [first, second] = [self.bytes[0], self.bytes[1]];
        check(first, second)?;
        let length_bytes = match second & !MASKED {
            frame::SHORT => 2,
            frame::LONG => 8,
            _ => 0,
        };
        let mask_at = 2 + length_bytes;
        if !self.try_fill(input, mask_at + 4) {
            return Ok(None);
        }
        let fold = |length: u64, byte: &u8| length << 8 | u64::from(*byte);
        let payload_bytes = match length_bytes {
            0 => u64::from(second & !MASKED),
            _ => self.bytes[2..mask_at].iter().fold(0, fold),
        };
        let mask = self.bytes[mask_at..].first_chunk().expect("the mask was read");
        Ok(Some(Payload {
            is_final: first & frame::FINAL != 0,
            opcode: first & OPCODE,
            mask: *mask,
            missing_bytes: usize::try_from(payload_bytes).unwrap_or(usize::MAX),
        }))
    }

    /// Buffers bytes from `input` until the header has `upto`. Returns true once it has that many.
    fn try_fill(&mut self, input: &mut &[u8], upto: usize) -> bool {
        let count = upto.saturating_sub(self.len).min(input.len());
        let (taken, rest) = input.split_at(count);
        self.bytes[self.len..self.len + count].copy_from_slice(taken);
        self.len += count;
        *input = rest;
        self.len >= upto
    }
}

/// Validates the first two bytes of a frame, so that an invalid frame fails as early as possible.
fn check(first: u8, second: u8) -> Result<(), Violation> {
    match first & OPCODE {
        _ if first & RESERVED != 0 => Err(Violation::ReservedBits),
        _ if second & MASKED == 0 => Err(Violation::Unmasked),
        opcode::CONTINUATION..=opcode::BINARY | opcode::CLOSE..=opcode::PONG => Ok(()),
        unknown => Err(Violation::Opcode(unknown)),
    }
}

/// The payload of a frame whose header is decoded.
#[derive(Debug)]
struct Payload {
    is_final: bool,
    opcode: u8,
    /// The masking key, rotated so that its first byte applies to the next payload byte.
    mask: [u8; 4],
    missing_bytes: usize,
}

impl Payload {
    /// Takes the payload's bytes from the front of `input`, and appends them to `bytes` unmasked.
    /// Returns true if the payload is complete.
    ///
    /// The 4-byte mask is then rotated by the number of bytes taken, so that the next call continues where this one
    /// ends.
    fn try_complete(&mut self, input: &mut &[u8], bytes: &mut Vec<u8>) -> bool {
        let (taken, rest) = input.split_at(self.missing_bytes.min(input.len()));
        *input = rest;
        if self.missing_bytes <= MAX_RESERVED_BYTES {
            bytes.reserve_exact(self.missing_bytes);
        }
        let start = bytes.len();
        bytes.extend_from_slice(taken);
        unmask(&mut bytes[start..], self.mask);
        let rotation_bits = 8 * (taken.len() % 4) as u32;
        self.mask = u32::from_be_bytes(self.mask).rotate_left(rotation_bits).to_be_bytes();
        self.missing_bytes -= taken.len();
        self.missing_bytes == 0
    }
}

fn unmask(bytes: &mut [u8], mask: [u8; 4]) {
    let [a, b, c, d] = mask;
    let wide = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
    let (words, rest) = bytes.as_chunks_mut::<8>();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ wide).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(mask.iter().cycle()) {
        *byte ^= key;
    }
}

const RESERVED: u8 = 0x70;
const OPCODE: u8 = 0x0f;
const MASKED: u8 = 0x80;
/// The largest payload for which memory is reserved at once. For a longer one, memory is taken only
/// as it arrives.
const MAX_RESERVED_BYTES: usize = 64 * 1024;

/// A client violated the WebSocket protocol. The connection is unusable. Reconnecting helps only if
/// the client then follows the protocol.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum Violation {
    /// A bit is set that is reserved for extensions, and this node supports none.
    #[error("a reserved bit is set")]
    ReservedBits,
    /// The opcode is unknown.
    #[error("unknown opcode {0}")]
    Opcode(u8),
    /// The frame is not masked. A client must mask all frames.
    #[error("the frame is not masked")]
    Unmasked,
    /// A control frame is split into several frames.
    #[error("a control frame is fragmented")]
    FragmentedControl,
    /// A control frame has more than 125 bytes.
    #[error("a control frame is longer than 125 bytes")]
    LongControl,
    /// A continuation frame came without a message to continue.
    #[error("unexpected continuation frame")]
    NothingToContinue,
    /// A message begins before the last one has ended.
    #[error("a new message began before the last one ended")]
    Unfinished,
    /// A message is longer than the limit.
    #[error("the message is longer than {0} bytes")]
    TooBig(usize),
    /// A text message, or the reason of a close, is not UTF-8.
    #[error("the text is not UTF-8")]
    NotText,
    /// A close frame has a truncated code, or one that must not be sent.
    #[error("the close code is invalid")]
    CloseCode,
}

impl Violation {
    /// Returns the code with which the connection is closed.
    pub(crate) fn code(self) -> u16 {
        match self {
            Self::TooBig(_) => CloseCode::TooLarge.get(),
            Self::NotText => CloseCode::NotText.get(),
            _ => CloseCode::Protocol.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the reader: valid and invalid frames, in whole and in pieces, and a comparison with
    //! tungstenite.

    use std::io::Cursor;

    use tokio_tungstenite::tungstenite::{
        self, WebSocket,
        protocol::{Role, WebSocketConfig},
    };

    use super::*;
    use crate::server::websocket::feed;

    const LIMIT: usize = 1024;
    const MASK: [u8; 4] = [0x12, 0xff, 0x00, 0xa5];

    /// Returns a client's frame whose first byte is `first`.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![first];
        match payload.len() {
            len @ ..=125 => frame.push(MASKED | len as u8),
            len @ ..=0xffff => {
                frame.push(MASKED | frame::SHORT);
                frame.extend((len as u16).to_be_bytes());
            }
            len => {
                frame.push(MASKED | frame::LONG);
                frame.extend((len as u64).to_be_bytes());
            }
        }
        frame.extend(MASK);
        let start = frame.len();
        frame.extend(payload);
        unmask(&mut frame[start..], MASK);
        frame
    }

    fn text(text: &str) -> Incoming {
        Incoming::Message(Message::from(text))
    }

    #[test]
    fn messages_are_read_from_pieces_of_any_size() {
        let long = "\u{e9}".repeat(400);
        let bytes = [
            frame(0x81, b"hello"),
            frame(0x01, &long.as_bytes()[..301]),
            frame(0x89, b"ping"),
            frame(0x00, b""),
            frame(0x8a, &[]),
            frame(0x80, &long.as_bytes()[301..]),
            frame(0x82, &[0xff; 1024]),
            frame(0x81, b""),
            frame(0x88, b"\x03\xe8bye"),
        ]
        .concat();
        let frames = [
            text("hello"),
            Incoming::Ping(Bytes::from_static(b"ping")),
            Incoming::Pong(Bytes::new()),
            text(&long),
            Incoming::Message(Message::binary(vec![0xff; 1024])),
            text(""),
            Incoming::Closed { code: 1000, reason: "bye".into() },
        ];
        for chunk_bytes in [1, 2, 3, 5, 7, 13, 64, 1000, usize::MAX] {
            assert_eq!(feed(&bytes, chunk_bytes, LIMIT), (frames.to_vec(), None), "{chunk_bytes}");
        }
    }

    #[test]
    fn every_violation_is_reported() {
        let mut unmasked = frame(0x81, b"hi");
        unmasked[1] &= !MASKED;
        let half = [frame(0x01, b"a"), frame(0x81, b"b")].concat();
        let many = [frame(0x02, &[0; 1000]), frame(0x00, &[0; 24]), frame(0x80, &[0])].concat();
        let mut endless = vec![0x82, MASKED | frame::LONG];
        endless.extend([0xff; 12]);
        let split = [frame(0x01, b"\xc3"), frame(0x80, b"\x28")].concat();
        let violations = [
            (frame(0xc1, b"hi"), Violation::ReservedBits, 1002),
            (frame(0xa1, b"hi"), Violation::ReservedBits, 1002),
            (frame(0x91, b"hi"), Violation::ReservedBits, 1002),
            (frame(0x83, b"hi"), Violation::Opcode(3), 1002),
            (frame(0x8b, b"hi"), Violation::Opcode(11), 1002),
            (unmasked, Violation::Unmasked, 1002),
            (frame(0x09, b"hi"), Violation::FragmentedControl, 1002),
            (frame(0x89, &[0; 126]), Violation::LongControl, 1002),
            (frame(0x80, b"hi"), Violation::NothingToContinue, 1002),
            (half, Violation::Unfinished, 1002),
            (frame(0x82, &[0; 1025]), Violation::TooBig(LIMIT), 1009),
            (many, Violation::TooBig(LIMIT), 1009),
            (endless, Violation::TooBig(LIMIT), 1009),
            (frame(0x81, b"\xff"), Violation::NotText, 1007),
            (frame(0x81, b"\xed\xa0\x80"), Violation::NotText, 1007),
            (split, Violation::NotText, 1007),
            (frame(0x88, b"\x03"), Violation::CloseCode, 1002),
            (frame(0x88, b"\x03\xed"), Violation::CloseCode, 1002),
            (frame(0x88, b"\x00\x00"), Violation::CloseCode, 1002),
            (frame(0x88, b"\x03\xe8\xff"), Violation::NotText, 1007),
        ];
        for (bytes, violation, code) in violations {
            for chunk_bytes in [1, usize::MAX] {
                assert_eq!(feed(&bytes, chunk_bytes, LIMIT), (vec![], Some(violation)));
            }
            assert_eq!(violation.code(), code, "{violation}");
        }
    }

    /// Reads `bytes` with a reader that passes on messages of more than `limit_bytes` in pieces.
    /// Returns each message, and whether it came as a whole. Checks that exactly the last piece of a
    /// message is marked as the last.
    fn in_pieces(bytes: &[u8], chunk_bytes: usize, limit_bytes: usize) -> Vec<(bool, Message)> {
        let (mut reader, mut messages) = (FrameReader::in_pieces(limit_bytes), Vec::new());
        let mut parts: Vec<Message> = Vec::new();
        for mut chunk in bytes.chunks(chunk_bytes) {
            while let Some(frame) = reader.read(&mut chunk).unwrap() {
                let (piece, is_last) = match frame {
                    Incoming::Message(message) => {
                        messages.push((true, message));
                        continue;
                    }
                    Incoming::Piece { piece, is_last } => (piece, is_last),
                    _ => continue,
                };
                assert!(piece.len() <= limit_bytes + chunk_bytes + 3, "{}", piece.len());
                parts.push(piece);
                if is_last {
                    let all = parts.iter().flat_map(|part| part.as_bytes().to_vec());
                    let all = Bytes::from(all.collect::<Vec<_>>());
                    let is_text = parts.drain(..).all(|part| part.is_text());
                    messages.push((
                        false,
                        match is_text {
                            true => Message::from_utf8(all).unwrap(),
                            false => Message::binary(all),
                        },
                    ));
                }
            }
        }
        assert!(parts.is_empty() && !reader.is_within_message());
        messages
    }

    #[test]
    fn the_pieces_of_a_long_message_add_up_to_it() {
        let long = "a\u{e9}\u{20ac}\u{1f600}".repeat(100);
        let cut = |at| (&long.as_bytes()[..at], &long.as_bytes()[at..]);
        let ((head, tail), whole) = (cut(306), Message::from("whole"));
        let bytes = [
            frame(0x81, long.as_bytes()),
            frame(0x81, b"whole"),
            frame(0x01, head),
            frame(0x89, b"ping"),
            frame(0x00, b""),
            frame(0x80, tail),
            frame(0x01, long.as_bytes()),
            frame(0x80, b""),
            frame(0x82, &[0xff; 600]),
            frame(0x02, &[0xff; 3]),
            frame(0x80, &[0xff; 2]),
        ]
        .concat();
        let text = || (false, Message::from(long.as_str()));
        let expected = [
            text(),
            (true, whole),
            text(),
            text(),
            (false, Message::binary(vec![0xff; 600])),
            (true, Message::binary(vec![0xff; 5])),
        ];
        for chunk_bytes in [1, 2, 3, 5, 7, 64, 1000, bytes.len()] {
            for limit_bytes in [5, 64, 500] {
                let read = in_pieces(&bytes, chunk_bytes, limit_bytes);
                assert_eq!(read, expected, "{chunk_bytes} {limit_bytes}");
            }
        }
    }

    #[test]
    fn utf8_is_validated_across_the_boundary_between_two_pieces() {
        let split = |first: &[u8], second: &[u8]| {
            let bytes = [frame(0x01, first), frame(0x80, second)].concat();
            let (mut reader, mut input) = (FrameReader::in_pieces(0), &bytes[..]);
            loop {
                match reader.read(&mut input) {
                    Ok(Some(Incoming::Piece { is_last: true, .. })) => break Ok(()),
                    Ok(_) => {
                        assert!(!input.is_empty(), "the last piece comes before the input ends")
                    }
                    Err(violation) => break Err(violation),
                }
            }
        };
        assert_eq!(split(b"\xf0\x9f", b"\x98\x80"), Ok(()));
        assert_eq!(split(b"a\xe2\x82", b"\xac"), Ok(()));
        for (first, second) in [
            (&b"\xf0\x9f"[..], &b"\x98"[..]),
            (b"\xf0\x9f", b"a"),
            (b"\xff", b"a"),
            (b"\xed\xa0", b"\x80"),
            (b"a\xc3", b""),
        ] {
            assert_eq!(split(first, second), Err(Violation::NotText), "{first:?} {second:?}");
        }
    }

    #[test]
    fn an_announced_message_takes_no_memory_until_it_arrives() {
        let mut reader = FrameReader::new(usize::MAX);
        let announced = [0x82, MASKED | frame::LONG, 0, 0, 0, 1, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6];
        assert_eq!(reader.read(&mut &announced[..]), Ok(None));
        assert!(reader.message.as_ref().unwrap().bytes.capacity() < 64);
        assert!(reader.is_within_message());
    }

    #[test]
    fn a_reader_keeps_no_memory_after_a_message() {
        let mut reader = FrameReader::new(usize::MAX);
        let payload = vec![7; 100_000];
        let bytes = frame(0x82, &payload);
        let mut frames = bytes.chunks(1500).flat_map(|mut chunk| reader.read(&mut chunk).unwrap());
        assert_eq!(frames.next(), Some(Incoming::Message(Message::binary(payload))));
        drop(frames);
        assert!(reader.message.is_none() && !reader.is_within_message());
    }

    /// Goal: on any frames, the reader finds the same messages as tungstenite, and fails where
    /// tungstenite fails.
    ///
    /// Method: both read random frames of all kinds, some of them damaged. The input ends with a whole
    /// frame, because the two treat an end within a frame differently.
    #[test]
    fn the_reader_agrees_with_tungstenite() {
        for seed in 1..=20_000_u64 {
            let mut dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut roll = |sides: u64| {
                dice ^= dice << 13;
                dice ^= dice >> 7;
                dice ^= dice << 17;
                dice % sides
            };
            let mut bytes = Vec::new();
            for _ in 0..roll(8) + 1 {
                const FIRST: [u8; 12] =
                    [0x81, 0x82, 0x01, 0x02, 0x00, 0x80, 0x89, 0x8a, 0x88, 0x80, 0x00, 0x09];
                let payload = match roll(5) {
                    0 => vec![0xc3],
                    1 => vec![0xa9, b'x'],
                    2 => b"\x03\xe8".to_vec(),
                    3 => vec![b'a'; roll(300) as usize],
                    _ => b"text".to_vec(),
                };
                let first = match roll(40) {
                    0 => roll(256) as u8,
                    _ => FIRST[roll(12) as usize],
                };
                bytes.extend(frame(first, &payload));
            }
            compare(&bytes, roll(20) as usize + 1, seed);
        }
    }

    fn compare(bytes: &[u8], chunk_bytes: usize, seed: u64) {
        const SMALL_LIMIT: usize = 500;
        let config = WebSocketConfig::default()
            .max_message_size(Some(SMALL_LIMIT))
            .max_frame_size(Some(SMALL_LIMIT));
        let mut theirs =
            WebSocket::from_raw_socket(Cursor::new(bytes.to_vec()), Role::Server, Some(config));
        // Tungstenite would write its answers into the input, so it only reads here.
        let mut messages = Vec::new();
        let ended = loop {
            match theirs.read() {
                Ok(tungstenite::Message::Text(text)) => messages.push(Message::from(text.as_str())),
                Ok(tungstenite::Message::Binary(bytes)) => messages.push(Message::binary(bytes)),
                Ok(tungstenite::Message::Close(_)) => break true,
                Ok(_) => {}
                Err(tungstenite::Error::Protocol(
                    tungstenite::error::ProtocolError::ResetWithoutClosingHandshake,
                )) => break false,
                Err(_) => break true,
            }
        };
        let (frames, violation) = feed(bytes, chunk_bytes, SMALL_LIMIT);
        let closed = frames.iter().position(|frame| matches!(frame, Incoming::Closed { .. }));
        let before = &frames[..closed.unwrap_or(frames.len())];
        let ours: Vec<_> = before
            .iter()
            .filter_map(|frame| match frame {
                Incoming::Message(message) => Some(message.clone()),
                _ => None,
            })
            .collect();
        assert_eq!(ours, messages, "seed {seed}");
        if closed.is_some() || violation.is_some() {
            assert!(ended, "seed {seed}: {violation:?}");
        }
    }

    #[test]
    fn garbage_never_panics() {
        let mut dice = 0x1234_5678_9abc_def1_u64;
        for length in 0..3_000 {
            let garbage: Vec<u8> = (0..length % 257)
                .map(|_| {
                    dice = dice.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e);
                    (dice >> 56) as u8
                })
                .collect();
            feed(&garbage, length % 9 + 1, LIMIT);
        }
    }
}
