//! The simulated links between nodes: four lanes of bytes in each direction, with faults.

use std::collections::VecDeque;

use exosphere::{
    id::MessageId,
    proto::{
        Lane, Position,
        wire::{Encoded, Frame},
    },
};

use super::{
    Checked, violated,
    world::{Micros, PeerPacket, PlannedEvent, World},
};

/// The flow control window: how many unread bytes a wire accepts.
const WINDOW_BYTES: usize = 8 << 10;

/// One direction between two nodes, as the sending node sees it.
#[derive(Debug, Default)]
pub(super) struct Wire {
    /// How many links there have been between these two nodes. It tells the current link from earlier ones.
    pub(super) generation: u64,
    /// True if this end believes that the link is up.
    pub(super) up: bool,
    /// When this end will notice that the link is down.
    pub(super) down_at: Option<Micros>,
    pub(super) blocked_until: Micros,
    pub(super) slow_until: Micros,
    /// True if it has lost a part of a snapshot, which is sent again only after 10 s. A real link would have ended.
    pub(super) has_lost_part: bool,
    dirty: [bool; 4],
    ready_at: Micros,
    /// When the node's next reports to the peer are due.
    reports_at: Option<Micros>,
    free_at: [Micros; 4],
    /// Frames that wait until the direction is open, or the other end is up.
    stalled: VecDeque<PeerPacket>,
}

impl Wire {
    pub(super) fn mend(&mut self) {
        (self.blocked_until, self.slow_until) = (0, 0);
    }
}

/// The links between two nodes, in both directions.
#[derive(Debug, Default)]
pub(super) struct LinkPair {
    generation: u64,
    shaking_until: Micros,
}

impl World {
    pub(super) fn is_open(&self, from: usize, to: usize) -> bool {
        self.wires[&(from, to)].blocked_until <= self.now
    }

    /// Returns whether two nodes can reach each other.
    pub(super) fn is_sound(&self, a: usize, b: usize) -> bool {
        self.is_awake(a) && self.is_awake(b) && self.is_open(a, b) && self.is_open(b, a)
    }

    /// Opens missing links, closes dead ones, and delivers frames that had to wait.
    pub(super) fn tend_links(&mut self) -> Checked {
        let pairs: Vec<_> = self.pairs.keys().copied().collect();
        for (a, b) in pairs {
            for (from, to) in [(a, b), (b, a)] {
                self.notice_loss(from, to)?;
                if self.is_open(from, to) {
                    self.flush_stalled(from, to);
                }
            }
            let is_up = self.wires[&(a, b)].up && self.wires[&(b, a)].up;
            let is_wanted = self.is_sound(a, b) && !self.is_suspected(a, b);
            if is_wanted && !is_up && self.pairs[&(a, b)].shaking_until <= self.now {
                self.shake_hands(a, b);
            }
        }
        Ok(())
    }

    /// Closes this end of a link.
    pub(super) fn link_down(&mut self, node: usize, peer: usize) -> Checked {
        let id = self.nodes[peer].id;
        let wire = self.wires.get_mut(&(node, peer)).expect("there is a wire each way");
        (wire.up, wire.down_at) = (false, None);
        self.say(|| format!("n{node} loses its link to n{peer}"));
        if self.is_alive(node) {
            self.core_mut(node).handle_link_down(id);
            self.after(node)?;
        }
        Ok(())
    }

    pub(super) fn link_up(
        &mut self,
        node: usize,
        peer: usize,
        generation: u64,
        have: Position,
    ) -> Checked {
        let wire = self.wires.get_mut(&(node, peer)).expect("there is a wire each way");
        if wire.generation >= generation || self.nodes[node].core.is_none() {
            return Ok(());
        }
        (wire.generation, wire.up, wire.down_at) = (generation, true, None);
        (wire.dirty, wire.free_at) = ([true; 4], [0; 4]);
        wire.stalled.clear();
        wire.has_lost_part = false;
        let view = self.views.get_mut(&(node, peer)).expect("each pair has a view");
        if !std::mem::replace(&mut view.live, true) {
            view.since = self.now;
            view.caught_up_at = None;
        }
        self.say(|| format!("n{node} has a link to n{peer}, which has {}", brief(&have)));
        let (id, now) = (self.nodes[peer].id, self.instant());
        self.core_mut(node).handle_link_up(id, have, now);
        self.flush_stalled(peer, node);
        self.after(node)
    }

