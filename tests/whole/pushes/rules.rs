//! The record of all runs of handlers, and the rules that it must keep.
//!
//! | rule | |
//! |---|---|
//! | one run | Each acknowledged push runs once, in its session's order, and never beside another of that session. |
//! | one id | All runs of a push have the same `push_id()`, and no other push has it. |
//! | soon | A push is acknowledged and begins within 5 s, and a channel opens within 5 s: see `soon.rs`. |
//! | session | A client keeps its session unless it is away for as long as that lasts. It is never closed as superseded. |
//! | users first | A channel opens in its usual time, whatever handlers do. A push can still grant the right to it. |
//! | told | A client learns of each push that has failed, and can tell a failure from a refusal. |
//!
//! `excusing.rs` decides what the faults of nodes and links excuse. An expired session, a refused token and a sign-out
//! are excuses too.

use std::time::Duration;

use exosphere::{CloseCode, NodeId, Session, SessionId, client::Event};

use super::{
    CEILINGS,
    excusing::{FaultTarget, Faults, RunSpan},
    site::{HandlerAction, SESSION_KEPT},
};
use crate::{
    excuses::Excuse,
    faults::FaultKind,
    record::StepLog,
    soon::{Absence, SOON, TickKind, Wait},
};

/// How long a channel may take to open, with a slow uplink, a slow guard and a renewal. Slow handlers take 5 s.
const USUAL_OPENING: Duration = Duration::from_secs(4);

/// The longest pause before a retry of these handlers.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Record {
    pub(super) steps: StepLog,
    pub(super) visits: Vec<Visit>,
    pub(super) faults: Faults,
    /// True while a death goes unnoticed for longer than on a real network. That time is no wait of the nodes' making.
    pub(super) is_detector_late: bool,
    pushes: Vec<Push>,
    runs: Vec<Run>,
    openings: Vec<OpeningChannel>,
}

/// One sign-in of a device.
#[derive(Default)]
pub(super) struct Visit {
    pub(super) is_signed_out: bool,
    /// True while the story keeps its uplink down, until its session has expired.
    pub(super) is_on_leave: bool,
    absence: Absence,
    /// When the client last had no connection.
    away_at: Option<Duration>,
    /// When the client learned of each new session.
    expiries: Vec<Duration>,
    /// When `authenticate` has refused its token while it had no connection.
    refusals: Vec<Duration>,
    /// Until when a guard decides for it, or a handler pauses before a retry.
    busy_until: Duration,
}

#[derive(Clone)]
struct Push {
    visit: usize,
    wait: Duration,
    task: HandlerAction,
    is_question: bool,
    sent_at: Duration,
    acknowledged_at: Option<Duration>,
    id: Option<String>,
    /// True once a handler has returned, and has not asked for another run.
    has_run: bool,
    is_told: bool,
    for_acknowledgement: Wait,
    for_begin: Wait,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    push: usize,
    visit: usize,
    session: SessionId,
    span: RunSpan,
    /// True if the handler has asked for another run.
    wants_more: bool,
}

/// A subscription to a further channel.
struct OpeningChannel {
    visit: usize,
    since: Duration,
    /// `None` once the client has the answer.
    wait: Option<Wait>,
}

/// What users and nodes do.
impl Record {
    pub(super) fn sign_in(&mut self) -> usize {
        self.visits.push(Visit::default());
        self.visits.len() - 1
    }

    pub(super) fn sign_out(&mut self, visit: usize) {
        self.steps.step("signouts", format!("visit {visit} signs out"));
        self.visits[visit].is_signed_out = true;
    }

    pub(super) fn send(
        &mut self,
        visit: usize,
        wait: Duration,
        task: HandlerAction,
        is_question: bool,
    ) -> usize {
        let sent_at = self.steps.now();
        self.steps.step("pushes", format!("visit {visit} sends push {}", self.pushes.len()));
        self.pushes.push(Push {
            visit,
            wait,
            task,
            is_question,
            sent_at,
            acknowledged_at: None,
            id: None,
            has_run: false,
            is_told: false,
            for_acknowledgement: Wait::default(),
            for_begin: Wait::default(),
        });
        self.pushes.len() - 1
    }

