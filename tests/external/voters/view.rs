//! [`View`]: what the nodes of a [`Cluster`] see of each other, and what the rules therefore make them do.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::{
    NodeId,
    proto::tables::{
        Attendance, Candidate, Recovery, Standing, Status, Step, Survey, VoterId, majority_of,
        wanted_voters,
    },
};

use crate::{
    cluster::{Action, Cluster, Entry, Verdict},
    scenario::Scenario,
};

pub(crate) struct View<'a> {
    scenario: &'a Scenario,
    cluster: &'a Cluster,
    /// The true status of each machine that runs.
    pub(crate) statuses: Vec<Option<Status>>,
    /// Each leader, with the members that take its log.
    pub(crate) leaders: Vec<(usize, Vec<usize>)>,
}

impl<'a> View<'a> {
    pub(crate) fn new(scenario: &'a Scenario, cluster: &'a Cluster) -> Self {
        let statuses = cluster.machines.iter().map(|machine| machine.status()).collect();
        let mut view = Self { scenario, cluster, statuses, leaders: Vec::new() };
        for at in 0..cluster.machines.len() {
            // Of members with equal logs, the first leads.
            let is_led = view.leaders.iter().any(|(_, followers)| followers.contains(&at));
            if !is_led && let Some(followers) = view.followers(at) {
                view.leaders.push((at, followers));
                let status = view.statuses[at].as_mut();
                status.and_then(|own| own.standing.as_mut()).expect("a member leads").leads = true;
            }
        }
        view
    }

    /// Returns what the nodes do by themselves.
    pub(crate) fn due_actions(&self) -> Vec<Action> {
        let mut actions = Vec::from_iter((0..self.statuses.len()).filter_map(|at| self.look(at)));
        for (leader, followers) in &self.leaders {
            let verdicts = self.verdicts(*leader).iter().copied().map(Entry::Verdict);
            for entry in verdicts.chain(self.due_entry(*leader, followers)) {
                let followers = followers.clone();
                actions.push(Action::Commit { leader: *leader, followers, entry });
            }
        }
        actions
    }

    /// Returns the plan of a recovery whose source is this machine.
    pub(crate) fn recovery(&self, at: usize) -> Option<Recovery> {
        (self.scenario.plan_recovery)(&self.survey(at)?).filter(|plan| plan.source == node_id(at))
    }

    fn look(&self, at: usize) -> Option<Action> {
        let survey = self.survey(at)?;
        let directory = &self.cluster.machines[at].directory;
        let no_lineage = Default::default();
        let lineage = directory.member.as_ref().map_or(&no_lineage, |member| &member.lineage);
        let step = (self.scenario.next_step)(&survey, lineage);
        let ended = survey.ended();
        let is_new = match step {
            Step::Judge { winner, loser } => {
                let was_open = self.cluster.member(at).log.is_open;
                !self.verdicts(at).contains(&Verdict { winner, loser, was_open })
            }
            _ => step != Step::Stay,
        };
        (is_new || ended != survey.own.ended).then_some(Action::Look(at, step, ended))
    }

