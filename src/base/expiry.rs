//! When certificates expire, and from when on a node warns of that.

use std::{fmt, time::Duration};

use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::day::rfc_3339;

/// How long before an expiry the warning begins at the earliest.
const LONGEST_NOTICE: Duration = Duration::from_hours(30 * 24);

/// The warning begins when this part of a certificate's lifetime is left. Tools that renew certificates do so earlier.
const NOTICE_DIVISOR: u64 = 5;

/// The time in which a certificate is valid, in seconds since 1970.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Lifetime {
    pub(crate) from: u64,
    pub(crate) until: u64,
}

impl Lifetime {
    /// Reads from when and until when a certificate is valid, in seconds since 1970. Returns `None` if it cannot be
    /// parsed, like an X.509 certificate of version 1.
    ///
    /// The dates are taken from the errors of verifying it at the earliest and at the latest possible time. A parser
    /// of X.509 would add 20 s of processor time to the first build.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        // Without authorities this always fails. But it checks the dates first, and its error names them.
        let verify_at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            let usage = KeyUsage::server_auth();
            certificate.verify_for_usage(&[], &[], &[], time, usage, None, None).err()
        };
        let from = match verify_at(0) {
            Some(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        match verify_at(u64::MAX) {
            Some(webpki::Error::CertExpired { not_after, .. }) => {
                Some(Self { from, until: not_after.as_secs() })
            }
            _ => None,
        }
    }

    fn is_ending(self, now: u64) -> bool {
        let notice = self.until.saturating_sub(self.from) / NOTICE_DIVISOR;
        now >= self.until.saturating_sub(notice.min(LONGEST_NOTICE.as_secs()))
    }
}

/// The end of a certificate that needs a renewal. It is printed as `expires at 2026-11-21T08:00:00.000Z`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Expiry {
    at: u64,
    has_passed: bool,
}

impl Expiry {
    /// Returns the first end among these lifetimes of which a node must warn at the time `now`.
    pub(crate) fn first_due(lifetimes: &[Lifetime], now: UnixTime) -> Option<Self> {
        let ending = lifetimes.iter().filter(|lifetime| lifetime.is_ending(now.as_secs()));
        let at = ending.map(|lifetime| lifetime.until).min()?;
        Some(Self { at, has_passed: at < now.as_secs() })
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.has_passed { "has expired" } else { "expires" };
        write!(f, "{verb} at {}", rfc_3339(self.at.cast_signed(), 0))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    const DAY: u64 = 86_400;

    #[test]
    fn the_dates_of_a_certificate_are_read_also_if_it_is_an_authority() {
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.is_ca = is_ca;
            params.not_before = date_time_ymd(1970, 1, 2);
            params.not_after = date_time_ymd(2100, 3, 1);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let expected = Lifetime { from: DAY, until: 4_107_542_400 };
            assert_eq!(Lifetime::of(certificate.der()), Some(expected));
        }
        assert_eq!(Lifetime::of(&b"junk"[..].into()), None);
    }

    #[test]
    fn the_warning_begins_with_the_last_fifth_of_a_lifetime_and_30_days_early_at_most() {
        let warning = |days: u64, now: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
            let expiry = Expiry::first_due(&[Lifetime { from: 0, until: days * DAY }], now);
            expiry.map(|expiry| expiry.to_string())
        };
        for (days, first_day) in [(5, 4), (90, 72), (3_650, 3_620)] {
            assert_eq!(warning(days, first_day * DAY - 1), None);
            assert!(warning(days, first_day * DAY).unwrap().starts_with("expires at"));
        }
        assert_eq!(warning(5, 6 * DAY).unwrap(), "has expired at 1970-01-06T00:00:00.000Z");
    }
}
