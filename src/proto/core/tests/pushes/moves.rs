//! Goal: each push runs once, in order and alone, however the frames between nodes overtake each other.
//!
//! Method: a seed chooses each step. The client moves or pushes, a handler begins or returns, or one lane of one link
//! delivers. No node dies, and no wait times out. Further tests each give one order of frames.

use super::*;
use crate::proto::dice::Dice;

const NODES: u64 = 4;

struct Story {
    seed: u64,
    nodes: Nodes,
    client: (u64, AttachmentKey),
    pushed: u64,
    begun: u64,
    runner: Option<u64>,
    /// How many bytes a lane delivers in one step. It delivers at least one frame.
    step_bytes: usize,
}

impl Story {
    fn new(seed: u64) -> Self {
        let mut nodes = Nodes::new(1..=NODES);
        let client = (1, nodes.attach(1));
        Self { seed, nodes, client, pushed: 0, begun: 0, runner: None, step_bytes: usize::MAX }
    }

    fn move_to(&mut self, id: u64, polls: bool) {
        let now = self.nodes.now;
        self.nodes.get(self.client.0).set_away(self.client.1, polls);
        let core = self.nodes.get(id);
        self.client =
            (id, core.attach(Some(session()), session(), "/a", &Holder::default(), now).key);
    }

    fn push(&mut self) {
        let now = self.nodes.now;
        let core = self.nodes.get(self.client.0);
        if core.push(self.client.1, &key(self.pushed + 1), &"p".into(), now) == Push::Accepted {
            self.pushed += 1;
        }
    }

    fn begin(&mut self) {
        let now = self.nodes.now;
        for id in 1..=NODES {
            if self.runner != Some(id)
                && let Some((begun, _)) = self.nodes.get(id).begin_push(session(), now)
            {
                self.begun += 1;
                assert_eq!(begun, key(self.begun), "seed {}", self.seed);
                assert_eq!(self.runner.replace(id), None, "seed {}", self.seed);
            }
        }
    }

    fn finish(&mut self) {
        let now = self.nodes.now;
        if let Some(id) = self.runner.take() {
            self.nodes.get(id).finish_push(session(), &key(self.begun), now);
        }
    }

    /// Ends the links of a node. Each side takes the other for dead.
    fn cut_off(&mut self, id: u64) {
        let now = self.nodes.now;
        for other in (1..=NODES).filter(|&other| other != id) {
            for (at, peer) in [(id, other), (other, id)] {
                self.nodes.get(at).handle_link_down(NodeId::from_bits(peer));
                self.nodes.get(at).handle_dead(NodeId::from_bits(peer), now);
            }
        }
    }

    fn link(&mut self, one: u64, other: u64) {
        let now = self.nodes.now;
        for (at, peer) in [(one, other), (other, one)] {
            let have = self.nodes.get(peer).replica().applied().clone();
            self.nodes.get(at).handle_link_up(NodeId::from_bits(peer), have, now);
        }
    }

    fn run_pushes(&mut self, count: u64) {
        for _ in 0..count {
            self.push();
            self.begin();
            self.finish();
            self.nodes.settle();
        }
    }

    fn deliver(&mut self, from: u64, to: u64, lane: Lane) {
        let (now, step_bytes) = (self.nodes.now, self.step_bytes);
        let sender = self.nodes.get(from);
        for frame in sender.poll_transmit(NodeId::from_bits(to), lane, step_bytes, now) {
            let frame = Frame::decode(&frame.to_bytes()).unwrap();
            self.nodes.get(to).handle_frame(NodeId::from_bits(from), frame, now);
        }
    }
}

