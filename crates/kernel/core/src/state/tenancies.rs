//! Keeps the facts that outlive a fleet, and erases the records of a purged fleet.

use alloc::{collections::BTreeMap, format, string::String, sync::Arc, vec::Vec};

use fleet_types::{
    AgentId, FleetName, Revision, SecretName, Timestamp,
    limits::{FLEETS_MAX, HOMES_REMEMBERED_MAX, NAME_BYTES_MAX},
};

#[cfg(test)]
use crate::mistakes::Mistake;
use crate::{
    model::{
        Agent, AttemptEnd, ErasedGuest, Event, Fleet, Grant, Lifecycle, Models, Node, NodeStatus,
        Protection, Provider, PurgeStage, Suspension, Task, Tenancy, Usage,
    },
    state::{
        State,
        usage::{UsageRecords, usage_days, usage_on},
    },
};

/// Most records of each kind that one step of a purge erases or moves.
const STEP_MAX: usize = 500;
/// Number of records beyond which the state forgets the name that was purged first.
const TENANCIES_MAX: usize = 10 * FLEETS_MAX;

fn usage_of<'a>(
    records: &'a UsageRecords,
    fleet: &'a FleetName,
) -> impl Iterator<Item = &'a Usage> {
    usage_days(records).flat_map(move |day| usage_on(records, day, Some(fleet)))
}

fn is_more_than_claim(tenancy: &Tenancy) -> bool {
    let Tenancy { fleet, claim, is_prepared, endings, .. } = tenancy.clone();
    let is_noted: bool = claim.since.0 > 0 || is_prepared;
    !is_noted || *tenancy != Tenancy { claim, is_prepared, endings, ..Tenancy::new(fleet) }
}

/// Returns the name that remaining records use for a purged fleet, such as `shop-purged-17`.
fn archive_name(fleet: &FleetName, purge: u64) -> FleetName {
    let end: String = format!("-purged-{purge}");
    let room: usize = NAME_BYTES_MAX - end.len();
    format!("{:.room$}{end}", fleet.as_str()).parse().expect("the parts are valid in a name")
}

fn is_about(event: &Event, fleet: &FleetName) -> bool {
    event.agent.as_ref().is_some_and(|agent| agent.fleet == *fleet)
}

/// Returns whether `fleet` is among the callers, or has the agent behind a route.
fn refers_to(models: &Models, fleet: &FleetName) -> bool {
    let mut providers = models.routes.values().map(|route| &route.provider);
    models.callers.contains(fleet)
        || providers.any(|it| matches!(it, Provider::Agent(agent) if agent.fleet == *fleet))
}

/// Returns whether `other` refers to `fleet`, now or after an undo.
fn has_link(other: &Fleet, fleet: &FleetName) -> bool {
    refers_to(&other.models, fleet)
        || other.rollouts.as_ref().is_some_and(|it| refers_to(&it.undo.models, fleet))
}

/// Takes `fleet` out of the callers, and points the routes to its agents at `archive`.
///
/// The routes must stay, because the models of agents name them.
fn detach(models: &mut Models, fleet: &FleetName, archive: &FleetName) {
    models.callers.retain(|it| it != fleet);
    for route in models.routes.values_mut() {
        if let Provider::Agent(agent) = &mut route.provider
            && agent.fleet == *fleet
        {
            agent.fleet.clone_from(archive);
        }
    }
}

impl State {
    /// Returns the record of a name whose fleet has had bounds or was purged.
    pub fn tenancy(&self, fleet: &FleetName) -> Option<&Tenancy> {
        self.tables.tenancies.get(fleet)
    }

    /// Returns the guests that the bots of a fleet have erased, the oldest first.
    pub fn erased_guests(&self, fleet: &FleetName) -> &[ErasedGuest] {
        self.tenancy(fleet).map_or(&[], |it| &it.erased)
    }

    /// Returns the number of the latest erasure under an agent's name; 0 for none.
    pub fn last_erasure(&self, id: &AgentId) -> u64 {
        let erased: &[ErasedGuest] = self.erased_guests(&id.fleet);
        erased.iter().rfind(|it| it.bot == id.agent).map_or(0, |it| it.erasure)
    }

    /// Returns the blocks, opt-outs and ended links of a fleet's bots, the oldest first.
    pub fn protections(&self, fleet: &FleetName) -> &[Protection] {
        self.tenancy(fleet).map_or(&[], |it| &it.protections)
    }

