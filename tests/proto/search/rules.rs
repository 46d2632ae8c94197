//! The rules, and the record of what really happened, by which they judge.
//!
//! | rule | says |
//! |---|---|
//! | once | a push runs once |
//! | order | a push begins after the earlier ones have been handled, and before the later ones |
//! | alone | a push never runs beside another |
//! | stored | an acknowledged push is on two nodes, unless its node takes both peers for dead |
//! | soon | within 5 s of the survivors being linked and no lane being late, the next push is acknowledged and begins |
//! | | a late journal does not count as late, unless its sender has had the session or must pass on operations |
//! | third node | it takes at most 1 s if all faults have struck one node that has had nothing to do with the client |
//! | | this ends when that node returns from a false death, or has another fault besides one |
//! | kept | the client's only live connection is not ended for good, and each node resumes its session |
//! | rest | in the end no survivor has an open push, and all name the same owner |
//!
//! [`Excuse`] lists the exceptions. That a node has stopped waiting is none.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use exosphere::{
    id::{MessageId, NodeId},
    proto::{Lane, Stamp},
};

use crate::{
    client::{SESSION, key_of},
    driver::Wire,
    excuses::Excuse,
    faults::FaultLog,
    network::{Fault, Millis, NODES, Network, PAIRS, peers_of, third_of, with_names},
};

const SOON: Millis = 5_000;
const AT_ONCE: Millis = 1_000;

/// How long the nodes may take to agree, once nothing else is left to do.
const REST_WITHIN: Millis = 30_000;

#[derive(Default)]
pub(crate) struct Rules {
    /// The pushes, in their order.
    pushes: Vec<PushRecord>,
    runs: Vec<Run>,
    /// The nodes that have had the session, or a request of its client.
    involved: BTreeSet<NodeId>,
    /// The latest claim of each node.
    claims: BTreeMap<NodeId, Stamp>,
    separations: BTreeMap<(NodeId, NodeId), Separation>,
    fault_log: FaultLog<NodeId>,
    /// True once a node has returned from a false death. It may have adopted the session, so the owner must ask it.
    has_returned: bool,
    /// True if a fault lets pushes wait.
    is_disturbed: bool,
    /// When that was last so.
    disturbed_at: Millis,
    /// The pushes that each excuse has covered.
    pub(crate) excused: BTreeSet<(Excuse, u64)>,
}

struct PushRecord {
    sent_at: Millis,
    /// The nodes that had it when it was acknowledged.
    copies: Option<Vec<NodeId>>,
    /// True if a later push has begun before it, with an excuse.
    is_overtaken: bool,
}

/// One run of a handler.
struct Run {
    number: u64,
    node: NodeId,
    began_at: Millis,
    returned_at: Option<Millis>,
    /// The operation that says so.
    handled_by: Option<MessageId>,
}

/// What is left of the last time that one of two nodes took the other for dead.
enum Separation {
    Open,
    /// They take each other for alive again. `claims` were their latest claims at that time.
    Healed {
        claims: Vec<Stamp>,
    },
}

impl Rules {
    /// Records a new push.
    pub(crate) fn handle_sent(&mut self, now: Millis) {
        self.pushes.push(PushRecord { sent_at: now, copies: None, is_overtaken: false });
    }

    pub(crate) fn involve(&mut self, node: NodeId) {
        self.involved.insert(node);
    }

    pub(crate) fn handle_acknowledged(&mut self, number: u64, network: &Network) -> Checked {
        let copies: Vec<_> = NODES.into_iter().filter(|&node| has(node, number, network)).collect();
        let is_enough = match copies[..] {
            [] => false,
            [node] => peers_of(node).all(|peer| network.takes_for_dead(node, peer)),
            _ => true,
        };
        if !is_enough {
            return violated("stored", format!("push {number} is only on {copies:?}"));
        }
        self.pushes[number as usize - 1].copies = Some(copies);
        Ok(())
    }

    pub(crate) fn handle_begun(&mut self, node: NodeId, number: u64, network: &Network) -> Checked {
        self.observe(network);
        let is_overtaken = self.pushes[number as usize - 1].is_overtaken;
        for run in &self.runs {
            let rule = if run.number == number {
                "once"
            } else if run.is_going(network) {
                "alone"
            } else if run.number > number && !is_overtaken {
                "order"
            } else {
                continue;
            };
            let excuse = if self.fault_log.has_died_unreported(run.node, run.handled_by, node) {
                Excuse::NodeDied
            } else if self.are_separated(node, run.node, run.began_at, network) {
                Excuse::FalseDeath
            } else if rule == "alone" && self.is_surplus(run) {
                Excuse::SurplusRun
            } else {
                let Run { number: other, node: by, began_at, .. } = run;
                let text =
                    format!("{node:?} begins push {number}; {by:?} began {other} at {began_at}");
                return violated(rule, text);
            };
            self.excused.insert((excuse, number));
        }
        for earlier in 1..number {
            self.check_not_skipped(earlier, node, network)?;
        }
        self.runs.push(Run {
            number,
            node,
            began_at: network.now,
            returned_at: None,
            handled_by: None,
        });
        Ok(())
    }

