//! [`Scenario`]: a model of a [`Cluster`], with its beginning, its faults, and the properties that must hold.

use exosphere::proto::tables::{
    Lineage, Recovery, Standing, Step, Survey, VoterId, next_step, plan_recovery,
};
use stateright::{Model, Property};

use crate::{
    cluster::{Action, Budget, Cluster, Entry, Guards, MAX_NAMES, Machine},
    view::View,
};

pub(crate) const ONE_GROUP_OPENS: &str = "at most one group ever opens";
pub(crate) const WRITES_ARE_KEPT: &str = "no rule drops the last copy of an answered write";
pub(crate) const A_GROUP_SURVIVES: &str = "not all groups end";
pub(crate) const NO_COPY_VOTES: &str = "a copy never works with a peer that knows a later start";
pub(crate) const RECOVERY_WARNS: &str = "a recovery that lacks an answered write says so";
pub(crate) const NODES_UNITE: &str = "healed nodes come to rest in one open group";
pub(crate) const NODES_UNITE_OR_RECOVER: &str = "healed nodes unite, or can plan a recovery";
const NODES_COME_TO_REST: &str = "no node joins again and again";

#[derive(Clone)]
pub(crate) struct Scenario {
    /// The side of each machine at the beginning.
    pub(crate) sides: &'static [usize],
    pub(crate) beginning: Beginning,
    /// How many nodes must meet to found a group.
    pub(crate) founders: usize,
    pub(crate) budget: Budget,
    pub(crate) restores: Restores,
    pub(crate) next_step: fn(&Survey<'_>, &Lineage) -> Step,
    pub(crate) plan_recovery: fn(&Survey<'_>) -> Option<Recovery>,
    pub(crate) accuses: fn(&Standing, VoterId, &Lineage) -> bool,
    pub(crate) guards: Guards,
    pub(crate) properties: &'static [&'static str],
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Beginning {
    /// All machines run, and have no group.
    Empty,
    /// Each side has done all that it can do.
    Settled,
    /// Each side has settled, and has answered one write of the budget.
    Written,
    /// The first machine has a group of its own. The others have never run. A backup is restored onto the second.
    Alone,
}

/// Which restores happen. The design does not notice all of them.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Restores {
    /// Each member knows a later start than the backup has, and its status says so. This excludes the two accepted
    /// limits: a backup from the last logged run of its directory, and a peer that is as old as the backup.
    KnownToAllPeers,
    /// Some other member knows a later start. The rest may be as old as the backup.
    KnownToOnePeer,
    /// Also those of a backup from the last run.
    Any,
}

impl Scenario {
    /// Returns three connected machines in one group, with the rules in full and a right count.
    pub(crate) fn new(budget: Budget, properties: &'static [&'static str]) -> Self {
        Self {
            sides: &[0, 0, 0],
            beginning: Beginning::Settled,
            founders: 2,
            budget,
            restores: Restores::KnownToAllPeers,
            next_step,
            plan_recovery,
            accuses: Standing::accuses,
            guards: Guards::All,
            properties,
        }
    }

    fn begin(&self, has_falling_ids: bool) -> Cluster {
        let machines = self.sides.iter().map(|&side| Machine { side, ..Machine::default() });
        let mut cluster = Cluster {
            machines: machines.collect(),
            budget: self.budget,
            has_falling_ids,
            guards: self.guards,
            ..Cluster::default()
        };
        let running = if self.beginning == Beginning::Alone { 1 } else { self.sides.len() };
        for at in 0..running {
            cluster.apply(Action::Start(at));
        }
        while self.beginning != Beginning::Empty
            && let Some(action) = View::new(self, &cluster).due_actions().into_iter().next()
        {
            cluster.apply(action);
        }
        if self.beginning == Beginning::Written {
            for (leader, followers) in View::new(self, &cluster).leaders {
                cluster.apply(Action::Commit { leader, followers, entry: Entry::Write });
            }
        }
        cluster
    }

    /// Adds the faults and the repairs of one machine.
    fn add_events(&self, cluster: &Cluster, view: &View<'_>, at: usize, all: &mut Vec<Action>) {
        let (machine, budget) = (&cluster.machines[at], cluster.budget);
        let is_member = machine.directory.member.is_some();
        if budget.partitions > 0 && (at == 0 || cluster.machines.len() > 2) {
            all.push(Action::Isolate(at));
        }
        if budget.empty_disks > 0 && is_member {
            all.push(Action::EmptyDisk(at));
        }
        if budget.restores > 0 && is_member && cluster.backup.is_none() && at == 0 {
            all.push(Action::BackUp(at));
        }
        if self.may_restore(cluster, at) {
            all.push(Action::Restore(at));
        }
        let (Some(process), Some(status)) = (&machine.process, &view.statuses[at]) else {
            // The second machine waits for its clone.
            if is_member || self.beginning != Beginning::Alone || at != 1 {
                all.push(Action::Start(at));
            }
            return;
        };
        if budget.crashes > 0 {
            all.push(Action::Crash(at));
        }
        if process.stale_status.is_some() {
            all.push(Action::Refresh(at));
        } else if budget.stale_statuses > 0 {
            all.push(Action::Stall(at, status.clone().into()));
        }
        if budget.recoveries > 0
            && let Some(plan) = view.recovery(at)
        {
            all.push(Action::Recover(at, plan));
        }
    }

