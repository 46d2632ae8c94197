//! Tests with several nodes that gossip over channels instead of connections, in paused time.

mod licensed;

use std::time::Instant;

use super::{forge::*, *};
use crate::proto::MemberState;

/// A simulated network: the nodes of a test, and the channels between them.
#[derive(Clone, Default)]
struct Net {
    nodes: Arc<Mutex<BTreeMap<SocketAddr, Arc<Gossip>>>>,
    cut: Arc<Mutex<BTreeSet<SocketAddr>>>,
    refused: Arc<Mutex<Vec<Refusal>>>,
    tasks: Tasks,
}

impl Net {
    /// Starts a node that runs on these tasks.
    async fn start(&self, id: u64, tasks: &Tasks) -> Arc<Gossip> {
        let (node, addr) = member(id);
        let (outgoing, sent) = mpsc::channel(256);
        let announcement = Announcement::default();
        let gossip = Gossip::start(node, "chat", addr, &announcement, outgoing, tasks).await;
        let gossip = Arc::new(gossip);
        self.nodes.lock().insert(addr, gossip.clone());
        self.tasks.spawn(debug_span!("net"), self.clone().carry((node, addr), sent));
        gossip
    }

    /// Starts nodes 1 to `count`. All others meet the first one.
    async fn start_all(&self, count: u64) -> Vec<Arc<Gossip>> {
        let mut all = Vec::new();
        for id in 1..=count {
            let node = self.start(id, &self.tasks).await;
            node.meet(member(1).1);
            all.push(node);
        }
        for node in &all {
            sees(node, &(1..=count).collect::<Vec<_>>()).await;
        }
        all
    }

    async fn carry(self, from: Member, mut sent: mpsc::Receiver<(SocketAddr, Bytes)>) {
        while let Some((to, bytes)) = sent.recv().await {
            let cut = self.cut.lock().contains(&from.1) || self.cut.lock().contains(&to);
            let to = self.nodes.lock().get(&to).cloned();
            if let Some(to) = to.filter(|_| !cut)
                && let Err(refusal) = to.handle(from.1, from.0, bytes)
                && refusal != Refusal::Busy
            {
                self.refused.lock().push(refusal);
            }
        }
    }
}

/// Waits until `node` sees exactly these members.
async fn sees(node: &Gossip, ids: &[u64]) {
    let expected: SmallMap<_, _> = ids.iter().map(|id| member(*id)).collect();
    let mut members = node.members();
    let seen = members.wait_for(|members| *members == expected);
    let seen = timeout(Duration::from_secs(10), seen).await;
    assert!(seen.is_ok(), "{:?} instead of {expected:?}", node.members().borrow());
}

fn now() -> Instant {
    clock::now()
}

#[tokio::test(start_paused = true)]
async fn nodes_that_contact_one_member_discover_all_members() {
    let (net, start) = (Net::default(), now());
    net.start_all(5).await;
    let took = now() - start;
    assert!(took < Duration::from_millis(1500), "{took:?}");
    assert_eq!(*net.refused.lock(), [], "the check accepts what chitchat sends");
}