    /// Delivers a frame.
    pub(super) fn arrive(&mut self, from: usize, to: usize, packet: PeerPacket) -> Checked {
        if !self.is_alive(to) {
            return Ok(());
        }
        let end = &self.wires[&(to, from)];
        let (is_early, is_mine) =
            (end.generation < packet.generation, end.generation == packet.generation);
        let way = &self.wires[&(from, to)];
        if is_early || !way.stalled.is_empty() || !self.is_open(from, to) {
            let way = self.wires.get_mut(&(from, to)).expect("there is a wire each way");
            way.stalled.push_back(packet);
            return Ok(());
        }
        if !end.up || !(is_mine || self.faults.stale) {
            return Ok(());
        }
        let Ok(frame) = Frame::decode(&packet.bytes) else {
            return violated("S7 names", format!("n{from} sent n{to} an invalid frame"));
        };
        self.say(|| format!("n{from} -> n{to} {:?} {}", packet.lane, describe(&frame)));
        if matches!(frame, Frame::Snapshot { .. }) {
            self.seen.snapshot_parts += 1;
        }
        if let Frame::Have(have) = &frame {
            self.note_have(to, from, have);
        }
        let (id, now) = (self.nodes[from].id, self.instant());
        self.core_mut(to).handle_frame(id, frame, now);
        self.after(to)
    }

    /// Writes what a node has to send to all peers that accept it now.
    pub(super) fn pump(&mut self, node: usize) {
        for ((from, _), wire) in &mut self.wires {
            if *from == node && wire.reports_at.take_if(|at| *at <= self.now).is_some() {
                wire.dirty[lane_index(Lane::Progress)] |= wire.up;
            }
        }
        loop {
            for (lane, to) in std::mem::take(self.core_mut(node).outputs().lanes) {
                let at = lane_index(lane);
                for peer in 0..self.nodes.len() {
                    let is_meant = to.is_none_or(|to| to == self.nodes[peer].id);
                    if let Some(wire) = self.wires.get_mut(&(node, peer)) {
                        wire.dirty[at] |= wire.up && is_meant;
                    }
                }
            }
            let mut wrote = false;
            for peer in 0..self.nodes.len() {
                wrote |= peer != node && self.pump_wire(node, peer);
            }
            if !wrote {
                return;
            }
        }
    }

    /// Sends a goodbye to all peers, after everything else that the node has sent.
    pub(super) fn say_goodbye(&mut self, node: usize) {
        for peer in self.alive() {
            if peer != node && self.wires[&(node, peer)].up {
                self.send(node, peer, Lane::Journal, &Encoded::goodbye());
            }
        }
    }

    /// Writes to one peer what it accepts now. Returns whether there may be more.
    fn pump_wire(&mut self, node: usize, peer: usize) -> bool {
        let now = self.now;
        let wire = self.wires.get_mut(&(node, peer)).expect("there is a wire each way");
        if !wire.up || wire.ready_at > now || wire.dirty == [false; 4] {
            return false;
        }
        if wire.ready_at == 0 {
            // The wire was idle. Waiting a moment combines the next frames into one write.
            let pause = match self.faults.coalesce {
                0 => 1,
                coalesce => self.dice.between(1, coalesce * 1_000),
            };
            self.pause_wire(node, peer, pause);
            return false;
        }
        let waiting: usize = wire.stalled.iter().map(|packet| packet.bytes.len()).sum();
        if waiting > WINDOW_BYTES {
            self.pause_wire(node, peer, 100_000);
            return false;
        }
        let is_slow = wire.slow_until > now;
        let (id, instant) = (self.nodes[peer].id, self.instant());
        let mut is_empty = true;
        for lane in Lane::ALL {
            let at = lane_index(lane);
            while self.wires[&(node, peer)].dirty[at] {
                let limit = self.dice.pick(&[1, 500, 16_384]).unwrap_or(500);
                let frames = self.core_mut(node).poll_transmit(id, lane, limit, instant);
                let wire = self.wires.get_mut(&(node, peer)).expect("there is a wire each way");
                wire.dirty[at] = !frames.is_empty();
                is_empty &= frames.is_empty();
                for frame in frames {
                    self.send(node, peer, lane, &frame);
                }
                if is_slow {
                    break;
                }
            }
        }
        self.plan_reports(node, peer);
        if is_slow {
            let pause = self.dice.between(50_000, 400_000);
            self.pause_wire(node, peer, pause);
            return false;
        }
        self.wires.get_mut(&(node, peer)).expect("there is a wire each way").ready_at = 0;
        !is_empty
    }

    fn plan_reports(&mut self, node: usize, peer: usize) {
        let (id, now) = (self.nodes[peer].id, self.instant());
        let Some(due) = self.core_mut(node).poll_reports(id) else { return };
        let pause = due.saturating_duration_since(now).as_micros().max(1) as Micros;
        let at = self.now + pause;
        let wire = self.wires.get_mut(&(node, peer)).expect("there is a wire each way");
        if wire.reports_at.is_none_or(|planned| at < planned) {
            wire.reports_at = Some(at);
            self.plan(pause, PlannedEvent::Pump { node });
        }
    }

    fn pause_wire(&mut self, node: usize, peer: usize, pause: Micros) {
        let wire = self.wires.get_mut(&(node, peer)).expect("there is a wire each way");
        wire.ready_at = self.now + pause;
        self.plan(pause, PlannedEvent::Pump { node });
    }

