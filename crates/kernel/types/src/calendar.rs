//! Months and dates of the Gregorian calendar, in UTC.

use core::{fmt, ops::RangeInclusive, str::FromStr};

use crate::Day;

/// Days of a common year before each month.
const DAYS_BEFORE: [u64; 12] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334];

/// A month in UTC, as the number of months since January 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Month(pub u32);

/// A text names no month or no day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidDate {
    /// The text names no month.
    Month,
    /// The text names no day.
    Day,
}

impl fmt::Display for InvalidDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Month => "write a month like 2026-12",
            Self::Day => "write a day of the calendar like 2026-12-01",
        })
    }
}

impl core::error::Error for InvalidDate {}

impl Month {
    /// Returns the first day of the month.
    pub fn first_day(self) -> Day {
        Day(u32::try_from(self.days_before()).unwrap_or(u32::MAX))
    }

    /// Returns the following month.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    fn days_before(self) -> u64 {
        let years: u64 = u64::from(self.0 / 12);
        let leap_days = |year: u64| -> u64 { year / 4 - year / 100 + year / 400 };
        let last_february: u64 = 1969 + years + u64::from(self.0 % 12 >= 2);
        years * 365 + DAYS_BEFORE[self.0 as usize % 12] + leap_days(last_february) - leap_days(1969)
    }
}

impl Day {
    /// Returns the month that contains the day.
    pub fn month(self) -> Month {
        // 400 years have 4,800 months and 146,097 days, so the guess is at most one month off.
        let guess: u32 = u32::try_from(u64::from(self.0) * 4_800 / 146_097).unwrap_or(0);
        let mut months = (0..=guess + 1).map(Month);
        months.rfind(|it| it.days_before() <= u64::from(self.0)).unwrap_or_default()
    }
}

fn number(text: &str, range: RangeInclusive<u32>) -> Option<u32> {
    text.parse().ok().filter(|it| range.contains(it) && !text.starts_with('+'))
}

impl FromStr for Month {
    type Err = InvalidDate;

    fn from_str(text: &str) -> Result<Self, InvalidDate> {
        let month: Option<u32> = text.trim().split_once('-').and_then(|(year, month)| {
            Some((number(year, 1970..=9999)? - 1970) * 12 + number(month, 1..=12)? - 1)
        });
        month.map(Self).ok_or(InvalidDate::Month)
    }
}

impl FromStr for Day {
    type Err = InvalidDate;

    fn from_str(text: &str) -> Result<Self, InvalidDate> {
        let day: Option<Self> = text.trim().rsplit_once('-').and_then(|(month, day)| {
            let month: Month = month.parse().ok()?;
            Some(Self(month.first_day().0 + number(day, 1..=31)? - 1))
                .filter(|it| it.month() == month)
        });
        day.ok_or(InvalidDate::Day)
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:02}", 1970 + self.0 / 12, self.0 % 12 + 1)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:02}", self.month(), self.0 - self.month().first_day().0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_follow_the_calendar() {
        for (day, text) in [(0, "1970-01-01"), (11_016, "2000-02-29"), (20_000, "2024-10-04")] {
            assert_eq!(Day(day).to_string(), text);
        }
        assert!((0..50_000).all(|day| Day(day).to_string().parse() == Ok(Day(day))));
        for text in ["2100-02-29", "2026-04-31", "2026-13-01", "2026-12", "26-12-01", "2026-1-0"] {
            assert!(text.parse::<Day>().is_err(), "{text}");
        }
    }
}