    /// Returns the number of the latest protection under an agent's name; 0 for none.
    pub fn last_protection(&self, id: &AgentId) -> u64 {
        self.protections(&id.fleet).iter().rfind(|it| it.bot == id.agent).map_or(0, |it| it.number)
    }

    /// Returns the suspension of a fleet; none unless the fleet is suspended.
    pub fn suspension(&self, fleet: &FleetName) -> Option<&Suspension> {
        self.tenancy(fleet)?.suspension.as_ref()
    }

    /// Lets an agent of a suspended fleet stay stopped when the suspension ends.
    pub(crate) fn keep_stopped(&mut self, fleet: &FleetName, uid: u32) {
        if self.suspension(fleet).is_some_and(|it| it.stopped.contains(&uid))
            && let Some(tenancy) = self.tables.tenancies.get_mut(fleet)
            && let Some(suspension) = &mut tenancy.suspension
        {
            suspension.stopped.remove(&uid);
        }
    }

    pub(crate) fn tenancy_or_new(&self, fleet: &FleetName) -> Tenancy {
        self.tenancy(fleet).cloned().unwrap_or_else(|| Tenancy::new(fleet.clone()))
    }

    /// Returns the records of the fleets that are being purged.
    pub fn fleet_purges(&self) -> impl Iterator<Item = &Tenancy> {
        self.purging.iter().filter_map(|fleet| self.tenancy(fleet))
    }

    /// Returns the number for the next purge of a fleet, so that its archive gets an unused name.
    pub(crate) fn next_purge_number(&self, fleet: &FleetName) -> u64 {
        let mut purge: u64 =
            self.tables.tenancies.values().map(|it| it.purge).max().unwrap_or(0) + 1;
        while self.has_trace_of(&archive_name(fleet, purge)) {
            purge += 1;
        }
        purge
    }

    /// Returns the name that has the usage which a purge has left; none without usage.
    pub fn billed_as(&self, fleet: &FleetName, purge: u64) -> Option<FleetName> {
        Some(archive_name(fleet, purge)).filter(|archive| self.has_usage_of(archive))
    }

    fn has_usage_of(&self, fleet: &FleetName) -> bool {
        usage_of(self.usage(), fleet).chain(usage_of(self.monthly_usage(), fleet)).next().is_some()
    }

    /// Returns whether a fleet is being purged.
    pub fn is_purging(&self, fleet: &FleetName) -> bool {
        self.purging.contains(fleet)
    }

    /// Returns whether the agent with `uid` belonged to a purged fleet of this name.
    pub fn is_of_purged_fleet(&self, fleet: &FleetName, uid: u32) -> bool {
        self.tenancy(fleet).is_some_and(|it| uid < it.below_uid)
    }

    /// Returns the nodes for which a purge waits.
    pub fn erasing_nodes<'a>(&'a self, tenancy: &'a Tenancy) -> impl Iterator<Item = &'a Node> {
        tenancy.nodes.iter().filter_map(|node| self.nodes().get(node))
    }

    /// Returns the grants that name a fleet.
    pub fn grants_for<'a>(&'a self, fleet: &'a FleetName) -> impl Iterator<Item = &'a Grant> {
        self.grants().values().map(|it| &**it).filter(move |grant| grant.fleets.contains(fleet))
    }

    pub(crate) fn live_agents(&self, fleet: &FleetName) -> impl Iterator<Item = &Agent> {
        self.fleet_agents(fleet).filter(|agent| agent.lifecycle == Lifecycle::Live)
    }

    pub(crate) fn put_tenancy(&mut self, tenancy: Tenancy) {
        if self.tables.tenancies.len() >= TENANCIES_MAX && self.tenancy(&tenancy.fleet).is_none() {
            let idle = self.tables.tenancies.values().filter(|it| it.stage == PurgeStage::Idle);
            let unused = idle.filter(|it| !self.fleets().contains_key(&it.fleet));
            if let Some(oldest) =
                unused.min_by_key(|it| (it.is_bounded, it.claim.since, it.purge)).cloned()
            {
                self.tables.tenancies.remove(&oldest.fleet);
            }
        }
        match tenancy.stage {
            PurgeStage::Idle => self.purging.remove(&tenancy.fleet),
            PurgeStage::Records | PurgeStage::Nodes => self.purging.insert(tenancy.fleet.clone()),
        };
        self.tables.tenancies.insert(tenancy.fleet.clone(), tenancy);
    }

