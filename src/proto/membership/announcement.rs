//! The announcement of a node to all others: its state, protocol, role, tags and address.

use std::{collections::BTreeMap, fmt, net::SocketAddr};

use thiserror::Error;

use super::catalog::Catalog;
#[cfg(feature = "node")]
use crate::proto::Impediment;
use crate::proto::{Impediments, wire::ProtocolRange};

/// A node's state, as it announces it to the others.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum MemberState {
    /// The node serves clients.
    #[default]
    Active,
    /// The node sends its clients to other nodes, accepts no new ones, and then leaves. See
    /// [`Node::drain`](crate::Node::drain).
    Draining,
    /// The node may not serve clients yet: it does not know whether the licence allows another active node, or it
    /// waits until the licence does. See [`Builder::wait_for_seat`](crate::Builder::wait_for_seat).
    Joining,
}

/// Whether a node can use the database of its application.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only nodes gossip"))]
pub(crate) enum DatabaseAccess {
    /// The node has no database, or has a trouble that may pass or concern all nodes.
    #[default]
    Unknown,
    /// The database answers it quickly.
    Near,
    /// The database answers it, but no faster than a node whose work piles up.
    Far,
    /// It has lost the database while a peer had it, and leaves its work to such peers.
    Lost,
}

#[cfg(feature = "node")]
impl DatabaseAccess {
    fn read(name: Option<&str>) -> Self {
        [Self::Near, Self::Far, Self::Lost]
            .into_iter()
            .find(|access| Some(access.name()) == name)
            .unwrap_or_default()
    }

    fn name(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::Near => "near",
            Self::Far => "far",
            Self::Lost => "lost",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Joining => "joining",
        })
    }
}

/// A node's announcement of itself to all others. It is short, because every node receives each
/// change.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Announcement {
    /// The versions of the protocol between nodes that the node speaks.
    pub protocol: ProtocolRange,
    /// The node's state.
    pub state: MemberState,
    /// The node's purpose, as the application names it.
    pub role: Option<String>,
    /// Further names and values that the application gives the node.
    pub tags: BTreeMap<String, String>,
    /// The URL at which clients reach the node, as `scheme://host:port`.
    pub url: Option<String>,
    /// The loopback URL on which the node listens, for clients on its own machine.
    pub(crate) local_url: Option<String>,
    /// The loopback ports of all nodes that it has known. Their pages may outlive them.
    pub(crate) page_ports: Vec<u16>,
    pub(crate) database: DatabaseAccess,
    pub(crate) impediments: Impediments,
    /// Its address, if that is no longer the one by which gossip names it.
    pub(crate) moved_to: Option<SocketAddr>,
    /// The channels of its applications. They never change.
    pub(crate) catalog: Catalog,
}

impl Announcement {
    /// The most tags that a node may have.
    pub const MAX_TAGS: usize = 8;

    /// The longest role, tag name or tag value, in bytes.
    pub const MAX_WORD_BYTES: usize = 48;

    /// The longest URL, in bytes. It must fit into the close reason of a connection.
    pub const MAX_URL_BYTES: usize = 100;

    /// Checks that other nodes will be able to read the announcement.
    ///
    /// # Errors
    ///
    /// [`InvalidAnnouncement`] if they cannot, with the reason.
    pub fn check(&self) -> Result<(), InvalidAnnouncement> {
        if self.tags.len() > Self::MAX_TAGS {
            return Err(InvalidAnnouncement::TooManyTags);
        }
        let words =
            self.role.iter().chain(self.tags.iter().flat_map(|(name, value)| [name, value]));
        for word in words {
            if !is_word(word) {
                return Err(InvalidAnnouncement::Word(word.clone()));
            }
        }
        match &self.url {
            Some(url) if !is_url(url) => Err(InvalidAnnouncement::Url(url.clone())),
            _ => Ok(()),
        }
    }
}

/// Returns whether a role, a tag name or a tag value is valid. These appear in logs and in lists of
/// tags.
fn is_word(word: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:@+".contains(&byte);
    (1..=Announcement::MAX_WORD_BYTES).contains(&word.len()) && word.bytes().all(is_plain)
}

