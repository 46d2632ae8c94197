//! The record of all runs of handlers, and the rules that it must keep.
//!
//! | rule | |
//! |---|---|
//! | one run | Each acknowledged push runs once, in its session's order, and never beside another of that session. |
//! | users first | A channel opens in its usual time, whatever handlers do. A push can still grant the right to it. |
//! | told | A client learns of each push that has failed, and can tell a failure from a refusal. |
//!
//! A fault excuses only the runs of a push that it has interrupted. A node that thaws may also finish the one push that it had begun.

use std::time::Duration;

use exosphere::{NodeId, Session, SessionId, client::Event};

use super::site::Task;
use crate::record::Steps;

/// How long the news of a finished run takes to reach the other nodes.
const SPREAD: Duration = Duration::from_millis(300);

/// How long a channel may take to open, with a slow line, a slow guard and a renewal. Slow handlers take 5 s.
const USUAL_OPENING: Duration = Duration::from_secs(4);

/// How long a client may take to come back after a cut or a fault.
const RETURN: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Record {
    pub(super) steps: Steps,
    pub(super) visits: Vec<Visit>,
    pushes: Vec<Push>,
    runs: Vec<Run>,
    faults: Vec<Fault>,
}

/// One sign-in of a device.
#[derive(Default)]
pub(super) struct Visit {
    pub(super) is_signed_out: bool,
    cut_at: Option<Duration>,
    /// True if it has had a second session, in which unacknowledged pushes are sent again.
    has_expired: bool,
    has_brief_tokens: bool,
}

#[derive(Clone, Copy)]
struct Push {
    visit: usize,
    wait: Duration,
    task: Task,
    is_question: bool,
    sent_at: Duration,
    acknowledged_at: Option<Duration>,
    is_told: bool,
    /// True if its client was told that its token has expired.
    is_denied: bool,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    push: usize,
    node: NodeId,
    session: SessionId,
    begin: Duration,
    end: Option<Duration>,
    /// True if the handler has asked for another run.
    wants_more: bool,
    /// True if a node that has thawed had begun this push before.
    is_leftover: bool,
}

struct Fault {
    node: NodeId,
    begin: Duration,
    thawed_at: Option<Duration>,
    end: Option<Duration>,
}

/// What users and nodes do.
impl Record {
    pub(super) fn sign_in(&mut self, token_life: Duration) -> usize {
        self.visits.push(Visit { has_brief_tokens: token_life < RETURN, ..Visit::default() });
        self.visits.len() - 1
    }

    pub(super) fn sign_out(&mut self, visit: usize) {
        self.steps.step("signouts", format!("visit {visit} signs out"));
        self.visits[visit].is_signed_out = true;
    }

    pub(super) fn cut(&mut self, visit: usize) {
        self.steps.step("cuts", format!("the line of visit {visit} is cut"));
        self.visits[visit].cut_at = Some(self.steps.now());
    }

