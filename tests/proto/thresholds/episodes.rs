//! The episodes. Each goes beyond some thresholds, by an amount that its seed chooses.

use std::{num::NonZeroUsize, time::Duration};

use exosphere::{
    Message,
    id::{Cause, NodeId, Principal, PushKey, SessionId, TopicName},
    proto::{Close, CloseCode, CloseReason, Dismissal, Dismissed, Holder, Lane, Post, Recipients},
};

use crate::{
    cluster::{Cluster, room},
    driver::Wire,
};

type Episode = fn(&mut Cluster);

pub(crate) const EPISODES: [(&str, Episode); 15] = [
    ("a partition that outlasts a session", |cluster| partition(cluster, 130)),
    ("a partition that outlasts a tombstone", |cluster| partition(cluster, 1_400)),
    ("a long freeze", freeze),
    ("a peer that lags", lag),
    ("a peer without any link", isolate),
    ("a crash loop", crash_again_and_again),
    ("a journal that waits for a dead one", lose_a_dependency),
    ("a flood of pushes", flood_a_session),
    ("a flood of keyed pushes", flood_with_keys),
    ("a flood of messages", flood_topics),
    ("a flood of topics", open_topics),
    ("a flood of closes", close_sessions),
    ("operations on an unknown session", overtake_a_claim),
    ("snapshots that do not arrive", lose_snapshots),
    ("a node with little memory", starve),
];

/// Lets at least so many seconds pass.
fn outlast(cluster: &mut Cluster, seconds: u64) {
    let time = Duration::from_secs(seconds) + cluster.dice.millis(500..1_000 + seconds * 100);
    cluster.pass(time);
}

/// Returns a few more numbers than a limit.
fn beyond(cluster: &mut Cluster, limit: u64) -> std::ops::Range<u64> {
    0..limit + cluster.dice.between(1, 40)
}

fn topic(number: u64) -> TopicName {
    TopicName::parse(&format!("/topic/{number}")).unwrap()
}

/// All clients have open pushes at the healing. One that only the lone node knows is signed out on the other side.
fn partition(cluster: &mut Cluster, seconds: u64) {
    let [lone, other, _] = cluster.first_nodes();
    cluster.limit(|limits| limits.at_once = NonZeroUsize::new(4).unwrap());
    for _ in 0..8 {
        cluster.connect(lone);
    }
    cluster.clients[1].confirms = false;
    cluster.publish(other, &room(), 1);
    cluster.exchange();
    cluster.cut_off(lone);
    cluster.push(0, &"without a copy".into());
    let outcast = cluster.connect(lone);
    cluster.sign_out(outcast, other);
    outlast(cluster, seconds);
    cluster.do_handlers_hang = true;
    for client in 0..cluster.clients.len() {
        cluster.push(client, &"waits".into());
    }
    outlast(cluster, 0);
    cluster.heal();
    outlast(cluster, 3);
}

/// The peers answer late when the node thaws.
fn freeze(cluster: &mut Cluster) {
    let [frozen, other, _] = cluster.first_nodes();
    cluster.frozen = Some(frozen);
    for peer in cluster.driver.nodes().into_iter().filter(|&peer| peer != frozen) {
        cluster.block(peer, frozen);
    }
    outlast(cluster, 2);
    cluster.move_to(0, other);
    let seconds = cluster.dice.pick(&[5, 70, 700]).unwrap();
    outlast(cluster, seconds);
    cluster.frozen = None;
    outlast(cluster, 6);
}

/// Nothing of one node arrives any more, although it is linked and alive.
fn lag(cluster: &mut Cluster) {
    let [late, other, third] = cluster.first_nodes();
    let [poster, outcast, flooder] = [(); 3].map(|()| cluster.connect(late));
    cluster.publish(other, &room(), 1);
    outlast(cluster, 0);
    cluster.block(late, other);
    cluster.block(late, third);
    cluster.do_handlers_hang = true;
    for _ in beyond(cluster, 8_192) {
        cluster.publish(other, &topic(0), 1);
    }
    for _ in 0..2 {
        cluster.push(1, &"slowed".into());
    }
    cluster.do_handlers_hang = false;
    cluster.move_to(0, other);
    cluster.sign_out(outcast, other);
    let session = cluster.clients[poster].session;
    for _ in beyond(cluster, 256) {
        let (core, now) = cluster.at(third);
        core.post(Post::new(session, None, Vec::new()), now);
    }
    for _ in beyond(cluster, 1_024) {
        cluster.push_as(flooder, &PushKey::Named("again".into()), &"unstored".into());
    }
    outlast(cluster, 60);
}