    pub(super) fn acknowledge(&mut self, push: usize) {
        self.steps.step("acknowledged", format!("push {push} is acknowledged"));
        self.pushes[push].acknowledged_at = Some(self.steps.now());
    }

    /// Returns the number of a new opening.
    pub(super) fn begin_opening(&mut self, visit: usize) -> usize {
        let since = self.steps.now();
        self.openings.push(OpeningChannel { visit, since, wait: Some(Wait::default()) });
        self.openings.len() - 1
    }

    pub(super) fn begin_fault(&mut self, kind: FaultKind, target: FaultTarget) {
        let now = self.steps.now();
        self.steps.step(kind.counted(), format!("{kind:?} of {target:?}"));
        self.faults.begin(kind, target, now);
        if kind.is_death() {
            for run in self.runs.iter_mut().filter(|run| run.span.node == target.node) {
                run.span.end.get_or_insert(now);
            }
        }
    }

    pub(super) fn thaw(&mut self) {
        self.steps.step("thaws", "the node thaws");
        self.faults.log.last_mut().thawed_at = Some(self.steps.now());
    }

    pub(super) fn end_fault(&mut self) {
        self.steps.step("linked", "the live nodes are linked");
        for visit in 0..self.visits.len() {
            if self.faults.is_in_narrows(visit) {
                self.pass(visit, TickKind::Unlinked);
            }
        }
        self.faults.log.last_mut().ended_at = Some(self.steps.now());
    }

    pub(super) fn refuse_token(&mut self, visit: usize) {
        if !self.visits[visit].absence.is_over() {
            self.visits[visit].refusals.push(self.steps.now());
        }
    }

    /// Notes that the application keeps the pushes of a visit waiting for this long.
    pub(super) fn occupy(&mut self, visit: usize, time: Duration) {
        let busy_until = &mut self.visits[visit].busy_until;
        *busy_until = (self.steps.now() + time).max(*busy_until);
    }

    pub(super) fn see(&mut self, visit: usize, event: &Event) {
        let counted = match event {
            Event::Message(_) => return,
            Event::Moved { .. } => "moves",
            Event::Expired { .. } => "expiries",
            _ => "events",
        };
        self.steps.step(counted, format!("visit {visit} sees {event:?}"));
        if let Event::PushFailed { message: Some(message), is_temporary, .. } = event {
            self.tell(message.as_text().unwrap().parse().unwrap(), Some(*is_temporary));
        }
        if !self.visits[visit].is_signed_out {
            self.check_session(visit, event);
        }
    }

    /// Returns the number of a new run, how long it takes, and what it does then.
    pub(super) fn begin_run(
        &mut self,
        push: usize,
        node: NodeId,
        session: &Session,
    ) -> (usize, Duration, HandlerAction) {
        let Push { visit, wait, task, .. } = self.pushes[push];
        self.steps.step("runs", format!("node {node} begins push {push} of visit {visit}"));
        let is_senders = session.principal().is_some_and(|user| user.as_str() == visit.to_string());
        self.steps.check(is_senders, format!("one run: push {push} runs as another user's"));
        self.check_id(push, session.push_id().unwrap());
        self.pushes[push].for_begin = Wait::default();

        let begin = self.steps.now();
        let here = self.runs.iter().filter(|run| run.span.node == node && run.visit == visit);
        let retried = here.clone().next_back().filter(|run| run.push == push && run.wants_more);
        let since = retried.map_or(begin, |run| run.span.since);
        let ends = here.filter(|run| run.push != push).filter_map(|run| run.span.end);
        let idle_since = ends.max().unwrap_or_default();
        let earlier_runs = self.runs.iter().filter(|run| run.push == push).count();
        let task = match task {
            HandlerAction::Retry(times) => HandlerAction::Retry(times.saturating_sub(earlier_runs)),
            task => task,
        };
        let span = RunSpan { node, since, begin, end: None, idle_since };
        self.runs.push(Run { push, visit, session: session.id(), span, wants_more: false });
        (self.runs.len() - 1, wait, task)
    }

