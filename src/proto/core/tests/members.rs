//! Tests of minorities, of the list of missing members, and of work that goes to a node that may do it.

use std::net::SocketAddr;

use super::{snapshots::parts_of, *};
use crate::proto::{Act, Impediment, LeaseState, MemberFacts, MemberRules, Push, Search, Tick};

pub(super) const STEP: Duration = Duration::from_millis(250);
const SECOND: Duration = Duration::from_secs(1);
const TODAY: Duration = Duration::from_secs(1_800_000_000);

/// What the disk of a node has.
#[derive(Clone)]
pub(super) struct Store {
    pub(super) writer: NodeId,
    checkpoint: Vec<SnapshotPart>,
}

impl Nodes {
    pub(super) fn store(&mut self, id: u64) -> Store {
        let core = self.get(id);
        Store { writer: core.id(), checkpoint: parts_of(core) }
    }

    pub(super) fn start_from(&mut self, id: u64, store: Store) {
        let is_admitted = true;
        let core = self.load(id, store, is_admitted);
        self.add(core);
    }

    /// Lets time pass while each node checks its members, and hears of the impediments of the others.
    pub(super) fn pass_as_members(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            let addrs = Vec::from_iter(self.cores.keys().map(|&node| (node, address_of(node))));
            let announced =
                self.cores.iter().map(|(&node, core)| (node, core.impediments().announced()));
            let announced = Vec::from_iter(announced);
            for core in self.cores.values_mut() {
                for &(peer, impediments) in &announced {
                    if peer != core.id() {
                        core.handle_impediments(peer, impediments, self.now);
                    }
                }
                let is_admitted = !core.impediments().contains(Impediment::NoSeat);
                core.check_members(&MemberFacts { addrs: addrs.clone(), is_admitted }, self.now);
            }
            self.pass(STEP, STEP);
        }
    }

    fn members(ids: impl IntoIterator<Item = u64>) -> Self {
        let mut nodes = Self::new(ids);
        nodes.pass_as_members(SECOND);
        nodes
    }

    fn load(&self, id: u64, store: Store, is_admitted: bool) -> Core {
        let mut core = Core::new(NodeId::from_bits(id), CoreLimits::default());
        core.set_impediment(Impediment::NoSeat, !is_admitted, self.now);
        core.load_checkpoint(store.checkpoint, self.now);
        core.finish_loading(self.now);
        let facts = MemberFacts { addrs: vec![(core.id(), address_of(core.id()))], is_admitted };
        core.replace_writer(&[store.writer], &facts, self.now);
        core
    }

    /// Drains these nodes at the same time, and returns their stores.
    fn drain_together<const N: usize>(&mut self, ids: [u64; N]) -> [Store; N] {
        for id in ids {
            self.set_impediment(id, Impediment::Draining, true);
        }
        for id in ids {
            let now = self.now;
            self.get(id).mark_member_left(NodeId::from_bits(id), now);
            self.settle();
        }
        let stores = ids.map(|id| self.store(id));
        for id in ids {
            self.kill(id);
        }
        stores
    }

    /// Returns a network of its own, in which these nodes have started from their stores.
    fn apart(&self, starts: &[(u64, &Store)]) -> Self {
        let mut side = Self { now: self.now, ..Self::new([]) };
        for &(id, store) in starts {
            side.start_from(id, store.clone());
        }
        side.pass_as_members(5 * SECOND);
        side
    }

    /// Cuts these nodes off from the others, and returns them.
    fn split_off(&mut self, ids: &[u64]) -> Self {
        let mut side = Self { now: self.now, ..Self::new([]) };
        side.cores = self.cores.extract_if(.., |node, _| ids.contains(&node.to_bits())).collect();
        for core in self.cores.values_mut() {
            for other in side.cores.values_mut() {
                core.handle_link_down(other.id());
                core.handle_dead(other.id(), self.now);
                other.handle_link_down(core.id());
                other.handle_dead(core.id(), self.now);
            }
        }
        side
    }

    fn stopped(&self) -> Vec<u64> {
        let stopped = self.cores.values().filter(|core| !core.may(Act::Write, self.now));
        stopped.map(|core| core.id().to_bits()).collect()
    }

    /// Returns the machines that each node misses.
    fn missing(&self) -> Vec<Vec<String>> {
        let of = |core: &Core| {
            core.missing_members(self.now).into_iter().map(|member| member.address).collect()
        };
        self.cores.values().map(of).collect()
    }

    fn set_impediment(&mut self, id: u64, impediment: Impediment, holds: bool) {
        let now = self.now;
        self.get(id).set_impediment(impediment, holds, now);
    }

    /// Offers a job on these nodes, and returns the function that tells which of them run it.
    fn offer_job(&mut self, ids: &[u64]) -> impl Fn(&mut Self) -> Vec<u64> + use<> {
        let now = self.now;
        let keys = Vec::from_iter(ids.iter().map(|&id| (id, self.get(id).begin_job("job", now))));
        move |nodes| {
            let runs = |(id, key): &&(u64, _)| {
                let core = nodes.cores.get(&NodeId::from_bits(*id));
                core.is_some_and(|core| {
                    matches!(core.lease_state(*key), LeaseState::Holding { .. })
                })
            };
            keys.iter().filter(runs).map(|(id, _)| *id).collect()
        }
    }
}

