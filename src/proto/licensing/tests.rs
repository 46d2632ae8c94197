//! Tests of the licence rule, with many nodes in a simulated network.

use std::collections::BTreeSet;

use super::*;
use crate::proto::dice::Dice;

/// The tick interval of every node, in milliseconds.
const TICK: u64 = 50;

/// The longest delay of an announcement, and the longest time until a death is noticed, in
/// milliseconds.
const SLOWEST: u64 = 800;
const DETECTED: u64 = 2_000;

struct Machine {
    licensing: Licensing,
    /// The claims that the node announced, one for each tick since it started.
    said: Vec<SeatRequest>,
    started: u64,
    died: Option<u64>,
    /// True if the node announced that it leaves.
    has_left: bool,
    /// True if the node keeps to the limit.
    is_honest: bool,
    side: u64,
}

struct World {
    dice: Dice,
    start: Instant,
    now: u64,
    seat_limit: SeatLimit,
    machines: Vec<Machine>,
    split: bool,
}

impl World {
    fn new(seed: u64, limit: u32) -> Self {
        let limit = NonZeroU32::new(limit).unwrap();
        let seat_limit = SeatLimit::new(limit, limit);
        let (start, machines) = (start(), Vec::new());
        Self { dice: Dice::new(seed), start, now: 0, seat_limit, machines, split: false }
    }

    fn instant(&self) -> Instant {
        self.start + Duration::from_millis(self.now)
    }

    fn join(&mut self) -> usize {
        self.join_as(false)
    }

    /// Adds a node that waits for a place if none is free.
    fn stand_by(&mut self) -> usize {
        self.join_as(true)
    }

    fn join_as(&mut self, waits: bool) -> usize {
        let own = NodeId::from_bits(self.dice.roll());
        let started = 1_000_000 + self.now + self.dice.between(0, 19);
        let licensing = Licensing::new(own, self.seat_limit, waits, started, self.instant());
        self.machines.push(Machine {
            licensing,
            said: Vec::new(),
            started: self.now,
            died: None,
            has_left: false,
            is_honest: true,
            side: self.dice.between(0, 1),
        });
        self.machines.len() - 1
    }

    /// Adds 1 to `most` nodes.
    fn join_some(&mut self, most: u64, waits: bool) {
        for _ in 0..self.dice.between(1, most) {
            self.join_as(waits);
        }
    }

    fn kill(&mut self, at: usize) {
        self.machines[at].died = Some(self.now);
    }

    fn leave(&mut self, at: usize) {
        self.kill(at);
        self.machines[at].has_left = true;
    }

    fn run(&mut self, duration: u64) {
        let until = self.now + duration;
        while self.now < until {
            self.now += TICK;
            self.tick();
        }
    }

    fn tick(&mut self) {
        let now = self.instant();
        for at in 0..self.machines.len() {
            if self.machines[at].died.is_some() {
                continue;
            }
            let live = self.seen_by(at);
            let left = self.machines.iter().filter(|other| other.has_left);
            let left: BTreeSet<_> = left.map(|other| other.licensing.own).collect();
            let Machine { licensing, said, is_honest, .. } = &mut self.machines[at];
            licensing.handle_members(&live, |node| left.contains(&node), now);
            let any = SeatLimit::new(NonZeroU32::MAX, NonZeroU32::MAX);
            licensing.set_allowance(if *is_honest { self.seat_limit } else { any });
            licensing.handle_timeout(now);
            said.push(licensing.claim().clone());
        }
        for at in 0..self.machines.len() {
            let Machine { licensing, died, is_honest, .. } = &self.machines[at];
            let is_over = matches!(
                licensing.standing(),
                SeatState::Refused { .. } | SeatState::Exceeded { .. }
            );
            if is_over && died.is_none() && *is_honest {
                self.leave(at);
            }
        }
    }

