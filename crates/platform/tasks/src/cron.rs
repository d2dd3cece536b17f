//! Computes the times of a cron line in a time zone.
//!
//! A line never changes its meaning, because stored schedules must keep their times. So a new line
//! that would fire at other times than it seems to is refused.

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
/// The fields of a line.
const FIELDS: [Field; 5] = [
    Field { values: "minute from 0 to 59", period: "hour", first: 0, last: 59 },
    Field { values: "hour from 0 to 23", period: "day", first: 0, last: 23 },
    Field { values: "day from 1 to 31", period: "month", first: 1, last: 31 },
    Field { values: "month from 1 to 12", period: "year", first: 1, last: 12 },
    Field { values: "weekday from 0 to 7, or MON to SUN", period: "week", first: 0, last: 6 },
];
/// Advice for a mistake without a more specific remedy.
const USUAL_ADVICE: &str = "write minute, hour, day, month and weekday, such as \"0 8 * * 1-5\"";

/// A field of a line.
struct Field {
    values: &'static str,
    /// The time after which the values repeat.
    period: &'static str,
    first: u32,
    last: u32,
}

impl Field {
    /// Rewrites the forms `5/15` and `22-6` of other programs in the syntax of crontab.
    fn rewritten(&self, item: &str) -> String {
        let Self { first, last, .. } = self;
        match (item.split_once('-'), item.split_once('/')) {
            (None, Some((start, step))) => format!("{start}-{last}/{step}"),
            (Some((start, end)), None) => format!("{start}-{last},{first}-{end}"),
            _ => item.into(),
        }
    }

    /// Describes a step that is longer than the period of the field.
    fn long_step(&self, item: &str) -> Option<String> {
        let (range, step): (&str, &str) = item.split_once('/')?;
        let step: u32 = step.parse().ok()?;
        let start: String =
            range.split_once('-').map_or_else(|| self.first.to_string(), |it| it.0.into());
        (step > self.last - self.first + 1).then(|| {
            format!(
                "{item:?} means the same as {start:?}, because a step begins anew each {}, as in \
                 crontab: put the step into a larger field, or list the times",
                self.period
            )
        })
    }
}

/// The times of a schedule.
pub struct Times {
    cron: Cron,
    zone: TimeZone,
}

fn refusal(line: &str, why: impl std::fmt::Display, advice: &str) -> Status {
    let why: String = format!("{line:.80?} is no cron line ({why}): {advice}");
    invalid_field("CRON_INVALID", "schedule.cron", line, why)
}

/// Returns the refusal of a cron line.
pub fn invalid_line(line: &str, why: impl std::fmt::Display) -> Status {
    refusal(line, why, USUAL_ADVICE)
}

/// Names the field that makes a line invalid, because the parser's own errors name none.
fn fault(parser: &CronParser, line: &str) -> Option<Status> {
    if line.starts_with("CRON_TZ=") || line.starts_with("TZ=") {
        let advice: &str = "state the zone with --zone, or with the key `zone`";
        return Some(refusal(line, "the line names a time zone", advice));
    }
    if line.starts_with('@') {
        let advice: &str = "write @hourly, @daily, @weekly, @monthly or @yearly, or a step such as \
                            \"*/15 * * * *\" or \"0 */2 * * *\"";
        return Some(refusal(line, "a schedule fires at times of the clock", advice));
    }
    let texts: Vec<&str> = line.split_whitespace().collect();
    if texts.len() != FIELDS.len() {
        let why: String = format!("{} fields instead of {}", texts.len(), FIELDS.len());
        return Some(invalid_line(line, why));
    }
    texts.iter().zip(&FIELDS).enumerate().find_map(|(position, (text, field))| {
        let is_valid = |text: &str| -> bool {
            let mut alone: [&str; 5] = ["*"; FIELDS.len()];
            alone[position] = text;
            parser.parse(&alone.join(" ")).is_ok()
        };
        if is_valid(text) {
            return None;
        }
        let mend = |item: &str| if is_valid(item) { item.into() } else { field.rewritten(item) };
        let mended: String = text.split(',').map(mend).collect::<Vec<String>>().join(",");
        Some(if is_valid(&mended) {
            let why: &str = "a range must ascend, and a step needs a range";
            refusal(line, why, &format!("write {mended:?} instead of {text:?}"))
        } else {
            invalid_line(line, format!("{text:?} is no {}", field.values))
        })
    })
}

/// Describes a line whose days crontab combines differently.
///
/// Crontab needs both the day and the weekday if either field begins with `*`. The parser does so
/// only for a `*` without a step, or for a `+` before the weekday.
fn other_days(texts: &[&str]) -> Option<String> {
    let [minute, hour, day, month, weekday] = *texts else { return None };
    let is_any = |text: &str| matches!(text.split(',').next(), Some("*" | "?"));
    let needs_both: bool = is_any(day) || is_any(weekday) || weekday.starts_with('+');
    (!needs_both && (day.starts_with('*') || weekday.starts_with('*'))).then(|| {
        format!(
            "the line fires when the day fits {day:?} or the weekday fits {weekday:?}, but crontab \
             needs both: write \"{minute} {hour} {day} {month} +{weekday}\" for crontab's times, \
             or a range such as 1-31/2 in place of */2 for these times"
        )
    })
}

/// Returns the ways in which a valid line differs from crontab, or from its apparent meaning.
pub fn warnings(line: &str) -> Vec<String> {
    let texts: Vec<&str> = line.split_whitespace().collect();
    texts
        .iter()
        .zip(&FIELDS)
        .filter_map(|(text, field)| text.split(',').find_map(|item| field.long_step(item)))
        .chain(other_days(&texts))
        .collect()
}

/// Refuses a line that has [`warnings`].
pub fn check_new(line: &str) -> Result<(), Status> {
    let Some(why) = warnings(line).into_iter().next() else { return Ok(()) };
    Err(invalid_field("CRON_INVALID", "schedule.cron", line, why))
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
        let cron = parser
            .parse(line)
            .map_err(|error| fault(&parser, line).unwrap_or_else(|| invalid_line(line, error)))?;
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
    pub fn latest(&self, time: Timestamp) -> Option<Timestamp> {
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
    fn a_stored_line_that_misleads_keeps_its_times() {
        for (line, expected) in [
            ("0 8 */2 * 1", "03 05 07"),
            ("0 8 */1 * MON", "02 03 04"),
            ("0 8 1-7 * */7", "02 03 04"),
            ("*/90 * * * *", "01 01 01"),
            ("0 */48 * * *", "02 03 04"),
        ] {
            let times: Vec<String> = next_three(line, "2030-01-01T12:00:00Z");
            let days: Vec<&str> = times.iter().map(|time| &time[12..14]).collect();
            assert_eq!(days.join(" "), expected, "{line}");
        }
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
