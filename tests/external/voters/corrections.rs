//! Corrections of `next_step` and `plan_recovery` that the models call for. Each changes nothing once the rule itself has it.
//!
//! The models also assume two checks in `Machine::apply`, which [`Guards`](crate::cluster::Guards) names.

use std::collections::BTreeSet;

use exosphere::proto::tables::{
    self, Group, Lineage, Recovery, Standing, Step, Survey, majority_of,
};

use crate::cluster::is_recovered_from;

/// Returns the step of the real rule, with the corrections.
pub(crate) fn next_step(survey: &Survey<'_>, lineage: &Lineage) -> Step {
    let step = tables::next_step(survey, lineage);
    let Some(own) = &survey.own.standing else { return step };
    let weight = |standing: &Standing| (standing.commits, standing.is_open);
    let standings = || survey.standings().map(|(_, standing)| standing);
    match step {
        // The judge loses a tie, because the rival may have opened since its status.
        Step::Judge { winner, loser } if winner == own.group.id => {
            let is_tie = standings().any(|it| it.group.id == loser && weight(it) == weight(own));
            if is_tie { Step::Judge { winner: loser, loser: winner } } else { step }
        }
        // A copy may have had other commits than its original, however many each has.
        Step::Join { group, .. } => Step::Join { group, sets_aside: own.commits > 0 },
        // A recovery of a rival has none of this group's commits. A member that has just joined has none yet.
        Step::Leave { inherited_commits } => {
            let best = standings().max_by_key(|it| (it.group.generation, weight(it), it.group.id));
            let heir = best.filter(|best| is_recovered_from(best.group.id, own.group.id));
            let held = heir.map_or(0, |heir| heir.commits);
            Step::Leave { inherited_commits: inherited_commits.min(held) }
        }
        _ => step,
    }
}

/// Plans a recovery whenever the group that judges has no majority. No verdict can come then, even if a rival works.
pub(crate) fn plan_recovery(survey: &Survey<'_>) -> Option<Recovery> {
    let standings = || survey.standings().map(|(_, standing)| standing);
    let best =
        standings().max_by_key(|it| (it.group.generation, it.commits, it.is_open, it.group.id));
    let Some(best) = best.filter(|best| standings().any(|other| other.group != best.group)) else {
        return tables::plan_recovery(survey);
    };
    let members = |group: Group| survey.standings().filter(move |(_, it)| it.group == group);
    let absent = |of: &Standing| -> BTreeSet<_> {
        &of.voters - &members(of.group).map(|(_, member)| member.voter).collect()
    };
    let rivals = standings().filter(|it| it.group.generation == best.group.generation);
    let judging = rivals.min_by_key(|rival| rival.group.id)?.group;
    let (_, judge) = members(judging).max_by_key(|(_, member)| member.last_entry)?;
    if members(judging).any(|(_, member)| member.leads)
        || judge.voters.len() - absent(judge).len() >= majority_of(judge.voters.len())
    {
        return None;
    }
    let (source, longest) = members(best.group).max_by_key(|(_, member)| member.last_entry)?;
    let lost = absent(longest);
    let may_lose_writes =
        lost.len() >= majority_of(longest.voters.len()) || longest.voters.is_empty();
    Some(Recovery { source, generation: best.group.generation + 1, lost, may_lose_writes })
}
