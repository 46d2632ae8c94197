//! The nodes of a cluster, as one of them sees it, and the events of nodes that come and go.

use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc};

use super::announcement::DatabaseAccess;
use crate::{
    id::NodeId,
    proto::{Announcement, Impediments, MemberState, wire::ProtocolRange},
};

/// One node of a cluster. Cheap to clone.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Member {
    /// The node's id, which is new at each start.
    pub id: NodeId,
    /// The address at which its peers reach it.
    pub addr: SocketAddr,
    /// True for the node that made this list.
    pub this: bool,
    /// The node's announcement, once this node has received it.
    announcement: Option<Arc<Announcement>>,
}

/// The announcement that is assumed for a node until its own arrives.
static DEFAULT_ANNOUNCEMENT: Announcement = Announcement {
    protocol: ProtocolRange::OURS,
    state: MemberState::Active,
    role: None,
    tags: BTreeMap::new(),
    url: None,
    local_url: None,
    page_ports: Vec::new(),
    database: DatabaseAccess::Unknown,
    impediments: Impediments::NONE,
    moved_to: None,
    catalog: super::catalog::Catalog::EMPTY,
};

impl Member {
    /// Creates the entry of node `id` at `addr`. `announcement` is `None` until it has arrived.
    pub fn new(id: NodeId, addr: SocketAddr, announcement: Option<Arc<Announcement>>) -> Self {
        Self { id, addr, this: false, announcement }
    }

    /// Returns whether the node's announcement has arrived. That takes some moments after the node
    /// is first seen. Applications see a member only from then on.
    #[cfg(feature = "node")]
    pub(crate) fn has_told(&self) -> bool {
        self.announcement.is_some()
    }

    pub(super) fn announcement(&self) -> &Announcement {
        self.announcement.as_deref().unwrap_or(&DEFAULT_ANNOUNCEMENT)
    }

    /// Returns what keeps the node from working, as far as it announces that.
    #[cfg(feature = "node")]
    pub(crate) fn impediments(&self) -> Impediments {
        self.announcement().all_impediments()
    }

    /// Returns the node's state.
    pub fn state(&self) -> MemberState {
        self.announcement().state
    }

    /// Returns the versions of the protocol between nodes that the node speaks.
    pub fn protocol(&self) -> ProtocolRange {
        self.announcement().protocol
    }

    /// Returns the node's role. See [`Builder::role`](crate::Builder::role).
    pub fn role(&self) -> Option<&str> {
        self.announcement().role.as_deref()
    }

    /// Returns the node's tags. See [`Builder::tag`](crate::Builder::tag).
    pub fn tags(&self) -> &BTreeMap<String, String> {
        &self.announcement().tags
    }

    /// Returns the URL at which clients reach the node. See
    /// [`Builder::public_url`](crate::Builder::public_url).
    pub fn url(&self) -> Option<&str> {
        self.announcement().url.as_deref()
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Member {} {}", self.addr, self.id.short())?;
        if let Some(role) = self.role() {
            write!(f, " {role}")?;
        }
        for (name, value) in self.tags() {
            write!(f, " {name}={value}")?;
        }
        if self.state() != MemberState::Active {
            write!(f, " {}", self.state())?;
        }
        f.write_str(if self.this { " this" } else { "" })
    }
}

/// The live nodes of a cluster, by address.
///
/// Its `Display` form has a line for each node:
///
/// ```text
/// Members [2] {
///   Member 127.0.0.1:5701 0198c9c4 this
///   Member 127.0.0.1:5702 0198c9c9 edge zone=eu-1 draining
/// }
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Roster(Vec<Member>);

impl Roster {
    /// Creates the list of `this` node and the `others`.
    pub fn new(this: Member, others: impl IntoIterator<Item = Member>) -> Self {
        let others = others.into_iter().filter(|other| other.id != this.id);
        let mut members: Vec<_> = others.collect();
        members.push(Member { this: true, ..this });
        members.sort_by_key(|member| (member.addr, member.id));
        Self(members)
    }

    /// Returns the nodes, by address.
    pub fn members(&self) -> &[Member] {
        &self.0
    }

    /// Returns the list for applications: without the nodes whose announcement has yet to arrive. It also lacks all
    /// impediments, whose changes an application could not see.
    pub(crate) fn announced(&self) -> Self {
        let shown = self.0.iter().filter_map(|member| {
            let mut announcement = Arc::clone(member.announcement.as_ref()?);
            if announcement.impediments != Impediments::NONE {
                Arc::make_mut(&mut announcement).impediments = Impediments::NONE;
            }
            Some(Member { announcement: Some(announcement), ..*member })
        });
        Self(shown.collect())
    }

    /// Returns the patterns of the channels that have `part` on a peer whose applications differ from this node's.
    #[cfg(feature = "node")]
    pub(crate) fn patterns_of_other_releases(
        &self,
        part: super::catalog::ChannelPart<'_>,
    ) -> std::collections::BTreeSet<&str> {
        let own = self.0.iter().find(|member| member.this).map(|own| &own.announcement().catalog);
        let catalogs = self.0.iter().map(|member| &member.announcement().catalog);
        let others = catalogs.filter(|catalog| Some(*catalog) != own);
        others.flat_map(|catalog| catalog.patterns_with(part)).collect()
    }

