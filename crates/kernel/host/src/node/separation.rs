//! Keeps the kernel's port filter in step with the assignments, so that fleets stay separated.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    hash::{BuildHasher, RandomState},
    io,
    os::unix::fs::MetadataExt,
    sync::{Mutex, MutexGuard},
};

use fleet_definition::{
    definition::Definition,
    launch_plan::{NodeContext, block},
};
use fleet_mutants::{Mutant, planted};
use fleet_process::{Audience, Group, PortFilter, PortRules};
use fleet_proto::{convert::host::parse_agent, host::Assignment};
use fleet_types::{AgentId, limits::BUILD_UIDS};

/// The port filter of this node.
pub(crate) struct Separation {
    filter: PortFilter,
    /// Turns the names of fleets into numbers. Its key is random, so nobody can plan a collision.
    fleets: RandomState,
    /// The agents that the filter knows, by uid.
    agents: Mutex<BTreeMap<u32, AgentId>>,
    /// Inodes of the control groups that have the filter.
    covered: Mutex<BTreeSet<u64>>,
}

impl Separation {
    /// Replaces the filter of an earlier daemon on the `parents` of the agents' control groups.
    /// The error says what the node lacks.
    pub(crate) fn start<'a>(
        node: &NodeContext,
        assignments: impl IntoIterator<Item = &'a Assignment>,
        parents: impl IntoIterator<Item = &'a Group>,
    ) -> Result<Self, String> {
        let lack = |error: io::Error| format!("fleets are not separated: bpf: {error}");
        let separation: Self = Self {
            filter: PortFilter::new(node.entry_port).map_err(lack)?,
            fleets: RandomState::new(),
            agents: Mutex::default(),
            covered: Mutex::default(),
        };
        // Fill the table first, because agents may run already.
        assignments.into_iter().try_for_each(|it| separation.set(node, it)).map_err(lack)?;
        parents.into_iter().try_for_each(|it| separation.cover(it)).map_err(lack)?;
        Ok(separation)
    }

    /// Applies the filter to a parent group that lacks it, such as a group that was created again.
    pub(crate) fn cover(&self, parent: &Group) -> io::Result<()> {
        let inode: u64 = fs::metadata(parent.path())?.ino();
        let mut covered: MutexGuard<'_, BTreeSet<u64>> =
            self.covered.lock().expect("no holder panics");
        if !covered.contains(&inode) {
            self.filter.cover(parent)?;
            covered.insert(inode);
        }
        Ok(())
    }

    /// Puts the rules of an assignment in force, also for an agent that runs.
    pub(crate) fn set(&self, node: &NodeContext, assignment: &Assignment) -> io::Result<()> {
        // The host refuses an invalid name later, and starts no agent of an unknown runtime.
        let Ok(id) = parse_agent(&assignment.fleet, &assignment.agent) else { return Ok(()) };
        let runtime: Option<&Definition> = node.definition(assignment).ok();
        let open: &[u32] = assignment.spec.as_ref().map_or(&[], |spec| &spec.open_ports);
        let audience = |number: u16| {
            if runtime.is_some_and(|runtime| runtime.is_private(number)) {
                Audience::Nobody
            } else if open.contains(&number.into()) {
                Audience::All
            } else {
                Audience::Fleet
            }
        };
        let fleet: u64 = self.fleets.hash_one(&assignment.fleet);
        let fleet = if planted(Mutant::OneFleetForPorts) { 0 } else { fleet };
        let rules: PortRules = PortRules::new(fleet, block(assignment), audience);
        self.filter.set(assignment.uid, &rules)?;
        // The rules of a build stay until the next build, because its agent may be elsewhere.
        if !BUILD_UIDS.contains(&assignment.uid) {
            self.agents.lock().expect("no holder panics").insert(assignment.uid, id);
        }
        Ok(())
    }

    /// Removes the rules of the agents that have left the node.
    pub(crate) fn retain(&self, may_run: impl Fn(&AgentId) -> bool) {
        // The next call repeats a removal that has failed.
        let stays = |uid: &u32, id: &mut AgentId| may_run(id) || self.filter.remove(*uid).is_err();
        self.agents.lock().expect("no holder panics").retain(stays);
    }
}
