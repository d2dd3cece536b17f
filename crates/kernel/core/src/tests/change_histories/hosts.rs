//! Hosts for random histories. They know only what assignments tell real hosts.

use std::collections::BTreeMap;

use fleet_types::{AgentId, FleetName, NodeId, Revision, Timestamp};

use crate::{
    model::{Bundle, BundleFile},
    scheduler::change::{Exit, Hosts, Report},
    *,
};

/// Value with which a process ends after `LIFE_MS`.
pub(super) const ENDS: u64 = 5;
/// Value with which a process never becomes ready.
pub(super) const HANGS: u64 = 6;
/// Time from a start until a process is ready.
const START_MS: u64 = 1_500;
/// Time for which a process runs with the value `ENDS`. A trial lasts longer.
const LIFE_MS: u64 = 3_000;

/// Values by the names of their parts. A part with the value 0 has no entry.
pub(super) type Values = BTreeMap<String, u64>;

/// Reads the numbers that the history has written into a definition.
pub(super) fn values(state: &State, spec: &AgentSpec, key: Revision) -> Values {
    let fleet = state.fleets().values().next().unwrap();
    let settings = state.settings(fleet, key);
    let number = |text: &str| text.parse().unwrap_or(0);
    let mut values = Values::from([
        ("spec.command".into(), spec.command.first().map_or(0, |word| number(word))),
        ("spec.priority".into(), spec.priority.try_into().unwrap()),
        ("fleet.files".into(), number(&spec.shared.files)),
        ("fleet.environment".into(), number(spec.shared.environment.trim_start_matches('e'))),
        ("fleet.config_json".into(), number(&settings.config)),
    ]);
    for (name, value) in &spec.environment {
        values.insert(format!("spec.environment.{name}"), number(value));
    }
    for (name, version) in settings.secrets_of(spec) {
        values.insert(format!("fleet.secrets.{name}"), 1);
        if version > 0 {
            let secret = state.secret(&fleet.name, &name).and_then(|it| it.with_version(version));
            let secret = secret.expect("the state keeps each value that an agent has");
            values.insert(format!("fleet.secret_values.{name}"), secret.sealed[0].into());
        }
    }
    values.retain(|_, value| *value > 0);
    values
}

/// Values of `fleet.files` whose file is written once, so that a process cannot tell them apart.
const ONCE: [u64; 2] = [3, 4];
/// The variable that `fleet.environment` sets, unless an agent sets the variable itself.
pub(super) const SHARED_VARIABLE: &str = "spec.environment.A";

/// Returns the bundles to which the values of `fleet.files` and `fleet.environment` refer.
pub(super) fn bundles(fleet: &FleetName) -> impl Iterator<Item = Bundle> {
    (1..=HANGS).flat_map(move |value| {
        let text = value.to_string();
        let (content, once) = (text.clone().into(), ONCE.contains(&value));
        let files = Bundle {
            fleet: fleet.clone(),
            digest: text.clone(),
            files: [BundleFile { path: "f".into(), content, once, executable: false }].into(),
            compressed: None,
            environment: [].into(),
            stored: Timestamp(0),
        };
        let (digest, environment) = (format!("e{text}"), [("A".into(), text)].into());
        [Bundle { digest, files: [].into(), environment, ..files.clone() }, files]
    })
}

/// Returns the values of a definition as a process sees them.
pub(super) fn noticed(mut values: Values) -> Values {
    if let Some(of_fleet) = values.remove("fleet.environment") {
        values.entry(SHARED_VARIABLE.into()).or_insert(of_fleet);
    }
    if let Some(files) = values.get_mut("fleet.files").filter(|it| ONCE.contains(it)) {
        *files = ONCE[0];
    }
    values
}

/// The process of an agent.
pub(super) struct Process {
    /// Values that the process has.
    pub(super) values: Values,
    pub(super) restarts: u64,
    definition: Revision,
    /// Time of the last start, or of the last new settings.
    since_ms: u64,
    exit: Option<Exit>,
}

impl Process {
    pub(super) fn is_broken(&self) -> bool {
        self.has(ENDS) || self.has(HANGS)
    }

    fn has(&self, bad: u64) -> bool {
        self.values.iter().any(|(part, value)| *value == bad && part != "spec.priority")
    }
}

/// The processes of all agents that are to run.
#[derive(Default)]
pub(super) struct Processes {
    pub(super) all: BTreeMap<AgentId, Process>,
    pub(super) now_ms: u64,
    /// Time until which a new leader has no reports.
    pub(super) silent_until_ms: u64,
}

/// Every second agent takes the settings of its fleet while it runs.
fn takes_live(agent: &Agent) -> bool {
    agent.uid.is_multiple_of(2)
}

impl Processes {
    /// Follows the assignments in the state.
    pub(super) fn follow(&mut self, state: &State) {
        let runs = |it: &Agent| it.desired == Desired::Running && it.lifecycle == Lifecycle::Live;
        self.all.retain(|id, _| state.agent(id).is_some_and(runs));
        for agent in state.agents().values().filter(|agent| runs(agent)) {
            let assigned = noticed(values(state, &agent.spec, agent.base));
            let (restarts, definition, since_ms) = (agent.restarts, agent.rolled, self.now_ms);
            let new =
                || Process { values: assigned.clone(), restarts, definition, since_ms, exit: None };
            let process = self.all.entry(agent.id.clone()).or_insert_with(new);
            if process.restarts != restarts {
                *process = Process { exit: process.exit.take(), ..new() };
            }
            process.definition = definition;
            // The priority concerns only the cluster.
            let is_taken = |it: &str| {
                it == "spec.priority"
                    || takes_live(agent) && it.starts_with("fleet.") && it != "fleet.files"
            };
            let was_broken = process.is_broken();
            process.values.retain(|part, _| !is_taken(part));
            process.values.extend(assigned.into_iter().filter(|(part, _)| is_taken(part)));
            if process.is_broken() != was_broken {
                process.since_ms = self.now_ms;
            }
        }
    }

    /// Lets time pass, in which processes may end.
    pub(super) fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        for process in self.all.values_mut() {
            if process.has(ENDS) && self.now_ms >= process.since_ms + LIFE_MS {
                let (definition, at) = (process.definition, Timestamp(self.now_ms));
                process.exit = Some(Exit { definition, at, why: "exit code 1".into() });
                process.since_ms = self.now_ms;
            }
        }
    }
}

impl Hosts for Processes {
    fn report(&self, agent: &Agent) -> Report {
        match self.all.get(&agent.id).filter(|_| self.now_ms >= self.silent_until_ms) {
            None => Report::Unknown("no report".into()),
            Some(it) if it.has(HANGS) || self.now_ms < it.since_ms + START_MS => {
                Report::NotReady("nothing listens".into())
            }
            Some(_) => Report::Ready,
        }
    }

    fn last_exit(&self, agent: &Agent) -> Option<Exit> {
        self.all.get(&agent.id).filter(|_| self.now_ms >= self.silent_until_ms)?.exit.clone()
    }

    fn reload_cost(&self, agent: &Agent, _: &Definition, _: &Definition) -> Cost {
        if takes_live(agent) { Cost::Live } else { Cost::Restart }
    }

    fn may_leave(&self, _: &Agent, _: NodeId) -> bool {
        true
    }
}
