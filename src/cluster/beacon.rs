//! A beacon: one small datagram by which a node announces itself to its machine or network.
//!
//! Beacons are sealed with a key of the cluster. They begin with a tag of the cluster in clear text, so a
//! node drops the beacons of other clusters before it decrypts anything. A beacon may be a replay: it is
//! only a hint, and the handshake of a connection shows who is really there.
//!
//! ```text
//! "EXO1" | version: 1 | kind: 1 | cluster tag: 8 | nonce: 12 | sealed, bound to the head:
//!     node: 8 | proto min: 2 | proto max: 2 | 4 or 6: 1 | address: 4 or 16 | port: 2
//! ```
//!
//! Numbers are big-endian. A reader ignores what follows the port, so that fields can be added.

mod neighbors;
mod schedule;
mod sockets;
mod task;

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut};
use ring::aead::{Aad, MAX_TAG_LEN, NONCE_LEN, Nonce};
use thiserror::Error;

use super::{
    address::{Interfaces, is_dialable, read_ip},
    credentials::keys::{Keys, TAG_BYTES, random_bytes},
    discovery::DiscoveryHandle,
};
use crate::id::NodeId;

pub(crate) use neighbors::BeaconTap;

/// Starts to send and receive the beacons of `node` on each choice of interfaces, until the node ends.
///
/// With loopback among them, the node also exchanges beacons directly with neighboring ports, through `tap`.
pub(super) fn start(
    node: NodeId,
    keys: &[Keys],
    interfaces: Vec<Interfaces>,
    tap: &BeaconTap,
    discovery: &DiscoveryHandle,
) {
    if interfaces.contains(&Interfaces::Loopback) {
        tap.start(node, keys.to_vec(), discovery.clone());
    }
    for on in interfaces {
        task::start(node, keys.to_vec(), on, discovery.clone());
    }
}

/// The announcement that a node makes of itself.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Beacon {
    /// Why the node sends the beacon.
    pub(crate) kind: Kind,
    /// The id of the sending node.
    pub(crate) node: NodeId,
    /// The address of the node's QUIC endpoint.
    pub(crate) addr: SocketAddr,
    /// The oldest version of the protocol between nodes that the node speaks.
    pub(crate) proto_min: u16,
    /// The newest version that the node speaks.
    pub(crate) proto_max: u16,
}

impl Beacon {
    /// No beacon is longer than this.
    pub(crate) const MAX_BYTES: usize = 512;

    /// Decrypts and reads a datagram.
    ///
    /// Accepts any bytes: an invalid beacon is an error, never a panic.
    pub(crate) fn open(keys: &Keys, datagram: &[u8]) -> Result<Self, BeaconError> {
        if datagram.len() > Self::MAX_BYTES {
            return Err(BeaconError::TooLong);
        }
        let (head, body) = datagram.split_at_checked(HEAD_BYTES).ok_or(BeaconError::Truncated)?;
        let kind = read_head(keys, head)?;
        let (nonce, sealed) = body.split_first_chunk().ok_or(BeaconError::Truncated)?;
        let mut sealed = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = keys.beacon().open_in_place(nonce, Aad::from(head), &mut sealed);
        let opened = opened.map_err(|_| BeaconError::Forged)?;
        Self::read_sealed(kind, opened).ok_or(BeaconError::Malformed)
    }

    /// Returns the sealed beacon. No two are alike, since each has a random nonce.
    pub(crate) fn seal(&self, keys: &Keys) -> Vec<u8> {
        let mut text = Vec::with_capacity(64);
        self.write_sealed(&mut text);
        Self::seal_text(keys, self.kind, text)
    }

