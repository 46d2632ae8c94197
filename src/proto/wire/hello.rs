//! The hello frame, which opens a link, and the rules by which two nodes accept each other.

use std::{fmt, net::SocketAddr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;

use crate::{id::NodeId, proto::Position};

/// The versions of the protocol that a node speaks. Both ends are included.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ProtocolRange {
    /// The oldest version.
    pub min: u16,
    /// The newest version.
    pub max: u16,
}

impl ProtocolRange {
    /// The range that this version of the library speaks.
    pub const OURS: Self = Self { min: 1, max: 1 };

    /// Creates the range from `min` to `max`.
    pub const fn new(min: u16, max: u16) -> Self {
        Self { min, max }
    }

    /// Parses `min-max`.
    pub fn parse(text: &str) -> Option<Self> {
        let (min, max) = text.split_once('-')?;
        let range = Self { min: min.parse().ok()?, max: max.parse().ok()? };
        (range.min <= range.max).then_some(range)
    }

    /// Returns the newest version that both nodes speak.
    ///
    /// # Errors
    ///
    /// [`Refusal::Version`] if there is none.
    pub fn agree(self, other: Self) -> Result<u16, Refusal> {
        let version = self.max.min(other.max);
        if version >= self.min.max(other.min) {
            Ok(version)
        } else {
            Err(Refusal::Version { ours: self, theirs: other })
        }
    }
}

impl fmt::Display for ProtocolRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.min, self.max)
    }
}

impl Default for ProtocolRange {
    fn default() -> Self {
        Self::OURS
    }
}

/// The first frame on a link, both ways.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Hello {
    /// The versions that the sender speaks.
    pub protocol: ProtocolRange,
    /// The sender's cluster.
    pub cluster: String,
    /// The sender. The proof must come from the same node.
    pub node: NodeId,
    /// The address at which peers reach the sender.
    pub addr: SocketAddr,
    /// The operations that the sender has stored.
    pub have: Position,
    /// The proof of the sender's identity.
    pub proof: Proof,
    /// Which additions to the protocol the sender knows. The frame has it in an array of its own.
    #[serde(skip)]
    pub revision: u16,
    /// The database of the sender's application, if it names one. The frame has it in a third array.
    #[serde(skip)]
    pub database: Option<String>,
}

impl Hello {
    /// The revision of this version, and of 0.2.2. A peer with a lower one is refused.
    const REVISION: u16 = 2;

    /// Creates the first frame that `node` sends on a link. `have` says which operations it has, and `proof` proves its
    /// identity on this connection.
    pub fn new(
        cluster: &str,
        node: NodeId,
        addr: SocketAddr,
        have: Position,
        proof: Proof,
    ) -> Self {
        let cluster = cluster.to_owned();
        let revision = Self::REVISION;
        Self {
            protocol: ProtocolRange::OURS,
            cluster,
            node,
            addr,
            have,
            proof,
            revision,
            database: None,
        }
    }

    /// Returns the same hello with these protocol versions.
    #[must_use]
    pub fn speaking(self, protocol: ProtocolRange) -> Self {
        Self { protocol, ..self }
    }

    /// Checks whether this node may talk to the sender of `theirs`, and returns the version to speak.
    /// `proven` is the node that made the proof in `theirs`, if the proof is valid on this connection.
    ///
    /// # Errors
    ///
    /// [`Refusal`] gives the reason. The caller must close the link with [`Refusal::code`].
    pub fn meet(&self, theirs: &Self, proven: Option<NodeId>) -> Result<u16, Refusal> {
        if theirs.cluster != self.cluster {
            return Err(Refusal::Cluster { theirs: theirs.cluster.clone() });
        }
        if proven != Some(theirs.node) {
            return Err(Refusal::Identity { claimed: theirs.node });
        }
        if theirs.node == self.node {
            return Err(Refusal::Oneself);
        }
        if theirs.is_outdated() {
            return Err(Refusal::Outdated);
        }
        if self.database.is_some() && theirs.database.is_some() && self.database != theirs.database
        {
            return Err(Refusal::Database);
        }
        self.protocol.agree(theirs.protocol)
    }

    /// Returns whether the sender is older than 0.2.2.
    pub(crate) fn is_outdated(&self) -> bool {
        self.revision < Self::REVISION
    }
}