    /// Returns the nodes that one node believes to be alive, with what they announced a while ago.
    fn seen_by(&self, a: usize) -> SmallMap<NodeId, SeatRequest> {
        let one = &self.machines[a];
        let refused = one.licensing.refused(self.instant());
        let said = |(b, other): (usize, &Machine)| {
            let delay = (a as u64 * 7 + b as u64 * 13) % (SLOWEST / TICK) * TICK;
            let is_cut = self.split && one.side != other.side;
            let is_seen = other.died.is_none_or(|died| self.now < died + DETECTED);
            let id = other.licensing.own;
            if a == b || is_cut || !is_seen || other.has_left || refused.contains(&id) {
                return None;
            }
            let at = (self.now.checked_sub(other.started + delay)? / TICK) as usize;
            let said = other.said.get(at.min(other.said.len().checked_sub(1)?))?;
            Some((id, said.clone()))
        };
        self.machines.iter().enumerate().filter_map(said).collect()
    }

    fn standing(&self, at: usize) -> SeatState {
        self.machines[at].licensing.standing()
    }

    /// Returns the nodes that the active nodes refuse.
    fn refused(&self) -> BTreeSet<NodeId> {
        let active = self.active();
        let by = |&at: &usize| self.machines[at].licensing.refused(self.instant());
        active.iter().flat_map(by).collect()
    }

    fn active(&self) -> BTreeSet<usize> {
        let is_active = |machine: &Machine| {
            machine.died.is_none() && machine.licensing.standing() == SeatState::Active
        };
        (0..self.machines.len()).filter(|&at| is_active(&self.machines[at])).collect()
    }
}

#[expect(clippy::disallowed_methods, reason = "some instant to count from")]
pub(super) fn start() -> Instant {
    Instant::now()
}

#[test]
fn exactly_the_allowed_number_of_nodes_is_active_when_all_start_at_once() {
    for (limit, nodes) in [(1, 1), (1, 2), (4, 4), (4, 5), (27, 28), (27, 40)] {
        let mut world = World::new(u64::from(limit), limit);
        for _ in 0..nodes {
            world.join();
        }
        world.run(5_000);
        assert_eq!(world.active().len(), nodes.min(limit as usize), "{nodes} with {limit}");
    }
}

#[test]
fn a_late_node_is_refused_and_learns_how_many_are_active() {
    for limit in [4, 27] {
        let mut world = World::new(1, limit);
        for _ in 0..limit {
            world.join();
        }
        world.run(5_000);
        let late = world.join();
        world.run(5_000);
        assert_eq!(world.active(), (0..late).collect());
        assert_eq!(world.standing(late), SeatState::Refused { active: limit });
    }
}

#[test]
fn a_newcomer_that_has_started_earlier_takes_no_seat_from_an_active_node() {
    let mut world = World::new(1, 2);
    world.join();
    world.join();
    world.run(5_000);
    let late = world.join();
    let own = world.machines[late].licensing.own;
    world.machines[late].licensing =
        Licensing::new(own, world.seat_limit, false, 1, world.instant());
    world.run(60_000);
    assert_eq!(world.active(), BTreeSet::from([0, 1]));
    assert_eq!(world.standing(late), SeatState::Refused { active: 2 });
}

#[test]
fn a_seat_is_free_once_its_node_has_left_died_or_released_it() {
    let release = |world: &mut World, at: usize| world.machines[at].licensing.release();
    for free in [World::leave, World::kill, release] {
        let mut world = World::new(2, 2);
        world.join();
        world.join();
        world.run(5_000);
        free(&mut world, 0);
        world.run(1_000);
        let next = world.join();
        world.run(3_000);
        assert_eq!(world.active(), BTreeSet::from([1, next]));
    }
}

#[test]
fn a_node_has_a_spare_seat_for_ten_minutes_and_then_waits_for_a_regular_one() {
    let mut world = World::new(2, 1);
    world.seat_limit.spare = 1;
    world.join();
    world.run(5_000);
    let spare = world.stand_by();
    world.run(5_000);
    let third = world.join();
    world.run(3_000);
    let fourth = world.stand_by();
    world.run(587_000);
    assert_eq!(world.active(), BTreeSet::from([0, spare]));
    assert_eq!(world.standing(third), SeatState::Refused { active: 2 });
    world.run(30_000);
    assert_eq!(world.standing(spare), SeatState::Standby { active: 1 });
    assert_eq!(world.active(), BTreeSet::from([0]), "no standby inherits the spare seat");
    world.leave(fourth);
    world.leave(0);
    world.run(4_000);
    assert_eq!(world.active(), BTreeSet::from([spare]));
}

