//! The keys `setup` and `build` of an agent: each is a command, or a map with the command and more.

use std::{fmt, marker::PhantomData};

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

impl From<String> for Settings {
    fn from(command: String) -> Self {
        Self { command, timeout: 0 }
    }
}

/// Reads the map `T`, or a text that stands for its command.
struct Either<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + From<String>> Visitor<'de> for Either<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text with lines for the shell, or a map with command and timeout")
    }

    fn visit_str<E: Error>(self, command: &str) -> Result<T, E> {
        Ok(command.to_owned().into())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map))
    }
}

/// Narrows a timeout. The cluster refuses a timeout that is too long.
fn seconds(timeout: u64) -> u32 {
    timeout.try_into().unwrap_or(u32::MAX)
}

/// Reads the key `setup`.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Setup>, D::Error> {
    let Settings { command, timeout } = from.deserialize_any(Either::<Settings>(PhantomData))?;
    Ok(Some(Setup { command, timeout_seconds: seconds(timeout) }))
}

/// Writes the key `setup`, as a text if possible.
pub(super) fn serialize<S: Serializer>(setup: &Option<Setup>, to: S) -> Result<S::Ok, S::Error> {
    let Setup { command, timeout_seconds } = setup.clone().unwrap_or_default();
    match timeout_seconds {
        0 => command.serialize(to),
        seconds => to.collect_map([("command", command), ("timeout", duration(seconds.into()))]),
    }
}

/// The key `build`.
pub(super) mod build {
    use std::marker::PhantomData;

    use fleet_proto::v1::Build;
    use fleet_text::{amount, words::duration};
    use serde::{Deserialize, Deserializer, Serializer, ser::SerializeMap};

    use super::{Either, seconds};

    #[derive(Default, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Settings {
        command: String,
        #[serde(default)]
        inputs: Vec<String>,
        #[serde(default)]
        variables: Vec<String>,
        #[serde(default, deserialize_with = "amount::seconds")]
        timeout: u64,
    }

    impl From<String> for Settings {
        fn from(command: String) -> Self {
            Self { command, ..Self::default() }
        }
    }

    pub(in crate::format) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Build>, D::Error> {
        let Settings { command, inputs, variables, timeout } =
            from.deserialize_any(Either::<Settings>(PhantomData))?;
        Ok(Some(Build { command, inputs, variables, timeout_seconds: seconds(timeout) }))
    }

    pub(in crate::format) fn serialize<S: Serializer>(
        build: &Option<Build>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let build: Build = build.clone().unwrap_or_default();
        let mut map = to.serialize_map(None)?;
        for (key, list) in [("inputs", &build.inputs), ("variables", &build.variables)] {
            if !list.is_empty() {
                map.serialize_entry(key, list)?;
            }
        }
        map.serialize_entry("command", &build.command)?;
        if build.timeout_seconds > 0 {
            map.serialize_entry("timeout", &duration(build.timeout_seconds.into()))?;
        }
        map.end()
    }
}
