//! Tests of exclusive subscriptions, scheduled messages and last-value topics.

use std::time::Duration;

use bytes::Bytes;

use super::{ALL, Core, CoreLimits, Nodes, management::tell, session, topic};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        History, Op, Reading, Replica, Selection, StartAt, SubscriptionKey, TimerKey,
        wire::{Encoded, Frame},
    },
};

const STEP: Duration = Duration::from_millis(50);

fn say(nodes: &mut Nodes, id: u64, text: &str) {
    let now = nodes.now;
    let to = crate::proto::Recipients::Everyone;
    nodes.get(id).publish(&topic(), to, text.into(), now).unwrap();
    nodes.settle();
}

/// Returns the next messages of a subscription.
fn read(nodes: &mut Nodes, id: u64, key: SubscriptionKey) -> Vec<String> {
    let read = nodes.get(id).read_subscription(key, ALL).unwrap().into_iter();
    let texts = read.map(|reading| match reading {
        Reading::Message { entry, .. } => entry.message().as_text().unwrap().to_owned(),
        gap => format!("{gap:?}"),
    });
    texts.collect()
}

#[test]
fn a_leaving_exclusive_reader_hands_over_exactly_the_unhandled_messages() {
    let mut nodes = Nodes::new([1, 2]);
    let keys = [1, 2].map(|id| {
        let (selection, now) = (Selection::Topic(topic()), nodes.now);
        let key = nodes.get(id).subscribe_exclusively("a", selection, &StartAt::Now, now).0;
        nodes.settle();
        (id, key)
    });
    nodes.pass(Duration::from_secs(1), STEP);
    for text in ["1", "2", "3"] {
        say(&mut nodes, 1, text);
    }
    let first: Vec<_> = keys.iter().map(|&(id, key)| read(&mut nodes, id, key)).collect();
    let reader = first.iter().position(|read| !read.is_empty()).unwrap();
    assert_eq!((&first[reader][..], first[1 - reader].len()), (&["1".to_owned()][..], 0));

    let ((leaving, old), (other, new)) = (keys[reader], keys[1 - reader]);
    assert_eq!(read(&mut nodes, leaving, old), ["2"]);
    nodes.get(leaving).begin_leaving();
    nodes.pass(Duration::from_secs(5), STEP);
    assert!(read(&mut nodes, other, new).is_empty(), "the last message is being handled");
    assert!(read(&mut nodes, leaving, old).is_empty(), "a node that leaves begins nothing new");
    nodes.pass(Duration::from_secs(1), STEP);
    assert_eq!(read(&mut nodes, other, new), ["3"]);
    nodes.kill(leaving);
    nodes.pass(Duration::from_secs(1), STEP);
    say(&mut nodes, other, "4");
    assert_eq!(read(&mut nodes, other, new), ["4"]);
}

#[test]
fn the_next_subscription_of_a_node_continues_where_the_last_one_ended() {
    let mut nodes = Nodes::new([1]);
    let subscribe = |nodes: &mut Nodes| {
        let (selection, now) = (Selection::Topic(topic()), nodes.now);
        nodes.get(1).subscribe_exclusively("a", selection, &StartAt::Now, now).0
    };
    let [first, second] = [subscribe(&mut nodes), subscribe(&mut nodes)];
    for text in ["1", "2"] {
        say(&mut nodes, 1, text);
    }
    assert_eq!(read(&mut nodes, 1, first), ["1"]);
    assert!(read(&mut nodes, 1, second).is_empty());
    nodes.get(1).unsubscribe(first);
    nodes.pass(Duration::from_secs(1), STEP);
    assert_eq!(read(&mut nodes, 1, second), ["1"], "it was not confirmed");
    assert_eq!(read(&mut nodes, 1, second), ["2"]);
}

