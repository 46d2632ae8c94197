//! What the customer has paid for. This is the model against which a run checks the nodes.

use std::time::{Duration, SystemTime};

use exosphere::{Grant, License, Validity};

use super::site::key;
use crate::dice::Dice;

pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the time by the nodes' calendar.
pub(super) fn calendar() -> SystemTime {
    let issued_ms = Grant::new("", 1).unwrap().issued_ms.unwrap();
    SystemTime::UNIX_EPOCH + Duration::from_millis(issued_ms)
}

/// Returns the time that is so many seconds later, or earlier.
pub(super) fn shifted(time: SystemTime, seconds: i64) -> SystemTime {
    let shift = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { time - shift } else { time + shift }
}

pub(super) struct Account {
    pub(super) today: SystemTime,
    /// The licences that the cluster has got, in the order of their issue.
    licenses: Vec<License>,
}

impl Account {
    pub(super) fn new() -> Self {
        let today = SystemTime::UNIX_EPOCH + DAY * 21_000;
        exosphere::network::set_calendar(today);
        Self { today, licenses: Vec::new() }
    }

    pub(super) fn pass(&mut self, days: u32) {
        self.today += DAY * days;
        exosphere::network::set_calendar(self.today);
    }

    /// Issues a trial, which may be of the released format.
    pub(super) fn issue_trial(&mut self, dice: &mut Dice) -> License {
        let mut grant = self.grant(dice.pick(&[1, 2, 3, 10]), self.today, 40);
        if dice.happens(500) {
            grant.issued_ms = None;
        }
        self.issue(&grant, 1)
    }

    /// Issues a paid licence. It begins today, or when the one in force ends.
    pub(super) fn issue_paid(&mut self, dice: &mut Dice, key: u8, may_wait: bool) -> License {
        let end = self.in_force().and_then(|license| license.grant().expires);
        let start = match end.filter(|_| may_wait && dice.happens(400)) {
            Some(end) => self.today.max(SystemTime::UNIX_EPOCH + Duration::from_secs(end)),
            None => self.today,
        };
        let mut grant = self.grant(dice.pick(&[1, 2, 2, 3, 3]), start, dice.pick(&[60, 365]));
        grant.spare_nodes = dice.pick(&[0, 0, 1]);
        self.issue(&grant, key)
    }

    /// Issues a licence for this many nodes, which begins today.
    pub(super) fn issue_for(&mut self, nodes: u32, key: u8) -> License {
        self.issue(&self.grant(nodes, self.today, 365), key)
    }

    fn grant(&self, nodes: u32, start: SystemTime, days: u32) -> Grant {
        let mut grant = Grant::new("Example Ltd", nodes).unwrap().for_days(start, days);
        grant.id = format!("licence-{}", self.licenses.len());
        grant
    }

    fn issue(&mut self, grant: &Grant, number: u8) -> License {
        let license = key(number).issue(grant).unwrap();
        self.licenses.push(license.clone());
        license
    }

    /// Forgets all licences except the one that the pods are given, because all of them have stopped.
    pub(super) fn keep_only(&mut self, given: Option<&License>) {
        self.licenses.retain(|license| Some(license) == given);
    }

    /// Issues a licence for one node, which the customer does not mean to use.
    pub(super) fn issue_wrong(&self, number: u8) -> License {
        let mut grant = self.grant(1, self.today - DAY * 400, 800);
        grant.id = format!("wrong-{}", grant.issued_ms.unwrap());
        key(number).issue(&grant).unwrap()
    }

    pub(super) fn in_force(&self) -> Option<&License> {
        self.in_force_on(self.today)
    }

    fn in_force_on(&self, day: SystemTime) -> Option<&License> {
        let last = last_in_force(self.licenses.iter().collect(), day)?;
        let others = self.licenses.iter().filter(|license| *license != last);
        // A smaller renewal waits until the last day before it has ended everywhere.
        let ending = last_in_force(others.collect(), day).filter(|before| {
            let is_followed = |end| last.grant().not_before / DAY.as_secs() >= end / DAY.as_secs();
            before.validity(day) == Validity::Valid
                && before.grant().expires.is_some_and(is_followed)
                && last.max_nodes() < before.max_nodes()
        });
        ending.or(Some(last))
    }

    /// Returns whether the next licence begins within 30 days, and has fewer seats than `used`.
    pub(super) fn has_shortage(&self, used: usize) -> bool {
        let mut coming = (1..=30).filter_map(|days| self.in_force_on(self.today + DAY * days));
        let next = coming.find(|license| Some(*license) != self.in_force());
        next.is_some_and(|next| (next.max_nodes().get() as usize) < used.min(self.seats()))
    }

    pub(super) fn seats(&self) -> usize {
        self.in_force().map_or(1, |license| license.max_nodes().get() as usize)
    }

    pub(super) fn spare(&self) -> usize {
        self.in_force().map_or(0, |license| license.grant().spare_nodes as usize)
    }

    /// Returns the warning about dates that the customer needs today, found by trying each of the next 30 days.
    pub(super) fn warning(&self) -> Option<&'static str> {
        let is_paid = |days: u32| {
            let day = self.today + DAY * days;
            self.licenses.iter().any(|license| license.validity(day) == Validity::Valid)
        };
        if self.in_force().is_none() {
            (!self.licenses.is_empty()).then_some("license_not_in_force")
        } else if !is_paid(0) {
            Some("license_grace")
        } else {
            (!(1..=30).all(is_paid)).then_some("license_ends")
        }
    }
}

fn last_in_force(licenses: Vec<&License>, day: SystemTime) -> Option<&License> {
    let is_paid = |license: &&License| {
        license.grant().issued_ms.is_some() && license.validity(day) == Validity::Valid
    };
    let has_grace = |license: &&License| license.validity(day).allows_start();
    let licenses = licenses.into_iter();
    licenses.clone().rfind(is_paid).or_else(|| licenses.clone().rfind(has_grace))
}
