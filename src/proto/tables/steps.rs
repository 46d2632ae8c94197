//! Which group a node belongs to: the rules for founding, joining and leaving one, and for a recovery.
//!
//! No timeout occurs in them. A node gives its tables up only for a reason that stays true: a later generation, a logged
//! verdict, or a proof that its directory is a copy.

#![expect(clippy::exhaustive_enums, clippy::exhaustive_structs, reason = "a driver handles all")]

use std::{cmp::Reverse, collections::BTreeSet};

use super::{Group, GroupId, Lineage, Standing, Status, VoterId, majority_of};
use crate::id::NodeId;

/// What one node knows of all nodes.
#[derive(Clone, Debug)]
pub struct Survey<'a> {
    /// This node.
    pub node: NodeId,
    /// Its status, as its peers get it.
    pub own: &'a Status,
    /// The peers whose status it has now.
    pub peers: Vec<(NodeId, &'a Status)>,
    /// True if discovery has ended, enough nodes have met, and each of them has sent its status.
    pub is_complete: bool,
}

impl<'a> Survey<'a> {
    /// Returns the groups that any of the nodes knows to have ended.
    pub fn ended(&self) -> BTreeSet<GroupId> {
        self.all().flat_map(|(_, status)| status.ended.iter().copied()).collect()
    }

    /// Returns the nodes that belong to a group which has not ended, this one included.
    pub fn standings(&self) -> impl Iterator<Item = (NodeId, &'a Standing)> {
        let ended = self.ended();
        let all = self.all().filter_map(|(node, status)| Some((node, status.standing.as_ref()?)));
        all.filter(move |(_, standing)| !ended.contains(&standing.group.id))
    }

    /// Returns whether a peer has other tables with commits, which would replace those of this node.
    pub fn is_outweighed(&self) -> bool {
        let Some((own, best)) = self.own.standing.as_ref().zip(self.best()) else { return false };
        best.group != own.group && best.commits > 0
    }

    fn all(&self) -> impl Iterator<Item = (NodeId, &'a Status)> {
        self.peers.iter().copied().chain([(self.node, self.own)])
    }

    /// Returns the most advanced standing. Its group is the likeliest to last.
    fn best(&self) -> Option<&'a Standing> {
        let standings = self.standings().map(|(_, standing)| standing);
        standings.max_by_key(|it| (it.group.generation, it.weight(), it.group.id))
    }
}

/// What a node must do next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Step {
    /// Begin a group with empty tables.
    Found,
    /// Enter a group with empty tables and a new voter id. The tables that the node has go into a file first, if so said.
    Join {
        /// The group, which may be the node's own.
        group: Group,
        /// True if the node may have commits that the group lacks.
        sets_aside: bool,
    },
    /// Log this verdict, as the leader of one of the two groups.
    Judge {
        /// The group that stays.
        winner: GroupId,
        /// The group that ends.
        loser: GroupId,
    },
    /// Note that the node's group has ended, and leave it. Its tables go into a file if they have more commits than this.
    Leave {
        /// How many commits the successor has taken over.
        inherited_commits: u64,
    },
    /// Nothing.
    Stay,
}

/// Returns what a node must do next. `lineage` has the starts of its directory.
pub fn next_step(survey: &Survey<'_>, lineage: &Lineage) -> Step {
    let best = survey.best();
    let Some(own) = &survey.own.standing else {
        return match best {
            Some(best) => Step::Join { group: best.group, sets_aside: false },
            None if may_found(survey) => Step::Found,
            None => Step::Stay,
        };
    };
    let successor = best.filter(|best| best.group.generation > own.group.generation);
    if successor.is_some() || survey.ended().contains(&own.group.id) {
        let heir = successor.filter(|next| next.group.predecessor == Some(own.group.id));
        // A member that has just joined holds none of them yet.
        let inherited = heir.map(|heir| heir.group.inherited_commits.min(heir.commits));
        return Step::Leave { inherited_commits: inherited.unwrap_or(0) };
    }
    if is_copy(survey, own, lineage) {
        // A copy may have had other commits than its original, however many each has.
        return Step::Join { group: own.group, sets_aside: own.commits > 0 };
    }
    judge(survey, own).unwrap_or(Step::Stay)
}

