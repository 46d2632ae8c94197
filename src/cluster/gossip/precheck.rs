//! Checks each message of gossip before chitchat reads it.
//!
//! chitchat trusts its peers. It inflates what they compressed, however large it becomes, and it asserts that
//! they keep its rules. So this module reads every message first, as chitchat 0.11.2 will. It refuses a
//! message that would make chitchat fail, grow, or believe what others say about this very node.
//!
//! ```text
//! 0xb053: 2 | version 0: 1 | kind: 1 | then, by kind,
//!     0, "syn":     digest | cluster: text
//!     1, "syn-ack": digest | delta
//!     2, "ack":     delta
//! digest: count: 2 | count times (member | heartbeat: 8 | last collected version: 8 | version: 8)
//! delta:  blocks of (1: 1 | length: 2 | one zstd frame) or (2: 1 | length: 2 | bytes), then 0: 1
//!         which together hold operations, each of them
//!     0: 1 | member | last collected version: 8 | versions follow this one: 8
//!     1: 1 | key: text | value: text | version: 8 | set, deleted or expiring: 1
//!     2: 1 | version: 8
//! member: id: text | generation: 8 | 4 or 6: 1 | address: 4 or 16 | port: 2
//! ```
//!
//! # Why chitchat does not fail on an accepted message
//!
//! 1. In a delta, the versions of a member's entries grow, and a bare version (operation 2) stands alone. So
//!    applying a delta never takes a member's version back.
//! 2. No delta is about this node, so only the node itself raises its own version and heartbeat. No number is
//!    near the end of its range, so nothing overflows.
//! 3. Keys and values are short. Members have short names, and are few (see `roster::KnownMembers`). So digests
//!    leave room for deltas, and every entry fits in one.

use std::{borrow::Cow, collections::BTreeSet, net::SocketAddr, ops::Range};

use bytes::Buf;
use thiserror::Error;
use zstd::zstd_safe::{find_frame_compressed_size, get_frame_content_size};

use crate::{
    cluster::address::{is_dialable, read_ip},
    id::NodeId,
};

/// A member, as gossip names it.
pub(super) type Member = (NodeId, SocketAddr);

/// What a digest says about one member.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct DigestEntry {
    pub(super) member: Member,
    pub(super) heartbeat: u64,
    /// Where the entry is in its message.
    pub(super) bytes: Range<usize>,
}

/// Validates the gossip messages that one node receives.
#[derive(Debug)]
pub(super) struct Precheck {
    own: Member,
    cluster: String,
}

impl Precheck {
    /// Returns the validator for the node `own` of `cluster`.
    pub(super) fn new(own: Member, cluster: String) -> Self {
        Self { own, cluster }
    }

    /// Checks a message of the member `from`, and returns its digest. chitchat learns of members only from digests.
    ///
    /// Accepts any bytes: a message that breaks a rule is an error, never a panic.
    pub(super) fn check(&self, from: Member, message: &[u8]) -> Result<Vec<DigestEntry>, Refusal> {
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(Refusal::TooLong);
        }
        if from.0 == self.own.0 {
            return Err(Refusal::Impostor);
        }
        let mut reader = Unparsed(message);
        if reader.u16()? != MAGIC || reader.u8()? != VERSION {
            return Err(Refusal::Malformed);
        }
        let mut digest = Vec::new();
        match reader.u8()? {
            kind::SYN => {
                digest = self.read_digest(from, &mut reader)?;
                if reader.text()? != self.cluster {
                    return Err(Refusal::OtherCluster);
                }
            }
            kind::SYN_ACK => {
                digest = self.read_digest(from, &mut reader)?;
                self.check_delta(&mut reader)?;
            }
            kind::ACK => self.check_delta(&mut reader)?,
            unknown => return Err(Refusal::UnknownKind(unknown)),
        }
        if reader.0.is_empty() { Ok(digest) } else { Err(Refusal::Malformed) }
    }

    /// Reads a digest. It lists how much the sender knows about each member, including itself.
    fn read_digest(
        &self,
        from: Member,
        reader: &mut Unparsed<'_>,
    ) -> Result<Vec<DigestEntry>, Refusal> {
        let end = DIGEST_AT + reader.0.len();
        let mut named_members = BTreeSet::new();
        let mut digest = Vec::new();
        for _ in 0..reader.u16()? {
            let start = end - reader.0.len();
            let member = read_member(reader)?;
            let heartbeat = reader.counter()?;
            for _version in 0..2 {
                reader.counter()?;
            }
            digest.push(DigestEntry { member, heartbeat, bytes: start..end - reader.0.len() });
            let has_other_address = |(node, addr): Member| member.0 == node && member.1 != addr;
            if has_other_address(self.own) || has_other_address(from) {
                return Err(Refusal::Impostor);
            }
            if !named_members.insert(member) {
                return Err(Refusal::Malformed);
            }
        }
        if named_members.contains(&from) { Ok(digest) } else { Err(Refusal::Anonymous) }
    }

    /// Checks a delta, the part of a gossip message that carries changes to members' state.
    ///
    /// Each member may appear once, followed by entries with rising versions or by one bare version. A delta must not
    /// be about this node.
    fn check_delta(&self, reader: &mut Unparsed<'_>) -> Result<(), Refusal> {
        let operations = inflate(reader)?;
        let mut reader = Unparsed(&operations);
        let mut last = PreviousOperation::None;
        let mut seen = BTreeSet::new();
        while !reader.0.is_empty() {
            last = match (reader.u8()?, last) {
                (operation::MEMBER, _) => {
                    let member = read_member(&mut reader)?;
                    if member.0 == self.own.0 {
                        return Err(Refusal::AboutUs);
                    }
                    if !seen.insert(member) {
                        return Err(Refusal::Malformed);
                    }
                    reader.counter()?;
                    reader.counter()?;
                    PreviousOperation::Member
                }
                (operation::ENTRY, PreviousOperation::Member) => {
                    let version_before_first = 0;
                    PreviousOperation::Entry(read_entry(&mut reader, version_before_first)?)
                }
                (operation::ENTRY, PreviousOperation::Entry(version)) => {
                    PreviousOperation::Entry(read_entry(&mut reader, version)?)
                }
                (operation::BARE_VERSION, PreviousOperation::Member) => {
                    reader.counter()?;
                    // After a bare version, the next operation must start another member's section.
                    PreviousOperation::None
                }
                _ => return Err(Refusal::Malformed),
            };
        }
        Ok(())
    }
}

