//! [`Outlook`]: what callers, health checks and operators learn about a node's tables.

use std::{
    collections::BTreeSet,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use tracing::info;

use super::{
    NO_COUNT, Tables,
    files::{DAMAGED, SET_ASIDE},
    member::Member,
};
use crate::{
    base::clock,
    hub::TABLE_WARNINGS,
    id::NodeId,
    proto::{
        Impediment,
        tables::{
            Attendance, Recovery, Standing, Status, Survey, VoterId, majority_of, plan_recovery,
            wanted_voters,
        },
    },
    report::{RecoveryReport, TableMemberReport, TablesReport},
};

const NO_MAJORITY: &str = TABLE_WARNINGS[0];
const NO_SPARE: &str = TABLE_WARNINGS[1];
const SET_ASIDE_WARNING: &str = TABLE_WARNINGS[2];
const TABLES: &str = TABLE_WARNINGS[3];

/// How long a condition lasts before it is a warning. An election or a restart takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// How often the warnings are worked out. That may look at each table.
const WARNINGS_EVERY: Duration = Duration::from_secs(1);

/// Transactions wait while more bytes of events wait for the relay.
const MAX_OUTBOX_BYTES: usize = 64 << 20;

/// A node warns if the answers that it keeps cover less than this.
const ANSWERS_SHOULD_COVER: Duration = Duration::from_hours(1);

pub(super) const STARTING: &str = "this node is opening its tables, or looking for the other nodes";

pub(super) const OUTWEIGHED: &str = "another node has different tables, which would replace these, but lacks their \
    majority: start its voters, or run `exosphere recover`, which first says which tables would stay";

#[derive(Default)]
pub(super) struct Outlook {
    /// True once the node has been ready. Only a failure of its disk undoes that.
    is_ready: bool,
    stuck_since: Option<Instant>,
    without_spare_since: Option<Instant>,
    warned_at: Option<Instant>,
    /// The files that wait for an operator.
    kept_files: Vec<String>,
    /// The leader and the number of voters that were logged last.
    logged: Option<(NodeId, usize)>,
}

/// Why no transaction can begin, with the kind of its warning.
type Obstacle = (&'static str, String);

impl Outlook {
    /// Updates the node's readiness and its warnings. Returns why no transaction can begin.
    pub(super) fn update(
        &mut self,
        tables: &Tables,
        member: Option<&Member>,
        survey: &Survey<'_>,
        has_surveyed: bool,
    ) -> Option<Arc<str>> {
        let now = clock::now();
        if !self.is_ready && has_surveyed {
            self.is_ready = is_ready(member, survey);
            tables.hub().set_impediment(Impediment::NoTables, !self.is_ready);
        }
        let obstacle = match member {
            _ if !has_surveyed => Some((TABLES, STARTING.to_owned())),
            Some(member) => obstacle_of_member(tables, member, survey),
            None => Some(obstacle_to_founding(tables, survey)),
        };
        let is_used = member.is_some() || survey.own.wants_group;
        let is_stuck = lasts(&mut self.stuck_since, obstacle.is_some() && is_used, now);
        if self.warned_at.is_none_or(|at| now >= at + WARNINGS_EVERY) {
            self.warned_at = Some(now);
            let mut warnings = Vec::from_iter(obstacle.clone().filter(|_| is_stuck));
            warnings.extend(self.warning_of_files(tables));
            if let Some(member) = member.filter(|_| obstacle.is_none()) {
                let no_spare = no_spare(member);
                let is_lasting = lasts(&mut self.without_spare_since, no_spare.is_some(), now);
                warnings.extend(no_spare.filter(|_| is_lasting));
                warnings.extend(warnings_of_contents(tables, member));
                self.log_leader(member, survey);
            }
            tables.hub().set_table_warnings(warnings);
        }
        obstacle.map(|(_, why)| why.into())
    }

    /// Returns whether no transaction could begin for longer than an election or a restart takes.
    pub(super) fn is_stuck(&self) -> bool {
        self.stuck_since.is_some_and(|since| clock::now() >= since + WARN_AFTER)
    }

    /// Makes the node unready, because its disk has failed. Returns why no transaction can begin.
    pub(super) fn handle_failure(&mut self, tables: &Tables, error: &io::Error) -> Arc<str> {
        let why = format!(
            "this node cannot store its tables, so it neither votes nor runs transactions: {error}. Make room on \
             its disk, or repair that. The node tries again by itself"
        );
        self.is_ready = false;
        self.warned_at = Some(clock::now() + 2 * WARNINGS_EVERY); // A next failure must not look like an end.
        tables.hub().set_impediment(Impediment::NoTables, true);
        tables.hub().set_table_warnings(vec![(TABLES, why.clone())]);
        why.into()
    }

    /// Notes which files the directory has.
    pub(super) fn set_files(&mut self, mut names: Vec<String>) {
        names.retain(|name| name.starts_with(SET_ASIDE) || name.ends_with(DAMAGED));
        self.kept_files = names;
    }

    pub(super) fn has_kept_files(&self) -> bool {
        !self.kept_files.is_empty()
    }

    fn warning_of_files(&self, tables: &Tables) -> Option<Obstacle> {
        let name = self.kept_files.iter().max()?;
        let path = tables.shared.around.disk.as_ref()?.path_of(name);
        let path = path.display();
        let why = if name.ends_with(DAMAGED) {
            format!(
                "{path} is a damaged file of the tables: look at the disk, and then delete that file"
            )
        } else {
            format!(
                "this node had tables whose commits the cluster may lack, and has saved them in {path}: enter what \
                 is missing again, and then delete that file. `exosphere restore` would replace all tables by it"
            )
        };
        Some((SET_ASIDE_WARNING, why))
    }

    fn log_leader(&mut self, member: &Member, survey: &Survey<'_>) {
        let latest = leader_in(member, survey).map(|(node, leader)| (node, leader.voters.len()));
        if let Some((leader, voters)) = latest.filter(|_| latest != self.logged) {
            info!(leader = %leader.short(), voters, "the tables have a leader");
            self.logged = latest;
        }
    }
}

/// Notes whether a condition holds, and returns whether it has done so for [`WARN_AFTER`].
fn lasts(since: &mut Option<Instant>, holds: bool, now: Instant) -> bool {
    *since = holds.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now >= since + WARN_AFTER)
}

/// Returns whether a deploy may go on to the next node. If no node has a majority, all are ready.
fn is_ready(member: Option<&Member>, survey: &Survey<'_>) -> bool {
    let Some((_, leader)) = survey.standings().find(|(_, standing)| standing.leads) else {
        return true;
    };
    let Some(member) =
        member.filter(|_| survey.own.standing.as_ref().is_some_and(Standing::is_start_logged))
    else {
        return false;
    };
    let mut members = member.members();
    // What is only a matter of seconds counts as having happened.
    for (id, candidate) in &mut members {
        if *id == member.voter {
            candidate.attendance = Attendance::Current;
        } else if candidate.attendance == Attendance::Away {
            candidate.attendance = Attendance::Gone;
        }
    }
    let voters = member.voters();
    let is_changing = member.metrics(|it| it.membership_config.get_joint_config().len() > 1);
    let awaits_vote = wanted_voters(&voters, leader.voter, &members).contains(&member.voter);
    !is_changing && (voters.contains(&member.voter) || !awaits_vote)
}

fn leader_in<'a>(member: &Member, survey: &Survey<'a>) -> Option<(NodeId, &'a Standing)> {
    survey.standings().find(|(_, standing)| standing.group == member.group && standing.leads)
}

