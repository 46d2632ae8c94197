//! Tests of how long a starting node waits before it takes a seat.

use super::*;

/// Returns after how many whole seconds a node starts. Before each step, `prepare` gets the second.
async fn seconds_to_start(prepare: impl Fn(&mut LicenseEnforcer, &mut ClusterFacts, u64)) -> u64 {
    let settings =
        LicenseSettings { unlicensed: Some(NonZeroU32::MIN), ..LicenseSettings::default() };
    let mut enforcer = LicenseEnforcer::new(NodeId::from_bits(1), settings, "chat");
    for second in 0..60 {
        let mut facts = ClusterFacts::default();
        prepare(&mut enforcer, &mut facts, second);
        enforcer.handle_members(&facts, |_| false);
        enforcer.publish();
        if *enforcer.seat_status.borrow() == SeatStatus::Granted {
            return second;
        }
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    panic!("the node does not start");
}

#[tokio::test(start_paused = true)]
async fn a_start_waits_for_a_node_only_while_that_is_seen_and_unheard() {
    let seeing = async |seen_for, heard_after| {
        let prepare = |enforcer: &mut LicenseEnforcer, _: &mut ClusterFacts, second| {
            if second < seen_for {
                enforcer.await_node(NodeId::from_bits(2));
            }
            enforcer.stop_awaiting(|_| second >= heard_after);
        };
        seconds_to_start(prepare).await
    };
    assert_eq!(seeing(0, 99).await, 2, "alone");
    assert_eq!(seeing(99, 7).await, 8, "slow gossip");
    assert_eq!(seeing(1, 99).await, 5, "the other node has left");
    assert_eq!(seeing(99, 99).await, 16, "the other node never answers");
}

#[tokio::test(start_paused = true)]
async fn a_start_waits_a_while_for_the_place_of_a_node_that_starts_too() {
    let rival = NodeId::from_bits(2);
    let mut announcement = LicenseAnnouncement::new("5,0,0".parse().unwrap(), None);
    announcement.status = Some(Status::new(Activity::Deciding, 1, 0));
    let prepare = |enforcer: &mut LicenseEnforcer, facts: &mut ClusterFacts, _| {
        facts.members.insert(rival, (([127, 0, 0, 1], 1).into(), None));
        enforcer.handle_announcements([(rival, announcement.clone())].into());
    };
    assert_eq!(seconds_to_start(prepare).await, 7);
}

#[tokio::test(start_paused = true)]
async fn a_start_waits_for_its_cluster_and_a_while_for_named_peers() {
    assert_eq!(seconds_to_start(|_, facts, second| facts.is_searching = second < 40).await, 41);
    assert_eq!(seconds_to_start(|_, facts, _| facts.lacks_discovered_peer = true).await, 5);
}
