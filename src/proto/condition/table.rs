//! The table of what keeps a node from doing what: each [`Impediment`] blocks some [`Act`]s.
//!
//! An impediment may also make a node *yield* an act. The node then does it only if no better node does.

use std::{fmt, ops::BitOr};

/// A reason why a node must not do all that a node does.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Impediment {
    /// It hands its journal over, and then ends.
    Leaving,
    /// It is about to shut down, and has a peer that can run its pushes.
    Stopping,
    /// It shuts down.
    Closing,
    /// It takes no new clients, because it drains or shuts down.
    Draining,
    /// It has not found its cluster yet, or as many nodes as that must have at first.
    Searching,
    /// It lacks what its first peers had.
    Starting,
    /// It sees no majority of the members.
    Minority,
    /// It sees fewer nodes than the application wants to keep.
    TooFew,
    /// It has no licensed seat.
    NoSeat,
    /// It has returned to the cluster, and a peer that serves is far ahead of it.
    Behind,
    /// Its peers have the database, and it does not.
    NoDatabase,
    /// Its store has failed or is damaged.
    NoStore,
    /// Its tables have yet to catch up or to get their vote, or their disk has failed.
    NoTables,
    /// It has fewer peers than [`Durability::Strict`](crate::Durability::Strict) demands.
    NoCopies,
    /// Its peers remember too many nodes, and ignore its operations.
    Ignored,
    /// It stood still or was stopped, and lacks what its peers did meanwhile.
    Returning,
    /// It stood still or was stopped, and its peers have not answered since.
    Waking,
    /// It has loaded a store or has worked alone, and waits a moment for what peers know.
    Unheard,
    /// It has a new link or has just stood still, so a peer may have had any of its sessions.
    InDoubt,
    /// It merges a snapshot.
    Restoring,
    /// A store may be older than the cluster, because members are unaccounted for.
    OldStore,
    /// It sees no majority of the members, and may go on all the same.
    Outnumbered,
    /// Its clock differs from those of most nodes.
    WrongClock,
}

/// Something that a node does.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Act {
    /// Pass health checks.
    Ready,
    /// Take new clients. This only says whether the node drains.
    Stay,
    /// Let a request through the gate.
    Admit,
    /// Keep its clients. Otherwise it sends them elsewhere.
    Serve,
    /// Take the messages of a backend.
    Post,
    /// Acknowledge pushes. Otherwise their clients must reconnect.
    Acknowledge,
    /// Accept a new push, or run a call that no node stores. Otherwise that waits.
    Accept,
    /// Begin a push for a handler.
    Run,
    /// Begin a request about channels.
    Request,
    /// Run a session's pushes, or end it, without asking the peers about that session.
    Trust,
    /// Answer from its maps and streams, and so also write to a map.
    Read,
    /// Take a message, a timer or a write from the application.
    Write,
    /// Begin anything that must go into its journal.
    Record,
    /// Request a job or an exclusive subscription.
    TakeJob,
    /// Keep one. Otherwise it gives the lease up.
    KeepJob,
    /// Let one go on. Otherwise it is suspended.
    RunJob,
    /// Give an exclusive subscription a further message.
    Consume,
    /// Publish a scheduled message.
    Fire,
    /// Take over the sessions of other nodes.
    Adopt,
    /// Keep the open pushes of clients that have left.
    Own,
    /// Let sessions expire.
    Expire,
    /// Take a licensed seat. It keeps one that it has.
    TakeSeat,
}

/// What a node may not do while it sees too few members.
const WITHOUT_MAJORITY: &[Act] = {
    use Act::*;
    &[
        Ready,
        Admit,
        Serve,
        Post,
        Acknowledge,
        Run,
        Request,
        Read,
        Write,
        TakeJob,
        KeepJob,
        Fire,
        Adopt,
        Expire,
        TakeSeat,
    ]
};

/// What a node may not do while its store does not work. It still has all data, and its seat.
const WITHOUT_STORE: &[Act] = {
    use Act::*;
    &[
        Ready,
        Admit,
        Serve,
        Post,
        Acknowledge,
        Run,
        Request,
        Write,
        TakeJob,
        KeepJob,
        Fire,
        Adopt,
        Expire,
    ]
};

/// What an impediment does to the acts of its node.
#[derive(Clone, Copy, Debug)]
struct Row {
    blocks: &'static [Act],
    yields: &'static [Act],
}

impl Impediment {
    /// All impediments. Of several that block an act, the first is the reason.
    pub const ALL: [Self; 23] = [
        Self::Leaving,
        Self::Stopping,
        Self::Closing,
        Self::Draining,
        Self::Searching,
        Self::Starting,
        Self::Minority,
        Self::TooFew,
        Self::NoSeat,
        Self::Behind,
        Self::NoDatabase,
        Self::NoStore,
        Self::NoTables,
        Self::NoCopies,
        Self::Ignored,
        Self::Returning,
        Self::Waking,
        Self::Unheard,
        Self::InDoubt,
        Self::Restoring,
        Self::OldStore,
        Self::Outnumbered,
        Self::WrongClock,
    ];