#[test]
fn nodes_that_give_way_together_do_not_refuse_each_other() {
    let mut world = World::new(2, 1);
    world.seat_limit.joining = NonZeroU32::MAX;
    for _ in 0..3 {
        world.stand_by();
        world.run(3_000);
    }
    world.seat_limit.joining = NonZeroU32::MIN;
    world.run(60_000);
    assert_eq!(world.active(), BTreeSet::from([0]));
    for machine in &world.machines {
        assert_eq!(machine.licensing.refused(world.instant()), BTreeSet::new());
    }
}

#[test]
fn peers_tolerate_a_node_within_the_limit_that_it_announces() {
    let mut world = World::new(5, 1);
    world.join();
    world.run(5_000);
    let late = world.join();
    world.machines[late].is_honest = false;
    world.run(5_000);
    let id = world.machines[late].licensing.own;
    world.machines[0].licensing.handle_limit(id, 2);
    world.run(60_000);
    assert_eq!((world.active().len(), world.refused()), (2, BTreeSet::new()));
}

#[test]
fn only_one_standby_node_takes_a_seat_that_becomes_free() {
    for leaves in [true, false] {
        let mut world = World::new(3, 2);
        world.join();
        world.join();
        world.run(5_000);
        world.stand_by();
        world.stand_by();
        world.run(100_000);
        assert_eq!(world.active(), BTreeSet::from([0, 1]));
        assert_eq!(world.standing(2), SeatState::Standby { active: 2 });
        if leaves {
            world.leave(0)
        } else {
            world.kill(0)
        }
        world.run(if leaves { 4_000 } else { 4_000 + DETECTED });
        assert_eq!(world.active().len(), 2);
        // All nodes that were active at first are gone now, and the cluster goes on.
        world.leave(1);
        world.run(4_000);
        assert_eq!(world.active(), BTreeSet::from([2, 3]));
    }
}

#[test]
fn a_node_over_the_limit_stays_active_if_an_older_one_dies() {
    let mut world = World::new(6, 2);
    let join_on = |world: &mut World, side| {
        let at = world.join();
        world.machines[at].side = side;
    };
    (0..2).for_each(|side| join_on(&mut world, side));
    world.run(5_000);
    world.split = true;
    world.run(65_000);
    (0..2).for_each(|side| join_on(&mut world, side));
    world.run(5_000);
    assert_eq!(world.active(), BTreeSet::from([0, 1, 2, 3]));
    world.split = false;
    world.run(2_000);
    world.kill(0);
    world.run(40_000);
    assert_eq!(world.active().len(), 2);
}

#[test]
fn an_expired_licence_keeps_active_nodes_and_admits_a_node_only_to_an_empty_cluster() {
    let mut world = World::new(4, 4);
    for _ in 0..3 {
        world.join();
    }
    world.run(5_000);
    world.seat_limit = SeatLimit { joining: NonZeroU32::MIN, ..world.seat_limit };
    let late = world.join();
    world.run(100_000);
    assert_eq!(world.active(), BTreeSet::from([0, 1, 2]));
    assert_eq!(world.standing(late), SeatState::Refused { active: 3 });
    (0..3).for_each(|at| world.leave(at));
    world.run(1_000);
    let first = world.join();
    world.run(5_000);
    assert_eq!(world.active(), BTreeSet::from([first]));
}

#[test]
fn peers_refuse_only_a_node_that_stays_active_over_the_limit() {
    let mut world = World::new(5, 2);
    world.join();
    world.join();
    world.run(5_000);
    let late = world.join();
    world.machines[late].is_honest = false;
    world.run(34_000);
    assert_eq!(world.refused(), BTreeSet::new());
    world.run(5_000);
    let id = world.machines[late].licensing.own;
    for at in [0, 1] {
        let refused = world.machines[at].licensing.refused(world.instant());
        assert_eq!(refused, BTreeSet::from([id]));
    }
    // The node stays refused although the others hear nothing of it, until there is a place for it.
    for _ in 0..30 {
        world.run(10_000);
        assert_eq!(world.refused(), BTreeSet::from([id]));
    }
    world.leave(0);
    world.run(1_000);
    assert_eq!(world.refused(), BTreeSet::new());
}

