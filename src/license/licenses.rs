//! The licences that a node knows of, where they come from, and which of them it passes on.
//!
//! A node passes on only the *cluster's* licences: those that were installed, those that peers have passed on, and its own
//! once it has a seat. So a node that is started with a wrong licence, and is refused, changes nothing.
//!
//! The *schedule* lists the licences that apply now and later, in the order in which they take over. A *token* is a
//! licence as signed text, and its *grant* says what it allows. A *spare seat* is a further seat for the time of a
//! deploy. `unlicensed` is the number of seats without a licence.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    sync::Arc,
    time::SystemTime,
};

use thiserror::Error;

use super::{
    InvalidLicense, License, LicenseSettings, NotInForce, PublicKey, Validity,
    decisions::{Decisions, OperatorAction},
    grant::DAY,
    schedule::{Schedule, applying},
};
use crate::{base::day::Day, proto::licensing::LicenseAnnouncement};

/// How many licences are kept that no longer apply. One is needed again after a removal, or when a clock is set back.
const MAX_REPLACED: usize = 4;

/// The licences that a node knows of: its own, those that were installed or stored, and those that other nodes send.
#[derive(Clone, Debug)]
pub(crate) struct Licenses {
    cluster: String,
    vendors: Vec<PublicKey>,
    /// How many nodes may be active without a licence.
    unlicensed: NonZeroU32,
    /// The licences in the node's settings.
    own: Vec<License>,
    /// The licences in its store, until it has a seat.
    stored: Vec<License>,
    /// The cluster's licences, the oldest first. They are kept even if their senders are gone.
    kept: Vec<License>,
    /// The licences of the nodes that start together with this one.
    offered: Vec<License>,
    /// The tokens that other nodes send, each with its licence if that is valid.
    announced: BTreeMap<Arc<str>, Option<License>>,
    decisions: Decisions,
    /// The licences that apply to this node, now and later.
    schedule: Schedule,
}

/// How many nodes may be active.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seats {
    /// The number of nodes that may be active permanently.
    pub(crate) regular: NonZeroU32,
    /// The number of further nodes that may be active during a deploy.
    pub(crate) spare: u32,
}

/// The licences and decisions that other nodes announce.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedLicenses<'a> {
    /// The tokens of the cluster's licences.
    pub(crate) kept: BTreeSet<Arc<str>>,
    /// The tokens of nodes that start together with this one. They count only if they give it more seats.
    pub(crate) offered: BTreeSet<Arc<str>>,
    /// The text of each node's [`Decisions`].
    pub(crate) decisions: Vec<&'a str>,
}

impl Licenses {
    /// The kinds of the warnings about dates.
    pub(crate) const ENDS: &str = "license_ends";
    pub(crate) const GRACE: &str = "license_grace";
    pub(crate) const NOT_IN_FORCE: &str = "license_not_in_force";

    /// How many days before its end a licence causes a warning.
    pub(crate) const WARNING_DAYS: u32 = 30;

    /// Returns the licences that a node of `cluster` knows when it starts: those in its settings (`own`), and the valid
    /// ones in its store. It also trusts the vendors of its own licences, and restores the operators' stored decisions
    /// to install or remove licences.
    pub(crate) fn new(settings: LicenseSettings, cluster: String, now: SystemTime) -> Self {
        let LicenseSettings { licenses: own, mut vendors, unlicensed, stored, .. } = settings;
        for vendor in own.iter().flat_map(|license| &*license.vendors) {
            if !vendors.contains(vendor) {
                vendors.push(*vendor);
            }
        }
        let mut decisions = Decisions::default();
        decisions.merge(&stored.decisions);
        let stored = stored.tokens.iter().filter_map(|token| License::verify(token, &vendors).ok());
        // Only a stop of all nodes can replace an undated licence with a smaller one, so the store must not keep it then.
        let stored = stored.filter(|license| own.is_empty() || license.grant.issued_ms.is_some());
        let mut licenses = Self {
            stored: stored.collect(),
            cluster,
            vendors,
            unlicensed: unlicensed.unwrap_or(NonZeroU32::MIN),
            own,
            kept: Vec::new(),
            offered: Vec::new(),
            announced: BTreeMap::new(),
            decisions,
            schedule: Schedule::default(),
        };
        licenses.plan(now);
        licenses
    }

