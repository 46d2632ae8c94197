//! Tests of one reader that a core lends to a live topic.

use super::*;
use crate::{
    id::{MessageId, NodeId, TopicName},
    proto::{Core, CoreLimits, Fleeting, Holder, Recipients, SlowConsumers, What},
};

const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };
const SESSION: SessionId = SessionId::from_bits(7);

/// A core whose only attachment is lent, and a driver for it.
struct Lent {
    core: Core,
    key: AttachmentKey,
    live: LiveTopic<()>,
    loan: Loan,
    now: Instant,
}

fn topic() -> TopicName {
    TopicName::parse("/a").unwrap()
}

impl Lent {
    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn new(limits: CoreLimits) -> Self {
        let (mut core, now) = (Core::new(NodeId::from_bits(1), limits), Instant::now());
        let key = core.attach(None, SESSION, "/a", &Holder::default(), now).key;
        core.join(SESSION, &topic(), now).unwrap();
        let busy = (0..10).find_map(|_| {
            core.publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
            assert_eq!(core.read(key, ALL).entries.len(), 1);
            core.busy_topic(key)
        });
        core.outputs().wakes.clear();
        let mut live = LiveTopic::new(busy.unwrap());
        let loan = core.lend(key, &mut live, ()).unwrap();
        Self { core, key, live, loan, now }
    }

    /// Carries out the core's outputs. Returns whether the reader is woken.
    fn drive(&mut self) -> bool {
        let mut is_woken = false;
        while self.core.outputs().wakes.pop().is_some() {
            self.core.take_back(self.loan, &mut self.live);
            is_woken = true;
        }
        while self.core.outputs().lent.pop().is_some() && !self.live.is_empty() {
            is_woken |= !self.core.supply(&mut self.live, self.now).is_empty();
        }
        is_woken
    }

    fn publish(&mut self, to: Recipients) -> MessageId {
        let id = self.core.publish(&topic(), to, "m".into(), self.now).unwrap();
        self.drive();
        id
    }

    /// Reads from the live topic. Returns `None` if that refuses.
    fn read(&mut self) -> Option<Vec<MessageId>> {
        let mut batch = Batch::default();
        let has_read = self.live.read(self.loan, ALL, self.now, &mut batch);
        has_read.then(|| batch.entries.iter().map(|entry| entry.id()).collect())
    }

    fn read_core(&mut self) -> Batch {
        self.core.take_back(self.loan, &mut self.live);
        self.core.read(self.key, ALL)
    }
}

#[test]
fn the_core_continues_after_what_a_lent_reader_has_read() {
    let mut lent = Lent::new(CoreLimits::default());
    let before = lent.core.view().deliveries().given;
    lent.now += Duration::from_secs(1);
    let (first, given_at) = (lent.publish(Recipients::Everyone), lent.now);
    assert_eq!((lent.read(), lent.read()), (Some(vec![first]), Some(vec![])));
    assert_eq!((lent.live.unrecorded(), lent.core.view().deliveries().given), (1, before));
    lent.now += Duration::from_secs(1);
    let second = lent.publish(Recipients::Everyone);
    let batch = lent.read_core();
    assert_eq!(batch.entries.iter().map(|entry| entry.id()).collect::<Vec<_>>(), [second]);
    assert!(lent.live.is_empty() && lent.live.messages.is_empty());
    assert_eq!(lent.read(), None);

    let mark = lent.core.mark(lent.key).unwrap();
    lent.core.acknowledge(lent.key, mark);
    let counted = lent.core.view().deliveries();
    assert_eq!((counted.given, counted.confirmed), (before + 2, before + 2));
    let steps =
        lent.core.view().testify(first, SESSION, None, |at| u64::from(at == given_at)).steps;
    let time_of = |what| steps.iter().find(|step| step.what == what).map(|step| step.at_ms);
    assert_eq!((time_of(What::Given), time_of(What::Confirmed)), (Some(1), Some(0)));
    assert_eq!(lent.core.busy_topic(lent.key), None, "a slow topic has a mark after each message");
}

