//! The steward: the one task that decides which group its node belongs to, and opens the directory again after a failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use openraft::StoredMembership;
use tokio::{sync::mpsc, time::sleep};
use tracing::{info, warn};

use super::{
    Current, Disk, RecoveryRequest, Shared, Tables,
    copy::Image,
    files::{self, Enrollment, Identity, Record, Stored},
    log::Entries,
    member::Member,
    outlook::Outlook,
    peers, relay, sessions,
    wire::{Membership, SnapshotMeta, log_id_of},
};
use crate::{
    base::clock,
    id::NodeId,
    proto::{
        Impediment,
        tables::{
            Action, Ancestry, Group, GroupId, Lineage, LogPlace, Machine, Status, Step, Survey,
            VoterId, next_step, plan_recovery,
        },
    },
};

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a node waits for the statuses of its peers before it votes. One of them may prove its directory to be a copy.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a node runs before it founds a group. Nodes that start together on one machine have met by then.
const FOUNDS_AFTER: Duration = Duration::from_millis(600);

/// How long a node waits after its disk has failed, before it opens the directory again.
const REOPEN_AFTER: Duration = Duration::from_secs(2);

/// How often the node looks which files wait for an operator.
const LIST_EVERY: Duration = Duration::from_secs(5);

pub(super) fn start(tables: Arc<Tables>, recoveries: mpsc::Receiver<RecoveryRequest>) {
    let shared = Arc::clone(&tables.shared);
    let tasks = shared.around.peer_tasks.clone();
    let mut steward = Steward::new(tables);
    tasks.clone().essential("tables").spawn(shared.around.span.clone(), async move {
        let scope = shared.scope.clone();
        let _cancelled = scopeguard::guard((), |()| scope.cancel());
        tasks.until_cancelled(scope.while_running(Box::pin(steward.run(recoveries)))).await;
        scope.cancel();
        steward.close().await;
        scope.stop().await;
        if let Some(disk) = &shared.around.disk {
            disk.close();
        }
    });
}

struct Steward {
    tables: Arc<Tables>,
    shared: Arc<Shared>,
    member: Option<Arc<Member>>,
    ended: BTreeSet<GroupId>,
    outlook: Outlook,
    /// What the core knows about the member's tables.
    announced: Option<Ancestry>,
    /// Since when the node has known its peers.
    found_at: Option<Instant>,
    /// The tasks that send the status, by peer. Each holds the other end of its `Arc`.
    told: BTreeMap<NodeId, Arc<()>>,
    listed_at: Option<Instant>,
}

impl Steward {
    fn new(tables: Arc<Tables>) -> Self {
        Self {
            shared: Arc::clone(&tables.shared),
            tables,
            member: None,
            ended: BTreeSet::new(),
            outlook: Outlook::default(),
            announced: None,
            found_at: None,
            told: BTreeMap::new(),
            listed_at: None,
        }
    }

    async fn run(&mut self, mut recoveries: mpsc::Receiver<RecoveryRequest>) {
        loop {
            let Err(error) = self.open_and_work(&mut recoveries).await;
            // The node must neither count as present, nor as one that knows no group.
            let ended = BTreeSet::from([GroupId::default()]);
            let known = self.shared.status.get().filter(|status| status.standing.is_some());
            if let Some(known) = known {
                let status = Status { standing: None, ..Status::clone(&known) };
                self.shared
                    .status
                    .set(Some(Status { ended: &status.ended | &ended, ..status }.into()));
            }
            let obstacle = self.outlook.handle_failure(&self.tables, &error);
            self.tables.current.set(Current::without_member(obstacle));
            self.close().await; // This takes as long as the disk hangs.
            sleep(REOPEN_AFTER).await;
        }
    }

