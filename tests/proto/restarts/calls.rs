//! Goal: every call runs and is answered, and none runs again once the whole cluster has heard that it is handled.
//!
//! Method: pages call, reload and move. A node is cut off, and its links return one by one. Nodes restart meanwhile, and
//! several times afterwards. Pages confirm late, and lose what is on its way when they move. Then each page visits each
//! node, and sends its last calls again.

use std::{collections::BTreeSet, time::Duration};

use exosphere::{
    Message,
    id::{PushKey, SessionId},
    proto::{AttachmentKey, CallOutcome, Holder, Push},
};

use crate::{
    applications::ALL,
    nodes::{Nodes, Plan, STEP},
    seeds,
};

#[test]
fn no_restart_runs_a_handled_call_again() {
    let results = seeds::run(seeds::chosen("RESTARTS", 100), |seed| {
        let mut site = Site::new(seed);
        for _ in 0..2 {
            site.partition();
            site.restart_nodes();
            site.visit_all_nodes();
        }
        let calls = site.pages.iter().flat_map(|page| &page.calls);
        let lost = calls.filter(|key| !site.handled.contains(key)).count();
        let unanswered: usize = site.pages.iter().map(|page| page.unanswered.len()).sum();
        let repeats = site.repeats;
        (lost + repeats + unanswered > 0).then(|| {
            format!("seed {seed}: {lost} lost, {repeats} repeated, {unanswered} unanswered")
        })
    });
    let failures: Vec<_> = results.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{} seeds fail: {failures:?}", failures.len());
}

struct Site {
    nodes: Nodes,
    pages: Vec<Page>,
    has_stores: bool,
    handled: BTreeSet<PushKey>,
    /// The calls that were handled when all nodes last had the same operations.
    settled: BTreeSet<PushKey>,
    /// How often one of those has run again.
    repeats: usize,
}

struct Page {
    session: SessionId,
    node: usize,
    attachment: Option<AttachmentKey>,
    run_id: u64,
    number: u64,
    calls: Vec<PushKey>,
    unacknowledged: Vec<PushKey>,
    unanswered: BTreeSet<PushKey>,
    /// The answers that its node has sent, and that it has not got yet.
    on_their_way: Vec<PushKey>,
}

impl Site {
    fn new(seed: u64) -> Self {
        let Plan { has_short_tails, .. } = Plan::of(seed);
        let has_stores = !seed.is_multiple_of(5);
        let dead_kept = Duration::from_secs(600);
        let plan = Plan { has_stores, has_short_tails, dead_kept, ..Plan::calm() };
        let mut nodes = Nodes::new(seed, plan);
        let mut pages = Vec::new();
        for node in 0..3 {
            nodes.start(node);
            pages.push(Page {
                session: SessionId::from_bits(1 + node as u128),
                node,
                attachment: None,
                run_id: nodes.dice.roll(),
                number: 0,
                calls: Vec::new(),
                unacknowledged: Vec::new(),
                unanswered: BTreeSet::new(),
                on_their_way: Vec::new(),
            });
        }
        let handled = BTreeSet::new();
        let settled = BTreeSet::new();
        let mut site = Self { nodes, pages, has_stores, handled, settled, repeats: 0 };
        site.settle();
        site
    }

    fn partition(&mut self) {
        let lone = self.nodes.dice.below(3);
        let length = self.nodes.dice.millis(8_000..20_000);
        for other in [(lone + 1) % 3, (lone + 2) % 3] {
            let until = self.nodes.now() + length + self.nodes.dice.millis(0..4_000);
            self.nodes.cut_link(lone, other, until);
        }
        self.work_for(length);
        for _ in 0..10 {
            self.work_for(Duration::from_millis(500));
            if self.has_stores && self.nodes.dice.chance(100) {
                self.restart_node();
            }
        }
        self.settle();
    }

    fn restart_nodes(&mut self) {
        for _ in 0..6 {
            self.restart_node();
            self.settle();
        }
    }

