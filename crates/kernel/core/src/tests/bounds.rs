//! No history of commands takes a fleet beyond its bounds, and a purge leaves only the bill.

use std::{cell::RefCell, collections::BTreeSet};

use fleet_types::{Day, ResourceLimits, SecretName};
use proptest::{prelude::*, test_runner::TestRunner};

use super::{
    fixtures::{command, fleet, with_nodes},
    random_steps::Step,
    steps::{change_of_agents, pick, plain_fleet, propose, secret_name},
};
use crate::{
    commands::{ConfirmFleetPurged, ContinuePurge, PurgeFleet, RecordUsage},
    mistakes::Mistake,
    model::{
        Bounds, ModelApi, ModelRoute, Models, Network, Provider, RouteOptions, TokenCounts, Usage,
    },
    scheduler::planner::Planner,
    *,
};

const UNIT: u64 = 8 << 20;
/// The networks, the narrowest first.
const NETWORKS: [Network; 3] = [Network::Local, Network::Internet, Network::All];

/// Returns routes, a budget and bounds, which all grow with `size`.
fn models(size: u8) -> Models {
    let units = 5 + u64::from(size);
    let bounds = Bounds {
        shares: 0,
        agents: 3 + u32::from(size),
        memory_bytes: units * UNIT,
        cpu_millis: units * 10,
        disk_bytes: units * UNIT,
        priority: size.into(),
        network: NETWORKS[usize::from(size)],
        allowed_hosts: None,
        waiting_tasks: 2,
        host_names: Vec::new(),
    };
    let route = ModelRoute {
        api: ModelApi::OpenAi,
        provider: Provider::Url("http://provider".into()),
        secret: Some(secret_name(size % 2)),
        options: RouteOptions::default(),
    };
    let routes = [("main".parse().unwrap(), route)].into();
    Models { routes, tokens_per_day: units, bounds: Some(bounds), ..Models::default() }
}

/// Returns a small agent, in which one `field` has another `value`.
fn spec(field: u8, value: u8) -> AgentSpec {
    let mut spec = AgentSpec::new(super::fixtures::spec(0, 0).runtime, 1);
    spec.network = Network::Local;
    spec.limits =
        ResourceLimits { memory_bytes: UNIT, cpu_millis: 10, home_bytes: UNIT, ..spec.limits };
    match field % 12 {
        0..=3 => spec.limits.memory_bytes *= u64::from(value % 5),
        4 => spec.limits.cpu_millis *= u32::from(value % 6),
        5 => spec.limits.home_bytes *= u64::from(value % 6),
        6 => spec.wants.requests.memory_bytes = UNIT * u64::from(value % 6),
        7 => spec.priority = (value % 3).into(),
        8 => spec.network = NETWORKS[usize::from(value % 3)],
        9 => spec.secrets = [secret_name(value % 3)].into(),
        10 => spec.secret_environment = [("KEY".into(), secret_name(value % 3))].into(),
        _ => {}
    }
    spec
}

fn edit(state: &State, change: impl FnOnce(&mut ChangeFleet)) -> Option<Operation> {
    let known = state.fleets().get(&fleet(0))?;
    let mut edit =
        ChangeFleet { models: known.models.clone(), ..change_of_agents(state, known, 0, 1) };
    change(&mut edit);
    Some(Operation::ChangeFleet(edit))
}

fn operation(state: &State, number: usize, [kind, a, b, c]: [u8; 4]) -> Option<Operation> {
    let drafts = |letter: char| {
        let (name, spec) = (format!("{letter}{number}").parse().unwrap(), spec(a, b));
        let node = Planner::new(state).choose(&fleet(0), &spec);
        vec![AgentDraft { name, spec, desired: Desired::Running, node }]
    };
    let agent = pick(state.agents().values(), c.into());
    let step = |step| propose(state, number, &step).map(|it| it.operation);
    let (admission, name) = (Admission::Unchecked, secret_name(a % 3));
    Some(match kind % 32 {
        0..=2 => Operation::CreateAgents(CreateAgents {
            fleet: fleet(0),
            agents: drafts('a'),
            admission,
        }),
        3 => {
            let agents = vec![(fleet(0), drafts('a')), (fleet(0), drafts('b'))];
            let fleets = state.fleets().is_empty().then(|| plain_fleet(0)).into_iter().collect();
            Operation::CreateAll(CreateAll { fleets, agents, admission })
        }
        4..=9 => {
            let changed =
                ChangedAgent { name: agent?.id.agent.clone(), stated: None, spec: spec(a, b) };
            edit(state, |it| it.agents.push(changed))?
        }
        10 | 11 => edit(state, |it| it.models = models(a % 3))?,
        12 => edit(state, |it| it.secrets = (b < 128).then_some(name).into_iter().collect())?,
        13 => edit(state, |it| match a % 3 {
            0 => it.models.bounds = None,
            1 => it.models.routes.clear(),
            _ => it.models.tokens_per_day = 0,
        })?,
        14..=18 => step(Step::Roll { fleet: 0, fails: a < 80 })?,
        19 | 20 => step(Step::Steer { fleet: 0, step: a % 2 })?,
        21 | 22 => {
            let known = state.fleets().get(&fleet(0))?;
            let change = pick(known.rollouts.as_ref()?.list.iter(), a.into())?;
            Operation::SteerChange(SteerChange::of(known, change, ChangeStep::Undo))
        }
        23 => Operation::SetSecret(SetSecret {
            fleet: fleet(0),
            version: state.secret(&fleet(0), &name).map_or(1, |it| it.version + 1),
            name,
            salt: vec![1],
            sealed: vec![2],
            is_stored: false,
            trial_ms: 0,
            at_once: 0,
        }),
        24 => step(Step::DeleteSecret { secret: a.into() })?,
        25 => Operation::DeleteAgent(DeleteAgent { agent: agent?.id.clone() }),
        26 => Operation::DeleteFleet(DeleteFleet { fleet: fleet(0) }),
        27 => Operation::CreateFleet(CreateFleet { adopts: true, ..plain_fleet(0) }),
        // Submissions, batches, retries and schedules; no task begins.
        _ => step(Step::Task { kind: [0, 2, 7, 8, 10, 11][usize::from(a % 6)], which: b.into() })?,
    })
}