    pub(super) fn end_run(&mut self, run: usize, wants_more: bool) {
        let Run { push, visit, span, .. } = self.runs[run];
        self.steps.step("ends", format!("node {} ends push {push}", span.node));
        self.runs[run].span.end = Some(self.steps.now());
        self.runs[run].wants_more = wants_more;
        if wants_more {
            self.occupy(visit, RETRY_PAUSE);
        } else {
            self.pushes[push].has_run = true;
        }
    }

    pub(super) fn has_run(&self, push: usize) -> bool {
        self.pushes[push].has_run
    }

    pub(super) fn sent(&self) -> usize {
        self.pushes.len()
    }

    pub(super) fn is_all_acknowledged(&self, visit: usize) -> bool {
        let mut own = self.pushes.iter().filter(|push| push.visit == visit && !push.is_question);
        own.all(|push| push.acknowledged_at.is_some())
    }

    /// Returns whether the first `sent` pushes have run.
    pub(super) fn is_done(&self, sent: usize) -> bool {
        self.pushes[..sent].iter().all(|push| push.has_run || !self.is_due(push))
    }

    /// A push may be dropped if it is not acknowledged when its user signs out, or if the gate refuses it.
    fn is_due(&self, push: &Push) -> bool {
        let is_kept = push.acknowledged_at.is_some() || !self.visits[push.visit].is_signed_out;
        is_kept && !self.has_stale_token(push)
    }

    /// Returns what excuses that a push and its client no longer reach each other.
    fn parting(&self, push: usize) -> Option<Excuse> {
        let Push { visit, sent_at, .. } = self.pushes[push];
        let Visit { is_signed_out, expiries, .. } = &self.visits[visit];
        if *is_signed_out {
            Some(Excuse::SignedOut)
        } else {
            expiries.iter().any(|expiry| *expiry > sent_at).then_some(Excuse::SessionExpired)
        }
    }

    /// Notes that a push has broken a rule, unless there is an excuse.
    fn blame(&mut self, push: usize, excuse: Option<Excuse>, what: String) {
        match excuse {
            Some(excuse) => self.steps.excuse(excuse, push, what),
            None => self.steps.check(false, what),
        }
    }
}

/// The rules "soon" and "session".
impl Record {
    /// Looks at a visit, once in every tick.
    pub(super) fn watch(&mut self, visit: usize, are_linked: bool, is_connected: bool) {
        if self.visits[visit].is_signed_out {
            return;
        }
        self.visits[visit].absence.pass(is_connected);
        if !is_connected {
            self.visits[visit].away_at = Some(self.steps.now());
        }
        self.pass(visit, TickKind::new(are_linked, is_connected && !self.is_detector_late));
    }

    /// Adds a tick to all waits of a visit.
    fn pass(&mut self, visit: usize, tick: TickKind) {
        let tick = tick.unless(self.steps.now() < self.visits[visit].busy_until);
        let is_running = self.runs.iter().any(|run| run.visit == visit && run.span.end.is_none());
        let of_pushes = tick.unless(is_running);
        let mut overdue = Vec::new();
        for number in 0..self.pushes.len() {
            if self.pushes[number].visit != visit || self.has_stale_token(&self.pushes[number]) {
                continue;
            }
            let push = &mut self.pushes[number];
            // The client does not show the acknowledgement of a question.
            let is_open = push.acknowledged_at.is_none() && !push.is_question;
            if is_open && push.for_acknowledgement.pass(of_pushes) {
                overdue.push((format!("push {number}"), "is not acknowledged"));
            }
            if !push.has_run && push.for_begin.pass(of_pushes) {
                overdue.push((format!("push {number}"), "does not begin"));
            }
        }
        for (number, opening) in self.openings.iter_mut().enumerate() {
            if opening.visit == visit
                && let Some(wait) = &mut opening.wait
                && wait.pass(tick)
            {
                overdue.push((format!("channel {number}"), "does not open"));
            }
        }
        for (subject, what) in overdue {
            let what = format!("soon: {subject} of visit {visit} {what} within {SOON:?}");
            if self.faults.is_in_narrows(visit) {
                self.steps.excuse(Excuse::NarrowLink, subject, what);
            } else {
                self.steps.check(false, what);
            }
        }
    }