    /// Brings the record of a name in step with the fleet that is being stored.
    pub(super) fn note_bounds(&mut self, fleet: &Fleet) {
        let old: Tenancy = self.tenancy_or_new(&fleet.name);
        let is_bounded: bool = fleet.bounds().is_some();
        let stored = old.keys.iter().filter(|key| self.secret(&fleet.name, key).is_some());
        let keys = stored.chain(fleet.models.secrets()).filter(|_| is_bounded).cloned();
        let new: Tenancy =
            Tenancy { is_bounded, keys: keys.collect(), billed_as: None, ..old.clone() };
        if new != old {
            self.put_tenancy(new);
        }
    }

    /// Notes the nodes that cannot get files of a new fleet before they register again.
    pub(crate) fn note_absent_nodes(&mut self, fleet: &FleetName) {
        let fenced = self.nodes().values().filter(|node| node.status == NodeStatus::Fenced);
        let mut absent_nodes: BTreeMap<_, _> = fenced.map(|node| (node.id, node.epoch)).collect();
        // Any node may have files of an earlier fleet of this name.
        let may_have_homes = || {
            self.tables.homes.len() >= HOMES_REMEMBERED_MAX
                || self.tables.homes.keys().chain(self.purges().keys()).any(|it| it.fleet == *fleet)
        };
        if !absent_nodes.is_empty() && may_have_homes() {
            absent_nodes.clear();
        }
        let known = self.tenancy_or_new(fleet);
        if known.absent_nodes != absent_nodes {
            self.put_tenancy(Tenancy { absent_nodes, ..known });
        }
    }

    /// Frees the name of a deleted key for other secrets.
    pub(super) fn forget_key(&mut self, fleet: &FleetName, name: &SecretName) {
        if self.tenancy(fleet).is_some_and(|it| it.keys.contains(name))
            && let Some(tenancy) = self.tables.tenancies.get_mut(fleet)
        {
            tenancy.keys.remove(name);
        }
    }

    /// Returns whether the state has anything of a name, so that the name is no typing error.
    pub(crate) fn has_trace_of(&self, fleet: &FleetName) -> bool {
        self.fleets().contains_key(fleet)
            || self.tenancy(fleet).is_some_and(is_more_than_claim)
            || self.has_records_of(fleet)
    }

    /// Returns whether a name has records that outlive its fleet.
    pub(crate) fn has_records_of(&self, fleet: &FleetName) -> bool {
        self.has_work_of(fleet)
            || self.fleet_secrets(fleet).next().is_some()
            || self.grants_for(fleet).next().is_some()
            || self.notifiers_of(Some(fleet)).next().is_some()
            || self.events().values().any(|event| is_about(event, fleet))
    }

    /// Returns whether a name has records that cannot precede its first fleet.
    pub(crate) fn has_work_of(&self, fleet: &FleetName) -> bool {
        let first = "0".parse().expect("the smallest text that is a name");
        let mut homes = self.tables.homes.range(AgentId { fleet: fleet.clone(), agent: first }..);
        homes.next().is_some_and(|(agent, _)| agent.fleet == *fleet)
            || self.task_counts().contains_key(fleet)
            || self.suspension(fleet).is_some()
            || self.has_usage_of(fleet)
    }

    /// Returns whether the callers or the routes of any fleet name this fleet.
    pub(crate) fn is_linked(&self, fleet: &FleetName) -> bool {
        self.fleets().values().any(|other| has_link(other, fleet))
    }

    /// Takes a fleet out of the grants that `is_ended` chooses.
    pub(crate) fn end_grants_for(&mut self, fleet: &FleetName, is_ended: fn(&Grant) -> bool) {
        let ended = self.grants_for(fleet).filter(|grant| is_ended(grant));
        for mut grant in ended.cloned().collect::<Vec<Grant>>() {
            grant.fleets.retain(|it| it != fleet);
            // A grant without fleets would cover the whole cluster.
            if grant.fleets.is_empty() {
                self.remove_grant(&grant.name);
            } else {
                self.put_grant(grant);
            }
        }
    }

    /// Takes a fleet out of all grants, and out of the callers and routes of all fleets.
    pub(crate) fn end_access_of(&mut self, fleet: &FleetName, purge: u64, revision: Revision) {
        let notifiers: Vec<_> = self.notifiers_of(Some(fleet)).map(|it| it.name.clone()).collect();
        for name in &notifiers {
            self.remove_notifier(name);
        }
        self.end_grants_for(fleet, |_| true);
        let archive: FleetName = archive_name(fleet, purge);
        let linked = self.fleets().values().filter(|other| has_link(other, fleet));
        for name in linked.map(|it| it.name.clone()).collect::<Vec<FleetName>>() {
            let Some(other) = self.tables.fleets.get_mut(&name) else { continue };
            detach(&mut other.models, fleet, &archive);
            if let Some(rollouts) = &mut other.rollouts {
                detach(&mut rollouts.undo.models, fleet, &archive);
            }
            other.revision = revision;
        }
    }

