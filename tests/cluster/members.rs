//! Processes that form one cluster: how fast they find each other, and how fast they notice that one is gone.
//!
//! The times come from the logs of the processes, so they do not depend on when a test reads them.
//! `ROUNDS=20` repeats each measurement 20 times, and `NODES=10` starts ten processes instead of three. The
//! worst cases are printed (`--nocapture`).

use std::time::Duration;

use crate::support::{
    Chat, Client, Mark, Place, Publisher, Received, Sequence, Stamp, limit, rounds, until, within,
};
#[cfg(unix)]
use rustix::process::Signal;

/// The time limits for a restarted process to rejoin, and for its peers to notice a death.
const JOIN: Duration = Duration::from_millis(1500);
const DEATH: Duration = Duration::from_secs(2);
/// The time limit for peers to notice that a process was told to stop.
const STOP: Duration = Duration::from_millis(600);

/// Goal: processes that are given nothing but an HTTP port form one cluster soon after the last start: three
/// within 1 s, five within 1.5 s and ten within 2 s. All of them notice a killed process within 2 s.
///
/// Method: in each round, kill another process, either at once or after a while, when the
/// others know it well.
#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn processes_form_one_cluster_and_notice_a_killed_member_in_time() {
    let nodes = nodes();
    let formed_within = match nodes {
        ..=3 => Duration::from_secs(1),
        4..=5 => Duration::from_millis(1500),
        _ => Duration::from_secs(2),
    };
    let (mut joins, mut deaths) = (Vec::new(), [Vec::new(), Vec::new()]);
    for round in 0..rounds(5) {
        let place = Place::new("many");
        // The processes use the default cluster name. Only they have this test's secret, so no others join.
        let spawn = |_| Chat::spawn(&place, &["--http", "127.0.0.1:0"]);
        let mut chats: Vec<_> = (0..nodes).map(spawn).collect();
        let started = Stamp::now();
        for chat in &chats {
            let joined = chat.sees(nodes, Mark::default()).await.since(started);
            assert!(joined <= limit(formed_within), "{joined:?}");
            joins.push(joined);
        }
        let is_late = round % 2 == 1;
        if is_late {
            // This sleep sets the process's uptime at the kill. It waits for no event.
            tokio::time::sleep(Duration::from_secs(4)).await;
        }
        let mut victim = chats.remove(round % nodes);
        let marks: Vec<_> = chats.iter().map(Chat::mark).collect();
        let killed = victim.kill().await;
        for (chat, mark) in chats.iter().zip(marks) {
            let missed = chat.sees(nodes - 1, mark).await.since(killed);
            assert!(missed <= limit(DEATH), "{missed:?}");
            deaths[usize::from(is_late)].push(missed);
        }
    }
    let [early, late] = deaths.map(spread);
    let joined = spread(joins);
    println!("{nodes} nodes, {} rounds: joined {joined}; missed {early}, later {late}", rounds(5));
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn a_node_logs_each_member_event_once_and_warns_of_a_death_in_time() {
    let place = Place::new("lines");
    let watcher = Chat::join(&place).await;
    for (signal, last) in [(Signal::TERM, " left"), (Signal::KILL, " died")] {
        let mark = watcher.mark();
        let mut peer = Chat::join_with(&place, &["--node", "127.0.0.1:0"]).await;
        watcher.sees(2, mark).await;
        peer.sees(2, Mark::default()).await;
        peer.signal(signal);
        peer.ended().await;
        watcher.logs(last, mark).await;
    }
    let lines = watcher.since(Mark::default());
    let mut events = Vec::new();
    for line in lines.iter().filter(|line| line.contains("Member ")) {
        let words: Vec<_> = line.split_whitespace().collect();
        events.push(format!("{} {}", words[1], words[words.len() - 1]));
    }
    // A short drain can be over before gossip reports it.
    if events[1] == "INFO drains" {
        events.remove(1);
    }
    assert_eq!(events, ["INFO joined", "INFO left", "INFO joined", "WARN died"]);
}

