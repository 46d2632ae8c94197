//! Plays one story with one schedule. The nodes act on the outputs of their cores, and on nothing else.
//!
//! After the story, the client pushes twice more: as soon as the last fault is over, and when all has come to rest.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use exosphere::{
    Message,
    id::{Cause, MessageId, NodeId},
    proto::{CoreEvent, Recipients},
};

use crate::{
    client::{Client, SESSION, key_of, number_of, room},
    excuses::Excuse,
    network::{A, Millis, NODES, Network},
    rules::{Checked, Rules, violated},
    schedule::{Candidate, Points, Schedule},
    stories::{Step, Story, Transport},
};

/// When the story begins. By then all nodes know the session.
const START: Millis = 100;

/// When the first poll is answered, and for how long deviations strike a client that polls. It moves for ever.
const FIRST_ANSWER: Millis = START + 100;
const POLLS_DEVIATE_UNTIL: Millis = START + 350;

pub(crate) struct Play<'a> {
    /// The steps of the story that are still to come.
    steps: &'a [(Millis, Step)],
    points: Points<'a>,
    /// The time from which frames are no points.
    deviates_until: Millis,
    network: Network,
    client: Client,
    handlers: BTreeMap<NodeId, Handler>,
    /// How long the handler takes for each push.
    durations: Vec<Millis>,
    rules: Rules,
    /// How many faults there had been at the client's last push after a recovery.
    faults_probed: usize,
    has_sent_last: bool,
}

/// The session's handler on one node. It gets one call at a time.
#[derive(Default)]
struct Handler {
    /// How many events wait for it.
    calls: usize,
    /// The push that it runs, and when it returns.
    running: Option<(u64, Millis)>,
}

/// The result of a play that has kept all rules.
pub(crate) struct Outcome {
    pub(crate) candidates: Vec<Candidate>,
    pub(crate) excused: BTreeSet<(Excuse, u64)>,
}

impl<'a> Play<'a> {
    pub(crate) fn new(story: &'a Story, schedule: &'a Schedule, is_traced: bool) -> Self {
        let mut network = Network::new(is_traced);
        let mut client = Client::new(story.transport, A, &mut network);
        client.hold_poll(FIRST_ANSWER);
        Self {
            steps: story.steps,
            points: Points::new(schedule),
            deviates_until: match story.transport {
                Transport::Socket => Millis::MAX,
                Transport::Polls { .. } => POLLS_DEVIATE_UNTIL,
            },
            network,
            client,
            handlers: NODES.into_iter().map(|node| (node, Handler::default())).collect(),
            durations: Vec::new(),
            rules: Rules::default(),
            faults_probed: 0,
            has_sent_last: false,
        }
    }

    pub(crate) fn run(mut self) -> Checked<Outcome> {
        loop {
            self.play_moment()?;
            if self.has_sent_last && self.rules.is_at_rest(&self.network) {
                break;
            }
            let next = self.next_due();
            self.network.advance(next);
        }
        if !self.points.is_done() {
            return violated("replay", "the story has fewer points than the schedule".to_owned());
        }
        Ok(Outcome { candidates: self.points.candidates, excused: self.rules.excused })
    }

    /// Does everything that is due in this millisecond.
    fn play_moment(&mut self) -> Checked {
        self.rules.observe(&self.network);
        while let [(at, step), rest @ ..] = self.steps
            && START + at <= self.network.now
        {
            self.steps = rest;
            self.take_step(*step)?;
        }
        self.probe();
        self.client.act(&mut self.network, &mut self.rules)?;
        self.network.deliver_echoes();
        for node in NODES {
            if self.network.is_running(node) {
                self.network.run_timer(node);
                self.drive(node)?;
            }
        }
        self.deliver_frames()?;
        for node in NODES {
            if self.network.is_running(node) {
                self.drive(node)?;
                self.network.transmit(node);
            }
        }
        self.rules.check_progress(&self.network)
    }

    fn take_step(&mut self, step: Step) -> Checked {
        match step {
            Step::Push(takes) => self.push(takes),
            Step::Connect(node) => self.client.connect(node, &mut self.network, &mut self.rules)?,
            Step::Vanish => self.client.vanish(),
            Step::Publish(node) if self.network.is_running(node) => self.publish(node, None),
            Step::Publish(_) => {}
            Step::Fail(fault, lasts) => self.network.fail(fault, lasts),
        }
        Ok(())
    }