/// Goal: a subscription gets what is published after it has begun, although another node reads first.
#[test]
fn the_first_exclusive_subscription_sets_the_start_position_for_all() {
    let mut nodes = Nodes::new([1, 2]);
    let is_next = is_first(&mut nodes, 1, "subscription /a\na");
    let [first, reader] = if is_next { [2, 1] } else { [1, 2] };
    let subscribe = |nodes: &mut Nodes, id: u64| {
        let (selection, now) = (Selection::Topic(topic()), nodes.now);
        let key = nodes.get(id).subscribe_exclusively("a", selection, &StartAt::Now, now).0;
        nodes.settle();
        key
    };
    subscribe(&mut nodes, first);
    say(&mut nodes, first, "m");
    let key = subscribe(&mut nodes, reader);
    nodes.pass(Duration::from_secs(1), STEP);
    assert_eq!(read(&mut nodes, reader, key), ["m"]);
}

/// Goal: an exclusive subscription that waits on another node does not make the active reader start over.
#[test]
fn exclusive_subscriptions_that_begin_together_read_a_message_once() {
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let mut nodes = Nodes::new([1, 2]);
        nodes.pass(Duration::from_secs(1), STEP);
        let keys = [1, 2].map(|id| {
            let (selection, now) = (Selection::Topic(topic()), nodes.now);
            (id, nodes.get(id).subscribe_exclusively(name, selection, &StartAt::Now, now).0)
        });
        let reader =
            if is_first(&mut nodes, 1, &format!("subscription /a\n{name}")) { 1 } else { 2 };
        let (now, to) = (nodes.now, crate::proto::Recipients::Everyone);
        nodes.get(reader).publish(&topic(), to, "m".into(), now).unwrap();
        let mut all = Vec::new();
        for _ in 0..3 {
            all.extend(keys.iter().flat_map(|&(id, key)| read(&mut nodes, id, key)));
            nodes.pass(Duration::from_secs(1), STEP);
        }
        assert_eq!(all, ["m"], "{name}");
    }
}

#[test]
fn a_later_cancel_wins_although_another_node_has_set_more_timers() {
    let mut nodes = Nodes::new([1, 2]);
    let (now, minute) = (nodes.now, Duration::from_secs(60));
    for id in [1, 2] {
        nodes.get(id).set_calendar(Duration::from_secs(1_800_000_000), now);
    }
    let set = |nodes: &mut Nodes, name| {
        nodes.get(2).publish_later((&topic(), name), &"m".into(), minute, None, now).unwrap();
    };
    set(&mut nodes, "end");
    nodes.settle();
    for name in ["a", "b", "c", "end"] {
        set(&mut nodes, name);
    }
    assert!(nodes.get(1).cancel_later(&topic(), "end", now + Duration::from_secs(1)).unwrap());
    nodes.settle();
    assert_eq!([1, 2].map(|id| nodes.get(id).is_waiting(&topic(), "end")), [false, false]);
}

#[test]
fn a_reader_that_learns_of_a_further_position_does_not_get_its_current_message_again() {
    let mut nodes = Nodes::new([1]);
    let (topics, now) = (Selection::Topic(topic()), nodes.now);
    let (key, start) = nodes.get(1).subscribe_exclusively("a", topics, &StartAt::Now, now);
    nodes.pass(Duration::from_secs(1), STEP);
    say(&mut nodes, 1, "first");
    say(&mut nodes, 1, "second");
    let core = nodes.get(1);
    assert_eq!(core.read_subscription(key, ALL).unwrap().len(), 1);
    core.subscriptions.skip_to(key, start, &core.replica);
    assert_eq!(read(&mut nodes, 1, key), ["second"]);
}

