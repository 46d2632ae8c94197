//! The frames that nodes send to each other, byte by byte. `proto-notes.md` describes each of them.
//!
//! ```text
//! length: u32   how many bytes follow
//! kind: u8      the kind of frame
//! flags: u8     bit 0: an operation of a journal; bit 1: the payload is text
//! header: u32   how many bytes of MessagePack follow
//! ...           the header: arrays, one after another
//! ...           the payload, which is never copied or decoded on its way
//! ```
//!
//! Numbers are big endian. A later version may append arrays to those that this version knows, and
//! add kinds of frames. This version skips both, so that a cluster can be upgraded one node at a
//! time. An operation's first array is always its origin and its number. So even an operation of an
//! unknown kind is counted, kept and passed on.

#[cfg(any(feature = "client", feature = "node"))]
#[cfg_attr(
    not(all(feature = "client", feature = "node")),
    allow(dead_code, reason = "a client and a node each use their half of what is said")
)]
pub(crate) mod channels;
mod encoded;
mod frame;
mod frequent;
mod hello;
#[cfg(feature = "sim")]
mod later;
#[cfg(any(feature = "client", feature = "live"))]
pub(crate) mod map_event;
pub mod maps;
mod marker;
pub(crate) mod marks;
pub(crate) mod names;
mod part;
#[cfg(any(feature = "client", feature = "node"))]
#[cfg_attr(
    not(all(feature = "client", feature = "node")),
    allow(dead_code, reason = "a client and a node each use their half of the frames")
)]
pub(crate) mod postman;
mod queries;
#[cfg(any(feature = "client", feature = "node"))]
#[cfg_attr(
    not(all(feature = "client", feature = "node")),
    allow(
        dead_code,
        unreachable_pub,
        reason = "a client and a node each use their half of what is said"
    )
)]
pub(crate) mod rows;

use bytes::Bytes;
use serde::Deserialize;
use thiserror::Error;

use crate::proto::{Choice, SessionState};

pub use encoded::Encoded;
pub use frame::Frame;
pub use hello::{Hello, Proof, ProtocolRange, Refusal};
pub use marker::Marker;
pub use part::{AgedRecord, SnapshotPart};
pub use queries::{ClaimAnswer, ClaimQuery};

/// The largest message that can be published, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The largest frame that is accepted from a peer, in bytes: a message and a generous header.
pub const MAX_FRAME_BYTES: usize = MAX_MESSAGE_BYTES + (512 << 10);

/// How many bytes precede the header.
pub(crate) const PREFIX_BYTES: usize = 10;

/// How deep MessagePack may be nested. Valid frames have at most five levels.
const MAX_DEPTH: usize = 16;

mod flag {
    pub(super) const OPERATION: u8 = 1;
    pub(super) const TEXT: u8 = 2;
}

mod kind {
    pub(super) const HELLO: u8 = 1;
    pub(super) const HAVE: u8 = 2;
    pub(super) const REPORT: u8 = 3;
    pub(super) const PULL: u8 = 4;
    pub(super) const GOODBYE: u8 = 5;
    pub(super) const RELEASED: u8 = 6;
    pub(super) const POST: u8 = 7;
    pub(super) const SNAPSHOT_SESSION: u8 = 8;
    pub(super) const SNAPSHOT_MESSAGE: u8 = 9;
    pub(super) const SNAPSHOT_LOST: u8 = 10;
    pub(super) const SNAPSHOT_END: u8 = 11;
    pub(super) const SNAPSHOT_CLOSED: u8 = 12;
    pub(super) const SNAPSHOT_INBOX: u8 = 13;
    pub(super) const SNAPSHOT_PUSH: u8 = 14;
    pub(super) const POSTED: u8 = 15;
    pub(super) const SESSION_CLAIMED: u8 = 16;
    pub(super) const SESSION_READY: u8 = 17;
    pub(super) const SESSION_DETACHED: u8 = 18;
    pub(super) const SESSION_CLOSED: u8 = 19;
    pub(super) const JOINED: u8 = 20;
    pub(super) const LEFT: u8 = 21;
    pub(super) const PUBLISHED: u8 = 22;
    pub(super) const DEPARTED: u8 = 23;
    pub(super) const ACCEPTED: u8 = 24;
    pub(super) const HANDLED: u8 = 25;
    pub(super) const FOLLOWS: u8 = 26;
    pub(super) const WITHDRAWN: u8 = 27;
    pub(super) const RESUMED: u8 = 28;
    pub(super) const TOPIC_CLOSURE: u8 = 29;
    pub(super) const SNAPSHOT_WITHDRAWN: u8 = 32;
    pub(super) const SNAPSHOT_CLOSURE: u8 = 33;
    pub(super) const FLEETING: u8 = 34;
    pub(super) const ATTRIBUTE_SET: u8 = 36;
    pub(super) const RECORD_SET: u8 = 37;
    pub(super) const DISMISSED: u8 = 38;
    pub(super) const NEEDS: u8 = 39;
    pub(super) const CONFIRM: u8 = 40;
    pub(super) const RETIRED: u8 = 41;
    pub(super) const TICK: u8 = 48;
    pub(super) const AWAITS: u8 = 49;
    pub(super) const ANSWERS_QUERIES: u8 = 50;
    pub(super) const CLAIM_QUERY: u8 = 51;
    pub(super) const CLAIM_ANSWER: u8 = 52;
    pub(super) const DETOUR: u8 = 53;
    pub(super) const GRACE_PERIODS: u8 = 54;
    pub(super) const OUTCOMES_CONFIRMED: u8 = 55;
    pub(super) const DONOR: u8 = 56;
    #[cfg(feature = "node")]
    pub(super) const STORE_MARK: u8 = 57;
    pub(super) const SAVED: u8 = 58;
}