/// Returns a checked message without some entries of its digest, which are in their order.
pub(super) fn without<'a>(message: &'a [u8], entries: &[DigestEntry]) -> Cow<'a, [u8]> {
    if entries.is_empty() {
        return message.into();
    }
    let count = (&message[DIGEST_AT..]).get_u16_le() - entries.len() as u16;
    let mut rest = [&message[..DIGEST_AT], &count.to_le_bytes()].concat();
    let mut from = rest.len();
    for entry in entries {
        rest.extend(&message[from..entry.bytes.start]);
        from = entry.bytes.end;
    }
    rest.extend(&message[from..]);
    rest.into()
}

/// The previous operation of a delta, as far as it matters for the next one.
#[derive(Clone, Copy, Debug)]
enum PreviousOperation {
    None,
    Member,
    Entry(u64),
}

/// Reads the id and the address of a member, and checks that a node can have them.
fn read_member(reader: &mut Unparsed<'_>) -> Result<Member, Refusal> {
    let name = reader.text()?;
    let node: NodeId = name.parse().map_err(|_| Refusal::Malformed)?;
    let generation = reader.u64()?;
    let ip = read_ip(&mut reader.0).ok_or(Refusal::Malformed)?;
    let addr = SocketAddr::new(ip, reader.u16()?);
    // An id must be in canonical form, since chitchat compares the text.
    let is_canonical = name == node.to_string() && generation == GENERATION;
    if is_canonical && is_dialable(addr) { Ok((node, addr)) } else { Err(Refusal::Malformed) }
}

/// Reads one key-value entry of a member's gossip state, and returns its version, which must be above `version`.
fn read_entry(reader: &mut Unparsed<'_>, version: u64) -> Result<u64, Refusal> {
    let key = reader.text()?;
    let value = reader.text()?;
    if key.is_empty() || key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
        return Err(Refusal::Oversized);
    }
    let next = reader.counter()?;
    let status = reader.u8()?;
    // The status byte says whether the entry is set or deleted. chitchat defines the values 0 to 2.
    if next > version && status <= 2 { Ok(next) } else { Err(Refusal::Malformed) }
}

/// Reads the blocks of a gossip delta, and returns their joined, decompressed content. Checks a compressed block's
/// declared size against the limits before it decompresses the block.
fn inflate(reader: &mut Unparsed<'_>) -> Result<Vec<u8>, Refusal> {
    let mut inflated = Vec::new();
    for _ in 0..MAX_BLOCKS {
        match reader.u8()? {
            block::END => return Ok(inflated),
            block::PLAIN => inflated.extend_from_slice(reader.bytes()?),
            block::ZSTD => {
                let frame = reader.bytes()?;
                let room = MAX_INFLATED_BYTES.saturating_sub(inflated.len()).min(MAX_BLOCK_BYTES);
                let length = declared_length(frame).ok_or(Refusal::Malformed)?;
                if length > room {
                    return Err(Refusal::Oversized);
                }
                let block = zstd::bulk::decompress(frame, length);
                inflated.append(&mut block.map_err(|_| Refusal::Malformed)?);
            }
            _ => return Err(Refusal::Malformed),
        }
        if inflated.len() > MAX_INFLATED_BYTES {
            return Err(Refusal::Oversized);
        }
    }
    Err(Refusal::Oversized)
}