/// Nodes whose ids end in the same digit run on the same machine.
fn address_of(node: NodeId) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, (node.to_bits() % 10) as u8], 7946))
}

const NOBODY: [u64; 0] = [];

#[test]
fn a_minority_takes_nothing_however_long_the_partition_lasts_and_goes_on_after_it() {
    let mut nodes = Nodes::members(1..=3);
    let running = nodes.offer_job(&[3]);
    let attachment = nodes.attach(3);
    nodes.pass_as_members(SECOND);
    assert_eq!(running(&mut nodes), [3]);

    let mut minority = nodes.split_off(&[3]);
    for side in [&mut nodes, &mut minority] {
        side.pass_as_members(900 * SECOND);
    }
    assert_eq!((nodes.stopped(), minority.stopped()), (vec![], vec![3]));
    assert_eq!(running(&mut minority), NOBODY);
    let (now, core) = (nodes.now, minority.get(3));
    assert_eq!(
        core.publish(&topic(), Recipients::Everyone, "m".into(), now),
        Err(Refused::Stopped)
    );
    assert!(core.write_map(&topic(), "key", Some("1"), now).is_err());
    assert_eq!(core.push(attachment, &"a:1".parse().unwrap(), &"m".into(), now), Push::Later);

    nodes.add(minority.cores.pop_first().unwrap().1);
    nodes.pass_as_members(6 * SECOND);
    assert!(nodes.cores.values().all(|core| core.may(Act::Ready, nodes.now)));
    assert_eq!(running(&mut nodes), [3]);
    assert!(nodes.cores.values().all(|core| core.headcount() == (3, 3)));
}

#[test]
fn a_member_leaves_the_count_by_a_goodbye_or_once_a_majority_has_missed_it_for_a_minute() {
    for (pause, stopped) in [(50, vec![1]), (62, vec![])] {
        let mut nodes = Nodes::members(1..=3);
        nodes.kill(3);
        nodes.pass_as_members(pause * SECOND);
        nodes.kill(2);
        assert_eq!(nodes.stopped(), stopped);
        assert_eq!(nodes.missing()[0].len(), 2);
    }
    let mut nodes = Nodes::members(1..=5);
    for id in 2..=5 {
        nodes.get(id).say_goodbye();
        nodes.settle();
        nodes.kill(id);
        assert_eq!(nodes.stopped(), NOBODY);
    }
}

#[test]
fn a_last_survivor_goes_on_with_a_new_node_a_dismissal_or_the_option() {
    let remedies: [fn(&mut Nodes); 3] = [
        |nodes| nodes.start(7),
        |nodes| {
            assert!(
                nodes
                    .cores
                    .values_mut()
                    .all(|core| core.try_dismiss_member(NodeId::from_bits(1), nodes.now))
            )
        },
        |nodes| {
            let (rules, now) =
                (MemberRules { allows_split_brain: true, ..Default::default() }, nodes.now);
            nodes.get(3).set_member_rules(rules, now);
        },
    ];
    for remedy in remedies {
        let mut nodes = Nodes::members(1..=3);
        nodes.split_off(&[1, 2]);
        nodes.pass_as_members(100 * SECOND);
        assert_eq!(nodes.stopped(), [3]);
        remedy(&mut nodes);
        nodes.pass_as_members(SECOND);
        assert_eq!(nodes.stopped(), NOBODY);
    }
}

