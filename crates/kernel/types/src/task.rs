//! Ids of tasks, and the groups of agents that get tasks.

use alloc::string::String;
use core::{fmt, ops::RangeInclusive, str::FromStr};

use crate::{AgentName, FleetName};

/// Bits of an id that number the tasks of a batch.
const MEMBER_BITS: u64 = 0x3ff;

/// Id of a task or of a batch, written as 16 hexadecimal digits.
///
/// A submission gets an id whose last ten bits are 0. A single task has that id, and the tasks of a
/// batch have the ids that follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId(pub u64);

impl TaskId {
    /// The lowest id.
    pub const FIRST: Self = Self(0);
    /// The highest id.
    pub const LAST: Self = Self(u64::MAX);

    /// Returns the id of the submission that this task belongs to.
    #[must_use]
    pub fn submission(self) -> Self {
        Self(self.0 & !MEMBER_BITS)
    }

    /// Returns the id of this task's batch; none for a single task.
    pub fn batch(self) -> Option<Self> {
        (self != self.submission()).then(|| self.submission())
    }

    /// Returns the ids that this id stands for: all tasks of a submission, or one task of a batch.
    pub fn members(self) -> RangeInclusive<Self> {
        self..=if self.batch().is_some() { self } else { Self(self.0 | MEMBER_BITS) }
    }
}

/// Error for a text that is no id of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidTaskId(String);

impl fmt::Display for InvalidTaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is no id of a task, which has 16 hexadecimal digits", self.0)
    }
}

impl core::error::Error for InvalidTaskId {}

impl FromStr for TaskId {
    type Err = InvalidTaskId;

    fn from_str(text: &str) -> Result<Self, InvalidTaskId> {
        let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_id);
        number.map(Self).ok_or_else(|| InvalidTaskId(text.chars().take(80).collect()))
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One agent of a fleet, or the agents whose names fit a pattern with one `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// Fleet of the agents.
    pub fleet: FleetName,
    pattern: String,
}

/// Error for a text that names neither an agent nor a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidGroup(String);

impl fmt::Display for InvalidGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} names no agent and no group: write shop/web-1, or shop/web-*", self.0)
    }
}

impl core::error::Error for InvalidGroup {}

impl Group {
    /// Returns the group of all agents of a fleet, which sorts before the fleet's other groups.
    pub fn all_of(fleet: FleetName) -> Self {
        Self { fleet, pattern: "*".into() }
    }

    /// Returns the name or the pattern, without the fleet.
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// Returns the name of the only member, unless the group has a pattern.
    pub fn single(&self) -> Option<AgentName> {
        self.pattern.parse().ok()
    }

    /// Returns whether the agent of this name in the group's fleet is a member.
    pub fn contains(&self, name: &AgentName) -> bool {
        let name = name.as_str();
        self.pattern.split_once('*').map_or(name == self.pattern, |(start, end)| {
            name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
        })
    }
}

impl FromStr for Group {
    type Err = InvalidGroup;

    fn from_str(text: &str) -> Result<Self, InvalidGroup> {
        let parsed = text.split_once('/').and_then(|(fleet, pattern)| {
            pattern.replacen('*', "a", 1).parse::<AgentName>().ok()?;
            Some(Self { fleet: fleet.parse().ok()?, pattern: pattern.into() })
        });
        parsed.ok_or_else(|| InvalidGroup(text.chars().take(100).collect()))
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.fleet, self.pattern)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_the_agents_that_fit_its_pattern() {
        let has = |group: &str, name: &str| {
            group.parse::<Group>().unwrap().contains(&name.parse().unwrap())
        };
        assert!(has("f/web-*", "web-12") && has("f/*", "a") && has("f/a*a", "aa"));
        assert!(!has("f/web", "web-1") && !has("f/a*a", "a") && !has("f/*-1", "web-12"));
        for wrong in ["f", "f/", "f/**", "*/a", "f/A", "f/a/b"] {
            assert!(wrong.parse::<Group>().is_err(), "{wrong}");
        }
    }
}
