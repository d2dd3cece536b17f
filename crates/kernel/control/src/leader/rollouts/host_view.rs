//! Answers the scheduler's questions about running agents, from reports and runtime definitions.
//!
//! The runtime says which keys of its configuration a running agent takes, and whether the agent
//! reads its secrets again when it is asked to. The leader needs the answers to change agents, and
//! the API to say beforehand what a change costs.

use std::sync::Arc;

use fleet_core::{
    Agent, AgentSpec, Cost, Definition, State,
    model::Rollout,
    scheduler::change::{Exit, Hosts, Report, Unbuilt},
};
use fleet_definition::{Runtimes, config_merge, masking::without_restart_advice};
use fleet_proto::{convert::api as convert, host::observation::Update, v1::agent::State as Seen};
use fleet_types::{NodeId, Revision, SecretName, Timestamp};

use crate::{
    leader::{Copies, Meters, Observed},
    lease::table::Leases,
};

/// The leader's knowledge about running agents.
#[derive(Clone, Copy)]
pub struct HostView<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// The hosts' reports on their agents.
    pub observed: &'a Observed,
    /// The HOMEs and copies that the hosts have.
    pub copies: &'a Copies,
    /// The leases of the nodes.
    pub leases: &'a Leases,
    /// The usage of models.
    pub meters: &'a Meters,
    /// The runtimes that this node knows.
    pub runtimes: &'a Runtimes,
}

impl HostView<'_> {
    /// Returns the time that an agent states for its stop, build, setup and start, in seconds.
    pub fn extra_start_seconds(state: &State, runtimes: &Runtimes, agent: &Agent) -> u64 {
        let of_fleet = state.fleets().get(&agent.id.fleet).map_or("", |fleet| &fleet.config);
        let spec = &agent.spec;
        runtimes.stated_start_timeout_s(&spec.runtime, [of_fleet, &spec.config])
            + fleet_definition::stopping::stated_stop_s([of_fleet, &spec.config])
            + spec.setup.as_ref().map_or(0, |setup| setup.seconds_max())
            + spec.build.as_ref().map_or(0, |build| build.step.seconds_max())
    }

    fn secrets_in_bot_environment(&self, spec: &AgentSpec) -> Option<Vec<SecretName>> {
        let bot = fleet_proto::convert::bots::bot(spec.bot.as_deref()?);
        let settings = self.runtimes.bot_settings(spec.runtime.as_str(), &bot).ok()?;
        settings.secret_environment().values().map(|name| name.parse().ok()).collect()
    }

    fn secrets_cost(&self, agent: &Agent, old: &Definition, new: &Definition) -> Cost {
        let [before, after] = [old, new].map(|it| it.settings.secrets_of(&it.spec));
        if before == after {
            return Cost::None;
        }
        // The environment of a process is fixed when the process starts.
        let of_bot = self.secrets_in_bot_environment(&old.spec).unwrap_or_default();
        let mut fixed = old.spec.secret_environment.iter().map(|(_, name)| name).chain(&of_bot);
        let is_fixed = fixed.any(|name| before.get(name) != after.get(name));
        // A process without secrets may not read the directory with the file.
        let reloads = !before.is_empty() && self.runtimes.reloads_secrets(&agent.spec.runtime);
        if reloads && !is_fixed { Cost::Live } else { Cost::Restart }
    }

    fn config_cost(&self, agent: &Agent, old: &Definition, new: &Definition) -> Cost {
        let merged = |it: &Definition| {
            config_merge::combine([it.settings.config.as_str(), &it.spec.config]).ok()
        };
        match merged(old).zip(merged(new)) {
            Some((old, new)) if old == new => Cost::None,
            Some((old, new)) if self.runtimes.takes_live(&agent.spec.runtime, &old, &new) => {
                Cost::Live
            }
            _ => Cost::Restart,
        }
    }

    fn bot_cost(&self, agent: &Agent, old: &Definition, new: &Definition) -> Cost {
        let bots = old.spec.bot.as_deref().zip(new.spec.bot.as_deref());
        let Some((old, new)) = bots.filter(|(old, new)| old != new) else { return Cost::None };
        let [old, new] = [old, new].map(fleet_proto::convert::bots::bot);
        let table = self.runtimes.get(&agent.spec.runtime).and_then(|it| it.bot.as_ref());
        // A new leader has no report yet. The host restarts a process that cannot take the edit.
        let is_live: bool = table.is_some_and(|table| table.takes_live(&old, &new))
            && self.observed.report_on(agent, |said| said.takes_bot_edits) != Some(false);
        if is_live { Cost::Live } else { Cost::Restart }
    }
}

