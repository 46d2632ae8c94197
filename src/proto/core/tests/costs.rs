//! Tests of the traffic between nodes that messages and new nodes cause.

use super::*;
use crate::{
    id::PushKey,
    proto::{History, LiveTopic, Mark, Post, Push, Selection, StartAt, tools::work},
};

const MESSAGES: usize = 200;

/// Returns how many frames and bytes the nodes send for each message, in addition to what they send anyway.
///
/// One node publishes 100 messages of 256 bytes a second. A client of another node reads them, and confirms
/// them 20 times a second.
fn cost_of_a_message(count: u64) -> [f64; 2] {
    let mut nodes = Nodes::new(1..=count);
    let (key, now) = (nodes.attach(2), nodes.now);
    nodes.get(2).join(session(), &topic(), now).unwrap();
    let step = Duration::from_millis(10);
    nodes.pass(Duration::from_secs(2), step);
    let [usual, busy] = [false, true].map(|publishes| {
        nodes.sent = [0; 2];
        for number in 0..MESSAGES {
            if publishes {
                let (now, message) = (nodes.now, Message::from("m".repeat(256)));
                nodes.get(1).publish(&topic(), Recipients::Everyone, message, now).unwrap();
                nodes.settle();
            }
            if publishes && number % 5 == 4 {
                assert_eq!(nodes.receive(2, key), 5);
            }
            nodes.pass(step, step);
        }
        nodes.sent
    });
    [0, 1].map(|kind| (busy[kind] - usual[kind]) as f64 / MESSAGES as f64)
}

/// Goal: a message costs the same per peer with twenty nodes as with three. If each node promptly confirmed
/// each message to all others, ten nodes would send twice as many frames.
#[test]
#[ignore = "full tier: slow"]
fn frames_and_bytes_of_a_message_grow_linearly_with_the_nodes() {
    let for_each_further =
        |count: u64| cost_of_a_message(count).map(|cost| cost / (count - 1) as f64);
    let of_three = for_each_further(3);
    for count in [4, 5, 7, 10, 20] {
        let found = for_each_further(count);
        let ratios = [found[0] / of_three[0], found[1] / of_three[1]];
        let told = format!("{count} nodes: {found:.2?} for each, three: {of_three:.2?}");
        assert!(ratios.iter().all(|ratio| *ratio < 1.25), "{told}");
    }
}

#[test]
fn a_topic_without_messages_causes_no_reports() {
    let frames_with = |quiet_topics: usize| {
        let mut nodes = Nodes::new(1..=2);
        let (key, now) = (nodes.attach(2), nodes.now);
        let quiet =
            (0..quiet_topics).map(|number| TopicName::parse(&format!("/quiet/{number}")).unwrap());
        for topic in quiet.chain([topic()]) {
            nodes.get(2).join(session(), &topic, now).unwrap();
        }
        nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
        nodes.sent = [0; 2];
        for _ in 0..10 {
            nodes.publish(1);
            assert_eq!(nodes.receive(2, key), 1);
            nodes.pass(Duration::from_millis(100), Duration::from_millis(100));
        }
        nodes.sent[0]
    };
    assert_eq!(frames_with(5), frames_with(0));
}

/// Returns three nodes that keep 30 messages, and only the last operations of their journals.
fn old_cluster() -> Nodes {
    let mut limits = CoreLimits { at_once: 8.try_into().unwrap(), ..CoreLimits::default() };
    limits.tail.ops = 4.try_into().unwrap();
    let mut nodes = Nodes::new([]);
    (1..=3).for_each(|id| nodes.add(Core::new(NodeId::from_bits(id), limits)));
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    (0..30).for_each(|number| nodes.publish(1 + number % 3));
    nodes
}

