//! The excuses of the seeded runs of whole nodes: the cases in which a broken rule is no failure.
//!
//! A run counts what each excuse has covered, and has a ceiling for each count. So no excuse can grow unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use crate::EXCUSED_PREFIX;

/// A reason why a rule may be broken. An excuse that rests on a fault ends with that fault.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Excuse {
    /// A push or a message is repeated, because its node died before a peer knew what it had handled or delivered.
    /// Or a node warns of that death.
    NodeDied,
    /// A message that was safe is lost, because its node was cut off from all peers, and then killed.
    OnlyCopyLost,
    /// An event of an unanswered call has died with its node. The second run has left it out, but has emitted others.
    LeftOutBySecondRun,
    /// A send or a message is repeated, because its client was at a node while that node was cut off.
    /// Or a node warns of that cut.
    CutOff,
    /// A new session gets a gap, because its position is from a node that is dead or cut off.
    UnreachablePosition,
    /// A node that is taken for dead and one of its peers both run pushes of a session, until they are linked again.
    FalseDeath,
    /// A push runs again beside its run that has outlasted a false death, because the session has since visited the
    /// fault's node.
    HandoverAfterFalseDeath,
    /// A false death has made a push run twice. A later push runs beside one run, once the other has handled the push.
    SurplusRun,
    /// A later push overtakes one that was acknowledged on the other side of a false death.
    StrandedPush,
    /// The older pages of a channel that opened in a partition lack a push that both sides have handled.
    HandledOnBothSides,
    /// A session ends in a partition or as it heals, because it began in that partition, or one side saw its client
    /// away for too long.
    SessionLostInPartition,
    /// A session waits while a link is narrow, because it has been at both ends of that link.
    NarrowLink,
    /// A push that was open when its client lost its session runs again in the next one, or ends without news.
    SessionExpired,
    /// A push is dropped, because `authenticate` refused its token while its client was away and could not renew it.
    TokenRefused,
    /// A push that was open when its user signed out is dropped unless it was acknowledged, or ends without news.
    SignedOut,
    /// A list that was restored without an epoch shows a mix of versions: see `channels/board.rs`.
    VersionReused,
    /// A node warns of a drained peer's death, because a link that loses datagrams has lost its goodbye.
    GoodbyeLost,
    /// A node warns that the cluster has fewer nodes than its `min_nodes`.
    TooFewNodes,
}

/// The excuses of one run, each with how much it may cover in 100 seeds. Any other excuse may cover nothing.
pub(crate) type Ceilings = &'static [(Excuse, u64)];

/// For each excuse, the pushes or other things that it has covered.
#[derive(Default)]
pub(crate) struct ExcuseCounts(BTreeMap<Excuse, BTreeSet<String>>);

impl ExcuseCounts {
    /// Notes that an excuse covers something. Each thing counts once.
    pub(crate) fn cover(&mut self, excuse: Excuse, what: impl ToString) {
        self.0.entry(excuse).or_default().insert(what.to_string());
    }

    /// Lists the excuses of a run in its summary, also if they cover nothing.
    pub(crate) fn list(&mut self, ceilings: Ceilings) {
        for &(excuse, _) in ceilings {
            self.0.entry(excuse).or_default();
        }
    }

    /// Returns the words for the summary of a run.
    pub(crate) fn counts(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .map(|(excuse, covered)| format!("{EXCUSED_PREFIX}{excuse:?}={}", covered.len()))
    }
}