fn obstacle_of_member(tables: &Tables, member: &Member, survey: &Survey<'_>) -> Option<Obstacle> {
    let (is_open, outbox_bytes) = member.copy.read(|it| (it.facts().is_open, it.outbox_bytes()));
    let is_empty = survey.own.standing.as_ref().is_some_and(|own| own.commits == 0);
    let why = if leader_in(member, survey).is_none() {
        return Some((NO_MAJORITY, no_majority(tables, member, survey)));
    } else if is_empty && survey.is_outweighed() {
        OUTWEIGHED
    } else if !is_open {
        "this node is catching up with the tables, or they wait for `min_nodes` members"
    } else if outbox_bytes > MAX_OUTBOX_BYTES {
        "too many events of transactions wait until all nodes have them: look at the nodes' other warnings"
    } else {
        return None;
    };
    Some((TABLES, why.to_owned()))
}

fn no_majority(tables: &Tables, member: &Member, survey: &Survey<'_>) -> String {
    let (voters, absent) = (member.needed_voters(), absent_voters(member));
    let present = voters.len() - absent.len();
    if survey.standings().any(|(_, standing)| standing.leads) {
        return "this node belongs to other tables than its peers, and lacks their majority: start those voters, or \
                run `exosphere recover`, which first says which tables would stay. To keep those of its peers, stop \
                this node and move the folder `tables` out of its store"
            .to_owned();
    }
    if present >= majority_of(voters.len()) {
        return "the voters of the tables are electing a leader: if that lasts, look at their disks and at the \
                network between them"
            .to_owned();
    }
    let why = match voters.len() {
        0 => "too few of their voters answer: start the other nodes".to_owned(),
        all => {
            let named = places_of_stores(tables, addresses(member, &absent)).join(", ");
            format!("this node reaches {present} of {all} voters: start {named}")
        }
    };
    format!(
        "tables take no changes, because {why}, or repair the network. If they are gone for good, run \
         `exosphere recover`"
    )
}

