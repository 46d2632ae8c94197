//! The contents of a licence, when it is valid, and the licence settings of a node.

use std::{
    fmt,
    num::NonZeroU32,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Day, InvalidLicense, License, PublicKey, SavedLicenses};
use crate::base::clock;

/// The contents of a licence: what it allows, and to which customer.
///
/// Later versions may add fields. A version ignores fields that it does not know.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Grant {
    /// The id that the vendor gave it. Random by default.
    pub id: String,
    /// The customer that it is for.
    pub customer: String,
    /// How many nodes of a cluster may be active at the same time.
    pub max_nodes: NonZeroU32,
    /// When it begins, in seconds since 1970. It is valid during the whole of that day (UTC), in
    /// every time zone. Defaults to 0, so that it has always been valid.
    #[serde(default)]
    pub not_before: u64,
    /// When it ends, in seconds since 1970. It is valid until that day (UTC) has ended in every
    /// time zone. `None` means never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// For how many days after its end nodes can still start. [`Grant::new`] sets 14.
    #[serde(default)]
    pub grace_days: u16,
    /// The features that it allows, by names that the application chooses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub features: Vec<String>,
    /// The only cluster that it is for. `None` means any cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// When it was issued, in milliseconds since 1970. Of the licences in force, the one that was issued last
    /// applies. [`Grant::new`] sets the current time, so begin each renewal with that function.
    ///
    /// Licences that were issued without this field have none, and so has a grant from JSON that lacks it. They apply
    /// only if no other is in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued_ms: Option<u64>,
    /// How many further nodes may be active for ten minutes at a time, so that a deploy can start a new node before it
    /// stops an old one. Defaults to 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub spare_nodes: u32,
}

impl Grant {
    /// For how many days after the end nodes can still start by default.
    pub const GRACE_DAYS: u16 = 14;

    /// Returns a grant of `max_nodes` nodes for a customer, forever and in any cluster. It is issued now.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidLicense::NoNodes`] if `max_nodes` is 0.
    pub fn new(customer: impl Into<String>, max_nodes: u32) -> Result<Self, InvalidLicense> {
        let since = clock::calendar().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Ok(Self {
            id: Uuid::new_v4().to_string(),
            customer: customer.into(),
            max_nodes: NonZeroU32::new(max_nodes).ok_or(InvalidLicense::NoNodes)?,
            not_before: 0,
            expires: None,
            grace_days: Self::GRACE_DAYS,
            features: Vec::new(),
            cluster: None,
            issued_ms: u64::try_from(since.as_millis()).ok(),
            spare_nodes: 0,
        })
    }

    /// Returns the same grant, but only for this many days from `now` on.
    #[must_use]
    pub fn for_days(self, now: SystemTime, days: u32) -> Self {
        let now = seconds(now);
        let expires = now.saturating_add(u64::from(days) * DAY.as_secs());
        Self { not_before: now, expires: Some(expires), ..self }
    }

    /// Returns the day on which it ends, in UTC, as `2026-11-21`. `None` if it does not end.
    pub fn end(&self) -> Option<impl fmt::Display + use<>> {
        self.expires.map(Day)
    }

    /// Returns whether it allows the feature of this name.
    pub fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature == name)
    }

    /// Returns what a customer loses when this grant replaces `before`, as sentences for people.
    pub(crate) fn losses_from(&self, before: &Self) -> Vec<String> {
        let mut losses = Vec::new();
        if self.max_nodes < before.max_nodes {
            losses.push(format!("the seats fall from {} to {}", before.max_nodes, self.max_nodes));
        }
        for feature in before.features.iter().filter(|feature| !self.has_feature(feature)) {
            losses.push(format!("the feature {feature} is dropped"));
        }
        if self.customer != before.customer {
            losses.push(format!(
                "the customer changes from {} to {}",
                before.customer, self.customer
            ));
        }
        losses
    }

    /// Returns whether it begins on the last day of `before`, or later.
    pub(super) fn follows(&self, before: &Self) -> bool {
        let day = |seconds: u64| seconds / DAY.as_secs();
        before.expires.is_some_and(|end| day(self.not_before) >= day(end))
    }

    /// Returns when it becomes valid.
    pub(super) fn start(&self) -> SystemTime {
        time(self.first_second().min(LAST_SECOND))
    }

    /// Returns when it stops being valid, if it ever does.
    pub(super) fn valid_until(&self) -> Option<SystemTime> {
        self.end_second().filter(|end| *end <= LAST_SECOND).map(time)
    }

    /// Returns when its days of grace are over, if they ever are.
    pub(super) fn in_force_until(&self) -> Option<SystemTime> {
        Some(self.valid_until()? + DAY * u32::from(self.grace_days))
    }

    /// Returns the first second in which it is valid: when its first day begins in the first time zone.
    fn first_second(&self) -> u64 {
        let day = self.not_before - self.not_before % DAY.as_secs();
        day.saturating_sub(FIRST_ZONE.as_secs())
    }

    /// Returns when it is no longer valid: when its last day has ended in the last time zone.
    fn end_second(&self) -> Option<u64> {
        let expires = self.expires?;
        let day = expires - expires % DAY.as_secs();
        Some(day.saturating_add((DAY + LAST_ZONE).as_secs()))
    }

    pub(super) fn read(payload: &str) -> Result<Self, InvalidLicense> {
        let payload = BASE64.decode(payload).map_err(|_| InvalidLicense::NotAToken)?;
        serde_json::from_slice(&payload).map_err(|error| InvalidLicense::Payload(error.to_string()))
    }

    pub(super) fn to_payload(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a grant has only texts and numbers")
    }
}

