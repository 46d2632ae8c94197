//! The licences that a node knows of.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    sync::Arc,
    time::SystemTime,
};

use super::{License, NotInForce, PublicKey, Terms, Validity, grant::DAY};
use crate::proto::licensing::Allowance;

/// The licences that a node knows of: its own, and those that other nodes send. The best one
/// applies to all nodes that trust its vendor. Licences are not added up.
#[derive(Debug)]
pub(crate) struct Licenses {
    cluster: String,
    vendors: Vec<PublicKey>,
    /// How many nodes may be active without a licence.
    unlicensed: NonZeroU32,
    /// The node's own licence, or a better one, which is kept even if the node that sent it is gone.
    best: Option<License>,
    /// How many already active nodes may keep running, even after the licence has ended. This never
    /// decreases while the node runs.
    staying: NonZeroU32,
    /// The tokens that other nodes send, each with its licence if that is valid.
    shown: BTreeMap<Arc<str>, Option<License>>,
}

impl Licenses {
    /// How many days before its end a licence causes a warning.
    const WARNING_DAYS: u32 = 30;

    /// Returns what a node of `cluster` knows when it starts.
    pub(crate) fn new(terms: Terms, cluster: String, now: SystemTime) -> Self {
        let Terms { license, mut vendors, unlicensed, .. } = terms;
        vendors.extend(license.iter().flat_map(|license| &*license.vendors));
        let unlicensed = unlicensed.unwrap_or(NonZeroU32::MIN);
        let best = license;
        let staying = unlicensed;
        let shown = BTreeMap::new();
        let mut licenses = Self { cluster, vendors, unlicensed, best, staying, shown };
        licenses.settle(now);
        licenses
    }

    /// Handles the tokens that other nodes send now. Invalid tokens are ignored, and so are those
    /// of vendors that this node does not trust.
    pub(crate) fn handle_shown(&mut self, tokens: &BTreeSet<Arc<str>>, now: SystemTime) {
        self.shown.retain(|token, _| tokens.contains(token));
        for token in tokens {
            let vendors = &self.vendors;
            let read = || License::verify(&**token, vendors).ok();
            self.shown.entry(Arc::clone(token)).or_insert_with(read);
        }
        self.settle(now);
    }

    /// Returns how many nodes may be active now.
    pub(crate) fn allowance(&self, now: SystemTime) -> Allowance {
        let licensed = self.in_force(now).map_or(NonZeroU32::MIN, License::max_nodes);
        Allowance::new(licensed.max(self.unlicensed), self.staying)
    }

    /// Returns the licence that applies now.
    pub(crate) fn in_force(&self, now: SystemTime) -> Option<&License> {
        self.best.as_ref().filter(|best| best.check(&self.cluster, now).is_ok())
    }

    /// Returns the token to send to other nodes, if it is of any use to them.
    pub(crate) fn token(&self, now: SystemTime) -> Option<Arc<str>> {
        let best = self.best.as_ref().filter(|best| self.has_begun(best, now))?;
        Some(Arc::clone(&best.token))
    }

    /// Returns why the best licence does not apply, if it does not.
    pub(crate) fn not_in_force(&self, now: SystemTime) -> Option<NotInForce> {
        self.best.as_ref()?.check(&self.cluster, now).err()
    }

    /// Returns a warning for the operator, if there is one. Its text changes only when its reason does.
    pub(crate) fn concern(&self, now: SystemTime) -> Option<String> {
        let best = self.best.as_ref()?;
        if let Err(reason) = best.check(&self.cluster, now) {
            return Some(format!(
                "{reason}: running nodes continue, but no further node can start"
            ));
        }
        let customer = &best.grant.customer;
        let end = best.grant.end()?;
        match best.validity(now) {
            Validity::Grace => Some(format!(
                "the licence of {customer} ended on {end}: nodes can start for {} days after that",
                best.grant.grace_days
            )),
            _ if best.validity(now + DAY * Self::WARNING_DAYS) > Validity::Valid => {
                Some(format!("the licence of {customer} ends on {end}: ask for a new one"))
            }
            _ => None,
        }
    }

    /// Chooses the best licence. One that applies now is better than one that does not. Among
    /// those, the one for the most nodes is the best.
    fn settle(&mut self, now: SystemTime) {
        let all = self.best.iter().chain(self.shown.values().flatten());
        let staying = all.clone().filter(|license| self.has_begun(license, now));
        self.staying = staying.map(License::max_nodes).fold(self.staying, NonZeroU32::max);
        let worth = |license: &&License| {
            let end = license.grant.expires.unwrap_or(u64::MAX);
            let token = Arc::clone(&license.token);
            (license.check(&self.cluster, now).is_ok(), license.max_nodes(), end, token)
        };
        self.best = all.max_by_key(worth).cloned();
    }