/// Goal: after a partition heals, the side that missed a cancellation stops publishing the periodic message.
#[test]
fn a_periodic_message_stays_cancelled_after_a_long_partition() {
    let mut nodes = Nodes::new([1, 2]);
    let (now, period) = (nodes.now, Duration::from_secs(10));
    let place = (&topic(), "clock");
    nodes.get(1).publish_later(place, &"tick".into(), period, Some(period), now).unwrap();
    nodes.settle();
    let ends = [(1, NodeId::from_bits(2)), (2, NodeId::from_bits(1))];
    for (id, peer) in ends {
        nodes.get(id).handle_link_down(peer);
        nodes.get(id).handle_dead(peer, now);
    }
    assert!(nodes.get(1).cancel_later(&topic(), "clock", now).unwrap());
    nodes.pass(Duration::from_secs(720), Duration::from_secs(1));
    assert!(nodes.get(2).is_waiting(&topic(), "clock"));
    let now = nodes.now;
    let have = [2, 1].map(|id| nodes.get(id).replica().applied().clone());
    for ((id, peer), have) in ends.into_iter().zip(have) {
        nodes.get(id).handle_link_up(peer, have, now);
    }
    nodes.settle();
    nodes.pass(Duration::from_secs(2), STEP);
    assert!(![1, 2].into_iter().any(|id| nodes.get(id).is_waiting(&topic(), "clock")));
}

#[test]
fn a_snapshot_neither_revives_nor_keeps_a_deleted_record() {
    let now = Nodes::new([]).now;
    let fresh = || Replica::new(NodeId::from_bits(9), CoreLimits::default().log);
    let timer = |name| TimerKey::new(&topic(), name).record();
    let apply = |replica: &mut Replica, (node, seq), name, value: Option<&'static str>| {
        let value = value.map(Bytes::from);
        let op = Op::RecordSet { key: timer(name), number: seq + 1, value };
        replica.apply(MessageId::new(NodeId::from_bits(node), Seq::new(seq)), op, now);
    };
    let [mut here, mut behind, mut other] = [fresh(), fresh(), fresh()];
    for replica in [&mut here, &mut behind, &mut other] {
        apply(replica, (1, 0), "a", Some("m"));
    }
    apply(&mut here, (1, 1), "a", None);
    here.sweep_tombstones(now + Duration::from_secs(3_600));
    assert_eq!(here.records().iter().count(), 0);
    tell(&here, &mut behind, now);
    assert!(behind.records().get(&timer("a")).is_none(), "no record is left");
    apply(&mut other, (2, 0), "b", Some("m"));
    tell(&other, &mut here, now);
    let known = ["a", "b"].map(|name| here.records().get(&timer(name)).is_some());
    assert_eq!(known, [false, true]);
}

#[test]
fn a_list_of_scheduled_messages_continues_after_a_message_or_from_a_topic() {
    let mut nodes = Nodes::new([1]);
    let (now, core) = (nodes.now, nodes.get(1));
    for (topic, name) in [("/b", "x"), ("/a", "x"), ("/b", "")] {
        let topic = crate::id::TopicName::parse(topic).unwrap();
        core.publish_later((&topic, name), &"m".into(), STEP, None, now).unwrap();
    }
    let after = |cursor| {
        Vec::from_iter(core.view().scheduled_after(cursor).map(|message| message.key.to_string()))
    };
    assert_eq!(after(""), ["/a\nx", "/b\n", "/b\nx"]);
    assert_eq!(after("/b"), ["/b\n", "/b\nx"]);
    assert_eq!(after("/b\n"), ["/b\nx"]);
}

#[test]
fn a_node_that_joins_later_publishes_a_scheduled_message_on_time() {
    let (mut nodes, minute) = (Nodes::new([1]), Duration::from_secs(60));
    let now = nodes.now;
    nodes.get(1).publish_later((&topic(), "end"), &"m".into(), 2 * minute, None, now).unwrap();
    nodes.pass(minute, Duration::from_secs(1));
    nodes.start(2);
    nodes.pass(Duration::from_secs(1), STEP);
    nodes.kill(1);
    nodes.pass(minute, Duration::from_secs(1));
    assert_eq!(nodes.get(2).accounting().published.accepted, 1);
}

