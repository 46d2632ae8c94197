//! [`Cluster`]: the state of up to three machines, and what each [`Action`] does to it.
//!
//! Raft is trusted. A leader commits an entry in one step, and each member that it reaches then holds its whole log. So no
//! log has an uncommitted end, and logs compare by their length. The model also leaves out drains, nodes without a disk,
//! damaged files, and the removal of learners.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::proto::tables::{
    Group, GroupId, Lineage, LogPlace, LoggedStart, Recovery, Standing, Start, Status, Step,
    VoterId,
};

/// How many names a machine may draw. Only a node that joins again and again without a fault needs more.
pub(crate) const MAX_NAMES: u64 = 15;

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    pub(crate) backup: Option<Directory>,
    pub(crate) budget: Budget,
    pub(crate) history: History,
    /// Group ids are random, so each scenario runs with both orders.
    pub(crate) has_falling_ids: bool,
    pub(crate) guards: Guards,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Machine {
    pub(crate) directory: Directory,
    /// `None` while the machine is off.
    pub(crate) process: Option<Process>,
    /// Machines reach each other if they are on the same side.
    pub(crate) side: usize,
    pub(crate) names_drawn: u64,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Process {
    commits_at_start: u64,
    /// The old status that the peers still see.
    pub(crate) stale_status: Option<Box<Status>>,
    /// The verdicts on their way to the log.
    pub(crate) verdicts: BTreeSet<Verdict>,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Directory {
    pub(crate) member: Option<Member>,
    pub(crate) ended: BTreeSet<GroupId>,
    set_aside: Bits,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Member {
    pub(crate) group: Group,
    pub(crate) voter: VoterId,
    pub(crate) lineage: Lineage,
    /// The tokens of all starts. The properties read these, so that they do not depend on [`Lineage`].
    tokens: Bits,
    pub(crate) log: Log,
}

/// What the entries of a log add up to.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Log {
    pub(crate) index: u64,
    pub(crate) voters: BTreeSet<VoterId>,
    pub(crate) starts: BTreeMap<VoterId, Start>,
    pub(crate) is_open: bool,
    pub(crate) losers: BTreeSet<GroupId>,
    pub(crate) writes: Bits,
}

/// How often each fault, and a write, may still happen. Starts, healing and fresh statuses are free.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Budget {
    pub(crate) writes: u8,
    pub(crate) crashes: u8,
    pub(crate) partitions: u8,
    pub(crate) stale_statuses: u8,
    pub(crate) empty_disks: u8,
    pub(crate) restores: u8,
    pub(crate) recoveries: u8,
}

/// What the properties must know about the past. No node reads it.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct History {
    pub(crate) founded: BTreeSet<GroupId>,
    pub(crate) opened: BTreeSet<GroupId>,
    /// The answered writes, except those whose last copy a fault destroyed or whose loss a recovery announced.
    pub(crate) owed: Bits,
    pub(crate) has_copy_voted: bool,
    pub(crate) has_recovery_hidden_a_loss: bool,
}

/// The checks with which a member applies its log. Tests turn them off, to show that each is needed.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Guards {
    #[default]
    All,
    /// A verdict counts although the group has opened since its leader judged.
    AppliesLateVerdicts,
    /// A group opens although it has logged its own defeat.
    OpensAfterDefeat,
    /// A verdict counts although an earlier one has ended its winner.
    AppliesContraryVerdicts,
}

/// A set of numbers below 64.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Bits(u64);

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct Verdict {
    pub(crate) winner: GroupId,
    pub(crate) loser: GroupId,
    /// True if the judge's group was open when it judged.
    pub(crate) was_open: bool,
}

/// One step of the cluster. Each `usize` is the index of a machine.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// A steward notes which groups have ended, and takes its step.
    Look(usize, Step, BTreeSet<GroupId>),
    Commit {
        leader: usize,
        followers: Vec<usize>,
        entry: Entry,
    },
    Recover(usize, Recovery),
    Crash(usize),
    Start(usize),
    Isolate(usize),
    Heal,
    /// The peers see this status of the machine until [`Action::Refresh`].
    Stall(usize, Box<Status>),
    Refresh(usize),
    EmptyDisk(usize),
    BackUp(usize),
    /// The backup replaces the directory of a machine. On another machine than its own, it is a clone.
    Restore(usize),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Entry {
    /// Adds nothing. The followers catch up.
    Heartbeat,
    Started(Vec<(VoterId, Start)>),
    Voters(BTreeSet<VoterId>),
    Open,
    Write,
    Verdict(Verdict),
}