    fn check_session(&mut self, visit: usize, event: &Event) {
        let holds = match event {
            Event::Expired { .. } => {
                self.visits[visit].expiries.push(self.steps.now());
                self.visits[visit].is_on_leave = false;
                self.visits[visit].absence.take_expiry(SESSION_KEPT)
            }
            Event::Interrupted { reason } => {
                !reason.starts_with(&format!("closed with {}", CloseCode::Superseded.get()))
            }
            Event::Ended { .. } | Event::UserChanged { .. } => false,
            _ => true,
        };
        self.steps.check(holds, format!("session: visit {visit} sees {event:?}"));
    }
}

/// The other rules.
impl Record {
    /// `is_temporary` is `None` if the handler has answered.
    pub(super) fn tell(&mut self, push: usize, is_temporary: Option<bool>) {
        self.steps.step("told", format!("the client of push {push} is told {is_temporary:?}"));
        self.pushes[push].is_told = true;
        let expected = match self.pushes[push].task {
            HandlerAction::Fail => Some(true),
            HandlerAction::Refuse => Some(false),
            _ => None,
        };
        if is_temporary != expected {
            let is_signed_out = self.visits[self.pushes[push].visit].is_signed_out;
            let what = format!("told: push {push} ends with {is_temporary:?}");
            let excuse = if is_signed_out {
                Some(Excuse::SignedOut)
            } else {
                self.has_stale_token(&self.pushes[push]).then_some(Excuse::TokenRefused)
            };
            self.blame(push, excuse, what);
        }
    }

    /// A channel that a push grants was asked for while that push was open.
    pub(super) fn check_grant(&mut self, push: usize, is_refused: bool) {
        if is_refused {
            let what = format!("users first: push {push} grants a channel too late");
            let Push { visit, sent_at, .. } = self.pushes[push];
            let is_apart = self.faults.has_split(visit, sent_at, self.steps.now());
            self.blame(
                push,
                self.parting(push).or_else(|| is_apart.then_some(Excuse::FalseDeath)),
                what,
            );
        }
    }

    /// A handler can ask its client, wherever that is by now.
    pub(super) fn check_answer(&mut self, run: usize, is_answered: bool) {
        if is_answered {
            return;
        }
        let Run { push, visit, span, .. } = self.runs[run];
        let excuse = if self.visits[visit].is_signed_out {
            Some(Excuse::SignedOut)
        } else if self.visits[visit].is_on_leave {
            Some(Excuse::SessionExpired)
        } else {
            self.faults.has_split(visit, span.begin, self.steps.now()).then_some(Excuse::FalseDeath)
        };
        self.blame(push, excuse, format!("one run: the client of push {push} does not answer"));
    }

    pub(super) fn end_opening(&mut self, opening: usize, is_open: bool) {
        self.openings[opening].wait = None;
        let OpeningChannel { visit, since, .. } = self.openings[opening];
        let Visit { is_signed_out, is_on_leave, away_at, .. } = self.visits[visit];
        // The client gives a subscription up if its uplink is down for 30 s.
        if is_signed_out || is_on_leave && !self.visits[visit].absence.is_over() {
            return;
        }
        let took = self.steps.now() - since;
        let what = format!("visit {visit} opens channel {opening} in {took:?}: {is_open}");
        // Without a recent fault or absence, a stricter limit than "soon" holds.
        let is_usual = away_at.is_none_or(|at| at < since)
            && self.faults.log.is_calm_since(since.saturating_sub(SOON));
        self.steps.step("opened", &what);
        self.steps
            .check(is_open && (took < USUAL_OPENING || !is_usual), format!("users first: {what}"));
    }

    fn check_id(&mut self, push: usize, id: String) {
        let owner = self.pushes.iter().position(|other| other.id.as_ref() == Some(&id));
        let is_first_run = self.pushes[push].id.replace(id).is_none();
        let expected = if is_first_run { None } else { Some(push) };
        self.steps.check(owner == expected, format!("one id: push {push} has the id of {owner:?}"));
    }