/// The other node has taken this one for dead meanwhile, so its grace has begun again.
#[test]
fn a_node_that_stood_still_gives_an_excess_node_its_grace_again() {
    let mut world = World::new(1, 1);
    world.join();
    world.run(5_000);
    let late = world.join();
    world.machines[late].is_honest = false;
    world.run(20_000);
    world.now += 3_000;
    world.run(34_000);
    assert_eq!(world.refused(), BTreeSet::new());
    world.run(2_000);
    assert_eq!(world.refused().len(), 1);
}

/// Goal: without partitions there are never more active nodes than allowed. With partitions, the
/// limit holds again 40 s after they have healed, and no node that was active before gives way. No
/// node that gives way is refused. Where nodes wait, every place is taken in the end.
#[test]
#[ignore = "full tier: slow"]
fn the_limit_holds_while_nodes_join_die_and_are_partitioned() {
    for seed in 0..48 {
        let limit = [1, 2, 3, 5][seed as usize % 4];
        let mut world = World::new(seed, limit);
        let (splits, waits) = (seed % 2 == 1, seed % 3 == 0);
        world.join_some(3, waits);
        for _ in 0..2 + world.dice.below(6) {
            let pause = world.dice.between(0, 6_000);
            world.run(pause);
            world.join_some(2, waits);
            let active: Vec<_> = world.active().into_iter().collect();
            if active.len() > 1 && world.dice.below(3) == 0 {
                let victim = world.dice.below(active.len());
                world.kill(active[victim]);
            }
            assert!(world.active().len() <= limit as usize, "seed {seed}");
        }
        world.run(5_000);
        let before = world.active();
        assert!(before.len() <= limit as usize, "seed {seed}");
        if splits {
            world.split = true;
            world.join_some(3, waits);
            let pause = world.dice.between(5_000, 105_000);
            world.run(pause);
            world.split = false;
            world.run(40_000);
        }
        let after = world.active();
        assert!(after.len() <= limit as usize, "seed {seed}");
        assert!(before.is_subset(&after), "seed {seed}: {before:?} {after:?}");
        assert_eq!(world.refused(), BTreeSet::new(), "seed {seed}");
        if seed % 12 < 2 && waits {
            world.run(70_000);
            let alive = world.machines.iter().filter(|machine| machine.died.is_none()).count();
            assert_eq!(world.active().len(), alive.min(limit as usize), "seed {seed}");
        }
    }
}

#[test]
fn a_node_waits_for_the_seat_requests_of_known_members_until_a_timeout() {
    let (one, begin) = (SeatLimit::new(NonZeroU32::MIN, NonZeroU32::MIN), start());
    let at = |seconds| begin + Duration::from_secs(seconds);
    let mut first = Licensing::new(NodeId::from_bits(1), one, false, 1, begin);
    (1..=2).for_each(|second| first.handle_timeout(at(second)));
    assert_eq!(first.standing(), SeatState::Active);
    for (is_heard, end) in [(true, SeatState::Refused { active: 1 }), (false, SeatState::Active)] {
        let mut late = Licensing::new(NodeId::from_bits(2), one, false, 2, begin);
        late.set_expecting(true);
        (1..10).for_each(|second| late.handle_timeout(at(second)));
        assert_eq!(late.standing(), SeatState::Discovering);
        if is_heard {
            late.handle_members(&[(first.own, first.claim().clone())].into(), |_| false, at(10));
            late.set_expecting(false);
        }
        (10..=TIMEOUT.as_secs() + 1).for_each(|second| late.handle_timeout(at(second)));
        assert_eq!(late.standing(), end);
    }
}

#[test]
fn a_standby_that_has_heard_a_wrong_clock_ranks_behind_the_node_that_it_has_lost() {
    let [serving, waiting, wrong] = [1, 2, 3].map(NodeId::from_bits);
    let (one, start) = (NonZeroU32::MIN, start());
    let mut standby = Licensing::new(waiting, SeatLimit::new(one, one), true, 2_000, start);
    let seated: SeatRequest = "1000,1,1".parse().unwrap();
    let both = [(serving, seated.clone()), (wrong, SeatRequest::new(5))].into();
    let nobody = SmallMap::new();
    for second in 0..10 {
        let now = start + Duration::from_secs(second);
        standby.handle_members(if second < 5 { &both } else { &nobody }, |_| false, now);
        standby.handle_timeout(now);
    }
    assert_eq!(standby.standing(), SeatState::Active);
    assert!(standby.claim().seniority(waiting) > seated.seniority(serving));
}