    /// Renames the submitter of some tasks that a purged fleet gave to other fleets, because an
    /// agent may read all tasks with its name as the submitter. Returns the number of tasks.
    pub(crate) fn archive_some_delegations(&mut self, fleet: &FleetName, at: Timestamp) -> usize {
        let archive: FleetName = archive_name(fleet, self.tenancy_or_new(fleet).purge);
        let is_given =
            |task: &&Task| task.delegation.as_ref().is_some_and(|it| it.caller.fleet == *fleet);
        let given: Vec<Task> = self
            .tables
            .tasks
            .values()
            .map(|it| &**it)
            .filter(is_given)
            .take(STEP_MAX)
            .cloned()
            .collect();
        let count: usize = given.len();
        for mut task in given {
            if let Some(delegation) = &mut task.delegation {
                delegation.caller.fleet.clone_from(&archive);
                Arc::make_mut(&mut task.terms).submitter = format!("agent:{}", delegation.caller);
            }
            self.put_task(task, at);
        }
        count
    }

    /// Removes the schedules of a purged fleet, and the attempts and webhooks of its agents that
    /// have not stopped. Returns whether the allowance has lasted.
    ///
    /// No second attempt can follow, because the fleet has no live agent.
    pub(crate) fn abandon_work_of(&mut self, fleet: &FleetName, at: Timestamp) -> bool {
        self.remove_schedules_of(fleet);
        let agents = self.fleet_agents(fleet).map(|agent| agent.id.clone()).collect();
        self.while_allowed(agents, |state, id: AgentId| {
            if let Some(task) = state.running_task(&id).cloned() {
                state.spend(1);
                state.end_attempt(task, AttemptEnd::NodeLost, at);
            }
            state.forget_webhooks_of(&id);
        });
        self.allowance() > 0
    }

    /// Erases some secrets, HOME locations, events and tasks of a fleet. Returns their number.
    pub(crate) fn erase_some_of(&mut self, fleet: &FleetName, at: Timestamp) -> usize {
        let secrets: Vec<SecretName> =
            self.fleet_secrets(fleet).take(STEP_MAX).map(|it| it.name.clone()).collect();
        #[cfg(test)]
        let secrets = if Mistake::PurgeKeepsSecrets.is_planted() { Vec::new() } else { secrets };
        secrets.iter().for_each(|name| self.remove_secret(fleet, name));

        let homes = self.tables.homes.keys().filter(|agent| agent.fleet == *fleet);
        let homes: Vec<AgentId> = homes.take(STEP_MAX).cloned().collect();
        for agent in &homes {
            self.take_home(agent);
        }

        // The newest event stays, because the next serial number follows from it.
        let older = self.events().values().take(self.events().len().saturating_sub(1));
        let events = older.filter(|event| is_about(event, fleet));
        let events: Vec<u64> = events.take(STEP_MAX).map(|event| event.serial).collect();
        events.iter().for_each(|serial| self.remove_event(*serial));
        secrets.len() + homes.len() + events.len() + self.erase_tasks_of(fleet, STEP_MAX, at)
    }

    /// Moves some usage of a purged fleet to a name of its own. Returns the number of records.
    pub(crate) fn archive_some_usage(&mut self, tenancy: &mut Tenancy) -> usize {
        let archive: FleetName = archive_name(&tenancy.fleet, tenancy.purge);
        let mut count: usize = 0;
        for table in [&mut self.tables.usage, &mut self.tables.monthly_usage] {
            let moved: Vec<Usage> =
                usage_of(table, &tenancy.fleet).take(STEP_MAX).cloned().collect();
            count += moved.len();
            for mut usage in moved {
                table.remove(&(usage.day, usage.agent.clone()));
                usage.agent.fleet = archive.clone();
                // Between two steps, an old day may have moved into its month under either name.
                if let Some(known) = table.get(&(usage.day, usage.agent.clone())) {
                    usage.runs.extend(known.runs.iter().cloned());
                }
                table.insert((usage.day, usage.agent.clone()), usage);
            }
        }
        if count > 0 {
            tenancy.billed_as = Some(archive);
        }
        count
    }
}