    fn survey(&self, at: usize) -> Option<Survey<'_>> {
        let own = self.statuses[at].as_ref()?;
        let seen = |peer| Some((node_id(peer), self.seen(at, peer)?));
        let peers = Vec::from_iter((0..self.statuses.len()).filter_map(seen));
        let is_complete = peers.len() + 1 >= self.scenario.founders;
        Some(Survey { node: node_id(at), own, peers, is_complete })
    }

    /// Returns the status that a machine has of a peer.
    fn seen(&self, at: usize, peer: usize) -> Option<&Status> {
        let machines = &self.cluster.machines;
        if at == peer || machines[at].side != machines[peer].side {
            return None;
        }
        machines[peer].process.as_ref()?.stale_status.as_deref().or(self.statuses[peer].as_ref())
    }

    /// Mirrors `Contacts::trusted`.
    fn trusted(&self, at: usize, peer: usize) -> Option<&Standing> {
        let own = self.cluster.machines[at].directory.member.as_ref()?;
        let other = self.seen(at, peer)?.standing.as_ref()?;
        let is_other_member = other.group == own.group && other.voter != own.voter;
        let is_accused = (self.scenario.accuses)(other, own.voter, &own.lineage);
        (is_other_member && !is_accused).then_some(other)
    }

    /// Mirrors `Contacts::present`, without the machine itself.
    fn present(&self, at: usize) -> Vec<(usize, &Standing)> {
        let mut present: Vec<(usize, &Standing)> = Vec::new();
        for peer in 0..self.statuses.len() {
            let Some(other) = self.trusted(at, peer) else { continue };
            match present.iter_mut().find(|(_, twin)| twin.voter == other.voter) {
                Some(twin) if twin.1.start.count <= other.start.count => *twin = (peer, other),
                Some(_) => {}
                None => present.push((peer, other)),
            }
        }
        present
    }

    /// Returns the members that would follow this machine, if they can elect it.
    fn followers(&self, at: usize) -> Option<Vec<usize>> {
        let own = self.statuses[at].as_ref()?.standing.as_ref()?;
        if !own.voters.contains(&own.voter) {
            return None;
        }
        let mut followers = Vec::new();
        for (peer, seen) in self.present(at) {
            let is_same = |now: &Standing| now.voter == seen.voter && now.applied <= own.applied;
            let now = self.statuses[peer].as_ref().and_then(|status| status.standing.as_ref());
            if now.is_some_and(is_same) && self.trusted(peer, at).is_some() {
                followers.push(peer);
            }
        }
        self.has_majority(&own.voters, at, &followers).then_some(followers)
    }

    fn has_majority(&self, voters: &BTreeSet<VoterId>, leader: usize, rest: &[usize]) -> bool {
        let votes = |at: &&usize| voters.contains(&self.cluster.member(**at).voter);
        rest.iter().chain([&leader]).filter(votes).count() >= majority_of(voters.len())
    }

    /// Mirrors `leader::take_step`.
    fn due_entry(&self, leader: usize, followers: &[usize]) -> Option<Entry> {
        let own = self.statuses[leader].as_ref()?.standing.as_ref()?;
        let log = &self.cluster.member(leader).log;
        if followers.iter().any(|&at| self.cluster.member(at).log != *log) {
            return Some(Entry::Heartbeat);
        }
        let present = self.present(leader).into_iter().map(|(_, standing)| standing);
        let present = Vec::from_iter(present.chain([own]));
        let is_due = |member: &&&Standing| {
            let last = own.starts.get(&member.voter);
            member.starts.get(&member.voter) == last
                && last.is_none_or(|last| last.start.count < member.start.count)
        };
        let due = present.iter().filter(is_due).map(|member| (member.voter, member.start));
        let starts = Vec::from_iter(due);
        if !starts.is_empty() {
            return Some(Entry::Started(starts));
        }
        let members = candidates(&own.voters, &present);
        let wanted = wanted_voters(&own.voters, own.voter, &members);
        if wanted != own.voters {
            return self.has_majority(&wanted, leader, followers).then_some(Entry::Voters(wanted));
        }
        let needed = if own.group.generation == 0 { self.scenario.founders } else { 1 };
        let current = present.iter().filter(|member| member.is_start_logged()).count();
        (!own.is_open && current >= needed).then_some(Entry::Open)
    }

    fn verdicts(&self, at: usize) -> &BTreeSet<Verdict> {
        &self.cluster.machines[at].process.as_ref().expect("the machine runs").verdicts
    }
}

/// Mirrors `Member::members`. An absent voter counts as gone at once.
fn candidates(voters: &BTreeSet<VoterId>, present: &[&Standing]) -> BTreeMap<VoterId, Candidate> {
    let candidate = |attendance| Candidate {
        attendance,
        is_leaving: false,
        has_disk: true,
        is_dismissed: false,
    };
    let mut members = BTreeMap::new();
    for &voter in voters {
        members.insert(voter, candidate(Attendance::Gone));
    }
    for member in present {
        let is_current = member.is_start_logged();
        let attendance = if is_current { Attendance::Current } else { Attendance::Behind };
        members.insert(member.voter, candidate(attendance));
    }
    members
}

fn node_id(at: usize) -> NodeId {
    NodeId::from_bits(at as u64)
}
