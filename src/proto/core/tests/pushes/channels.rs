//! Goal: each channel runs its calls once, in order and alone, and waits for no other.
//!
//! Method: a seed chooses each step. The client moves or calls, a run returns or resigns, or one lane of one link
//! delivers. Runs begin only when the core reports their queue. The first channel's handler hangs until the end.

use std::collections::BTreeSet;

use super::*;
use crate::proto::{PushQueue, dice::Dice, pushing::queues::MAGIC};

const NODES: u64 = 3;
const TOPICS: [&str; 3] = ["/hangs", "/b", "/c"];

struct Story {
    nodes: Nodes,
    client: (u64, AttachmentKey),
    numbers: u64,
    /// The calls of each channel that have not returned.
    open: [Vec<PushKey>; 3],
    runners: [Option<u64>; 3],
    reported: BTreeSet<(u64, PushQueue)>,
}

impl Story {
    fn new() -> Self {
        let mut nodes = Nodes::new(1..=NODES);
        for id in 1..=NODES {
            nodes.get(id).set_channel_topics(|_| true);
        }
        let client = (1, nodes.attach(1));
        Self {
            nodes,
            client,
            numbers: 0,
            open: Default::default(),
            runners: [None; 3],
            reported: BTreeSet::new(),
        }
    }

    fn move_to(&mut self, id: u64) {
        let now = self.nodes.now;
        self.nodes.get(self.client.0).set_away(self.client.1, true);
        let attached =
            self.nodes.get(id).attach(Some(session()), session(), "/a", &Holder::default(), now);
        self.client = (id, attached.key);
    }

    fn call(&mut self, channel: usize) -> PushKey {
        self.numbers += 1;
        self.push(channel, PushKey::question(1 << 40, self.numbers))
    }

    fn push(&mut self, channel: usize, key: PushKey) -> PushKey {
        let now = self.nodes.now;
        let message = Message::binary([MAGIC, b"t", TOPICS[channel].as_bytes(), b"\n"].concat());
        if self.nodes.get(self.client.0).push(self.client.1, &key, &message, now) == Push::Accepted
        {
            self.open[channel].push(key.clone());
        }
        key
    }

    fn begin(&mut self) {
        let now = self.nodes.now;
        for id in 1..=NODES {
            let core = self.nodes.get(id);
            while let Some(event) = core.outputs().events.pop_front() {
                if let CoreEvent::Queued { queue, .. } = event {
                    self.reported.insert((id, queue));
                }
            }
            for (channel, queue) in TOPICS.map(PushQueue::of_channel).into_iter().enumerate() {
                if self.runners[channel] != Some(id)
                    && self.reported.remove(&(id, queue))
                    && let Some((key, _)) = core.begin_push_in(session(), queue, now)
                {
                    assert_eq!(Some(&key), self.open[channel].first(), "once, and in order");
                    assert_eq!(self.runners[channel].replace(id), None, "alone");
                }
            }
        }
    }

    fn end_run(&mut self, channel: usize, resigns: bool) {
        let now = self.nodes.now;
        let Some(id) = self.runners[channel].take() else { return };
        let core = self.nodes.get(id);
        if resigns {
            core.resign_push(session(), &self.open[channel][0], now);
        } else {
            core.finish_push(session(), &self.open[channel].remove(0), now);
        }
        core.continue_queue(session(), PushQueue::of_channel(TOPICS[channel]));
    }

    fn deliver(&mut self, from: u64, to: u64, lane: Lane) {
        let now = self.nodes.now;
        for frame in
            self.nodes.get(from).poll_transmit(NodeId::from_bits(to), lane, usize::MAX, now)
        {
            let frame = Frame::decode(&frame.to_bytes()).unwrap();
            self.nodes.get(to).handle_frame(NodeId::from_bits(from), frame, now);
        }
    }

    fn run_all_calls(&mut self, channel: usize) {
        for _ in 0..=self.open[channel].len() {
            self.nodes.now += Duration::from_millis(10);
            self.nodes.settle();
            self.begin();
            self.end_run(channel, false);
        }
        assert_eq!(self.open[channel], [], "apart");
    }
}

#[test]
fn a_channel_keeps_its_order_and_waits_for_no_other() {
    let mut overlaps = 0;
    for seed in 0..seeds(50) {
        println!("seed {seed}");
        let mut dice = Dice::new(seed);
        let mut story = Story::new();
        let choices = dice.between(10, 60);
        for _ in 0..1_000 {
            story.nodes.now += Duration::from_micros(500);
            let node = dice.between(1, NODES);
            match dice.between(0, choices) {
                0 => story.move_to(node),
                1 | 2 => drop(story.call(dice.below(3))),
                3 => story.end_run(1 + dice.below(2), dice.chance(300)),
                _ => story.deliver(
                    node,
                    dice.between(1, NODES),
                    Lane::ALL[dice.below(Lane::ALL.len())],
                ),
            }
            story.begin();
            let busy_nodes: BTreeSet<_> = story.runners.iter().flatten().collect();
            overlaps += usize::from(busy_nodes.len() > 1);
        }
        for channel in [2, 1, 0] {
            story.run_all_calls(channel);
        }
    }
    assert!(overlaps > 0, "two channels never ran on two nodes at once");
}

#[test]
fn a_withdrawal_ends_a_waiting_call_and_reaches_the_node_of_a_running_one() {
    let mut story = Story::new();
    let [running, waiting] = [(); 2].map(|()| story.call(0));
    story.begin();
    story.nodes.settle();
    story.move_to(2);
    story.nodes.settle();
    let now = story.nodes.now;
    for key in [&running, &waiting] {
        story.nodes.get(2).withdraw_call(session(), key, now);
    }
    story.nodes.settle();
    let runner = story.nodes.get(1);
    assert!(runner.replica().open_push(session(), &waiting).is_none());
    assert!(runner.replica().open_push(session(), &running).is_some());
    assert!(runner.is_call_withdrawn(session(), &running, now));
}

#[test]
fn a_call_is_inherited_only_if_a_lost_node_may_have_begun_it() {
    for (last_owner, lost, expected) in
        [(2, 3, [false, false]), (2, 2, [true, true]), (1, 2, [true, false])]
    {
        let mut story = Story::new();
        let keys = [(); 2].map(|()| story.call(0));
        for id in [2, last_owner] {
            story.nodes.settle();
            story.move_to(id);
            story.nodes.settle();
            story.begin();
        }
        story.nodes.kill(lost);
        story.nodes.attach(1);
        story.nodes.settle();
        assert_eq!(keys.map(|key| story.nodes.get(1).is_inherited(session(), &key)), expected);
    }
}

#[test]
fn a_push_that_has_begun_or_has_passed_a_waiting_one_counts_as_handled() {
    let mut story = Story::new();
    for (channel, number) in [(0, 1), (0, 2), (1, 3)] {
        story.push(channel, key(number));
    }
    story.run_all_calls(1);
    let handled = story.nodes.get(1).replica().inbox(session()).unwrap().handled_keys();
    assert_eq!([1, 2, 3].map(|number| handled.has(&key(number))), [true, false, true]);
}