/// Names absent voters by their addresses. At one of those, a node with another store may run by now.
fn places_of_stores(tables: &Tables, addresses: Vec<String>) -> Vec<String> {
    let roster = tables.shared.around.roster.borrow().clone();
    let has_status = |id| tables.shared.peers.status_of(id).is_some();
    let others = roster.members().iter().filter(|node| node.this || has_status(node.id));
    let taken = BTreeSet::from_iter(others.map(|node| node.addr.to_string()));
    let name = |at| if taken.contains(&at) { format!("the former store of {at}") } else { at };
    addresses.into_iter().map(name).collect()
}

fn obstacle_to_founding(tables: &Tables, survey: &Survey<'_>) -> Obstacle {
    let silent = tables.shared.silent_peers();
    let why = match (tables.shared.around.founders, silent.first()) {
        _ if !survey.ended().is_empty() => {
            let why = "tables take no changes, because no node that has them answers: start those nodes. If they \
                       are gone for good, run `exosphere recover`, and restore a backup";
            return (NO_MAJORITY, why.to_owned());
        }
        (None, _) => NO_COUNT.to_owned(),
        (_, Some(peer)) => format!(
            "tables begin once all nodes answer about them, and the one at {} does not: upgrade it if it runs \
             0.2.2, or build it with the feature `tables`",
            peer.addr
        ),
        (Some(founders), None) => format!(
            "tables begin once a majority of the cluster and at least {founders} nodes have met: start further nodes"
        ),
    };
    (TABLES, why)
}

fn no_spare(member: &Member) -> Option<Obstacle> {
    let (voters, absent) = (member.needed_voters(), absent_voters(member));
    let present = &voters - &absent;
    if voters.len() == 1 || present.len() > majority_of(voters.len()) {
        return None;
    }
    let advice = match &addresses(member, &absent)[..] {
        [] => "add a third node".to_owned(),
        absent => format!("start {} again, or add a new node", absent.join(" or ")),
    };
    let named = addresses(member, &present).join(" or ");
    Some((NO_SPARE, format!("tables stop if the node at {named} fails: {advice}")))
}

fn warnings_of_contents(tables: &Tables, member: &Member) -> impl Iterator<Item = Obstacle> {
    let near = tables.limits().nearly_reached(&member.copy.rows());
    let near = near.map(|limit| format!("writes are refused at a limit that is near: {limit}"));
    let (answers, jump) = member.copy.read(|it| (it.crowded_answers(), it.sparing_jump()));
    let answers = answers.filter(|age| *age < ANSWERS_SHOULD_COVER).map(|age| {
        format!(
            "the answers that tables keep for retries cover only {} minutes, so a later retry with the same key \
             runs again: make answers smaller",
            age.as_secs() / 60
        )
    });
    let jump = jump.map(|jump| {
        format!(
            "the clock is {} hours past the time at which the tables last ran, and no other voter confirms it. \
             Entries that fell due in between stay for a day: if the clock is wrong, set it",
            jump.as_secs() / 3_600
        )
    });
    near.or(answers).map(|why| (TABLES, why)).into_iter().chain(jump.map(|why| ("clock", why)))
}