    /// Returns the acts that a node with this impediment must not do.
    pub fn blocks(self) -> &'static [Act] {
        self.row().blocks
    }

    /// Returns the acts that a node with this impediment leaves to better nodes.
    pub fn yields(self) -> &'static [Act] {
        self.row().yields
    }

    fn row(self) -> Row {
        use Act::*;
        let blocks = |blocks| Row { blocks, yields: &[] };
        match self {
            Self::Leaving => blocks(&[
                Ready, Stay, Accept, Run, Request, Write, Record, TakeJob, Consume, Fire, Adopt,
            ]),
            Self::Stopping => Row { blocks: &[Run], yields: &[Adopt] },
            Self::Closing => blocks(&[Consume]),
            Self::Draining => Row { blocks: &[Ready, Stay], yields: &[TakeJob, Adopt] },
            Self::Searching => blocks(&[Ready, Admit, Post, Read, TakeJob, Fire, Adopt, Expire]),
            Self::Starting => {
                blocks(&[Ready, Admit, Post, Trust, Read, TakeJob, RunJob, Fire, Adopt])
            }
            Self::NoSeat => Row {
                blocks: &[Ready, Admit, Serve, Post, TakeJob, KeepJob, Fire, Adopt],
                yields: &[Own],
            },
            Self::Minority | Self::TooFew => blocks(WITHOUT_MAJORITY),
            Self::Behind => Row {
                blocks: &[Ready, Admit, Serve, Post, Read, Expire],
                yields: &[TakeJob, Fire, Adopt],
            },
            Self::NoDatabase => Row {
                blocks: &[Ready, Admit, Serve, Post],
                yields: &[TakeJob, KeepJob, Adopt, Own],
            },
            Self::NoStore => Row { blocks: WITHOUT_STORE, yields: &[Own] },
            Self::NoTables => blocks(&[Ready]),
            Self::NoCopies => blocks(&[Ready, Post, Acknowledge]),
            Self::Ignored => Row { blocks: &[Ready, Post], yields: &[TakeJob, Fire, Adopt] },
            Self::Returning => blocks(&[Ready, Trust, Read, TakeJob, RunJob, Fire, Adopt]),
            Self::Waking => blocks(&[Accept, Trust, Read, TakeJob, RunJob, Fire]),
            Self::Unheard => blocks(&[Trust, TakeJob, RunJob, Fire]),
            Self::InDoubt => blocks(&[Trust]),
            Self::Restoring => blocks(&[TakeJob, Fire, Adopt]),
            Self::OldStore => blocks(&[TakeJob, Fire]),
            Self::Outnumbered => blocks(&[Expire]),
            Self::WrongClock => Row { blocks: &[], yields: &[TakeJob, KeepJob, Fire] },
        }
    }

    /// Returns its name in gossip, if other nodes must know of it. The others pass too quickly, or concern all nodes.
    fn announced_as(self) -> Option<&'static str> {
        match self {
            Self::Leaving => Some("leaving"),
            Self::Draining => Some("draining"),
            Self::Searching => Some("searching"),
            Self::Starting => Some("starting"),
            Self::NoSeat => Some("seat"),
            Self::Minority => Some("minority"),
            Self::TooFew => Some("minimum"),
            Self::Behind => Some("behind"),
            Self::NoDatabase => Some("database"),
            Self::NoStore => Some("store"),
            Self::Ignored => Some("ignored"),
            Self::Returning => Some("returning"),
            Self::WrongClock => Some("clock"),
            Self::Stopping
            | Self::Closing
            | Self::NoTables
            | Self::NoCopies
            | Self::Waking
            | Self::Unheard
            | Self::InDoubt
            | Self::Restoring
            | Self::OldStore
            | Self::Outnumbered => None,
        }
    }
}

impl fmt::Display for Impediment {
    /// Writes the reason for a health check. Anybody can read that.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leaving | Self::Stopping | Self::Closing | Self::Draining => {
                "this node accepts no new clients"
            }
            Self::Searching => "this node is looking for the other nodes",
            Self::Starting | Self::Unheard | Self::InDoubt | Self::Restoring => {
                "this node is catching up with the cluster"
            }
            Self::NoSeat => "this node has no licensed seat",
            Self::Minority | Self::Outnumbered => "this node sees no majority of its cluster",
            Self::TooFew => "this node sees fewer nodes than `min_nodes`",
            Self::Behind => "this node was cut off, and is catching up with the cluster",
            Self::NoDatabase => {
                "other nodes reach the database, and this one cannot, or only slowly"
            }
            Self::NoStore => "this node cannot write to its store",
            Self::NoTables => "this node is catching up with the tables, or cannot store them",
            Self::NoCopies => "this node has too few peers for its durability",
            Self::Ignored => "the other nodes ignore this one: see their warning `origins`",
            Self::Returning | Self::Waking => {
                "this node stood still, and is catching up with the cluster"
            }
            Self::OldStore => "this node waits for the members of its store",
            Self::WrongClock => "this node's clock differs from the others",
        })
    }
}

