//! [`Member`]: a node's part in one group, from when it opens or enters that until it leaves, fails or ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use openraft::{Config, RaftMetrics, SnapshotPolicy, async_runtime::WatchReceiver};
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::Span;

use super::{
    Shared,
    copy::{Image, LocalCopy, StateMachine},
    draft::SharedDraft,
    files::{self, Enrollment, Stored},
    leader,
    log::Log,
    network::{self, Network},
    proposer::{self, Reads},
    relay::{self, Relayed},
    runtime::Scope,
    sessions::{self, Turns},
    wire::{Conduit, Opening, Purpose, Types, place_of},
};
use crate::{
    base::clock,
    hub::{Hub, PeerStream},
    id::NodeId,
    proto::tables::{
        Attendance, Candidate, Group, Lineage, Millis, REPLACED_AFTER, Reading, Standing, Status,
        VoterId, majority_clock, majority_of, wanted_voters,
    },
};

pub(super) type Raft = openraft::Raft<Types, StateMachine>;

/// A leader counts as confirmed for this long after a majority has answered it.
const CONFIRMED_FOR: Duration = Duration::from_millis(1_500);

/// How long a learner runs before it is the second or third voter. A program whose port is taken has ended by then.
const PROBATION: Duration = Duration::from_secs(2);

/// How often a node that leaves looks whether it may go.
const LEFT_CHECK_EVERY: Duration = Duration::from_millis(20);

pub(super) struct Member {
    pub(super) group: Group,
    pub(super) voter: VoterId,
    pub(super) enrollment: Enrollment,
    pub(super) contacts: Arc<Contacts>,
    pub(super) scope: Scope,
    pub(super) raft: Raft,
    pub(super) log: Log,
    pub(super) copy: Arc<LocalCopy>,
    pub(super) machine: StateMachine,
    pub(super) draft: SharedDraft,
    pub(super) reads: Reads,
    pub(super) turns: Turns,
    pub(super) relayed: Relayed,
    commits_at_start: u64,
    last_seen: Mutex<BTreeMap<VoterId, Seen>>,
}

/// When a member was present, and whether it was leaving then.
struct Seen {
    first: Instant,
    last: Instant,
    is_leaving: bool,
}

impl Member {
    /// Stores the enrollment of `stored`, and starts Raft. That talks to nobody before [`activate`](Self::activate).
    pub(super) async fn start(shared: &Arc<Shared>, stored: Stored) -> io::Result<Arc<Self>> {
        let scope = shared.scope.child();
        let member = scope.enter(Box::pin(Self::assemble(shared, stored, scope.clone()))).await;
        let Ok(member) = member else {
            scope.stop().await;
            return member;
        };
        let application = member.hub().tasks();
        scope.spawn(leader::look_after_members(Arc::clone(&member)));
        scope.spawn(leader::keep_time(Arc::clone(&member)));
        scope.spawn_logging(application, Span::current(), proposer::propose(Arc::clone(&member)));
        scope.spawn_logging(application, Span::current(), proposer::read(Arc::clone(&member)));
        scope.spawn_logging(application, Span::current(), relay::run(Arc::clone(&member)));
        Ok(member)
    }

    async fn assemble(shared: &Arc<Shared>, stored: Stored, scope: Scope) -> io::Result<Arc<Self>> {
        let Stored { identity, image, entries, .. } = stored;
        let enrollment = identity.enrollment.clone().expect("a member is enrolled");
        let Enrollment { group, voter, era, .. } = enrollment;
        let disk = shared.around.disk.clone();
        let log = Log::start(identity, entries, disk.as_ref(), &scope).await?;
        if let Some(disk) = &disk {
            disk.run(&scope, move |disk| files::remove_leftovers(disk, Some(era))).await?;
        }
        let copy = LocalCopy::new(image);
        let machine = StateMachine::new(
            Arc::clone(&copy),
            log.clone(),
            disk,
            enrollment.clone(),
            scope.clone(),
        );
        let (lineage, is_active) = (enrollment.lineage.clone(), false.into());
        let contacts =
            Arc::new(Contacts { shared: shared.clone(), group, voter, lineage, is_active });
        let network = Network(Arc::clone(&contacts));
        let raft = Raft::new(voter, config().into(), network, log.clone(), machine.clone()).await;
        Ok(Arc::new(Self {
            group,
            voter,
            enrollment,
            contacts,
            scope,
            raft: raft.map_err(io::Error::other)?,
            log,
            commits_at_start: copy.read(|machine| machine.facts().commits),
            copy,
            machine,
            draft: SharedDraft::default(),
            reads: Reads::default(),
            turns: Turns::default(),
            relayed: Relayed::default(),
            last_seen: Mutex::default(),
        }))
    }