    pub(super) fn send(
        &mut self,
        visit: usize,
        wait: Duration,
        task: Task,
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
            is_told: false,
            is_denied: false,
        });
        self.pushes.len() - 1
    }

    pub(super) fn acknowledge(&mut self, push: usize) {
        self.steps.step("acknowledged", format!("push {push} is acknowledged"));
        self.pushes[push].acknowledged_at = Some(self.steps.now());
    }

    pub(super) fn begin_fault(&mut self, node: NodeId, what: &'static str) {
        self.steps.step(what, format!("node {node} {what}"));
        self.faults.push(Fault { node, begin: self.steps.now(), thawed_at: None, end: None });
    }

    pub(super) fn thaw(&mut self) {
        self.steps.step("thaws", "the node thaws");
        self.faults.last_mut().unwrap().thawed_at = Some(self.steps.now());
    }

    pub(super) fn end_fault(&mut self) {
        self.faults.last_mut().unwrap().end = Some(self.steps.now());
    }

    pub(super) fn see(&mut self, visit: usize, event: &Event) {
        match event {
            Event::Message(_) => return,
            Event::Moved { .. } => {
                return self.steps.step("moves", format!("visit {visit} sees {event:?}"));
            }
            Event::Expired { .. } => self.visits[visit].has_expired = true,
            Event::PushFailed { message: Some(message), is_temporary, .. } => {
                self.tell(message.as_text().unwrap().parse().unwrap(), Some(*is_temporary));
            }
            _ => {}
        }
        self.steps.step("events", format!("visit {visit} sees {event:?}"));
    }

    /// Returns the number of a new run, how long it takes, and what it does then.
    pub(super) fn begin_run(
        &mut self,
        push: usize,
        node: NodeId,
        session: &Session,
    ) -> (usize, Duration, Task) {
        let Push { visit, wait, task, .. } = self.pushes[push];
        self.steps.step("runs", format!("node {node} begins push {push} of visit {visit}"));
        let is_senders = session.principal().is_some_and(|user| user.as_str() == visit.to_string());
        self.steps.check(is_senders, format!("one run: push {push} runs as another user's"));
        let (begin, session) = (self.steps.now(), session.id());
        let thawed_at = self
            .faults
            .last()
            .filter(|fault| fault.node == node && fault.end.is_none())
            .and_then(|fault| fault.thawed_at);
        let is_leftover = thawed_at.is_some_and(|thawed_at| {
            let is_since = |run: &&Run| run.end.is_none_or(|end| end >= thawed_at);
            let mut here =
                self.runs.iter().filter(|run| (run.node, run.session) == (node, session));
            here.all(|run| !is_since(&run) || run.push == push)
        });
        let task = match task {
            Task::Retry(times) => Task::Retry(times.saturating_sub(self.runs_of(push).count())),
            task => task,
        };
        self.runs.push(Run {
            push,
            node,
            session,
            begin,
            end: None,
            wants_more: false,
            is_leftover,
        });
        (self.runs.len() - 1, wait, task)
    }

    pub(super) fn end_run(&mut self, run: usize, wants_more: bool) {
        let Run { push, node, .. } = self.runs[run];
        self.steps.step("ends", format!("node {node} ends push {push}"));
        self.runs[run].end = Some(self.steps.now());
        self.runs[run].wants_more = wants_more;
    }

    pub(super) fn has_run(&self, push: usize) -> bool {
        self.runs_of(push).any(|run| run.end.is_some() && !run.wants_more)
    }

    pub(super) fn is_all_acknowledged(&self, visit: usize) -> bool {
        let mut own = self.pushes.iter().filter(|push| push.visit == visit && !push.is_question);
        own.all(|push| push.acknowledged_at.is_some())
    }

    pub(super) fn is_done(&self) -> bool {
        (0..self.pushes.len()).all(|push| self.has_run(push) || !self.is_due(push))
    }

    /// A push that is not acknowledged when its user signs out may be dropped.
    fn is_due(&self, push: usize) -> bool {
        let Push { visit, acknowledged_at, is_denied, .. } = self.pushes[push];
        !is_denied && (acknowledged_at.is_some() || !self.visits[visit].is_signed_out)
    }

    /// Returns whether a fault may have kept the client of a push from renewing its token in time.
    fn may_be_denied(&mut self, push: usize) -> bool {
        let (Push { visit, sent_at, .. }, now) = (self.pushes[push], self.steps.now());
        self.visits[visit].has_brief_tokens && self.has_fault(sent_at, now)
    }

    fn runs_of(&self, push: usize) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.push == push)
    }

    fn has_fault(&self, from: Duration, to: Duration) -> bool {
        self.faults.iter().any(|fault| fault.begin <= to && fault.end.is_none_or(|end| from <= end))
    }
}

/// The rules.
impl Record {
    /// `is_temporary` is `None` if the handler has answered.
    pub(super) fn tell(&mut self, push: usize, is_temporary: Option<bool>) {
        self.steps.step("told", format!("the client of push {push} is told {is_temporary:?}"));
        self.pushes[push].is_told = true;
        let expected = match self.pushes[push].task {
            Task::Fail => Some(true),
            Task::Refuse => Some(false),
            _ => None,
        };
        let is_signed_out = self.visits[self.pushes[push].visit].is_signed_out;
        let is_denied =
            is_temporary == Some(false) && self.may_be_denied(push) && !self.has_run(push);
        self.pushes[push].is_denied = is_denied;
        self.steps.check(
            is_temporary == expected || is_signed_out || is_denied,
            format!("told: push {push} ends with {is_temporary:?}"),
        );
    }

