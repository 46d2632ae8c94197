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
    let mut it = Lent::new(CoreLimits::default());
    let before = it.core.view().deliveries().given;
    it.now += Duration::from_secs(1);
    let (first, given_at) = (it.publish(Recipients::Everyone), it.now);
    assert_eq!((it.read(), it.read()), (Some(vec![first]), Some(vec![])));
    assert_eq!((it.live.unrecorded(), it.core.view().deliveries().given), (1, before));
    it.now += Duration::from_secs(1);
    let second = it.publish(Recipients::Everyone);
    let batch = it.read_core();
    assert_eq!(batch.entries.iter().map(|entry| entry.id()).collect::<Vec<_>>(), [second]);
    assert!(it.live.is_empty() && it.live.messages.is_empty());
    assert_eq!(it.read(), None);

    let mark = it.core.mark(it.key).unwrap();
    it.core.acknowledge(it.key, mark);
    let counted = it.core.view().deliveries();
    assert_eq!((counted.given, counted.confirmed), (before + 2, before + 2));
    let steps = it.core.view().testify(first, SESSION, None, |at| u64::from(at == given_at)).steps;
    let time_of = |what| steps.iter().find(|step| step.what == what).map(|step| step.at_ms);
    assert_eq!((time_of(What::Given), time_of(What::Confirmed)), (Some(1), Some(0)));
    assert_eq!(it.core.busy_topic(it.key), None, "a slow topic has a mark after each message");
}

#[test]
fn a_live_topic_leaves_each_unusual_case_to_the_core() {
    type Case = fn(&mut Lent);
    let cases: [(&str, Case); 7] = [
        ("for others", |it| _ = it.publish(Recipients::except([SESSION]))),
        ("gap", |it| _ = it.core.publish_gap(&topic(), "key", it.now)),
        ("late", |it| it.now += 2 * MAX_AGE),
        ("interrupted", |it| it.live.interrupt(it.loan)),
        ("direct", |it| _ = it.core.send(SESSION, "m".into(), None, it.now)),
        ("left", |it| it.core.leave(SESSION, &topic(), it.now).unwrap()),
        ("long", |it| (0..MAX_READ).for_each(|_| _ = it.publish(Recipients::Everyone))),
    ];
    for (name, case) in cases {
        let mut it = Lent::new(CoreLimits::default());
        let unread = it.publish(Recipients::Everyone);
        case(&mut it);
        it.drive();
        assert_eq!(it.read(), None, "{name}");
        assert!(it.read_core().entries.iter().any(|entry| entry.id() == unread), "{name}");
    }
}

#[test]
fn a_lent_reader_does_not_get_a_withdrawn_message() {
    let mut it = Lent::new(CoreLimits::default());
    let id = it.publish(Recipients::Everyone);
    it.core.withdraw(&topic(), id, Recipients::Everyone, it.now).unwrap();
    it.drive();
    assert_eq!(it.read(), None);
    assert!(it.read_core().is_empty());
}

#[test]
fn a_lent_reader_gets_fleeting_messages() {
    let mut it = Lent::new(CoreLimits::default());
    let message = Fleeting::new(None, topic(), Recipients::Everyone, "m".into());
    it.core.publish_fleeting(&message).unwrap();
    assert!(it.drive());
    assert_eq!(it.read_core().fleeting.len(), 1);
}

#[test]
fn a_reader_that_stalls_makes_a_live_topic_keep_nothing_for_long() {
    let mut it = Lent::new(CoreLimits::default());
    (0..=MAX_KEPT).for_each(|_| _ = it.publish(Recipients::Everyone));
    assert!(it.live.is_empty());
    assert_eq!(it.read_core().entries.len(), MAX_KEPT + 1);

    let mut it = Lent::new(CoreLimits::default());
    it.publish(Recipients::Everyone);
    it.now += CoreLimits::default().log.unread_for;
    it.core.handle_timeout(it.now);
    it.drive();
    assert!(it.live.is_empty());
    assert_eq!(it.read_core().gaps.len(), 1);
}

/// Goal: the core lags behind a lent reader, and must not take that for a slow client.
#[test]
fn a_lent_reader_that_keeps_up_is_not_closed_as_slow() {
    let limits = CoreLimits { slow_consumers: SlowConsumers::Close, ..CoreLimits::default() };
    let mut it = Lent::new(limits);
    it.core.take_back(it.loan, &mut it.live);
    it.core.send(SESSION, "m".into(), None, it.now).unwrap(); // So that two topics lose messages.
    it.core.read(it.key, ALL);
    it.core.outputs().wakes.clear();
    it.loan = it.core.lend(it.key, &mut it.live, ()).unwrap();
    let id = it.publish(Recipients::Everyone);
    assert_eq!(it.read(), Some(vec![id]));
    it.now += limits.log.unread_for;
    it.core.handle_timeout(it.now);
    it.drive();
    assert_eq!(it.core.session_of(it.key), Some(SESSION));
    assert!(it.read_core().is_empty());
}

/// Goal: a client that is about to be closed gets nothing more. Its offset would pass the messages that it lacks.
#[test]
fn a_slow_consumer_in_one_topic_is_not_lent_to_another() {
    let limits = CoreLimits { slow_consumers: SlowConsumers::Close, ..CoreLimits::default() };
    let mut it = Lent::new(limits);
    it.core.take_back(it.loan, &mut it.live);
    it.core.send(SESSION, "m".into(), None, it.now).unwrap();
    it.core.read(it.key, ALL);
    for _ in 0..=limits.log.messages.get() {
        it.core.send(SESSION, "m".into(), None, it.now).unwrap();
    }
    assert!(it.core.read(it.key, ALL).is_empty());
    assert_eq!(it.core.lend(it.key, &mut it.live, ()), None);
}