    /// Lets Raft vote and lead. The node has heard its peers, and none has shown its directory to be a copy.
    pub(super) fn activate(self: &Arc<Self>) {
        if self.contacts.is_active.swap(true, Relaxed) {
            return;
        }
        let member = Arc::clone(self);
        self.scope.spawn(async move {
            member.raft.runtime_config().elect(true);
            if member.voters().contains(&member.voter) {
                let asks_first = member.voters().len() > 1;
                let _ = member.raft.trigger().elect(asks_first).await; // The steward notices a failure.
            }
        });
    }

    /// Serves a stream that another member has opened.
    pub(super) fn serve(self: &Arc<Self>, purpose: Purpose, conduit: Conduit) {
        let member = Arc::clone(self);
        self.scope.spawn(async move {
            // The other member sees the end of the stream, and tries again.
            let _ = match purpose {
                Purpose::Session => sessions::serve(&member, conduit).await,
                _ => network::answer(&member.raft, purpose, conduit).await,
            };
        });
    }

    /// Opens a session with the leader, which may be this member.
    pub(super) async fn open_session(self: &Arc<Self>, leader: VoterId) -> io::Result<Conduit> {
        if leader != self.voter {
            return self.contacts.open(leader, Purpose::Session).await;
        }
        let [near, far] = PeerStream::pair().map(Conduit::new);
        self.serve(Purpose::Session, far);
        Ok(near)
    }

    /// Waits until the leader has done what follows from this node's leaving.
    pub(super) async fn until_left(&self) {
        loop {
            let members = self.members();
            let voters = self.voters();
            let is_settled = self.metrics(|metrics| {
                let current = &metrics.membership_config;
                current.get_joint_config().len() == 1
                    && *current == metrics.committed_membership_config
            });
            if let Some(leader) = self.leader()
                && is_settled
                && members.get(&self.voter).is_none_or(|own| own.is_leaving)
                && wanted_voters(&voters, leader, &members) == voters
                && (leader != self.voter || leader::successor(&voters, &members).is_none())
                && (leader != self.voter || self.relayed.is_logged(self))
            {
                return;
            }
            sleep(LEFT_CHECK_EVERY).await;
        }
    }

    pub(super) fn hub(&self) -> &Arc<Hub> {
        &self.contacts.shared.around.hub
    }

    pub(super) fn trusts(&self, peer: NodeId) -> bool {
        let status = self.contacts.shared.peers.status_of(peer);
        status.is_some_and(|status| self.contacts.trusted(&status).is_some())
    }

    pub(super) fn metrics<T>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    /// Returns the member that this one follows, or itself if it leads.
    pub(super) fn leader(&self) -> Option<VoterId> {
        self.metrics(|metrics| metrics.current_leader)
    }

    /// Returns whether this member leads, and a majority has just confirmed that.
    pub(super) fn leads(&self) -> bool {
        let confirmed_at = self.metrics(|it| it.last_quorum_acked.filter(|_| it.state.is_leader()));
        let is_recent = |at| openraft::Instant::elapsed(&at) < CONFIRMED_FOR;
        let is_alone = || self.metrics(|it| it.membership_config.voter_ids().count() == 1);
        confirmed_at.is_some_and(|at| is_recent(at.into_inner()) || is_alone())
    }

