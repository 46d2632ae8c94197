//! The choice of voters: up to six members come, go, drain and are dismissed, while the leader follows `wanted_voters`.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::proto::tables::{Attendance, Candidate, VoterId, majority_of, wanted_voters};
use stateright::{Model, Property};

use crate::{assert_fails, assert_holds, depth};

const MAX_MEMBERS: usize = 6;

/// How many handovers and changes may follow one event.
const MAX_CHANGES: usize = 3;

const HAS_MAJORITY: &str = "new voters are not empty, and a majority of them is present";
const KEEPS_THREE: &str = "only a dismissal or a first disk takes three voters to fewer";
const ADDS_FIT_VOTERS: &str = "only a current member that stays gets a vote";
const COMES_TO_REST: &str = "the voters reach a fixed point";

type Rule = fn(&BTreeSet<VoterId>, VoterId, &BTreeMap<VoterId, Candidate>) -> BTreeSet<VoterId>;

struct Choice {
    rule: Rule,
    events: u8,
}

/// The place of a member is its id. Members are sorted, because their ids mean nothing.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Roster {
    members: Vec<Member>,
    events_left: u8,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Member {
    role: Role,
    candidate: Candidate,
}

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
enum Role {
    Leader,
    Voter,
    Learner,
}

/// Each `usize` is the place of a member.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Join { has_disk: bool },
    Crash(usize),
    Drain(usize),
    Dismiss(usize),
    Return(usize),
    CatchUp(usize),
    TimeOut(usize),
    Elect(usize),
    Lead,
}

impl Choice {
    /// Returns the voters and the wanted voters, if the group has a leader.
    fn decide(&self, roster: &Roster) -> Option<(BTreeSet<VoterId>, BTreeSet<VoterId>)> {
        let leader = roster.members.iter().position(|member| member.role == Role::Leader)?;
        let mut voters = BTreeSet::new();
        let mut members = BTreeMap::new();
        for (id, member) in (0..).map(VoterId).zip(&roster.members) {
            members.insert(id, member.candidate);
            if member.role != Role::Learner {
                voters.insert(id);
            }
        }
        if !roster.has_majority(&voters) {
            return None;
        }
        let wanted = (self.rule)(&voters, VoterId(leader as u64), &members);
        Some((voters, wanted))
    }

    /// Mirrors `leader::take_step`. Returns `None` if the leader has nothing to do.
    fn lead(&self, roster: &Roster) -> Option<Roster> {
        let (voters, wanted) = self.decide(roster)?;
        let leader = roster.members.iter().position(|member| member.role == Role::Leader)?;
        let must_go = roster.members[leader].candidate.is_leaving;
        let is_wanted = wanted.contains(&VoterId(leader as u64));
        let successor = voters.intersection(&wanted).find(|id| is_fit(roster.candidate(id)));
        let mut next = roster.clone();
        if let Some(successor) = successor.filter(|_| must_go || !is_wanted) {
            next.members[leader].role = Role::Voter;
            next.members[successor.0 as usize].role = Role::Leader;
        } else if wanted != voters {
            for (id, member) in (0..).map(VoterId).zip(&mut next.members) {
                member.role = if wanted.contains(&id) { Role::Voter } else { Role::Learner };
            }
            let is_there = |id: &&VoterId| is_present(roster.candidate(id));
            let elected = wanted.iter().find(is_there)?.0 as usize;
            next.members[if is_wanted { leader } else { elected }].role = Role::Leader;
        } else {
            next.members.retain(|member| {
                member.role != Role::Learner || member.candidate.attendance != Attendance::Gone
            });
        }
        (next != *roster).then_some(next)
    }
}

impl Model for Choice {
    type State = Roster;
    type Action = Event;

    fn init_states(&self) -> Vec<Roster> {
        let mut rosters = Vec::new();
        for (count, has_disk) in (1..=MAX_MEMBERS).map(|count| (count, true)).chain([(3, false)]) {
            let learner = Member::new(Attendance::Current, has_disk);
            let mut roster = Roster { members: vec![learner; count], events_left: self.events };
            roster.members[0].role = Role::Leader;
            rosters.push(self.lead(&roster).unwrap_or(roster));
        }
        rosters
    }

    fn actions(&self, roster: &Roster, events: &mut Vec<Event>) {
        events.push(Event::Lead);
        let has_leader = roster.members.iter().any(|member| member.role == Role::Leader);
        let mut faults = Vec::new();
        if roster.members.len() < MAX_MEMBERS {
            faults.extend([true, false].map(|has_disk| Event::Join { has_disk }));
        }
        for (at, member) in roster.members.iter().enumerate() {
            if at > 0 && roster.members[at - 1] == *member {
                continue;
            }
            let candidate = member.candidate;
            match candidate.attendance {
                Attendance::Behind => events.push(Event::CatchUp(at)),
                Attendance::Away => events.push(Event::TimeOut(at)),
                Attendance::Current | Attendance::Gone => {}
            }
            if is_present(candidate) {
                faults.push(Event::Crash(at));
                faults.extend((!candidate.is_leaving).then_some(Event::Drain(at)));
                let may_lead = !has_leader && member.role == Role::Voter;
                events.extend(may_lead.then_some(Event::Elect(at)));
            } else {
                faults.extend(candidate.has_disk.then_some(Event::Return(at)));
                faults.extend((!candidate.is_dismissed).then_some(Event::Dismiss(at)));
            }
        }
        if roster.events_left > 0 {
            events.append(&mut faults);
        }
    }