    /// Encrypts any plaintext as a beacon, even if it is not a valid beacon body.
    pub(crate) fn seal_text(keys: &Keys, kind: Kind, mut sealed: Vec<u8>) -> Vec<u8> {
        let mut head = [MAGIC, &[VERSION, kind as u8], &keys.tag()].concat();
        let nonce = random_bytes::<NONCE_LEN>();
        keys.beacon()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(&head),
                &mut sealed,
            )
            .expect("a beacon is far below the cipher's limit");
        head.extend_from_slice(&nonce);
        head.append(&mut sealed);
        head
    }

    /// Parses the decrypted body of a beacon. Returns `None` if it is truncated, if peers cannot dial its address, or
    /// if its range of protocol versions is empty.
    fn read_sealed(kind: Kind, mut sealed: &[u8]) -> Option<Self> {
        let node = NodeId::from_bits(sealed.try_get_u64().ok()?);
        let proto_min = sealed.try_get_u16().ok()?;
        let proto_max = sealed.try_get_u16().ok()?;
        let addr = SocketAddr::new(read_ip(&mut sealed)?, sealed.try_get_u16().ok()?);
        let is_valid = is_dialable(addr) && proto_min <= proto_max;
        is_valid.then_some(Self { kind, node, addr, proto_min, proto_max })
    }

    /// Appends the beacon's body to `sealed`, not yet encrypted: the node's id, its protocol versions, and its address,
    /// which starts with the IP version.
    fn write_sealed(&self, sealed: &mut Vec<u8>) {
        sealed.put_u64(self.node.to_bits());
        sealed.put_u16(self.proto_min);
        sealed.put_u16(self.proto_max);
        match self.addr.ip() {
            IpAddr::V4(ip) => {
                sealed.put_u8(4);
                sealed.put_slice(&ip.octets());
            }
            IpAddr::V6(ip) => {
                sealed.put_u8(6);
                sealed.put_slice(&ip.octets());
            }
        }
        sealed.put_u16(self.addr.port());
    }
}

/// Why a node sends a beacon.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    /// The node announces itself, and asks other nodes to answer.
    Query = 1,
    /// The node announces itself, and expects no answer.
    Announce = 2,
    /// The node leaves.
    Bye = 3,
}

/// Reads the unencrypted header, which shows whether the beacon is for this cluster.
fn read_head(keys: &Keys, mut head: &[u8]) -> Result<Kind, BeaconError> {
    if !head.starts_with(MAGIC) {
        return Err(BeaconError::Foreign);
    }
    head.advance(MAGIC.len());
    let version = head.get_u8();
    if version != VERSION {
        return Err(BeaconError::UnknownVersion(version));
    }
    let code = head.get_u8();
    let kind =
        [Kind::Query, Kind::Announce, Kind::Bye].into_iter().find(|&kind| kind as u8 == code);
    let kind = kind.ok_or(BeaconError::UnknownKind(code))?;
    if head == keys.tag() { Ok(kind) } else { Err(BeaconError::OtherCluster) }
}

/// Why a datagram is not a beacon of this cluster. The node drops it, and sends no answer.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum BeaconError {
    #[error("the datagram is longer than any beacon")]
    TooLong,
    #[error("the datagram ends too early")]
    Truncated,
    /// A program other than exosphere sent the datagram.
    #[error("the datagram is not a beacon")]
    Foreign,
    /// A later version of exosphere sent it.
    #[error("the beacon has version {0}, which this node does not know")]
    UnknownVersion(u8),
    /// A later version of exosphere sent it.
    #[error("the beacon has kind {0}, which this node does not know")]
    UnknownKind(u8),
    /// A node of another cluster sent it, which is quite usual.
    #[error("the beacon belongs to another cluster")]
    OtherCluster,
    /// Decryption failed: the sender knows the cluster's tag but not its secret, or the beacon was
    /// damaged.
    #[error("the beacon is not sealed with the key of this cluster")]
    Forged,
    /// The sender knows the secret but does not keep to the format.
    #[error("the contents of the beacon are invalid")]
    Malformed,
}

const MAGIC: &[u8] = b"EXO1";

const VERSION: u8 = 1;

const HEAD_BYTES: usize = MAGIC.len() + 2 + TAG_BYTES;

