//! A fleet that fills a pool leaves room for another fleet, and older rules keep their effects.

use std::sync::Arc;

use fleet_types::{AgentId, Revision, TaskId, limits, share};

use super::{
    fixtures::{NOW, command, fleet, spec, with_nodes},
    steps::plain_fleet,
    tasks::{set_schedule, submission},
};
use crate::{
    commands::{PurgeHome, StoreBundles},
    model::{Bounds, Bundle, BundleFile, EventKind, Task, TaskReason},
    rules::RULES_OF_SHARES,
    state::Moment,
    *,
};

const BOUNDED: u8 = 0;
const GREEDY: u8 = 1;
const SMALL: u8 = 2;

fn agent(of: u8, number: usize) -> AgentId {
    format!("{}/a{number}", fleet(of)).parse().unwrap()
}

fn three_fleets() -> State {
    let (mut state, _) = with_nodes(1);
    for name in [BOUNDED, GREEDY, SMALL] {
        let mut create = plain_fleet(name);
        create.models.bounds = (name == BOUNDED).then(Bounds::default);
        let create = Command { by_admin: true, ..command(Operation::CreateFleet(create)) };
        apply(&mut state, 4_000, &create).unwrap();
    }
    state
}

/// Adds to a pool until the pool refuses, and returns the number of additions.
fn fill(rules: u32, state: &mut State, add: impl Fn(usize) -> Operation) -> usize {
    let refusal = |it| Some((it, apply_by(rules, state, 5_000, &command(add(it))).err()?));
    let (count, refusal) = (0..200_000).find_map(refusal).expect("the pool has a limit");
    assert_eq!(refusal.reason(), "LIMIT_REACHED", "{refusal}");
    count
}

fn assert_shared(limit: usize, add: impl Fn(u8, usize) -> Operation) {
    let counts = |rules| {
        let mut state = three_fleets();
        [BOUNDED, GREEDY, SMALL].map(|of| fill(rules, &mut state, |number| add(of, number)))
    };
    assert_eq!(counts(RULES_OF_SHARES), [limit / 4, limit / 4 * 3, limit / 64]);
    assert_eq!(counts(RULES_OF_SHARES - 1), [limit, 0, 0]);
}

fn create(of: u8, number: usize, ports: u16) -> Operation {
    let spec = AgentSpec::new(spec(0, 0).runtime, ports);
    let draft =
        AgentDraft { name: agent(of, number).agent, spec, desired: Desired::Running, node: None };
    Operation::CreateAgents(CreateAgents {
        fleet: fleet(of),
        agents: vec![draft],
        admission: Admission::Unchecked,
    })
}

#[test]
fn schedules_and_files_are_shared() {
    assert_shared(limits::SCHEDULES_MAX, |of, number| {
        let Operation::SetSchedule(mut set) = set_schedule(&agent(of, 0)) else { unreachable!() };
        set.name = format!("s{number}").parse().unwrap();
        Operation::SetSchedule(set)
    });
    let file = BundleFile {
        path: String::new(),
        content: vec![0; 1 << 20],
        once: false,
        executable: false,
    };
    let files: Arc<[BundleFile]> = [file].into();
    assert_shared(limits::BUNDLES_BYTES_MAX >> 20, |of, number| {
        let bundle = Bundle {
            fleet: fleet(of),
            digest: number.to_string(),
            files: files.clone(),
            compressed: None,
            environment: [].into(),
            stored: NOW,
        };
        Operation::StoreBundles(StoreBundles { bundles: vec![bundle] })
    });
}

