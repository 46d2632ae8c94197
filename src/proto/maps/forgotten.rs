//! [`Forgotten`]: what remains of the tombstones that a node has dropped.

use std::collections::BTreeMap;

use crate::{
    id::TopicName,
    proto::wire::{Marker, maps::WriteNumber},
};

/// How many maps have a number of their own. At the limit, the lower half of them share one with all other maps.
const MAX_MAPS: usize = 4_096;

/// For each map, a number that is at least that of each of its forgotten tombstones.
///
/// A new write must exceed that number. So the maps are kept apart, or one clock that was ahead would set all ahead.
#[derive(Debug, Default)]
pub(in crate::proto) struct Forgotten {
    of_maps: BTreeMap<TopicName, WriteNumber>,
    of_all: WriteNumber,
}

impl Forgotten {
    /// Raises the number of the map of `topic`, or with `None`, that of all maps.
    pub(in crate::proto) fn raise(&mut self, topic: Option<&TopicName>, number: WriteNumber) {
        match topic {
            Some(topic) if number > self.of(topic) => {
                self.of_maps.insert(topic.clone(), number);
            }
            Some(_) => {}
            None => self.of_all = self.of_all.max(number),
        }
        if self.of_maps.len() > MAX_MAPS {
            let mut numbers: Vec<_> = self.of_maps.values().copied().collect();
            self.of_all = self.of_all.max(*numbers.select_nth_unstable(MAX_MAPS / 2).1);
            self.of_maps.retain(|_, number| *number > self.of_all);
        }
    }

    /// Returns the markers that carry these numbers in a snapshot.
    pub(in crate::proto) fn markers(&self) -> impl Iterator<Item = Marker> {
        let of_all = (self.of_all > WriteNumber::default()).then_some((None, self.of_all));
        let of_maps = self.of_maps.iter().map(|(topic, number)| (Some(topic.clone()), *number));
        let all = of_all.into_iter().chain(of_maps);
        all.map(|(topic, number)| Marker::ForgottenWrites(topic, number))
    }

    pub(super) fn of(&self, topic: &TopicName) -> WriteNumber {
        self.of_maps.get(topic).map_or(self.of_all, |number| self.of_all.max(*number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_limit_no_number_falls_and_the_highest_stay_apart() {
        let topic = |number| TopicName::parse(&format!("/{number}")).unwrap();
        let last = 3 * MAX_MAPS as u64;
        let mut forgotten = Forgotten::default();
        forgotten.raise(Some(&topic(0)), WriteNumber(u64::MAX));
        for number in 1..=last {
            forgotten.raise(Some(&topic(number)), WriteNumber(number));
        }
        assert!(forgotten.markers().count() <= 1 + MAX_MAPS);
        assert_eq!(forgotten.of(&topic(0)), WriteNumber(u64::MAX));
        assert!((1..=last).all(|number| (number..=last).contains(&forgotten.of(&topic(number)).0)));
    }
}