    fn may_restore(&self, cluster: &Cluster, at: usize) -> bool {
        let Some(copy) = cluster.backup.as_ref().and_then(|backup| backup.member.as_ref()) else {
            return false;
        };
        if self.beginning == Beginning::Alone && at != 1 {
            return false;
        }
        let processes = cluster.machines.iter().filter_map(|machine| machine.process.as_ref());
        let mut stale = processes.filter_map(|it| it.stale_status.as_ref()?.standing.as_ref());
        let mut peers = cluster.members();
        match self.restores {
            Restores::KnownToAllPeers => {
                peers.all(|peer| copy.is_copy_to(peer))
                    && stale.all(|standing| standing.accuses(copy.voter, &copy.lineage))
            }
            Restores::KnownToOnePeer => {
                peers.any(|peer| peer.voter != copy.voter && copy.is_copy_to(peer))
            }
            Restores::Any => true,
        }
    }

    /// Returns the view of a cluster in which no fault lasts and no node has anything to do.
    fn at_rest<'a>(&'a self, cluster: &'a Cluster) -> Option<View<'a>> {
        let is_healed = cluster.machines.iter().all(|machine| {
            let is_fresh = machine.process.as_ref().is_some_and(|it| it.stale_status.is_none());
            is_fresh && machine.side == 0
        });
        is_healed.then(|| View::new(self, cluster)).filter(|view| view.due_actions().is_empty())
    }
}

impl Model for Scenario {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        let has_rivals = self.beginning == Beginning::Empty
            || self.sides.iter().any(|side| *side != 0)
            || self.budget.recoveries > 1;
        let mut clusters = vec![self.begin(false)];
        if has_rivals {
            clusters.push(self.begin(true));
        }
        clusters
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        let view = View::new(self, cluster);
        actions.extend(view.due_actions());
        for (leader, followers) in &view.leaders {
            if cluster.budget.writes > 0 && cluster.member(*leader).log.is_open {
                let followers = followers.clone();
                actions.push(Action::Commit { leader: *leader, followers, entry: Entry::Write });
            }
        }
        if cluster.machines.iter().any(|machine| machine.side != 0) {
            actions.push(Action::Heal);
        }
        for at in 0..cluster.machines.len() {
            self.add_events(cluster, &view, at, actions);
        }
    }

    fn next_state(&self, cluster: &Cluster, action: Action) -> Option<Cluster> {
        let mut next = cluster.clone();
        next.apply(action);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always(ONE_GROUP_OPENS, |_, cluster| {
                cluster.history.opened.len() <= 1
            }),
            Property::<Self>::always(WRITES_ARE_KEPT, |_, cluster| {
                cluster.kept_writes().includes(cluster.history.owed)
            }),
            Property::<Self>::always(A_GROUP_SURVIVES, |_, cluster| has_survivor(cluster)),
            Property::<Self>::always(NO_COPY_VOTES, |_, cluster| !cluster.history.has_copy_voted),
            Property::<Self>::always(RECOVERY_WARNS, |_, cluster| {
                !cluster.history.has_recovery_hidden_a_loss
            }),
            Property::<Self>::always(NODES_UNITE, |scenario, cluster| {
                scenario.at_rest(cluster).is_none_or(|view| is_united(cluster, &view))
            }),
            Property::<Self>::always(NODES_UNITE_OR_RECOVER, |scenario, cluster| {
                scenario.at_rest(cluster).is_none_or(|view| {
                    let mut machines = 0..cluster.machines.len();
                    is_united(cluster, &view) || machines.any(|at| view.recovery(at).is_some())
                })
            }),
        ];
        properties.retain(|property| self.properties.contains(&property.name));
        properties.push(Property::<Self>::always(NODES_COME_TO_REST, |_, cluster| {
            cluster.machines.iter().all(|machine| machine.names_drawn < MAX_NAMES)
        }));
        properties
    }
}

fn has_survivor(cluster: &Cluster) -> bool {
    let has_ended = |group| {
        cluster.machines.iter().any(|machine| machine.directory.ended.contains(group))
            || cluster.members().any(|member| member.log.losers.contains(group))
    };
    cluster.history.founded.is_empty() || !cluster.history.founded.iter().all(has_ended)
}

fn is_united(cluster: &Cluster, view: &View<'_>) -> bool {
    let [(leader, followers)] = &view.leaders[..] else { return false };
    followers.len() + 1 == cluster.machines.len() && cluster.member(*leader).log.is_open
}
