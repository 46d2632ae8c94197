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
mod tests;