    /// Merges the licences and decisions that other nodes announce now. Invalid tokens are ignored, and so are those of
    /// vendors that this node does not trust.
    ///
    /// `kept` are the cluster's licences, which this node retains even when their senders are gone. `offered` are those
    /// of nodes that start together with this one. `self.announced` caches the result of verifying each token.
    pub(crate) fn handle_announced(&mut self, announced: &AnnouncedLicenses<'_>, now: SystemTime) {
        for text in &announced.decisions {
            self.decisions.merge(text);
        }
        self.announced
            .retain(|token, _| announced.kept.contains(token) || announced.offered.contains(token));
        for token in announced.kept.union(&announced.offered) {
            let vendors = &self.vendors;
            let read = || License::verify(&**token, vendors).ok();
            self.announced.entry(Arc::clone(token)).or_insert_with(read);
        }
        let valid = |tokens: &BTreeSet<Arc<str>>| -> Vec<_> {
            tokens.iter().filter_map(|token| self.announced[token].clone()).collect()
        };
        let kept = valid(&announced.kept);
        self.offered = valid(&announced.offered);
        self.keep(kept);
        self.plan(now);
    }

    /// Makes the licences of this node the cluster's, because it has a seat.
    pub(crate) fn handle_seat(&mut self) {
        let stored = std::mem::take(&mut self.stored);
        self.keep(stored);
        self.keep(self.schedule.licenses.clone());
    }

    /// Replaces the node's own licences with those in the contents of its file.
    pub(crate) fn read_own(&mut self, file: &[u8], now: SystemTime) -> Result<(), InvalidLicense> {
        self.own = License::verify_all(file, &self.vendors)?;
        self.plan(now);
        Ok(())
    }