fn may_found(survey: &Survey<'_>) -> bool {
    let is_wanted = survey.all().any(|(_, status)| status.wants_group);
    let staying = survey.all().filter(|(_, status)| !status.is_leaving);
    let founder = staying.min_by_key(|(node, status)| (!status.has_disk, *node));
    let is_founder = founder.is_some_and(|(node, _)| node == survey.node);
    survey.is_complete && survey.ended().is_empty() && is_wanted && is_founder
}

/// Returns whether a member proves this node's directory to be a backup or a clone.
fn is_copy(survey: &Survey<'_>, own: &Standing, lineage: &Lineage) -> bool {
    // Two twins accuse each other if both have worked. So they compare what neither can lose again.
    let rank = |node, it: &Standing| (it.is_start_logged(), it.commits_at_start, Reverse(node));
    let mut members = survey.standings().filter(|(_, other)| other.group == own.group);
    members.any(|(node, other)| {
        if other.voter == own.voter && node != survey.node {
            rank(node, other) > rank(survey.node, own)
        } else {
            other.accuses(own.voter, lineage)
        }
    })
}

/// Decides between two groups of one generation. Only the leader of the one with the lowest id does, and through its log.
/// Commits go on meanwhile, so two judges could each condemn their own side.
fn judge(survey: &Survey<'_>, own: &Standing) -> Option<Step> {
    let rivals = || {
        let others = survey.standings().map(|(_, it)| it).filter(|it| it.group != own.group);
        others.filter(|it| it.group.generation == own.group.generation)
    };
    if !own.leads || rivals().any(|rival| rival.group.id < own.group.id) {
        return None;
    }
    let rival = rivals().max_by_key(|rival| rival.weight())?;
    // The judge loses a tie, because the rival may have opened since its status.
    if own.weight() > rival.weight() {
        return Some(Step::Judge { winner: own.group.id, loser: rival.group.id });
    }
    // Tables that are in use do not end for ones that may never work again. An operator chooses, by a recovery.
    let works = rivals().any(|other| other.group == rival.group && other.leads);
    (works || own.commits == 0)
        .then_some(Step::Judge { winner: rival.group.id, loser: own.group.id })
}

/// How the nodes that are left would go on after the loss of a majority.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Recovery {
    /// The node with the longest log, which founds the next generation.
    pub source: NodeId,
    /// That generation.
    pub generation: u64,
    /// The voters that do not answer.
    pub lost: BTreeSet<VoterId>,
    /// True if those are a majority, so that they alone may have had an answered write.
    pub may_lose_writes: bool,
    /// The most commits that a node has in other tables, which are then set aside.
    pub rival_commits: u64,
}

/// Plans a recovery. Returns `None` if a majority of each group answers, or no group has ever been known. Otherwise a verdict
/// may never come, even if one of them works.
pub fn plan_recovery(survey: &Survey<'_>) -> Option<Recovery> {
    let absent = |of: &Standing| -> BTreeSet<VoterId> {
        let members = survey.standings().filter(|(_, other)| other.group == of.group);
        let present = members.map(|(_, other)| other.voter).collect();
        of.voters.difference(&present).copied().collect()
    };
    let Some(best) = survey.best() else {
        let recovery = Recovery {
            source: survey.node,
            generation: 1,
            lost: BTreeSet::new(),
            may_lose_writes: true,
            rival_commits: 0,
        };
        return (!survey.ended().is_empty()).then_some(recovery);
    };
    let members = |group| survey.standings().filter(move |(_, member)| member.group == group);
    let longest_of = |group| members(group).max_by_key(|(_, member)| member.last_entry);
    let can_work = |group| {
        let has_majority =
            |of: &Standing| of.voters.len() - absent(of).len() >= majority_of(of.voters.len());
        members(group).any(|(_, member)| member.leads)
            || longest_of(group).is_some_and(|(_, longest)| has_majority(longest))
    };
    let latest = || {
        let standings = survey.standings().map(|(_, standing)| standing);
        standings.filter(|standing| standing.group.generation == best.group.generation)
    };
    if latest().all(|standing| can_work(standing.group)) {
        return None;
    }
    let (source, longest) = longest_of(best.group)?;
    let lost = absent(longest);
    let majority = majority_of(longest.voters.len());
    let may_lose_writes = lost.len() >= majority || longest.voters.is_empty();
    let rivals = latest().filter(|standing| standing.group != best.group);
    let rival_commits = rivals.map(|rival| rival.commits).max().unwrap_or(0);
    let generation = best.group.generation + 1;
    Some(Recovery { source, generation, lost, may_lose_writes, rival_commits })
}
