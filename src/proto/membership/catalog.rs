//! [`Catalog`]: the channels that a node announces, so that its peers can tell a deploy from a misspelt name.
#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "only an `App` has channels"))]

/// The keys of the gossip entries. Channels that do not fit into them are not announced.
const KEYS: [&str; 16] = [
    "ch0", "ch1", "ch2", "ch3", "ch4", "ch5", "ch6", "ch7", "ch8", "ch9", "cha", "chb", "chc",
    "chd", "che", "chf",
];

/// The longest value of an entry that nodes accept.
const MAX_ENTRY_BYTES: usize = 1024;

/// A line for each kind of channel: its pattern, and a tab before each handler's name. The empty name is the load.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Catalog(String);

/// What a client needs of a channel.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChannelPart<'a> {
    Guard,
    Load,
    Handler(&'a str),
}

impl Catalog {
    pub(super) const EMPTY: Self = Self(String::new());

    /// Reads a peer's gossip entries, as far as they have arrived.
    pub(super) fn read<'a>(entry: impl Fn(&str) -> Option<&'a str>) -> Self {
        Self(KEYS.into_iter().map_while(entry).collect())
    }

    pub(crate) fn add<'a>(
        &mut self,
        pattern: &str,
        handlers: impl Iterator<Item = &'a str>,
        has_load: bool,
    ) {
        self.0.push_str(pattern);
        for name in handlers.chain(has_load.then_some("")) {
            self.0.extend(["\t", name]);
        }
        self.0.push('\n');
    }

    /// Returns the patterns of the channels that have `part`.
    pub(crate) fn patterns_with(&self, part: ChannelPart<'_>) -> impl Iterator<Item = &str> {
        self.0.split_inclusive('\n').filter_map(move |line| {
            let mut words = line.strip_suffix('\n')?.split('\t');
            let pattern = words.next()?;
            let has_part = match part {
                ChannelPart::Guard => true,
                ChannelPart::Load => words.any(str::is_empty),
                ChannelPart::Handler(name) => !name.is_empty() && words.any(|word| word == name),
            };
            has_part.then_some(pattern)
        })
    }

    /// Returns the keys and values of the gossip entries.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&'static str, String)> {
        let mut rest = self.0.as_str();
        KEYS.into_iter().map_while(move |key| {
            let longest = rest.len().min(MAX_ENTRY_BYTES);
            let (value, later) = (1..=longest).rev().find_map(|end| rest.split_at_checked(end))?;
            rest = later;
            Some((key, value.to_owned()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_long_catalog_fits_into_gossip_and_is_read_up_to_its_last_whole_line() {
        let mut catalog = Catalog::default();
        for number in 0..2_000 {
            catalog.add(&format!("/\u{20ac}\u{20ac}/{number}"), ["say"].into_iter(), number == 7);
        }
        let entries: BTreeMap<_, _> = catalog.entries().collect();
        assert!(entries.values().all(|value| value.len() <= MAX_ENTRY_BYTES));

        let read = Catalog::read(|key| entries.get(key).map(String::as_str));

        let count = |part| read.patterns_with(part).count();
        assert!(count(ChannelPart::Guard) > 1_000);
        assert_eq!(count(ChannelPart::Handler("say")), count(ChannelPart::Guard));
        assert_eq!([ChannelPart::Load, ChannelPart::Handler("")].map(count), [1, 0]);
    }
}
