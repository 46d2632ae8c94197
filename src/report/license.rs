//! Reports on licences, and on the seats that they grant.

use serde::{Deserialize, Serialize};

/// The licence and the seats of a cluster that limits its number of nodes, as one node sees them.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct LicensingReport {
    /// The licence in force. If none is, this is the one that has ended, has not begun, or is for another
    /// cluster: see its `state`. None if no licence is installed.
    pub license: Option<LicenseReport>,
    /// The installed licence that will take over from this one, if there is one.
    pub next: Option<LicenseReport>,
    /// When the last of the licences ends that follow each other without a gap, in seconds since the Unix epoch.
    /// None if it does not end, or if no licence is installed.
    pub covered_until: Option<u64>,
    /// How many nodes may serve clients now. Without a licence in force, the application sets this number.
    pub seats: u32,
    /// How many further nodes may serve clients for some minutes, during a deploy.
    pub spare_seats: u32,
    /// How many nodes serve clients. Nodes that drain, wait or have died hold no seat.
    pub used: u32,
    /// The most nodes that have served at one time under this licence. Without a store, the count begins again when
    /// all nodes restart.
    pub peak: u32,
    /// The peaks of the last four licences before this one, the latest first.
    pub earlier_peaks: Vec<PeakReport>,
    /// The nodes that serve on a spare seat.
    pub on_spare_seats: Vec<SpareSeatReport>,
    /// The ids of the nodes that wait for a seat.
    pub standbys: Vec<String>,
    /// How many nodes have stopped for lack of a seat, since the reporting node was started.
    pub refusals: u64,
    /// The last 10 of those nodes, the latest first.
    pub recent_refusals: Vec<RefusedNodeReport>,
}

/// A licence.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct LicenseReport {
    /// Its id.
    pub id: String,
    /// The customer who has the licence.
    pub customer: String,
    /// Its state now: `valid`, `grace`, `expired`, `not_yet` or `other_cluster`. It is in force in the first two.
    pub state: String,
    /// How many nodes may be active.
    pub max_nodes: u32,
    /// How many further nodes may be active for some minutes, during a deploy.
    pub spare_nodes: u32,
    /// When the vendor issued it. None if the licence does not say so.
    pub issued_ms: Option<u64>,
    /// When the licence begins, in seconds since the Unix epoch.
    pub not_before: u64,
    /// When the licence ends, in seconds since the Unix epoch. None if it does not end.
    pub expires: Option<u64>,
    /// How many days the licence stays in force after its end.
    pub grace_days: u16,
    /// The additional features that the licence allows.
    pub features: Vec<String>,
    /// The name of the only cluster to which the licence applies. None if it applies to any.
    pub cluster: Option<String>,
}

/// A node that has stopped because no seat was free.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RefusedNodeReport {
    /// Its id.
    pub node: String,
    /// The address at which its peers reached it.
    pub address: String,
    /// When the reporting node learned of the refusal.
    pub at_ms: u64,
}

/// The most nodes that have served at one time under a licence.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct PeakReport {
    /// The licence's id, up to its 64th character.
    pub license: String,
    /// When the licence took effect in this cluster.
    pub since_ms: u64,
    /// The number of nodes.
    pub peak: u32,
}

/// A node that serves on a spare seat.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct SpareSeatReport {
    /// Its id.
    pub node: String,
    /// When it gives the seat up, unless a regular one becomes free.
    pub until_ms: u64,
}
