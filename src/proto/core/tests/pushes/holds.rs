//! Pushes on a node that has started from a store, while the store's other member is absent.

use super::*;
use crate::proto::core::tests::members::{STEP, Store};

impl Nodes {
    /// Returns nodes 1 and 2, which know each other as members, and the attachment of a client on node 2.
    fn two_members() -> (Self, AttachmentKey) {
        let mut nodes = Self::new([1, 2]);
        nodes.pass_as_members(STEP);
        let attachment = nodes.attach(2);
        (nodes, attachment)
    }
}

/// Cuts the power while push 1 is open. Node 11 starts from node 1's store, and gets push 2. Returns node 2's store.
fn push_across_a_power_cut(is_on_both_disks: bool) -> (Nodes, Store) {
    let (mut nodes, attachment) = Nodes::two_members();
    let earlier = nodes.store(1);
    nodes.push(2, attachment, 1);
    let first = if is_on_both_disks { nodes.store(1) } else { earlier };
    let second = nodes.store(2);
    nodes.cores.clear();

    nodes.start_from(11, first);
    let attachment = nodes.attach(11);
    nodes.pass_as_members(Duration::from_secs(6));
    assert_eq!(nodes.push(11, attachment, 2), Push::Accepted);
    (nodes, second)
}

#[test]
fn a_push_waits_behind_a_held_one_until_the_other_member_returns() {
    let (mut nodes, second) = push_across_a_power_cut(true);
    nodes.pass_as_members(Duration::from_secs(60));
    assert_eq!(nodes.begun(11), []);

    nodes.start_from(12, second);
    nodes.pass_as_members(Duration::from_secs(1));
    assert_eq!(nodes.begun(11), [key(1), key(2)]);
    let now = nodes.now;
    assert!(!nodes.get(11).is_call_stale(session(), &key(1), now));
}

#[test]
fn a_push_waits_for_an_earlier_one_that_only_the_other_disk_has() {
    let (mut nodes, second) = push_across_a_power_cut(false);
    nodes.pass_as_members(Duration::from_secs(2));
    assert_eq!(nodes.begun(11), []);

    nodes.start_from(12, second);
    nodes.pass_as_members(Duration::from_secs(1));
    assert_eq!(nodes.begun(11), [key(1), key(2)]);
}

#[test]
fn a_push_waits_for_a_missing_one_only_in_the_first_ten_seconds_of_a_hold() {
    let (mut nodes, _) = push_across_a_power_cut(false);
    nodes.pass_as_members(Duration::from_secs(3));
    assert_eq!(nodes.begun(11), []);

    nodes.pass_as_members(Duration::from_secs(2));
    assert_eq!(nodes.begun(11), [key(2)]);
}

#[test]
fn a_dismissal_gives_up_the_held_push_and_lets_the_next_one_run() {
    let (mut nodes, second) = push_across_a_power_cut(true);
    assert_eq!(nodes.begun(11), []);

    let now = nodes.now;
    assert!(nodes.get(11).try_dismiss_member(second.writer, now));
    nodes.pass_as_members(STEP);
    assert_eq!(nodes.begun(11), [key(1), key(2)]);
    let is_stale = |number| nodes.get(11).is_call_stale(session(), &key(number), now);
    assert_eq!([1, 2].map(is_stale), [true, false]);
}

#[test]
fn an_open_reply_of_the_client_holds_up_no_push() {
    let (mut nodes, attachment) = Nodes::two_members();
    let (reply, now) = (PushKey::answer("00000000000000ff.2", false), nodes.now);
    nodes.get(2).push(attachment, &reply, &Message::from("yes"), now);
    nodes.settle();
    let store = nodes.store(1);
    nodes.cores.clear();

    nodes.start_from(11, store);
    let attachment = nodes.attach(11);
    nodes.pass_as_members(Duration::from_secs(6));
    nodes.push(11, attachment, 1);
    assert_eq!(nodes.begun(11), [reply, key(1)]);
}

#[test]
fn a_node_without_a_store_at_the_last_awaited_address_ends_the_hold() {
    let (mut nodes, _) = push_across_a_power_cut(true);
    nodes.start(12);
    nodes.pass_as_members(Duration::from_secs(9));
    assert_eq!(nodes.begun(11), []);

    nodes.pass_as_members(Duration::from_secs(2));
    assert_eq!(nodes.begun(11), [key(1), key(2)]);
    let now = nodes.now;
    assert!(nodes.get(11).is_call_stale(session(), &key(1), now));
    assert_eq!([11, 12].map(|id| nodes.get(id).missing_members(now)), [[], []]);
}

#[test]
fn a_node_without_a_store_at_another_address_ends_no_hold() {
    let (mut nodes, _) = push_across_a_power_cut(true);
    nodes.start(13);
    nodes.pass_as_members(Duration::from_secs(60));
    assert_eq!(nodes.begun(11), []);
}