impl Cluster {
    pub(crate) fn apply(&mut self, action: Action) {
        match action {
            Action::Look(at, step, ended) => self.look(at, step, ended),
            Action::Commit { leader, followers, entry } => self.commit(leader, &followers, entry),
            Action::Recover(at, plan) => self.recover(at, &plan),
            Action::Crash(at) => {
                self.budget.crashes -= 1;
                self.machines[at].process = None;
            }
            Action::Start(at) => self.start(at),
            Action::Isolate(at) => {
                self.budget.partitions -= 1;
                for (index, machine) in self.machines.iter_mut().enumerate() {
                    machine.side = usize::from(index == at);
                }
            }
            Action::Heal => {
                for machine in &mut self.machines {
                    machine.side = 0;
                }
            }
            Action::Stall(at, status) => {
                self.budget.stale_statuses -= 1;
                self.process(at).stale_status = Some(status);
            }
            Action::Refresh(at) => self.process(at).stale_status = None,
            Action::EmptyDisk(at) => {
                self.budget.empty_disks -= 1;
                self.replace_directory(at, Directory::default());
            }
            Action::BackUp(at) => self.backup = Some(self.machines[at].directory.clone()),
            Action::Restore(at) => {
                self.budget.restores -= 1;
                let backup = self.backup.take().expect("a restore follows a backup");
                self.replace_directory(at, backup);
            }
        }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.machines.iter().filter_map(|machine| machine.directory.member.as_ref())
    }

    pub(crate) fn member(&self, at: usize) -> &Member {
        self.machines[at].directory.member.as_ref().expect("the machine is in a group")
    }

    /// Returns the writes that any machine has in its tables or in a set-aside file.
    pub(crate) fn kept_writes(&self) -> Bits {
        let in_tables = self.members().map(|member| member.log.writes.0);
        let in_files = self.machines.iter().map(|machine| machine.directory.set_aside.0);
        Bits(in_tables.chain(in_files).fold(0, |all, writes| all | writes))
    }

    /// Mirrors `Steward::look`.
    fn look(&mut self, at: usize, step: Step, ended: BTreeSet<GroupId>) {
        self.machines[at].directory.ended = ended;
        match step {
            Step::Found => self.found(at, 0, Bits::default(), None),
            Step::Join { group, sets_aside } => {
                self.drop_member(at, sets_aside);
                self.enroll(at, group);
            }
            Step::Leave { inherited_commits } => {
                let Member { group, log, .. } = self.member(at);
                let id = group.id;
                self.drop_member(at, log.writes.len() > inherited_commits);
                self.machines[at].directory.ended.insert(id);
            }
            Step::Judge { winner, loser } => {
                let was_open = self.member(at).log.is_open;
                self.process(at).verdicts.insert(Verdict { winner, loser, was_open });
            }
            Step::Stay => {}
        }
    }

    /// Mirrors `Machine::apply`, on all members that the leader reaches.
    fn commit(&mut self, leader: usize, followers: &[usize], entry: Entry) {
        let mut log = self.member(leader).log.clone();
        log.index += u64::from(entry != Entry::Heartbeat);
        match entry {
            Entry::Heartbeat => {}
            Entry::Started(starts) => log.starts.extend(starts),
            Entry::Voters(voters) => log.voters = voters,
            Entry::Open => {
                let group = self.member(leader).group.id;
                if log.losers.contains(&group) && self.guards != Guards::OpensAfterDefeat {
                    return;
                }
                log.is_open = true;
                self.history.opened.insert(group);
            }
            Entry::Write => {
                self.budget.writes -= 1;
                log.writes.insert(self.budget.writes.into());
                self.history.owed.insert(self.budget.writes.into());
            }
            Entry::Verdict(verdict) => {
                self.process(leader).verdicts.remove(&verdict);
                let is_late = verdict.was_open != log.is_open;
                let is_contrary = log.losers.contains(&verdict.winner);
                if (!is_late || self.guards == Guards::AppliesLateVerdicts)
                    && (!is_contrary || self.guards == Guards::AppliesContraryVerdicts)
                {
                    log.losers.insert(verdict.loser);
                }
            }
        }
        for &follower in followers {
            let (one, other) = (self.member(leader), self.member(follower));
            self.history.has_copy_voted |= one.is_copy_to(other) || other.is_copy_to(one);
        }
        for &at in followers.iter().chain([&leader]) {
            let member = self.machines[at].directory.member.as_mut();
            member.expect("only members replicate").log = log.clone();
        }
    }

