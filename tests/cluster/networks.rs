//! Chats on several hosts: how they find each other, and how they react when the network fails.

use std::{future::Future, time::Duration};

use crate::support::{self, Chat, Client, Hosts, Mark, Place, Stamp, Switch, limit, post};

/// The time limit for nodes to notice a partition.
const PARTITION: Duration = Duration::from_millis(2_500);

/// The time limit for nodes to become one cluster again after a partition.
const HEAL: Duration = Duration::from_secs(2);

/// The arguments of a chat that chooses its address.
const ANY_ADDRESS: &[&str] = &["--node", "0.0.0.0:5701", "--multicast"];

/// Runs a test in a network of its own, on a thread that runs nothing else.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
fn on_hosts<F: Future<Output = ()>>(
    hosts: usize,
    name: &'static str,
    test: impl FnOnce(Hosts, Place) -> F + Send + 'static,
) {
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let hosts = Hosts::enter(hosts);
        runtime.block_on(test(hosts, Place::new(name)));
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Waits until each chat has logged this many members since its mark. Returns the time from
/// `since` to the last of those log lines.
async fn all_see(chats: &[&Chat], members: usize, marks: &[Mark], since: Stamp) -> Duration {
    let mut longest = Duration::ZERO;
    for (chat, &mark) in chats.iter().zip(marks) {
        longest = longest.max(chat.sees(members, mark).await.since(since));
    }
    longest
}

/// Starts a chat on each of `count` hosts, with `more` arguments for discovery. Returns once
/// they have found each other.
async fn one_on_each(hosts: &Hosts, count: usize, place: &Place, more: &[&str]) -> Vec<Chat> {
    let mut chats = Vec::new();
    for host in 0..count {
        let node = format!("{}:5701", Hosts::ip(host));
        chats.push(hosts.chat(host, 8080, place, &[&["--node", &node], more].concat()).await);
    }
    let all: Vec<_> = chats.iter().collect();
    all_see(&all, count, &vec![Mark::default(); count], Stamp::now()).await;
    chats
}

fn marks(chats: &[&Chat]) -> Vec<Mark> {
    chats.iter().map(|chat| chat.mark()).collect()
}

/// Checks that a message posted to the first chat reaches a client of each chat.
async fn a_message_comes_to_all(chats: &[&Chat]) {
    let mut clients = Vec::new();
    for chat in chats {
        clients.push(Client::bare(chat.http(), "/chat/hosts").await);
    }
    let answer = post(chats[0].http(), "/chat/hosts", b"hello").await;
    assert_eq!(answer.status, 200);
    for client in &mut clients {
        assert_eq!(client.text().await, "hello");
    }
}

#[test]
#[ignore = "full tier: network namespaces"]
fn two_processes_on_each_of_three_hosts_find_each_other_by_multicast() {
    on_hosts(3, "multicast", async |hosts, place| {
        let mut chats = Vec::new();
        for host in 0..3 {
            for process in 0..2 {
                let node = format!("{}:{}", Hosts::ip(host), 5701 + process);
                let args = ["--node", &node, "--multicast"];
                chats.push(hosts.chat(host, 8080 + process, &place, &args).await);
            }
        }
        let chats: Vec<_> = chats.iter().collect();
        all_see(&chats, 6, &[Mark::default(); 6], Stamp::now()).await;
        a_message_comes_to_all(&chats).await;
    });
}

/// Method: the nodes start with no address, or with that of a bridge. Then the network comes, and later changes.
#[test]
#[ignore = "full tier: network namespaces"]
fn nodes_become_one_cluster_although_their_addresses_come_late_and_change() {
    on_hosts(3, "late", async |hosts, place| {
        let mut chats = Vec::new();
        for host in 0..3 {
            hosts.drop_address(host);
            if host > 0 {
                hosts.add_bridge(host);
            }
            chats.push(hosts.chat_at(host, "127.0.0.1:8080", &place, ANY_ADDRESS).await);
        }
        let chats: Vec<_> = chats.iter().collect();
        for first in [0, 10] {
            let (before, came) = (marks(&chats), Stamp::now());
            (0..3).for_each(|host| hosts.add_address(host, first + host));
            println!("one cluster after {:?}", all_see(&chats, 3, &before, came).await);
            let before = marks(&chats);
            (0..3).for_each(|host| hosts.drop_address(host));
            all_see(&chats, 1, &before, came).await;
        }
    });
}

#[test]
#[ignore = "full tier: network namespaces"]
fn nodes_that_hear_each_other_and_cannot_link_say_so() {
    on_hosts(2, "heard", async |hosts, place| {
        hosts.silence(0, 1);
        hosts.silence(1, 0);
        let chats = [0, 1].map(|host| hosts.chat(host, 8080, &place, ANY_ADDRESS));
        let chats = futures_util::future::join_all(chats).await;
        for (chat, other) in chats.iter().zip([1, 0]) {
            let warning = format!("sends beacons, and does not answer at {}", Hosts::ip(other));
            chat.logs(&warning, Mark::default()).await;
        }
        hosts.hear_again(0, 1);
        hosts.hear_again(1, 0);
        all_see(&[&chats[0], &chats[1]], 2, &[Mark::default(); 2], Stamp::now()).await;
    });
}

/// Method: another program occupies the beacon port on one host, and then releases it.
#[test]
#[ignore = "full tier: network namespaces"]
fn nodes_find_each_other_once_the_beacon_port_is_free() {
    on_hosts(2, "occupied", async |hosts, place| {
        let occupied = hosts.occupy(0, 54570);
        let mut chats = Vec::new();
        for host in 0..2 {
            let node = format!("{}:5701", Hosts::ip(host));
            let args = ["--node", &node, "--multicast"];
            chats.push(hosts.chat(host, 8080, &place, &args).await);
        }
        chats[0].logs("beacons unavailable", Mark::default()).await;
        drop(occupied);
        all_see(&[&chats[0], &chats[1]], 2, &[Mark::default(); 2], Stamp::now()).await;
    });
}

/// Goal: local nodes need no multicast, and do not disturb another cluster on the ports between them.
///
/// Method: on one host no socket may join a group, and on the other the beacon port is taken. The nodes of two
/// clusters start in turn on the default ports, next to a port of another program and to empty ones.
#[test]
#[ignore = "full tier: network namespaces"]
fn local_nodes_find_each_other_without_multicast() {
    on_hosts(2, "neighbors", async |hosts, place| {
        let other_place = Place::new("other-neighbors");
        hosts.forbid_multicast(0);
        let _beacon_port = hosts.occupy(1, 54570);
        for host in 0..2 {
            let _other_program = hosts.occupy(host, 5702);
            let mut chats = Vec::new();
            for (port, place) in (8080..).zip([&place, &other_place, &place, &other_place]) {
                chats.push(hosts.chat(host, port, place, &[]).await);
            }
            for pair in [[&chats[0], &chats[2]], [&chats[1], &chats[3]]] {
                all_see(&pair, 2, &[Mark::default(); 2], Stamp::now()).await;
                a_message_comes_to_all(&pair).await;
            }
            for line in chats.iter().flat_map(|chat| chat.since(Mark::default())) {
                let is_about_strangers = ["Members [3]", "rejected", "forged", "different cluster"];
                assert!(!is_about_strangers.iter().any(|text| line.contains(text)), "{line}");
            }
        }
    });
}

/// Method: start it in the test's own namespace, where the beacon port is taken.
#[test]
#[ignore = "full tier: network namespaces"]
fn hello_prints_warnings() {
    on_hosts(0, "hello", async |_hosts, place| {
        let _beacon_port = std::net::UdpSocket::bind("0.0.0.0:54570").unwrap();
        let hello = Chat::start_program(support::example("hello"), &place, &["127.0.0.1:0"]).await;
        hello.logs("beacons unavailable", Mark::default()).await;
    });
}

#[test]
#[ignore = "full tier: network namespaces"]
fn nodes_find_each_other_by_a_shared_dns_name() {
    on_hosts(3, "names", async |hosts, place| {
        hosts.name(&place, "nodes.test", &[0, 1, 2]);
        let chats = one_on_each(&hosts, 3, &place, &["--dns", "nodes.test:5701"]).await;
        let chats: Vec<_> = chats.iter().collect();
        a_message_comes_to_all(&chats).await;
    });
}

#[test]
#[ignore = "full tier: network namespaces"]
fn a_cluster_splits_when_a_node_moves_to_another_switch_and_heals_when_it_returns_in_time() {
    on_hosts(3, "split", async |hosts, place| {
        let chats = one_on_each(&hosts, 3, &place, &["--multicast"]).await;
        let chats: Vec<_> = chats.iter().collect();
        let (mut worst_split, mut worst_heal) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..support::rounds(2) {
            let (before, cut) = (marks(&chats), Stamp::now());
            hosts.move_to(2, Switch::Second);
            let split = all_see(&chats[..2], 2, &before, cut).await;
            let split = split.max(all_see(&chats[2..], 1, &before[2..], cut).await);
            assert!(split <= limit(PARTITION), "{split:?}");
            let (before, mended) = (marks(&chats), Stamp::now());
            hosts.move_to(2, Switch::First);
            let heal = all_see(&chats, 3, &before, mended).await;
            assert!(heal <= limit(HEAL), "{heal:?}");
            (worst_split, worst_heal) = (worst_split.max(split), worst_heal.max(heal));
        }
        println!("worst: split seen after {worst_split:?}, healed after {worst_heal:?}");
        a_message_comes_to_all(&chats).await;
    });
}

/// Goal: peers remove a node whose outgoing packets are lost, although it still receives theirs. It
/// rejoins once its packets arrive again.
#[test]
#[ignore = "full tier: network namespaces"]
fn a_node_is_removed_while_its_outgoing_packets_are_lost() {
    on_hosts(3, "one-way", async |hosts, place| {
        let chats = one_on_each(&hosts, 3, &place, &["--multicast"]).await;
        let chats: Vec<_> = chats.iter().collect();
        let (before, cut) = (marks(&chats), Stamp::now());
        hosts.silence(2, 0);
        hosts.silence(2, 1);
        let given_up = all_see(&chats[..2], 2, &before, cut).await;
        let (before, mended) = (marks(&chats[..2]), Stamp::now());
        hosts.hear_again(2, 0);
        hosts.hear_again(2, 1);
        let back = all_see(&chats[..2], 3, &before, mended).await;
        println!("given up after {given_up:?}, back after {back:?}");
        a_message_comes_to_all(&chats).await;
    });
}

#[test]
#[ignore = "full tier: network namespaces"]
fn nodes_stay_members_on_a_saturated_network() {
    on_hosts(2, "slow", async |hosts, place| {
        hosts.slow_down(0, 2_000);
        hosts.slow_down(1, 2_000);
        let chats = one_on_each(&hosts, 2, &place, &["--multicast"]).await;
        let chats: Vec<_> = chats.iter().collect();
        let mut reader = Client::bare(chats[1].http(), "/chat/hosts").await;
        let before = marks(&chats);
        let long = "x".repeat(64 << 10);
        // The throttled network needs some seconds to carry these messages.
        for number in 0..24 {
            let text = format!("{number} {long}");
            let answer = post(chats[0].http(), "/chat/hosts", text.as_bytes()).await;
            assert_eq!(answer.status, 200);
        }
        for number in 0..24 {
            let text = reader.text().await;
            assert!(text.starts_with(&format!("{number} ")), "{number}: {:.20}", text);
        }
        for (chat, mark) in chats.iter().zip(before) {
            let deaths = chat.since(mark).into_iter().filter(|line| line.contains(" died"));
            assert_eq!(deaths.collect::<Vec<_>>(), Vec::<String>::new());
        }
    });
}