/// Links the new node 4 to `peers`. Each peer checks what node 4 lacks before node 4 has received anything.
fn join(nodes: &mut Nodes, peers: &[u64]) {
    let now = nodes.now;
    let mut new = Core::new(NodeId::from_bits(4), CoreLimits::default());
    for &peer in peers {
        let peer = nodes.get(peer);
        new.handle_link_up(peer.id(), peer.replica().applied().clone(), now);
        peer.handle_link_up(new.id(), Position::new(), now);
        assert_eq!(peer.poll_transmit(new.id(), Lane::Journal, usize::MAX, now), []);
    }
    nodes.cores.insert(new.id(), new);
}

fn snapshots_made(nodes: &Nodes) -> Vec<u64> {
    nodes.cores.values().map(|core| core.peers.snapshots_made()).collect()
}

#[test]
fn a_new_node_gets_its_snapshot_from_one_donor() {
    let mut nodes = old_cluster();
    join(&mut nodes, &[1, 2, 3]);
    nodes.settle();
    assert_eq!(nodes.get(4).view().usage().messages, 30);
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
    assert_eq!(snapshots_made(&nodes), [1, 0, 0, 0]);
}

#[test]
fn the_next_node_sends_a_snapshot_if_the_donor_does_not_reach_the_new_one() {
    let mut nodes = old_cluster();
    join(&mut nodes, &[2, 3]);
    nodes.pass(Duration::from_secs(3), Duration::from_millis(100));
    assert_eq!(nodes.get(4).view().usage().messages, 30);
    assert_eq!(snapshots_made(&nodes), [0, 1, 0, 0]);
}

/// Returns four nodes, of which node 1 is busy. A client of node 3 reads the topic.
fn busy_cluster() -> Nodes {
    let mut nodes = Nodes::new(1..=4);
    nodes.attach(3);
    let now = nodes.now;
    nodes.get(3).join(session(), &topic(), now).unwrap();
    (0..110).for_each(|_| nodes.publish(1));
    for core in nodes.cores.values_mut() {
        core.outputs().lanes.clear();
    }
    nodes
}

/// Returns the peers for which a node's journal lane is woken. `None` stands for all.
fn woken(core: &mut Core) -> Vec<Option<u64>> {
    let due = take(core.outputs().lanes).into_iter().filter(|(lane, _)| *lane == Lane::Journal);
    due.map(|(_, peer)| peer.map(NodeId::to_bits)).collect()
}

fn publish_to(nodes: &mut Nodes, topic: &str) -> MessageId {
    let (topic, now) = (TopicName::parse(topic).unwrap(), nodes.now);
    nodes.get(1).publish(&topic, Recipients::Everyone, "m".into(), now).unwrap()
}

#[test]
fn a_busy_node_wakes_only_the_readers_of_a_message_or_the_keeper_of_its_copy() {
    let mut nodes = busy_cluster();
    for (topic, expected) in [("/a", 3), ("/unread", 2)] {
        publish_to(&mut nodes, topic);
        assert_eq!(woken(nodes.get(1)), [Some(expected)]);
    }
    let (core, idle) = (nodes.get(1), NodeId::from_bits(4));
    let due = core.poll_reports(idle).unwrap();
    core.poll_transmit(idle, Lane::Progress, usize::MAX, due);
    assert_eq!(woken(core), [None]);
    assert!(due <= nodes.now + Duration::from_millis(50));
}

#[test]
fn a_node_with_a_subscription_gets_every_message_at_once() {
    let mut nodes = busy_cluster();
    let (key, _) = nodes.get(4).subscribe(Selection::Topic(topic()), &StartAt::Now);
    nodes.settle();
    publish_to(&mut nodes, "/a");
    assert_eq!(woken(nodes.get(1)), [Some(3), Some(4)]);
    nodes.get(4).unsubscribe(key);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(50));
    assert!(nodes.get(1).peers.get(NodeId::from_bits(4)).unwrap().accepts_batches);
}