/// Returns whether `url` is a server's base URL, to which clients append a path.
fn is_url(url: &str) -> bool {
    let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
    let is_host = |host: &str| !host.is_empty() && host.bytes().all(is_plain);
    url.len() <= Announcement::MAX_URL_BYTES && host.is_some_and(is_host)
}

/// Why an announcement is invalid.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum InvalidAnnouncement {
    /// There are more tags than a node may have.
    #[error("a node has at most {} tags", Announcement::MAX_TAGS)]
    TooManyTags,
    /// The URL does not name a server.
    #[error("{0:?} is not the URL of a server without a path, such as https://a.example:8443")]
    Url(String),
    /// A role, a tag name or a tag value is empty, too long, or has invalid characters.
    #[error(
        "the role or tag {0:?} is not 1 to {max} letters, digits or any of -_./:@+",
        max = Announcement::MAX_WORD_BYTES
    )]
    Word(String),
}

debug_as_sentence!(InvalidAnnouncement);

#[cfg(feature = "node")]
impl Announcement {
    /// The keys of the gossip entries.
    const PROTOCOL: &str = "proto";
    const STATE: &str = "st";
    const ROLE: &str = "role";
    const TAGS: &str = "tags";
    const URL: &str = "url";
    const LOCAL_URL: &str = "local";
    const PAGE_PORTS: &str = "pages";
    const DATABASE: &str = "db";
    const IMPEDIMENTS: &str = "unable";
    /// Without this entry, a node of 0.2.2 would write this node's record as a member.
    const RECORDS_ITSELF: &str = "member";
    /// The mesh sets this entry by itself, so it is not among the [`entries`](Self::entries).
    pub(crate) const MOVED_TO: &str = "at";

    /// Returns the node's impediments. One of 0.2.2 names none, but three follow from its other entries.
    pub(crate) fn all_impediments(&self) -> Impediments {
        let mut implied = Impediments::NONE;
        implied.set(Impediment::Draining, self.state == MemberState::Draining);
        implied.set(Impediment::NoSeat, self.state == MemberState::Joining);
        implied.set(Impediment::NoDatabase, self.database == DatabaseAccess::Lost);
        implied | self.impediments
    }

    /// Returns the names and values of the gossip entries.
    pub(crate) fn entries(&self) -> Vec<(&'static str, String)> {
        let tags = self.tags.iter().map(|(name, value)| format!("{name}={value}"));
        let mut entries = vec![
            (Self::PROTOCOL, self.protocol.to_string()),
            (Self::STATE, self.state.to_string()),
            (Self::ROLE, self.role.clone().unwrap_or_default()),
            (Self::TAGS, tags.collect::<Vec<_>>().join(" ")),
            (Self::URL, self.url.clone().unwrap_or_default()),
            (Self::LOCAL_URL, self.local_url.clone().unwrap_or_default()),
            (Self::PAGE_PORTS, self.page_ports.iter().map(|port| format!("{port} ")).collect()),
            (Self::DATABASE, self.database.name().to_owned()),
            (Self::IMPEDIMENTS, self.impediments.names()),
            (Self::RECORDS_ITSELF, "1".to_owned()),
        ];
        entries.extend(self.catalog.entries());
        entries
    }

    /// Reads a peer's gossip entries. An invalid entry counts as missing.
    pub(crate) fn read<'a>(entry: impl Fn(&str) -> Option<&'a str>) -> Self {
        let state = match entry(Self::STATE) {
            Some("draining") => MemberState::Draining,
            Some("joining") => MemberState::Joining,
            _ => MemberState::Active,
        };
        let word = |text: &&str| is_word(text);
        let tags = entry(Self::TAGS).unwrap_or_default().split(' ').take(Self::MAX_TAGS);
        let tags = tags.filter_map(|tag| tag.split_once('='));
        let tags = tags.filter(|(name, value)| is_word(name) && is_word(value));
        let ports = entry(Self::PAGE_PORTS).unwrap_or_default().split(' ');
        Self {
            protocol: entry(Self::PROTOCOL).and_then(ProtocolRange::parse).unwrap_or_default(),
            state,
            role: entry(Self::ROLE).filter(word).map(str::to_owned),
            tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            url: entry(Self::URL).filter(|url| is_url(url)).map(str::to_owned),
            local_url: entry(Self::LOCAL_URL).filter(|url| is_url(url)).map(str::to_owned),
            page_ports: ports.filter_map(|port| port.parse().ok()).collect(),
            database: DatabaseAccess::read(entry(Self::DATABASE)),
            impediments: Impediments::read(entry(Self::IMPEDIMENTS).unwrap_or_default()),
            moved_to: entry(Self::MOVED_TO).and_then(|addr| addr.parse().ok()),
            catalog: Catalog::read(entry),
        }
    }
}

