//! Notices that a person was removed while a guard was deciding. The guard may then have read what no longer holds,
//! and the removal has found nothing to end.

use std::{
    hash::BuildHasher,
    sync::atomic::{AtomicU32, Ordering::SeqCst},
};

use rustc_hash::FxBuildHasher;

use crate::{
    id::Principal,
    proto::{Dismissal, Dismissed},
};

/// How many counters all people share. A removal of somebody with the same counter only makes a guard decide again.
const COUNTERS: usize = 256;

/// Counts the removals of people that this node has heard of.
#[derive(Debug)]
pub(in crate::hub) struct Removals([AtomicU32; COUNTERS]);

impl Default for Removals {
    fn default() -> Self {
        Self([const { AtomicU32::new(0) }; COUNTERS])
    }
}

impl Removals {
    pub(in crate::hub) fn note(&self, dismissal: &Dismissal) {
        if let Dismissed::Person { principal, .. } = &dismissal.whom {
            self.0[index(principal)].fetch_add(1, SeqCst);
        }
    }

    /// Returns a number that changes with each removal of this person.
    pub(in crate::hub) fn of(&self, principal: &Principal) -> u32 {
        self.0[index(principal)].load(SeqCst)
    }
}

fn index(principal: &Principal) -> usize {
    FxBuildHasher.hash_one(principal) as usize % COUNTERS
}