    /// Returns whether another active node is near its database.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn has_peer_near_database(&self) -> bool {
        self.peers_with_database()
            .any(|member| member.announcement().database == DatabaseAccess::Near)
    }

    /// Returns the other active nodes whose database answers them.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn peers_with_database(&self) -> impl Iterator<Item = &Member> {
        let peers =
            self.0.iter().filter(|member| !member.this && member.state() == MemberState::Active);
        peers.filter(|member| {
            matches!(member.announcement().database, DatabaseAccess::Near | DatabaseAccess::Far)
        })
    }

    /// Returns the newest version of the protocol that all nodes speak. While a cluster is upgraded
    /// node by node, that is the old one.
    pub fn protocol(&self) -> u16 {
        self.0.iter().map(|member| member.protocol().max).min().unwrap_or(ProtocolRange::OURS.max)
    }

    /// Returns the node with this id.
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.0.iter().find(|member| member.id == id)
    }
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Members [{}] {{", self.0.len())?;
        for member in &self.0 {
            writeln!(f, "  {member}")?;
        }
        f.write_str("}")
    }
}

/// A membership event of one node, as another node sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// The node has joined.
    Joined(Member),
    /// The node has begun to leave, and sends its clients to others.
    Draining(Member),
    /// The node has left, as it had announced.
    Left(Member),
    /// The node does not answer any more. It may be on the other side of a partition. Then it joins
    /// again later.
    Died(Member),
    /// The node was started again at the same address. The new node has another id and joins at
    /// once.
    Replaced(Member),
    /// Too many events were waiting, so this many were lost.
    /// [`Node::members`](crate::Node::members) has the current list.
    Missed(u64),
}

/// Why a node is gone.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Departure {
    /// The node announced that it leaves.
    Left,
    /// The node does not answer any more.
    Died,
    /// Another node runs at its address.
    Replaced,
}

impl MemberEvent {
    /// Returns what has happened between two rosters. `departure` returns why a node is gone.
    ///
    /// A node joins once its announcement has arrived.
    pub fn between(
        before: &Roster,
        after: &Roster,
        departure: impl Fn(&Member) -> Departure,
    ) -> Vec<Self> {
        let [before, after] = [before, after].map(Roster::announced);
        let gone = before.members().iter().filter(|member| after.get(member.id).is_none());
        let gone = gone.map(|member| {
            let event = match departure(member) {
                Departure::Left => Self::Left,
                Departure::Died => Self::Died,
                Departure::Replaced => Self::Replaced,
            };
            event(member.clone())
        });
        let arrivals_and_drains = after.members().iter().flat_map(|member| {
            let previous = before.get(member.id);
            let joined = previous.is_none().then(|| Self::Joined(member.clone()));
            let was_draining =
                previous.is_some_and(|member| member.state() == MemberState::Draining);
            let began_draining = member.state() == MemberState::Draining && !was_draining;
            joined.into_iter().chain(began_draining.then(|| Self::Draining(member.clone())))
        });
        gone.chain(arrivals_and_drains).collect()
    }
}

impl fmt::Display for MemberEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (member, what) = match self {
            Self::Joined(member) => (member, "joined"),
            Self::Draining(member) => (member, "drains"),
            Self::Left(member) => (member, "left"),
            Self::Died(member) => (member, "died"),
            Self::Replaced(member) => (member, "was replaced"),
            Self::Missed(count) => return write!(f, "{count} member events were missed"),
        };
        write!(f, "Member {} {} {what}", member.addr, member.id.short())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{id::NodeId, proto::Announcement};

    #[test]
    fn a_roster_prints_one_line_for_each_node() {
        let node = |bits: u64, port, announcement| {
            let addr = SocketAddr::from(([127, 0, 0, 1], port));
            Member::new(NodeId::from_bits(bits << 32), addr, Some(Arc::new(announcement)))
        };
        let this = node(0x0198_c9c4, 5701, Announcement::default());
        let tags = BTreeMap::from([("zone".to_owned(), "eu-1".to_owned())]);
        let state = MemberState::Draining;
        let role = Some("edge".into());
        let edge = Announcement { state, role, tags, ..Announcement::default() };
        let roster = Roster::new(this.clone(), [node(0x0198_c9c9, 5702, edge), this]);
        let expected = "Members [2] {\n  Member 127.0.0.1:5701 0198c9c4 this\n  \
                        Member 127.0.0.1:5702 0198c9c9 edge zone=eu-1 draining\n}";
        assert_eq!(roster.to_string(), expected);
    }

    fn member(id: u64, state: MemberState) -> Member {
        let announcement = Announcement { state, ..Announcement::default() };
        let addr = ([127, 0, 0, 1], 5700 + u16::try_from(id).unwrap()).into();
        Member::new(NodeId::from_bits(id), addr, Some(Arc::new(announcement)))
    }

    fn roster(others: &[(u64, MemberState)]) -> Roster {
        let others = others.iter().map(|&(id, state)| member(id, state));
        Roster::new(member(1, MemberState::Active), others)
    }

    fn departure(member: &Member) -> Departure {
        match member.id.to_bits() {
            2 => Departure::Left,
            3 => Departure::Replaced,
            _ => Departure::Died,
        }
    }

    #[test]
    fn each_change_between_two_rosters_is_one_event() {
        use MemberState::{Active, Draining};
        let before = roster(&[(2, Draining), (3, Active), (4, Active), (5, Active), (6, Draining)]);
        let after = roster(&[(5, Draining), (6, Draining), (7, Active), (8, Draining)]);
        let events = MemberEvent::between(&before, &after, departure);
        let expected = [
            MemberEvent::Left(member(2, Draining)),
            MemberEvent::Replaced(member(3, Active)),
            MemberEvent::Died(member(4, Active)),
            MemberEvent::Draining(member(5, Draining)),
            MemberEvent::Joined(member(7, Active)),
            MemberEvent::Joined(member(8, Draining)),
            MemberEvent::Draining(member(8, Draining)),
        ];
        assert_eq!(events, expected);
        assert_eq!(MemberEvent::between(&after, &after, departure), []);
        assert_eq!(events[0].to_string(), "Member 127.0.0.1:5702 00000000 left");
    }
}