/// Returns the inflated length that a block declares, if it is exactly one frame.
fn declared_length(frame: &[u8]) -> Option<usize> {
    let length = get_frame_content_size(frame).ok().flatten()?;
    let whole = find_frame_compressed_size(frame).is_ok_and(|bytes| bytes == frame.len());
    usize::try_from(length).ok().filter(|_| whole)
}

/// Why a message is not passed to chitchat. It is as if the message had never arrived.
///
/// All except [`Busy`](Self::Busy) and [`AboutUs`](Self::AboutUs) are the peer's fault: that member is broken, or was broken into. Sending
/// the message again helps only where a variant says so.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum Refusal {
    #[error("the message is too long for gossip")]
    TooLong,
    #[error("the message is not valid gossip")]
    Malformed,
    #[error("the message has the kind {0}, which this node does not know")]
    UnknownKind(u8),
    #[error("the message belongs to another cluster")]
    OtherCluster,
    #[error("the message does not name its sender")]
    Anonymous,
    #[error("the message claims a wrong address for this node or for its sender")]
    Impostor,
    /// An honest peer sends this if it has learned news of this node since the digest that it answers.
    #[error("the message tries to set this node's own gossip state")]
    AboutUs,
    #[error("the message contains an impossibly large number")]
    Absurd,
    #[error("the message, or a part of it, is too large")]
    Oversized,
    /// The queue of incoming messages is full. A resend can succeed shortly.
    #[error("too many gossip messages are waiting")]
    Busy,
}

/// The longest message of gossip, with some bytes to spare.
pub(crate) const MAX_MESSAGE_BYTES: usize = 65_536;

/// The generation of every member. It never changes, since a node that is started again has another id.
pub(super) const GENERATION: u64 = 0;

const MAGIC: u16 = 45_139;

const VERSION: u8 = 0;

/// Where a digest begins: after the magic, the version and the kind.
const DIGEST_AT: usize = 4;

/// The last message of an exchange in which the other member lacks nothing.
pub(super) const EMPTY_ACK: [u8; 5] =
    [MAGIC.to_le_bytes()[0], MAGIC.to_le_bytes()[1], VERSION, kind::ACK, block::END];

/// The highest heartbeat or version. At a thousand a second, a counter reaches this limit in 34 years.
const MAX_NUMBER: u64 = 1 << 40;

/// How many bytes the blocks of a message may have when they are inflated.
const MAX_INFLATED_BYTES: usize = 1 << 20;

/// How many blocks a message may have. chitchat fills each with 16 KiB before it is compressed.
const MAX_BLOCKS: usize = MAX_INFLATED_BYTES / 16_384 + 1;

/// The room that chitchat has for one inflated block.
const MAX_BLOCK_BYTES: usize = u16::MAX as usize;

/// The longest key. Keys and values are short words.
const MAX_KEY_BYTES: usize = 32;

const MAX_VALUE_BYTES: usize = 1024;

mod kind {
    pub(super) const SYN: u8 = 0;
    pub(super) const SYN_ACK: u8 = 1;
    pub(super) const ACK: u8 = 2;
}

mod operation {
    pub(super) const MEMBER: u8 = 0;
    pub(super) const ENTRY: u8 = 1;
    pub(super) const BARE_VERSION: u8 = 2;
}

mod block {
    pub(super) const END: u8 = 0;
    pub(super) const ZSTD: u8 = 1;
    pub(super) const PLAIN: u8 = 2;
}

/// The rest of a message that is still to be read. Every read checks that enough is left.
#[derive(Debug)]
struct Unparsed<'a>(&'a [u8]);

impl<'a> Unparsed<'a> {
    fn u8(&mut self) -> Result<u8, Refusal> {
        self.0.try_get_u8().map_err(|_| Refusal::Malformed)
    }

    fn u16(&mut self) -> Result<u16, Refusal> {
        self.0.try_get_u16_le().map_err(|_| Refusal::Malformed)
    }

    fn u64(&mut self) -> Result<u64, Refusal> {
        self.0.try_get_u64_le().map_err(|_| Refusal::Malformed)
    }

