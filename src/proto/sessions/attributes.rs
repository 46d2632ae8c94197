//! The attributes of a session: small values that the application sets, and that every node knows.
//!
//! Each value has a version number, higher than any that the writing node knew, so it replaces
//! every value that node had seen. Of two concurrent values, all nodes keep the same one.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{id::NodeId, proto::SmallMap};

/// The attributes of a session, by name.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(from = "Vec<Row>", into = "Vec<Row>")]
pub struct Attributes(SmallMap<Arc<str>, Attribute>);

/// The wire format of an attribute: name, version number, writing node and value.
type Row = (Arc<str>, u64, NodeId, Option<Arc<str>>);

/// One attribute, which may have been removed.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct Attribute {
    /// The version number of the value. The highest one wins.
    pub number: u64,
    /// The node that set the value. If two values have the same number, the higher node id wins.
    pub node: NodeId,
    /// The value as JSON, or `None` if the attribute was removed.
    pub value: Option<Arc<str>>,
}

impl Attributes {
    /// How many bytes the names and values of a session may have together.
    pub const MAX_BYTES: usize = 4 << 10;

    /// How many attribute names a session remembers, including removed ones. At the limit, the name that was
    /// removed first is forgotten. If none was removed, the name that was set first is forgotten.
    pub(crate) const MAX_NAMES: usize = 64;

    /// Creates a set with a single attribute.
    pub fn of(name: Arc<str>, attribute: Attribute) -> Self {
        let mut attributes = Self::default();
        attributes.0.insert(name, attribute);
        attributes
    }

    /// Merges what another node knows. Returns whether that changed anything.
    ///
    /// For each name, the attribute with the higher number wins, and the node's id breaks a tie. Beyond `MAX_NAMES`,
    /// removed attributes are forgotten first, and then the oldest ones.
    pub fn merge(&mut self, other: &Self) -> bool {
        let mut is_changed = false;
        for (name, attribute) in other.0.iter() {
            let known = self.0.get(name);
            let is_newer =
                |known: &Attribute| (attribute.number, attribute.node) > (known.number, known.node);
            if known.is_none_or(is_newer) {
                self.0.insert(Arc::clone(name), attribute.clone());
                is_changed = true;
            }
        }
        while self.0.len() > Self::MAX_NAMES {
            let age = |(_, attribute): &(&Arc<str>, &Attribute)| {
                (attribute.value.is_some(), attribute.number, attribute.node)
            };
            let oldest = self.0.iter().min_by_key(age).map(|(name, _)| Arc::clone(name));
            self.0.remove(&oldest.expect("there are many"));
        }
        is_changed
    }

    /// Returns whether both have the same version of some attribute.
    pub(in crate::proto) fn overlaps(&self, other: &Self) -> bool {
        other.0.iter().any(|(name, attribute)| self.0.get(name) == Some(attribute))
    }

    /// Returns whether `other` has a later and different value for `name`.
    pub(in crate::proto) fn is_overridden(&self, name: &str, other: &Self) -> bool {
        let Some(other) = other.0.get(name) else { return false };
        let Some(own) = self.0.get(name) else { return other.value.is_some() };
        other.value != own.value && (other.number, other.node) > (own.number, own.node)
    }

    /// Returns the value of an attribute, as JSON.
    pub fn get(&self, name: &str) -> Option<&Arc<str>> {
        self.0.get(name)?.value.as_ref()
    }

    /// Returns the names and values, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
        self.0.iter().filter_map(|(name, attribute)| Some((name, attribute.value.as_ref()?)))
    }

    /// Returns whether there are no attributes, not even removed ones.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many bytes the names and values would have together if `name` had `value`.
    pub fn bytes_with(&self, name: &str, value: Option<&str>) -> usize {
        let others = self.iter().filter(|(other, _)| &***other != name);
        let others: usize = others.map(|(name, value)| name.len() + value.len()).sum();
        others + value.map_or(0, |value| name.len() + value.len())
    }

    /// Returns the highest version number of any attribute.
    pub(in crate::proto) fn last_number(&self) -> u64 {
        self.0.iter().map(|(_, attribute)| attribute.number).max().unwrap_or_default()
    }

    /// Returns how much memory the contents take, in bytes.
    pub(in crate::proto) fn cost(&self) -> usize {
        let cost = |(name, attribute): (&Arc<str>, &Attribute)| {
            size_of::<Row>() + name.len() + attribute.value.as_ref().map_or(0, |value| value.len())
        };
        self.0.iter().map(cost).sum()
    }
}

impl From<Vec<Row>> for Attributes {
    fn from(rows: Vec<Row>) -> Self {
        let mut attributes = Self::default();
        for (name, number, node, value) in rows {
            attributes.merge(&Self::of(name, Attribute { number, node, value }));
        }
        attributes
    }
}

impl From<Attributes> for Vec<Row> {
    fn from(attributes: Attributes) -> Self {
        let row = |(name, attribute): (&Arc<str>, &Attribute)| {
            (Arc::clone(name), attribute.number, attribute.node, attribute.value.clone())
        };
        attributes.0.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, number: u64, node: u64, value: Option<&str>) -> Attributes {
        let (node, value) = (NodeId::from_bits(node), value.map(Arc::from));
        Attributes::of(name.into(), Attribute { number, node, value })
    }

    #[test]
    fn nodes_keep_the_same_attribute_value_in_any_order_of_arrival() {
        let sets = [
            set("a", 1, 1, Some("1")),
            set("a", 2, 1, Some("2")),
            set("a", 2, 2, Some("3")),
            set("b", 3, 1, Some("4")),
            set("b", 4, 1, None),
        ];
        for first in 0..sets.len() {
            let mut attributes = Attributes::default();
            for at in 0..sets.len() {
                attributes.merge(&sets[(first + at) % sets.len()]);
            }
            assert_eq!(
                (attributes.get("a").map(|value| &**value), attributes.get("b")),
                (Some("3"), None)
            );
            assert!(sets.iter().all(|old| !attributes.merge(old)));
            assert_eq!((attributes.bytes_with("b", Some("12")), attributes.last_number()), (5, 4));
        }
    }

    #[test]
    fn removed_attributes_take_bounded_memory() {
        let mut attributes = set("kept", 0, 1, Some("1"));
        for number in 1..1_000 {
            attributes.merge(&set(&number.to_string(), number, 1, None));
        }
        assert_eq!((attributes.0.len(), attributes.iter().count()), (Attributes::MAX_NAMES, 1));
    }
}
