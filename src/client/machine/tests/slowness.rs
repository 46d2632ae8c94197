//! Tests of slow handshakes, of slow posts, and of a balancer with a frozen node.

use super::*;
use crate::client::nodes::{NodeLoad, ProbeResult};

const STEP: Duration = Duration::from_millis(20);

/// One URL, whose requests go to its nodes in turn.
struct Balancer {
    /// For each node, how many milliseconds its handshake takes, or `None` if it is frozen.
    nodes: Vec<Option<u64>>,
    /// What the node of the attempt, and any other, answers to probes.
    loads: [Option<NodeLoad>; 2],
}

impl Balancer {
    /// Returns after how many seconds the client is connected.
    fn connect(&self, world: &mut World) -> u64 {
        let start = world.now;
        let mut turns = (0..self.nodes.len()).cycle();
        let mut attempt = (0, start);
        while !world.machine.is_live() {
            assert!(world.now - start < Duration::from_secs(120), "it never connects");
            assert!(world.machine.session().is_some() || world.machine.outcome().is_none());
            world.now += STEP;
            let now = world.now;
            world.machine.handle_timeout(now);
            if world.machine.poll_dial(now).is_some() {
                world.machine.handle_dialing(now);
                attempt = (turns.next().unwrap(), now);
            }
            while let Some(address) = world.machine.nodes.poll_probe(now) {
                let node = turns.next().unwrap();
                let load = self.loads[usize::from(node != attempt.0)];
                if let Some(load) = self.nodes[node].and(load) {
                    world.machine.handle_probed(ProbeResult { address, load, began: now }, now);
                }
            }
            let done = self.nodes[attempt.0].map(|ms| attempt.1 + Duration::from_millis(ms));
            if world.machine.is_connected() && done.is_some_and(|done| done <= now) {
                world.greet("ana", true, &[]);
            }
        }
        (world.now - start).as_secs()
    }
}

fn interrupted() -> World {
    let mut world = World::told_of(&[]);
    world.pass_a_second();
    world.lose();
    world
}

#[test]
fn a_slow_handshake_succeeds_whatever_probes_say() {
    for millis in [3_200, 5_000, 9_000, 18_000] {
        for own in [Some(NodeLoad::Busy), Some(NodeLoad::Unknown), None] {
            for mut world in [World::new(1), interrupted()] {
                let node = Balancer { nodes: vec![Some(millis)], loads: [own, None] };
                let first = node.connect(&mut world);
                assert!(own != Some(NodeLoad::Busy) || first == millis / 1_000, "{first} s");
                world.pass_a_second();
                world.lose();
                assert_eq!(node.connect(&mut world), millis / 1_000, "the limit is remembered");
            }
        }
    }
}

#[test]
fn a_slow_handshake_succeeds_although_other_nodes_behind_the_balancer_are_idle() {
    for mut world in [World::new(1), interrupted()] {
        Balancer {
            nodes: vec![Some(9_000); 50],
            loads: [Some(NodeLoad::Busy), Some(NodeLoad::Idle)],
        }
        .connect(&mut world);
    }
}

#[test]
fn a_balancer_that_takes_turns_does_not_keep_the_client_at_a_frozen_node() {
    for (load, seconds) in [(Some(NodeLoad::Idle), 4), (Some(NodeLoad::Unknown), 9), (None, 9)] {
        for (nodes, seconds) in [(vec![None, Some(0)], seconds), (vec![None, Some(0), Some(0)], 3)]
        {
            let took = Balancer { nodes, loads: [load; 2] }.connect(&mut interrupted());
            assert!(took <= seconds, "{took} s with {load:?}");
        }
    }
}

/// Method: the heartbeat is long, so only the test after a push is answered by a poll.
#[test]
fn slow_posts_cost_one_connection_at_most() {
    for seconds in [5, 9, 18] {
        let mut world = World::connected(1);
        world.machine.heartbeat = Duration::from_secs(600);
        for _ in 0..5 {
            world.machine.push("a".into());
            world.said();
            for _push_and_test in 0..2 {
                world.machine.handle_posting(world.now);
                (0..seconds).for_each(|_| world.pass_a_second());
                if world.machine.is_live() {
                    world.machine.handle_post_answered(false, world.now);
                } else {
                    world.connect(1, 1, true);
                }
            }
            world.machine.handle_sign_of_life(world.now);
        }
        assert!(
            world.machine.connection_losses <= 1,
            "{} with {seconds} s",
            world.machine.connection_losses
        );
    }
}