    /// A channel that a push grants was asked for while that push was open.
    pub(super) fn check_grant(&mut self, push: usize, is_refused: bool) {
        let is_excused =
            self.visits[self.pushes[push].visit].is_signed_out || self.may_be_denied(push);
        self.steps.check(
            !is_refused || is_excused,
            format!("users first: push {push} grants a channel too late"),
        );
    }

    /// A handler can ask its client, wherever that is by now.
    pub(super) fn check_answer(&mut self, run: usize, is_answered: bool) {
        let (Run { push, begin, .. }, now) = (self.runs[run], self.steps.now());
        let is_excused = self.visits[self.pushes[push].visit].is_signed_out
            || self.has_fault(begin.saturating_sub(RETURN), now);
        self.steps.check(
            is_answered || is_excused,
            format!("one run: the client of push {push} does not answer"),
        );
    }

    pub(super) fn check_opening(&mut self, visit: usize, since: Duration, is_open: bool) {
        let (now, Visit { is_signed_out, cut_at, .. }) = (self.steps.now(), &self.visits[visit]);
        let from = since.saturating_sub(RETURN);
        if !is_signed_out && cut_at.is_none_or(|cut| cut < from) && !self.has_fault(from, now) {
            let what = format!("visit {visit} opens a channel in {:?}: {is_open}", now - since);
            self.steps.step("opened", &what);
            self.steps
                .check(is_open && now - since < USUAL_OPENING, format!("users first: {what}"));
        }
    }

    /// Returns whether a fault has come while a run was under way, or before its end was known to all.
    fn is_interrupted(&self, run: &Run) -> bool {
        let pause = if run.wants_more { Duration::from_secs(1) } else { Duration::ZERO };
        run.is_leftover || run.end.is_none_or(|end| self.has_fault(run.begin, end + pause + SPREAD))
    }

    /// Returns what is wrong with two runs of one visit, of which `first` has begun first.
    fn check_pair(&self, first: &Run, second: &Run) -> Option<String> {
        let (one, other) = (&self.pushes[first.push], &self.pushes[second.push]);
        let is_excused = first.session != second.session || second.is_leftover;
        // A question has a queue of its own in the client.
        let is_earlier = second.push < first.push
            && (!one.is_question && !other.is_question
                || other.acknowledged_at.is_some_and(|at| at < one.sent_at));
        let what = if is_excused || self.runs_of(first.push).any(|run| self.is_interrupted(run)) {
            return None;
        } else if first.end.is_none_or(|end| second.begin < end) {
            "runs beside"
        } else if first.push == second.push && !first.wants_more {
            "runs again after"
        } else if is_earlier {
            "runs after"
        } else {
            return None;
        };
        Some(format!("one run: push {} {what} push {}", second.push, first.push))
    }

    pub(super) fn conclude(&mut self) {
        let mut broken = Vec::new();
        for (at, first) in self.runs.iter().enumerate() {
            let is_alike =
                |run: &&Run| self.pushes[run.push].visit == self.pushes[first.push].visit;
            let later = self.runs[at + 1..].iter().filter(is_alike);
            broken.extend(later.filter_map(|second| self.check_pair(first, second)));
        }
        for (number, push) in self.pushes.iter().enumerate() {
            let Visit { is_signed_out, has_expired, .. } = self.visits[push.visit];
            if self.is_due(number) && !self.has_run(number) {
                broken.push(format!("one run: push {number} never runs"));
            }
            if matches!(push.task, Task::Fail | Task::Refuse)
                && !push.is_told
                && !is_signed_out
                && !has_expired
            {
                broken.push(format!("told: push {number} fails in silence"));
            }
        }
        for what in broken {
            self.steps.check(false, what);
        }
        self.steps.conclude();
    }
}
