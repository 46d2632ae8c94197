//! Tests of a topic's log.

use super::*;
use crate::{
    id::{NodeId, Seq},
    proto::Dropped,
};

fn id(seq: u64) -> MessageId {
    MessageId::new(NodeId::from_bits(1), Seq::new(seq))
}

fn upto(seq: u64) -> Position {
    [(NodeId::from_bits(1), Seq::new(seq))].into_iter().collect()
}

/// A log, and the ledger of the node that published all of it.
struct Kept(TopicLog, Ledger);

impl Kept {
    fn new(messages: usize, count: u64, now: Instant) -> Self {
        let messages = NonZeroUsize::new(messages).unwrap();
        let limits = LogLimits { messages, ..LogLimits::default() };
        let log = TopicLog::new(limits, History::NONE, DropPositions::default());
        let mut kept = Self(log, Ledger::new(NodeId::from_bits(1)));
        (0..count).for_each(|seq| kept.push(seq, now));
        kept
    }

    fn push(&mut self, seq: u64, now: Instant) {
        self.1.open(&topic(), id(seq), now);
        let entry = Entry::new(id(seq), topic(), Recipients::Everyone, "m".into());
        self.0.push(Arc::new(entry), now, &mut self.1);
    }

    /// Returns whether the log has dropped a message.
    fn trim(&mut self, settled: Option<u64>, stable: u64, now: Instant) -> bool {
        let before = self.0.entries.len();
        self.0.trim(settled.map(upto).as_ref(), &upto(stable), now, &mut self.1);
        self.0.entries.len() < before
    }

    fn handle_late_reader(&mut self, from: u64) {
        self.0.handle_late_reader(&topic(), &upto(from), true, &mut self.1);
    }

    fn ending(&self, seq: u64) -> Option<Ending> {
        self.1.line(id(seq)).unwrap().ending
    }
}

fn topic() -> TopicName {
    TopicName::parse("/a").unwrap()
}

#[expect(clippy::disallowed_methods, reason = "some instant to count from")]
fn start() -> Instant {
    Instant::now()
}

#[test]
fn a_full_log_loses_its_oldest_message_and_records_it() {
    let Kept(log, _) = Kept::new(10_000, 10_001, start());
    assert_eq!(log.len(), 10_000);
    assert_eq!(log.lost(), &upto(1));
    assert_eq!(log.read(Cursor::default()).unwrap().0.id(), id(1));
}

#[test]
fn only_settled_and_replicated_messages_are_trimmed_after_the_minimum_age() {
    let begin = start();
    let mut kept = Kept::new(10, 4, begin);
    let later = begin + LogLimits::default().floor;
    assert!(!kept.trim(None, 4, begin), "the floor has not passed");
    assert!(kept.trim(Some(3), 2, later));
    assert_eq!(kept.0.len(), 2, "one node lacks 2, one session lacks 3");
    assert!(!kept.trim(Some(2), 4, later));
    assert_eq!(kept.0.lost(), &Position::new());
}

#[test]
fn a_history_keeps_settled_messages_within_its_count_byte_and_age_limits() {
    let begin = start();
    let mut kept = Kept::new(10, 8, begin);
    let kept_for = Duration::from_secs(60);
    kept.0.history = History { messages: 5, bytes: 1 << 20, kept_for };
    let floor = begin + LogLimits::default().floor;
    assert!(kept.trim(None, 8, floor));
    assert_eq!((kept.0.len(), kept.0.gone.is_cut), (5, true));
    assert_eq!(kept.0.lost(), &Position::new(), "nobody lacked them");
    assert!(!kept.0.is_trim_due(floor) && kept.0.is_at_rest(begin + kept_for / 2));
    kept.0.history = History { messages: 5, bytes: kept.0.bytes() - 1, kept_for };
    assert!(kept.trim(None, 8, floor));
    assert_eq!(kept.0.len(), 4);
    assert!(kept.trim(None, 8, begin + kept_for));
    assert!(kept.0.is_empty());
}