    /// Reads a heartbeat or version. They count from one, and never get near the limit by counting.
    fn counter(&mut self) -> Result<u64, Refusal> {
        Some(self.u64()?).filter(|&number| number <= MAX_NUMBER).ok_or(Refusal::Absurd)
    }

    fn bytes(&mut self) -> Result<&'a [u8], Refusal> {
        let length = usize::from(self.u16()?);
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(Refusal::Malformed)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn text(&mut self) -> Result<&'a str, Refusal> {
        std::str::from_utf8(self.bytes()?).map_err(|_| Refusal::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::forge::*, *};

    const OWN: u64 = 1;
    const PEER: u64 = 2;

    fn check(message: &[u8]) -> Result<Vec<DigestEntry>, Refusal> {
        let precheck = Precheck::new(member(OWN), "chat".into());
        precheck.check(member(PEER), message)
    }

    fn ack(operations: &[Vec<u8>]) -> Vec<u8> {
        message(kind::ACK, &[plain_delta(&operations.concat())])
    }

    #[test]
    fn messages_of_chitchat_are_accepted() {
        let operations =
            [about(PEER, 0), entry("st", "active", 1), entry("x", "", 7), about(3, 0), bare(5)];
        assert_eq!(check(&ack(&operations)), Ok(Vec::new()));
        assert_eq!(check(&ack(&[])), Ok(Vec::new()));
        let delta = zstd_delta(&operations.concat());
        for (kind, rest) in [(kind::SYN, text("chat")), (kind::SYN_ACK, delta)] {
            let whole = message(kind, &[digest(&[(OWN, 7), (PEER, 8), (3, 9)]), rest.clone()]);
            let mut entries = check(&whole).unwrap();
            let DigestEntry { member: kept, heartbeat, .. } = entries.remove(1);
            assert_eq!((kept, heartbeat), (member(PEER), 8));
            assert_eq!(without(&whole, &entries), message(kind, &[digest(&[(PEER, 8)]), rest]));
        }
    }

    #[test]
    fn a_truncated_or_extended_message_is_refused() {
        let digest = digest(&[(PEER, 9)]);
        let delta = zstd_delta(&[about(PEER, 0), entry("st", "active", 1)].concat());
        let whole = message(kind::SYN_ACK, &[digest, delta]);
        assert!(check(&whole).is_ok());
        for length in 0..whole.len() {
            assert!(check(&whole[..length]).is_err(), "{length} bytes");
        }
        assert_eq!(check(&[whole, vec![0]].concat()), Err(Refusal::Malformed));
        assert_eq!(check(&vec![0; MAX_MESSAGE_BYTES + 1]), Err(Refusal::TooLong));
    }

    #[test]
    fn no_byte_of_a_message_can_make_the_check_panic() {
        let digest = digest(&[(PEER, 9)]);
        let delta = zstd_delta(&[about(PEER, 0), entry("st", "active", 1)].concat());
        let whole = message(kind::SYN_ACK, &[digest, delta]);
        for at in 0..whole.len() {
            for byte in 0..=u8::MAX {
                let mut changed = whole.clone();
                changed[at] = byte;
                let _ = check(&changed);
            }
        }
    }

    #[test]
    fn a_message_of_an_unknown_kind_or_another_cluster_is_refused() {
        let digest = digest(&[(PEER, 9)]);
        assert_eq!(check(&message(3, &[])), Err(Refusal::UnknownKind(3)));
        assert_eq!(check(&message(255, &[])), Err(Refusal::UnknownKind(255)));
        let other = message(kind::SYN, &[digest, text("game")]);
        assert_eq!(check(&other), Err(Refusal::OtherCluster));
    }

    #[test]
    fn a_digest_must_list_its_sender_once_with_the_right_address() {
        let syn = |digest: Vec<u8>| check(&message(kind::SYN, &[digest, text("chat")]));
        assert_eq!(syn(digest(&[])), Err(Refusal::Anonymous));
        assert_eq!(syn(digest(&[(3, 9)])), Err(Refusal::Anonymous));
        assert_eq!(syn(digest(&[(PEER, 9), (PEER, 9)])), Err(Refusal::Malformed));
        for claimed in [OWN, PEER] {
            let entry = [member_at(claimed, "127.0.0.1:9"), [0; 24].to_vec()].concat();
            let digest = [vec![1, 0], entry].concat();
            assert_eq!(syn(digest), Err(Refusal::Impostor));
        }
    }

