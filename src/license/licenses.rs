//! The licences that a node knows of, and which of them applies when.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    sync::Arc,
    time::SystemTime,
};

use thiserror::Error;

use super::{Grant, InvalidLicense, License, NotInForce, PublicKey, Terms, Validity, grant::DAY};
use crate::{base::day::Day, proto::licensing::Papers};

/// The licences that a node knows of: its own, those that were installed or stored, and those that other nodes send.
///
/// Of those that are in force, the one that was issued last applies, but a valid one comes before one in its
/// days of grace. Licences without a date of issue come after all others. Among them, the one for the most nodes applies. Licences are not added up.
#[derive(Debug)]
pub(crate) struct Licenses {
    cluster: String,
    vendors: Vec<PublicKey>,
    /// How many nodes may be active without a licence.
    unlicensed: NonZeroU32,
    /// The licence that the node was started with. It is never forgotten.
    own: Option<License>,
    /// The licences that apply now or later, in that order. They are kept even if their senders are gone.
    schedule: Vec<License>,
    /// The tokens that other nodes send, each with its licence if that is valid.
    shown: BTreeMap<Arc<str>, Option<License>>,
}

impl Licenses {
    /// The kinds of the warnings about dates.
    pub(crate) const ENDS: &str = "license_ends";
    pub(crate) const GRACE: &str = "license_grace";
    pub(crate) const NOT_IN_FORCE: &str = "license_not_in_force";

    /// How many days before its end a licence causes a warning.
    const WARNING_DAYS: u32 = 30;

    /// Returns what a node of `cluster` knows when it starts.
    pub(crate) fn new(terms: Terms, cluster: String, now: SystemTime) -> Self {
        let Terms { license: own, mut vendors, unlicensed, stored, .. } = terms;
        for vendor in own.iter().flat_map(|license| &*license.vendors) {
            if !vendors.contains(vendor) {
                vendors.push(*vendor);
            }
        }
        let stored = stored.iter().filter_map(|token| License::verify(token, &vendors).ok());
        // Only a stop of all nodes can replace an undated licence with a smaller one, so the store must not keep it then.
        let stored = stored.filter(|license| own.is_none() || license.grant.issued_ms.is_some());
        let mut licenses = Self {
            schedule: stored.collect(),
            cluster,
            vendors,
            unlicensed: unlicensed.unwrap_or(NonZeroU32::MIN),
            own,
            shown: BTreeMap::new(),
        };
        licenses.plan(now);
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
        self.plan(now);
    }