    /// Mirrors `Steward::recover`.
    fn recover(&mut self, at: usize, plan: &Recovery) {
        self.budget.recoveries -= 1;
        let former = self.machines[at].directory.member.take();
        let writes = former.as_ref().map(|member| member.log.writes).unwrap_or_default();
        let predecessor = former.map(|member| member.group.id);
        self.machines[at].directory.ended.extend(predecessor);
        let left_behind = self.members().filter(|member| Some(member.group.id) == predecessor);
        let missing = left_behind.fold(0, |all, member| all | member.log.writes.0) & !writes.0;
        if plan.may_lose_writes {
            self.history.owed.0 &= !missing;
        } else {
            self.history.has_recovery_hidden_a_loss |= missing != 0;
        }
        self.found(at, plan.generation, writes, predecessor);
    }

    fn found(&mut self, at: usize, generation: u64, writes: Bits, predecessor: Option<GroupId>) {
        let name = self.draw_name(at);
        let id = GroupId(if self.has_falling_ids { 99 - name } else { name });
        self.history.founded.insert(id);
        let member =
            self.enroll(at, Group { id, generation, inherited_commits: writes.len(), predecessor });
        member.log = Log { index: 1, voters: [member.voter].into(), writes, ..Log::default() };
        self.process(at).commits_at_start = writes.len();
    }

    fn enroll(&mut self, at: usize, group: Group) -> &mut Member {
        let name = self.draw_name(at);
        let mut member = Member {
            group,
            voter: VoterId(name),
            lineage: Lineage::default(),
            tokens: Bits::default(),
            log: Log::default(),
        };
        member.add_start(name);
        self.process(at).commits_at_start = 0;
        self.process(at).verdicts.clear();
        self.machines[at].directory.member.insert(member)
    }

    fn drop_member(&mut self, at: usize, sets_aside: bool) {
        self.process(at).verdicts.clear();
        let directory = &mut self.machines[at].directory;
        if let Some(member) = directory.member.take()
            && sets_aside
        {
            directory.set_aside.0 |= member.log.writes.0;
        }
    }

    fn start(&mut self, at: usize) {
        let token = self.draw_name(at);
        let mut process = Process::default();
        if let Some(member) = &mut self.machines[at].directory.member {
            member.add_start(token);
            process.commits_at_start = member.log.writes.len();
        }
        self.machines[at].process = Some(process);
    }

    fn replace_directory(&mut self, at: usize, directory: Directory) {
        self.machines[at].process = None;
        self.machines[at].directory = directory;
        self.history.owed.0 &= self.kept_writes().0;
    }

    /// Returns a new number below 64. Each machine counts for itself, so that the order of steps does not change a name.
    fn draw_name(&mut self, at: usize) -> u64 {
        self.machines[at].names_drawn += 1;
        self.machines[at].names_drawn * 3 + at as u64
    }

    fn process(&mut self, at: usize) -> &mut Process {
        self.machines[at].process.as_mut().expect("the machine runs")
    }
}

impl Machine {
    /// Mirrors `Steward::status`. Returns `None` while the machine is off.
    pub(crate) fn status(&self) -> Option<Status> {
        let process = self.process.as_ref()?;
        let mut status = Status { wants_group: true, has_disk: true, ..Status::default() };
        status.ended.clone_from(&self.directory.ended);
        if let Some(member) = &self.directory.member {
            status.ended.extend(&member.log.losers);
            status.standing = Some(member.standing(process.commits_at_start));
        }
        Some(status)
    }
}

impl Member {
    fn add_start(&mut self, token: u64) {
        self.lineage.add(token);
        self.tokens.insert(token);
    }

    /// Returns whether `peer` knows a start of this member that this directory has not had.
    pub(crate) fn is_copy_to(&self, peer: &Self) -> bool {
        peer.log.starts.get(&self.voter).is_some_and(|start| !self.tokens.contains(start.token))
    }

    fn standing(&self, commits_at_start: u64) -> Standing {
        let address = ([127, 0, 0, 1], 0).into();
        let mut starts = BTreeMap::new();
        for (&voter, &start) in &self.log.starts {
            starts.insert(voter, LoggedStart { start, node: 0, address, has_disk: true });
        }
        let index = self.log.index;
        Standing {
            group: self.group,
            voter: self.voter,
            start: self.lineage.latest(),
            starts,
            voters: self.log.voters.clone(),
            leads: false,
            is_open: self.log.is_open,
            commits: self.log.writes.len(),
            commits_at_start,
            restored_at: None,
            applied: index,
            last_entry: (index > 0).then_some(LogPlace { index, ..LogPlace::default() }),
        }
    }
}

impl Bits {
    fn insert(&mut self, number: u64) {
        self.0 |= 1 << number;
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    fn contains(self, number: u64) -> bool {
        self.0 >> number & 1 == 1
    }

    fn len(self) -> u64 {
        self.0.count_ones().into()
    }
}