#[test]
fn a_node_whose_session_joins_a_topic_gets_the_batch_at_once() {
    let mut nodes = busy_cluster();
    let (session, now) = (SessionId::from_bits(99), nodes.now);
    nodes.get(4).attach(None, session, "/a", &Holder::default(), now);
    nodes.settle();
    assert_eq!(woken(nodes.get(1)), [Some(4)]);
}

#[test]
fn a_message_is_confirmed_at_once_only_if_somebody_waits() {
    let mut nodes = busy_cluster();
    let id = publish_to(&mut nodes, "/a");
    nodes.settle();
    assert_eq!(nodes.get(1).stored_on(id), 0);
    nodes.get(1).watch_stored(id, 3);
    assert_eq!(woken(nodes.get(1)), [Some(2), Some(3), Some(4)]);
    nodes.settle();
    assert_eq!(nodes.get(1).stored_on(id), 3);
}

#[test]
fn the_journals_of_all_nodes_together_keep_to_the_memory_budget() {
    let limits = CoreLimits::default().within(Some(100_000));
    let mut nodes = Nodes::new([]);
    (1..=5).for_each(|id| nodes.add(Core::new(NodeId::from_bits(id), limits)));
    (0..500).for_each(|number| nodes.publish(1 + number % 5));
    for core in nodes.cores.values() {
        let bytes: usize = core.peers.tails.iter().map(|tail| tail.bytes()).sum();
        assert!((9_000..=10_000).contains(&bytes), "{bytes}");
        assert_eq!((core.replica().applied().total(), core.peers.snapshots_made()), (500, 0));
    }
}

#[test]
fn a_burst_of_fleeting_messages_reaches_another_node_completely() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(2);
    let now = nodes.now;
    nodes.get(2).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let message = crate::proto::Fleeting::new(None, topic(), Recipients::Everyone, "m".into());
    (0..500).for_each(|_| nodes.get(1).publish_fleeting(&message).unwrap());
    let frames = nodes.get(1).poll_transmit(NodeId::from_bits(2), Lane::Journal, usize::MAX, now);
    assert_eq!(frames.len(), 500);
}

/// Goal: deferring the reports on a large topic repeats no message after a crash.
#[test]
fn a_session_of_a_large_topic_resumes_after_its_latest_report() {
    for is_adopted in [false, true] {
        let limits = CoreLimits { at_once: 1.try_into().unwrap(), ..CoreLimits::default() };
        let mut nodes = Nodes::new([]);
        (1..=2).for_each(|id| nodes.add(Core::new(NodeId::from_bits(id), limits)));
        let key = nodes.attach(1);
        let now = nodes.now;
        let other = SessionId::from_bits(99);
        nodes.get(2).attach(None, other, "/a", &Holder::default(), now);
        nodes.get(2).join(other, &topic(), now).unwrap();
        nodes.get(1).join(session(), &topic(), now).unwrap();
        nodes.settle();
        let acknowledged = |nodes: &mut Nodes, id| {
            nodes.get(id).replica().membership(session(), &topic()).unwrap().acknowledged.clone()
        };
        for round in 0..4 {
            let now = nodes.now;
            let id = nodes.get(2).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
            let watch = (round == 2).then(|| nodes.get(2).watch_settled(id));
            nodes.settle();
            nodes.now += Duration::from_millis(50); // Reports are due, and no sweep runs.
            assert_eq!(nodes.receive(1, key), 1);
            if let Some(watch) = watch {
                assert!(acknowledged(&mut nodes, 2).covers(id), "a receipt waits for the report");
                nodes.get(2).unwatch(watch);
            }
        }
        let latest = acknowledged(&mut nodes, 1);
        assert_ne!(acknowledged(&mut nodes, 2), latest, "the report is deferred");
        if is_adopted {
            nodes.kill(1);
        } else {
            nodes.cores.remove(&NodeId::from_bits(1));
            nodes.attach(2);
        }
        assert_eq!(acknowledged(&mut nodes, 2), latest);
    }
}