    /// Adds a licence that applies now or later.
    pub(crate) fn install(
        &mut self,
        token: &[u8],
        now: SystemTime,
    ) -> Result<License, InstallError> {
        let license = License::verify(token, &self.vendors)?;
        match license.check(&self.cluster, now) {
            Ok(()) | Err(NotInForce::NotYet { .. }) => {}
            Err(reason) => return Err(reason.into()),
        }
        let before = self.schedule.clone();
        self.schedule.push(license.clone());
        self.plan(now);
        // Further ones would stay on this node, and end with it.
        if self.schedule.len() > before.len() && self.tokens(now).1.len() > Papers::MAX_LATER {
            self.schedule = before;
            return Err(InstallError::TooManyLater);
        }
        if self.schedule.contains(&license) {
            return Ok(license);
        }
        let start = license.grant.start().max(now);
        let other = self.best(self.schedule.iter(), start).expect("the schedule is not empty");
        Err(InstallError::Superseded { id: other.id().to_owned() })
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns how many nodes may be active now, and how many more for the time of a deploy.
    pub(crate) fn seats(&self, now: SystemTime) -> (NonZeroU32, u32) {
        match self.in_force(now) {
            Some(license) => (license.max_nodes().max(self.unlicensed), license.grant.spare_nodes),
            None => (self.unlicensed, 0),
        }
    }

    /// Returns the licence that applies now.
    pub(crate) fn in_force(&self, now: SystemTime) -> Option<&License> {
        self.current().filter(|current| current.check(&self.cluster, now).is_ok())
    }

    /// Returns the licence that applies, or else the one that comes closest.
    pub(crate) fn current(&self) -> Option<&License> {
        self.schedule.first()
    }

    /// Returns the licences that will apply after the current one.
    pub(crate) fn later(&self) -> &[License] {
        self.schedule.get(1..).unwrap_or_default()
    }

    /// Returns the tokens that are of use to other nodes: that of a licence which has begun, and the later ones.
    pub(crate) fn tokens(&self, now: SystemTime) -> (Option<Arc<str>>, Vec<Arc<str>>) {
        let useful = self.schedule.iter().filter(|license| license.is_for(&self.cluster));
        let mut useful = useful.peekable();
        let begun = useful.next_if(|license| license.validity(now) != Validity::NotYet);
        let token = |license: &License| Arc::clone(&license.token);
        (begun.map(token), useful.map(token).collect())
    }

    /// Returns whether another node sends this token, and no key of this node verifies it.
    pub(crate) fn is_unverified(&self, token: &str) -> bool {
        matches!(self.shown.get(token), Some(None))
    }

    /// Returns the node's own licence, if another one applies for all its remaining time.
    pub(crate) fn passed_over(&self) -> Option<&License> {
        self.own.as_ref().filter(|own| !self.schedule.contains(own))
    }

    /// Returns why the current licence does not apply, if it does not.
    pub(crate) fn not_in_force(&self, now: SystemTime) -> Option<NotInForce> {
        self.current()?.check(&self.cluster, now).err()
    }

    /// Returns the last of the licences that follow the current one without a gap, or else the current one.
    pub(crate) fn last_covering(&self) -> Option<&License> {
        let mut last = self.current()?;
        while let Some(end) = last.grant.valid_until()
            && let Some(next) =
                self.later().iter().find(|next| next.validity(end) == Validity::Valid)
        {
            last = next;
        }
        Some(last)
    }

    /// Returns the kind and the text of a warning about dates, if there is one.
    pub(crate) fn concern(&self, now: SystemTime) -> Option<(&'static str, String)> {
        if let Some(reason) = self.not_in_force(now) {
            let limit = self.unlicensed;
            let effect = format!("running nodes continue, but the limit for new ones is {limit}");
            let advice = match reason {
                NotInForce::NotYet { .. } => "until then, install the current licence".to_owned(),
                _ => self.advice(),
            };
            return Some((Self::NOT_IN_FORCE, format!("{reason}: {effect}; {advice}")));
        }
        let last = self.last_covering()?;
        let customer = &last.grant.customer;
        let end = last.grant.end()?;
        if last.validity(now) == Validity::Grace {
            let days = last.grant.grace_days;
            let ended = format!("the licence of {customer} ended on {end}");
            let effect = format!("nodes can start for {days} days after that");
            return Some((Self::GRACE, format!("{ended}: {effect}; {}", self.advice())));
        }
        let is_near = last.validity(now + DAY * Self::WARNING_DAYS) > Validity::Valid;
        let ends = format!("the licence of {customer} ends on {end}: {}", self.advice());
        is_near.then_some((Self::ENDS, ends))
    }

    fn advice(&self) -> String {
        let last = self.last_covering();
        let mut after_a_gap =
            self.schedule.iter().skip_while(|license| Some(*license) != last).skip(1);
        match after_a_gap.next() {
            Some(next) => format!("the next licence begins only on {}", Day(next.grant.not_before)),
            None => "ask the vendor for a new licence, and install it".to_owned(),
        }
    }

    /// Makes the schedule from all known licences, and forgets those that will never apply.
    fn plan(&mut self, now: SystemTime) {
        let known = self.own.iter().chain(&self.schedule).chain(self.shown.values().flatten());
        let changes = known.clone().flat_map(|license| {
            let grant = &license.grant;
            [Some(grant.start()), grant.valid_until(), grant.in_force_until()].into_iter().flatten()
        });
        let changes: BTreeSet<_> = changes.filter(|time| *time > now).collect();
        let mut schedule = Vec::from_iter(self.best(known.clone(), now).cloned());
        for time in changes {
            if let Some(best) = self.best(known.clone(), time)
                && best.check(&self.cluster, time).is_ok()
                && !schedule.contains(best)
            {
                schedule.push(best.clone());
            }
        }
        self.schedule = schedule;
    }

    /// Returns the licence that applies at some time, or else the one that comes closest.
    fn best<'a>(
        &self,
        among: impl Iterator<Item = &'a License>,
        at: SystemTime,
    ) -> Option<&'a License> {
        among.max_by_key(|license| {
            let Grant { issued_ms, max_nodes, expires, .. } = *license.grant;
            let is_ours = license.is_for(&self.cluster);
            let is_in_force = is_ours && license.validity(at).allows_start();
            // Among undated licences, the days of grace count as any others.
            let is_paid = issued_ms.is_some() && license.validity(at) == Validity::Valid;
            let end = expires.unwrap_or(u64::MAX);
            (is_in_force, is_ours, is_paid, issued_ms, max_nodes, end, &license.token)
        })
    }
}

/// Why a licence was not installed. Nothing was changed, and trying again at once does not help.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum InstallError {
    /// The node does not limit the number of nodes, and trusts no vendor.
    #[error("this application does not limit its number of nodes, so it takes no licence")]
    Unlimited,
    /// The text is not a licence that a vendor of this application has signed.
    #[error(transparent)]
    Invalid(#[from] InvalidLicense),
    /// The licence has ended, or is for another cluster.
    #[error(transparent)]
    NotInForce(#[from] NotInForce),
    /// Another licence applies instead, for all the time that this one has left.
    #[error(
        "this licence would never apply, because the installed licence {id} comes first: ask the vendor to issue a new one"
    )]
    #[non_exhaustive]
    Superseded {
        /// The id of the other licence.
        id: String,
    },
    /// The nodes pass on only three licences that apply after the current one.
    #[error(
        "three licences already wait for their turn: install this one when the first of them has begun"
    )]
    TooManyLater,
}

#[cfg(test)]
mod tests;
