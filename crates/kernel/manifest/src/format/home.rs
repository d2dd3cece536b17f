//! The key `home` of fleets and agents: `home: follow`, or a map with an age.

use std::fmt;

use fleet_proto::v1::{HomePolicy, home_policy::Mode};
use fleet_text::{
    amount,
    words::{duration, short},
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, Visitor, value::MapAccessDeserializer},
};

/// The key as a map.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    #[serde(skip_serializing_if = "String::is_empty")]
    mode: String,
    #[serde(deserialize_with = "amount::seconds", serialize_with = "written")]
    copy_age_max: u64,
}

fn written<S: Serializer>(seconds: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&duration(*seconds))
}

fn parse(mode: &str) -> Result<Mode, String> {
    match mode {
        "follow" => Ok(Mode::Follow),
        "exact" => Ok(Mode::Exact),
        "loose" => Ok(Mode::Loose),
        "local" => Ok(Mode::Local),
        _ => Err(format!("{mode:?} is no rule for a HOME: use follow, exact, loose or local")),
    }
}

struct Either;

impl<'de> Visitor<'de> for Either {
    type Value = Option<HomePolicy>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("follow, exact, loose, local, or a map with mode and copy_age_max")
    }

    fn visit_str<E: Error>(self, mode: &str) -> Result<Self::Value, E> {
        let mode = parse(mode).map_err(E::custom)?;
        Ok(Some(HomePolicy { mode: mode.into(), copy_age_max_seconds: 0 }))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        let Settings { mode, copy_age_max } =
            Settings::deserialize(MapAccessDeserializer::new(map))?;
        let mode = match mode.as_str() {
            "" => Mode::Unspecified,
            mode => parse(mode).map_err(A::Error::custom)?,
        };
        // The cluster refuses an age that is too large.
        let copy_age_max_seconds = u32::try_from(copy_age_max).unwrap_or(u32::MAX);
        let policy = HomePolicy { mode: mode.into(), copy_age_max_seconds };
        Ok((policy != HomePolicy::default()).then_some(policy))
    }
}

/// Reads the key.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<HomePolicy>, D::Error> {
    from.deserialize_any(Either)
}

/// Writes the key, as a single word if possible.
pub(super) fn serialize<S: Serializer>(
    policy: &Option<HomePolicy>,
    to: S,
) -> Result<S::Ok, S::Error> {
    let policy = policy.unwrap_or_default();
    let mode = match policy.mode() {
        Mode::Unspecified => String::new(),
        mode => short(mode.as_str_name()),
    };
    match u64::from(policy.copy_age_max_seconds) {
        0 => to.serialize_str(&mode),
        copy_age_max => Settings { mode, copy_age_max }.serialize(to),
    }
}
