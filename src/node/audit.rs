//! The audit log: what operators did on this node.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::broadcast;

use crate::{base::logging::info, report::AuditEntry};

/// How many entries are kept of actions that were done. At the limit the oldest is removed.
const MAX_DONE: usize = 1_000;

/// How many entries are kept of actions that were refused. They have a limit of their own, because an
/// operator without rights can cause any number of them.
const MAX_REFUSED: usize = 250;

/// The longest text of an entry, in bytes. A longer text is cut, and ends in `...`.
const MAX_TEXT_BYTES: usize = 512;

/// The end of a text that was cut.
const CUT: &str = "...";

/// How many entries may be queued for a subscriber to the log. At the limit, the subscriber loses the oldest.
const MAX_WAITING: usize = 256;

/// What operators did on this node, the oldest first. Each entry is also logged, for anyone who needs it
/// longer.
#[derive(Debug)]
pub(crate) struct AuditLog {
    kept: Mutex<AuditEntries>,
    subscribers: broadcast::Sender<AuditEntry>,
}

#[derive(Debug, Default)]
struct AuditEntries {
    done: VecDeque<AuditEntry>,
    refused: VecDeque<AuditEntry>,
    next_number: u64,
}

impl Default for AuditLog {
    fn default() -> Self {
        Self { kept: Mutex::default(), subscribers: broadcast::Sender::new(MAX_WAITING) }
    }
}

impl AuditLog {
    /// Numbers and logs an audit entry, keeps it, and sends it to the subscribers. Texts of more than 512 bytes are
    /// cut. Completed and refused actions have separate bounded queues, in which a new entry evicts the oldest.
    pub(crate) fn write(&self, mut entry: AuditEntry) {
        let AuditEntry { who, what, target, detail, message, .. } = &mut entry;
        for text in [who, what, target, detail].into_iter().chain(message) {
            cut(text);
        }
        let AuditEntry { who, what, target, done, detail, .. } = &entry;
        info!(who, what, target, done, detail, "audit");
        let mut kept = self.kept.lock();
        entry.number = kept.next_number;
        kept.next_number += 1;
        let (entries, capacity) =
            if entry.done { (&mut kept.done, MAX_DONE) } else { (&mut kept.refused, MAX_REFUSED) };
        if entries.len() == capacity {
            entries.pop_front();
        }
        entries.push_back(entry.clone());
        drop(kept);
        let _ = self.subscribers.send(entry); // Fails if nobody follows.
    }

    /// Returns the kept entries, by number.
    pub(crate) fn entries(&self) -> Vec<AuditEntry> {
        let kept = self.kept.lock();
        let mut entries: Vec<_> = kept.done.iter().chain(&kept.refused).cloned().collect();
        entries.sort_unstable_by_key(|entry| entry.number);
        entries
    }

    /// Returns a receiver of all later entries.
    pub(crate) fn follow(&self) -> broadcast::Receiver<AuditEntry> {
        self.subscribers.subscribe()
    }
}

/// Cuts a text that is too long.
fn cut(text: &mut String) {
    if text.len() > MAX_TEXT_BYTES {
        let end = text.floor_char_boundary(MAX_TEXT_BYTES - CUT.len());
        // A new allocation: truncating the text would keep its whole capacity.
        *text = [&text[..end], CUT].concat();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut() {
        let log = AuditLog::default();
        let long = "\u{e9}".repeat(1 << 20);
        let [who, what, target, detail, message] = [(); 5].map(|()| long.clone());
        let message = Some(message);
        log.write(AuditEntry { who, what, target, detail, message, ..AuditEntry::default() });
        let (mut heard, entry) = (log.follow(), log.entries().remove(0));
        for text in [entry.who, entry.what, entry.target, entry.detail, entry.message.unwrap()] {
            assert_eq!((text.len(), &text[508..]), (511, "..."));
            assert!(text.capacity() <= MAX_TEXT_BYTES);
        }
        let whole = "x".repeat(MAX_TEXT_BYTES);
        log.write(AuditEntry { target: whole.clone(), ..AuditEntry::default() });
        assert_eq!(heard.try_recv().unwrap().target, whole);
    }

    #[test]
    fn refused_actions_do_not_evict_completed_ones() {
        let log = AuditLog::default();
        let write = |done| log.write(AuditEntry { done, ..AuditEntry::default() });
        (0..=MAX_DONE).for_each(|_| write(true));
        (0..=MAX_REFUSED).for_each(|_| write(false));
        let numbers: Vec<_> = log.entries().iter().map(|entry| entry.number).collect();
        let (done, refused) = (MAX_DONE as u64, MAX_REFUSED as u64);
        let expected = (1..=done).chain(done + 2..=done + 1 + refused);
        assert_eq!(numbers, expected.collect::<Vec<_>>());
    }
}
