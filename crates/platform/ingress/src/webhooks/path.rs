//! Finds the agent in the path of a webhook.

use fleet_types::AgentId;

/// Beginning of the paths of all agents.
const PREFIX: &str = "/a/";

/// Splits the path of a request into the agent's name and the path for the agent.
pub(super) fn addressee(path: &str) -> Option<(AgentId, &str)> {
    let mut parts = path.strip_prefix(PREFIX)?.splitn(3, '/');
    let (fleet, agent, _) = (parts.next()?, parts.next()?, parts.next()?);
    let id = AgentId { fleet: fleet.parse().ok()?, agent: agent.parse().ok()? };
    Some((id, &path[PREFIX.len() + fleet.len() + 1 + agent.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_names_the_agent() {
        let (id, path) = addressee("/a/shop/support/hooks/agent").unwrap();
        assert_eq!((id.to_string().as_str(), path), ("shop/support", "/hooks/agent"));
        assert_eq!(addressee("/a/shop/support/").unwrap().1, "/");
        for path in ["/", "/a/shop", "/a/shop/support", "/a//support/x", "/b/shop/support/x"] {
            assert!(addressee(path).is_none(), "{path}");
        }
    }
}