/// The longest beacon that this version sends: the head, a nonce, the fields with an IPv6 address, a seal.
const _: () = assert!(HEAD_BYTES + NONCE_LEN + 31 + MAX_TAG_LEN <= Beacon::MAX_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::credentials::secret::Secret;

    fn keys(secret: u8, cluster: &str) -> Keys {
        Keys::derive(&Secret::from_bytes(vec![secret; 32]).unwrap(), cluster)
    }

    fn beacon(kind: Kind, addr: &str) -> Beacon {
        let node = NodeId::from_bits(0xab);
        Beacon { kind, node, addr: addr.parse().unwrap(), proto_min: 1, proto_max: 2 }
    }

    /// Seals arbitrary bytes, to imitate a member that violates the format.
    fn sealed(keys: &Keys, body: &[u8]) -> Vec<u8> {
        let mut datagram = beacon(Kind::Query, "127.0.0.1:5701").seal(keys);
        let mut body = body.to_vec();
        let nonce = Nonce::assume_unique_for_key([7; NONCE_LEN]);
        let aad = Aad::from(&datagram[..HEAD_BYTES]);
        keys.beacon().seal_in_place_append_tag(nonce, aad, &mut body).unwrap();
        datagram.truncate(HEAD_BYTES);
        [datagram, vec![7; NONCE_LEN], body].concat()
    }

    #[test]
    fn a_beacon_round_trips_through_encryption() {
        let keys = keys(1, "chat");
        for kind in [Kind::Query, Kind::Announce, Kind::Bye] {
            for addr in ["127.0.0.1:5701", "[2001:db8::1]:65535"] {
                let beacon = beacon(kind, addr);
                let datagram = beacon.seal(&keys);
                assert!(datagram.len() <= Beacon::MAX_BYTES);
                assert_eq!(Beacon::open(&keys, &datagram), Ok(beacon));
                assert_ne!(datagram, beacon.seal(&keys), "the nonce is fresh");
            }
        }
    }

    #[test]
    fn a_beacon_of_another_secret_or_cluster_is_recognized_by_its_tag() {
        let datagram = beacon(Kind::Query, "127.0.0.1:5701").seal(&keys(1, "chat"));
        for other in [keys(2, "chat"), keys(1, "game")] {
            assert_eq!(Beacon::open(&other, &datagram), Err(BeaconError::OtherCluster));
        }
    }

    #[test]
    fn a_damaged_beacon_is_refused() {
        let keys = keys(1, "chat");
        let datagram = beacon(Kind::Query, "127.0.0.1:5701").seal(&keys);
        for at in 0..datagram.len() {
            for bit in 0..8 {
                let mut touched = datagram.clone();
                touched[at] ^= 1 << bit;
                assert!(Beacon::open(&keys, &touched).is_err(), "byte {at}, bit {bit}");
            }
            assert!(Beacon::open(&keys, &datagram[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn each_kind_of_invalid_datagram_has_its_own_error() {
        let keys = keys(1, "chat");
        let datagram = beacon(Kind::Query, "127.0.0.1:5701").seal(&keys);
        let with = |at: usize, byte: u8| {
            let mut datagram = datagram.clone();
            datagram[at] = byte;
            Beacon::open(&keys, &datagram)
        };
        assert_eq!(Beacon::open(&keys, &[0; 513]), Err(BeaconError::TooLong));
        assert_eq!(Beacon::open(&keys, b""), Err(BeaconError::Truncated));
        assert_eq!(with(0, b'e'), Err(BeaconError::Foreign));
        assert_eq!(with(4, 9), Err(BeaconError::UnknownVersion(9)));
        assert_eq!(with(5, 9), Err(BeaconError::UnknownKind(9)));
        assert_eq!(with(5, 2), Err(BeaconError::Forged), "the seal covers the kind");
        let last = datagram.len() - 1;
        assert_eq!(with(last, !datagram[last]), Err(BeaconError::Forged));
    }

    #[test]
    fn a_malformed_beacon_is_refused_even_with_the_right_key() {
        let keys = keys(1, "chat");
        let body = |proto: [u8; 4], family: u8, ip: &[u8], port: [u8; 2]| {
            sealed(&keys, &[&[0; 8], &proto[..], &[family], ip, &port].concat())
        };
        let (proto, port) = ([0, 1, 0, 1], [0x16, 0x45]);
        let good = body(proto, 4, &[127, 0, 0, 1], port);
        assert!(Beacon::open(&keys, &good).is_ok());
        let longer =
            sealed(&keys, &[&[0; 8], &proto[..], &[4, 127, 0, 0, 1], &port, b"x"].concat());
        assert!(Beacon::open(&keys, &longer).is_ok(), "fields may be added");
        for bad in [
            sealed(&keys, b""),
            sealed(&keys, &[0; 8]),
            body(proto, 5, &[127, 0, 0, 1], port),
            body(proto, 6, &[127, 0, 0, 1], port),
            body(proto, 4, &[0, 0, 0, 0], port),
            body(proto, 4, &[239, 1, 1, 1], port),
            body(proto, 4, &[127, 0, 0, 1], [0, 0]),
            body([0, 2, 0, 1], 4, &[127, 0, 0, 1], port),
        ] {
            assert_eq!(Beacon::open(&keys, &bad), Err(BeaconError::Malformed), "{bad:?}");
        }
    }
}