    fn restart_node(&mut self) {
        let node = self.nodes.dice.below(3);
        self.nodes.start(node);
        for page in self.pages.iter_mut().filter(|page| page.node == node) {
            page.move_to((node + 1) % 3);
        }
    }

    fn visit_all_nodes(&mut self) {
        for node in 0..3 {
            for page in &mut self.pages {
                page.move_to(node);
                page.unacknowledged.extend(page.calls.iter().rev().take(32).cloned());
            }
            self.settle();
        }
    }

    fn work_for(&mut self, time: Duration) {
        for _ in 0..time.div_duration_f32(STEP) as usize {
            let dice = &mut self.nodes.dice;
            let page = &mut self.pages[dice.below(3)];
            match dice.below(20) {
                0 => (page.run_id, page.number) = (dice.roll(), 0),
                1 => page.number += 1, // A call is withdrawn before it is sent.
                2..4 => page.move_to(dice.below(3)),
                4..12 if page.unacknowledged.len() < 32 => page.call(),
                _ => {}
            }
            self.step();
        }
    }

    /// Waits until all calls are acknowledged and have run, and all nodes have the same operations.
    fn settle(&mut self) {
        for _ in 0..1_000 {
            self.step();
            let is_done = |page: &Page| {
                page.unacknowledged.is_empty()
                    && page.unanswered.is_empty()
                    && page.calls.iter().all(|key| self.handled.contains(key))
            };
            if self.nodes.is_settled() && self.pages.iter().all(is_done) {
                return self.settled.clone_from(&self.handled);
            }
        }
    }

    fn step(&mut self) {
        let now = self.nodes.now();
        for page in &mut self.pages {
            page.send(&mut self.nodes);
            for node in 0..3 {
                let core = self.nodes.core(node);
                while let Some((key, _)) = core.begin_push(page.session, now) {
                    let outcome = CallOutcome::answer(Some(answer_to(&key)));
                    core.conclude_push(page.session, &key, outcome, now);
                    self.repeats += usize::from(self.settled.contains(&key));
                    self.handled.insert(key);
                }
            }
        }
        self.nodes.step();
    }
}

impl Page {
    fn call(&mut self) {
        self.number += 1;
        let key = PushKey::Named(format!("ask:{:016x}.{}", self.run_id, self.number).into());
        self.calls.push(key.clone());
        self.unanswered.insert(key.clone());
        self.unacknowledged.push(key);
    }

    fn move_to(&mut self, node: usize) {
        self.node = node;
        self.attachment = None;
        self.on_their_way.clear();
    }

    /// Connects if necessary, and sends the calls that are not acknowledged.
    fn send(&mut self, nodes: &mut Nodes) {
        let now = nodes.now();
        let do_answers_arrive = nodes.dice.chance(200);
        let core = nodes.core(self.node);
        if self.attachment.is_some_and(|key| core.session_of(key).is_none()) {
            self.move_to(self.node);
        }
        let attachment = *self.attachment.get_or_insert_with(|| {
            core.attach(Some(self.session), self.session, "/live", &Holder::default(), now).key
        });
        let batch = core.read(attachment, ALL);
        for entry in &batch.entries {
            let key = &entry.cause().unwrap().key;
            assert_eq!(entry.message().as_bytes(), answer_to(key).as_bytes());
            self.on_their_way.push(key.clone());
        }
        if do_answers_arrive {
            for key in self.on_their_way.drain(..) {
                self.unanswered.remove(&key);
            }
            if let Some(mark) = core.mark(attachment) {
                core.acknowledge(attachment, mark);
            }
        }
        for stored in batch.acknowledged {
            self.unacknowledged.retain(|key| *key != stored.key);
        }
        for key in &self.unacknowledged {
            if core.push(attachment, key, &"call".into(), now) != Push::Accepted {
                break;
            }
        }
    }
}

/// Returns the answer to a call. Some are too large to travel with their records.
fn answer_to(call: &PushKey) -> Message {
    let text = call.to_string();
    Message::text(text.repeat(if text.ends_with('7') { 100 } else { 1 }))
}