#[tokio::test(start_paused = true)]
async fn a_node_alone_sees_itself() {
    let net = Net::default();
    let node = net.start(7, &net.tasks).await;
    sees(&node, &[7]).await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_seen_by_all_within_two_seconds() {
    let net = Net::default();
    let nodes = net.start_all(5).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    let crash = now();
    net.cut.lock().insert(member(5).1);
    for node in &nodes[..4] {
        sees(node, &[1, 2, 3, 4]).await;
    }
    let took = now() - crash;
    assert!(took < Duration::from_secs(2), "{took:?}");
    net.cut.lock().clear();
    for node in &nodes {
        sees(node, &[1, 2, 3, 4, 5]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_is_removed_from_the_members_at_once() {
    let net = Net::default();
    let nodes = net.start_all(5).await;
    let left = now();
    nodes[4].leave().await;
    for node in &nodes[..4] {
        sees(node, &[1, 2, 3, 4]).await;
    }
    let took = now() - left;
    assert!(took <= GOSSIP_INTERVAL * 2, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leaving_node_waits_at_most_two_gossip_rounds() {
    let net = Net::default();
    let nodes = net.start_all(2).await;
    net.cut.lock().insert(member(2).1);
    let left = now();
    nodes[1].leave().await;
    assert_eq!(now() - left, GOSSIP_INTERVAL * 2);
    let alone = net.start(9, &net.tasks).await;
    let left = now();
    alone.leave().await;
    assert_eq!(now(), left);
}

/// Goal: a process that was stopped does not declare the others dead when it continues.
///
/// Method: let the time jump, which stops all nodes alike, and watch one of them.
#[tokio::test(start_paused = true)]
async fn a_paused_node_does_not_declare_the_others_dead_when_it_resumes() {
    let net = Net::default();
    let nodes = net.start_all(3).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    let mut members = nodes[0].members();
    members.mark_unchanged();
    tokio::time::advance(Duration::from_secs(30)).await;
    let changed = timeout(Duration::from_secs(10), members.changed()).await;
    assert!(changed.is_err(), "{:?}", members.borrow());
}

#[tokio::test(start_paused = true)]
async fn gossip_stops_when_the_tasks_of_its_node_end() {
    let net = Net::default();
    let tasks = Tasks::default();
    let node = net.start(1, &tasks).await;
    let start = now();
    tasks.shutdown(Duration::from_secs(5)).await;
    assert!(now() - start < Duration::from_secs(1));
    node.meet(member(2).1);
    node.leave().await;
}

/// Goal: messages that are known to harm chitchat never reach it.
///
/// Method: as a member, send each of them to a node. Then check that the node still gossips and announces
/// news.
#[tokio::test(start_paused = true)]
async fn harmful_messages_are_refused_and_gossip_goes_on() {
    let net = Net::default();
    let nodes = net.start_all(2).await;
    let (from, addr) = member(2);
    let own = [about(1, 0), bare(u64::MAX)].concat();
    let back = [about(2, 0), entry("a", "", 1 << 30), bare(1)].concat();
    let bomb = zstd_block(&vec![0; 65_529]).repeat(1600);
    for (attack, refusal) in [
        // Without the check, the node would answer these nine bytes with all that it knows.
        (message(0, &[digest(&[]), text("c")]), Refusal::Anonymous),
        (message(0, &[digest(&[(2, 9)]), text("c")]), Refusal::OtherCluster),
        // Without the check, this node's next state change would fail an assertion in chitchat.
        (message(2, &[plain_delta(&own)]), Refusal::AboutUs),
        (message(1, &[digest(&[(2, 1)]), zstd_delta(&own)]), Refusal::AboutUs),
        // A delta that lowers a version would fail an assertion in chitchat.
        (message(2, &[plain_delta(&back)]), Refusal::Malformed),
        // A hundred megabytes of operations.
        (message(2, &[bomb, vec![0]]), Refusal::Oversized),
        // No heartbeat can exceed this one, so the member would count as dead for ever.
        (message(0, &[digest(&[(2, u64::MAX)]), text("chat")]), Refusal::Absurd),
    ] {
        assert!(attack.len() <= MAX_MESSAGE_BYTES);
        assert_eq!(nodes[0].handle(addr, from, attack.into()), Err(refusal));
    }
    net.start(3, &net.tasks).await.meet(member(1).1);
    sees(&nodes[0], &[1, 2, 3]).await;
    nodes[0].leave().await;
    sees(&nodes[1], &[2, 3]).await;
}

/// Goal: invented members cannot make digests so long that chitchat fails.
#[tokio::test(start_paused = true)]
async fn the_number_of_members_that_a_peer_can_invent_is_limited() {
    let net = Net::default();
    let nodes = net.start_all(2).await;
    let (from, addr) = member(2);
    for batch in 0..100 {
        let mut invented: Vec<_> = (0..50).map(|id| (1000 + batch * 50 + id, 9)).collect();
        invented.push((2, 9));
        let syn = message(0, &[digest(&invented), text("chat")]);
        nodes[0].handle(addr, from, syn.into()).unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let known =
        nodes[0].instance().chitchat.with_chitchat(|chitchat| chitchat.node_states().len()).await;
    assert!(known <= KnownMembers::MAX_MEMBERS, "{known}");
    net.start(3, &net.tasks).await;
    nodes[0].leave().await;
    sees(&nodes[1], &[2]).await;
}

/// Goal: after any number of restarts, sound nodes accept each other's gossip, stay members, and admit a new node.
///
/// Method: one node hears of twenty new members in each round, whose heartbeats rise once and then stop.
#[tokio::test(start_paused = true)]
async fn dead_members_give_way_to_new_ones() {
    let net = Net::default();
    let nodes = net.start_all(3).await;
    let (from, addr) = member(2);
    for first in (1000..1800).step_by(20) {
        for heartbeat in [1, 2] {
            let named: Vec<_> = (first..first + 20).chain([2]).map(|id| (id, heartbeat)).collect();
            let syn = message(0, &[digest(&named), text("chat")]);
            assert_eq!(nodes[0].handle(addr, from, syn.into()), Ok(()));
        }
        tokio::time::sleep(GOSSIP_INTERVAL).await;
        for node in &nodes {
            for (id, _) in [1, 2, 3].map(member) {
                assert!(node.members().borrow().contains_key(&id));
                assert!(node.announcements().borrow().by_member.contains_key(&id));
            }
        }
    }
    let new = net.start(4, &net.tasks).await;
    new.meet(member(1).1);
    for node in nodes.iter().chain([&new]) {
        sees(node, &[1, 2, 3, 4]).await;
    }
    nodes[0].leave().await;
    assert!(timeout(GOSSIP_INTERVAL * 2, sees(&new, &[2, 3, 4])).await.is_ok(), "its news count");
    assert!(!net.refused.lock().iter().any(|refusal| *refusal != Refusal::AboutUs));
}

#[tokio::test(start_paused = true)]
async fn a_member_has_no_announcement_until_all_of_it_has_arrived() {
    let net = Net::default();
    let node = net.start(1, &net.tasks).await;
    assert!(node.announcements().borrow().by_member.contains_key(&member(1).0));
    let (from, addr) = member(2);
    let part = plain_delta(&[about(2, 0), entry("role", "edge", 1)].concat());
    for heartbeat in 1..10 {
        let syn_ack = message(1, &[digest(&[(2, heartbeat)]), part.clone()]);
        node.handle(addr, from, syn_ack.into()).unwrap();
        tokio::time::sleep(GOSSIP_INTERVAL).await;
    }
    sees(&node, &[1, 2]).await;
    assert!(!node.announcements().borrow().by_member.contains_key(&from));
}

#[tokio::test(start_paused = true)]
async fn gossip_messages_beyond_the_queue_limit_are_refused() {
    let net = Net::default();
    let nodes = net.start_all(2).await;
    let (from, addr) = member(2);
    let syn = Bytes::from(message(0, &[digest(&[(2, 9)]), text("chat")]));
    let busy = (0..1000).filter(|_| nodes[0].handle(addr, from, syn.clone()).is_err()).count();
    assert!(busy >= 1000 - MAX_WAITING, "{busy}");
}

#[tokio::test(start_paused = true)]
async fn no_member_can_pose_as_this_node() {
    let net = Net::default();
    let nodes = net.start_all(2).await;
    let syn = message(0, &[digest(&[(1, 9)]), text("chat")]);
    let (own, addr) = member(1);
    assert_eq!(nodes[0].handle(addr, own, syn.into()), Err(Refusal::Impostor));
}

/// Goal: all nodes learn what a node announces about itself, at first and later, and that it has left.
#[tokio::test(start_paused = true)]
async fn all_nodes_learn_what_a_member_announces() {
    let net = Net::default();
    let nodes = net.start_all(5).await;
    let drains = Announcement {
        state: MemberState::Draining,
        role: Some("edge".into()),
        ..Announcement::default()
    };
    nodes[1].announce(&drains).await;
    for node in &nodes {
        let mut announcements = node.announcements();
        let announced = announcements.wait_for(|announcements| {
            announcements.by_member.get(&member(2).0).is_some_and(|announced| **announced == drains)
        });
        assert!(
            timeout(Duration::from_secs(2), announced).await.is_ok(),
            "{:?}",
            node.announcements().borrow()
        );
        assert_eq!(node.announcements().borrow().by_member[&member(3).0], Arc::default());
    }
    nodes[1].leave().await;
    let mut announcements = nodes[0].announcements();
    let left = announcements.wait_for(|announcements| announcements.left.contains(&member(2).0));
    assert!(timeout(Duration::from_secs(2), left).await.is_ok());
    assert!(!nodes[0].announcements().borrow().by_member.contains_key(&member(2).0));
}

/// Goal: a node fails if its gossip stops, because it could no longer detect dead members.
#[tokio::test(start_paused = true)]
async fn a_node_fails_once_its_gossip_has_ended() {
    let (net, tasks) = (Net::default(), Tasks::default());
    let gossip = net.start(1, &tasks).await;
    gossip.abort();
    let failed = timeout(Duration::from_secs(10), tasks.failed()).await;
    assert_eq!(failed.map(|failure| failure.task), Ok("gossip"));
}