#[test]
fn a_live_topic_leaves_each_unusual_case_to_the_core() {
    type Case = fn(&mut Lent);
    let cases: [(&str, Case); 7] = [
        ("for others", |lent| _ = lent.publish(Recipients::except([SESSION]))),
        ("gap", |lent| _ = lent.core.publish_gap(&topic(), "key", lent.now)),
        ("late", |lent| lent.now += 2 * MAX_AGE),
        ("interrupted", |lent| lent.live.interrupt(lent.loan)),
        ("direct", |lent| _ = lent.core.send(SESSION, "m".into(), None, lent.now)),
        ("left", |lent| lent.core.leave(SESSION, &topic(), lent.now).unwrap()),
        ("long", |lent| (0..MAX_READ).for_each(|_| _ = lent.publish(Recipients::Everyone))),
    ];
    for (name, case) in cases {
        let mut lent = Lent::new(CoreLimits::default());
        let unread = lent.publish(Recipients::Everyone);
        case(&mut lent);
        lent.drive();
        assert_eq!(lent.read(), None, "{name}");
        assert!(lent.read_core().entries.iter().any(|entry| entry.id() == unread), "{name}");
    }
}

#[test]
fn a_lent_reader_does_not_get_a_withdrawn_message() {
    let mut lent = Lent::new(CoreLimits::default());
    let id = lent.publish(Recipients::Everyone);
    lent.core.withdraw(&topic(), id, Recipients::Everyone, lent.now).unwrap();
    lent.drive();
    assert_eq!(lent.read(), None);
    assert!(lent.read_core().is_empty());
}

#[test]
fn a_lent_reader_gets_fleeting_messages() {
    let mut lent = Lent::new(CoreLimits::default());
    let message = Fleeting::new(None, topic(), Recipients::Everyone, "m".into());
    lent.core.publish_fleeting(&message).unwrap();
    assert!(lent.drive());
    assert_eq!(lent.read_core().fleeting.len(), 1);
}

#[test]
fn a_reader_that_stalls_makes_a_live_topic_keep_nothing_for_long() {
    let mut lent = Lent::new(CoreLimits::default());
    (0..=MAX_KEPT).for_each(|_| _ = lent.publish(Recipients::Everyone));
    assert!(lent.live.is_empty());
    assert_eq!(lent.read_core().entries.len(), MAX_KEPT + 1);

    let mut lent = Lent::new(CoreLimits::default());
    lent.publish(Recipients::Everyone);
    lent.now += CoreLimits::default().log.unread_for;
    lent.core.handle_timeout(lent.now);
    lent.drive();
    assert!(lent.live.is_empty());
    assert_eq!(lent.read_core().gaps.len(), 1);
}

/// Goal: the core lags behind a lent reader, and must not take that for a slow client.
#[test]
fn a_lent_reader_that_keeps_up_is_not_closed_as_slow() {
    let limits = CoreLimits { slow_consumers: SlowConsumers::Close, ..CoreLimits::default() };
    let mut lent = Lent::new(limits);
    lent.core.take_back(lent.loan, &mut lent.live);
    lent.core.send(SESSION, "m".into(), None, lent.now).unwrap(); // So that two topics lose messages.
    lent.core.read(lent.key, ALL);
    lent.core.outputs().wakes.clear();
    lent.loan = lent.core.lend(lent.key, &mut lent.live, ()).unwrap();
    let id = lent.publish(Recipients::Everyone);
    assert_eq!(lent.read(), Some(vec![id]));
    lent.now += limits.log.unread_for;
    lent.core.handle_timeout(lent.now);
    lent.drive();
    assert_eq!(lent.core.session_of(lent.key), Some(SESSION));
    assert!(lent.read_core().is_empty());
}

/// Goal: a client that is about to be closed gets nothing more. Its offset would pass the messages that it lacks.
#[test]
fn a_slow_consumer_in_one_topic_is_not_lent_to_another() {
    let limits = CoreLimits { slow_consumers: SlowConsumers::Close, ..CoreLimits::default() };
    let mut lent = Lent::new(limits);
    lent.core.take_back(lent.loan, &mut lent.live);
    lent.core.send(SESSION, "m".into(), None, lent.now).unwrap();
    lent.core.read(lent.key, ALL);
    for _ in 0..=limits.log.messages.get() {
        lent.core.send(SESSION, "m".into(), None, lent.now).unwrap();
    }
    assert!(lent.core.read(lent.key, ALL).is_empty());
    assert_eq!(lent.core.lend(lent.key, &mut lent.live, ()), None);
}
