//! The licences that a node knows of, where they come from, and which of them it passes on.
//!
//! A node passes on only the *cluster's* licences: those that were installed, those that peers have passed on, and its own
//! once it has a seat. So a node that is started with a wrong licence, and is refused, changes nothing.
//!
//! The *schedule* lists the licences that apply now and later, in the order in which they take over. A *token* is a
//! licence as signed text, and its *grant* says what it allows. `unlicensed` is the number of seats without a licence.

use std::{collections::BTreeSet, num::NonZeroU32, sync::Arc, time::SystemTime};

use thiserror::Error;

use super::{
    InvalidLicense, License, LicenseSettings, NotInForce, PublicKey, Validity,
    decisions::{Decisions, OperatorAction},
    grant::DAY,
    schedule::{Schedule, applying},
};
use crate::{
    base::day::Day,
    proto::{SmallMap, licensing::LicenseAnnouncement},
};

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
    announced: SmallMap<Arc<str>, Option<License>>,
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
        let vendors = settings.trusted_vendors();
        let LicenseSettings { licenses: own, unlicensed, stored, .. } = settings;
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
            announced: SmallMap::new(),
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
            self.announced.get_or_insert_with(Arc::clone(token), read);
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
                NotInForce::NotYet { .. } => format!(
                    "this machine's clock shows {}: set it if that is wrong, or else install the current licence",
                    Day(super::grant::seconds(now))
                ),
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

/// Why a licence was not installed. Trying again at once does not help. Nothing was changed, except with `NotSaved`.
#[derive(Clone, Eq, Error, PartialEq)]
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
    /// The licence applies, but this node's store has not taken it. The node keeps trying.
    #[error(
        "the licence applies, but a restart may lose it, because the store cannot save it ({reason}): repair the \
         disk, or add it to the nodes' licence file"
    )]
    #[non_exhaustive]
    NotSaved {
        /// The error message of the system.
        reason: String,
    },
}

debug_as_sentence!(InstallError);

/// Why no licence was removed. Nothing was changed, and trying again does not help.
#[derive(Clone, Eq, Error, PartialEq)]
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

debug_as_sentence!(RemoveError);