    /// Sends the pushes that follow the story.
    fn probe(&mut self) {
        if !self.steps.is_empty() || self.has_sent_last || !self.network.has_recovered() {
            return;
        }
        let faults = self.network.history.len();
        if mem::replace(&mut self.faults_probed, faults) < faults {
            self.push(0);
        } else if self.rules.is_at_rest(&self.network) {
            self.has_sent_last = true;
            self.deviates_until = self.network.now;
            self.push(0);
        }
    }

    fn push(&mut self, takes: Millis) {
        self.durations.push(takes);
        self.network.say(|| format!("the client sends push {}", self.durations.len()));
        self.rules.handle_sent(self.network.now);
        self.client.push();
    }

    fn publish(&mut self, node: NodeId, cause: Option<Cause>) {
        let (core, now) = self.network.core_mut(node);
        let published =
            core.publish_because(&room(), Recipients::Everyone, Message::text("news"), cause, now);
        published.expect("the message is small");
    }

    fn deliver_frames(&mut self) -> Checked {
        let now = self.network.now;
        while let Some(wire) = self.network.next_arrival() {
            if (START..self.deviates_until).contains(&now)
                && let Some((fault, lasts)) =
                    self.points.pass(wire, self.network.next_frame(wire), now)
            {
                self.network.fail(fault, lasts);
            } else {
                self.network.deliver(wire);
                self.drive(wire.to)?;
            }
        }
        Ok(())
    }

    /// Acts on a node's outputs until it has none.
    fn drive(&mut self, node: NodeId) -> Checked {
        loop {
            let outputs = self.network.core_mut(node).0.outputs();
            let events = mem::take(outputs.events);
            let posted = mem::take(outputs.posted);
            for key in outputs.wakes.drain(..) {
                self.client.wake(node, key);
            }
            for event in events {
                self.handle_event(node, event)?;
            }
            for result in posted {
                self.client.handle_posted(node, result, &self.network, &mut self.rules)?;
            }
            if !self.client.serve(node, &mut self.network, &mut self.rules)?
                && !self.call_handler(node)?
            {
                return Ok(());
            }
        }
    }

    fn handle_event(&mut self, node: NodeId, event: CoreEvent) -> Checked {
        match event {
            CoreEvent::Pushed { .. } => self.handler(node).calls += 1,
            CoreEvent::AttachmentEnded { key, why } => {
                self.network.say(|| format!("{node:?} ends an attachment as {why:?}"));
                self.client.handle_ended(node, key, why, self.network.now)?;
            }
            CoreEvent::SessionEnded { reason, .. } => {
                return violated("kept", format!("{node:?} ends the session as {reason:?}"));
            }
            _ => {}
        }
        Ok(())
    }

    /// Lets a node's handler return, or gives it its next call. Returns false if neither is due.
    fn call_handler(&mut self, node: NodeId) -> Checked<bool> {
        let now = self.network.now;
        let handler = self.handler(node);
        if let Some((number, _)) = handler.running.take_if(|(_, until)| *until <= now) {
            self.network.say(|| format!("{node:?} has handled push {number}"));
            self.publish(node, Some(Cause::new(SESSION, key_of(number), 0)));
            let (core, instant) = self.network.core_mut(node);
            let by = MessageId::new(node, core.replica().applied().get(node));
            core.finish_push(SESSION, &key_of(number), instant);
            self.rules.handle_returned(by, now);
            return Ok(true);
        }
        if handler.running.is_some() || handler.calls == 0 {
            return Ok(false);
        }
        handler.calls -= 1;
        let (core, instant) = self.network.core_mut(node);
        if let Some((key, _)) = core.begin_push(SESSION, instant) {
            let number = number_of(&key);
            self.network.say(|| format!("{node:?} BEGINS push {number}"));
            self.rules.handle_begun(node, number, &self.network)?;
            self.handler(node).running = Some((number, now + self.durations[number as usize - 1]));
        }
        Ok(true)
    }

    fn handler(&mut self, node: NodeId) -> &mut Handler {
        self.handlers.get_mut(&node).expect("each node has a handler")
    }

    fn next_due(&self) -> Millis {
        let now = self.network.now;
        let running = self.handlers.iter().filter(|(node, _)| self.network.is_running(**node));
        let returns = running.filter_map(|(_, handler)| Some(handler.running?.1));
        let step = self.steps.first().map(|(at, _)| START + at);
        let others = [step, self.network.next_due(), self.client.next_due(now)];
        // The rules look at least once a second.
        returns.chain(others.into_iter().flatten()).fold(now + 1_000, Millis::min).max(now + 1)
    }
}