#[cfg(all(test, feature = "node"))]
mod tests {
    use super::*;

    fn announcement() -> Announcement {
        let tags = [("zone", "eu-1"), ("rack", "7/b")];
        let tags = tags.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Announcement {
            protocol: ProtocolRange::new(3, 12),
            state: MemberState::Draining,
            role: Some("edge".into()),
            tags: tags.into(),
            url: Some("https://a.example:8443".into()),
            local_url: Some("http://127.0.0.1:8080".into()),
            page_ports: vec![8080, 8081],
            database: DatabaseAccess::Lost,
            impediments: Impediments::read("minority clock"),
            moved_to: None,
            catalog: Catalog::EMPTY,
        }
    }

    #[test]
    fn an_announcement_that_others_cannot_read_is_invalid() {
        let with = |change: fn(&mut Announcement)| {
            let mut announcement = announcement();
            change(&mut announcement);
            announcement.check()
        };
        let many = |announcement: &mut Announcement| {
            announcement.tags = (0..9).map(|tag| (tag.to_string(), "x".to_owned())).collect();
        };
        assert_eq!(with(many), Err(InvalidAnnouncement::TooManyTags));
        let word = with(|announcement| announcement.role = Some("a b".into()));
        assert_eq!(word, Err(InvalidAnnouncement::Word("a b".into())));
        for url in ["a.example", "ftp://a", "http://", "http://a/b", "http://a b", "http://u@a"] {
            let announcement = Announcement { url: Some(url.into()), ..announcement() };
            assert_eq!(announcement.check(), Err(InvalidAnnouncement::Url(url.into())));
        }
    }

    fn read(entries: &[(&str, String)]) -> Announcement {
        let entry = |key: &str| entries.iter().find(|(name, _)| *name == key);
        Announcement::read(|key| entry(key).map(|(_, value)| &**value))
    }

    #[test]
    fn an_announcement_reads_back_as_written() {
        for announced in [announcement(), Announcement::default()] {
            assert_eq!(announced.check(), Ok(()));
            assert_eq!(read(&announced.entries()), announced);
        }
        assert_eq!(read(&[]), Announcement::default());
    }

    #[test]
    fn invalid_entries_are_ignored() {
        let long = "x".repeat(49);
        let announced = [
            (Announcement::PROTOCOL, "2-1".to_owned()),
            (Announcement::STATE, "of a later version".to_owned()),
            (Announcement::ROLE, "two words".to_owned()),
            (Announcement::TAGS, format!("a=b c {long}=1 d=\n e=f= g=h")),
            (Announcement::URL, "https://a.example/path".to_owned()),
        ];
        let read = read(&announced);
        assert_eq!((read.protocol, read.state), (ProtocolRange::OURS, MemberState::Active));
        assert_eq!((read.role, read.url), (None, None));
        assert_eq!(read.tags.into_keys().collect::<Vec<_>>(), ["a", "g"]);
    }

    /// Goal: every valid announcement fits into entries of gossip.
    #[test]
    fn the_longest_announcement_fits_into_gossip() {
        let word = "x".repeat(Announcement::MAX_WORD_BYTES);
        let tags =
            (0..Announcement::MAX_TAGS).map(|tag| (format!("{tag}{}", &word[1..]), word.clone()));
        let longest = Announcement { tags: tags.collect(), ..announcement() };
        assert_eq!(longest.check(), Ok(()));
        assert!(longest.entries().iter().all(|(_, value)| value.len() <= 1024));
    }
}