#[test]
fn restarts_do_not_change_which_side_wins_a_tie() {
    let mut nodes = Nodes::members([21, 22, 23, 24]);
    let mut losers = nodes.split_off(&[23, 24]);
    for (side, old, new) in [(&mut nodes, 21, 91), (&mut losers, 24, 4)] {
        side.kill(old);
        side.pass_as_members(SECOND);
        side.start(new);
        side.pass_as_members(SECOND);
    }
    assert_eq!((nodes.stopped(), losers.stopped()), (vec![], vec![4, 23]));
}

#[test]
fn a_restored_backup_takes_the_place_of_the_last_node_of_its_machine() {
    for restored in [33, 37] {
        let mut nodes = Nodes::members(1..=3);
        let backup = nodes.store(3);
        for id in [13, 23] {
            let store = nodes.store(id - 10);
            nodes.kill(id - 10);
            nodes.start_from(id, store);
            nodes.pass_as_members(SECOND);
        }
        nodes.kill(23);
        nodes.pass_as_members(SECOND);

        nodes.start_from(restored, backup);
        nodes.pass_as_members(5 * SECOND);
        assert_eq!(nodes.missing(), [[""; 0]; 3]);
        nodes.get(restored).say_goodbye();
        nodes.settle();
        nodes.kill(restored);
        assert_eq!(nodes.missing(), [[""; 0]; 2]);
    }
}

/// Method: the second cut comes before node 11's own disk has its record. The disks of its peers have it.
#[test]
fn a_second_power_cut_leaves_no_member_missing() {
    let mut nodes = Nodes::members(1..=3);
    let first_stores = [1, 2, 3].map(|id| nodes.store(id));
    nodes.cores.clear();
    for (id, store) in (11..).zip(first_stores.clone()) {
        nodes.start_from(id, store);
    }
    nodes.pass_as_members(SECOND);
    let stores = [first_stores[0].clone(), nodes.store(12), nodes.store(13)];
    nodes.cores.clear();

    for (id, store) in (21..).zip(stores) {
        nodes.start_from(id, store);
    }
    nodes.pass_as_members(5 * SECOND);
    assert_eq!(nodes.missing(), [[""; 0]; 3]);
    assert!(
        nodes
            .cores
            .values()
            .all(|core| core.may(Act::Fire, nodes.now) && core.headcount() == (3, 3))
    );
}

#[test]
fn a_minority_that_leaves_stays_stopped() {
    let mut minority = Nodes::members(1..=3).split_off(&[3]);
    let now = minority.now;
    minority.get(3).mark_member_left(NodeId::from_bits(3), now);
    assert_eq!(minority.stopped(), [3]);
}

#[test]
fn no_store_of_nodes_that_have_drained_together_goes_on_alone() {
    let mut nodes = Nodes::members(1..=3);
    let stores = nodes.drain_together([1, 2, 3]);
    for (id, mut store) in (11..).zip(stores.clone()) {
        for id in [id, id + 10] {
            nodes.cores.clear();
            nodes.start_from(id, store);
            nodes.pass_as_members(5 * SECOND);
            assert_eq!((nodes.stopped(), nodes.missing()[0].len()), (vec![id], 2));
            store = nodes.store(id);
        }
    }
    nodes.start_from(31, stores[0].clone());
    nodes.pass_as_members(5 * SECOND);
    assert_eq!(nodes.missing(), [[""; 0]; 2]);
    assert!(nodes.cores.values().all(|core| core.may(Act::Fire, nodes.now)));
}

