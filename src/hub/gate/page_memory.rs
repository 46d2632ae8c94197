//! [`PageMemory`]: a limit on the memory of pages of history that are on their way to clients.
//!
//! A page is encoded for its one reader, and stays in memory until that reader takes it. Each user has a share of
//! the limit, so a user who reads nothing keeps nobody else from reading.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use crate::id::Principal;

/// How much all pages may take, those of one user, and those of all anonymous clients together. The page that
/// reaches a limit may exceed it.
const TOTAL_BYTES: usize = 64 << 20;
const USER_BYTES: usize = 4 << 20;
const ANONYMOUS_BYTES: usize = 16 << 20;

/// The memory of the pages that are on their way.
#[derive(Debug, Default)]
pub(crate) struct PageMemory(Arc<Mutex<Usage>>);

#[derive(Debug, Default)]
struct Usage {
    bytes: usize,
    by_user: HashMap<Option<Principal>, usize>,
}

/// The memory of one page, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct HeldPage {
    usage: Arc<Mutex<Usage>>,
    user: Option<Principal>,
    bytes: usize,
}

impl PageMemory {
    /// Returns whether the node has memory left to hold another page of history for a user. All guests (`None`) share
    /// one limit.
    pub(crate) fn has_room(&self, user: Option<&Principal>) -> bool {
        let usage = self.0.lock();
        let user_limit = if user.is_some() { USER_BYTES } else { ANONYMOUS_BYTES };
        let user_bytes = usage.by_user.get(&user.cloned()).copied().unwrap_or(0);
        // The last quarter is reserved for users who have no page in memory.
        let total_limit = if user_bytes == 0 { TOTAL_BYTES } else { TOTAL_BYTES / 4 * 3 };
        usage.bytes < total_limit && user_bytes < user_limit
    }

    /// Counts a page of a user.
    pub(crate) fn hold(&self, user: Option<&Principal>, bytes: usize) -> HeldPage {
        let mut usage = self.0.lock();
        usage.bytes += bytes;
        *usage.by_user.entry(user.cloned()).or_default() += bytes;
        HeldPage { usage: Arc::clone(&self.0), user: user.cloned(), bytes }
    }
}

impl Drop for HeldPage {
    /// Subtracts this page's bytes from the memory in use, both in total and for its user.
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.bytes -= self.bytes;
        if let Some(held) = usage.by_user.get_mut(&self.user) {
            *held -= self.bytes;
            if *held == 0 {
                usage.by_user.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_who_take_no_page_leave_room_for_others() {
        let reads = PageMemory::default();
        let mut held = Vec::new();
        for name in 0..20 {
            let user = Principal::new(&name.to_string()).unwrap();
            while reads.has_room(Some(&user)) {
                held.push(reads.hold(Some(&user), 1 << 20));
            }
        }
        assert_eq!(held.len(), 12 * 4 + 8);
        assert!(reads.has_room(None));
        drop(held);
        assert!(reads.0.lock().by_user.is_empty());
    }
}