/// Checks the definitions with which the agents run now.
fn assert_within(state: &State, fleet: &Fleet, bounds: &Bounds) {
    let specs = || state.agents().values().map(|it| &*it.spec);
    let sum = |of: fn(&AgentSpec) -> u64| specs().map(of).sum::<u64>();
    assert!(sum(|_| 1) <= bounds.agents.into());
    assert!(sum(|it| it.limits.memory_bytes) <= bounds.memory_bytes);
    assert!(sum(|it| it.wants.requests.memory_bytes) <= bounds.memory_bytes);
    assert!(sum(|it| it.limits.cpu_millis.into()) <= bounds.cpu_millis);
    assert!(sum(|it| it.limits.home_bytes) <= bounds.disk_bytes);
    let width = |network| NETWORKS.iter().position(|it| *it == network);
    for agent in state.agents().values() {
        let AgentSpec { limits, priority, network, .. } = *agent.spec;
        assert!(limits.memory_bytes > 0 && limits.cpu_millis > 0 && limits.home_bytes > 0);
        assert!(priority <= bounds.priority && width(network) <= width(bounds.network));
        let secrets = state.settings(fleet, agent.base).secrets_of(&agent.spec);
        assert!(fleet.models.secrets().all(|key| !secrets.contains_key(key)));
    }
}

/// Returns the settings and the values of keys that only an admin may change.
fn reserved(state: &State) -> Option<(Models, Vec<Option<u64>>)> {
    let known = state.fleets().get(&fleet(0)).filter(|it| it.bounds().is_some())?;
    let value = |key: &SecretName| state.fleet_spec(known).settings.secret_values.get(key).copied();
    Some((known.models.clone(), known.models.secrets().map(value).collect()))
}

fn confirm_stops(state: &mut State) {
    let stopping = state.agents().values().filter(|it| it.lifecycle == Lifecycle::Deleting);
    for id in stopping.map(|it| it.id.clone()).collect::<Vec<_>>() {
        super::fixtures::stopped(state, &id, None);
    }
}

fn by_admin(operation: Operation) -> Command {
    Command { by_admin: true, ..command(operation) }
}

fn bounded() -> State {
    let (mut state, _) = with_nodes(2);
    let create = CreateFleet { models: models(0), ..plain_fleet(0) };
    apply(&mut state, 4_000, &by_admin(Operation::CreateFleet(create))).unwrap();
    state
}

/// Returns the next command in the purge of a fleet, or the command that begins a purge.
pub(super) fn next_of_purge(state: &State, name: u8) -> Command {
    let fleet = fleet(name);
    let tenancy = state.tenancy_or_new(&fleet);
    let node = state.erasing_nodes(&tenancy).next().map(|it| (it.id, it.epoch));
    by_admin(match node {
        Some((node, epoch)) => {
            let below_uid = tenancy.below_uid;
            Operation::ConfirmFleetPurged(ConfirmFleetPurged { node, epoch, fleet, below_uid })
        }
        None if state.is_purging(&fleet) => Operation::ContinuePurge(ContinuePurge { fleet }),
        None => {
            let agents = state.live_agents(&fleet).count().try_into().unwrap();
            Operation::PurgeFleet(PurgeFleet { fleet, agents })
        }
    })
}

