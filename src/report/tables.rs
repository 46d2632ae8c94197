//! The reports on tables: who votes, and what a recovery would do.

use serde::{Deserialize, Serialize};

/// The tables of a cluster, as one node sees them.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct TablesReport {
    /// Why no transaction can begin on this node, if that is so.
    pub obstacle: Option<String>,
    /// How many recoveries the tables have had.
    pub generation: u64,
    /// How many transactions have changed something.
    pub commits: u64,
    /// The number of tables that have entries.
    pub tables: usize,
    /// The number of their entries.
    pub keys: usize,
    /// What they count against `total_table_bytes`.
    pub bytes: usize,
    /// The nodes that have a copy, by address. An absent voter stays until it is replaced or dismissed.
    pub members: Vec<TableMemberReport>,
}

/// A node that has a copy of the tables.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct TableMemberReport {
    /// The node's id at its latest start.
    pub node: String,
    /// Where its peers reach it.
    pub address: String,
    /// True if it counts for the majority of a commit.
    pub is_voter: bool,
    /// True if it orders the transactions.
    pub is_leader: bool,
    /// False if it keeps the tables only in memory.
    pub has_store: bool,
    /// How many entries of the log it lacks. `None` if it does not answer.
    pub lag: Option<u64>,
}

/// What a recovery of the tables would do, or has done.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The address of the node with the longest log, whose tables go on.
    pub source: String,
    /// How many commits that node has applied.
    pub commits: u64,
    /// The addresses of the lost voters. If enough of them run and reach each other, they take writes that are lost later.
    pub must_stay_off: Vec<String>,
    /// True if only the lost voters may have had a write that was answered. Nobody here knows of a recovery among those.
    pub may_lose_writes: bool,
    /// If running nodes have other tables, how many commits those have. They stop, and are set aside into files.
    pub rival_commits: u64,
}