    fn next_state(&self, roster: &Roster, event: Event) -> Option<Roster> {
        let mut next = roster.clone();
        let members = &mut next.members;
        match event {
            Event::Join { has_disk } => members.push(Member::new(Attendance::Behind, has_disk)),
            Event::Crash(at) => {
                members[at].candidate.attendance = Attendance::Away;
                members[at].role = members[at].role.max(Role::Voter);
            }
            Event::Drain(at) => members[at].candidate.is_leaving = true,
            Event::Dismiss(at) => members[at].candidate.is_dismissed = true,
            Event::Return(at) => {
                members[at].candidate = Member::new(Attendance::Behind, true).candidate;
            }
            Event::CatchUp(at) => members[at].candidate.attendance = Attendance::Current,
            Event::TimeOut(at) => members[at].candidate.attendance = Attendance::Gone,
            Event::Elect(at) => members[at].role = Role::Leader,
            Event::Lead => next = self.lead(roster)?,
        }
        if !matches!(event, Event::CatchUp(_) | Event::TimeOut(_) | Event::Elect(_) | Event::Lead) {
            next.events_left -= 1;
        }
        next.members.sort_by_key(|&Member { role, candidate }| {
            let Candidate { attendance, is_leaving, has_disk, is_dismissed } = candidate;
            (role, attendance, is_leaving, has_disk, is_dismissed)
        });
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(HAS_MAJORITY, |choice, roster| {
                choice.decide(roster).is_none_or(|(_, wanted)| roster.has_majority(&wanted))
            }),
            Property::<Self>::always(KEEPS_THREE, |choice, roster| {
                let Some((voters, wanted)) = choice.decide(roster) else { return true };
                let has_disk = |id| roster.candidate(id).has_disk;
                let is_first_disk = !voters.iter().any(has_disk) && wanted.iter().all(has_disk);
                let kept = voters.iter().filter(|id| !roster.candidate(id).is_dismissed);
                kept.count() < 3 || wanted.len() >= 3 || is_first_disk
            }),
            Property::<Self>::always(ADDS_FIT_VOTERS, |choice, roster| {
                let Some((voters, wanted)) = choice.decide(roster) else { return true };
                wanted.difference(&voters).all(|id| is_fit(roster.candidate(id)))
            }),
            Property::<Self>::always(COMES_TO_REST, |choice, roster| {
                let mut changes = std::iter::successors(choice.lead(roster), |it| choice.lead(it));
                changes.nth(MAX_CHANGES).is_none()
            }),
        ]
    }
}

impl Roster {
    fn candidate(&self, id: &VoterId) -> Candidate {
        self.members[id.0 as usize].candidate
    }

    fn has_majority(&self, voters: &BTreeSet<VoterId>) -> bool {
        let present = voters.iter().filter(|id| is_present(self.candidate(id)));
        present.count() >= majority_of(voters.len())
    }
}

impl Member {
    fn new(attendance: Attendance, has_disk: bool) -> Self {
        let candidate = Candidate { attendance, is_leaving: false, has_disk, is_dismissed: false };
        Self { role: Role::Learner, candidate }
    }
}

fn is_present(candidate: Candidate) -> bool {
    candidate.attendance <= Attendance::Behind
}

fn is_fit(candidate: Candidate) -> bool {
    candidate.attendance == Attendance::Current && !candidate.is_leaving
}

#[test]
fn the_wanted_voters_are_safe_and_come_to_rest() {
    assert_holds(Choice { rule: wanted_voters, events: 4 + 3 * depth() });
}

#[test]
fn a_rule_that_takes_a_drain_for_a_dismissal_goes_below_three_voters() {
    let rule: Rule = |voters, leader, members| {
        let mut members = members.clone();
        for candidate in members.values_mut() {
            candidate.is_dismissed |= candidate.is_leaving;
        }
        wanted_voters(voters, leader, &members)
    };
    assert_fails(Choice { rule, events: 1 }, KEEPS_THREE);
}

#[test]
fn a_rule_that_prefers_learners_flaps() {
    let rule: Rule = |voters, leader, members| {
        let learners = members.keys().filter(|id| !voters.contains(id));
        wanted_voters(&learners.copied().chain([leader]).collect(), leader, members)
    };
    assert_fails(Choice { rule, events: 0 }, COMES_TO_REST);
}

#[test]
fn a_rule_that_ignores_attendance_picks_unfit_voters_and_loses_the_majority() {
    let rule: Rule = |voters, leader, members| {
        let mut members = members.clone();
        for candidate in members.values_mut() {
            candidate.attendance = Attendance::Current;
        }
        wanted_voters(voters, leader, &members)
    };
    assert_fails(Choice { rule, events: 1 }, ADDS_FIT_VOTERS);
    assert_fails(Choice { rule, events: 2 }, HAS_MAJORITY);
}
