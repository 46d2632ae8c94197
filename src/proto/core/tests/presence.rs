//! Presence does not depend on when a node is first asked.

use super::*;
use crate::{
    id::Principal,
    proto::{Detachment, TailLimits},
};

fn count(nodes: &mut Nodes, id: u64) -> usize {
    let now = nodes.now;
    let key = nodes.get(id).enter_audience(Some(&topic()), now);
    nodes.get(id).audience(key).unwrap().len()
}

fn status(nodes: &mut Nodes, id: u64) -> Option<String> {
    nodes.settle();
    let now = nodes.now;
    let key = nodes.get(id).enter_audience(None, now);
    let person = nodes.get(id).audience(key).unwrap().people().next().unwrap();
    person.attributes.get("status").map(ToString::to_string)
}

#[test]
fn a_person_has_the_latest_attributes_of_the_connected_sessions_on_every_node() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let now = nodes.now;
    let holder = Holder { principal: Principal::new("ana").ok(), ..Holder::default() };
    let [laptop, phone, reloaded] = [1, 2, 3].map(SessionId::from_bits);
    for session in [laptop, phone] {
        nodes.get(1).attach(None, session, "/a", &holder, now);
    }
    nodes.get(1).set_attribute(laptop, "status", Some("away"), now).unwrap();
    nodes.get(1).set_attribute(phone, "status", None, now).unwrap();
    assert_eq!(status(&mut nodes, 1), None);
    for (session, value) in [(laptop, "free"), (phone, "busy"), (laptop, "free"), (phone, "busy")] {
        nodes.get(1).set_attribute(session, "status", Some(value), now).unwrap();
        assert_eq!(status(&mut nodes, 1).as_deref(), Some(value));
    }
    nodes.get(1).close(phone, CloseReason::Client, now);
    assert_eq!([1, 2].map(|id| status(&mut nodes, id).unwrap()), ["free", "free"]);
    nodes.get(1).close(laptop, CloseReason::Client, now);
    nodes.get(1).attach(None, reloaded, "/a", &holder, now);
    assert_eq!([1, 2, 3].map(|id| status(&mut nodes, id)), [None, None, None]);
}

#[test]
fn a_node_that_is_first_asked_during_the_grace_lists_the_person() {
    let step = Duration::from_secs(1);
    for way in ["detach", "leave", "close"] {
        let mut nodes = Nodes::new([1, 2, 3]);
        let now = nodes.now;
        let holder = Holder { principal: Principal::new("ana").ok(), ..Holder::default() };
        let key = nodes.get(1).attach(None, session(), "/a", &holder, now).key;
        nodes.get(1).join(session(), &topic(), now).unwrap();
        assert_eq!(count(&mut nodes, 1), 1);
        match way {
            "detach" => nodes.get(1).detach(key, Detachment::Left, 60 * step, now),
            "leave" => nodes.get(1).leave(session(), &topic(), now).unwrap(),
            _ => nodes.get(1).close(session(), CloseReason::Client, now),
        }
        nodes.settle();
        nodes.pass(3 * step, step);
        assert_eq!([1, 2].map(|id| count(&mut nodes, id)), [1, 1], "{way}");
        nodes.pass(2 * step, step);
        nodes.start(4);
        assert_eq!([1, 2, 3, 4].map(|id| count(&mut nodes, id)), [0; 4], "{way}");
    }
}

#[test]
fn a_new_node_inherits_the_rest_of_each_grace_period() {
    let step = Duration::from_secs(1);
    // The nodes keep no operations that all have, so a new node needs a snapshot.
    let tail = TailLimits { stable_ops: 0, ..TailLimits::default() };
    let mut nodes = Nodes::new([]);
    for id in [1, 2] {
        nodes.add(Core::new(NodeId::from_bits(id), CoreLimits { tail, ..CoreLimits::default() }));
    }
    // Bob's grace period ends at second 5, and Ana's at second 8.
    for (bits, name) in [(1, "bob"), (2, "ana")] {
        let (session, now) = (SessionId::from_bits(bits), nodes.now);
        let holder = Holder { principal: Principal::new(name).ok(), ..Holder::default() };
        let key = nodes.get(1).attach(None, session, "/a", &holder, now).key;
        nodes.get(1).join(session, &topic(), now).unwrap();
        nodes.get(1).detach(key, Detachment::Lost, 60 * step, now);
        nodes.settle();
        nodes.pass(3 * step, step);
    }
    // Node 3 is first asked after it has joined, and node 4 before.
    nodes.start(3);
    let mut early = Core::new(NodeId::from_bits(4), CoreLimits::default());
    early.enter_audience(Some(&topic()), nodes.now);
    nodes.add(early);
    nodes.pass(step, step / 10);
    assert_eq!([1, 2, 3, 4].map(|id| count(&mut nodes, id)), [1; 4]);
    nodes.pass(step, step);
    assert_eq!([1, 2, 3, 4].map(|id| count(&mut nodes, id)), [0; 4]);
}