#[test]
fn a_history_above_the_limits_of_a_topic_loses_nothing_that_is_read_early_enough() {
    let begin = start();
    let mut kept = Kept::new(4, 0, begin);
    let kept_for = Duration::from_secs(9_999);
    kept.0.history = History { messages: 100, bytes: 1 << 20, kept_for };
    for seq in 0..500 {
        let now = begin + Duration::from_secs(seq);
        kept.push(seq, now);
        kept.trim(None, seq + 1, now);
    }
    assert_eq!((kept.0.len(), kept.0.lost()), (100, &Position::new()));
}

#[test]
fn unread_messages_expire_and_count_as_lost() {
    let begin = start();
    let mut kept = Kept::new(10, 4, begin);
    assert!(kept.trim(Some(1), 4, begin + LogLimits::default().unread_for));
    assert!(kept.0.is_empty());
    assert_eq!(kept.0.lost(), &upto(4));
}

#[test]
fn a_message_that_all_have_does_not_expire_before_the_floor() {
    let begin = start();
    let mut kept = Kept::new(10, 4, begin);
    let unread_for = LogLimits::default().floor / 2;
    kept.0.limits.unread_for = unread_for;
    assert!(kept.trim(Some(3), 4, begin + unread_for));
    let tally = kept.0.accounting().stored;
    assert_eq!((tally.acknowledged, tally.expired), (3, 1));
}

#[test]
fn every_message_is_counted_by_how_it_ended() {
    let begin = start();
    let mut kept = Kept::new(6, 7, begin);
    assert!(kept.trim(Some(3), 3, begin + LogLimits::default().floor));
    let late = begin + LogLimits::default().unread_for;
    kept.push(7, late);
    assert!(kept.trim(Some(3), 3, late));
    let tally = kept.0.accounting().stored;
    let dropped = Dropped { topic_messages: 1, ..Dropped::default() };
    let (acknowledged, expired, pending) = (2, 4, 1);
    assert_eq!(tally, Tally { accepted: 8, acknowledged, pending, expired, dropped });
    assert_eq!(kept.0.accounting().published, tally, "this node published all of it");
    assert_eq!(kept.0.accounting().unaccounted(), 0);
    assert_eq!(kept.ending(0), Some(Ending::Dropped(DropCause::TopicMessages)));
    assert_eq!(kept.ending(2), Some(Ending::Acknowledged));
    assert_eq!(kept.ending(3), Some(Ending::Expired));
    assert_eq!(kept.ending(7), None);
}

#[test]
fn the_ledger_records_which_limit_dropped_a_message() {
    let mut kept = Kept::new(10, 3, start());
    kept.0.limits.bytes = NonZeroUsize::new(kept.0.bytes()).unwrap();
    kept.push(3, start());
    assert_eq!(kept.ending(0), Some(Ending::Dropped(DropCause::TopicBytes)));
    assert_eq!(kept.0.accounting().stored.dropped.topic_bytes, 1);
}

#[test]
fn messages_settled_before_a_late_reader_was_known_count_as_dropped() {
    let begin = start();
    let mut kept = Kept::new(10, 4, begin);
    assert!(kept.trim(None, 4, begin + LogLimits::default().floor));
    kept.handle_late_reader(4);
    assert_eq!(kept.0.accounting().stored.acknowledged, 4);
    for from in [2, 3, 1, 1] {
        kept.handle_late_reader(from);
    }
    assert_eq!(kept.0.lost(), &upto(4));
    let tally = kept.0.accounting().stored;
    assert_eq!((tally.acknowledged, tally.dropped.unheard, tally.unaccounted()), (1, 3, 0));
    assert_eq!(kept.ending(1), Some(Ending::Dropped(DropCause::Unheard)));
    assert_eq!(kept.ending(0), Some(Ending::Acknowledged));
}