/// A node counts as alive, and has lost all its links.
fn isolate(cluster: &mut Cluster) {
    let [isolated, other, third] = cluster.first_nodes();
    cluster.driver.cut(isolated, other);
    cluster.driver.cut(isolated, third);
    cluster.move_to(0, other);
    outlast(cluster, 8);
}

/// The last node hears of the others only from a snapshot.
fn crash_again_and_again(cluster: &mut Cluster) {
    for _ in beyond(cluster, 32 + 64) {
        let node = cluster.start();
        cluster.publish(node, &room(), 1);
        outlast(cluster, 0);
        cluster.crash(node);
    }
    cluster.start();
    outlast(cluster, 6);
}

/// A node's journal follows an operation that no survivor has.
fn lose_a_dependency(cluster: &mut Cluster) {
    let [first, second, survivor] = cluster.first_nodes();
    cluster.is_busy = false;
    outlast(cluster, 1);
    cluster.block(first, survivor);
    cluster.block(survivor, second);
    for node in [first, second] {
        let cause = Cause::published(PushKey::Named("twice".into()));
        let (core, now) = cluster.at(node);
        core.publish_because(&room(), Recipients::Everyone, "m".into(), Some(cause), now).unwrap();
        outlast(cluster, 0);
    }
    for _ in beyond(cluster, 4_096) {
        cluster.publish(second, &topic(0), 1);
    }
    outlast(cluster, 0);
    cluster.crash(first);
    cluster.crash(second);
    outlast(cluster, 10);
}

fn flood_a_session(cluster: &mut Cluster) {
    cluster.do_handlers_hang = true;
    for _ in beyond(cluster, 64) {
        cluster.push(0, &"small".into());
    }
    for _ in 0..6 {
        cluster.push(1, &Message::binary(vec![0; 1 << 20]));
    }
    outlast(cluster, 1);
    cluster.do_handlers_hang = false;
    for run in beyond(cluster, 16) {
        for number in [1, 1_000, 2_000] {
            cluster.push_as(2, &PushKey::Counted { epoch: 2 + run, number }, &"skips".into());
            cluster.exchange();
        }
    }
}

/// Each push has an answer, which every node keeps. The last one is sent again when it is forgotten.
fn flood_with_keys(cluster: &mut Cluster) {
    let [node, ..] = cluster.first_nodes();
    let session = cluster.clients[0].session;
    cluster.limit(|limits| limits.keys = 500);
    let key = |number: u64| PushKey::Named(format!("event:{number:016x}.1").into());
    let numbers = beyond(cluster, 1_024 + 4);
    let last = numbers.end - 1;
    for number in numbers {
        cluster.push_as(0, &key(number), &"keyed".into());
        let answer = Message::binary(vec![0; if number + 3 > last { 100 << 10 } else { 1 }]);
        let (core, now) = cluster.at(node);
        core.send(session, answer, Some(Cause::new(session, key(number), u32::MAX)), now).unwrap();
        let cause = Some(Cause::published(key(number)));
        core.publish_because(&room(), Recipients::Everyone, "m".into(), cause, now).unwrap();
        cluster.exchange();
    }
    outlast(cluster, 1_200);
    cluster.push_as(0, &key(last), &"keyed".into());
}

/// A client confirms nothing.
fn flood_topics(cluster: &mut Cluster) {
    let [node, other, _] = cluster.first_nodes();
    cluster.clients[0].confirms = false;
    for _ in beyond(cluster, 10_000) {
        cluster.publish(other, &room(), 1);
    }
    for _ in beyond(cluster, 1_024) {
        let (core, now) = cluster.at(other);
        let id = core.publish(&room(), Recipients::Everyone, "m".into(), now).unwrap();
        core.withdraw(&room(), id, Recipients::Everyone, now).unwrap();
    }
    outlast(cluster, 1);
    for _ in 0..18 {
        cluster.publish(node, &room(), 1 << 20);
    }
    cluster.limit(|limits| limits.logs_bytes = 4 << 20);
    outlast(cluster, 1);
}