#[test]
fn a_new_link_gets_the_progress_reports_of_all_topics_in_batches() {
    let mut nodes = old_cluster();
    let mut now = nodes.now;
    let core = nodes.get(1);
    for number in 0..39 {
        let topic = TopicName::parse(&format!("/{number}")).unwrap();
        core.join(session(), &topic, now).unwrap();
        core.publish(&topic, Recipients::Everyone, "m".into(), now).unwrap();
    }
    let new = NodeId::from_bits(4);
    core.handle_link_up(new, Position::new(), now);
    let mut rounds = Vec::new();
    while core.poll_reports(new).is_some() {
        now += Duration::from_secs(1);
        let frames = core.poll_transmit(new, Lane::Progress, usize::MAX, now);
        let frames = frames.iter().map(|frame| Frame::decode(&frame.to_bytes()).unwrap());
        rounds.push(frames.filter(|frame| matches!(frame, Frame::Report(_))).count());
    }
    assert_eq!(rounds, [32, 8]);
}

/// Goal: a patient client is hurried whenever a receipt of any node waits for it, and soon left alone again.
#[test]
fn a_client_confirms_promptly_exactly_while_a_receipt_waits() {
    for seed in 0..seeds(50) {
        let mut dice = crate::proto::dice::Dice::new(seed);
        let mut nodes = Nodes::new([1, 2]);
        let key = patient_client(&mut nodes);
        for _ in 0..20 {
            let (publisher, now) = (1 + dice.roll() % 2, nodes.now);
            let core = nodes.get(publisher);
            let id = core.publish(&topic(), Recipients::Everyone, "x".into(), now).unwrap();
            if dice.below(2) == 0 {
                nodes.settle();
                assert!(!nodes.get(1).read(key, ALL).hurry, "seed {seed}");
            }
            if dice.below(2) == 0 {
                let watch = nodes.get(publisher).await_settled(id);
                if dice.below(3) == 0 {
                    let relinked = nodes.cores.pop_last().unwrap().1;
                    nodes.add(relinked);
                }
                nodes.pass(Duration::from_secs(dice.roll() % 4), Duration::from_millis(250));
                nodes.settle();
                assert!(nodes.get(1).read(key, ALL).hurry, "seed {seed}");
                nodes.receive(1, key);
                nodes.pass(Duration::from_secs(3), Duration::from_millis(250));
                let verdicts = take(nodes.get(publisher).outputs().verdicts);
                assert_eq!(verdicts, [(watch, Verdict::Settled(Some(Ending::Acknowledged)))]);
            }
        }
    }
}

#[test]
fn a_filling_topic_or_a_new_link_makes_even_a_lent_reader_confirm_promptly() {
    let fill = |nodes: &mut Nodes| (0..1_250).for_each(|_| nodes.publish(1));
    let link = |nodes: &mut Nodes| {
        let now = nodes.now;
        nodes.get(1).handle_link_up(NodeId::from_bits(2), Position::new(), now);
    };
    for cause in [fill, link] {
        let mut nodes = Nodes::new([1]);
        let key = patient_client(&mut nodes);
        for _ in 0..3 {
            nodes.publish(1);
            assert!(!nodes.get(1).read(key, ALL).hurry);
        }
        let mut live = LiveTopic::new(nodes.get(1).busy_topic(key).unwrap());
        nodes.get(1).lend(key, &mut live, ()).unwrap();
        cause(&mut nodes);
        let now = nodes.now;
        assert_eq!(nodes.get(1).supply(&mut live, now).len(), 1, "the reader is woken");
        assert!(live.is_empty() && nodes.get(1).read(key, ALL).hurry);
    }
}

