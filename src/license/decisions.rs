//! Which licences operators have installed or removed.
//!
//! A removed licence is still in files, in stores and on nodes that were away. So nodes pass the removal on, and
//! keep it. Installing the licence again outranks the removal.

use std::fmt;

use ring::digest::{SHA256, digest};

use super::License;

/// How many decisions are kept. They fit into one entry of gossip. At the limit, the oldest is forgotten.
const MAX_DECISIONS: usize = 24;

/// The highest valid number of a decision.
const MAX_NUMBER: u64 = 1 << 48;

/// The latest decision about each licence, the oldest first.
///
/// As text, each is `<action><fingerprint>@<number>`, and commas separate them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decisions(Vec<Decision>);

/// Of two decisions about one licence, the greater one counts.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Decision {
    /// One more than the highest number that the deciding node knew.
    number: u64,
    action: OperatorAction,
    /// The first bytes of the token's digest. An id would not do, because vendors may repeat ids.
    fingerprint: u64,
}

/// What an operator has done with a licence.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum OperatorAction {
    Installed,
    Removed,
}

impl Decisions {
    /// Records a decision, which outranks all known ones.
    pub(super) fn decide(&mut self, license: &License, action: OperatorAction) {
        let number = self.0.last().map_or(1, |last| MAX_NUMBER.min(last.number + 1));
        self.add(Decision { number, action, fingerprint: fingerprint(license) });
    }

    /// Adds the decisions in a peer's or a store's text. Invalid ones are ignored.
    pub(super) fn merge(&mut self, text: &str) {
        for decision in text.split(',').filter_map(Decision::read) {
            self.add(decision);
        }
    }

    /// Returns the latest decision about a licence, if there is one.
    pub(crate) fn about(&self, license: &License) -> Option<OperatorAction> {
        if self.0.is_empty() {
            return None;
        }
        let wanted = fingerprint(license);
        self.0.iter().find(|decision| decision.fingerprint == wanted).map(|found| found.action)
    }

    /// Records an operator's decision to install or remove the licence with this fingerprint, unless the same or a
    /// later decision about it is known. Beyond `MAX_DECISIONS`, the oldest decision is forgotten.
    fn add(&mut self, decision: Decision) {
        let is_same = |other: &Decision| other.fingerprint == decision.fingerprint;
        if self.0.iter().any(|other| is_same(other) && *other >= decision) {
            return;
        }
        self.0.retain(|other| !is_same(other));
        self.0.push(decision);
        self.0.sort_unstable();
        if self.0.len() > MAX_DECISIONS {
            self.0.remove(0);
        }
    }
}

impl fmt::Display for Decisions {
    /// Writes each decision as `+` (installed) or `-` (removed), the licence's fingerprint, `@`, and the number that
    /// orders the decisions. Commas separate them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Decision { number, action, fingerprint }) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            let sign = if *action == OperatorAction::Installed { '+' } else { '-' };
            write!(f, "{comma}{sign}{fingerprint:016x}@{number}")?;
        }
        Ok(())
    }
}

impl Decision {
    /// Parses one decision: `+` (installed) or `-` (removed), the licence's fingerprint in hexadecimal, `@`, and the
    /// number that orders the decisions. Returns `None` if the text is invalid.
    fn read(text: &str) -> Option<Self> {
        let (action, rest) = match text.split_at_checked(1)? {
            ("+", rest) => (OperatorAction::Installed, rest),
            ("-", rest) => (OperatorAction::Removed, rest),
            _ => return None,
        };
        let (fingerprint, number) = rest.split_once('@')?;
        let fingerprint = u64::from_str_radix(fingerprint, 16).ok()?;
        let number = number.parse().ok().filter(|number| *number <= MAX_NUMBER)?;
        Some(Self { number, action, fingerprint })
    }
}

fn fingerprint(license: &License) -> u64 {
    let digest = digest(&SHA256, license.token.as_bytes());
    u64::from_be_bytes(*digest.as_ref().first_chunk().expect("a digest has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::license::{Grant, SigningKey};

    fn license() -> License {
        SigningKey::from_bytes([7; 32]).issue(&Grant::new("Example Ltd", 3).unwrap()).unwrap()
    }

    #[test]
    fn the_later_decision_counts_in_whatever_order_a_node_hears_of_them() {
        let license = license();
        let mut decisions = Decisions::default();
        decisions.decide(&license, OperatorAction::Removed);
        let earlier = decisions.to_string();
        decisions.decide(&license, OperatorAction::Installed);
        let later = decisions.to_string();
        for texts in [[&earlier, &later], [&later, &earlier]] {
            let mut peer = Decisions::default();
            for text in texts {
                peer.merge(text);
            }
            assert_eq!(peer.about(&license), Some(OperatorAction::Installed));
        }
    }

    #[test]
    fn any_number_of_decisions_fits_into_gossip() {
        let mut decisions = Decisions::default();
        decisions.merge(&format!("+1@{},\u{e9},-@,-1@{}", MAX_NUMBER - 99, u64::MAX));
        for _ in 0..200 {
            decisions.decide(&license(), OperatorAction::Removed);
        }
        assert!(decisions.to_string().len() <= License::MAX_BYTES);
    }
}
