//! Classes of agents, which decide what happens to an agent whose node has lost contact with the
//! leader.
//!
//! A node cannot tell whether it is cut off itself or whether the cluster has no leader. Therefore
//! the owner of the agent chooses between continuing to run and a quick replacement.

use core::{fmt, str::FromStr};

use crate::LeaseTiming;

/// Decides how long an agent keeps running without contact to the cluster, and when it is placed on
/// another node. Later classes keep running longer than earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AgentClass {
    /// The agent ends with its node's lease and is placed on another node at once.
    #[default]
    Strict,
    /// The agent keeps running for [`AgentClass::STICKY_LEASES`] leases and is then placed on
    /// another node.
    Sticky,
    /// The agent keeps running. Only an operator can move it.
    Pinned,
}

impl AgentClass {
    /// All classes, in order.
    pub const ALL: [Self; 3] = [Self::Strict, Self::Sticky, Self::Pinned];
    /// Number of its node's leases that a sticky agent keeps running: ten minutes in the default
    /// profile.
    pub const STICKY_LEASES: u64 = 100;
    /// The lease of a pinned agent, in milliseconds: a hundred years.
    const PINNED_MS: u64 = 100 * 365 * 24 * 3_600 * 1_000;

    /// Returns the length of an agent's lease in milliseconds, if its node's lease lasts
    /// `lease_ms`.
    pub const fn lease_ms(self, lease_ms: u64) -> u64 {
        match self {
            Self::Strict => lease_ms,
            Self::Sticky => lease_ms * Self::STICKY_LEASES,
            Self::Pinned => Self::PINNED_MS,
        }
    }

    /// Returns how long a leader waits after the node's last renewal before it places an agent of
    /// this class on another node, in milliseconds. Returns `None` if the leader never does so.
    pub const fn fence_after_ms(self, timing: &LeaseTiming) -> Option<u64> {
        match self {
            Self::Pinned => None,
            Self::Strict | Self::Sticky => {
                let lease_ms = self.lease_ms(timing.lease_ms);
                Some(LeaseTiming { lease_ms, ..*timing }.fence_after_ms())
            }
        }
    }

    /// Returns the name of the class.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Sticky => "sticky",
            Self::Pinned => "pinned",
        }
    }
}

impl fmt::Display for AgentClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Error for a text that names no class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownClass;

impl fmt::Display for UnknownClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not a class: use strict, sticky or pinned")
    }
}

impl core::error::Error for UnknownClass {}

impl FromStr for AgentClass {
    type Err = UnknownClass;

    fn from_str(text: &str) -> Result<Self, UnknownClass> {
        Self::ALL.into_iter().find(|class| class.as_str() == text).ok_or(UnknownClass)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaseProfile;

    #[test]
    fn a_class_outlasts_those_before_it() {
        let timing = LeaseTiming::of(LeaseProfile::Default);
        assert_eq!(AgentClass::Strict.fence_after_ms(&timing), Some(timing.fence_after_ms()));
        assert_eq!(AgentClass::Sticky.lease_ms(timing.lease_ms), 600_000);
        assert_eq!(AgentClass::Sticky.fence_after_ms(&timing), Some(630_400));
        assert_eq!(AgentClass::Pinned.fence_after_ms(&timing), None);
        for class in AgentClass::ALL {
            assert_eq!(class.as_str().parse(), Ok(class));
        }
        assert_eq!("Strict".parse::<AgentClass>(), Err(UnknownClass));
    }
}
