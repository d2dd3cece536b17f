//! Adds the files and the variables of fleets to the messages for a host.
//!
//! A host keeps a set of files for as long as one of its assignments names the set. The leader
//! therefore sends the contents only with the first such assignment of a session.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::{Agent, State};
use fleet_proto::{
    convert::files::contents,
    host::{AssignRequest, Assignment},
};

/// Digests of the file sets that the assignments of a host name, by fleet and agent.
#[derive(Default)]
pub(super) struct SentFiles(BTreeMap<(String, String), Vec<String>>);

impl SentFiles {
    /// Adds to a message the contents that the host lacks.
    pub(super) fn add_contents(&mut self, state: &State, request: &mut AssignRequest) {
        let mut known: BTreeSet<&String> = self.0.values().flatten().collect();
        for assignment in &request.put {
            for digest in assignment.file_sets.iter().filter(|digest| known.insert(digest)) {
                let fleet = assignment.fleet.parse().ok();
                let bundle = fleet.and_then(|fleet| state.bundle(&fleet, digest));
                request.file_sets.extend(bundle.map(contents));
            }
        }
        for key in &request.remove {
            self.0.remove(&(key.fleet.clone(), key.agent.clone()));
        }
        for Assignment { fleet, agent, file_sets, .. } in &request.put {
            let key = (fleet.clone(), agent.clone());
            match file_sets.is_empty() {
                true => self.0.remove(&key),
                false => self.0.insert(key, file_sets.clone()),
            };
        }
    }
}

/// Adds to an assignment the variables of the fleet that the agent does not set itself.
pub(super) fn add_environment(state: &State, agent: &Agent, assignment: &mut Assignment) {
    let shared = state.bundle(&agent.id.fleet, &agent.spec.shared.environment);
    let Some((shared, spec)) = shared.zip(assignment.spec.as_mut()) else { return };
    for (name, value) in &shared.environment {
        spec.environment.entry(name.clone()).or_insert_with(|| value.clone());
    }
}
