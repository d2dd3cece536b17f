//! Identifies each start of an agent at init.
//!
//! A new daemon reads these keys to find out whether the running processes match the current
//! assignments.

use std::{fmt, str::FromStr};

use fleet_proto::{convert::host::parse_agent, host::Assignment};
use fleet_types::AgentId;

/// Identity of one start of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StartKey {
    pub(crate) agent: AgentId,
    pub(crate) generation: u64,
    /// Number of restarts that users had requested.
    pub(crate) restarts: u64,
    /// Number of this start within the generation, from 1; 0 for a process that only helps the
    /// running agent for a moment, or that runs a command beside the agent.
    pub(crate) start: u32,
    /// Random number, so that a daemon that lost count of the starts does not reuse a key.
    pub(crate) salt: u32,
    /// Uid of the agent, because an earlier agent with the same name had another one.
    pub(crate) uid: u32,
    /// Length of the log at the start, in bytes; none for a helper.
    pub(crate) log: Option<u64>,
}

impl StartKey {
    /// Returns the key of a process that helps the running agent for a moment.
    pub(crate) fn of_helper(agent: &AgentId, assignment: &Assignment) -> Self {
        Self {
            agent: agent.clone(),
            generation: assignment.generation,
            restarts: assignment.restarts,
            start: 0,
            salt: rand::random(),
            uid: assignment.uid,
            log: None,
        }
    }

    /// Returns whether this start belongs to `assignment`.
    pub(crate) fn is_of(&self, assignment: &Assignment) -> bool {
        self.generation == assignment.generation
            && self.uid == assignment.uid
            && self.agent.fleet.as_str() == assignment.fleet
            && self.agent.agent.as_str() == assignment.agent
    }
}

impl fmt::Display for StartKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { agent, generation, restarts, start, salt, uid, log } = self;
        write!(f, "{agent}:{generation}:{restarts}:{start}:{salt}:{uid}")?;
        log.map_or(Ok(()), |log| write!(f, ":{log}"))
    }
}

impl FromStr for StartKey {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let parts: Vec<&str> = text.split([':', '/']).collect();
        let [fleet, agent, generation, restarts, start, salt, uid, log @ ..] = parts.as_slice()
        else {
            return Err(());
        };
        let log: Option<u64> = match log {
            [] => None,
            [log] => Some(log.parse().map_err(drop)?),
            _ => return Err(()),
        };
        Ok(Self {
            agent: parse_agent(fleet, agent).map_err(drop)?,
            generation: generation.parse().map_err(drop)?,
            restarts: restarts.parse().map_err(drop)?,
            start: start.parse().map_err(drop)?,
            salt: salt.parse().map_err(drop)?,
            uid: uid.parse().map_err(drop)?,
            log,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_back() {
        let agent = parse_agent("demo", "a-1").unwrap();
        let key = StartKey {
            agent,
            generation: 3,
            restarts: 1,
            start: 2,
            salt: 77,
            uid: 5,
            log: Some(9),
        };
        assert_eq!(key.to_string().parse(), Ok(key.clone()));
        assert_eq!("demo/a-1:3:1:2:77:5".parse(), Ok(StartKey { log: None, ..key.clone() }));
        let told = Assignment {
            fleet: "demo".into(),
            agent: "a-1".into(),
            generation: 3,
            uid: 5,
            ..Assignment::default()
        };
        assert!(key.is_of(&told));
        assert!(!key.is_of(&Assignment { uid: 6, ..told.clone() }));
        assert!(!key.is_of(&Assignment { generation: 2, ..told }));
        for text in ["", "demo/a", "demo/a:1:2:3", "demo/a:x:2:3:4:5", "demo:a:1:2:3:4:5:6:7"] {
            assert_eq!(text.parse::<StartKey>(), Err(()), "{text}");
        }
    }
}
