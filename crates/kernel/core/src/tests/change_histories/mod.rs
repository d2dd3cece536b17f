//! Random edits, secrets, stops, undos, failures and changes of the leader.
//!
//! After each command, `model.rs` checks that agents have changed only as a dry run announced, and
//! that the views equal what the processes of `hosts.rs` hold. In the end, every change must have
//! ended or say why it has not. A failure prints its seed and its steps.

mod hosts;
mod model;

use std::collections::{BTreeMap, BTreeSet};

use fleet_types::{AgentId, NodeId, SecretName, Timestamp};

use self::{
    hosts::{ENDS, HANGS, Processes, Values, bundles, values},
    model::Notebook,
};
use crate::{
    commands::Rehearsed,
    model::Shared,
    rules::RULES_OF_JOINED_CHANGES,
    scheduler::change::{Times, Watch, effects, next},
    tests::fixtures::{PLAIN, asking, command, fleet, with_nodes},
    *,
};

const SEEDS: u64 = 150;
const STEPS: usize = 60;
const TRIAL_MS: u64 = 4_000;
const GIVE_UP_MS: u64 = 20_000;
const TICK_MS: u64 = 1_000;

/// The steps so far, which are printed if the test fails.
struct Steps(Vec<String>);

impl Drop for Steps {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}\n{} fails", self.0.join("\n"), self.0[0]);
        }
    }
}

fn describe(operation: &Operation) -> String {
    let Operation::ChangeFleet(op) = operation else {
        return format!("{operation:?}").chars().take(600).collect();
    };
    let agent = |ChangedAgent { name, spec, .. }: &ChangedAgent| {
        format!("{name} {:?} {:?} {}", spec.command, spec.environment, spec.priority)
    };
    let agents: Vec<String> = op.agents.iter().map(agent).collect();
    format!(
        "edit {:?} {:?} {:?} restart {}: {}",
        op.config,
        op.shared.files,
        op.secrets,
        op.restart,
        agents.join(", ")
    )
}

struct History {
    steps: Steps,
    random: u64,
    rules: u32,
    index: u64,
    state: State,
    node: NodeId,
    watch: Watch,
    processes: Processes,
    notebook: Notebook,
    /// Values of the fleet and of the agents that were asked for at any time.
    ever_asked: BTreeSet<(String, u64)>,
    /// Number of changes that have ended in each state.
    outcomes: BTreeMap<String, usize>,
}

fn secret(number: u64) -> SecretName {
    format!("k{number}").parse().unwrap()
}

fn write(values: &mut Values, part: &str, value: u64) {
    values.insert(part.into(), value);
    values.retain(|_, value| *value > 0);
}

impl History {
    fn new(seed: u64) -> Self {
        let (mut state, nodes) = with_nodes(1);
        // Every fifth history begins with the single change of the last release.
        let rules = if seed.is_multiple_of(5) { RULES_OF_JOINED_CHANGES } else { RULES };
        let make = CreateFleet {
            fleet: fleet(0),
            config: String::new(),
            labels: Default::default(),
            wants: Wants::default(),
            ports: 0,
            priority: 0,
            secrets: vec![secret(0)],
            shared: Default::default(),
            models: crate::model::Models::default(),
            adopts: false,
        };
        apply_by(rules, &mut state, 1_500, &command(Operation::CreateFleet(make))).unwrap();
        bundles(&fleet(0)).for_each(|bundle| state.put_bundle(bundle));
        let mut history = Self {
            steps: Steps(vec![format!("seed {seed}")]),
            random: seed,
            rules,
            index: 2_000,
            state,
            node: nodes[0],
            watch: Watch::default(),
            processes: Processes::default(),
            notebook: Notebook::default(),
            ever_asked: BTreeSet::new(),
            outcomes: BTreeMap::new(),
        };
        write(&mut history.notebook.of_fleet, "fleet.secrets.k0", 1);
        (0..=seed % 5 + 1).for_each(|_| history.create_agent());
        history
    }