    #[test]
    fn a_member_needs_a_canonical_id_and_a_dialable_address() {
        let good = (format!("{:016x}", 0xab), 0, "127.0.0.1:1");
        for (name, generation, addr) in [
            ("00000000000000AB".to_owned(), 0, good.2),
            ("ab".to_owned(), 0, good.2),
            (good.0.clone(), 1, good.2),
            (good.0.clone(), 0, "0.0.0.0:1"),
            (good.0.clone(), 0, "239.0.0.1:1"),
            (good.0.clone(), 0, "127.0.0.1:0"),
        ] {
            let member = raw_member(&name, generation, addr);
            let about = [vec![operation::MEMBER], member, [0; 16].to_vec()].concat();
            assert_eq!(check(&ack(&[about])), Err(Refusal::Malformed), "{name} {addr}");
        }
        let about =
            [vec![operation::MEMBER], raw_member(&good.0, 0, good.2), [0; 16].to_vec()].concat();
        assert!(check(&ack(&[about])).is_ok());
    }

    #[test]
    fn a_delta_that_lowers_a_version_is_refused() {
        for operations in [
            vec![about(3, 0), entry("a", "", 5), bare(4)],
            vec![about(3, 0), entry("a", "", 5), bare(6)],
            vec![about(3, 0), bare(4), bare(5)],
            vec![about(3, 0), bare(4), entry("a", "", 5)],
            vec![about(3, 0), entry("a", "", 5), entry("b", "", 5)],
            vec![about(3, 0), entry("a", "", 0)],
            vec![about(3, 0), about(3, 0)],
            vec![entry("a", "", 5)],
            vec![bare(5)],
        ] {
            assert_eq!(check(&ack(&operations)), Err(Refusal::Malformed), "{operations:?}");
        }
    }

    #[test]
    fn an_impossibly_large_number_is_refused() {
        for number in [MAX_NUMBER + 1, u64::MAX] {
            for operations in [
                vec![about(3, number)],
                vec![about(3, 0), bare(number)],
                vec![about(3, 0), entry("a", "", number)],
            ] {
                assert_eq!(check(&ack(&operations)), Err(Refusal::Absurd), "{operations:?}");
            }
            let syn = message(kind::SYN, &[digest(&[(PEER, number)]), text("chat")]);
            assert_eq!(check(&syn), Err(Refusal::Absurd));
        }
    }

    #[test]
    fn empty_keys_and_oversized_entries_are_refused() {
        for (key, value) in [("", ""), (&*"k".repeat(33), ""), ("k", &*"v".repeat(1025))] {
            assert_eq!(check(&ack(&[about(3, 0), entry(key, value, 1)])), Err(Refusal::Oversized));
        }
        let (key, value) = ("k".repeat(32), "v".repeat(1024));
        assert!(check(&ack(&[about(3, 0), entry(&key, &value, 1)])).is_ok());
    }

    #[test]
    fn a_delta_about_this_node_is_refused() {
        assert_eq!(check(&ack(&[about(OWN, 0), bare(5)])), Err(Refusal::AboutUs));
    }

    #[test]
    fn a_block_that_would_inflate_to_too_much_is_refused_before_it_does() {
        let block = zstd_block(&[0; 65_535]);
        let blocks = |count: usize| [block.repeat(count), vec![block::END]].concat();
        assert_eq!(check(&message(kind::ACK, &[blocks(17)])), Err(Refusal::Oversized));
        assert_eq!(check(&message(kind::ACK, &[blocks(2000)])), Err(Refusal::Oversized));
        let empty = [zstd_block(b"").repeat(MAX_BLOCKS), vec![block::END]].concat();
        assert_eq!(check(&message(kind::ACK, &[empty])), Err(Refusal::Oversized));
        let large = [zstd_block(&[0; 65_536]), vec![block::END]].concat();
        assert_eq!(check(&message(kind::ACK, &[large])), Err(Refusal::Oversized));
    }

    #[test]
    fn a_block_must_be_one_frame_that_declares_its_length() {
        let frame = zstd::bulk::compress(b"", 0).unwrap();
        let twice = [framed(&frame.repeat(2)), vec![block::END]].concat();
        assert_eq!(check(&message(kind::ACK, &[twice])), Err(Refusal::Malformed));
        let silent = zstd::stream::encode_all(&b""[..], 0).unwrap();
        if get_frame_content_size(&silent).ok().flatten().is_none() {
            let silent = [framed(&silent), vec![block::END]].concat();
            assert_eq!(check(&message(kind::ACK, &[silent])), Err(Refusal::Malformed));
        }
        let junk = [framed(b"junk"), vec![block::END]].concat();
        assert_eq!(check(&message(kind::ACK, &[junk])), Err(Refusal::Malformed));
    }
}
