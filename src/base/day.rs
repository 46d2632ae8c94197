//! Days and times of the calendar, as text.

use std::fmt;

use time::{Duration, OffsetDateTime};

/// The day, in UTC, of a time in seconds since 1970. It is printed as `2026-11-21`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Day(pub(crate) u64);

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", utc(self.0.try_into().unwrap_or(i64::MAX)).date())
    }
}

/// Formats a time since 1970 as RFC 3339, in UTC.
pub(crate) fn rfc_3339(seconds: i64, millis: u32) -> String {
    let time = utc(seconds);
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z", time.date())
}

/// Converts seconds since 1970. The calendar ends with the year 9999, and a later time becomes its last second.
fn utc(seconds: i64) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH.saturating_add(Duration::seconds(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_calendar_dates() {
        for (seconds, day) in [
            (0, "1970-01-01"),
            (86_399, "1970-01-01"),
            (86_400, "1970-01-02"),
            (951_782_399, "2000-02-28"),
            (951_782_400, "2000-02-29"),
            (951_868_800, "2000-03-01"),
            (1_709_164_800, "2024-02-29"),
            (1_795_219_200, "2026-11-21"),
            (1_798_675_200, "2026-12-31"),
            (1_798_761_600, "2027-01-01"),
            (4_107_542_400, "2100-03-01"),
        ] {
            assert_eq!(Day(seconds).to_string(), day);
        }
        assert_eq!(Day(u64::MAX).to_string(), "9999-12-31");
    }
}