fn open_topics(cluster: &mut Cluster) {
    let [node, other, _] = cluster.first_nodes();
    let session = cluster.clients[0].session;
    for number in beyond(cluster, 16) {
        let (core, now) = cluster.at(node);
        core.join(session, &topic(number), now).unwrap();
        core.leave(session, &topic(number), now).unwrap();
    }
    outlast(cluster, 1);
    cluster.limit(|limits| limits.topics = 100);
    for number in beyond(cluster, 4_096 + 100) {
        cluster.publish(other, &topic(number), 1);
        if number % 50 == 0 {
            cluster.pass(Duration::from_millis(1));
        }
    }
    outlast(cluster, 6);
}

/// The side that signs a user out forgets that, and a close, before the other side hears of them.
fn close_sessions(cluster: &mut Cluster) {
    let [lone, other, _] = cluster.first_nodes();
    cluster.cut_off(lone);
    let outcast = cluster.connect(lone);
    cluster.sign_out(outcast, other);
    cluster.sign_out(0, other);
    for number in beyond(cluster, 65_536) {
        come_and_go(cluster, other, number);
        if number % 2_000 == 0 {
            cluster.pass(Duration::from_millis(1));
        }
    }
    cluster.limit(|limits| limits.sessions = 1);
    assert!(!cluster.at(other).0.has_room_for_session(None, "/", &Holder::default()));
    outlast(cluster, 1);
}

fn come_and_go(cluster: &mut Cluster, node: NodeId, number: u64) {
    let session = SessionId::from_bits(number.into());
    let (core, now) = cluster.at(node);
    core.attach(None, session, "/", &Holder::default(), now);
    core.close(session, CloseReason::Client, now);
    if number < 16_500 {
        let principal = Principal::new(&format!("user {number}")).unwrap();
        let whom = Dismissed::Person { principal, topic: None };
        core.dismiss(Dismissal::new(whom, &Close::new(CloseCode::Forbidden, "out")), now).unwrap();
    }
}

fn overtake_a_claim(cluster: &mut Cluster) {
    let [owner, other, late] = cluster.first_nodes();
    cluster.block(owner, late);
    cluster.block(late, other);
    let client = cluster.connect(owner);
    let session = cluster.clients[client].session;
    outlast(cluster, 0);
    for number in beyond(cluster, 1_024) {
        let (core, now) = cluster.at(other);
        core.set_attribute(session, "count", Some(&number.to_string()), now).unwrap();
    }
    outlast(cluster, 1);
}

/// Makes the journals of the first nodes too short for a new node.
fn outgrow_journals(cluster: &mut Cluster) {
    let [node, ..] = cluster.first_nodes();
    for _ in beyond(cluster, 8_192) {
        cluster.publish(node, &topic(0), 1);
    }
    outlast(cluster, 7);
}

/// Only the first part of one snapshot arrives.
fn lose_snapshots(cluster: &mut Cluster) {
    outgrow_journals(cluster);
    let new = cluster.start();
    let wires = cluster.first_nodes().map(|from| Wire { from, to: new, lane: Lane::Snapshot });
    cluster.stuck.extend(wires);
    outlast(cluster, 0);
    for wire in wires {
        cluster.driver.transmit(wire, 1, |_| {});
        cluster.driver.deliver(wire);
    }
    cluster.lossy = std::mem::take(&mut cluster.stuck);
    outlast(cluster, 60);
}

/// A new node has no room for a snapshot, and later none for the operations that arrive while it restores one.
fn starve(cluster: &mut Cluster) {
    let nodes = cluster.first_nodes();
    outgrow_journals(cluster);
    let new = cluster.start();
    let mut limits = cluster.limits;
    limits.at_once = NonZeroUsize::MIN;
    // A node's budget also lowers these, and with them their room in a snapshot.
    limits.maps = limits.within(Some(0)).maps;
    for memory_bytes in [1_000, 100_000] {
        limits.memory_bytes = Some(memory_bytes);
        let (core, now) = cluster.at(new);
        core.set_limits(limits, now);
        for _ in 0..100 {
            cluster.pass(Duration::from_millis(1));
            if cluster.at(new).0.is_restoring() {
                for node in nodes {
                    cluster.publish(node, &topic(1), 6_000);
                }
                cluster.exchange();
            }
        }
    }
}
