//! What a leader does by itself: it admits learners, changes the voters, opens the group, and lets time pass.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::{ChangeMembers, EmptyNode, Precondition};
use tokio::time::{sleep, timeout};

use super::{member::Member, sessions::log};
use crate::{
    base::clock,
    proto::tables::{Action, Attendance, Candidate, LoggedStart, VoterId, wanted_voters},
};

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// After how long the leader stops waiting for a change of members, and looks again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a new group waits for the nodes that are slow to enter it, before it takes transactions.
const OPENS_WITHIN: Duration = Duration::from_secs(5);

/// A shorter log is not worth a snapshot.
const MIN_LOG_BYTES: usize = 4 << 20;

/// How often a snapshot is taken anyway, so that removed values leave the disk.
const SNAPSHOT_EVERY: Duration = Duration::from_hours(24);

/// Changes the members whenever this one leads. All members watch the others, so a new leader knows who has drained.
pub(super) async fn look_after_members(member: Arc<Member>) {
    let began = clock::now();
    loop {
        sleep(LOOK_EVERY).await;
        let members = member.members();
        if member.leads() {
            // After an error, another member leads, or the next look shows what is left to do.
            let _ = timeout(CHANGE_TIMEOUT, take_step(&member, &members, began)).await;
        }
    }
}

/// Makes the most urgent change, if one is due.
async fn take_step(
    member: &Member,
    members: &BTreeMap<VoterId, Candidate>,
    began: Instant,
) -> io::Result<()> {
    let present = member.contacts.present();
    let newcomers = present.keys().filter(|id| !members.contains_key(id));
    let newcomers = BTreeMap::from_iter(newcomers.map(|&id| (id, EmptyNode {})));
    if !newcomers.is_empty() {
        return change(member, ChangeMembers::AddNodes(newcomers)).await;
    }
    for action in due_facts(member, members) {
        log(member, action).await?;
    }
    let voters = member.voters();
    let wanted = wanted_voters(&voters, member.voter, members);
    let must_go = members.get(&member.voter).is_some_and(|own| own.is_leaving);
    if (must_go || !wanted.contains(&member.voter))
        && let Some(successor) = successor(&(&voters & &wanted), members)
    {
        return member.raft.trigger().transfer_leader(successor).await.map_err(io::Error::other);
    }
    let is_joint = member.metrics(|it| it.membership_config.get_joint_config().len() > 1);
    if is_joint || wanted != voters {
        let next = if is_joint { voters } else { wanted };
        return change(member, ChangeMembers::ReplaceAllVoters(next)).await;
    }
    let gone =
        members.iter().filter(|(id, it)| it.attendance == Attendance::Gone && !voters.contains(id));
    let gone = BTreeSet::from_iter(gone.map(|(id, _)| *id));
    if !gone.is_empty() {
        return change(member, ChangeMembers::RemoveNodes(gone)).await;
    }
    if may_open(member, members, began) {
        log(member, Action::Open(member.group.id)).await?;
    }
    Ok(())
}

/// Returns a voter that can take the lead.
pub(super) fn successor(
    voters: &BTreeSet<VoterId>,
    members: &BTreeMap<VoterId, Candidate>,
) -> Option<VoterId> {
    let is_fit = |it: &Candidate| it.attendance == Attendance::Current && !it.is_leaving;
    voters.iter().copied().find(|id| members.get(id).is_some_and(is_fit))
}

async fn change(member: &Member, change: ChangeMembers<VoterId, EmptyNode>) -> io::Result<()> {
    let last_membership_log_id = member.metrics(|metrics| *metrics.membership_config.log_id());
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id };
    let keeps_as_learners = true;
    let changed = member.raft.change_membership_if(change, keeps_as_learners, [unchanged]).await;
    changed.map(drop).map_err(io::Error::other)
}

/// Returns the starts that the log lacks, and the removals of those whose members have left.
fn due_facts(member: &Member, members: &BTreeMap<VoterId, Candidate>) -> Vec<Action> {
    let logged = member.copy.read(|machine| machine.facts().starts.clone());
    let roster = member.contacts.shared.around.roster.borrow().clone();
    let started = member.contacts.present().into_iter().filter_map(|(voter, (node, status))| {
        let standing = status.standing.as_ref()?;
        let last = logged.get(&voter);
        // The new start replaces the last one, which is the proof against a copy. So the member must have seen that.
        let is_due = standing.starts.get(&voter) == last
            && last.is_none_or(|last| last.start.count < standing.start.count);
        let address = roster.get(node).filter(|_| is_due)?.addr;
        let (start, has_disk) = (standing.start, status.has_disk);
        Some(Action::Started(voter, LoggedStart { start, node: node.to_bits(), address, has_disk }))
    });
    let former = logged.keys().filter(|voter| !members.contains_key(voter));
    started.chain(former.copied().map(Action::Forgotten)).collect()
}

/// Returns whether a new group has its members. Of two groups that were founded at once, only one can get enough.
fn may_open(member: &Member, members: &BTreeMap<VoterId, Candidate>, began: Instant) -> bool {
    let shared = &member.contacts.shared;
    let needed = if member.group.generation == 0 { shared.around.founders.unwrap_or(1) } else { 1 };
    let current = members.values().filter(|it| it.attendance == Attendance::Current).count();
    let has_all = current > shared.peers.statuses().len();
    !member.copy.read(|machine| machine.facts().is_open)
        && current >= needed
        && (has_all || clock::now() >= began + OPENS_WITHIN)
}

/// Logs the time whenever something is due, and takes this member's snapshots.
pub(super) async fn keep_time(member: Arc<Member>) {
    loop {
        sleep(LOOK_EVERY).await;
        while member.leads() && needs_tick(&member) {
            if !matches!(timeout(CHANGE_TIMEOUT, log(&member, Action::Tick)).await, Ok(Ok(_))) {
                break;
            }
        }
        let (bytes, now) = member.copy.read(|it| (it.rows().bytes(), it.rows().now()));
        let is_long = member.log.unsaved_bytes() > bytes.max(MIN_LOG_BYTES);
        let is_old = now.since(member.machine.saved_at()) >= SNAPSHOT_EVERY;
        if (is_long || is_old) && !member.machine.is_saving() {
            let _ = member.raft.trigger().snapshot().await; // The steward notices a failure.
        }
    }
}

fn needs_tick(member: &Member) -> bool {
    let (reading, relayed) = (member.reading(), member.relayed.safe());
    member.copy.read(|machine| {
        let can_trim = machine.effects_after(0).next().is_some_and(|(mark, _)| *mark <= relayed);
        can_trim || machine.has_due(reading) || machine.is_time_stale(reading)
    })
}