    fn is_surplus(&self, run: &Run) -> bool {
        self.is_handled(run.number) && self.excused.contains(&(Excuse::FalseDeath, run.number))
    }

    /// Records that a handler has returned, which the operation `by` says.
    pub(crate) fn handle_returned(&mut self, by: MessageId, now: Millis) {
        let run = self.runs.iter_mut().rfind(|run| run.node == by.origin);
        let run = run.expect("the handler has begun");
        run.returned_at = Some(now);
        run.handled_by = Some(by);
    }

    /// Records the nodes' claims, and who takes whom for dead.
    pub(crate) fn observe(&mut self, network: &Network) {
        for node in NODES {
            if network.has_crashed(node) && !self.fault_log.has_died(node) {
                let known = |node| (node, network.core(node).replica().known().clone());
                self.fault_log.record_death(node, peers_of(node).map(known).collect(), network.now);
            }
            let claim = network.core(node).replica().session(SESSION).map(|session| session.claim);
            if let Some(claim) = claim.filter(|claim| claim.node == node) {
                self.claims.insert(node, claim);
                self.involved.insert(node);
            }
        }
        for (a, b) in PAIRS {
            if network.takes_for_dead(a, b) || network.takes_for_dead(b, a) {
                self.separations.insert((a, b), Separation::Open);
                self.fault_log.record_apart(a, b, network.now);
            } else if let Some(separation @ Separation::Open) = self.separations.get_mut(&(a, b)) {
                let claims =
                    [a, b].iter().filter_map(|node| self.claims.get(node)).copied().collect();
                *separation = Separation::Healed { claims };
                self.fault_log.record_apart(a, b, network.now);
                self.has_returned = true;
            }
        }
    }

    /// Checks that nothing has waited for too long. Call it at the end of each moment.
    pub(crate) fn check_progress(&mut self, network: &Network) -> Checked {
        let now = network.now;
        let has_bystander = self.has_bystander(network);
        let was_disturbed = self.is_disturbed;
        self.is_disturbed = !has_bystander && self.may_wait(network);
        if was_disturbed || self.is_disturbed {
            self.disturbed_at = now;
        }
        let (rule, limit) = if has_bystander { ("third node", AT_ONCE) } else { ("soon", SOON) };
        let struck_at = network.history.last().filter(|_| !has_bystander).map_or(0, |&(_, at)| at);
        let calm_since = self.disturbed_at.max(struck_at);
        let returned_at = self.runs.iter().filter_map(|run| run.returned_at).max().unwrap_or(0);
        let is_running = self.runs.iter().any(|run| run.is_going(network));
        for (number, push) in (1..).zip(&self.pushes) {
            let since = push.sent_at.max(calm_since);
            if push.copies.is_none() && since + limit < now {
                return violated(rule, format!("push {number} is not acknowledged since {since}"));
            }
            let since = since.max(returned_at);
            if !is_running && since + limit < now && self.is_due(number, network) {
                return violated(rule, format!("push {number} has not begun since {since}"));
            }
        }
        let sent_at = self.pushes.last().map_or(0, |push| push.sent_at);
        if calm_since.max(returned_at).max(sent_at) + REST_WITHIN < now {
            return violated("rest", "a push stays open, or the owners differ".to_owned());
        }
        Ok(())
    }

    /// Returns whether all pushes are acknowledged and handled, and all survivors know that.
    pub(crate) fn is_at_rest(&self, network: &Network) -> bool {
        let survivors = NODES.into_iter().filter(|&node| !network.has_crashed(node));
        let replicas = || survivors.clone().map(|node| network.core(node).replica());
        let owner = replicas().find_map(|replica| replica.owner(SESSION));
        self.pushes.iter().all(|push| push.copies.is_some())
            && !self.runs.iter().any(|run| run.is_going(network))
            && !(1..=self.pushes.len() as u64).any(|number| self.is_due(number, network))
            && replicas().all(|replica| replica.owner(SESSION) == owner)
            && replicas().filter_map(|replica| replica.inbox(SESSION)).all(|inbox| inbox.is_idle())
    }

