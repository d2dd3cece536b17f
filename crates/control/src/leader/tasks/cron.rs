//! Computes the times of a cron line in a time zone.

use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Seconds, Year},
};
use fleet_proto::error::invalid_field;
use fleet_types::Timestamp;
use jiff::{ZonedDateTime, tz::TimeZone};
use tonic::Status;

/// Longest cron line or name of a zone, in bytes.
const LINE_BYTES_MAX: usize = 256;
/// The fields of a line, with their values.
const FIELDS: [&str; 5] = [
    "minute from 0 to 59",
    "hour from 0 to 23",
    "day from 1 to 31",
    "month from 1 to 12",
    "weekday from 0 to 7, or MON to SUN",
];

/// The times of a schedule.
pub struct Times {
    cron: Cron,
    zone: TimeZone,
}

/// Returns the refusal of a cron line.
pub fn invalid_line(line: &str, why: impl std::fmt::Display) -> Status {
    let why = format!(
        "{line:.80?} is no cron line ({why}): write minute, hour, day, month and weekday, such as \
         \"0 8 * * 1-5\""
    );
    invalid_field("CRON_INVALID", "schedule.cron", line, why)
}

/// Names the field that makes a line invalid, because the parser's own errors name none.
fn fault(parser: &CronParser, line: &str) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    if fields.len() != FIELDS.len() {
        return Some(format!("{} fields instead of {}", fields.len(), FIELDS.len()));
    }
    let mut named = fields.iter().zip(FIELDS).enumerate();
    named.find_map(|(position, (field, name))| {
        let mut alone = ["*"; FIELDS.len()];
        alone[position] = field;
        parser.parse(&alone.join(" ")).is_err().then(|| format!("{field:?} is no {name}"))
    })
}

fn timestamp(time: &ZonedDateTime) -> Option<Timestamp> {
    u64::try_from(time.timestamp().as_millisecond()).ok().map(Timestamp)
}

impl Times {
    /// Parses a line with five fields, and the name of a zone.
    pub fn parse(line: &str, zone: &str) -> Result<Self, Status> {
        if line.len() > LINE_BYTES_MAX {
            return Err(invalid_line(line, format!("it has over {LINE_BYTES_MAX} bytes")));
        }
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(line).map_err(|error| {
            invalid_line(line, fault(&parser, line).unwrap_or_else(|| error.to_string()))
        })?;
        let found = (zone.len() <= LINE_BYTES_MAX).then(|| TimeZone::get(zone).ok()).flatten();
        let zone = found.ok_or_else(|| {
            let why =
                format!("{zone:.80?} is no time zone: write one such as Europe/Madrid or UTC");
            invalid_field("ZONE_UNKNOWN", "schedule.zone", zone, why)
        })?;
        Ok(Self { cron, zone })
    }

    /// Returns a time without its milliseconds, in the zone.
    fn local(&self, time: Timestamp) -> Option<ZonedDateTime> {
        let time = jiff::Timestamp::from_second(i64::try_from(time.0 / 1_000).ok()?).ok()?;
        Some(time.to_zoned_datetime(self.zone.clone()))
    }

    /// Returns the first time after `time`; none if the line has no further time.
    pub fn after(&self, time: Timestamp) -> Option<Timestamp> {
        timestamp(&self.cron.find_next_occurrence(&self.local(time)?, false).ok()?)
    }

    /// Returns the last time that is not after `time`.
    pub(super) fn latest(&self, time: Timestamp) -> Option<Timestamp> {
        timestamp(&self.cron.find_previous_occurrence(&self.local(time)?, true).ok()?)
    }

    /// Returns a time as clocks in the zone show it.
    pub fn show(&self, time: Timestamp) -> String {
        self.local(time)
            .map(|it| it.strftime("%a %Y-%m-%d %H:%M %Z").to_string())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_three(line: &str, from: &str) -> Vec<String> {
        let times = Times::parse(line, "Europe/Madrid").unwrap();
        let from = from.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        let first = times.after(Timestamp(from.try_into().unwrap()));
        let all = std::iter::successors(first, |time| times.after(*time));
        all.take(3).map(|time| times.show(time)).collect()
    }

    #[test]
    fn a_fixed_time_fires_once_when_the_clocks_skip_or_repeat_it() {
        let spring = next_three("30 2 * * *", "2027-03-27T00:00:00Z");
        let expected =
            ["Sat 2027-03-27 02:30 CET", "Sun 2027-03-28 03:00 CEST", "Mon 2027-03-29 02:30 CEST"];
        assert_eq!(spring, expected);
        let autumn = next_three("30 2 * * *", "2027-10-30T00:00:00Z");
        let expected =
            ["Sat 2027-10-30 02:30 CEST", "Sun 2027-10-31 02:30 CEST", "Mon 2027-11-01 02:30 CET"];
        assert_eq!(autumn, expected);
    }

    #[test]
    fn a_refusal_names_the_field_and_the_value() {
        for line in ["0 8 * *", "0 25 * * *", "0 0 8 * * *", "0 8 * * MONDY", ""] {
            let refusal = Times::parse(line, "UTC").err().unwrap();
            assert!(
                refusal.message().starts_with(&format!("schedule.cron: {line:?}")),
                "{refusal}"
            );
        }
        let refusal = Times::parse("0 25 * * *", "UTC").err().unwrap();
        assert!(refusal.message().contains("\"25\" is no hour"), "{refusal}");
        let refusal = Times::parse("@daily", "Europe/Madird").err().unwrap();
        assert!(refusal.message().starts_with("schedule.zone: \"Europe/Madird\""), "{refusal}");
        assert_eq!(Times::parse("0 0 30 2 *", "UTC").unwrap().after(Timestamp(0)), None);
    }
}