    /// Verifies and installs a licence that applies now or later. The change is tried on a copy, so an error changes
    /// nothing.
    ///
    /// Also fails if more future licences would wait than a node can announce to its peers, or if the licence would
    /// never apply because another one outranks it.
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
        let mut trial = self.clone();
        trial.decisions.decide(&license, OperatorAction::Installed);
        trial.keep(vec![license.clone()]);
        trial.plan(now);
        // A future licence that cannot be announced would stay on this node, and be lost with it.
        let (_, later_tokens) = trial.schedule.tokens(&self.cluster, now);
        if trial.later().len() > self.later().len()
            && later_tokens.len() > LicenseAnnouncement::MAX_LATER
        {
            return Err(InstallError::TooManyLater);
        }
        if !trial.schedule.licenses.contains(&license) {
            let scheduled: Vec<_> = trial.schedule.licenses.iter().collect();
            let other = applying(&scheduled, &self.cluster, license.grant.start().max(now));
            let other = other.expect("the schedule is not empty");
            return Err(InstallError::Superseded {
                id: other.id().to_owned(),
                issued_ms: other.grant.issued_ms,
                own_issued_ms: license.grant.issued_ms,
            });
        }
        *self = trial;
        Ok(license)
    }

    /// Removes the licence with this id for good, unless it is installed again.
    pub(crate) fn remove(&mut self, id: &str, now: SystemTime) -> Result<License, RemoveError> {
        let has_id = |license: &&License| license.id() == id;
        let license =
            self.schedule.licenses.iter().chain(self.all_except_offered()).find(has_id).cloned();
        let license = license.ok_or_else(|| RemoveError::Unknown { id: id.to_owned() })?;
        self.decisions.decide(&license, OperatorAction::Removed);
        self.plan(now);
        Ok(license)
    }

    /// Rebuilds the schedule, which says which licence applies when, and forgets the oldest licences that will never
    /// apply.
    ///
    /// Licences that an operator has removed are left out. One that another starting node has `offered` counts only if
    /// it grants more seats than the licence that would otherwise be in force.
    pub(crate) fn plan(&mut self, now: SystemTime) {
        let decisions = &self.decisions;
        let is_wanted =
            |license: &License| decisions.about(license) != Some(OperatorAction::Removed);
        for licenses in [&mut self.stored, &mut self.kept, &mut self.offered] {
            licenses.retain(is_wanted);
        }
        let mut known: Vec<_> = self.all_except_offered().collect();
        let mut schedule = Schedule::new(&known, &self.cluster, now);
        if !self.offered.is_empty() {
            let seats = schedule.in_force(&self.cluster, now).map(License::max_nodes);
            known.extend(self.offered.iter().filter(|license| Some(license.max_nodes()) > seats));
            schedule = Schedule::new(&known, &self.cluster, now);
        }
        self.schedule = schedule;
        self.forget_replaced(now);
    }

    /// Returns, as sentences, what the customer would lose by installing `token` while `used` nodes serve. Installs
    /// nothing.
    ///
    /// The licence is compared with its predecessor in the schedule, or else with the current one. If it would be the
    /// next to take over, a shortage of seats at that time is listed too.
    pub(crate) fn losses(
        &self,
        token: &[u8],
        used: u32,
        now: SystemTime,
    ) -> Result<Vec<String>, InstallError> {
        let mut trial = self.clone();
        let license = trial.install(token, now)?;
        let earlier = trial.schedule.licenses.iter().take_while(|other| **other != license);
        let Some(replaced) = earlier.last().or_else(|| self.current()) else {
            return Ok(Vec::new());
        };
        let mut losses = license.grant.losses_from(&replaced.grant);
        if license.grant.spare_nodes == 0 && replaced.grant.spare_nodes > 0 {
            losses.push("no spare seat is left for deploys".to_owned());
        }
        if trial.later().first() == Some(&license) {
            losses.extend(trial.upcoming_seat_shortage(used, now).map(|(_, text)| text));
        }
        Ok(losses)
    }

    /// Returns when the next licence takes over and what that means, if it has too few seats for `used` nodes.
    pub(crate) fn upcoming_seat_shortage(
        &self,
        used: u32,
        now: SystemTime,
    ) -> Option<(SystemTime, String)> {
        let seats = self.later().first()?.max_nodes().max(self.unlicensed).get();
        // A node on a spare seat leaves anyway.
        let used = used.min(self.seats(now).regular.get());
        let (at, day) = self.schedule.next_at.zip(self.schedule.next_day())?;
        (used > seats)
            .then(|| (at, format!("from {day}, only {seats} of the {used} nodes have a seat")))
    }

    pub(crate) fn decisions(&self) -> &Decisions {
        &self.decisions
    }

    /// Returns the tokens that a store should keep.
    pub(crate) fn tokens_to_save(&self) -> Vec<String> {
        let unkept = self.stored.iter().filter(|license| !self.kept.contains(license));
        unkept.chain(&self.kept).map(License::to_string).collect()
    }

    /// Returns the licence that would be in force without this node's settings.
    pub(crate) fn in_force_without_own(&self, now: SystemTime) -> Option<License> {
        let known: Vec<_> = self.stored.iter().chain(&self.kept).collect();
        Schedule::new(&known, &self.cluster, now).in_force(&self.cluster, now).cloned()
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns how many nodes may be active now, and how many more for the time of a deploy.
    pub(crate) fn seats(&self, now: SystemTime) -> Seats {
        match self.in_force(now) {
            Some(license) => Seats {
                regular: license.max_nodes().max(self.unlicensed),
                spare: license.grant.spare_nodes,
            },
            None => Seats { regular: self.unlicensed, spare: 0 },
        }
    }

    /// Returns the licence that applies now.
    pub(crate) fn in_force(&self, now: SystemTime) -> Option<&License> {
        self.schedule.in_force(&self.cluster, now)
    }

    /// Returns the licence that applies, or else the one that comes closest.
    pub(crate) fn current(&self) -> Option<&License> {
        self.schedule.licenses.first()
    }

    /// Returns the licences that will apply after the current one.
    pub(crate) fn later(&self) -> &[License] {
        self.schedule.licenses.get(1..).unwrap_or_default()
    }

    /// Returns the tokens that this node passes on: that of a licence which has begun, and the later ones.
    pub(crate) fn tokens(&self, now: SystemTime) -> (Option<Arc<str>>, Vec<Arc<str>>) {
        self.shared_schedule(now).tokens(&self.cluster, now)
    }

    /// Returns the licence that would be in force after a removal of the one that is.
    pub(crate) fn replaced(&self, now: SystemTime) -> Option<License> {
        let in_force = self.in_force(now)?;
        let others: Vec<_> =
            self.all_except_offered().filter(|license| *license != in_force).collect();
        Schedule::new(&others, &self.cluster, now).in_force(&self.cluster, now).cloned()
    }

    /// Returns whether another node sends this token, and no key of this node verifies it.
    pub(crate) fn is_unverified(&self, token: &str) -> bool {
        matches!(self.announced.get(token), Some(None))
    }

    /// Returns the last of the node's own licences, if others apply for all the time that those have left.
    pub(crate) fn passed_over(&self) -> Option<&License> {
        let applies = self.own.iter().any(|own| self.schedule.licenses.contains(own));
        self.own.last().filter(|_| !applies)
    }

    /// Returns why the current licence does not apply, if it does not.
    pub(crate) fn not_in_force(&self, now: SystemTime) -> Option<NotInForce> {
        self.current()?.check(&self.cluster, now).err()
    }

    /// Returns the last of the licences that follow the current one without a gap, or else the current one.
    pub(crate) fn last_gapless_license(&self) -> Option<&License> {
        let mut last = self.current()?;
        while let Some(end) = last.grant.valid_until()
            && let Some(next) =
                self.later().iter().find(|next| next.validity(end) == Validity::Valid)
        {
            last = next;
        }
        Some(last)
    }

    /// Returns the kind and the text of a warning if the licence is not in force, is in its days of grace, or ends
    /// within `WARNING_DAYS`. If renewals follow without a gap, only the end of the last one counts.
    pub(crate) fn date_warning(&self, now: SystemTime) -> Option<(&'static str, String)> {
        if let Some(reason) = self.not_in_force(now) {
            let limit = self.unlicensed;
            let effect = format!("running nodes continue, but the limit for new ones is {limit}");
            let advice = match reason {
                NotInForce::NotYet { .. } => "until then, install the current licence".to_owned(),
                _ => self.advice(),
            };
            return Some((Self::NOT_IN_FORCE, format!("{reason}: {effect}; {advice}")));
        }
        let last = self.last_gapless_license()?;
        let customer = &last.grant.customer;
        let end = last.grant.end()?;
        if last.validity(now) == Validity::Grace {
            let days = last.grant.grace_days;
            let ended = format!("the licence of {customer} ended on {end}");
            let effect = format!("nodes can start for {days} days after that");
            return Some((Self::GRACE, format!("{ended}: {effect}; {}", self.advice())));
        }
        let ends_soon = last.validity(now + DAY * Self::WARNING_DAYS) > Validity::Valid;
        let ends = format!("the licence of {customer} ends on {end}: {}", self.advice());
        ends_soon.then_some((Self::ENDS, ends))
    }

    /// Returns the advice for a warning about a licence that ends.
    fn advice(&self) -> String {
        let last = self.last_gapless_license();
        let mut after_a_gap =
            self.schedule.licenses.iter().skip_while(|license| Some(*license) != last).skip(1);
        match after_a_gap.next() {
            Some(next) => format!("the next licence begins only on {}", Day(next.grant.not_before)),
            None => "ask the vendor for a new licence, and install it".to_owned(),
        }
    }

    /// Returns the own, stored and kept licences, without those that other starting nodes offer.
    fn all_except_offered(&self) -> impl Iterator<Item = &License> {
        let is_wanted =
            |license: &&License| self.decisions.about(license) != Some(OperatorAction::Removed);
        self.own.iter().filter(is_wanted).chain(&self.stored).chain(&self.kept)
    }

    /// Returns the schedule of the cluster's licences alone, which this node passes on.
    fn shared_schedule(&self, now: SystemTime) -> Schedule {
        Schedule::new(&Vec::from_iter(&self.kept), &self.cluster, now)
    }

    fn keep(&mut self, licenses: Vec<License>) {
        for license in licenses {
            if license.is_for(&self.cluster) && !self.kept.contains(&license) {
                self.kept.push(license);
            }
        }
    }

    /// Forgets the oldest licences that no longer apply, so that at most [`MAX_REPLACED`] remain.
    fn forget_replaced(&mut self, now: SystemTime) {
        let needed = self.shared_schedule(now).licenses;
        while self.kept.len() > needed.len() + MAX_REPLACED
            && let Some(oldest) = self.kept.iter().position(|license| !needed.contains(license))
        {
            self.kept.remove(oldest);
        }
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
        "this licence ({}) would never apply, because the installed licence {id} ({}) comes first: \
         if that one is wrong, remove it with `exosphere license remove {id}`",
        issued(*.own_issued_ms),
        issued(*.issued_ms)
    )]
    #[non_exhaustive]
    Superseded {
        /// The id of the other licence.
        id: String,
        /// When the other licence was issued, in milliseconds since 1970.
        issued_ms: Option<u64>,
        /// When this licence was issued.
        own_issued_ms: Option<u64>,
    },
    /// The nodes pass on only three licences that apply after the current one.
    #[error(
        "three licences already wait for their turn: install this one when the first of them has begun"
    )]
    TooManyLater,
}

/// Why no licence was removed. Nothing was changed, and trying again does not help.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum RemoveError {
    /// The node does not limit the number of nodes.
    #[error("this application does not limit its number of nodes, so it has no licence")]
    Unlimited,
    /// The node has no licence with this id.
    #[error("no licence has the id {id:?}: `exosphere license` shows the ids")]
    #[non_exhaustive]
    Unknown {
        /// The id.
        id: String,
    },
}

fn issued(ms: Option<u64>) -> String {
    match ms {
        Some(ms) => format!("issued on {}", Day(ms / 1_000)),
        None => "without a date of issue".to_owned(),
    }
}

#[cfg(test)]
mod tests;