fn issued(ms: Option<u64>) -> String {
    match ms {
        Some(ms) => format!("issued on {}", Day(ms / 1_000)),
        None => "without a date of issue".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::license::{Grant, SavedLicenses, SigningKey};

    fn day(day: u32) -> SystemTime {
        SystemTime::UNIX_EPOCH + DAY * day
    }

    fn vendor() -> SigningKey {
        SigningKey::from_bytes([7; 32])
    }

    /// Returns a grant for this many nodes, from day `start` on for 100 days, with 14 days of grace.
    fn grant(nodes: u32, start: u32, issued_ms: Option<u64>) -> Grant {
        Grant { issued_ms, ..Grant::new("Example Ltd", nodes).unwrap().for_days(day(start), 100) }
    }

    fn undated(nodes: u32) -> License {
        vendor().issue(&grant(nodes, 100, None)).unwrap()
    }

    fn dated(nodes: u32, start: u32, issued_ms: u64) -> License {
        vendor().issue(&grant(nodes, start, Some(issued_ms))).unwrap()
    }

    fn terms(license: Option<&License>) -> LicenseSettings {
        LicenseSettings {
            licenses: Vec::from_iter(license.cloned()),
            vendors: vec![vendor().public_key()],
            ..LicenseSettings::default()
        }
    }

    fn licenses(license: &License) -> Licenses {
        let mut licenses = Licenses::new(terms(Some(license)), "chat".to_owned(), day(100));
        licenses.handle_seat();
        licenses
    }

    fn passed_on(tokens: impl IntoIterator<Item = Arc<str>>) -> AnnouncedLicenses<'static> {
        AnnouncedLicenses { kept: tokens.into_iter().collect(), ..AnnouncedLicenses::default() }
    }

    /// Returns a node that starts without a licence of its own, from the store of another one.
    fn restarted(before: &Licenses, at: u32) -> Licenses {
        let decisions = before.decisions().to_string();
        let stored =
            SavedLicenses { tokens: before.tokens_to_save(), decisions, ..Default::default() };
        Licenses::new(LicenseSettings { stored, ..terms(None) }, "chat".to_owned(), day(at))
    }

    /// Shows these licences on a day, and returns how many nodes may be active then.
    fn seats(licenses: &mut Licenses, announced: &[&License], at: u32) -> u32 {
        let tokens = announced.iter().map(|license| Arc::clone(&license.token));
        licenses.handle_announced(&passed_on(tokens), day(at));
        licenses.seats(day(at)).regular.get()
    }

    #[test]
    fn an_expired_licence_lets_only_one_node_start() {
        let mut licenses = licenses(&undated(4));
        assert_eq!(seats(&mut licenses, &[], 215), 4, "half a day of grace is left");
        assert_eq!(seats(&mut licenses, &[], 216), 1);
        assert_eq!(seats(&mut licenses, &[], 100), 4, "a clock may be set back");
    }

    #[test]
    fn the_largest_of_undated_licences_applies_and_is_passed_on() {
        let mut ours = licenses(&undated(4));
        assert_eq!(seats(&mut ours, &[&undated(9), &undated(7)], 100), 9);
        assert_eq!(seats(&mut ours, &[], 100), 9);
        let unlicensed = LicenseSettings { unlicensed: NonZeroU32::new(2), ..terms(None) };
        let mut others = Licenses::new(unlicensed, "chat".to_owned(), day(100));
        assert_eq!((seats(&mut others, &[], 100), others.tokens(day(100))), (2, (None, vec![])));
        others.handle_announced(&passed_on(ours.tokens(day(100)).0), day(100));
        assert_eq!(seats(&mut others, &[], 100), 9);
        assert_eq!(seats(&mut others, &[], 216), 2);
    }

    #[test]
    fn an_undated_renewal_for_fewer_nodes_applies_once_the_larger_licence_is_over() {
        let renewal = vendor().issue(&grant(3, 190, None)).unwrap();
        let mut licenses = licenses(&renewal);
        assert_eq!(seats(&mut licenses, &[&undated(9)], 195), 9);
        assert_eq!(licenses.date_warning(day(195)), None);
        assert_eq!(seats(&mut licenses, &[], 216), 3);
    }

    #[test]
    fn the_licence_that_was_issued_last_applies_from_its_first_day() {
        for trial in [undated(10), dated(10, 100, 1)] {
            let mut licenses = licenses(&trial);
            let (paid, renewal) = (dated(3, 100, 2), dated(2, 200, 3));
            assert_eq!(seats(&mut licenses, &[&paid, &renewal], 100), 3);
            assert_eq!(licenses.passed_over(), Some(&trial));
            let tokens = (Some(paid.token), vec![Arc::clone(&renewal.token)]);
            assert_eq!(licenses.tokens(day(100)), tokens);
            assert_eq!(licenses.last_gapless_license(), Some(&renewal));
            assert_eq!(seats(&mut licenses, &[], 199), 3);
            assert_eq!(licenses.date_warning(day(199)), None);
            assert_eq!(seats(&mut licenses, &[], 201), 3, "its last day lasts in some time zones");
            assert_eq!(seats(&mut licenses, &[], 202), 2);
        }
    }

    #[test]
    fn an_older_licence_applies_again_after_a_short_newer_one() {
        let for_ever = Grant { issued_ms: Some(1), ..Grant::new("Example Ltd", 3).unwrap() };
        let mut licenses = licenses(&dated(10, 100, 2));
        assert_eq!(seats(&mut licenses, &[&vendor().issue(&for_ever).unwrap()], 100), 10);
        assert_eq!(licenses.date_warning(day(190)), None);
        assert_eq!(seats(&mut licenses, &[], 216), 3);
    }

    #[test]
    fn a_renewal_that_has_begun_comes_before_a_newer_licence_in_its_days_of_grace() {
        let mut licenses = licenses(&dated(1, 100, 2));
        assert_eq!(seats(&mut licenses, &[&dated(5, 204, 1)], 203), 1);
        assert_eq!(seats(&mut licenses, &[], 204), 5);
        assert_eq!(licenses.date_warning(day(204)), None);
    }

    #[test]
    fn a_licence_that_would_never_apply_is_not_installed() {
        let paid = dated(3, 100, 2);
        let mut licenses = licenses(&paid);
        let mut install = |license: &License| licenses.install(license.token.as_bytes(), day(150));
        assert_eq!(install(&paid), Ok(paid.clone()));
        let id = paid.id().to_owned();
        let superseded =
            InstallError::Superseded { id, issued_ms: Some(2), own_issued_ms: Some(1) };
        assert_eq!(install(&dated(9, 100, 1)), Err(superseded));
        assert!(matches!(install(&dated(9, 1, 3)), Err(InstallError::NotInForce(_))));
        let forged = SigningKey::from_bytes([8; 32]).issue(&grant(9, 100, Some(3))).unwrap();
        assert!(matches!(install(&forged), Err(InstallError::Invalid(_))));
        assert!(install(&dated(9, 300, 3)).is_ok());
        assert_eq!(licenses.in_force(day(150)), Some(&paid));
        assert!(licenses.date_warning(day(190)).unwrap().1.ends_with("begins only on 1970-10-28"));
    }

    #[test]
    fn a_stored_licence_applies_unless_it_is_undated_and_the_node_has_its_own() {
        let own = undated(3);
        for (own, stored, seats) in
            [(None, undated(9), 9), (Some(&own), undated(9), 3), (Some(&own), dated(2, 100, 1), 2)]
        {
            let tokens = vec!["damaged".to_owned(), stored.to_string()];
            let terms = LicenseSettings {
                stored: SavedLicenses { tokens, ..Default::default() },
                ..terms(own)
            };
            let licenses = Licenses::new(terms, "chat".to_owned(), day(100));
            assert_eq!(licenses.seats(day(100)).regular.get(), seats);
        }
    }

    #[test]
    fn licences_of_other_vendors_and_clusters_are_ignored() {
        let ours = undated(4);
        let mut licenses = licenses(&ours);
        let grant = Grant::new("Example Ltd", 99).unwrap();
        let forged = SigningKey::from_bytes([8; 32]).issue(&grant).unwrap();
        let elsewhere = Grant { cluster: Some("other".to_owned()), ..grant };
        let elsewhere = vendor().issue(&elsewhere).unwrap();
        assert_eq!(seats(&mut licenses, &[&forged, &elsewhere], 100), 4);
        assert!(licenses.is_unverified(&forged.token) && !licenses.is_unverified(&elsewhere.token));
        let more = passed_on(["EXO1.x.y".into(), "".into(), "x".repeat(9_999).into()]);
        licenses.handle_announced(&more, day(100));
        assert_eq!(licenses.tokens(day(100)), (Some(ours.token), vec![]));
    }

    #[test]
    fn a_licence_that_does_not_apply_lets_the_first_node_start_and_says_why() {
        let reason = licenses(&undated(4)).not_in_force(day(99)).unwrap();
        assert_eq!(reason.to_string(), "the licence of Example Ltd begins on 1970-04-11");
        let (_, warning) = licenses(&undated(4)).date_warning(day(1)).unwrap();
        assert!(warning.contains("clock shows 1970-01-02"), "{warning}");
        let grant = Grant { cluster: Some("other".to_owned()), ..Grant::new("a", 4).unwrap() };
        let mut other = licenses(&vendor().issue(&grant).unwrap());
        assert_eq!(seats(&mut other, &[], 100), 1);
        assert!(matches!(other.not_in_force(day(100)), Some(NotInForce::OtherCluster { .. })));
        assert_eq!(other.tokens(day(100)), (None, vec![]));
    }

    #[test]
    fn an_operator_is_warned_from_a_month_before_the_end_on() {
        let licenses = licenses(&undated(4));
        let kind = |at| licenses.date_warning(day(at)).map(|(kind, _)| kind);
        assert_eq!(kind(171), None);
        let (_, text) = licenses.date_warning(day(172)).unwrap();
        assert!(text.starts_with("the licence of Example Ltd ends on 1970-07-20: ask "), "{text}");
        assert_eq!(kind(201), Some(Licenses::ENDS), "its last day has not ended everywhere");
        assert_eq!([kind(202), kind(215)], [Some(Licenses::GRACE); 2]);
        assert_eq!(kind(216), Some(Licenses::NOT_IN_FORCE));
    }

    #[test]
    fn a_renewal_that_no_peer_would_learn_is_refused_until_there_is_room() {
        let mut licenses = licenses(&dated(2, 100, 1));
        let mut install = |turn: u32, today| {
            let renewal = dated(2, 100 + 100 * turn, 1 + u64::from(turn));
            licenses.install(renewal.token.as_bytes(), day(today)).map(drop)
        };
        assert_eq!([1, 2, 3].map(|turn| install(turn, 100)), [const { Ok(()) }; 3]);
        assert_eq!(install(4, 100), Err(InstallError::TooManyLater));
        assert_eq!(install(4, 220), Ok(()));
    }

    #[test]
    fn a_renewal_cuts_neither_the_last_day_before_it_nor_its_own_first_day_short() {
        // The licence ends on day 200. Day 201 begins on day 200 at 10:00, and day 200 ends on day 201 at 12:00.
        for (renewed, seats_meanwhile) in [(2, 3), (5, 5)] {
            let mut licenses = licenses(&dated(3, 100, 1));
            let renewal = dated(renewed, 201, 2);
            assert_eq!(seats(&mut licenses, &[&renewal], 200), 3);
            assert_eq!(seats(&mut licenses, &[], 201), seats_meanwhile);
            assert_eq!(seats(&mut licenses, &[], 202), renewed);
        }
    }

    #[test]
    fn a_node_passes_on_and_saves_its_own_licence_only_once_it_has_a_seat() {
        let own = dated(1, 100, 9);
        let mut licenses = Licenses::new(terms(Some(&own)), "chat".to_owned(), day(100));
        let clusters = dated(3, 100, 1);
        assert_eq!(seats(&mut licenses, &[&clusters], 100), 1);
        assert_eq!(licenses.tokens(day(100)).0.as_ref(), Some(&clusters.token));
        assert_eq!(restarted(&licenses, 100).in_force(day(100)), Some(&clusters));
        licenses.handle_seat();
        assert_eq!(licenses.tokens(day(100)).0, Some(own.token));
    }

    #[test]
    fn the_licence_of_a_node_that_starts_counts_only_for_more_seats_and_while_it_is_offered() {
        let mut licenses =
            Licenses::new(terms(Some(&dated(3, 100, 1))), "chat".to_owned(), day(100));
        for (offer, seats) in [(Some(1), 3), (Some(5), 5), (None, 3)] {
            let offered = offer.map(|nodes| dated(nodes, 100, 2).token).into_iter().collect();
            licenses.handle_announced(
                &AnnouncedLicenses { offered, ..AnnouncedLicenses::default() },
                day(100),
            );
            assert_eq!(licenses.seats(day(100)).regular.get(), seats);
        }
    }

    #[test]
    fn a_removed_licence_stays_away_until_it_is_installed_again() {
        let (right, wrong) = (dated(3, 100, 1), dated(1, 100, 2));
        let mut licenses = licenses(&right);
        assert_eq!(seats(&mut licenses, &[&wrong], 100), 1);
        let mut licenses = restarted(&licenses, 100);
        assert_eq!(licenses.remove(wrong.id(), day(100)), Ok(wrong.clone()));
        assert_eq!(seats(&mut licenses, &[&wrong], 100), 3);
        assert_eq!(seats(&mut restarted(&licenses, 100), &[&wrong], 100), 3);
        assert!(matches!(licenses.remove(wrong.id(), day(100)), Err(RemoveError::Unknown { .. })));
        licenses.install(wrong.token.as_bytes(), day(100)).unwrap();
        assert_eq!(seats(&mut licenses, &[], 100), 1);
    }

    #[test]
    fn a_clock_that_is_ahead_for_a_moment_costs_no_licence() {
        let mut licenses = licenses(&undated(1));
        assert_eq!(seats(&mut licenses, &[&dated(3, 100, 1), &dated(5, 201, 2)], 150), 3);
        assert_eq!(seats(&mut licenses, &[], 260), 5);
        assert_eq!(restarted(&licenses, 150).seats(day(150)).regular.get(), 3);
        assert_eq!(seats(&mut licenses, &[], 150), 3);
    }

    #[test]
    fn what_a_licence_takes_away_is_known_before_it_is_installed() {
        let paid = Grant { features: vec!["sso".to_owned()], ..grant(4, 100, Some(1)) };
        let licenses = licenses(&vendor().issue(&paid).unwrap());
        let losses = |grant: Grant| {
            licenses.losses(vendor().issue(&grant).unwrap().token.as_bytes(), 4, day(150)).unwrap()
        };
        assert_eq!(losses(Grant { issued_ms: Some(2), ..paid.clone() }), [""; 0]);
        let other = Grant { customer: "Other Ltd".to_owned(), ..grant(4, 100, Some(2)) };
        let expected =
            ["the feature sso is dropped", "the customer changes from Example Ltd to Other Ltd"];
        assert_eq!(losses(other), expected);
        let renewal = Grant { features: paid.features, ..grant(3, 201, Some(2)) };
        let expected =
            ["the seats fall from 4 to 3", "from 1970-07-21, only 3 of the 4 nodes have a seat"];
        assert_eq!(losses(renewal), expected);
    }

    #[test]
    fn the_loss_of_all_spare_seats_is_announced() {
        let spare = vendor().issue(&Grant { spare_nodes: 1, ..grant(3, 100, Some(1)) }).unwrap();
        let losses = licenses(&spare).losses(dated(3, 100, 2).token.as_bytes(), 3, day(100));
        assert_eq!(losses.unwrap(), ["no spare seat is left for deploys"]);
    }

    #[test]
    fn a_node_that_joins_after_a_wrong_licence_can_go_back_to_the_one_before() {
        let (paid, wrong) = (dated(3, 100, 1), dated(1, 100, 2));
        let mut first = licenses(&paid);
        first.install(wrong.token.as_bytes(), day(100)).unwrap();
        let mut later = Licenses::new(terms(None), "chat".to_owned(), day(100));
        assert_eq!(seats(&mut later, &[&wrong, &first.replaced(day(100)).unwrap()], 100), 1);
        later.remove(wrong.id(), day(100)).unwrap();
        assert_eq!(later.in_force(day(100)), Some(&paid));
    }
}
