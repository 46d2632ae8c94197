//! Which members of a group vote. The leader asks [`wanted_voters`] again and again, and makes one change at a time.

#![expect(clippy::exhaustive_enums, clippy::exhaustive_structs, reason = "every value is valid")]

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::VoterId;

/// How long a voter may be absent before another node takes its vote. A restart takes less.
pub const REPLACED_AFTER: Duration = Duration::from_secs(10);

/// No drain and no absence takes a group below this many voters. After a nightly shutdown, any two of three must suffice.
const KEPT_VOTERS: usize = 3;

/// A voter or a learner, as the leader sees it.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Candidate {
    /// Whether it is there.
    pub attendance: Attendance,
    /// True if it drains, or has drained.
    pub is_leaving: bool,
    /// False if it keeps its tables only in memory.
    pub has_disk: bool,
    /// True if an operator has said that it will not return.
    pub is_dismissed: bool,
}

/// Whether a member is there. The better cases come first.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Attendance {
    /// It has nearly all of the log.
    Current,
    /// It is catching up, or has only just come.
    Behind,
    /// It has been absent for less than [`REPLACED_AFTER`].
    Away,
    /// It has been absent for longer.
    Gone,
}

/// Returns how many of so many voters are a majority.
pub fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns who should vote. `members` has all voters and learners.
pub fn wanted_voters(
    voters: &BTreeSet<VoterId>,
    leader: VoterId,
    members: &BTreeMap<VoterId, Candidate>,
) -> BTreeSet<VoterId> {
    let can_vote = |id: &VoterId, it: &Candidate| {
        voters.contains(id) || it.attendance == Attendance::Current && !it.is_leaving
    };
    let mut ranked = Vec::from_iter(members.iter().filter(|(id, it)| can_vote(id, it)));
    let has_disks = ranked.iter().any(|(_, it)| it.has_disk && !it.is_dismissed);
    ranked.retain(|(_, it)| !it.is_dismissed && it.has_disk == has_disks);

    let stays = |it: &Candidate| !it.is_leaving && it.attendance != Attendance::Gone;
    ranked
        .sort_by_key(|&(id, it)| (!stays(it), !voters.contains(id), it.attendance, *id != leader));
    let staying = ranked.iter().filter(|(_, it)| stays(it)).count();
    let remaining = ranked.iter().filter(|(id, _)| voters.contains(id)).count();
    let count = match staying {
        5.. => 5,
        3 | 4 => 3,
        _ if remaining >= KEPT_VOTERS => KEPT_VOTERS,
        0 => remaining,
        few => few,
    };
    ranked.truncate(count);

    let present = ranked.iter().filter(|(_, it)| it.attendance <= Attendance::Behind).count();
    if present < majority_of(count) {
        return voters.clone();
    }
    ranked.into_iter().map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a member, and the first leads. It begins with `V` for a voter or `L` for a learner. Further letters
    /// say that it is behind, away, gone, leaving, dismissed, or in memory. Returns the places of the wanted voters.
    fn wanted(members: &str) -> Vec<u64> {
        let words = || (0..).map(VoterId).zip(members.split(' '));
        let candidate = |word: &str| Candidate {
            attendance: [
                ('b', Attendance::Behind),
                ('a', Attendance::Away),
                ('g', Attendance::Gone),
            ]
            .into_iter()
            .find_map(|(letter, attendance)| word.contains(letter).then_some(attendance))
            .unwrap_or(Attendance::Current),
            is_leaving: word.contains('l'),
            has_disk: !word.contains('m'),
            is_dismissed: word.contains('d'),
        };
        let voters = words().filter(|(_, word)| word.starts_with('V')).map(|(id, _)| id).collect();
        let members = words().map(|(id, word)| (id, candidate(word))).collect();
        wanted_voters(&voters, VoterId(0), &members).into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn a_group_has_one_two_three_or_five_voters() {
        let counts = ["V", "V L", "V L L", "V L L L", "V L L L L", "V L L L L L", "V V V L Lb"];
        assert_eq!(counts.map(|members| wanted(members).len()), [1, 2, 3, 3, 5, 5, 3]);
    }

    #[test]
    fn a_drain_gives_its_vote_to_a_learner_and_never_takes_three_voters_to_two() {
        assert_eq!(wanted("V Vl"), [0]);
        assert_eq!(wanted("Vl Vl"), [0, 1]);
        assert_eq!(wanted("Vl V V L"), [1, 2, 3]);
        assert_eq!(wanted("V V Vl"), [0, 1, 2]);
        assert_eq!(wanted("V Vl Vlg"), [0, 1, 2]);
        assert_eq!(wanted("V V V V Vl"), [0, 1, 2]);
    }

    #[test]
    fn a_new_node_replaces_a_voter_that_is_gone_or_has_drained() {
        assert_eq!(wanted("V V Va L"), [0, 1, 2]);
        assert_eq!(wanted("V V Vg L"), [0, 1, 3]);
        assert_eq!(wanted("V V Val L"), [0, 1, 3]);
        assert_eq!(wanted("V V Vg Lb"), [0, 1, 2]);
    }

    #[test]
    fn only_a_dismissal_takes_a_group_below_three_voters() {
        assert_eq!(wanted("V V Vg"), [0, 1, 2]);
        assert_eq!(wanted("V V Vgd"), [0, 1]);
    }

    #[test]
    fn a_node_without_a_disk_votes_only_if_no_member_has_one() {
        assert_eq!(wanted("Vm Lm Lm"), [0, 1, 2]);
        assert_eq!(wanted("V V Vg Lm"), [0, 1, 2]);
        assert_eq!(wanted("Vm Vm Vm L"), [3]);
    }
}