#[test]
fn a_post_confirms_all_only_if_it_names_the_last_message_that_filters_have_left() {
    for (withheld, named, is_confirmed) in
        [(0, 3, true), (0, 2, false), (1, 2, true), (1, 1, false), (3, 0, true)]
    {
        let mut nodes = Nodes::new([1]);
        let key = patient_client(&mut nodes);
        nodes.get(1).set_series(key, 5);
        let mut ids = Vec::new();
        for count in [1, 3] {
            (0..count).for_each(|_| nodes.publish(1));
            ids.extend(nodes.get(1).read(key, ALL).entries.iter().map(|entry| entry.id()));
        }
        let (now, core) = (nodes.now, nodes.get(1));
        core.note_filtered(key, ids[1..4 - withheld].last().copied());
        let mut post = Post::new(session(), Some((5, Mark::default())), Vec::new());
        post.had = Some(ids[named]);
        core.post(post, now);
        assert_eq!(core.mark(key).is_none(), is_confirmed, "{withheld} withheld, {named} named");
    }
}

#[test]
fn a_new_reader_does_not_walk_through_the_history() {
    let steps_with = |messages: usize| {
        let mut nodes = Nodes::new([1]);
        let now = nodes.now;
        nodes.get(1).set_history(vec![("/a".parse().unwrap(), History::default())], now);
        (0..messages).for_each(|_| nodes.publish(1));
        let key = patient_client(&mut nodes);
        let before = work::steps();
        assert!(nodes.get(1).read(key, ALL).entries.is_empty());
        let steps = work::steps() - before;
        nodes.publish(1);
        assert_eq!(nodes.receive(1, key), 1);
        steps
    };
    assert_eq!(steps_with(500), steps_with(5));
}

fn patient_client(nodes: &mut Nodes) -> AttachmentKey {
    let key = nodes.attach(1);
    nodes.get(1).allow_delayed_confirmation(key);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    key
}

/// Lets a client of node 1 push, and a handler publish to `topic` at once. Returns the client's attachment.
fn push_to(nodes: &mut Nodes, topic: &str, number: u64) -> AttachmentKey {
    let (sender, now) = (SessionId::from_bits(98), nodes.now);
    let known = nodes.get(1).attachment_of(sender);
    let attachment = known.unwrap_or_else(|| {
        let key = nodes.get(1).attach(None, sender, "/a", &Holder::default(), now).key;
        nodes.settle();
        key
    });
    let key = PushKey::Counted { epoch: 9, number };
    let core = nodes.get(1);
    core.outputs().lanes.clear();
    core.peers.set_corked(true);
    assert_eq!(core.push(attachment, &key, &"p".into(), now), Push::Accepted);
    core.begin_push(sender, now).unwrap();
    publish_to(nodes, topic);
    let core = nodes.get(1);
    core.finish_push(sender, &key, now);
    core.peers.set_corked(false);
    attachment
}

/// Passes the frames of one lane, and returns how many they were.
fn transmit(nodes: &mut Nodes, from: u64, to: u64, lane: Lane) -> usize {
    let now = nodes.now;
    let frames = nodes.get(from).poll_transmit(NodeId::from_bits(to), lane, usize::MAX, now);
    for frame in &frames {
        let frame = Frame::decode(&frame.to_bytes()).unwrap();
        nodes.get(to).handle_frame(NodeId::from_bits(from), frame, now);
    }
    frames.len()
}

fn is_acknowledged(nodes: &mut Nodes, attachment: AttachmentKey) -> bool {
    !nodes.get(1).read(attachment, ALL).acknowledged.is_empty()
}

#[test]
fn a_whole_push_wakes_one_peer_and_only_that_one_is_asked_to_confirm() {
    let mut nodes = busy_cluster();
    for (number, topic, keeper) in [(1, "/a", 3), (2, "/unread", 2)] {
        let attachment = push_to(&mut nodes, topic, number);
        assert_eq!(woken(nodes.get(1)), [Some(keeper)]);
        assert_eq!(transmit(&mut nodes, 1, keeper, Lane::Journal), 4, "the last is CONFIRM");
        transmit(&mut nodes, keeper, 1, Lane::Progress);
        assert!(is_acknowledged(&mut nodes, attachment));
        assert_eq!(transmit(&mut nodes, 1, 4, Lane::Journal), 3);
        nodes.settle();
    }
}

