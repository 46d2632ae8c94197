//! [`EventFilter`]: which events of tables a node passes on to its readers.
//!
//! A node that returns brings its journal along. That may have events which a later leader has published again, and events
//! of tables that have lost to others or to a recovery. Keys tell the first kind apart only for a while, and the second
//! not at all. So such an event becomes a gap.

use std::{fmt, str::FromStr};

use super::GroupId;

/// The bits of a mark above these name the group that has made it.
pub(super) const MARK_COUNTER_BITS: u32 = 40;

/// Which marks belong to one set of tables.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Ancestry {
    /// The first of the groups that have had the tables.
    pub(crate) origin: GroupId,
    /// The last mark that the current group has taken over.
    pub(super) inherited: u64,
    /// The high bits of the marks that the current group makes.
    pub(super) era: u64,
}

impl Ancestry {
    /// Returns up to which mark the effects of these tables are published, if those up to `mark` of `origin` are.
    pub(crate) fn published_with(self, origin: GroupId, mark: u64) -> u64 {
        if origin != self.origin {
            0
        } else if mark >> MARK_COUNTER_BITS == self.era {
            mark
        } else {
            mark.min(self.inherited)
        }
    }
}

/// The name of one effect. Its text is a part of the key of that effect's message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct EffectId {
    pub(crate) origin: GroupId,
    pub(crate) mark: u64,
    /// Its place among the effects of that mark.
    pub(crate) place: u64,
}

impl fmt::Display for EffectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}.{:x}", self.origin.0, self.mark, self.place)
    }
}

impl FromStr for EffectId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut numbers = text.splitn(3, '.').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || numbers.next().flatten().ok_or(());
        Ok(Self { origin: GroupId(next()?), mark: next()?, place: next()? })
    }
}

/// Knows a node's tables, and how far that node has had their events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventFilter {
    ancestry: Ancestry,
    /// The mark and the place from which events are new.
    next: (u64, u64),
}

impl EventFilter {
    pub(crate) fn new(ancestry: Ancestry) -> Self {
        Self { ancestry, next: (0, 0) }
    }

    /// Notes that the node has all effects up to `mark` of the tables that began with `origin`.
    pub(crate) fn handle_mark(&mut self, origin: GroupId, mark: u64) {
        let published = self.ancestry.published_with(origin, mark);
        self.next = self.next.max((published.saturating_add(1), 0));
    }

    /// Notes that the node has an effect, and therefore all before it.
    pub(crate) fn handle_effect(&mut self, id: EffectId) {
        if self.is_new(id) {
            self.next = (id.mark, id.place.saturating_add(1));
        }
    }

    pub(crate) fn ancestry(&self) -> Ancestry {
        self.ancestry
    }

    /// Returns whether an effect belongs to the node's tables, and follows all that the node has had.
    pub(crate) fn is_new(&self, id: EffectId) -> bool {
        let is_own = self.ancestry.published_with(id.origin, id.mark) == id.mark;
        is_own && (id.mark, id.place) >= self.next
    }

    /// Returns the mark up to which the node has had all effects.
    pub(crate) fn published(&self) -> u64 {
        self.next.0.saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: GroupId = GroupId(7);

    fn effect(era: u64, count: u64, place: u64) -> EffectId {
        EffectId { origin: ORIGIN, mark: era << MARK_COUNTER_BITS | count, place }
    }

    /// Tables of the era 5, which have taken over ten marks of the era 1.
    fn recovered() -> EventFilter {
        EventFilter::new(Ancestry { origin: ORIGIN, inherited: effect(1, 10, 0).mark, era: 5 })
    }

    #[test]
    fn an_effect_is_new_only_once() {
        let mut filter = recovered();
        filter.handle_effect(effect(5, 2, 1));
        let tried = [effect(5, 1, 9), effect(5, 2, 1), effect(5, 2, 2)];
        assert_eq!(tried.map(|id| filter.is_new(id)), [false, false, true]);

        filter.handle_mark(ORIGIN, effect(5, 2, 0).mark);
        assert!(!filter.is_new(effect(5, 2, 2)) && filter.is_new(effect(5, 3, 0)));
    }

    #[test]
    fn lost_commits_and_rivals_are_not_new_and_hold_back_nothing() {
        let mut filter = recovered();
        let stranger = EffectId { origin: GroupId(8), ..effect(5, 9, 0) };
        assert!(filter.is_new(effect(1, 10, 0)));
        for foreign in [effect(1, 11, 0), effect(4, 1, 0), effect(6, 1, 0), stranger] {
            assert!(!filter.is_new(foreign), "{foreign}");
            filter.handle_effect(foreign);
            filter.handle_mark(foreign.origin, foreign.mark);
        }
        assert_eq!(filter.published(), effect(1, 10, 0).mark);
        assert!(filter.is_new(effect(5, 1, 0)));
    }

    #[test]
    fn an_id_is_read_from_its_text() {
        assert_eq!(effect(5, 2, 17).to_string().parse(), Ok(effect(5, 2, 17)));
        for text in ["", "1.2", "1.2.3.4", "1.2.x"] {
            assert_eq!(text.parse::<EffectId>(), Err(()));
        }
    }
}