/// A set of impediments.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub struct Impediments(u32);

impl Impediments {
    /// The set of a node that may do everything.
    pub const NONE: Self = Self(0);

    /// Adds an impediment if it `holds`, and otherwise removes it.
    pub fn set(&mut self, impediment: Impediment, holds: bool) {
        let bit = 1 << impediment as u32;
        self.0 = if holds { self.0 | bit } else { self.0 & !bit };
    }

    /// Returns the set without this impediment.
    #[must_use]
    pub fn without(mut self, impediment: Impediment) -> Self {
        self.set(impediment, false);
        self
    }

    /// Returns whether the set has this impediment.
    pub fn contains(self, impediment: Impediment) -> bool {
        self.0 & (1 << impediment as u32) != 0
    }

    /// Returns why a node must not do an act, or `None` if it may.
    #[inline]
    pub fn blocker(self, act: Act) -> Option<Impediment> {
        if self == Self::NONE {
            return None;
        }
        self.iter().find(|impediment| impediment.blocks().contains(&act))
    }

    /// Returns whether a node may do an act.
    #[inline]
    pub fn allows(self, act: Act) -> bool {
        self.blocker(act).is_none()
    }

    /// Returns whether a node leaves an act to better ones.
    pub fn yields(self, act: Act) -> bool {
        self.iter().any(|impediment| impediment.yields().contains(&act))
    }

    /// Returns those that other nodes must know of.
    #[must_use]
    pub fn announced(self) -> Self {
        self.iter().filter(|impediment| impediment.announced_as().is_some()).collect()
    }

    /// Returns the impediments, the most important first.
    pub fn iter(self) -> impl Iterator<Item = Impediment> {
        let possible: &[_] = if self == Self::NONE { &[] } else { &Impediment::ALL };
        possible.iter().copied().filter(move |&impediment| self.contains(impediment))
    }
}

#[cfg(feature = "node")]
impl Impediments {
    /// Reads the names in an entry of gossip. It ignores those of later versions.
    pub(crate) fn read(names: &str) -> Self {
        let is_named = |name| names.split(' ').any(|named| named == name);
        let all = Impediment::ALL.into_iter();
        all.filter(|impediment| impediment.announced_as().is_some_and(is_named)).collect()
    }

    pub(crate) fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// Returns the text of the entry in gossip.
    pub(crate) fn names(self) -> String {
        Vec::from_iter(self.iter().filter_map(Impediment::announced_as)).join(" ")
    }

    pub(crate) fn to_bits(self) -> u32 {
        self.0
    }
}

impl BitOr for Impediments {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl FromIterator<Impediment> for Impediments {
    fn from_iter<I: IntoIterator<Item = Impediment>>(impediments: I) -> Self {
        Self(impediments.into_iter().fold(0, |bits, impediment| bits | 1 << impediment as u32))
    }
}

impl fmt::Debug for Impediments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_architecture_page_shows_the_table() {
        let page = include_str!("../../../docs/internals/architecture.md");
        let list =
            |acts: &[Act]| Vec::from_iter(acts.iter().map(|act| format!("{act:?}"))).join(", ");
        for impediment in Impediment::ALL {
            let start = format!("| `{impediment:?}` |");
            let row = page.lines().find(|line| line.starts_with(&start)).expect(&start);
            let cells = Vec::from_iter(row.split('|').map(str::trim));
            assert_eq!(cells[3..5], [list(impediment.blocks()), list(impediment.yields())]);
        }
    }

    #[test]
    fn each_row_is_consistent() {
        use Act::*;
        let implications = [
            (Serve, Admit),
            (Admit, Ready),
            (Stay, Ready),
            (Post, Ready),
            (Acknowledge, Ready),
            (Write, Run),
            (Write, Fire),
            (Record, Write),
            (KeepJob, TakeJob),
            (RunJob, TakeJob),
        ];
        for (at, impediment) in Impediment::ALL.into_iter().enumerate() {
            assert_eq!(impediment as usize, at);
            let node = Impediments::from_iter([impediment]);
            for (blocked, also) in implications {
                assert!(node.allows(blocked) || !node.allows(also), "{impediment:?} {blocked:?}");
            }
            assert!(impediment.yields().iter().all(|&act| node.allows(act)), "{impediment:?}");
            let lacks_data = !node.allows(Read);
            let takes_job = node.allows(TakeJob) && !node.yields(TakeJob);
            assert!(!(lacks_data && takes_job), "{impediment:?}");
        }
    }

    #[cfg(feature = "node")]
    #[test]
    fn announced_impediments_read_back_as_written() {
        let all = Impediments::from_iter(Impediment::ALL);
        assert_eq!(Impediments::read(&format!("{} later", all.names())), all.announced());
        assert_eq!(Impediments::read(""), Impediments::NONE);
    }
}