#[test]
fn each_push_runs_once_however_frames_overtake_each_other() {
    for seed in 0..seeds(100) {
        let mut dice = Dice::new(seed);
        let mut story = Story::new(seed);
        let choices = dice.between(10, 60);
        for _ in 0..1_500 {
            story.nodes.now += Duration::from_micros(500);
            let node = dice.between(1, NODES);
            match dice.between(0, choices) {
                0 => story.move_to(node, dice.chance(800)),
                1 => story.push(),
                2 => story.finish(),
                _ => {
                    let lane = Lane::ALL[dice.below(Lane::ALL.len())];
                    story.deliver(node, dice.between(1, NODES), lane);
                }
            }
            story.begin();
        }
        for _ in 0..=story.pushed {
            story.nodes.now += Duration::from_millis(10);
            story.finish();
            story.nodes.settle();
            story.begin();
        }
        assert_eq!(story.begun, story.pushed, "seed {seed}: the handover is lost");
    }
}

#[test]
fn a_push_runs_once_if_its_client_returns_elsewhere_during_the_adoption() {
    for home in 2..=NODES {
        let mut story = Story::new(home);
        story.push();
        story.nodes.pass(Duration::from_secs(1), Duration::from_millis(100));
        let (first, now) = (NodeId::from_bits(1), story.nodes.now);
        story.move_to(home, false);
        for id in 2..=NODES {
            story.nodes.get(id).handle_link_down(first);
            story.nodes.get(id).handle_dead(first, now);
        }
        story.nodes.cores.remove(&first);
        let mut runs = 0;
        for _ in 0..10 {
            runs += (2..=NODES).map(|id| story.nodes.begun(id).len()).sum::<usize>();
            story.nodes.pass(Duration::from_millis(100), Duration::from_millis(100));
        }
        assert_eq!(runs, 1, "on node {home}");
    }
}

#[test]
fn a_node_that_has_lagged_does_not_send_the_newest_connection_away_for_good() {
    let mut story = Story::new(0);
    for (from, to) in [(1, 2), (2, 1), (1, 3)] {
        story.nodes.now += Duration::from_millis(100);
        story.deliver(from, to, Lane::Journal);
        story.move_to(to, true);
    }
    story.move_to(4, true);
    story.nodes.now += Duration::from_millis(100);
    story.deliver(3, 4, Lane::Journal);
    let ended = story.nodes.get(4).outputs().events.iter().find_map(|event| match event {
        CoreEvent::AttachmentEnded { why, .. } => Some(*why),
        _ => None,
    });
    assert_eq!(ended, Some(Ended::Resumed));
}

/// Goal: a node that was cut off does not run the pushes again that it learns of when it catches up.
///
/// Method: it has adopted the session, and then gets the journals frame by frame, while the client goes on. In half of
/// the seeds, the client's first node has died meanwhile.
#[test]
fn a_node_that_catches_up_runs_no_push_again() {
    for seed in 0..seeds(100) {
        let mut dice = Dice::new(seed);
        let mut story = Story { step_bytes: 1, ..Story::new(seed) };
        story.cut_off(NODES);
        story.nodes.pass(Duration::from_secs(3), Duration::from_millis(100));
        story.run_pushes(dice.between(0, 10));
        if dice.chance(500) {
            story.move_to(2, false);
            story.nodes.pass(Duration::from_millis(200), Duration::from_millis(100));
            story.cut_off(1);
            story.run_pushes(dice.between(0, 10));
        }
        (story.client.0..NODES).for_each(|peer| story.link(NODES, peer));
        for _ in 0..2_000 {
            story.nodes.now += Duration::from_micros(500);
            let (node, now) = (dice.between(1, NODES), story.nodes.now);
            match dice.between(0, 100) {
                0 => story.push(),
                1..=3 => story.finish(),
                4..=9 => story.nodes.get(node).handle_timeout(now),
                _ => {
                    let lane = Lane::ALL[dice.below(Lane::ALL.len())];
                    story.deliver(node, dice.between(1, NODES), lane);
                }
            }
            story.begin();
        }
        for _ in story.begun..story.pushed {
            story.finish();
            story.nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
            story.begin();
        }
        assert_eq!(story.begun, story.pushed, "seed {seed}");
    }
}
