//! Detects that a user was removed while a guard was deciding, or signed out since a sign-in began. The guard or the
//! sign-in may then have read stale data, and the removal has found no session to end.

use std::{
    collections::VecDeque,
    hash::BuildHasher,
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    time::Instant,
};

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;

use super::rechecked_users::RecheckedUsers;
use crate::{
    base::clock,
    id::Principal,
    proto::{Dismissal, Dismissed},
};

/// How many counters all people share. A removal of somebody with the same counter only makes a guard decide again.
const COUNTERS: usize = 256;

/// How many sign-outs are kept with their users. For a request that is older than these, the shared counters decide.
const MAX_RECENT: usize = 1 << 15;

/// Counts the removals of people that this node has heard of.
#[derive(Debug)]
pub(in crate::hub) struct Removals {
    removal_counts: [AtomicU32; COUNTERS],
    pub(in crate::hub) rechecks: RecheckedUsers,
    /// How many people were signed out in all.
    sign_out_count: AtomicU32,
    /// For each counter, the value of `sign_out_count` after the latest sign-out of one of its users.
    last_sign_out_number: [AtomicU32; COUNTERS],
    /// The time and the user's hash of the latest sign-outs, the newest first. `sign_out_count` changes under this lock.
    recent: Mutex<VecDeque<(Instant, u64)>>,
}

impl Default for Removals {
    fn default() -> Self {
        let zeros = || [const { AtomicU32::new(0) }; COUNTERS];
        Self {
            removal_counts: zeros(),
            rechecks: RecheckedUsers::default(),
            sign_out_count: AtomicU32::new(0),
            last_sign_out_number: zeros(),
            recent: Mutex::default(),
        }
    }
}

impl Removals {
    /// Counts that a user was removed from a topic, or signed out if the dismissal names no topic. Ignores other
    /// dismissals. Users share a fixed number of counters, and `counter_index` picks the user's.
    ///
    /// A dismissal is the application's decision to take access away.
    pub(in crate::hub) fn note(&self, dismissal: &Dismissal) {
        let Dismissed::Person { principal, topic } = &dismissal.whom else { return };
        if topic.is_none() {
            let mut recent = self.recent.lock();
            recent.truncate(MAX_RECENT - 1);
            recent.push_front((clock::now(), FxBuildHasher.hash_one(principal)));
            let number = self.sign_out_count.fetch_add(1, SeqCst).wrapping_add(1);
            self.last_sign_out_number[counter_index(principal)].store(number, SeqCst);
        }
        self.removal_counts[counter_index(principal)].fetch_add(1, SeqCst);
    }

    /// Counts that any user may have been signed out without this node's knowledge.
    pub(in crate::hub) fn note_missed(&self) {
        let mut recent = self.recent.lock();
        recent.clear();
        let number = self.sign_out_count.fetch_add(1, SeqCst).wrapping_add(1);
        for last in &self.last_sign_out_number {
            last.store(number, SeqCst);
        }
    }

    /// Returns how many people had been signed out at a recent time.
    pub(in crate::hub) fn sign_out_count_at(&self, time: Instant) -> u32 {
        let recent = self.recent.lock();
        let later = recent.iter().take_while(|(at, _)| *at > time).count();
        self.sign_out_count().wrapping_sub(later as u32)
    }

    /// Returns how many people were signed out so far.
    pub(in crate::hub) fn sign_out_count(&self) -> u32 {
        self.sign_out_count.load(SeqCst)
    }

    /// Returns whether this person may have been signed out since there were so many
    /// [`sign_out_count`](Self::sign_out_count).
    pub(in crate::hub) fn is_signed_out_since(
        &self,
        principal: &Principal,
        sign_out_count: u32,
    ) -> bool {
        if self.last_sign_out_number[counter_index(principal)].load(SeqCst) <= sign_out_count {
            return false;
        }
        let recent = self.recent.lock();
        let since = self.sign_out_count().wrapping_sub(sign_out_count) as usize;
        let hash = FxBuildHasher.hash_one(principal);
        since > recent.len() || recent.iter().take(since).any(|&(_, user)| user == hash)
    }

    /// Returns a number that changes with each removal of this person.
    pub(super) fn of(&self, principal: &Principal) -> u32 {
        self.removal_counts[counter_index(principal)].load(SeqCst)
    }
}

fn counter_index(principal: &Principal) -> usize {
    FxBuildHasher.hash_one(principal) as usize % COUNTERS
}