impl Hosts for HostView<'_> {
    fn report(&self, agent: &Agent) -> Report {
        let seen = self.observed.state(self.state, agent);
        let said = self.observed.report_on(agent, Clone::clone);
        let Some(said) = said.filter(|_| seen != Seen::Unknown) else {
            return Report::Unknown(convert::why_unreported(self.state, agent));
        };
        let condition = self.observed.condition(self.state, agent, self.leases, self.meters);
        let has_runner = self.runtimes.get(&agent.spec.runtime).is_some_and(|it| it.turn.is_some());
        let has_failures = said.failing.is_some() || said.are_failures_new.is_some();
        let fleet = self.state.fleets().get(&agent.id.fleet);
        let is_ignored = has_failures && fleet.is_some_and(|it| self.state.trials_ignore_chats(it));
        let are_failures_new = if is_ignored { Some(false) } else { said.are_failures_new };
        // A restart resumes no change, and would only disturb the previous version.
        let message: &str = without_restart_advice(&said.message);
        match (Report::of(&condition, message, has_runner, are_failures_new), said.update()) {
            (parked @ Report::Parked(_), _) => parked,
            // The previous definition needs a restart, as for a parked agent.
            (_, Update::Failed) => Report::Parked(said.refusal),
            (_, Update::Refused) => Report::Refused(said.refusal),
            (Report::Ready, Update::Pending) if said.message.is_empty() => {
                Report::NotReady("it has not confirmed its new settings yet".into())
            }
            (Report::Ready, Update::Pending) => Report::NotReady(said.message),
            (Report::Ready, Update::Taken) => Report::Taken,
            (report, _) => report,
        }
    }

    fn last_exit(&self, agent: &Agent) -> Option<Exit> {
        self.observed.report_on(agent, |said| {
            let exit = said.restarted.as_ref().filter(|exit| !exit.is_for_repair)?;
            // During the pause after an exit, the message also explains a failed launch.
            let is_explained = said.state() == Seen::BackingOff && !said.message.is_empty();
            let why = if is_explained { said.message.clone() } else { exit.why.clone() };
            Some(Exit { definition: Revision(exit.definition), at: Timestamp(exit.at_ms), why })
        })?
    }

    fn reload_cost(&self, agent: &Agent, old: &Definition, new: &Definition) -> Cost {
        let cost = self.secrets_cost(agent, old, new).max(self.config_cost(agent, old, new));
        cost.max(self.bot_cost(agent, old, new))
    }

    fn request_build(&self, agent: &Agent, spec: &Arc<AgentSpec>, node: NodeId) -> Option<Unbuilt> {
        spec.build.as_ref()?;
        let keepers: Vec<NodeId> = self.copies.keepers(self.state, agent).unwrap_or_default();
        self.copies.builds.request_for_change(self.state, (agent, spec), node, &keepers)
    }

    fn is_resting(&self, agent: &Agent) -> bool {
        self.observed.report_on(agent, |said| said.is_resting) == Some(true)
    }

    fn extra_start_ms(&self, agent: &Agent) -> u64 {
        Self::extra_start_seconds(self.state, self.runtimes, agent) * 1_000
    }

    fn may_leave(&self, agent: &Agent, to: NodeId) -> bool {
        self.copies.ask_for_copy(agent, to) || !self.copies.is_coming(agent, to)
    }

    /// The wait needs no limit of its own, because the leader repeats a webhook only for a day. An
    /// undo does not wait, because the bot may be unable to take them.
    fn awaited_webhooks(&self, agent: &Agent, change: &Rollout) -> Option<String> {
        let count: usize = self.state.waiting_webhooks(&agent.id).count();
        let is_hurried: bool = self.observed.turns.is_hurried(&agent.id.fleet, change);
        (count > 0 && !is_hurried && !change.is_urgent()).then(|| {
            format!(
                "first takes its stored messages ({count}), for which it must run; `fleet-cluster \
                 change resume {} {} --now` leaves them undelivered",
                agent.id.fleet, change.number
            )
        })
    }

    fn awaited_work(&self, agent: &Agent, change: &Rollout) -> Option<String> {
        let work: String = self.observed.turns.request_end_for(self.state, agent, change)?;
        Some(format!(
            "{work}; `fleet-cluster change resume {} {} --now` skips the wait",
            agent.id.fleet, change.number
        ))
    }
}
