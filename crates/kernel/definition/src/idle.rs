//! Describes how the agents of a runtime doze, sleep and stop.

use fleet_proto::{host::Assignment, v1::agent_spec::Idle};
use fleet_text::amount;
use fleet_types::{Resources, limits::FREEZE_SECONDS_MAX};
use serde::{Deserialize, Deserializer, de::Error};

use crate::{
    conversation::Exchange,
    definition::{Definition, RequestsTable},
};

/// Shortest and longest freeze of a waiting dozer, in milliseconds.
const FREEZE_MS_MIN: u64 = 1_000;
const FREEZE_MS_MAX: u64 = FREEZE_SECONDS_MAX * 1_000;

/// Most memory that a runtime may state for a wake, in bytes.
const WAKE_BYTES_MAX: u64 = 1 << 40;

/// Treatment of an agent that has nothing to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IdleMode {
    /// The agent keeps all its memory.
    #[default]
    Stay,
    /// The agent keeps running, and the node may move its memory to swap.
    Doze,
    /// The agent dozes, and the host freezes it.
    Sleep,
    /// The host ends the agent, and the next call starts it. Only an agent's owner can choose this.
    #[serde(skip_deserializing)]
    Stop,
}

impl IdleMode {
    /// Returns the name that users write.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Stay => "stay",
            Self::Doze => "doze",
            Self::Sleep => "sleep",
            Self::Stop => "stop",
        }
    }
}

/// The table `idle` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IdleTable {
    /// Treatment of an agent that states none.
    default: IdleMode,
    /// Arguments that follow the program of an agent whose memory may go to swap.
    pub(crate) arguments: Vec<String>,
    /// Memory that the node leaves to a dozing agent, in bytes.
    #[serde(deserialize_with = "amount::size")]
    pub floor_bytes: u64,
    /// Memory that an agent reads back from swap for an answer, in bytes.
    #[serde(deserialize_with = "wake_size")]
    pub wake_bytes: u64,
    /// Longest freeze of a dozer that waits on a crowded node, in milliseconds; 0 for no freezes.
    #[serde(deserialize_with = "freeze_length")]
    pub freeze_ms: u64,
    /// Resting memory and processor time that a node reserves for a dozing agent.
    dozing: RequestsTable,
    /// The same for a sleeping agent.
    sleeping: RequestsTable,
    /// Asks for the time of the agent's next job, in milliseconds since 1970.
    pub next_job: Option<Exchange>,
    /// Asks the agent to begin no new work. The reply becomes `{suspension}`, and a failure says
    /// why the agent is busy.
    pub suspend: Option<Exchange>,
    /// Lets the agent work again. Variable: `{suspension}`.
    pub resume: Option<Exchange>,
}

fn wake_size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    match amount::size(from)? {
        bytes @ 0..=WAKE_BYTES_MAX => Ok(bytes),
        bytes => Err(Error::custom(format!("{bytes} bytes are too many: use at most 1T"))),
    }
}

fn freeze_length<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    match u64::deserialize(from)? {
        ms @ (0 | FREEZE_MS_MIN..=FREEZE_MS_MAX) => Ok(ms),
        ms => Err(Error::custom(format!(
            "{ms} is out of range: use {FREEZE_MS_MIN} to {FREEZE_MS_MAX}, or 0 for no freezes"
        ))),
    }
}

impl Default for IdleTable {
    fn default() -> Self {
        Self {
            default: IdleMode::Stay,
            arguments: Vec::new(),
            floor_bytes: 16 << 20,
            wake_bytes: 512 << 20,
            freeze_ms: FREEZE_MS_MAX,
            dozing: RequestsTable::default(),
            sleeping: RequestsTable::default(),
            next_job: None,
            suspend: None,
            resume: None,
        }
    }
}

impl IdleTable {
    /// Returns whether the host has to talk to an agent that falls asleep or wakes.
    pub(crate) fn has_exchanges(&self) -> bool {
        self.next_job.is_some() || self.suspend.is_some() || self.resume.is_some()
    }

    /// Returns the treatment of an agent whose specification states `stated`.
    pub fn mode(&self, stated: Idle) -> IdleMode {
        match stated {
            Idle::Unspecified => self.default,
            Idle::Stay => IdleMode::Stay,
            Idle::Doze => IdleMode::Doze,
            Idle::Sleep => IdleMode::Sleep,
            Idle::Stop => IdleMode::Stop,
        }
    }
}

impl Definition {
    /// Returns the treatment of the agent of an assignment.
    pub fn idle_mode(&self, assignment: &Assignment) -> IdleMode {
        self.idle.mode(assignment.spec.as_ref().map(|spec| spec.idle()).unwrap_or_default())
    }

    /// Returns the requests of an agent with this treatment that states none.
    pub fn requests_for(&self, mode: IdleMode) -> Resources {
        let at_work = self.requests.requests();
        let at_rest = match mode {
            IdleMode::Stay | IdleMode::Stop => return at_work,
            IdleMode::Doze => self.idle.dozing,
            IdleMode::Sleep => self.idle.sleeping,
        };
        let cpu_millis =
            if at_rest.cpu_millis > 0 { at_rest.cpu_millis } else { at_work.cpu_millis };
        Resources { cpu_millis, resting_memory_bytes: at_rest.memory_bytes, ..at_work }
    }
}