/// Returns the number of processes.
fn nodes() -> usize {
    std::env::var("NODES").map_or(3, |nodes| nodes.parse().unwrap())
}

/// Describes the median and the longest of these times.
fn spread(mut times: Vec<Duration>) -> String {
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    format!("p50 {median:?}, most {:?}", times.last().copied().unwrap_or_default())
}

/// Goal: a node with another cluster name or another secret stays alone. Both sides log a
/// warning, once a minute.
///
/// Method: two strangers have one of our nodes as their seed, and so dial it repeatedly. This lasts longer
/// than one of our own nodes takes to join.
#[tokio::test]
async fn a_node_of_another_cluster_is_rejected_and_both_sides_warn_once() {
    let (place, elsewhere) = (Place::new("ours"), Place::new("theirs"));
    let ours = [Chat::join(&place).await, Chat::join(&place).await];
    for chat in &ours {
        chat.sees(2, Mark::default()).await;
    }
    let marks = [ours[0].mark(), ours[1].mark()];
    let (seed, secret) = (ours[0].node(), place.secret());
    let common = ["--http", "127.0.0.1:0", "--seed", &seed];
    let other_name = [&common[..], &["--cluster", "x", "--secret", secret.to_str().unwrap()]];
    let other_secret = [&common[..], &["--cluster", place.cluster()]];
    // A node logs the repetitions of a warning at `debug` level only.
    let filter = "info,exosphere::cluster::warnings=debug";
    let mut strangers = [
        Chat::spawn_logging(filter, &place, &other_name.concat()),
        Chat::spawn_logging(filter, &elsewhere, &other_secret.concat()),
    ];
    for stranger in &mut strangers {
        stranger.listening().await;
        let rejections = || {
            let said = stranger.since(Mark::default());
            said.iter().filter(|line| line.contains(REJECTED)).count()
        };
        until("the stranger has tried three times", || rejections() >= 3).await;
    }
    let third = Chat::join(&place).await;
    third.sees(3, Mark::default()).await;
    for (chat, mark) in ours.iter().zip(marks) {
        chat.sees(3, mark).await;
        assert!(warnings(chat.since(mark)).len() <= 1, "{:#?}", chat.since(mark));
    }
    for stranger in &strangers {
        let said = warnings(stranger.since(Mark::default()));
        assert_eq!(said.len(), 1, "{said:#?}");
        assert!(said[0].contains(REJECTED), "{said:#?}");
    }
}

/// The log line of a node that rejects a peer with another secret or cluster name.
const REJECTED: &str = "rejected a peer: its secret, cluster name or certificate authority differs";

