//! The environment variables that give an agent its own place: its HOME, user, ports and identity.
//!
//! The host sets these variables for every agent, and a runtime may reserve more. A value of the
//! agent's owner must not replace them, otherwise the agent works in another agent's files or
//! listens on another agent's ports. The API refuses such a value. Specs that an older release
//! stored may still have one, so the host leaves it out.

use std::collections::BTreeMap;

use fleet_proto::{convert::setup::FOLDER, host::Assignment};
use fleet_types::RuntimeName;

use crate::{definition::Definition, registry::Runtimes};

/// Variables that the host sets for every agent, beside those that begin with [`CLUSTER_PREFIX`].
const SET_BY_HOST: [&str; 5] = ["HOME", "USER", "LOGNAME", "PORT_BASE", "PORT_COUNT"];
/// The first letters of variables that tell an agent about the cluster and itself.
const CLUSTER_PREFIX: &str = "FLEET_";
/// The folders in which programs are looked for. An owner may add to these, and cannot remove any.
pub(crate) const PATH: &str = "PATH";

/// Returns whether the host decides on `variable`, whatever the runtime.
fn is_set_by_host(variable: &str) -> bool {
    SET_BY_HOST.contains(&variable) || variable.starts_with(CLUSTER_PREFIX)
}

impl Definition {
    /// Returns whether the owner of an agent must leave `variable` to the host.
    pub fn reserves(&self, variable: &str) -> bool {
        is_set_by_host(variable)
            || self.reserved_environment.contains_key(variable)
            || self.forbidden_environment.iter().any(|forbidden| forbidden == variable)
    }

    /// Returns whether the host or the runtime may give `variable` to an agent.
    pub fn gives(&self, variable: &str) -> bool {
        is_set_by_host(variable)
            || [PATH, "LC_CTYPE", "PYTHONUNBUFFERED"].contains(&variable)
            || self.environment.contains_key(variable)
            || self.reserved_environment.contains_key(variable)
            || self.model().is_some_and(|it| it.environment.contains_key(variable))
    }
}

impl Runtimes {
    /// Returns the variables of an agent's own environment that are left to the host.
    pub fn reserved_variables<'a>(
        &self,
        runtime: &RuntimeName,
        environment: &'a [(String, String)],
    ) -> Vec<&'a (String, String)> {
        let definition: Option<&Definition> = self.get(runtime);
        let is_reserved = |variable: &str| match definition {
            Some(definition) => definition.reserves(variable),
            None => is_set_by_host(variable),
        };
        environment.iter().filter(|(variable, _)| is_reserved(variable)).collect()
    }
}

/// Returns what an agent has instead of a value that its owner wants for `variable`.
pub fn instead(variable: &str) -> &'static str {
    match variable {
        "HOME" => "each agent has a HOME of its own for its files",
        "PORT_BASE" | "PORT_COUNT" => "an agent listens on the PORT_COUNT ports from PORT_BASE on",
        "USER" | "LOGNAME" => "each agent runs as a user of its own",
        "TMPDIR" => "each agent has a folder of its own for temporary files",
        _ => "other names are free",
    }
}

/// Tells an agent with a setup where the results and the downloads of the setup lie.
pub(crate) fn add_for_setup(
    environment: &mut BTreeMap<String, String>,
    assignment: &Assignment,
    home: &str,
) {
    if assignment.spec.as_ref().is_none_or(|spec| spec.setup.is_none()) {
        return;
    }
    let current = format!("{home}/{FOLDER}/current");
    let cache = format!("{home}/{FOLDER}/cache");
    add(environment, PATH.into(), format!("{current}/bin"));
    environment.insert("FLEET_SETUP_DIR".into(), current);
    // The caches of pip and npm would otherwise be copied and backed up with HOME.
    environment.entry("XDG_CACHE_HOME".into()).or_insert_with(|| cache.clone());
    environment.entry("npm_config_cache".into()).or_insert_with(|| format!("{cache}/npm"));
    environment.insert("FLEET_CACHE_DIR".into(), cache);
}

/// Adds an agent's own variables to those of its host and runtime, and returns the names of those
/// left out.
pub(crate) fn add_own(
    environment: &mut BTreeMap<String, String>,
    own: BTreeMap<String, String>,
    definition: &Definition,
) -> Vec<String> {
    let mut left_out = Vec::new();
    for (variable, value) in own {
        if definition.reserves(&variable) {
            left_out.push(variable);
        } else {
            add(environment, variable, value);
        }
    }
    left_out
}

/// Sets a variable. The folders of a `PATH` come before those that `environment` has.
pub(crate) fn add(environment: &mut BTreeMap<String, String>, variable: String, value: String) {
    let value = match environment.get(PATH).filter(|_| variable == PATH) {
        Some(earlier) => in_front(&value, earlier),
        None => value,
    };
    environment.insert(variable, value);
}

/// Returns the folders of `first`, then those of `then`.
fn in_front(first: &str, then: &str) -> String {
    let folders = first.split(':').chain(then.split(':'));
    // An empty name stands for the working directory, in which nobody looks for programs on
    // purpose.
    let folders: Vec<&str> = folders.filter(|folder| !folder.is_empty()).collect();
    folders.join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn built_in(runtime: &str) -> Definition {
        let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
        runtimes.get(&runtime.parse().unwrap()).unwrap().clone()
    }

    fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_host_decides_on_what_places_an_agent() {
        let (exec, openclaw) = (built_in("exec"), built_in("openclaw"));
        for variable in
            ["HOME", "USER", "LOGNAME", "PORT_BASE", "PORT_COUNT", "FLEET_AGENT", "TMPDIR"]
        {
            assert!(exec.reserves(variable) && openclaw.reserves(variable), "{variable}");
        }
        for variable in ["OPENCLAW_STATE_DIR", "OPENCLAW_HOME", "OPENCLAW_GATEWAY_PORT"] {
            assert!(openclaw.reserves(variable) && !exec.reserves(variable), "{variable}");
        }
        for variable in ["PATH", "LANG", "LC_CTYPE", "PORT", "NODE_ENV", "HOMEPAGE", "home"] {
            assert!(!exec.reserves(variable) && !openclaw.reserves(variable), "{variable}");
        }
    }

    #[test]
    fn a_stored_spec_cannot_replace_the_place_of_its_agent() {
        let mut environment = variables(&[("HOME", "/h"), ("PATH", "/usr/bin:/bin"), ("A", "1")]);
        let own = variables(&[("HOME", "/root"), ("PATH", "/opt/mine:"), ("A", "2"), ("B", "3")]);
        let left_out = add_own(&mut environment, own, &built_in("exec"));
        assert_eq!(left_out, ["HOME"]);
        let path = "/opt/mine:/usr/bin:/bin";
        assert_eq!(
            environment,
            variables(&[("HOME", "/h"), ("PATH", path), ("A", "2"), ("B", "3")])
        );
    }
}