/// Why a link is refused. Nothing from the peer was applied.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum Refusal {
    /// The peer belongs to another cluster. Trying again does not help.
    #[error("the peer belongs to the cluster {theirs:?}, not to this node's cluster")]
    Cluster {
        /// The peer's cluster.
        theirs: String,
    },
    /// The peer's application uses another database. Trying again does not help.
    #[error("{}", Self::OTHER_DATABASE)]
    Database,
    /// The peer does not prove its identity.
    #[error("the peer claims to be node {claimed}, but does not prove it")]
    Identity {
        /// The node that the peer claims to be.
        claimed: NodeId,
    },
    /// The peer is this node itself: it dialed its own address.
    #[error("the peer is this node itself: it dialed its own address")]
    Oneself,
    /// The peer is older than 0.2.2. Upgrading it helps.
    #[error("{}", Self::OUTDATED)]
    Outdated,
    /// The nodes have no protocol version in common. Upgrading the older node helps.
    #[error("the peer speaks versions {}-{} of the protocol, this node {}-{}",
        theirs.min, theirs.max, ours.min, ours.max)]
    Version {
        /// The versions that this node speaks.
        ours: ProtocolRange,
        /// The versions that the peer speaks.
        theirs: ProtocolRange,
    },
}

debug_as_sentence!(Refusal);

impl Refusal {
    /// Says why a peer that is older than 0.2.2 is refused, and what to do.
    pub(crate) const OUTDATED: &str = "a node of the cluster is older than exosphere 0.2.2: upgrade all \
        nodes to 0.2.2 first, or stop them all and start this version on their stores";

    /// Says why a peer with another database is refused, and what to do.
    pub(crate) const OTHER_DATABASE: &str = "a node with this cluster name uses another database: give each \
        program its own cluster name, or all nodes one database";

    /// Returns the code with which the connection must be closed.
    pub fn code(&self) -> u32 {
        match self {
            Self::Outdated | Self::Version { .. } => 0x20,
            Self::Cluster { .. } => 0x21,
            Self::Identity { .. } => 0x22,
            Self::Oneself => 0x23,
            Self::Database => 0x28,
        }
    }
}

/// A node's public key and its signature: 32 and 64 bytes.
///
/// This module treats them as bytes. The owner of the connection checks them.
#[derive(Clone, Copy, Eq, PartialEq)]
pub struct Proof([u8; Self::BYTES]);

impl Proof {
    /// The length of a proof, in bytes.
    pub const BYTES: usize = Self::KEY_BYTES + 64;

    const KEY_BYTES: usize = 32;

    /// Creates a proof from its bytes.
    pub const fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the public key.
    pub fn key(&self) -> &[u8] {
        &self.0[..Self::KEY_BYTES]
    }

    /// Returns the signature.
    pub fn signature(&self) -> &[u8] {
        &self.0[Self::KEY_BYTES..]
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof(")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str(")")
    }
}

impl Serialize for Proof {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Proof {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Proof;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{} bytes", Proof::BYTES)
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Proof, E> {
                let bytes = bytes.try_into().map_err(|_| E::invalid_length(bytes.len(), &self))?;
                Ok(Proof(bytes))
            }
        }
        deserializer.deserialize_bytes(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_speak_the_newest_version_that_both_know() {
        let range = ProtocolRange::new;
        assert_eq!(range(1, 3).agree(range(2, 5)), Ok(3));
        assert_eq!(range(2, 5).agree(range(1, 2)), Ok(2));
        assert!(range(3, 5).agree(range(1, 2)).is_err());
    }

    #[test]
    fn a_peer_with_a_wrong_cluster_identity_or_version_is_refused() {
        let (me, other) = (NodeId::from_bits(1), NodeId::from_bits(2));
        let addr = SocketAddr::from(([127, 0, 0, 1], 5701));
        let proof = Proof::from_bytes([7; Proof::BYTES]);
        let hello = |cluster, node| Hello::new(cluster, node, addr, Position::new(), proof);
        let mine = hello("chat", me);
        let proven = Some(other);
        assert_eq!(mine.meet(&hello("chat", other), proven), Ok(1));
        assert!(matches!(mine.meet(&hello("x", other), proven), Err(Refusal::Cluster { .. })));
        for proven in [None, Some(me)] {
            let claimed = mine.meet(&hello("chat", other), proven);
            assert_eq!(claimed, Err(Refusal::Identity { claimed: other }));
        }
        assert_eq!(mine.meet(&hello("chat", me), Some(me)), Err(Refusal::Oneself));
        for revision in [0, 1] {
            let older = Hello { revision, ..hello("chat", other) };
            assert_eq!(mine.meet(&older, proven), Err(Refusal::Outdated));
        }
        assert_eq!(mine.meet(&Hello { revision: 3, ..hello("chat", other) }, proven), Ok(1));
        let using =
            |database: &str, node| Hello { database: Some(database.into()), ..hello("chat", node) };
        assert_eq!(using("a", me).meet(&using("b", other), proven), Err(Refusal::Database));
        assert_eq!(using("a", me).meet(&using("a", other), proven), Ok(1));
        assert_eq!(using("a", me).meet(&hello("chat", other), proven), Ok(1));
        assert_eq!(mine.meet(&using("b", other), proven), Ok(1));
        let mut newer = hello("chat", other);
        newer.protocol = ProtocolRange::new(2, 9);
        assert!(matches!(mine.meet(&newer, proven), Err(Refusal::Version { .. })));
    }
}
