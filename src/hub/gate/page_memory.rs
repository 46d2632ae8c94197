//! [`PageMemory`]: a limit on the memory of pages of history and of states that are on their way to clients.
//!
//! A page stays in memory until its readers take it. Each user has a share of the limit, so a user who reads nothing
//! keeps nobody else from reading. A page with several readers counts once in total, and once for each of their users.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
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
    total: Pages,
    by_user: HashMap<Option<Principal>, Pages>,
}

/// The pages of one user, or of all.
#[derive(Debug, Default)]
struct Pages {
    bytes: usize,
    /// How many readers each shared page has, by its address.
    readers: HashMap<usize, usize>,
}

#[derive(Clone, Copy, Debug)]
struct Page {
    bytes: usize,
    /// Where the page is in memory, if readers may share it.
    address: Option<usize>,
}

/// The memory of one page, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct HeldPage {
    usage: Arc<Mutex<Usage>>,
    user: Option<Principal>,
    page: Page,
}

/// The body of a response. `_memory` comes first, so that it is released before another page can get the address.
struct HeldBody {
    _memory: HeldPage,
    body: Bytes,
}

impl PageMemory {
    /// Returns whether the node has memory left to hold another page of history for a user. All guests (`None`) share
    /// one limit.
    pub(crate) fn has_room(&self, user: Option<&Principal>) -> bool {
        let usage = self.0.lock();
        let user_limit = if user.is_some() { USER_BYTES } else { ANONYMOUS_BYTES };
        let user_bytes = usage.by_user.get(&user.cloned()).map_or(0, |pages| pages.bytes);
        // The last quarter is reserved for users who have no page in memory.
        let total_limit = if user_bytes == 0 { TOTAL_BYTES } else { TOTAL_BYTES / 4 * 3 };
        usage.total.bytes < total_limit && user_bytes < user_limit
    }

    /// Counts a page that is only for one reader.
    pub(crate) fn hold(&self, user: Option<&Principal>, bytes: usize) -> HeldPage {
        self.hold_page(user, Page { bytes, address: None })
    }

    /// Counts a body that other readers may get too. Returns a clone of it, which counts until it is dropped.
    pub(crate) fn hold_shared(&self, user: Option<&Principal>, body: &Bytes) -> Bytes {
        let page = Page { bytes: body.len(), address: Some(body.as_ptr().addr()) };
        Bytes::from_owner(HeldBody { _memory: self.hold_page(user, page), body: body.clone() })
    }

    fn hold_page(&self, user: Option<&Principal>, page: Page) -> HeldPage {
        let mut usage = self.0.lock();
        usage.total.add(page);
        usage.by_user.entry(user.cloned()).or_default().add(page);
        HeldPage { usage: Arc::clone(&self.0), user: user.cloned(), page }
    }
}

impl Pages {
    fn add(&mut self, page: Page) {
        if let Some(address) = page.address {
            let readers = self.readers.entry(address).or_default();
            *readers += 1;
            if *readers > 1 {
                return;
            }
        }
        self.bytes += page.bytes;
    }

    fn remove(&mut self, page: Page) {
        if let Some(address) = page.address
            && let Some(readers) = self.readers.remove(&address)
            && readers > 1
        {
            self.readers.insert(address, readers - 1);
        } else {
            self.bytes -= page.bytes;
        }
    }
}

impl Drop for HeldPage {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.total.remove(self.page);
        if let Some(pages) = usage.by_user.get_mut(&self.user) {
            pages.remove(self.page);
            if pages.bytes == 0 {
                usage.by_user.remove(&self.user);
            }
        }
    }
}

impl AsRef<[u8]> for HeldBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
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

    #[test]
    fn a_shared_page_counts_once_in_total_and_once_for_each_user() {
        let reads = PageMemory::default();
        let body = Bytes::from(vec![0; USER_BYTES]);
        let users: Vec<_> =
            (0..100).map(|name| Principal::new(&name.to_string()).unwrap()).collect();
        let mut held = Vec::new();
        for user in &users {
            assert!(reads.has_room(Some(user)) && reads.has_room(None));
            held.extend([reads.hold_shared(Some(user), &body), reads.hold_shared(None, &body)]);
            assert!(!reads.has_room(Some(user)));
        }
        held.remove(0);
        assert!(reads.has_room(Some(&users[0])), "the first reader does not pay for the others");
        assert_eq!(reads.0.lock().total.bytes, USER_BYTES);
        drop(held);
        let usage = reads.0.lock();
        assert!(
            usage.total.bytes == 0 && usage.total.readers.is_empty() && usage.by_user.is_empty()
        );
    }
}
