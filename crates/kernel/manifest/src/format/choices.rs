//! The words for networks, for the treatment of idle agents and for the repeats of chats.

use fleet_proto::v1::{
    AgentSpec, ChatRepeats,
    agent_spec::{Idle, Network},
};
use fleet_text::words::duration;
use fleet_types::limits::IDLE_AFTER_SECONDS_MAX;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// Parses the treatment of an idle agent, and returns its number in the API.
pub fn idle(text: &str) -> Result<i32, String> {
    match text.trim().to_lowercase().as_str() {
        "" | "default" => Ok(Idle::Unspecified.into()),
        "stay" => Ok(Idle::Stay.into()),
        "doze" => Ok(Idle::Doze.into()),
        "sleep" => Ok(Idle::Sleep.into()),
        "stop" => Ok(Idle::Stop.into()),
        _ => Err(format!("idle {text:?}: use stay, doze, sleep, stop or default")),
    }
}

/// Returns the name of a treatment; empty for the default of the runtime.
pub fn idle_name(idle: Idle) -> &'static str {
    match idle {
        Idle::Unspecified => "",
        Idle::Stay => "stay",
        Idle::Doze => "doze",
        Idle::Sleep => "sleep",
        Idle::Stop => "stop",
    }
}

/// Returns an idle time as the API takes it.
///
/// # Errors
/// Names a time that is too long.
pub fn idle_after(seconds: u64) -> Result<u32, String> {
    let fitting = u32::try_from(seconds).ok().filter(|it| *it <= IDLE_AFTER_SECONDS_MAX);
    fitting.ok_or_else(|| format!("idle_after {}: use at most 1d", duration(seconds)))
}

/// Returns the treatment of an agent with its idle time, if the agent states one.
pub fn idle_words(spec: &AgentSpec) -> String {
    match spec.idle_after_seconds {
        0 => idle_name(spec.idle()).into(),
        seconds => format!("{} after {}", idle_name(spec.idle()), duration(seconds.into())),
    }
}

/// Parses the name of a network, and returns its number in the API. An empty text is the default.
pub fn network(text: &str) -> Result<i32, String> {
    match text.trim().to_lowercase().as_str() {
        "" => Ok(Network::Unspecified.into()),
        "all" => Ok(Network::All.into()),
        "internet" => Ok(Network::Internet.into()),
        "local" => Ok(Network::Local.into()),
        _ => Err(format!("network {text:?}: use all, internet or local")),
    }
}

/// Returns the name of a network; empty for the default.
pub fn network_name(network: Network) -> &'static str {
    match network {
        Network::Unspecified => "",
        Network::All => "all",
        Network::Internet => "internet",
        Network::Local => "local",
    }
}

/// Parses the widest network that the bounds of a fleet allow.
pub fn bound_network(text: &str) -> Result<i32, String> {
    network(text).map(|it| NetworkEntry(it).as_bound())
}

/// A network of a fleet in a manifest, by its number in the API.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct NetworkEntry(pub i32);

impl NetworkEntry {
    /// Returns the name of the network; empty for the default.
    pub fn name(self) -> &'static str {
        network_name(self.0.try_into().unwrap_or_default())
    }

    /// Returns the network as a bound. The cluster shows the bound `all` as unspecified.
    pub(super) fn as_bound(self) -> i32 {
        if self.name() == "all" { 0 } else { self.0 }
    }
}

impl<'de> Deserialize<'de> for NetworkEntry {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        network(&String::deserialize(from)?).map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for NetworkEntry {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

/// A fleet's `chat_repeats` in a manifest.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct RepeatsEntry(pub(super) ChatRepeats);

impl<'de> Deserialize<'de> for RepeatsEntry {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        ChatRepeats::from_word(&String::deserialize(from)?).map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for RepeatsEntry {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.0.word())
    }
}