#[test]
fn secrets_purges_and_large_port_blocks_are_shared() {
    let mut state = three_fleets();
    assert_eq!(fill(RULES_OF_SHARES, &mut state, |it| create(BOUNDED, it, 1_024)), 2);
    apply(&mut state, 5_001, &command(create(BOUNDED, 2, 16))).unwrap();
    apply(&mut state, 5_002, &Command { by_admin: true, ..command(create(BOUNDED, 3, 32)) })
        .unwrap();

    let purge = |it| Operation::PurgeHome(PurgeHome { agent: agent(BOUNDED, it) });
    assert_eq!(fill(RULES_OF_SHARES, &mut state, purge), share::most(limits::HOMES_REMEMBERED_MAX));

    let set = |number: usize| {
        Operation::SetSecret(SetSecret {
            fleet: fleet(BOUNDED),
            name: format!("s{number}").parse().unwrap(),
            version: 1,
            salt: vec![1],
            sealed: vec![2],
            is_stored: false,
            trial_ms: 0,
            at_once: 0,
        })
    };
    apply(&mut state, 5_003, &command(set(0))).unwrap();
    let mut secret = state.secrets().values().next().unwrap().clone();
    for number in 2..share::most(limits::SECRETS_MAX) {
        secret.name = format!("stored{number}").parse().unwrap();
        state.put_secret(secret.clone());
    }
    assert_eq!(fill(RULES_OF_SHARES, &mut state, |it| set(it + 1)), 1);
}

/// Overfills a store whose oldest record is of the small fleet. `add` adds a record of the greedy
/// fleet, and `has_oldest` looks for the oldest record.
fn assert_oldest_stays(
    mut state: State,
    limit: usize,
    add: impl Fn(&mut State, usize),
    has_oldest: impl Fn(&State) -> bool,
) {
    state.begin_command(RULES_OF_SHARES, Revision(6_000));
    (1..limit + 10).for_each(|number| add(&mut state, number));
    assert!(has_oldest(&state));
    state.begin_command(RULES_OF_SHARES - 1, Revision(6_001));
    add(&mut state, limit + 10);
    assert!(!has_oldest(&state));
}

#[test]
fn a_flood_pushes_out_no_event_and_no_request_id_of_a_small_fleet() {
    let record = |state: &mut State, of: u8| {
        let now = Moment { at: NOW, revision: Revision(1) };
        state.record_event(now, None, Some(agent(of, 0)), EventKind::AgentDeleted);
        state.forget_events();
    };
    let mut state = State::default();
    record(&mut state, SMALL);
    let has_event = |state: &State| state.events().contains_key(&0);
    assert_oldest_stays(state, limits::EVENTS_MAX, |it, _| record(it, GREEDY), has_event);

    let id = |of: u8, number: usize| format!("@{}/{number}", fleet(of)).parse().unwrap();
    let mut state = State::default();
    state.remember(id(SMALL, 0), 1, Revision(1), Some(NOW));
    state.take_changed();
    assert!(State::restore(state.records()) == state);
    let add = |it: &mut State, number| it.remember(id(GREEDY, number), 1, Revision(1), Some(NOW));
    let has_id = |state: &State| state.requests().contains_key(&id(SMALL, 0));
    assert_oldest_stays(state, limits::REQUESTS_REMEMBERED_MAX, add, has_id);
}

#[test]
fn a_flood_pushes_out_no_ended_task_of_a_small_fleet() {
    let mut state = three_fleets();
    apply(&mut state, 5_000, &command(create(SMALL, 0, 1))).unwrap();
    let submit = submission(0, &agent(SMALL, 0));
    let oldest = submit.id;
    apply(&mut state, 5_001, &command(Operation::SubmitTasks(submit))).unwrap();
    state.abandon_task(oldest, TaskReason::AgentDeleted, NOW);
    let ended = Task { agent: agent(GREEDY, 0), ..state.task(oldest).unwrap().clone() };
    let add = |state: &mut State, number: usize| {
        let serial = number as u64 + 1;
        state.put_task(Task { id: TaskId(serial << 10), serial, ..ended.clone() }, NOW);
        state.forget_old_tasks(NOW);
    };
    assert_oldest_stays(state, limits::TASKS_REMEMBERED_MAX, add, |it| it.task(oldest).is_some());
}