#[test]
fn a_reader_that_confirms_more_slowly_than_the_successor_does_not_keep_the_copy() {
    let mut nodes = busy_cluster();
    push_to(&mut nodes, "/a", 1);
    transmit(&mut nodes, 1, 3, Lane::Journal);
    nodes.now += Duration::from_millis(5);
    transmit(&mut nodes, 3, 1, Lane::Progress);
    push_to(&mut nodes, "/a", 2);
    assert_eq!(woken(nodes.get(1)), [Some(2), Some(3)]);
}

#[test]
fn a_push_that_only_its_readers_node_has_survives_the_death_of_its_senders_node() {
    let mut nodes = busy_cluster();
    let reader = nodes.get(3).attachment_of(session()).unwrap();
    nodes.receive(3, reader);
    let attachment = push_to(&mut nodes, "/a", 1);
    transmit(&mut nodes, 1, 3, Lane::Journal);
    transmit(&mut nodes, 3, 1, Lane::Progress);
    assert!(is_acknowledged(&mut nodes, attachment));
    let journal = |core: &Core| core.replica().applied().get(NodeId::from_bits(1));
    let end = journal(nodes.get(1));
    assert!(journal(nodes.get(2)) < end && journal(nodes.get(4)) < end);
    nodes.kill(1);
    nodes.pass(Duration::from_secs(1), Duration::from_millis(50));
    assert!(nodes.cores.values().all(|core| journal(core) == end));
    assert_eq!(nodes.receive(3, reader), 1);
}

/// Goal: a frozen reader's node delays an acknowledgement by 100 ms at most, also that of the last push which shares one.
///
/// Method: lanes are polled only when they are woken or their timers are due, as a node does. Node 3 gets nothing.
#[test]
#[ignore = "full tier: slow"]
fn a_frozen_readers_node_delays_an_acknowledgement_until_the_next_beats() {
    for (is_shared, offset_ms) in (0..100).map(|case| (case >= 50, case % 50)) {
        let mut nodes = busy_cluster();
        push_to(&mut nodes, "/a", 1);
        nodes.pass(Duration::from_millis(150 + offset_ms), Duration::from_millis(1));
        (0..110).for_each(|_| nodes.publish(1));
        let now = nodes.now;
        if is_shared {
            (0..110).for_each(|_| _ = nodes.get(1).confirmations.must_request(None, now));
        }
        let attachment = nodes.get(1).attachment_of(SessionId::from_bits(98)).unwrap();
        assert!(is_acknowledged(&mut nodes, attachment));
        push_to(&mut nodes, "/a", 2);
        while !is_acknowledged(&mut nodes, attachment) {
            nodes.now += Duration::from_millis(1);
            assert!(nodes.now <= now + Duration::from_millis(70), "{is_shared}, {offset_ms}");
            for (from, to) in [(1, 2), (1, 4), (2, 1), (4, 1)] {
                transmit_due(&mut nodes, from, to);
            }
        }
    }
}

fn transmit_due(nodes: &mut Nodes, from: u64, to: u64) {
    let (peer, now) = (NodeId::from_bits(to), nodes.now);
    for lane in [Lane::Progress, Lane::Journal] {
        let core = nodes.get(from);
        let is_late = lane == Lane::Progress && core.poll_reports(peer).is_some_and(|at| at <= now);
        let woken = core.outputs().lanes;
        if woken.remove(&(lane, None)) {
            woken.extend((1..=4).map(|id| (lane, Some(NodeId::from_bits(id)))));
        }
        if woken.remove(&(lane, Some(peer))) || is_late {
            transmit(nodes, from, to, lane);
        }
    }
}