    fn send(&mut self, from: usize, to: usize, lane: Lane, frame: &Encoded) {
        let wire = &self.wires[&(from, to)];
        let is_slow = wire.slow_until > self.now;
        let mut delay = self.dice.between(500, 20_000);
        if is_slow {
            delay += 300_000;
        }
        let (mut copies, mut in_order) = (1, true);
        if self.chaos {
            if self.dice.chance(self.faults.drop) {
                let wire = self.wires.get_mut(&(from, to)).expect("there is a wire each way");
                wire.has_lost_part |= lane == Lane::Snapshot;
                return;
            }
            if self.dice.chance(self.faults.duplicate) {
                copies = 2;
            }
            if self.dice.chance(self.faults.delay) {
                delay += self.dice.between(0, 800_000);
            }
            in_order = !self.dice.chance(self.faults.reorder);
        }
        let at = lane_index(lane);
        let wire = self.wires.get_mut(&(from, to)).expect("there is a wire each way");
        let mut due = self.now + delay;
        if in_order {
            due = due.max(wire.free_at[at]);
            wire.free_at[at] = due;
        }
        let packet = PeerPacket { generation: wire.generation, lane, bytes: frame.to_bytes() };
        for copy in 0..copies {
            let delay = due - self.now + copy * 40_000;
            self.plan(delay, PlannedEvent::Frame { from, to, packet: packet.clone() });
        }
    }

    fn notice_loss(&mut self, node: usize, peer: usize) -> Checked {
        let (wire, other) = (&self.wires[&(node, peer)], &self.wires[&(peer, node)]);
        if !wire.up || (self.is_alive(node) && !self.is_awake(node)) {
            return Ok(());
        }
        let is_half = !other.up && other.generation == wire.generation;
        let is_lost = is_half || !self.is_sound(node, peer) || self.is_suspected(node, peer);
        let due = match (is_lost, wire.down_at) {
            (false, _) => None,
            (true, Some(due)) if due <= self.now => return self.link_down(node, peer),
            (true, Some(due)) => Some(due),
            (true, None) => Some(self.now + self.dice.between(0, 4_000_000)),
        };
        self.wires.get_mut(&(node, peer)).expect("there is a wire each way").down_at = due;
        Ok(())
    }

    fn shake_hands(&mut self, a: usize, b: usize) {
        let pair = self.pairs.get_mut(&(a, b)).expect("the nodes are different");
        pair.generation += 1;
        pair.shaking_until = self.now + 2_000_000;
        let generation = pair.generation;
        for (node, peer) in [(a, b), (b, a)] {
            let have = self.core(peer).replica().applied().clone();
            let slowest = self.dice.pick(&[20, 200, 1_500]).unwrap_or(20);
            self.plan_within(slowest, PlannedEvent::LinkUp { node, peer, generation, have });
        }
    }

    /// Delivers the frames that had to wait, in their order.
    fn flush_stalled(&mut self, from: usize, to: usize) {
        let ready = self.wires[&(to, from)].generation;
        let way = self.wires.get_mut(&(from, to)).expect("there is a wire each way");
        let stalled = std::mem::take(&mut way.stalled);
        for packet in stalled {
            match packet.generation <= ready {
                true => self.plan(0, PlannedEvent::Frame { from, to, packet }),
                false => {
                    let way = self.wires.get_mut(&(from, to)).expect("there is a wire each way");
                    way.stalled.push_back(packet);
                }
            }
        }
    }
}

fn lane_index(lane: Lane) -> usize {
    Lane::ALL.iter().position(|&other| other == lane).expect("`Lane::ALL` has all lanes")
}

/// Formats a position in a short form.
pub(super) fn brief(position: &Position) -> String {
    let each: Vec<_> =
        position.iter().map(|(origin, next)| format!("{}:{next}", &origin.short()[..4])).collect();
    format!("[{}]", each.join(" "))
}

fn describe(frame: &Frame) -> String {
    match frame {
        Frame::Have(have) => format!("have {}", brief(have)),
        Frame::Operation { id, op, .. } => {
            format!("{}-{} {op:?}", &id.origin.short()[..4], id.seq)
        }
        Frame::Report(report) => format!(
            "report {} as of {}: {} behind {:?}",
            report.topic,
            brief(&report.as_of),
            brief(&report.common),
            report.behind.iter().map(|(_, position)| brief(position)).collect::<Vec<_>>()
        ),
        Frame::Snapshot { number, index, part } => {
            let part = format!("{part:?}");
            format!("#{number} part {index} {part:.900}")
        }
        other => format!("{other:?}"),
    }
}

pub(super) fn brief_id(id: MessageId) -> String {
    format!("{}-{}", &id.origin.short()[..4], id.seq)
}