    /// Returns the voters. While they change, these are the new ones.
    pub(super) fn voters(&self) -> BTreeSet<VoterId> {
        let latest = self.metrics(|it| it.membership_config.get_joint_config().last().cloned());
        latest.unwrap_or_default()
    }

    /// Returns the voters on which commits depend. While they change, each needs the old and the new majority. So these are
    /// the old ones if too few of those are present.
    pub(super) fn needed_voters(&self) -> BTreeSet<VoterId> {
        let mut sets = self.metrics(|it| it.membership_config.get_joint_config().clone());
        let latest = sets.pop().unwrap_or_default();
        let lacks_majority = |old: &BTreeSet<VoterId>| {
            let present = self.contacts.present();
            old.iter().filter(|id| present.contains_key(id)).count() < majority_of(old.len())
        };
        sets.into_iter().find(lacks_majority).unwrap_or(latest)
    }

    /// Returns whether this member votes, as far as this node knows of commits.
    #[cfg(feature = "control")]
    pub(super) fn has_committed_vote(&self, voter: VoterId) -> bool {
        self.metrics(|it| it.committed_membership_config.voter_ids().any(|id| id == voter))
    }

    /// Returns all voters and learners, and what is known of each.
    pub(super) fn members(&self) -> BTreeMap<VoterId, Candidate> {
        let ids =
            self.metrics(|it| Vec::from_iter(it.membership_config.nodes().map(|(id, _)| *id)));
        let (present, now) = (self.contacts.present(), clock::now());
        let mut last_seen = self.last_seen.lock();
        last_seen.retain(|id, _| ids.contains(id));
        let voters = self.voters();
        let is_fragile = voters.len() < 3 && self.copy.read(|machine| machine.facts().is_open);
        let candidate = |id: VoterId| {
            let seen =
                last_seen.entry(id).or_insert(Seen { first: now, last: now, is_leaving: false });
            let is_on_probation =
                is_fragile && !voters.contains(&id) && now < seen.first + PROBATION;
            let status = present.get(&id).map(|(_, status)| status);
            let attendance = match status.and_then(|status| status.standing.as_ref()) {
                Some(standing) if standing.is_start_logged() && !is_on_probation => {
                    Attendance::Current
                }
                Some(_) => Attendance::Behind,
                None if now < seen.last + REPLACED_AFTER => Attendance::Away,
                None => Attendance::Gone,
            };
            match status {
                Some(status) => (seen.last, seen.is_leaving) = (now, status.is_leaving),
                None => seen.first = now,
            }
            let logged = || self.copy.read(|it| Some(it.facts().starts.get(&id)?.has_disk));
            let has_disk = status.map(|status| status.has_disk).or_else(logged).unwrap_or(true);
            let is_named = present.values().any(|(_, status)| status.dismissed.contains(&id));
            let is_dismissed = is_named && status.is_none();
            (id, Candidate { attendance, is_leaving: seen.is_leaving, has_disk, is_dismissed })
        };
        ids.into_iter().map(candidate).collect()
    }

    /// Returns the absent voter whose latest start was as `node`.
    pub(super) fn absent_voter_at(&self, node: NodeId) -> Option<VoterId> {
        let (voters, present) = (self.needed_voters(), self.contacts.present());
        let mut absent = voters.into_iter().filter(|voter| !present.contains_key(voter));
        self.copy.read(|machine| {
            let starts = &machine.facts().starts;
            absent.find(|voter| starts.get(voter).is_some_and(|start| start.node == node.to_bits()))
        })
    }

    /// Returns the time for a transaction.
    pub(super) fn now(&self) -> Millis {
        let reading = self.reading();
        self.copy.read(|machine| machine.calendar(reading))
    }

