//! The key `schedules` of fleets.

use fleet_proto::{
    same_fields,
    v1::{Schedule, Tell},
};
use fleet_text::{amount, words::duration};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::parts::is_default;

/// Longest delay of a missed time unless a schedule states one, in seconds.
pub(crate) const CATCH_UP_S: u64 = 3_600;

/// Most attempts unless a schedule states a number.
const ATTEMPTS: u32 = 3;

/// Longest time for one attempt unless a schedule states a time, in seconds.
const ATTEMPT_S: u64 = 3_600;

/// A schedule in a manifest.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleEntry {
    /// An agent of the fleet, or a group.
    pub(crate) agent: String,
    pub(crate) cron: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) zone: String,
    pub(crate) text: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) session: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) allow_overlap: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) tell: Option<TellEntry>,
    #[serde(default, deserialize_with = "stated_seconds", serialize_with = "written_seconds")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) catch_up: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) attempts: Option<u32>,
    #[serde(default, deserialize_with = "stated_seconds", serialize_with = "written_seconds")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) attempt_timeout: Option<u64>,
    /// Absent if the manifest does not say whether the schedule should fire.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) paused: Option<bool>,
    /// Line of the schedule in the file.
    #[serde(skip)]
    pub(crate) line: Option<usize>,
}

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TellEntry {
    #[serde(skip_serializing_if = "is_default")]
    conversation: String,
    #[serde(skip_serializing_if = "is_default")]
    bot: String,
    #[serde(skip_serializing_if = "is_default")]
    notifier: String,
}

same_fields!(TellEntry => Tell { conversation, bot, notifier });

fn stated_seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    amount::seconds(from).map(Some)
}

#[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
fn written_seconds<S: Serializer>(seconds: &Option<u64>, to: S) -> Result<S::Ok, S::Error> {
    seconds.map(duration).serialize(to)
}

impl From<Schedule> for ScheduleEntry {
    fn from(schedule: Schedule) -> Self {
        let catch_up = schedule.catch_up.and_then(|it| u64::try_from(it.seconds).ok());
        Self {
            agent: schedule.recipient,
            cron: schedule.cron,
            zone: schedule.zone,
            text: schedule.text,
            session: schedule.session,
            allow_overlap: schedule.allow_overlap,
            tell: schedule.tell.map(Into::into),
            catch_up: catch_up.filter(|seconds| *seconds != CATCH_UP_S),
            attempts: Some(schedule.attempts_max)
                .filter(|it| schedule.attempts_stated || ![0, ATTEMPTS].contains(it)),
            attempt_timeout: schedule
                .attempt_timeout
                .and_then(|it| u64::try_from(it.seconds).ok())
                .filter(|seconds| *seconds != ATTEMPT_S),
            paused: schedule.paused.then_some(true),
            line: None,
        }
    }
}