    /// Checks two runs of one visit, of which `first` has begun first.
    fn check_pair(&mut self, first: &Run, second: &Run) {
        let (one, other) = (&self.pushes[first.push], &self.pushes[second.push]);
        // A question has a queue of its own in the client.
        let is_earlier = second.push < first.push
            && (!one.is_question && !other.is_question
                || other.acknowledged_at.is_some_and(|at| at < one.sent_at));
        let are_beside = first.span.end.is_none_or(|end| second.span.begin < end);
        let what = if are_beside {
            "runs beside"
        } else if first.push == second.push && !first.wants_more {
            "runs again after"
        } else if is_earlier {
            "runs after"
        } else {
            return;
        };
        let excuse = self.excuse_pair(first, second, are_beside);
        let what = format!("one run: push {} {what} push {}", second.push, first.push);
        self.blame(second.push, excuse, what);
    }

    fn excuse_pair(&self, first: &Run, second: &Run, are_beside: bool) -> Option<Excuse> {
        let is_killed = |run: &Run| self.faults.has_killed(&run.span);
        let is_repeated = self.runs.iter().any(|run| run.push == second.push && is_killed(run));
        let stored_at = self.pushes[second.push].acknowledged_at;
        let is_stranded = second.push < first.push
            && stored_at.is_some_and(|at| self.faults.has_stranded(first.visit, at, &first.span));
        if first.session != second.session {
            Some(Excuse::SessionExpired) // The rule "session" judges the expiry itself.
        } else if !are_beside && is_killed(first) && is_repeated {
            Some(Excuse::NodeDied)
        } else if self.faults.keeps_apart(&first.span, &second.span, are_beside) {
            Some(Excuse::FalseDeath)
        } else if first.push == second.push
            && self.faults.has_passed_through(first.visit, &first.span, &second.span)
        {
            Some(Excuse::HandoverAfterFalseDeath)
        } else if are_beside
            && first.push != second.push
            && self.is_surplus(first, second.span.begin)
        {
            Some(Excuse::SurplusRun)
        } else {
            is_stranded.then_some(Excuse::StrandedPush)
        }
    }

    /// Returns whether a false death has made the push of `run` run twice, and the other run has handled it by `time`.
    fn is_surplus(&self, run: &Run, time: Duration) -> bool {
        let mut others =
            self.runs.iter().filter(|other| other.push == run.push && !other.wants_more);
        others.any(|other| {
            let are_apart = |first: &Run, second: &Run| {
                self.faults.keeps_apart(&first.span, &second.span, true)
                    || self.faults.has_passed_through(run.visit, &first.span, &second.span)
            };
            other.span.end.is_some_and(|end| end <= time)
                && (are_apart(run, other) || are_apart(other, run))
        })
    }

    /// Returns whether a push has ended without a run, after its token was refused in its client's absence.
    fn has_stale_token(&self, push: &Push) -> bool {
        let Visit { expiries, refusals, .. } = &self.visits[push.visit];
        let Some(refusal) = refusals.iter().find(|&&at| push.sent_at <= at) else { return false };
        !push.has_run && (push.is_told || expiries.iter().any(|expiry| expiry > refusal))
    }

    pub(super) fn conclude(&mut self) {
        let runs = self.runs.clone();
        for (at, first) in runs.iter().enumerate() {
            for second in runs[at + 1..].iter().filter(|run| run.visit == first.visit) {
                self.check_pair(first, second);
            }
        }
        for (number, push) in self.pushes.clone().into_iter().enumerate() {
            if !push.has_run {
                let is_signed_out = self.visits[push.visit].is_signed_out;
                let cause = if is_signed_out && push.acknowledged_at.is_none() {
                    Excuse::SignedOut
                } else {
                    Excuse::TokenRefused
                };
                let excuse = (!self.is_due(&push)).then_some(cause);
                self.blame(number, excuse, format!("one run: push {number} never runs"));
            } else if matches!(push.task, HandlerAction::Fail | HandlerAction::Refuse)
                && !push.is_told
            {
                let what = format!("told: push {number} fails in silence");
                self.blame(number, self.parting(number), what);
            }
        }
        self.steps.excuses.list(CEILINGS);
        self.steps.conclude();
    }
}
