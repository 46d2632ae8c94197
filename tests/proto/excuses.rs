//! The excuses of the seeded runs of `Core`s: the cases in which a push may run twice, out of order or never, and in which
//! a message may be missing without a gap.
//!
//! An excuse names one fault, and ends with that fault. It rests on what really happened: a node that has only stopped
//! waiting has no excuse.

#![allow(dead_code, reason = "each test uses a part")]

use std::fmt;

use crate::ceilings;

/// A fault that excuses a broken rule.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Excuse {
    /// The node that ran or accepted the push has died, before a survivor within reach of the next owner knew the outcome.
    NodeDied,
    /// A push or a message was on several nodes when it became safe, and all of them have crashed.
    AllCopiesCrashed,
    /// Two live nodes that were apart have both had the push's session, and do not agree on the owner yet.
    Fork,
    /// One of two nodes has taken the other for dead. Their runs may conflict until they know of each other's claims,
    /// but not if both runs began after the reunion.
    FalseDeath,
    /// A false death has made a push run twice, and one of the runs has handled it. No push waits for the other run.
    SurplusRun,
    /// It became safe while no peer had caught up, and has died with its node. No store has brought it back.
    OnlyCopyLost,
    /// The operation that made a session a reader of its topic has died with the last node that had it.
    JoinLost,
    /// A wrong clock has dated a message, on a node that had not caught up or by ten minutes from its twin.
    WrongClock,
    /// A node that has left counts as missing, because its goodbye has reached no survivor.
    GoodbyeLost,
    /// The node that ran the push has stopped in a minority, and has refused an event of its handler.
    NodeStopped,
    /// All nodes that had the push have crashed, and a store brings it back. Later pushes may have run meanwhile, and it
    /// waits while a member is unaccounted for.
    OldStore,
}

impl Excuse {
    const ALL: [Self; 11] = [
        Self::NodeDied,
        Self::AllCopiesCrashed,
        Self::Fork,
        Self::FalseDeath,
        Self::SurplusRun,
        Self::OnlyCopyLost,
        Self::JoinLost,
        Self::WrongClock,
        Self::GoodbyeLost,
        Self::NodeStopped,
        Self::OldStore,
    ];
}

/// The excuses of one run, each with how many cases it may cover in 100 seeds. Any other excuse may cover nothing.
pub(crate) type Ceilings = &'static [(Excuse, u64)];

/// How many cases each excuse has covered.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub(crate) struct ExcuseCounts([u64; Excuse::ALL.len()]);

impl ExcuseCounts {
    /// Counts one more case that an excuse covers.
    pub(crate) fn cover(&mut self, excuse: Excuse) {
        self.0[excuse as usize] += 1;
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (own, more) in self.0.iter_mut().zip(other.0) {
            *own += more;
        }
    }

    /// Fails if an excuse has covered more than its ceiling allows for so many seeds.
    pub(crate) fn check(&self, seeds: u64, ceilings: Ceilings) {
        for (excuse, covered) in self.used() {
            ceilings::check(&format!("{excuse:?}"), covered, seeds, ceilings);
        }
    }

    fn used(&self) -> impl Iterator<Item = (Excuse, u64)> {
        let counts = Excuse::ALL.map(|excuse| (excuse, self.0[excuse as usize]));
        counts.into_iter().filter(|&(_, covered)| covered > 0)
    }
}

impl fmt::Debug for ExcuseCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.used()).finish()
    }
}
