//! The faults of nodes, and what each excuses. A drain and a broken line excuse nothing.

use std::time::Duration;

use exosphere::NodeId;

/// How long the peers of a node may take to learn what it has done. This includes the longest handler.
const NEWS_TAKE: Duration = Duration::from_millis(600);

/// A message that only a killed node had.
pub(super) const ONLY_COPY: &str = "only_copy";
/// A node has died before a peer knew what it had handled or delivered.
pub(super) const KILLED: &str = "killed";
/// A client was at a node while that node was cut off.
pub(super) const CUT_OFF: &str = "cut_off";
/// A new session gets a gap, because its position is from a node that is dead or cut off.
pub(super) const DOUBT: &str = "gap_in_doubt";

/// What a node did for one session, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deed {
    pub(super) node: NodeId,
    pub(super) at: Duration,
}

#[derive(Default)]
pub(super) struct Faults {
    kills: Vec<Deed>,
    cuts: Vec<Cut>,
}

struct Cut {
    node: NodeId,
    from: Duration,
    /// When the nodes were linked again.
    until: Option<Duration>,
}

impl Faults {
    pub(super) fn kill(&mut self, node: NodeId, now: Duration) {
        self.kills.push(Deed { node, at: now });
    }

    pub(super) fn cut_off(&mut self, node: NodeId, now: Duration) {
        self.cuts.push(Cut { node, from: now, until: None });
    }

    pub(super) fn end_cut(&mut self, now: Duration) {
        self.cuts.last_mut().unwrap().until = Some(now);
    }

    pub(super) fn is_killed(&self, node: NodeId) -> bool {
        self.kills.iter().any(|kill| kill.node == node)
    }

    /// Returns the fault that kept the node of `later` from knowing of `earlier`, if there is one.
    /// `report_takes` is how long the node of `earlier` may have had to wait for its client.
    pub(super) fn hid(
        &self,
        earlier: Deed,
        later: Deed,
        report_takes: Duration,
    ) -> Option<&'static str> {
        if earlier.node == later.node {
            return None;
        }
        let known_at = earlier.at + report_takes + NEWS_TAKE;
        let has_killed =
            |kill: &Deed| kill.node == earlier.node && kill.at <= known_at.min(later.at);
        let has_parted = |cut: &Cut| {
            [earlier.node, later.node].contains(&cut.node)
                && cut.from <= known_at
                && cut.until.is_none_or(|until| {
                    // What a node did alone is never known if it dies before the cut ends.
                    let has_died = |kill: &Deed| kill.node == earlier.node && kill.at <= until;
                    later.at <= until + report_takes || self.kills.iter().any(has_died)
                })
        };
        if self.kills.iter().any(has_killed) {
            Some(KILLED)
        } else {
            self.cuts.iter().any(has_parted).then_some(CUT_OFF)
        }
    }
}