    /// Returns what the clocks of a majority have reached, if so many are known.
    pub(super) fn reading(&self) -> Option<Reading> {
        let Shared { around, peers, .. } = &*self.contacts.shared;
        let voters = self.voters();
        let votes = |it: &Standing| it.group == self.group && voters.contains(&it.voter);
        let mut clocks = peers.clocks(|status| status.standing.as_ref().is_some_and(votes));
        clocks.extend(voters.contains(&self.voter).then(&around.calendar));
        let time = majority_clock(clocks, voters.len())?;
        Some(Reading { time, is_alone: voters.len() == 1 })
    }

    pub(super) fn standing(&self) -> Standing {
        let (starts, is_open, commits, restored_at) = self.copy.read(|machine| {
            let facts = machine.facts();
            (facts.starts.clone(), facts.is_open, facts.commits, facts.restored_at)
        });
        Standing {
            group: self.group,
            voter: self.voter,
            start: self.enrollment.lineage.latest(),
            starts,
            voters: self.needed_voters(),
            leads: self.leads(),
            is_open,
            commits,
            commits_at_start: self.commits_at_start,
            restored_at: restored_at.map(|at| at.0),
            applied: self.copy.applied(),
            last_entry: self.log.last().map(place_of),
        }
    }

    /// Returns why Raft has stopped, if it has.
    pub(super) fn failure(&self) -> Option<String> {
        let of_raft =
            || self.metrics(|it| it.running_state.as_ref().err().map(ToString::to_string));
        self.log.failure().or_else(of_raft)
    }

    /// Stops the member. Returns its tables with all entries of its log, because the last ones may have been committed.
    pub(super) async fn stop_and_apply_all(&self) -> Image {
        self.scope.stop().await;
        let mut image = self.copy.image();
        let entries = self.log.after(image.meta.last_log_id.map(|id| id.index));
        let applying = move || {
            for entry in entries {
                image.apply(entry, &mut Vec::new());
            }
            image
        };
        self.contacts.shared.scope.unblock(applying).await
    }
}

fn config() -> Config {
    Config {
        heartbeat_interval: 250,
        election_timeout_min: 750,
        election_timeout_max: 1_250,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // Otherwise a voter whose restore has gone unnoticed never catches up.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 64,
        ..Config::default()
    }
}

/// Finds the nodes of the other members.
pub(super) struct Contacts {
    pub(super) shared: Arc<Shared>,
    group: Group,
    voter: VoterId,
    lineage: Lineage,
    is_active: AtomicBool,
}

impl Contacts {
    pub(super) async fn open(&self, voter: VoterId, purpose: Purpose) -> io::Result<Conduit> {
        let (node, _) = self.present().remove(&voter).ok_or(io::ErrorKind::NotConnected)?;
        self.shared.open(node, &Opening::Member { group: self.group.id, voter, purpose }).await
    }

    /// Returns the members that are present, this one included. Of two with one id, the later start counts.
    pub(super) fn present(&self) -> BTreeMap<VoterId, (NodeId, Arc<Status>)> {
        let mut statuses = self.shared.peers.statuses();
        statuses.sort_by_key(|(_, it)| it.standing.as_ref().map(|standing| standing.start.count));
        let mut present = BTreeMap::from_iter(statuses.into_iter().filter_map(|(node, status)| {
            Some((self.trusted(&status)?.voter, (node, Arc::clone(&status))))
        }));
        let is_own = |status: &Arc<Status>| {
            status.standing.as_ref().is_some_and(|it| it.voter == self.voter)
        };
        if let Some(own) = self.shared.status.get().filter(is_own) {
            present.insert(self.voter, (self.shared.around.hub.id(), own));
        }
        present
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Returns the standing of another member, unless that knows this node's directory to be a copy.
    fn trusted<'a>(&self, status: &'a Status) -> Option<&'a Standing> {
        let other = status.standing.as_ref().filter(|_| self.is_active())?;
        let is_other_member = other.group == self.group && other.voter != self.voter;
        (is_other_member && !other.accuses(self.voter, &self.lineage)).then_some(other)
    }
}
