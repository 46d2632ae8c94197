//! Tests with many nodes under one licence, which hear of each other by gossip alone, in paused time.

use super::*;
use crate::{
    cluster::license_enforcer::{ClusterFacts, LicenseEnforcer, SeatDenial, SeatStatus},
    license::{Grant, LicenseSettings, SigningKey},
};

struct Licensed {
    gossip: Arc<Gossip>,
    enforcer: LicenseEnforcer,
}

impl Licensed {
    /// Starts a node that trusts the vendor. It has a licence for `nodes` nodes, if there is a number.
    async fn start(net: &Net, id: u64, nodes: Option<u32>) -> Self {
        let gossip = net.start(id, &net.tasks).await;
        gossip.meet(member(1).1);
        let vendor = SigningKey::from_bytes([7; 32]);
        let issue = |nodes| vendor.issue(&Grant::new("Example Ltd", nodes).unwrap()).unwrap();
        let (licenses, unlicensed) = (Vec::from_iter(nodes.map(issue)), 1.try_into().ok());
        let vendors = vec![vendor.public_key()];
        let terms = LicenseSettings { licenses, vendors, unlicensed, ..LicenseSettings::default() };
        let enforcer = LicenseEnforcer::new(member(id).0, terms, "chat");
        Self { gossip, enforcer }
    }

    async fn read(&mut self) {
        let announcements = self.gossip.announcements().borrow().clone();
        self.enforcer.handle_announcements(announcements.licenses);
        let members = self.gossip.members().borrow().clone();
        let members = members.into_iter().map(|(node, addr)| (node, (addr, None))).collect();
        self.enforcer
            .handle_members(&ClusterFacts { members, ..ClusterFacts::default() }, |node| {
                announcements.left.contains(&node)
            });
        if let Some(license_announcement) = self.enforcer.poll_announcement() {
            self.gossip.announce_licenses(&license_announcement).await;
        }
        self.enforcer.publish();
    }

    fn seat_status(&self) -> SeatStatus {
        self.enforcer.seat_status().borrow().clone()
    }
}

/// Lets all nodes check the limit for a while.
async fn run(nodes: &mut [Licensed], duration: Duration) {
    let end = now() + duration;
    while now() < end {
        for node in &mut *nodes {
            node.read().await;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Goal: 27 nodes start at once, one of them with a licence for 27, and all of them run. The next node does
/// not run, and learns why.
#[tokio::test(start_paused = true)]
#[ignore = "full tier: slow"]
async fn one_licence_is_enough_for_all_nodes() {
    let net = Net::default();
    let mut nodes = Vec::new();
    for id in 1..=27 {
        nodes.push(Licensed::start(&net, id, (id == 13).then_some(27)).await);
    }
    run(&mut nodes, Duration::from_secs(5)).await;
    assert!(nodes.iter().all(|node| node.seat_status() == SeatStatus::Granted));

    nodes.push(Licensed::start(&net, 28, None).await);
    run(&mut nodes, Duration::from_secs(5)).await;
    let denied = SeatStatus::Denied(SeatDenial { max: 27, active: 27, reason: None });
    assert_eq!(nodes.pop().map(|late| late.seat_status()), Some(denied));
    assert!(nodes.iter().all(|node| node.seat_status() == SeatStatus::Granted));

    // Two more nodes start once a licence slot is free, and one of them gets the slot.
    nodes.pop().expect("there are 27").gossip.leave().await;
    for id in [29, 30] {
        nodes.push(Licensed::start(&net, id, None).await);
    }
    run(&mut nodes, Duration::from_secs(5)).await;
    let granted = nodes.iter().filter(|node| node.seat_status() == SeatStatus::Granted).count();
    assert_eq!(granted, 27);
    assert_eq!(*net.refused.lock(), [], "the check accepts what nodes announce about licences");
}