/// Purges the fleet with a restart after each step, and checks that no record has its name.
fn purge(state: &mut State) {
    for index in 9_000..9_100 {
        state.take_changed();
        let next = next_of_purge(state, 0);
        apply(state, index, &next).unwrap();
        assert!(state.take_changed().len() <= 2_000, "a step is too large");
        *state = State::restore(state.records());
        confirm_stops(state);
        if !state.is_purging(&fleet(0)) {
            break;
        }
    }
    assert!(!state.is_purging(&fleet(0)));
    for record in state.records().map(|it| format!("{it:?}")) {
        let may_stay = record.starts_with("Tenancy") || record.contains("FleetPurged");
        assert!(may_stay || !record.contains("\"f0\""), "{record}");
    }
}

/// Purges the fleet while no agent stops, and then once the agents have stopped.
fn purge_without_stops(state: &mut State) {
    for index in 8_000..8_012 {
        let next = next_of_purge(state, 0);
        apply(state, index, &next).unwrap();
    }
    assert!(state.agents().is_empty() || state.is_purging(&fleet(0)), "the name is free too early");
    for record in state.records().map(|it| format!("{it:?}")) {
        let may_stay =
            ["Tenancy(", "Fleet(", "Agent(", "Event("].iter().any(|it| record.starts_with(it));
        assert!(may_stay || !record.contains("\"f0\""), "{record}");
    }
    state.take_changed();
    assert!(*state == State::restore(state.records()));
    purge(state);
}

/// Runs random histories that end with a purge. Returns the refusals that they met, or the failure.
fn run_histories(config: ProptestConfig) -> Result<BTreeSet<&'static str>, String> {
    let config = ProptestConfig { failure_persistence: None, cases: 300, ..config };
    let refusals = RefCell::new(BTreeSet::new());
    let histories = prop::collection::vec((any::<[u8; 4]>(), prop::bool::weighted(0.25)), 1..150);
    let run = |steps: Vec<([u8; 4], bool)>| {
        let mut state = bounded();
        let mut is_bounded = true;
        for (number, (choices, by_admin)) in steps.into_iter().enumerate() {
            let Some(operation) = operation(&state, number, choices) else { continue };
            let (before, waiting) = (reserved(&state), state.count_waiting_tasks(&fleet(0)));
            let command = Command { by_admin, ..command(operation) };
            if let Err(refusal) = apply(&mut state, 4_001 + number as u64, &command) {
                refusals.borrow_mut().insert(match refusal {
                    Rejection::Fleet(_, FleetRejection::Exceeded { bound, .. }) => bound,
                    other => other.reason(),
                });
            }
            confirm_stops(&mut state);
            assert!(by_admin || reserved(&state) == before, "{command:?}");
            let Some(known) = state.fleets().get(&fleet(0)) else { continue };
            assert!(by_admin || known.bounds().is_some() == is_bounded, "{command:?}");
            is_bounded = known.bounds().is_some();
            if let Some(bounds) = known.bounds() {
                assert_within(&state, known, bounds);
                assert!(
                    state.count_waiting_tasks(&known.name) <= bounds.waiting_tasks.max(waiting)
                );
            }
        }
        // A deleted fleet may have left nothing to purge.
        if state.has_trace_of(&fleet(0)) {
            purge_without_stops(&mut state.clone());
            purge(&mut state);
        }
        Ok(())
    };
    TestRunner::new(config).run(&histories, run).map_err(|failure| failure.to_string())?;
    Ok(refusals.into_inner())
}

#[test]
fn the_histories_notice_planted_mistakes() {
    for (mistake, sign) in
        [(Mistake::BoundsIgnoreEdits, "assertion failed"), (Mistake::PurgeKeepsSecrets, "Secret(")]
    {
        let config = ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::default() };
        let failure = mistake.during(|| run_histories(config)).unwrap_err();
        assert!(failure.contains(sign), "{failure}");
    }
}

#[test]
fn no_history_passes_the_bounds_or_survives_a_purge() {
    let refusals = run_histories(ProptestConfig::default()).unwrap();
    let expected = "agents memory_bytes cpu_millis disk_bytes priority network waiting_tasks \
                    BOUND_NEEDS_ADMIN BOUND_KEY_EXPOSED";
    for refusal in expected.split(' ') {
        assert!(refusals.contains(refusal), "no history met {refusal}");
    }
}

#[test]
fn a_large_purge_takes_small_steps_and_keeps_the_sums() {
    let mut state = bounded();
    let usage = (0..3_000).map(|number| Usage {
        day: Day(number % 40),
        agent: format!("f0/a{number}").parse().unwrap(),
        runs: vec![(1, TokenCounts { calls: 1, ..TokenCounts::default() }.into())],
    });
    let record = RecordUsage { usage: usage.collect(), keeps_months: true };
    apply(&mut state, 4_001, &command(Operation::RecordUsage(record))).unwrap();
    purge(&mut state);
    let all = state.usage().values().chain(state.monthly_usage().values());
    let archived = all.filter(|it| it.agent.fleet.as_str() == "f0-purged-1");
    assert_eq!(archived.map(|it| it.total().calls).sum::<u64>(), 3_000);
}