#[test]
fn only_a_majority_of_the_nodes_that_have_drained_together_goes_on() {
    let mut nodes = Nodes::members(1..=5);
    let [first, second, third, fourth, fifth] = nodes.drain_together([1, 2, 3, 4, 5]);
    let mut minority = nodes.apart(&[(11, &first), (12, &second)]);
    assert_eq!((minority.stopped(), minority.missing()[0].len()), (vec![11, 12], 3));
    let mut majority = nodes.apart(&[(13, &third), (14, &fourth), (15, &fifth)]);
    assert_eq!(majority.stopped(), NOBODY);

    while let Some((_, core)) = minority.cores.pop_first() {
        majority.add(core);
    }
    majority.pass_as_members(6 * SECOND);
    assert_eq!(majority.stopped(), NOBODY);
    assert!(majority.cores.values().all(|core| core.headcount() == (5, 5)));
}

#[test]
fn nodes_that_drain_within_a_second_have_drained_together() {
    for (pause, stopped) in [(STEP, vec![13]), (2 * SECOND, vec![])] {
        let mut nodes = Nodes::members(1..=3);
        nodes.drain_together([1, 2]);
        nodes.pass_as_members(pause);
        let [last] = nodes.drain_together([3]);
        assert_eq!(nodes.apart(&[(13, &last)]).stopped(), stopped);
    }
}

#[test]
fn a_new_node_is_one_vote_beside_a_store_of_nodes_that_have_drained_together() {
    let mut nodes = Nodes::members(1..=5);
    let stores = nodes.drain_together([1, 2, 3, 4, 5]);
    let mut side = nodes.apart(&[(11, &stores[0])]);
    side.start(12);
    side.pass_as_members(20 * SECOND);
    assert_eq!(side.stopped(), [11, 12]);
    side.start(13);
    side.pass_as_members(5 * SECOND);
    assert_eq!(side.stopped(), NOBODY);
}

#[test]
fn nodes_that_return_after_a_scale_down_neither_win_a_tie_nor_stop_the_rest() {
    let mut nodes = Nodes::members(1..=4);
    let [first, second] = nodes.drain_together([1, 2]);
    assert_eq!(nodes.apart(&[(11, &first), (12, &second)]).stopped(), [11, 12]);

    let mut nodes = Nodes::members(1..=5);
    let [first, ..] = nodes.drain_together([1, 2, 3, 4]);
    let returning = nodes.apart(&[(11, &first)]).cores.pop_first().unwrap().1;
    nodes.pass_as_members(5 * SECOND);
    nodes.add(returning);
    for _ in 0..20 {
        nodes.pass_as_members(STEP);
        assert!(!nodes.stopped().contains(&5));
    }
    assert_eq!((nodes.stopped(), nodes.get(11).headcount()), (vec![], (2, 2)));
}

#[test]
fn dismissed_nodes_that_return_stop_nobody_while_they_wait_for_seats() {
    let mut nodes = Nodes::members(1..=3);
    let stores = [1, 2].map(|id| nodes.store(id));
    nodes.kill(1);
    nodes.kill(2);
    nodes.pass_as_members(SECOND);
    let now = nodes.now;
    assert!([1, 2].iter().all(|&id| nodes.get(3).try_dismiss_member(NodeId::from_bits(id), now)));
    for (id, store) in (11..).zip(stores) {
        let is_admitted = false;
        let returning = nodes.load(id, store, is_admitted);
        nodes.add(returning);
    }
    nodes.pass_as_members(SECOND);
    assert!(!nodes.stopped().contains(&3));
}

#[test]
fn nodes_that_wait_for_a_majority_without_seats_do_not_miss_each_other() {
    let mut nodes = Nodes::members(1..=5);
    let stores = [1, 2].map(|id| nodes.store(id));
    nodes.cores.clear();
    for (id, store) in (11..).zip(stores) {
        let is_admitted = false;
        let waiting = nodes.load(id, store, is_admitted);
        nodes.add(waiting);
    }
    nodes.pass_as_members(5 * SECOND);
    assert_eq!(nodes.missing(), [["10.0.0.3:7946", "10.0.0.4:7946", "10.0.0.5:7946"]; 2]);
}

#[test]
fn machines_with_empty_disks_that_have_met_first_stand_in_for_their_members() {
    let mut nodes = Nodes::members(1..=5);
    let store = nodes.store(5);
    let mut nodes = Nodes::members([11, 12]);
    nodes.start_from(15, store);
    nodes.pass_as_members(5 * SECOND);
    assert_eq!(nodes.stopped(), NOBODY);
    assert_eq!(nodes.missing(), [["10.0.0.3:7946", "10.0.0.4:7946"]; 3]);
}