    /// Checks that `node`, which begins a push, does not leave out the push `earlier`.
    fn check_not_skipped(&mut self, earlier: u64, node: NodeId, network: &Network) -> Checked {
        let push = &self.pushes[earlier as usize - 1];
        let mut runs = self.runs.iter().filter(|run| run.number == earlier);
        if push.is_overtaken || runs.any(|run| run.returned_at.is_some() || run.is_going(network)) {
            return Ok(());
        }
        let is_out_of_reach = |&copy: &NodeId| {
            network.has_crashed(copy) || self.are_separated(node, copy, 0, network)
        };
        let excuse = if self.is_lost(earlier, network) {
            Excuse::AllCopiesCrashed
        } else if push.copies.as_ref().is_some_and(|copies| copies.iter().all(is_out_of_reach)) {
            Excuse::FalseDeath
        } else {
            return violated("order", format!("{node:?} leaves out push {earlier}"));
        };
        self.excused.insert((excuse, earlier));
        self.pushes[earlier as usize - 1].is_overtaken = true;
        Ok(())
    }

    /// Returns whether a false death excuses that `node` does not know what `other` did at the time `since`.
    fn are_separated(&self, node: NodeId, other: NodeId, since: Millis, network: &Network) -> bool {
        let knows = |node, claim: &Stamp| claim.is_known_at(network.core(node).replica().known());
        match self.separations.get(&(node.min(other), node.max(other))) {
            None => false,
            Some(Separation::Open) => true,
            Some(Separation::Healed { claims }) => {
                self.fault_log.apart_at(node, other).is_some_and(|at| since < at)
                    && !claims.iter().all(|claim| knows(node, claim) && knows(other, claim))
            }
        }
    }

    /// Returns whether a push still has to be handled.
    fn is_due(&self, number: u64, network: &Network) -> bool {
        !self.is_handled(number) && !self.is_lost(number, network)
    }

    fn is_handled(&self, number: u64) -> bool {
        self.runs.iter().any(|run| run.number == number && run.returned_at.is_some())
    }

    fn is_lost(&self, number: u64, network: &Network) -> bool {
        let copies = self.pushes[number as usize - 1].copies.as_ref();
        copies.is_some_and(|copies| copies.iter().all(|&node| network.has_crashed(node)))
            && NODES
                .into_iter()
                .all(|node| network.has_crashed(node) || !has(node, number, network))
    }

    /// Returns whether all faults so far have struck one node that has had nothing to do with the client.
    fn has_bystander(&self, network: &Network) -> bool {
        let mut bystanders = NODES.into_iter().filter(|node| !self.involved.contains(node));
        // A node that was taken for dead may have adopted the session, so the owner must be able to ask it.
        let is_suspect =
            network.history.iter().any(|(fault, _)| matches!(fault, Fault::FalseDeath { .. }));
        let is_hard_to_ask = is_suspect && network.history.len() > 1;
        !self.has_returned
            && !is_hard_to_ask
            && bystanders.any(|node| network.history.iter().all(|(fault, _)| fault.concerns(node)))
    }

    fn may_wait(&self, network: &Network) -> bool {
        let holds_up = |fault| match fault {
            Fault::Late(wire) if wire.lane == Lane::Journal => {
                self.involved.contains(&wire.from) || must_pass_on(wire, network)
            }
            Fault::Echo(_) => false,
            _ => true,
        };
        !network.are_survivors_linked() || network.passing_faults().any(holds_up)
    }
}

impl Run {
    fn is_going(&self, network: &Network) -> bool {
        self.returned_at.is_none() && !network.has_crashed(self.node)
    }
}

/// Returns whether the sender of a wire has operations of a crashed node that the receiver lacks.
fn must_pass_on(Wire { from, to, .. }: Wire, network: &Network) -> bool {
    let origin = third_of(from, to);
    let applied = |node| network.core(node).replica().applied().get(origin);
    network.has_crashed(origin) && applied(from) > applied(to)
}

fn has(node: NodeId, number: u64, network: &Network) -> bool {
    let inbox = network.core(node).replica().inbox(SESSION);
    inbox.is_some_and(|inbox| inbox.has(&key_of(number), network.instant()))
}

pub(crate) type Checked<T = ()> = Result<T, Violation>;

pub(crate) struct Violation {
    pub(crate) rule: &'static str,
    text: String,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, text: String) -> Self {
        Self { rule, text }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, with_names(&self.text))
    }
}

pub(crate) fn violated<T>(rule: &'static str, text: String) -> Checked<T> {
    Err(Violation::new(rule, text))
}