/// Splits frames off a stream of bytes, which may arrive in any pieces.
///
/// Returns `None` until a whole frame is there.
///
/// # Errors
///
/// [`WireError::TooLarge`] as soon as the length is known, before any memory is reserved for the frame.
pub fn split_frame(buffer: &mut bytes::BytesMut) -> Result<Option<Bytes>, WireError> {
    let Some(prefix) = buffer.first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*prefix) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(WireError::TooLarge { bytes: length });
    }
    if buffer.len() < 4 + length {
        buffer.reserve((4 + length - buffer.len()).min(64 << 10));
        return Ok(None);
    }
    Ok(Some(buffer.split_to(4 + length).freeze()))
}

/// Reads the arrays of a header, one after another.
struct Header<'a>(rmp_serde::Deserializer<rmp_serde::decode::ReadRefReader<'a, [u8]>>);

impl<'a> Header<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
        deserializer.set_max_depth(MAX_DEPTH);
        Self(deserializer)
    }

    /// Reads the next array.
    fn read<T: Deserialize<'a>>(&mut self) -> Result<T, WireError> {
        T::deserialize(&mut self.0).map_err(|_| WireError::Malformed)
    }

    /// Reads the state of a session, and up to three optional arrays after it: its attributes, the claims of its
    /// signed-in user as JSON, and one byte for each of its topics that encodes the membership's `Choice`.
    fn read_session(&mut self) -> Result<SessionState, WireError> {
        let mut state: SessionState = self.read()?;
        state.attributes = self.read().unwrap_or_default();
        let Some((claims,)) = self.read_optional::<(Option<String>,)>() else { return Ok(state) };
        if let Some((principal, claims)) = state.session.holder.principal.as_mut().zip(claims) {
            principal.set_claims_json(claims);
        }
        let (choices,) = self.read_optional::<(Vec<u8>,)>().unwrap_or_default();
        for ((_, member), bits) in state.memberships.iter_mut().zip(choices) {
            member.choice = Choice::from_bits(bits);
        }
        Ok(state)
    }

    /// Reads an optional header array that not every frame of its kind has. Returns `None` if it is absent.
    fn read_optional<T: Deserialize<'a>>(&mut self) -> Option<T> {
        T::deserialize(&mut self.0).ok()
    }
}

/// Why bytes from a peer are not a frame. They changed nothing. The link is closed, because nothing
/// after them can be trusted.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum WireError {
    /// The header does not fit its kind, or lengths contradict each other.
    #[error("a peer sent a malformed frame")]
    Malformed,
    /// The frame announces more bytes than any frame may have.
    #[error("a peer announced a frame of {bytes} bytes, more than the limit of {MAX_FRAME_BYTES}")]
    TooLarge {
        /// The announced length.
        bytes: usize,
    },
}

debug_as_sentence!(WireError);