    /// Returns a random number below `end`, by the algorithm SplitMix64.
    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    fn pick<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        let end = all.len() as u64;
        (end > 0).then(|| all.swap_remove(self.below(end).try_into().unwrap()))
    }

    fn fleet(&self) -> &Fleet {
        &self.state.fleets()[&fleet(0)]
    }

    fn changes_in(&self, state: ChangeState) -> BTreeSet<u64> {
        let rollouts = self.state.rollouts(self.fleet());
        rollouts.list.iter().filter(|it| it.state == state).map(|it| it.number).collect()
    }

    /// Applies a command, and checks its effect on the processes.
    fn commit(&mut self, operation: Operation, failed: Option<&AgentId>) -> bool {
        self.steps.0.push(format!("{} s: {}", self.processes.now_ms / 1_000, describe(&operation)));
        let running = self.changes_in(ChangeState::Running);
        let mut causes = BTreeMap::new();
        if let Operation::RollAgents(roll) = &operation {
            causes.extend(roll.agents.iter().map(|it| (it.agent.clone(), it.change.max(1))));
            causes.retain(|_, number| running.contains(number));
        }
        self.index += 1;
        let command = Command { at: Timestamp(self.processes.now_ms + 1), ..command(operation) };
        let is_applied = apply_by(self.rules, &mut self.state, self.index, &command).is_ok();
        self.processes.follow(&self.state);
        self.notebook.look(&self.processes, &causes, failed);
        is_applied
    }

    /// Notes the effects that a dry run announces.
    fn announce(
        notebook: &mut Notebook,
        state: &State,
        processes: &Processes,
        rehearsed: &Rehearsed<'_>,
    ) {
        if let Some(number) = rehearsed.number {
            notebook.announce(number, effects(state, rehearsed, &[], processes));
        }
    }

    fn create_agent(&mut self) {
        self.index += 1;
        let name = format!("a{}", self.index);
        let (spec, on) = (asking(PLAIN), Some(self.node));
        let agents = vec![AgentDraft {
            name: name.parse().unwrap(),
            spec,
            desired: Desired::Running,
            node: on,
        }];
        let make = CreateAgents { fleet: fleet(0), agents, admission: Admission::Overcommit };
        let id: AgentId = format!("f0/{name}").parse().unwrap();
        assert!(self.commit(Operation::CreateAgents(make), None));
        self.notebook.of_agents.insert(id.clone(), Values::new());
        self.notebook.allow_pending(&self.state, |_, agent| agent.id == id);
    }

    /// Returns a value for a part. One of five values is bad.
    fn value(&mut self) -> u64 {
        [0, 1, 1, 2, 2, 3, 3, 4, ENDS, HANGS][usize::try_from(self.below(10)).unwrap()]
    }

    /// Edits one agent, several agents or the fleet, as `agent update`, `apply` and `fleet update`
    /// do.
    fn edit(&mut self) {
        let ids: Vec<AgentId> = self.notebook.of_agents.keys().cloned().collect();
        let kind = self.below(6);
        let named = match kind {
            0 | 1 => self.pick(ids).into_iter().collect(),
            2 | 3 => ids,
            _ => Vec::new(),
        };
        let parts = ["spec.command", "spec.environment.A", "spec.environment.B", "spec.priority"];
        for _ in 0..=self.below(2) {
            let (part, value) = (self.pick(parts.to_vec()).unwrap(), self.value());
            for id in &named {
                if named.len() == 1 || self.below(4) > 0 {
                    write(self.notebook.of_agents.get_mut(id).unwrap(), part, value);
                }
            }
        }
        if kind == 3 || kind == 4 {
            let (part, value) = match self.below(5) {
                0 => (format!("fleet.secrets.k{}", self.below(2)), self.below(2)),
                1 if self.rules == RULES => ("fleet.files".into(), self.value()),
                2 | 3 if self.rules == RULES => ("fleet.environment".into(), self.value()),
                _ => ("fleet.config_json".into(), self.value()),
            };
            write(&mut self.notebook.of_fleet, &part, value);
        }
        let op = ChangeFleet {
            agents_only: kind < 2 || kind == 5,
            restart: kind == 5 && self.rules == RULES,
            at_once: self.below(3).try_into().unwrap(),
            ..self.statement(&named)
        };
        let rehearsed = op.rehearse(&self.state).unwrap();
        Self::announce(&mut self.notebook, &self.state, &self.processes, &rehearsed);
        assert!(self.commit(Operation::ChangeFleet(op), None));
    }

    /// Returns a command that states the values of the notebook.
    fn statement(&self, named: &[AgentId]) -> ChangeFleet {
        let text = |values: &Values, part: &str| values.get(part).map(ToString::to_string);
        let changed = |id: &AgentId| {
            let own = &self.notebook.of_agents[id];
            let variable =
                |name: &str| Some((name.into(), text(own, &format!("spec.environment.{name}"))?));
            let spec = AgentSpec {
                command: text(own, "spec.command").into_iter().collect(),
                environment: ["A", "B"].into_iter().filter_map(variable).collect(),
                priority: own.get("spec.priority").map_or(0, |it| i32::try_from(*it).unwrap()),
                ..asking(PLAIN)
            };
            ChangedAgent { name: id.agent.clone(), stated: None, spec }
        };
        let of_fleet = &self.notebook.of_fleet;
        let variables = text(of_fleet, "fleet.environment").map(|value| format!("e{value}"));
        let is_named = |name: &SecretName| of_fleet.contains_key(&format!("fleet.secrets.{name}"));
        ChangeFleet {
            fleet: fleet(0),
            config: text(of_fleet, "fleet.config_json").unwrap_or_default(),
            labels: Default::default(),
            wants: Wants::default(),
            ports: 0,
            priority: 0,
            secrets: (0..2).map(secret).filter(is_named).collect(),
            shared: Shared {
                files: text(of_fleet, "fleet.files").unwrap_or_default(),
                environment: variables.unwrap_or_default(),
            },
            agents: named.iter().map(changed).collect(),
            at_once: 0,
            known: None,
            agents_only: false,
            trial_ms: 0,
            restart: false,
            models: crate::model::Models::default(),
        }
    }

    fn set_secret(&mut self) {
        let (name, value) = (secret(self.below(2)), self.value().max(1));
        let version = self.state.secret(&fleet(0), &name).map_or(0, |it| it.version) + 1;
        let part = format!("fleet.secret_values.{name}");
        write(&mut self.notebook.of_fleet, &part, value);
        let sealed = vec![value.try_into().unwrap()];
        let set = SetSecret {
            fleet: fleet(0),
            name,
            version,
            salt: vec![1],
            sealed,
            is_stored: false,
            at_once: 0,
            trial_ms: 0,
        };
        assert!(self.commit(Operation::SetSecret(set), None));
        // `secret set` announces that the value reaches the agents, and nothing else.
        let rollouts = self.state.rollouts(self.fleet()).into_owned();
        if let Some(change) = rollouts.list.last().filter(|it| it.since.0 == self.index) {
            assert!(
                change.parts.iter().all(|it| it.starts_with("fleet.secret_values")),
                "{change:?}"
            );
            self.notebook.allow_pending(&self.state, |number, _| number == change.number);
        }
    }

    fn steer(&mut self, step: ChangeStep) {
        let list = self.state.rollouts(self.fleet()).list.clone();
        let recent =
            list.iter().rev().enumerate().filter(|(age, it)| *age < 2 || it.is_unfinished());
        let Some((_, change)) = self.pick(recent.collect()) else { return };
        let steer = SteerChange::of(self.fleet(), change, step.clone());
        if step == ChangeStep::Undo
            && let Ok(rehearsed) = steer.rehearse_undo(&self.state)
        {
            Self::announce(&mut self.notebook, &self.state, &self.processes, &rehearsed);
        }
        if step == ChangeStep::Resume && change.state == ChangeState::Stopped {
            self.notebook.allow_pending(&self.state, |number, _| number == change.number);
        }
        if self.commit(Operation::SteerChange(steer), None) && step == ChangeStep::Undo {
            self.read_undone_values(change.is_secret);
        }
    }

    /// Copies the values after an undo into the notebook. They must have been asked for before, and
    /// only the undo of a secret may touch the value of a secret.
    fn read_undone_values(&mut self, is_secret: bool) {
        let (state, key) = (&self.state, self.fleet().config_revision);
        // With all secrets in its environment, an agent would get all their values.
        let secret_environment = (0..2).map(|n| (n.to_string(), secret(n))).collect();
        let mut of_fleet = values(
            state,
            &AgentSpec { secret_environment, shared: self.fleet().shared.clone(), ..asking(PLAIN) },
            key,
        );
        let named = &self.fleet().secrets;
        of_fleet.retain(|it, _| {
            it.strip_prefix("fleet.secrets.")
                .is_none_or(|name| named.iter().any(|it| it.as_str() == name))
        });
        let keys = |all: &Values| {
            all.clone()
                .split_off("fleet.secret_values")
                .into_iter()
                .filter(|it| it.0.contains("_values"))
                .collect::<Values>()
        };
        assert!(
            is_secret || keys(&of_fleet) == keys(&self.notebook.of_fleet),
            "an undo took a key back"
        );
        self.notebook.of_fleet = of_fleet;
        for (id, own) in &mut self.notebook.of_agents {
            *own = values(state, state.agent(id).unwrap().wanted(), key);
            own.retain(|part, _| part.starts_with("spec."));
        }
        let all = self.notebook.of_agents.values().chain([&self.notebook.of_fleet]).flatten();
        for (part, value) in all {
            assert!(self.ever_asked.contains(&(part.clone(), *value)), "{part} was never {value}");
        }
    }

    fn switch_or_delete(&mut self) {
        let Some(agent) = self.pick(self.notebook.of_agents.keys().cloned().collect()) else {
            return;
        };
        let operation = match self.below(4) {
            0 => {
                self.notebook.of_agents.remove(&agent);
                Operation::DeleteAgent(DeleteAgent { agent })
            }
            1 => Operation::SetAgentDesired(SetAgentDesired { agent, desired: Desired::Stopped }),
            _ => {
                if self.state.agent(&agent).unwrap().desired == Desired::Stopped {
                    self.notebook.allow_pending(&self.state, |_, it| it.id == agent);
                }
                Operation::SetAgentDesired(SetAgentDesired { agent, desired: Desired::Running })
            }
        };
        assert!(self.commit(operation, None));
    }

    /// Lets a second pass, and the leader look at the fleet.
    fn tick(&mut self) {
        self.processes.wait(TICK_MS);
        let now_ms = self.processes.now_ms;
        let times = Times {
            now: Timestamp(now_ms),
            steady_ms: now_ms,
            trial_ms: TRIAL_MS,
            gather_ms: 0,
            stall_ms: GIVE_UP_MS / 2,
            give_up_ms: GIVE_UP_MS,
        };
        let of = &self.state.fleets()[&fleet(0)];
        for operation in next(&self.state, of, &mut self.watch, &self.processes, &times) {
            let mut failed = None;
            if let Operation::SteerChange(SteerChange {
                step: ChangeStep::Stop { put_back, why, .. },
                ..
            }) = &operation
            {
                assert!(why.contains("exit code 1") || why.contains("nothing listens"), "{why}");
                failed.clone_from(put_back);
            }
            if let Operation::SteerChange(SteerChange { step: ChangeStep::End, number, .. }) =
                &operation
            {
                self.check_success(*number);
            }
            assert!(self.commit(operation, failed.as_ref()));
        }
        for agent in self.state.agents().values().filter(|it| it.lifecycle == Lifecycle::Live) {
            self.notebook.note_values(&agent.id, values(&self.state, &agent.spec, agent.base));
        }
    }

    /// Checks that no agent passes a trial with a bad value, whoever has led meanwhile.
    fn check_success(&self, number: u64) {
        let draft = self.state.draft(self.fleet());
        for agent in draft.agents.iter().filter(|agent| draft.trials(agent).contains(&number)) {
            let parts = &agent.edits.as_ref().unwrap().on_trial;
            let Some(process) = self.processes.all.get(&agent.id) else { continue };
            let own = parts
                .iter()
                .filter(|it| draft.owner(agent, it) == number && *it != "spec.priority");
            for part in own {
                let is_bad = matches!(process.values.get(part), Some(&ENDS | &HANGS));
                assert!(!is_bad, "change {number} ends although {} has a bad {part}", agent.id);
            }
        }
    }

    fn step(&mut self) {
        match self.below(20) {
            0..=4 => self.edit(),
            5 | 6 => self.set_secret(),
            7 => self.steer(ChangeStep::Stop {
                why: "an operator".into(),
                put_back: None,
                goes_on: true,
            }),
            8 => self.steer(ChangeStep::Resume),
            9 | 10 => self.steer(ChangeStep::Undo),
            11 => self.switch_or_delete(),
            12 if self.notebook.of_agents.len() < 8 => self.create_agent(),
            13 => {
                self.steps.0.push("new leader".into());
                self.state = State::restore(self.state.records());
                self.watch = Watch::default();
                self.processes.silent_until_ms = self.processes.now_ms + 3 * TICK_MS;
            }
            _ => (0..=self.below(8)).for_each(|_| self.tick()),
        }
        self.check();
    }

    fn check(&mut self) {
        self.notebook.check_views(&self.state, &self.processes);
        let all = self.notebook.of_agents.values().chain([&self.notebook.of_fleet]).flatten();
        self.ever_asked.extend(all.map(|(part, value)| (part.clone(), *value)));
    }

    fn run(&mut self) {
        self.check();
        if self.rules < RULES {
            self.edit();
            self.check();
            (0..self.below(9)).for_each(|_| self.tick());
            self.rules = RULES;
        }
        (0..STEPS).for_each(|_| self.step());
        // Each running change gives up, or reaches all agents one after the other.
        let ticks_max =
            self.changes_in(ChangeState::Running).len() as u64 * 9 * (GIVE_UP_MS + TRIAL_MS)
                / TICK_MS;
        for _ in 0..ticks_max {
            if self.changes_in(ChangeState::Running).is_empty() {
                break;
            }
            self.tick();
        }
        self.check();
        assert_eq!(audit(&self.state), vec![]);
        for change in &self.state.rollouts(&self.state.fleets()[&fleet(0)]).list {
            let has_reason = change.state == ChangeState::Done || !change.why.is_empty();
            assert!(has_reason, "{change:?} has neither ended nor a reason");
            *self.outcomes.entry(format!("{:?}", change.state)).or_default() += 1;
        }
    }
}

#[test]
fn changes_do_what_their_dry_runs_announce() {
    let seeds = match std::env::var("FLEET_CHANGE_SEEDS").ok() {
        Some(range) => {
            let (first, end) = range.split_once("..").expect("a range like 0..5000");
            first.parse().unwrap()..end.parse().unwrap()
        }
        None => 0..SEEDS,
    };
    let (mut outcomes, mut restarts) = (BTreeSet::new(), 0);
    for seed in seeds {
        let mut history = History::new(seed);
        history.run();
        outcomes.extend(history.outcomes.into_keys());
        restarts += history.notebook.restarts_seen;
    }
    assert!(outcomes.iter().eq(["Done", "Replaced", "Stopped", "Undone"]), "{outcomes:?}");
    assert!(restarts > 0);
}
