//! Days and times of the calendar, as text.

use std::fmt;

/// The day, in UTC, of a time in seconds since 1970. It is printed as `2026-11-21`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Day(pub(crate) u64);

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&date((self.0 / 86_400).cast_signed()))
    }
}

/// Formats a time since 1970 as RFC 3339, in UTC.
pub(crate) fn rfc_3339(seconds: i64, millis: u32) -> String {
    let date = date(seconds.div_euclid(86_400));
    let second = seconds.rem_euclid(86_400);
    format!("{date}T{:02}:{:02}:{:02}.{millis:03}Z", second / 3_600, second / 60 % 60, second % 60)
}

/// Formats a number of days since 1970 as `YYYY-MM-DD`, with Howard Hinnant's algorithm `civil_from_days`.
///
/// It finds the cycle of 400 years, the year in that cycle, and the day in that year. Years begin in March here, so
/// that a leap day comes last. 1,460, 36,524 and 146,096 correct for the leap rules of 4, 100 and 400 years. From March
/// on, five months have 153 days. January and February belong to the next calendar year.
fn date(days: i64) -> String {
    const DAYS_OF_400_YEARS: i64 = 146_097;
    let days = days + 719_468; // Since the first of March of the year 0.
    let day = days.rem_euclid(DAYS_OF_400_YEARS);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day_of_month = day - (153 * month + 2) / 5 + 1;
    let (month, year_carry) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    let year = days.div_euclid(DAYS_OF_400_YEARS) * 400 + year + year_carry;
    format!("{year:04}-{month:02}-{day_of_month:02}")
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
        assert!(!Day(u64::MAX).to_string().is_empty());
    }
}