#[cfg(feature = "node")]
#[test]
fn a_killed_node_is_not_awaited_once_its_successor_has_left() {
    let mut nodes = Nodes::members(1..=2);
    let store = nodes.store(1);
    nodes.kill(1);
    let now = nodes.now;
    assert!(nodes.get(2).is_cut_off(now));
    nodes.start_from(11, store);
    nodes.pass_as_members(5 * SECOND);
    nodes.drain_together([11]);
    let now = nodes.now;
    nodes.get(2).record_departure(NodeId::from_bits(11));
    assert!(!nodes.get(2).is_cut_off(now));
}

#[test]
fn machines_that_return_with_empty_disks_take_their_places() {
    let mut nodes = Nodes::members(1..=3);
    let store = nodes.store(3);
    nodes.cores.clear();
    nodes.start_from(13, store);
    nodes.start(11);
    nodes.start(12);
    nodes.pass_as_members(5 * SECOND);
    assert_eq!(nodes.missing(), [[""; 0]; 3]);
    nodes.pass_as_members(7 * SECOND);
    assert!(nodes.cores.values().all(|core| core.may(Act::Fire, nodes.now)));
    assert!(nodes.cores.values().all(|core| core.headcount() == (3, 3)));
}

#[test]
fn a_tick_that_comes_late_shows_no_wrong_clock() {
    let mut nodes = Nodes::members(1..=2);
    let began = nodes.now;
    nodes.get(1).set_calendar(TODAY, began);
    nodes.pass_as_members(8 * SECOND);
    let now = nodes.now;
    let core = nodes.get(1);
    let tick = Tick { today: Some(TODAY), ..core.disk.uptime.for_peer(now) };
    let late = Tick { total: tick.total - 8 * SECOND, ..tick };
    for (tick, is_wrong) in [(late, false), (tick, true)] {
        core.handle_peer_clock(NodeId::from_bits(2), tick, now);
        assert_eq!(
            core.condition.clocks.wrong(core.id, &core.calendar, now).len(),
            usize::from(is_wrong)
        );
    }
}

#[test]
fn a_machine_whose_nodes_the_licence_refuses_stays_missing() {
    let mut nodes = Nodes::members(1..=3);
    let mut store = nodes.store(3);
    nodes.kill(3);
    nodes.pass_as_members(SECOND);
    let missed_since = |nodes: &mut Nodes| {
        nodes.cores.values().next().unwrap().missing_members(nodes.now)[0].since
    };
    let since = missed_since(&mut nodes);
    for id in [13, 23, 33] {
        let is_admitted = false;
        let refused = nodes.load(id, store, is_admitted);
        nodes.add(refused);
        nodes.pass_as_members(SECOND);
        let (node, now) = (NodeId::from_bits(id), nodes.now);
        nodes.get(1).remove_refused_member(node, now);
        nodes.get(id).mark_member_left(node, now);
        nodes.get(id).say_goodbye();
        nodes.settle();
        store = nodes.store(id);
        nodes.kill(id);
        nodes.pass_as_members(SECOND);
        assert_eq!(nodes.missing(), [["10.0.0.3:7946"]; 2]);
        assert_eq!(missed_since(&mut nodes), since);
    }
}

#[test]
fn a_node_that_cannot_work_adopts_nothing_and_the_others_adopt_all_at_once() {
    let searching: fn(&mut Core, Instant) = |core, now| {
        core.handle_search(Search { is_going_on: true, is_too_small: false }, now);
    };
    for impede in [searching, |core, now| core.set_impediment(Impediment::NoSeat, true, now)] {
        let mut nodes = Nodes::members(1..=3);
        let now = nodes.now;
        for session in (0..20).map(SessionId::from_bits) {
            nodes.get(1).attach(None, session, "/a", &Holder::default(), now);
        }
        impede(nodes.get(3), now);
        nodes.pass_as_members(SECOND);

        nodes.kill(1);

        let owners = Vec::from_iter(nodes.get(2).replica().owners());
        assert_eq!(owners, [NodeId::from_bits(2)]);
    }
}