#[test]
fn scheduled_messages_that_are_due_together_are_published_in_batches() {
    let mut nodes = Nodes::new([]);
    let limits = CoreLimits { at_once: 2.try_into().unwrap(), ..CoreLimits::default() };
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    let (now, second) = (nodes.now, Duration::from_secs(1));
    for name in ["1", "2", "3", "4", "5"] {
        nodes.get(1).publish_later((&topic(), name), &name.into(), second, None, now).unwrap();
    }
    let core = nodes.get(1);
    core.handle_timeout(now + second);
    assert_eq!(core.accounting().published.accepted, 2);
    for _ in 0..2 {
        let due = core.poll_timeout().unwrap();
        assert!(due <= now + second + Duration::from_millis(2), "the rest comes soon");
        core.handle_timeout(due);
    }
    assert_eq!(core.accounting().published.accepted, 5);
}

#[test]
fn missed_periods_are_skipped_and_an_unreadable_schedule_is_ignored() {
    let mut nodes = Nodes::new([1, 2]);
    let (now, period) = (nodes.now, Duration::from_secs(10));
    let later = (&topic(), "tick");
    nodes.get(1).publish_later(later, &"m".into(), period, Some(period), now).unwrap();
    let two = NodeId::from_bits(2);
    let id = MessageId::new(two, nodes.get(2).replica().applied().get(two));
    let key = TimerKey::new(&topic(), "?").record();
    let op = Op::RecordSet { key, number: 1, value: Some(Bytes::from("?")) };
    let encoded = Encoded::op(id, &op);
    nodes.get(1).handle_frame(two, Frame::Operation { id, op, encoded }, now);
    nodes.settle();
    nodes.kill(2);
    let published = |nodes: &mut Nodes| nodes.get(1).accounting().stored.accepted;
    nodes.pass(Duration::from_secs(9), STEP);
    assert_eq!(published(&mut nodes), 0);
    nodes.pass(Duration::from_secs(26), Duration::from_secs(26));
    assert_eq!(published(&mut nodes), 1, "two more are skipped");
    nodes.pass(Duration::from_secs(4), STEP);
    assert_eq!(published(&mut nodes), 1);
    nodes.pass(Duration::from_secs(2), STEP);
    assert_eq!(published(&mut nodes), 2, "the next one comes in time");
    let turns = nodes.get(1).view().scheduled_after("").next().unwrap().published;
    assert_eq!(turns, 4, "skipped periods use up their keys");
    let now = nodes.now;
    assert!(nodes.get(1).cancel_later(&topic(), "tick", now).unwrap());
}

#[test]
fn a_joining_session_gets_the_latest_message_whatever_its_age() {
    let mut nodes = Nodes::new([1, 2]);
    let now = nodes.now;
    for id in [1, 2] {
        let history = History { messages: 4, kept_for: Duration::MAX, ..History::default() };
        nodes.get(id).set_history(vec![("/*".parse().unwrap(), history)], now);
        nodes.get(id).set_latest(vec!["/a".parse().unwrap()]);
    }
    for text in ["1", "2", "3"] {
        say(&mut nodes, 1, text);
    }
    nodes.pass(Duration::from_secs(3_600), Duration::from_secs(10));
    let (key, now) = (nodes.attach(2), nodes.now);
    nodes.get(2).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let batch = nodes.get(2).read(key, ALL);
    let texts: Vec<_> =
        batch.entries.iter().map(|entry| entry.message().as_text().unwrap()).collect();
    assert_eq!((&texts[..], batch.gaps.len()), (&["3"][..], 0));
}

fn is_first(nodes: &mut Nodes, id: u64, duty: &str) -> bool {
    let (duty, now) = (crate::proto::duties::Duty::named(duty), nodes.now);
    nodes.get(id).rank(crate::proto::Act::TakeJob, duty, now) == Some(0)
}