/// Returns the warnings and errors of a log, except those about other tests on this machine, which forge
/// beacons and have secrets of their own. Those tests can also stall a node until it counts as dead.
fn warnings(mut said: Vec<String>) -> Vec<String> {
    said.retain(|line| line.contains(" WARN ") || line.contains(" ERROR "));
    said.retain(|line| !line.contains("damaged beacon") && !line.contains("another node on this"));
    said.retain(|line| !line.ends_with(" died") && !line.contains("kind=\"alone\""));
    said
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn peers_notice_a_stopping_node_at_once_and_it_sends_its_clients_away_in_time() {
    let place = Place::new("stop");
    let mut worst = Duration::ZERO;
    for _ in 0..rounds(3) {
        let mut chats =
            [Chat::join(&place).await, Chat::join(&place).await, Chat::join(&place).await];
        for chat in &chats {
            chat.sees(3, Mark::default()).await;
        }
        let client = Client::new(chats[2].http(), "/chat/room").await;
        let marks = [chats[0].mark(), chats[1].mark()];
        let told = Stamp::now();
        chats[2].signal(Signal::TERM);
        assert_eq!(client.closed().await, 1001);
        for (chat, mark) in chats.iter().zip(marks) {
            let seen = chat.sees(2, mark).await.since(told);
            assert!(seen <= limit(STOP), "{seen:?}");
            worst = worst.max(seen);
        }
        assert!(chats[2].ended().await.success());
        let ended = Stamp::now().since(told);
        assert!(ended < limit(Duration::from_secs(3)), "the process took {ended:?} to end");
    }
    println!("worst of {}: a stop is seen after {worst:?}", rounds(3));
}

#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn a_killed_node_rejoins_at_once_when_restarted_on_its_old_address_in_time() {
    let place = Place::new("again");
    let first = Chat::join(&place).await;
    // Not a default port: a node of another test would take that as soon as it is free.
    let mut second = Chat::join_with(&place, &["--node", "127.0.0.1:0"]).await;
    let mut mark = Mark::default();
    let mut worst = Duration::ZERO;
    for _ in 0..rounds(3) {
        second.sees(2, Mark::default()).await;
        first.sees(2, mark).await;
        let (node, http) = (second.node(), second.http().to_string());
        mark = first.mark();
        second.kill().await;
        let secret = place.secret();
        let args = ["--http", &http, "--node", &node, "--cluster", place.cluster()];
        let started = Stamp::now();
        let secret = ["--secret", secret.to_str().unwrap()];
        second = Chat::start(&place, &[&args[..], &secret].concat()).await;
        worst = worst.max(second.sees(2, Mark::default()).await.since(started));
        worst = worst.max(first.sees(2, mark).await.since(started));
        let said = first.since(mark);
        assert!(!said.iter().any(|line| line.contains("Members [3]")), "{said:#?}");
    }
    println!("worst of {}: back after {worst:?}", rounds(3));
    assert!(worst <= limit(JOIN), "{worst:?}");
}

/// Goal: a node that is suspended for five seconds, so that the others remove it, rejoins when it continues.
/// No client of any node loses a message.
#[cfg(unix)]
#[tokio::test]
async fn a_suspended_node_rejoins_and_no_message_is_lost() {
    let place = Place::new("still");
    let chats = [Chat::join(&place).await, Chat::join(&place).await, Chat::join(&place).await];
    for chat in &chats {
        chat.sees(3, Mark::default()).await;
    }
    let path = "/chat/room";
    let mut on_moving = Client::new(chats[1].http(), path).await;
    let mut on_still = Client::new(chats[2].http(), path).await;
    let publisher = Publisher::start(chats[0].http(), path, Duration::from_millis(5)).await;
    let mut sequences = [Sequence::default(), Sequence::default()];
    receive(&mut on_moving, &mut sequences[0], 100, chats[1].http(), path).await;
    receive(&mut on_still, &mut sequences[1], 100, chats[2].http(), path).await;

    let marks = chats.each_ref().map(Chat::mark);
    chats[2].signal(Signal::STOP);
    let stood = tokio::time::sleep(Duration::from_secs(5));
    chats[0].sees(2, marks[0]).await;
    chats[1].sees(2, marks[1]).await;
    stood.await;
    let marks = chats.each_ref().map(Chat::mark);
    chats[2].signal(Signal::CONT);
    let went_on = Stamp::now();
    for (chat, mark) in chats[..2].iter().zip(marks) {
        let back = chat.sees(3, mark).await.since(went_on);
        println!("a member again after {back:?}");
    }
    let published = publisher.stop().await;
    for (n, client) in [&mut on_moving, &mut on_still].into_iter().enumerate() {
        receive(client, &mut sequences[n], published, chats[n + 1].http(), path).await;
    }
    println!("{published} published, {sequences:?}");
}

/// Receives until there are `count` numbers. Reconnects if the node closes the connection.
async fn receive(
    client: &mut Client,
    sequence: &mut Sequence,
    count: u64,
    http: std::net::SocketAddr,
    path: &str,
) {
    let all = async {
        while sequence.len() < count {
            match client.next().await {
                Received::Text(text) => sequence.take(text.parse().unwrap()),
                Received::Gone | Received::Closed(1001, _) => {
                    *client = Client::resume(http, path, &client.id).await;
                }
                other => panic!("{other:?} after {sequence:?}"),
            }
        }
    };
    within(Duration::from_secs(30), "all messages arrive", all).await;
}