    /// Returns whether a licence is in force for this cluster, or was in force and has expired.
    fn has_begun(&self, license: &License, now: SystemTime) -> bool {
        matches!(license.check(&self.cluster, now), Ok(()) | Err(NotInForce::Expired { .. }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::Grant, *};
    use crate::license::SigningKey;

    const DAYS: u64 = 24 * 60 * 60;

    fn day(day: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(day * DAYS)
    }

    fn vendor() -> SigningKey {
        SigningKey::from_bytes([7; 32])
    }

    /// Returns a licence for this many nodes, from day 100 on for 100 days, with 14 days of grace.
    fn license(nodes: u32) -> License {
        vendor().issue(&Grant::new("Example Ltd", nodes).unwrap().for_days(day(100), 100)).unwrap()
    }

    fn licenses(license: Option<License>, unlicensed: Option<u32>) -> Licenses {
        let unlicensed = unlicensed.and_then(NonZeroU32::new);
        let vendors = vec![vendor().public_key()];
        let terms = Terms { license, vendors, unlicensed, waits: false };
        Licenses::new(terms, "chat".to_owned(), day(100))
    }

    fn allowed(licenses: &Licenses, at: u64) -> (u32, u32) {
        let allowance = licenses.allowance(day(at));
        (allowance.joining.get(), allowance.staying.get())
    }

    fn show(licenses: &mut Licenses, shown: &[&License], at: u64) {
        let tokens = shown.iter().map(|license| Arc::clone(&license.token)).collect();
        licenses.handle_shown(&tokens, day(at));
    }

    #[test]
    fn an_expired_licence_lets_only_one_node_start_but_keeps_running_nodes() {
        let licenses = licenses(Some(license(4)), None);
        assert_eq!(allowed(&licenses, 100), (4, 4));
        assert_eq!(allowed(&licenses, 215), (4, 4), "half a day of grace is left");
        assert_eq!(allowed(&licenses, 216), (1, 4));
        assert_eq!(allowed(&licenses, 99), (1, 4), "a clock may be set back");
    }

    #[test]
    fn the_best_licence_is_kept_and_passed_on() {
        let mut ours = licenses(Some(license(4)), None);
        show(&mut ours, &[&license(9), &license(7)], 100);
        assert_eq!(allowed(&ours, 100), (9, 9));
        show(&mut ours, &[], 100);
        assert_eq!(allowed(&ours, 100), (9, 9));
        let mut others = licenses(None, Some(2));
        assert_eq!((allowed(&others, 100), others.token(day(100))), ((2, 2), None));
        others.handle_shown(&ours.token(day(100)).into_iter().collect(), day(100));
        assert_eq!(allowed(&others, 100), (9, 9));
        assert_eq!(allowed(&others, 216), (2, 9));
        // A licence that applies is better than one for more nodes that does not.
        let renewed = vendor().issue(&Grant::new("Example Ltd", 3).unwrap()).unwrap();
        show(&mut others, &[&renewed], 216);
        assert_eq!(allowed(&others, 216), (3, 9));
    }

    #[test]
    fn licences_of_other_vendors_and_clusters_are_ignored() {
        let ours = license(4);
        let mut licenses = licenses(Some(ours.clone()), None);
        let grant = Grant::new("Example Ltd", 99).unwrap();
        let forged = SigningKey::from_bytes([8; 32]).issue(&grant).unwrap();
        let elsewhere = Grant { cluster: Some("other".to_owned()), ..grant };
        let elsewhere = vendor().issue(&elsewhere).unwrap();
        show(&mut licenses, &[&forged, &elsewhere], 100);
        let more = BTreeSet::from(["EXO1.x.y".into(), "".into(), "x".repeat(9_999).into()]);
        licenses.handle_shown(&more, day(100));
        assert_eq!(allowed(&licenses, 100), (4, 4));
        assert_eq!(licenses.token(day(100)), Some(ours.token));
    }

    #[test]
    fn a_licence_that_does_not_apply_lets_the_first_node_start_and_says_why() {
        let early = licenses(Some(license(4)), None);
        let reason = early.not_in_force(day(99)).unwrap();
        assert_eq!(reason.to_string(), "the licence of Example Ltd begins on 1970-04-11");
        let grant = Grant { cluster: Some("other".to_owned()), ..Grant::new("a", 4).unwrap() };
        let other = licenses(Some(vendor().issue(&grant).unwrap()), None);
        assert_eq!(allowed(&other, 100), (1, 1));
        assert!(matches!(other.not_in_force(day(100)), Some(NotInForce::OtherCluster { .. })));
        assert_eq!(other.token(day(100)), None);
    }

    #[test]
    fn an_operator_is_warned_from_a_month_before_the_end_on() {
        let licenses = licenses(Some(license(4)), None);
        let concern = |at| licenses.concern(day(at));
        assert_eq!(concern(171), None);
        let ends = "the licence of Example Ltd ends on 1970-07-20: ask for a new one";
        assert_eq!(concern(172).as_deref(), Some(ends));
        assert_eq!(concern(201).as_deref(), Some(ends), "its last day has not ended everywhere");
        assert!(concern(202).unwrap().contains("nodes can start for 14 days"));
        assert!(concern(215).unwrap().contains("nodes can start for 14 days"));
        assert!(concern(216).unwrap().contains("no further node can start"));
    }
}