#[test]
fn the_next_node_adopts_what_the_first_one_leaves_without_a_word() {
    let mut nodes = Nodes::new(1..=3);
    let now = nodes.now;
    for session in (0..20).map(SessionId::from_bits) {
        nodes.get(1).attach(None, session, "/a", &Holder::default(), now);
    }
    nodes.settle();
    nodes.set_impediment(3, Impediment::NoSeat, true);
    nodes.kill(1);
    assert_eq!(nodes.get(2).replica().owners().count(), 2);

    nodes.pass(12 * SECOND, STEP);
    assert_eq!(Vec::from_iter(nodes.get(2).replica().owners()), [NodeId::from_bits(2)]);
}

#[test]
fn a_job_leaves_a_node_without_a_seat_or_a_database() {
    for impediment in [Impediment::NoSeat, Impediment::NoDatabase] {
        let mut nodes = Nodes::members(1..=2);
        let running = nodes.offer_job(&[1, 2]);
        nodes.pass_as_members(SECOND);
        let holder = running(&mut nodes)[0];

        nodes.set_impediment(holder, impediment, true);
        nodes.pass_as_members(SECOND);
        assert_eq!(running(&mut nodes), [3 - holder]);
    }
}

#[test]
fn a_node_with_a_wrong_clock_runs_a_job_only_while_no_other_does() {
    let mut nodes = Nodes::members(1..=3);
    let set_clocks = |nodes: &mut Nodes, wrong: u64| {
        for core in nodes.cores.values_mut() {
            let lead = if core.id().to_bits() == wrong { 6 * SECOND } else { Duration::ZERO };
            core.set_calendar(TODAY + lead, nodes.now);
        }
    };
    set_clocks(&mut nodes, 0);
    let running = nodes.offer_job(&[1, 2]);
    nodes.pass_as_members(SECOND);
    let holder = running(&mut nodes)[0];

    set_clocks(&mut nodes, holder);
    nodes.pass_as_members(2 * SECOND);
    assert_eq!(running(&mut nodes), [3 - holder]);
    let now = nodes.now;
    let is_wrong = |core: &Core| core.impediments().contains(Impediment::WrongClock);
    assert!(
        nodes
            .cores
            .values()
            .all(|core| is_wrong(core) == (core.id().to_bits() == holder)
                && core.may(Act::Ready, now))
    );

    nodes.kill(3 - holder);
    nodes.pass_as_members(4 * SECOND);
    for _ in 0..40 {
        assert_eq!(running(&mut nodes), [holder], "node 3 does not offer the job");
        nodes.pass_as_members(STEP);
    }
}

#[test]
fn a_node_that_restarts_with_its_clock_ahead_fires_no_timer_early_even_once_it_is_corrected() {
    let mut nodes = Nodes::members(1..=3);
    let began = nodes.now;
    for core in nodes.cores.values_mut() {
        core.set_calendar(TODAY, began);
    }
    nodes.get(1).publish_later((&topic(), "end"), &"m".into(), 60 * SECOND, None, began).unwrap();
    nodes.settle();
    let store = nodes.store(3);
    nodes.kill(3);

    let mut core = Core::new(NodeId::from_bits(13), CoreLimits::default());
    core.set_calendar(TODAY + 3_600 * SECOND, began);
    core.load_checkpoint(store.checkpoint, began);
    core.finish_loading(began);
    nodes.add(core);
    nodes.pass_as_members(10 * SECOND);
    nodes.get(13).set_calendar(TODAY, began);
    nodes.pass_as_members(49 * SECOND);
    assert_eq!(nodes.get(1).scheduled(), 1);
    nodes.pass_as_members(2 * SECOND);
    assert_eq!(nodes.get(1).scheduled(), 0);
}

#[test]
fn a_node_reads_nothing_after_a_pause_until_its_peers_have_answered() {
    let mut nodes = Nodes::members(1..=3);
    nodes.now += 10 * SECOND;
    let now = nodes.now;
    assert!(!nodes.get(1).may(Act::Read, now));
    nodes.pass_as_members(2 * STEP);
    assert!(nodes.get(1).may(Act::Read, now + 2 * STEP));
}
