//! Founding, verdicts, copies and recovery. Each test of the rules is followed by those that weaken a rule or a precondition.

use exosphere::proto::tables::{GroupId, Recovery, Step, Survey, next_step, plan_recovery};

use crate::{
    assert_fails, assert_holds,
    cluster::{Budget, Guards},
    depth,
    scenario::{
        A_GROUP_SURVIVES, Beginning, NO_COPY_VOTES, NODES_UNITE, NODES_UNITE_OR_RECOVER,
        ONE_GROUP_OPENS, RECOVERY_WARNS, Restores, Scenario, WRITES_ARE_KEPT,
    },
};

/// Three empty machines, with a right count. No disk is lost, because an empty disk may count for a second group.
fn founding(budget: Budget) -> Scenario {
    let properties = &[ONE_GROUP_OPENS, WRITES_ARE_KEPT, A_GROUP_SURVIVES, NODES_UNITE];
    Scenario { beginning: Beginning::Empty, ..Scenario::new(budget, properties) }
}

/// A wrong count has given each side an open group.
fn rivals(sides: &'static [usize], budget: Budget) -> Scenario {
    let properties = &[WRITES_ARE_KEPT, A_GROUP_SURVIVES, NODES_UNITE];
    Scenario { sides, founders: 1, ..Scenario::new(budget, properties) }
}

/// One of three voters gets a backup, of itself or of another.
fn restoring(budget: Budget) -> Scenario {
    Scenario::new(Budget { restores: 1, ..budget }, &[WRITES_ARE_KEPT, NO_COPY_VOTES, NODES_UNITE])
}

/// A single voter is cloned, at any time. Both twins can commit.
fn cloning(budget: Budget) -> Scenario {
    let scenario = Scenario {
        sides: &[0, 0],
        beginning: Beginning::Alone,
        founders: 1,
        restores: Restores::Any,
        ..restoring(budget)
    };
    Scenario { properties: &[WRITES_ARE_KEPT, NO_COPY_VOTES, NODES_UNITE_OR_RECOVER], ..scenario }
}

/// An operator recovers at any time that the rule allows, even while the other voters only seem to be gone.
fn recovering(budget: Budget) -> Scenario {
    let properties = &[WRITES_ARE_KEPT, RECOVERY_WARNS, NODES_UNITE_OR_RECOVER];
    Scenario::new(Budget { recoveries: 1, ..budget }, properties)
}

fn writes(writes: u8) -> Budget {
    Budget { writes, ..Budget::default() }
}

fn own_group(survey: &Survey<'_>) -> Option<GroupId> {
    survey.own.standing.as_ref().map(|own| own.group.id)
}

#[test]
fn one_group_opens_with_a_right_count() {
    assert_holds(founding(Budget { partitions: 1, crashes: depth(), ..writes(1) }));
    assert_holds(founding(Budget { stale_statuses: 1, partitions: depth(), ..writes(1) }));
}

#[test]
fn two_groups_open_with_a_wrong_count() {
    let scenario = founding(Budget { partitions: 1, ..writes(0) });
    assert_fails(Scenario { founders: 1, ..scenario }, ONE_GROUP_OPENS);
}

/// An accepted limit: two empty disks are a majority that knows no group.
#[test]
fn two_groups_may_open_if_a_majority_has_empty_disks() {
    let budget = Budget { partitions: 1, empty_disks: 2, ..writes(0) };
    assert_fails(Scenario::new(budget, &[ONE_GROUP_OPENS]), ONE_GROUP_OPENS);
}

#[test]
fn two_groups_open_if_the_judge_wins_a_tie() {
    let mut scenario = founding(Budget { partitions: 1, ..writes(0) });
    scenario.next_step = |survey, lineage| match next_step(survey, lineage) {
        Step::Judge { winner, loser }
            if Some(loser) == own_group(survey) && survey.standings().all(|it| !it.1.is_open) =>
        {
            Step::Judge { winner: loser, loser: winner }
        }
        step => step,
    };
    assert_fails(scenario, ONE_GROUP_OPENS);
}

#[test]
fn two_groups_open_if_a_verdict_and_the_opening_may_cross() {
    for guards in [Guards::AppliesLateVerdicts, Guards::OpensAfterDefeat] {
        let scenario = founding(Budget { partitions: 1, ..writes(0) });
        assert_fails(Scenario { guards, ..scenario }, ONE_GROUP_OPENS);
    }
}

#[test]
fn one_of_two_rivals_survives_and_the_other_sets_its_writes_aside() {
    assert_holds(rivals(&[0, 0, 1], Budget { partitions: depth(), ..writes(2) }));
    assert_holds(rivals(&[0, 1], Budget { stale_statuses: 1, crashes: depth(), ..writes(2) }));
}

#[test]
fn both_rivals_end_if_a_log_takes_contrary_verdicts() {
    let scenario = rivals(&[0, 1], writes(1));
    assert_fails(
        Scenario { guards: Guards::AppliesContraryVerdicts, ..scenario },
        A_GROUP_SURVIVES,
    );
}

#[test]
fn rivals_stay_apart_without_a_judge() {
    let mut scenario = rivals(&[0, 1], writes(0));
    scenario.next_step = |survey, lineage| match next_step(survey, lineage) {
        Step::Judge { .. } => Step::Stay,
        step => step,
    };
    assert_fails(scenario, NODES_UNITE);
}