#[test]
fn the_attributes_of_one_of_several_devices_outlast_its_connection_for_the_grace() {
    let step = Duration::from_secs(1);
    let mut nodes = Nodes::new([1, 2]);
    let now = nodes.now;
    let holder = Holder { principal: Principal::new("ana").ok(), ..Holder::default() };
    let [laptop, phone] = [1, 2].map(SessionId::from_bits);
    nodes.get(1).attach(None, laptop, "/a", &holder, now);
    let key = nodes.get(1).attach(None, phone, "/a", &holder, now).key;
    nodes.get(1).set_attribute(phone, "status", Some("busy"), now).unwrap();
    assert_eq!(status(&mut nodes, 2).as_deref(), Some("busy"));
    nodes.get(1).detach(key, Detachment::Lost, 60 * step, now);
    nodes.settle();
    nodes.pass(3 * step, step);
    assert_eq!(status(&mut nodes, 2).as_deref(), Some("busy"));
    nodes.pass(3 * step, step);
    assert_eq!(status(&mut nodes, 2), None);
}

#[test]
fn a_person_who_is_leaving_keeps_all_attributes_when_the_grace_of_an_earlier_device_ends() {
    let mut nodes = Nodes::new([1]);
    let (now, step) = (nodes.now, Duration::from_secs(1));
    let holder = Holder { principal: Principal::new("ana").ok(), ..Holder::default() };
    let [phone, laptop] = [1, 2].map(|number| {
        let session = SessionId::from_bits(number);
        let key = nodes.get(1).attach(None, session, "/a", &holder, now).key;
        nodes.get(1).set_attribute(session, "status", Some("busy"), now).unwrap();
        (session, key)
    });
    assert_eq!(status(&mut nodes, 1).as_deref(), Some("busy"));
    nodes.get(1).detach(laptop.1, Detachment::Lost, 60 * step, now);
    nodes.pass(2 * step, step);

    let now = nodes.now;
    nodes.get(1).detach(phone.1, Detachment::Lost, 60 * step, now);
    nodes.get(1).set_attribute(phone.0, "status", None, now).unwrap();
    nodes.pass(4 * step, step);

    assert_eq!(status(&mut nodes, 1).as_deref(), Some("busy"));
}

#[test]
fn a_status_stays_while_all_devices_reconnect_in_any_order() {
    let step = Duration::from_secs(1);
    let holder = Holder { principal: Principal::new("ana").ok(), ..Holder::default() };
    let [laptop, phone] = [1, 2].map(SessionId::from_bits);
    // Node 2 follows all steps. Node 3 is first asked while both devices are away.
    for leaving in [[laptop, phone], [phone, laptop]] {
        let mut nodes = Nodes::new([1, 2, 3]);
        let now = nodes.now;
        let keys = leaving.map(|device| nodes.get(1).attach(None, device, "/a", &holder, now).key);
        nodes.get(1).set_attribute(phone, "status", Some("busy"), now).unwrap();
        assert_eq!(status(&mut nodes, 2).as_deref(), Some("busy"));
        for key in keys {
            nodes.get(1).detach(key, Detachment::Lost, 60 * step, now);
            assert_eq!(status(&mut nodes, 2).as_deref(), Some("busy"));
        }
        assert_eq!(status(&mut nodes, 3).as_deref(), Some("busy"));
        nodes.get(1).attach(None, SessionId::from_bits(3), "/a", &holder, now);
        assert_eq!([2, 3].map(|id| status(&mut nodes, id).unwrap()), ["busy", "busy"]);
        nodes.pass(6 * step, step);
        assert_eq!([2, 3].map(|id| status(&mut nodes, id)), [None, None]);
    }
}
