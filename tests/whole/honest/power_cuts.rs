//! What becomes of a call that a power cut leaves open on all disks, if its client goes on calling.
//!
//! The client has its answer, so it does not resend the call. But no disk has the call's events, so it must run again.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::sleep;

use super::site::{Image, LINE, Site};
use crate::{
    cluster::{Cluster, until},
    dice::Dice,
    net::NetConditions,
    simulate_isolated,
};

const SECOND: Duration = Duration::from_secs(1);

/// Longer than a hold can last.
const PATIENCE: Duration = Duration::from_secs(300);

/// Cuts the power of three machines just after call 1, starts the first one again, and makes call 2. Half a minute after
/// that machine has warned, `go_on` gets the disks of the others. Returns the calls that have run since the cut.
async fn call_across_a_power_cut(
    dice: Dice,
    allows_split_brain: bool,
    go_on: impl AsyncFnOnce(&Site, Vec<Image>),
) -> BTreeSet<u32> {
    let mut site = Site::new(Cluster::new(3, NetConditions::CALM, dice), 1);
    site.allows_split_brain = allows_split_brain;
    for machine in 0..3 {
        site.start(machine, None).await;
    }
    until("the nodes meet", 10 * SECOND, || site.cluster.see_each_other(&[0, 1, 2])).await;
    sleep(10 * SECOND).await;
    let device = site.connect(0).await;
    let line = device.subscribe(LINE).await.unwrap();

    site.lock().is_slow = true;
    let (answer, mut disks) =
        tokio::join!(line.call_within::<()>("record", 1, PATIENCE), disks_during_call(&site));
    answer.unwrap();
    for machine in 0..3 {
        site.cluster.crash(machine);
    }
    site.lock().begun.clear();

    site.start(0, Some(disks.remove(0))).await;
    let waiting = async {
        let kind = if allows_split_brain { "held" } else { "minority" };
        let has_warned = || site.cluster.node(0).report().warnings.iter().any(|it| it.kind == kind);
        until("the node warns", 30 * SECOND, has_warned).await;
        sleep(30 * SECOND).await;
        assert_eq!(site.lock().begun, BTreeSet::new(), "a call has not waited for the hold");
        go_on(&site, disks).await;
    };
    let (answer, ()) = tokio::join!(line.call_within::<()>("record", 2, PATIENCE), waiting);
    answer.unwrap();
    std::mem::take(&mut site.lock().begun)
}

/// Returns what the disks have while call 1 runs, and then lets it end.
async fn disks_during_call(site: &Site) -> Vec<Image> {
    until("the call begins", 10 * SECOND, || site.lock().begun.contains(&1)).await;
    sleep(SECOND).await;
    let mut disks = Vec::new();
    for machine in 0..3 {
        disks.push(site.image(machine).await);
    }
    site.lock().is_slow = false;
    disks
}

#[test]
fn an_open_call_runs_once_a_majority_is_back_although_its_client_has_called_again() {
    simulate_isolated(1, async |mut dice| {
        for allows_split_brain in [false, true] {
            let start_second = async |site: &Site, mut disks: Vec<Image>| {
                site.start(1, Some(disks.remove(0))).await;
            };
            let dice = Dice::new(dice.below(1_000));
            let begun = call_across_a_power_cut(dice, allows_split_brain, start_second).await;
            assert_eq!(begun, BTreeSet::from([1, 2]));
        }
    });
}

#[test]
fn a_minority_that_may_go_on_drops_an_open_call_and_runs_the_next_if_no_member_returns() {
    simulate_isolated(1, async |dice| {
        let begun = call_across_a_power_cut(dice, true, async |_, _| ()).await;
        assert_eq!(begun, BTreeSet::from([2]));
    });
}
