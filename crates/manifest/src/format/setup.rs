//! The key `setup` of an agent: a command, or a map with the command and its timeout.

use std::fmt;

use fleet_proto::v1::Setup;
use fleet_text::{amount, words::duration};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, Visitor, value::MapAccessDeserializer},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    command: String,
    #[serde(default, deserialize_with = "amount::seconds")]
    timeout: u64,
}

struct Either;

impl<'de> Visitor<'de> for Either {
    type Value = Setup;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text with lines for the shell, or a map with command and timeout")
    }

    fn visit_str<E: Error>(self, command: &str) -> Result<Setup, E> {
        Ok(Setup { command: command.into(), timeout_seconds: 0 })
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Setup, A::Error> {
        let Settings { command, timeout } = Settings::deserialize(MapAccessDeserializer::new(map))?;
        // The cluster refuses a timeout that is too long.
        Ok(Setup { command, timeout_seconds: timeout.try_into().unwrap_or(u32::MAX) })
    }
}

/// Reads the key.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Setup>, D::Error> {
    from.deserialize_any(Either).map(Some)
}

/// Writes the key, as a text if possible.
pub(super) fn serialize<S: Serializer>(setup: &Option<Setup>, to: S) -> Result<S::Ok, S::Error> {
    let Setup { command, timeout_seconds } = setup.clone().unwrap_or_default();
    match timeout_seconds {
        0 => command.serialize(to),
        seconds => to.collect_map([("command", command), ("timeout", duration(seconds.into()))]),
    }
}