/// Returns what a node must say if the tables stop with its shutdown, while other members run.
pub(super) fn of_departure(member: &Member) -> Option<String> {
    let (voters, absent) = (member.needed_voters(), absent_voters(member));
    let staying = (&voters - &absent).into_iter().filter(|voter| *voter != member.voter).count();
    let has_peers = member.contacts.present().values().any(|(_, status)| !status.is_leaving);
    (has_peers && staying < majority_of(voters.len())).then(|| {
        format!(
            "shutdown: tables stop without this node, because only {staying} of {} voters stay: start a voter again. \
             To shrink a cluster below three, dismiss each node while a majority runs",
            voters.len()
        )
    })
}

fn absent_voters(member: &Member) -> BTreeSet<VoterId> {
    let present = member.contacts.present();
    member.needed_voters().into_iter().filter(|voter| !present.contains_key(voter)).collect()
}

/// Returns where these members last ran.
fn addresses(member: &Member, voters: &BTreeSet<VoterId>) -> Vec<String> {
    member.copy.read(|machine| {
        let starts = voters.iter().filter_map(|voter| machine.facts().starts.get(voter));
        starts.map(|start| start.address.to_string()).collect()
    })
}

impl Tables {
    /// Returns how the tables are, unless this node belongs to no group.
    pub(crate) fn report(&self) -> Option<TablesReport> {
        let current = self.current.get();
        let member = current.member?;
        let (own, present) = (member.standing(), member.contacts.present());
        let standings = || present.values().filter_map(|(_, status)| status.standing.as_ref());
        let furthest = standings().map(|standing| standing.applied).max().unwrap_or(0);
        let members = member.members().into_iter().filter_map(|(voter, candidate)| {
            let start = own.starts.get(&voter)?;
            let standing = standings().find(|standing| standing.voter == voter);
            let node = present
                .get(&voter)
                .map_or_else(|| NodeId::from_bits(start.node), |(node, _)| *node);
            Some(TableMemberReport {
                node: node.to_string(),
                address: start.address.to_string(),
                is_voter: own.voters.contains(&voter),
                is_leader: standing.is_some_and(|standing| standing.leads),
                has_store: candidate.has_disk,
                lag: standing.map(|standing| furthest - standing.applied),
            })
        });
        let mut members = Vec::from_iter(members);
        members.sort_by(|one, other| one.address.cmp(&other.address));
        let rows = member.copy.rows();
        Some(TablesReport {
            obstacle: current.obstacle.map(|why| why.to_string()),
            generation: member.group.generation,
            commits: own.commits,
            tables: rows.listed_tables().count(),
            keys: rows.listed_tables().map(|(_, table)| table.len()).sum(),
            bytes: rows.bytes(),
            members,
        })
    }

    /// Returns the node that a recovery would begin on, and what it would mean. `None` if none is needed.
    pub(crate) fn plan_recovery(&self) -> Option<(NodeId, RecoveryReport)> {
        let (own, statuses) = (self.shared.status.get()?, self.shared.peers.statuses());
        let peers = statuses.iter().map(|(node, status)| (*node, &**status)).collect();
        let survey = Survey { node: self.hub().id(), own: &own, peers, is_complete: false };
        let Recovery { source, lost, may_lose_writes, rival_commits, .. } = plan_recovery(&survey)?;
        let status: Arc<Status> =
            self.shared.peers.status_of(source).unwrap_or_else(|| own.clone());
        let standing = status.standing.clone().unwrap_or_default();
        let roster = self.shared.around.roster.borrow().clone();
        let lost = lost.iter().filter_map(|voter| standing.starts.get(voter)).map(|it| it.address);
        let is_running = |address| roster.members().iter().any(|member| member.addr == address);
        let report = RecoveryReport {
            source: roster.get(source).map(|node| node.addr.to_string()).unwrap_or_default(),
            commits: standing.commits,
            must_stay_off: lost.filter(|&it| !is_running(it)).map(|it| it.to_string()).collect(),
            may_lose_writes,
            rival_commits,
        };
        Some((source, report))
    }
}
