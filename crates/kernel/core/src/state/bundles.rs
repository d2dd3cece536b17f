//! Keeps the files and variables of all fleets.

use alloc::{collections::BTreeSet, string::String, sync::Arc, vec::Vec};

use fleet_types::{FleetName, Timestamp};

use crate::{
    model::{AgentSpec, Bundle},
    state::State,
};

/// Time for which a bundle stays although nothing refers to it, in milliseconds. The command that
/// refers to a new bundle follows within this time.
const UNUSED_MS: u64 = 60_000;

impl State {
    /// Returns one bundle; none for the empty digest.
    pub fn bundle(&self, fleet: &FleetName, digest: &str) -> Option<&Bundle> {
        self.tables.bundles.get(&(fleet.clone(), digest.into()))
    }

    /// Returns the bundles of all fleets.
    pub(crate) fn bundles(&self) -> impl Iterator<Item = &Bundle> {
        self.tables.bundles.values()
    }

    /// Returns the digests that a fleet and its agents have, wait for, or would get by an undo.
    pub fn used_digests(&self, name: &FleetName) -> BTreeSet<&str> {
        let Some(fleet) = self.fleets().get(name) else { return BTreeSet::new() };
        let previous = fleet.rollouts.as_ref().map(|rollouts| &rollouts.undo.shared);
        let specs = self.fleet_agents(name).flat_map(|agent| {
            let undo = agent.edits.as_ref().and_then(|edits| edits.undo.as_ref());
            [Some(&agent.spec), agent.asked.as_ref(), agent.before.as_ref(), undo]
                .into_iter()
                .flatten()
        });
        let mut used = BTreeSet::new();
        for shared in previous.into_iter().chain([&fleet.shared]) {
            used.extend([&shared.files, &shared.environment].map(String::as_str));
        }
        for spec @ AgentSpec { files, shared, .. } in specs.map(Arc::as_ref) {
            used.insert(spec.skills());
            used.extend([files, &shared.files, &shared.environment].map(String::as_str));
        }
        used
    }

    /// Returns the keys of the bundles that nothing needs at the time `now`.
    pub(crate) fn unused_bundles(&self, now: Timestamp) -> BTreeSet<(FleetName, String)> {
        let old = self.bundles().filter(|bundle| bundle.stored.plus_ms(UNUSED_MS) <= now);
        let old: Vec<&Bundle> = old.collect();
        let mut unused = BTreeSet::new();
        for of_fleet in old.chunk_by(|one, other| one.fleet == other.fleet) {
            let used = self.used_digests(&of_fleet[0].fleet);
            let left = of_fleet.iter().filter(|bundle| !used.contains(bundle.digest.as_str()));
            unused.extend(left.map(|bundle| (bundle.fleet.clone(), bundle.digest.clone())));
        }
        unused
    }

    pub(crate) fn put_bundle(&mut self, bundle: Bundle) {
        self.tables.bundles.insert((bundle.fleet.clone(), bundle.digest.clone()), bundle);
    }

    pub(crate) fn remove_bundle(&mut self, key: &(FleetName, String)) {
        self.tables.bundles.remove(key);
    }

    /// Removes all bundles of a fleet.
    pub(crate) fn remove_bundles(&mut self, fleet: &FleetName) {
        let keys = self.tables.bundles.keys().filter(|(of, _)| of == fleet);
        let keys: Vec<(FleetName, String)> = keys.cloned().collect();
        keys.iter().for_each(|key| self.remove_bundle(key));
    }
}