    async fn open_and_work(
        &mut self,
        recoveries: &mut mpsc::Receiver<RecoveryRequest>,
    ) -> io::Result<std::convert::Infallible> {
        self.open().await?;
        loop {
            self.look().await?;
            tokio::select! {
                biased;
                Some(request) = recoveries.recv() => drop(request.send(self.recover().await?)),
                () = self.shared.news.notified() => {}
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Reads the directory, and starts its member. One whose files are damaged gets a new id.
    async fn open(&mut self) -> io::Result<()> {
        let Some(mut stored) = self.on_disk(files::load).await? else { return Ok(()) };
        self.ended.extend(&stored.identity.ended);
        if !stored.damaged.is_empty() {
            warn!(files = ?stored.damaged, "files of the tables are damaged: this node takes them from its peers");
            let (damaged, random) = (stored.damaged.clone(), self.shared.scope.roll());
            self.on_disk(move |disk| files::keep_damaged(disk, &damaged, random)).await?;
        }
        let Some(enrollment) = &mut stored.identity.enrollment else {
            return if stored.damaged.is_empty() { Ok(()) } else { self.store_no_group().await };
        };
        if !stored.damaged.is_empty() {
            enrollment.voter = VoterId(self.shared.scope.roll());
            enrollment.lineage = Lineage::default();
        }
        enrollment.lineage.add(self.shared.scope.roll());
        self.start_member(stored).await
    }

    /// Takes the step that is due, and tells the peers and the callers what follows.
    async fn look(&mut self) -> io::Result<()> {
        if let Some(failure) = self.member.as_ref().and_then(|member| member.failure()) {
            return Err(io::Error::other(failure));
        }
        self.announce_tables();
        // A node that got a vote, and was refused then, would cost the others their majority.
        if self.member.is_none() && !(self.shared.around.is_admitted)() {
            return Ok(());
        }
        self.tell_new_peers();
        let (own, statuses) = (self.status(), self.shared.peers.statuses());
        let survey = self.survey(&own, &statuses);
        let no_lineage = Lineage::default();
        let lineage = self.member.as_ref().map_or(&no_lineage, |it| &it.enrollment.lineage);
        let step = next_step(&survey, lineage);
        self.learn_ended(survey.ended());
        match step {
            Step::Found => return self.found(0, None, Machine::default()).await,
            Step::Join { group, sets_aside } => return self.join(group, sets_aside).await,
            Step::Leave { inherited_commits } => return self.leave(inherited_commits).await,
            Step::Judge { winner, loser } => {
                let was_open = own.standing.as_ref().is_some_and(|own| own.is_open);
                self.log(Action::Verdict { winner, loser, was_open });
            }
            Step::Stay => {}
        }
        let has_surveyed = self.has_surveyed();
        if let Some(member) = self.member.as_ref().filter(|_| has_surveyed) {
            member.activate();
        }
        self.list_files().await?;
        let own = Some(Arc::new(own.clone()));
        self.shared.status.try_change(|last| std::mem::replace(last, own.clone()) != own);
        let member = self.member.clone();
        let obstacle = self.outlook.update(&self.tables, member.as_deref(), &survey, has_surveyed);
        let (is_stuck, is_outweighed) = (self.outlook.is_stuck(), survey.is_outweighed());
        self.tables.current.set(Current { member, obstacle, is_stuck, is_outweighed });
        Ok(())
    }

    /// Tells the core which tables this node has. A member that has just joined has none yet.
    fn announce_tables(&mut self) {
        let member = self.member.as_ref().filter(|member| member.copy.applied() > 0);
        let ancestry = member.map(|member| member.copy.read(Machine::ancestry));
        if std::mem::replace(&mut self.announced, ancestry) != ancestry {
            self.tables.hub().with(|core, _| core.set_tables(ancestry));
        }
    }

    fn status(&self) -> Status {
        let standing = self.member.as_ref().map(|member| member.standing());
        let mut dismissed = self.tables.dismissed.lock();
        dismissed.retain(|id| standing.as_ref().is_some_and(|own| own.voters.contains(id)));
        let losers = self.member.iter().flat_map(|it| it.copy.read(|it| it.facts().losers.clone()));
        Status {
            ended: self.ended.iter().copied().chain(losers).collect(),
            wants_group: self.tables.wants_group.load(Relaxed),
            has_disk: self.shared.around.disk.is_some(),
            is_leaving: self.tables.is_leaving.load(Relaxed),
            dismissed: dismissed.clone(),
            standing,
        }
    }

    fn survey<'a>(&mut self, own: &'a Status, peers: &'a [(NodeId, Arc<Status>)]) -> Survey<'a> {
        let around = &self.shared.around;
        let now = clock::now();
        let impediments = around.hub.impediments();
        if !impediments.contains(Impediment::Searching) {
            self.found_at.get_or_insert(now);
        }
        let is_complete = self.found_at.is_some_and(|at| now >= at + FOUNDS_AFTER)
            && !impediments.contains(Impediment::Minority)
            && around.founders.is_some_and(|founders| peers.len() + 1 >= founders)
            && self.shared.silent_peers().is_empty();
        let peers = peers.iter().map(|(node, status)| (*node, &**status)).collect();
        Survey { node: around.hub.id(), own, peers, is_complete }
    }

    fn has_surveyed(&self) -> bool {
        let has_waited = |at| clock::now() >= at + SURVEY_TIMEOUT;
        self.found_at.is_some_and(|at| self.shared.silent_peers().is_empty() || has_waited(at))
    }

    fn tell_new_peers(&mut self) {
        self.told.retain(|_, task| Arc::strong_count(task) > 1);
        let roster = self.shared.around.roster.borrow().clone();
        for peer in roster.members().iter().filter(|it| !it.this).map(|peer| peer.id) {
            self.told.entry(peer).or_insert_with(|| {
                let (task, telling) = (Arc::new(()), peers::tell(Arc::clone(&self.shared), peer));
                let running = Arc::clone(&task);
                self.shared.scope.spawn(async move { (telling.await, drop(running)).0 });
                task
            });
        }
    }

    fn learn_ended(&mut self, ended: BTreeSet<GroupId>) {
        if !ended.is_subset(&self.ended) {
            self.ended.extend(ended);
            if let Some(member) = &self.member {
                member.log.set_ended(self.ended.clone());
            }
        }
    }

    fn log(&self, action: Action) {
        if let Some(member) = self.member.clone() {
            // If this fails, the next look finds the same step.
            member.scope.clone().spawn(async move { _ = sessions::log(&member, action).await });
        }
    }

    /// Begins a group whose only voter is this node. Its first entry is a snapshot, which each learner therefore gets.
    async fn found(
        &mut self,
        generation: u64,
        predecessor: Option<GroupId>,
        mut machine: Machine,
    ) -> io::Result<()> {
        let (id, inherited_commits) = (GroupId(self.shared.scope.roll()), machine.facts().commits);
        let enrollment = self.enroll(Group { id, generation, inherited_commits, predecessor });
        machine.found(&enrollment.group);
        let base = log_id_of(LogPlace { term: 1, leader: enrollment.voter, index: 1 });
        let members = Membership::new_with_defaults(vec![BTreeSet::from([enrollment.voter])], []);
        let last_membership = StoredMembership::new(Some(base), members);
        let image =
            Image { meta: SnapshotMeta { last_log_id: Some(base), last_membership }, machine };
        let (own, saved, random) = (enrollment.clone(), image.clone(), self.shared.scope.roll());
        self.on_disk(move |disk| files::write_snapshot(disk, &own, &saved, random)).await?;
        info!(generation, commits = inherited_commits, "this node founds the tables");
        let identity = Identity { enrollment: Some(enrollment), ended: self.ended.clone() };
        let entries = Entries::of_founder(base);
        self.start_member(Stored { identity, image, entries, damaged: Vec::new() }).await
    }

    async fn join(&mut self, group: Group, sets_aside: bool) -> io::Result<()> {
        if let Some(member) = self.member.take() {
            warn!(
                "this node's tables are a backup or a clone: it takes them from its peers, as a new member"
            );
            let image = member.stop_and_apply_all().await;
            if sets_aside {
                self.set_aside(&member, image).await?;
            }
        }
        let identity = Identity { enrollment: Some(self.enroll(group)), ended: self.ended.clone() };
        self.start_member(Stored { identity, ..Stored::default() }).await
    }

    async fn leave(&mut self, inherited_commits: u64) -> io::Result<()> {
        let member = self.member.take().expect("only a member leaves");
        info!("other tables have replaced those of this node");
        self.ended.insert(member.group.id);
        let image = member.stop_and_apply_all().await;
        if image.machine.facts().commits > inherited_commits {
            self.set_aside(&member, image).await?;
        }
        self.store_no_group().await
    }

    /// Founds the next generation, unless a majority answers. The outer error is one of the disk.
    async fn recover(&mut self) -> io::Result<Result<(), String>> {
        let (own, statuses) = (self.status(), self.shared.peers.statuses());
        let plan = plan_recovery(&self.survey(&own, &statuses));
        let Some(plan) = plan.filter(|plan| plan.source == self.tables.hub().id()) else {
            return Ok(Err("the nodes that answer have just changed: try again".to_owned()));
        };
        let mut machine = Machine::default();
        let ended_before = self.ended.clone();
        let predecessor = self.member.as_ref().map(|member| member.group.id);
        if let Some(member) = self.member.take() {
            self.ended.insert(member.group.id);
            machine = member.stop_and_apply_all().await.machine;
        }
        if plan.may_lose_writes {
            relay::announce_undoing(self.tables.hub(), self.shared.scope.roll());
        }
        self.found(plan.generation, predecessor, machine)
            .await
            .inspect_err(|_| self.ended = ended_before)
            .map(Ok)
    }

    async fn set_aside(&mut self, member: &Member, Image { machine, .. }: Image) -> io::Result<()> {
        let (era, commits) = (member.enrollment.era, machine.facts().commits);
        relay::announce_undoing(self.tables.hub(), era);
        let writing = move |disk: &Disk| files::set_aside(disk, machine.rows(), era, commits);
        if self.on_disk(writing).await?.is_none() {
            warn!(
                commits,
                "tables that have lost to others are dropped, because this node has no store"
            );
        }
        self.listed_at = None;
        Ok(())
    }

    async fn store_no_group(&mut self) -> io::Result<()> {
        let identity = Identity { enrollment: None, ended: self.ended.clone() };
        let random = self.shared.scope.roll();
        self.on_disk(move |disk| {
            files::write_log(disk, &[Record::Identity(identity)], random)?;
            files::remove_leftovers(disk, None)
        })
        .await?;
        self.shared.news.notify_one();
        Ok(())
    }

    fn enroll(&self, group: Group) -> Enrollment {
        let scope = &self.shared.scope;
        let mut lineage = Lineage::default();
        lineage.add(scope.roll());
        Enrollment { group, voter: VoterId(scope.roll()), lineage, era: scope.roll() }
    }

    async fn start_member(&mut self, stored: Stored) -> io::Result<()> {
        self.member = Some(Member::start(&self.shared, stored).await?);
        self.announce_tables();
        self.shared.news.notify_one();
        Ok(())
    }

    async fn list_files(&mut self) -> io::Result<()> {
        let now = clock::now();
        let is_due = |at| now >= at + LIST_EVERY && self.outlook.has_kept_files();
        if self.listed_at.is_none_or(is_due) {
            self.listed_at = Some(now);
            let names = self.on_disk(|disk| disk.files()?.list()).await?;
            self.outlook.set_files(names.unwrap_or_default());
        }
        Ok(())
    }

    /// Returns `None` if the node has no disk.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Option<T>> {
        let Some(disk) = &self.shared.around.disk else { return Ok(None) };
        disk.run(&self.shared.scope, work).await.map(Some)
    }

    async fn close(&mut self) {
        self.tables.current.try_change(|current| current.member.take().is_some());
        if let Some(member) = self.member.take() {
            member.scope.stop().await;
        }
    }
}

impl Shared {
    /// Returns the nodes of the roster whose status is unknown.
    pub(super) fn silent_peers(&self) -> Vec<crate::proto::Member> {
        let roster = self.around.roster.borrow().clone();
        let peers = roster.members().iter().filter(|member| !member.this);
        peers.filter(|peer| self.peers.status_of(peer.id).is_none()).cloned().collect()
    }
}
