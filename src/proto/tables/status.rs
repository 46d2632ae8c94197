//! [`Status`]: what each node tells all others about its tables.

#![expect(clippy::exhaustive_structs, reason = "every value is valid")]

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    net::SocketAddr,
};

use serde::{Deserialize, Serialize};

/// How many of its latest starts a directory remembers.
const MAX_TOKENS: usize = 1_024;

/// A node's account of itself.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Status {
    /// `None` while it belongs to no group.
    pub standing: Option<Standing>,
    /// The groups of which it knows that another has replaced them. A node that knows one founds no further group.
    pub ended: BTreeSet<GroupId>,
    /// True if its application has used a table.
    pub wants_group: bool,
    /// False if it keeps its tables only in memory.
    pub has_disk: bool,
    /// True if it is about to shut down.
    pub is_leaving: bool,
    /// The voters that an operator has dismissed on this node.
    pub dismissed: BTreeSet<VoterId>,
}

/// A node's account of its part in a group.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Standing {
    /// The group.
    pub group: Group,
    /// Its name in the group.
    pub voter: VoterId,
    /// Its current start.
    pub start: Start,
    /// The latest logged start of each member, as far as it has applied the log.
    pub starts: BTreeMap<VoterId, LoggedStart>,
    /// The voters, as far as it has the log.
    pub voters: BTreeSet<VoterId>,
    /// True if it is the leader, and a majority has just confirmed that.
    pub leads: bool,
    /// True if the group takes transactions.
    pub is_open: bool,
    /// How many transactions it has applied.
    pub commits: u64,
    /// How many it had applied at its start.
    pub commits_at_start: u64,
    /// When a backup was last restored, in milliseconds since 1970.
    pub restored_at: Option<u64>,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// The last entry of its log.
    pub last_entry: Option<LogPlace>,
}

impl Standing {
    /// Of two groups of one generation, the heavier stays. With a restore, an operator has said which tables are right.
    pub fn weight(&self) -> impl Ord + use<> {
        (self.restored_at, self.commits, self.is_open)
    }

    /// Returns whether the log has this node's current start.
    pub fn is_start_logged(&self) -> bool {
        self.starts.get(&self.voter).is_some_and(|logged| logged.start == self.start)
    }

    /// Returns whether this node knows a start of `voter` that the directory with this lineage has not had.
    pub fn accuses(&self, voter: VoterId, lineage: &Lineage) -> bool {
        self.starts.get(&voter).is_some_and(|logged| !lineage.includes(logged.start))
    }
}

/// The nodes that share one log.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Group {
    /// Its random name.
    pub id: GroupId,
    /// How many recoveries have led to it.
    pub generation: u64,
    /// How many commits its recovery has taken over.
    pub inherited_commits: u64,
    /// The group from which its recovery has taken them.
    pub predecessor: Option<GroupId>,
}

/// The name of a [`Group`].
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct GroupId(pub u64);

/// The random name of a directory in a group. A directory that may have lost anything takes a new one.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct VoterId(pub u64);

impl fmt::Display for VoterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The name of an entry of the log. Of two logs, the one whose last entry has the higher name has all commits of the other.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct LogPlace {
    /// The term of the leader that has logged it.
    pub term: u64,
    /// That leader.
    pub leader: VoterId,
    /// Its place in the log.
    pub index: u64,
}

/// One start of a node on a directory.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Start {
    /// How many starts the directory has had, with this one.
    pub count: u64,
    /// A random number.
    pub token: u64,
}

/// What the log says about the latest start of a member.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct LoggedStart {
    /// The start.
    pub start: Start,
    /// The bits of the node's id.
    pub node: u64,
    /// Where its peers reached it.
    pub address: SocketAddr,
    /// False if it keeps its tables only in memory.
    pub has_disk: bool,
}

/// The latest starts of a directory. A backup or a clone lacks those that the original has had since.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Lineage {
    count: u64,
    tokens: VecDeque<u64>,
}

impl Lineage {
    /// Adds a start.
    pub fn add(&mut self, token: u64) {
        self.count += 1;
        self.tokens.push_front(token);
        self.tokens.truncate(MAX_TOKENS);
    }

    /// Returns the latest start.
    pub fn latest(&self) -> Start {
        Start { count: self.count, token: self.tokens.front().copied().unwrap_or_default() }
    }

    /// Returns whether the directory has had a start. One that is too old to tell counts as its own.
    pub fn includes(&self, start: Start) -> bool {
        let Some(starts_ago) = self.count.checked_sub(start.count) else { return false };
        self.tokens.get(starts_ago as usize).is_none_or(|token| *token == start.token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_lacks_the_later_starts_of_its_original_however_often_it_starts_itself() {
        let mut original = Lineage::default();
        original.add(1);
        let (first, mut backup) = (original.latest(), original.clone());
        original.add(2);

        for token in 3..6 {
            assert!(backup.includes(first) && !backup.includes(original.latest()));
            backup.add(token);
        }
        for token in 0..2 * MAX_TOKENS as u64 {
            original.add(token);
        }
        assert!(original.includes(first));
    }
}