/// An accepted limit: with three open rivals, two judges can close a circle of verdicts.
#[test]
fn three_rivals_may_all_end_but_keep_their_writes_and_can_recover() {
    let scenario = rivals(&[0, 1, 2], Budget { partitions: 1, ..writes(1) });
    assert_fails(Scenario { properties: &[A_GROUP_SURVIVES], ..scenario }, A_GROUP_SURVIVES);

    let scenario = rivals(&[0, 1, 2], Budget { partitions: depth(), ..writes(1) });
    assert_holds(Scenario { properties: &[WRITES_ARE_KEPT, NODES_UNITE_OR_RECOVER], ..scenario });
}

#[test]
fn a_backup_never_votes_if_its_peers_know_a_later_start() {
    assert_holds(restoring(Budget { crashes: 1 + depth(), partitions: 1, ..writes(1) }));
    assert_holds(restoring(Budget { crashes: 1, stale_statuses: 1 + depth(), ..writes(1) }));
}

#[test]
fn a_backup_votes_if_it_trusts_its_accusers() {
    let scenario = restoring(Budget { crashes: 1, ..writes(0) });
    assert_fails(Scenario { accuses: |_, _, _| false, ..scenario }, NO_COPY_VOTES);
}

/// An accepted limit.
#[test]
fn a_backup_from_the_last_run_may_lose_a_write() {
    let scenario = restoring(Budget { partitions: 1, ..writes(1) });
    assert_fails(Scenario { restores: Restores::Any, ..scenario }, WRITES_ARE_KEPT);
}

/// An accepted limit.
#[test]
fn a_backup_with_an_equally_old_peer_may_lose_a_write() {
    let scenario = restoring(Budget { crashes: 1, partitions: 1, ..writes(2) });
    assert_fails(Scenario { restores: Restores::KnownToOnePeer, ..scenario }, WRITES_ARE_KEPT);
}

#[test]
fn the_twin_that_yields_sets_its_writes_aside() {
    assert_holds(cloning(Budget { crashes: 1 + depth(), partitions: depth(), ..writes(2) }));
}

#[test]
fn a_twin_loses_a_write_if_it_only_compares_counts_of_commits() {
    let mut scenario = cloning(Budget { crashes: 1, ..writes(2) });
    scenario.next_step = |survey, lineage| match (next_step(survey, lineage), &survey.own.standing)
    {
        (Step::Join { group, .. }, Some(own)) => {
            let has_more = survey.standings().any(|(_, other)| own.commits > other.commits);
            Step::Join { group, sets_aside: has_more || own.commits > own.commits_at_start }
        }
        (step, _) => step,
    };
    assert_fails(scenario, WRITES_ARE_KEPT);
}

#[test]
fn a_recovery_keeps_each_write_or_warns() {
    assert_holds(recovering(Budget { partitions: 1, crashes: depth(), ..writes(1) }));
    assert_holds(recovering(Budget { empty_disks: 2, partitions: depth(), ..writes(1) }));
    let budget = Budget { partitions: 1, empty_disks: 1, stale_statuses: depth(), ..writes(1) };
    assert_holds(Scenario { sides: &[0, 0], ..recovering(budget) });
}

#[test]
fn a_recovery_that_never_warns_hides_a_loss() {
    let mut scenario = recovering(Budget { partitions: 1, ..writes(1) });
    scenario.plan_recovery =
        |survey| plan_recovery(survey).map(|plan| Recovery { may_lose_writes: false, ..plan });
    assert_fails(scenario, RECOVERY_WARNS);
}

/// Two voters are cut off from a rival, and one of them loses its disk.
fn recovering_next_to_a_rival() -> Scenario {
    let scenario = recovering(Budget { empty_disks: 1, ..writes(2) });
    let beginning = if depth() == 0 { Beginning::Written } else { Beginning::Settled };
    Scenario { sides: &[0, 0, 1], beginning, founders: 1, ..scenario }
}

#[test]
fn a_rival_sets_its_writes_aside_for_a_recovered_group() {
    assert_holds(recovering_next_to_a_rival());
}

#[test]
fn rivals_stay_apart_if_any_leader_forbids_a_recovery() {
    let mut scenario = recovering_next_to_a_rival();
    scenario.plan_recovery = |survey| {
        plan_recovery(survey).filter(|_| survey.standings().all(|(_, standing)| !standing.leads))
    };
    assert_fails(scenario, NODES_UNITE_OR_RECOVER);
}

#[test]
fn a_write_is_lost_if_a_node_believes_any_count_of_inherited_commits() {
    let heir_loses_its_disk = recovering(Budget { partitions: 1, empty_disks: 1, ..writes(1) });
    for mut scenario in [recovering_next_to_a_rival(), heir_loses_its_disk] {
        scenario.next_step = |survey, lineage| match next_step(survey, lineage) {
            Step::Leave { .. } => {
                let counts = survey.standings().map(|(_, other)| other.group.inherited_commits);
                Step::Leave { inherited_commits: counts.max().unwrap_or(0) }
            }
            step => step,
        };
        assert_fails(scenario, WRITES_ARE_KEPT);
    }
}