/// The validity of a licence at some time.
///
/// ```text
///    NotYet --not_before--> Valid --expires--> Grace --grace_days--> Expired
/// ```
///
/// The days of `not_before` and `expires` count as a whole, in every time zone. So clocks that
/// differ by minutes, and people who read a date, agree on whether a licence is valid.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Validity {
    /// It begins later.
    NotYet,
    /// It is valid.
    Valid,
    /// It has ended, but nodes can still start.
    Grace,
    /// It has ended. Running nodes continue, but only the first node of a cluster can start.
    Expired,
}

impl Validity {
    /// Returns where `now` lies in a grant's lifetime: before its start, within its term, in the days of grace after
    /// its end, or later. A grant without an end never expires.
    pub(super) fn of(grant: &Grant, now: SystemTime) -> Self {
        let now = seconds(now);
        let grace = DAY.as_secs() * u64::from(grant.grace_days);
        match grant.end_second() {
            _ if now < grant.first_second() => Self::NotYet,
            Some(end) if now >= end.saturating_add(grace) => Self::Expired,
            Some(end) if now >= end => Self::Grace,
            _ => Self::Valid,
        }
    }

    /// Returns whether a licence in this state lets further nodes start.
    pub fn allows_start(self) -> bool {
        matches!(self, Self::Valid | Self::Grace)
    }
}

pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How far the first time zone is ahead of UTC, and the last one behind it.
const FIRST_ZONE: Duration = Duration::from_secs(14 * 60 * 60);
const LAST_ZONE: Duration = Duration::from_secs(12 * 60 * 60);

/// The end of the year 9999. Not every system can represent much later times.
const LAST_SECOND: u64 = 253_402_300_799;

fn time(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Returns the seconds since 1970, or 0 for an earlier time.
pub(super) fn seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// The licence settings of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct LicenseSettings {
    /// Its own licences.
    pub(crate) licenses: Vec<License>,
    /// The file that has those licences, if the node is to read it again.
    pub(crate) file: Option<PathBuf>,
    /// Vendors whose licences count, in addition to those of the node's own licence.
    pub(crate) vendors: Vec<PublicKey>,
    /// How many nodes may be active without a licence. With neither this nor a licence, any number may be.
    pub(crate) unlicensed: Option<NonZeroU32>,
    pub(crate) if_full: IfFull,
    /// What its store has kept.
    pub(crate) stored: SavedLicenses,
}

/// What a starting node does if no seat is free.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum IfFull {
    #[default]
    Fail,
    /// It runs without clients until a seat is free.
    Wait,
}

impl LicenseSettings {
    /// Returns whether these settings limit the number of active nodes.
    pub(crate) fn limits(&self) -> bool {
        !self.licenses.is_empty() || self.unlicensed.is_some()
    }

    /// Returns the vendors whose licences count.
    pub(crate) fn trusted_vendors(&self) -> Vec<PublicKey> {
        let mut vendors = self.vendors.clone();
        for vendor in self.licenses.iter().flat_map(|license| &*license.vendors) {
            if !vendors.contains(vendor) {
                vendors.push(*vendor);
            }
        }
        vendors
    }

    /// Returns whether a node with these settings would drop a token that its store has kept, because that is invalid.
    pub(crate) fn refuses_any(&self, saved: &SavedLicenses) -> bool {
        let vendors = self.trusted_vendors();
        self.limits() && saved.tokens.iter().any(|token| License::verify(token, &vendors).is_err())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a licence is valid during the whole day that it names, in every time zone.
    #[test]
    fn a_licence_is_valid_on_the_days_that_it_names_in_every_time_zone() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let (hour, day) = (60 * 60, DAY.as_secs());
        // Issued on the tenth day at a quarter to one, for two days.
        let grant = Grant::new("a", 1).unwrap().for_days(at(10 * day + 2_700), 2);
        // The tenth day begins at UTC+14, and the twelfth ends at UTC-12.
        let (begin, end) = (10 * day - 14 * hour, 13 * day + 12 * hour);
        for (seconds, validity) in [
            (0, Validity::NotYet),
            (begin - 1, Validity::NotYet),
            (begin, Validity::Valid),
            (end - 1, Validity::Valid),
            (end, Validity::Grace),
            (end + 14 * day - 1, Validity::Grace),
            (end + 14 * day, Validity::Expired),
        ] {
            assert_eq!(Validity::of(&grant, at(seconds)), validity, "{seconds}");
        }
        let for_ever = Grant::new("a", 1).unwrap();
        assert_eq!(Validity::of(&for_ever, at(u64::from(u32::MAX))), Validity::Valid);
        let last = Grant { expires: Some(u64::MAX), ..for_ever };
        assert_eq!(Validity::of(&last, at(1 << 39)), Validity::Valid);
    }
}
