//! Random histories: after any commands in any order, the state is sound, replicas agree, and
//! neither the store nor a snapshot loses anything.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use fleet_types::{AgentClass, AgentId, Epoch, FleetName, Generation, Labels, NodeId, Revision};
use proptest::{
    prelude::*,
    test_runner::{TestCaseResult, TestRunner},
};
use strum::VariantNames;

use crate::{
    constraints::{self, NodeConstraints},
    rules::OLDEST_PEER,
    scheduler::{
        eligible,
        explain::{Loss, Verdict, explain, loss},
        failover, pending,
        planner::Planner,
    },
    state::placing,
    tests::{
        fixtures::{NOW, address, command, fleet, init, report, spec, with_nodes},
        naive_planner::naive,
        random_steps::{Step, step},
        steps::{pick, propose},
    },
    *,
};

fn proposed(state: &mut State, index: u64, step: &Step) {
    let command = propose(state, 0, step).unwrap();
    apply(state, index, &command).unwrap();
}

/// Names of the commands that changed a record, and of the kinds of records that were stored.
#[derive(Default)]
struct Seen {
    commands: BTreeSet<&'static str>,
    kinds: BTreeSet<&'static str>,
}

/// A state, with the two copies that must keep up with the state.
#[derive(Default)]
struct History {
    state: State,
    /// A replica that starts from a snapshot before each command.
    replica: State,
    /// A store that receives only the records which the state names as changed.
    store: BTreeMap<Key, Record>,
}

impl History {
    /// Applies a command to the state and its copies, and compares them.
    fn apply(
        &mut self,
        rules: u32,
        index: u64,
        command: &Command,
        seen: &mut Seen,
    ) -> TestCaseResult {
        let Self { state, replica, store } = self;
        let outcome = apply_by(rules, state, index, command);
        prop_assert_eq!(&outcome, &apply_by(rules, replica, index, command));
        prop_assert_eq!(state.digest(), replica.digest(), "replicas differ");
        let changed = state.take_changed();
        if !changed.is_empty() {
            prop_assert!(outcome.is_ok(), "a refused command changed {changed:?}");
            seen.commands.insert((&command.operation).into());
        }
        for key in changed {
            match state.record(&key) {
                Some(record) => {
                    seen.kinds.insert((&record).into());
                    store.insert(key, record)
                }
                None => store.remove(&key),
            };
        }
        let whole: BTreeMap<Key, Record> = state.records().map(|it| (it.key(), it)).collect();
        prop_assert_eq!(&*store, &whole, "the store lacks a change");
        *replica = State::restore(replica.records());
        prop_assert_eq!(&*replica, &*state, "a snapshot differs from the state");
        Ok(())
    }
}

/// Runs a history under a version of the rules, and checks the state after each command.
fn run_history(rules: u32, steps: &[Step], seen: &mut Seen) -> TestCaseResult {
    let mut history = History::default();
    history.apply(rules, 1, &command(init()), seen)?;
    for (number, step) in steps.iter().enumerate() {
        let index = 2 + number as u64;
        let Some(command) = propose(&history.state, number, step) else { continue };
        let needed = command.operation.min_rules();
        prop_assert!((OLDEST_PEER..=RULES).contains(&needed), "no cluster has {needed}");
        if needed > rules {
            // The proposer refuses such a command.
            continue;
        }
        let before = fencing_tokens(&history.state);
        history.apply(rules, index, &command, seen)?;
        let state = &history.state;
        prop_assert_eq!(audit(state), vec![]);
        check_fencing_tokens(state, &before)?;
        check_settings(state)?;
        super::tasks::check(state);
        check_planner(state, number)?;
        let lost = state.nodes().keys().skip(number % 3).map(|node| (*node, NOW)).collect();
        let revision = Revision(index + LEAP);
        let how = Circumstances { lost, at: NOW, revision, new_voter: None };
        prop_assert_eq!(audit(&recovered(state, &how)), vec![], "after a recovery");
    }
    Ok(())
}

/// The epochs of all nodes, and the uids and generations of all agents.
type FencingTokens = (BTreeMap<NodeId, Epoch>, BTreeMap<AgentId, (u32, Generation)>);

fn fencing_tokens(state: &State) -> FencingTokens {
    let epochs = state.nodes().values().map(|node| (node.id, node.epoch)).collect();
    let agents = state.agents().values();
    (epochs, agents.map(|a| (a.id.clone(), (a.uid, a.generation))).collect())
}

/// Checks that epochs and generations never go back, and that each placement has an event.
fn check_fencing_tokens(state: &State, before: &FencingTokens) -> TestCaseResult {
    let after = fencing_tokens(state);
    for (node, epoch) in &before.0 {
        prop_assert!(after.0.get(node).is_none_or(|e| e >= epoch), "an epoch went back");
    }
    for (agent, (uid, generation)) in &before.1 {
        let kept = after.1.get(agent).filter(|(now, _)| now == uid);
        prop_assert!(kept.is_none_or(|(_, g)| g >= generation), "a generation went back");
    }
    for (agent, (_, generation)) in &after.1 {
        let before = before.1.get(agent).map_or(Generation(0), |(_, before)| *before);
        let placed = |event: &Event| {
            let to = match &event.what {
                EventKind::AgentPlaced { generation, .. } => Some(generation),
                _ => None,
            };
            to == Some(generation) && event.agent.as_ref() == Some(agent)
        };
        let mut told = state.events().values().rev().map(Box::as_ref);
        prop_assert!(before >= *generation || told.any(placed), "a placement is not told");
    }
    Ok(())
}

/// Checks that the state still has the configuration and the secrets with which each agent runs.
fn check_settings(state: &State) -> TestCaseResult {
    super::hosting::check_suspensions(state)?;
    for agent in state.agents().values() {
        let fleet = &state.fleets()[&agent.id.fleet];
        let rollouts = state.rollouts(fleet);
        let settings = rollouts.settings.get(&agent.base);
        // An agent that is being deleted is never started again.
        let Some(settings) = settings.filter(|_| agent.lifecycle == Lifecycle::Live) else {
            prop_assert!(agent.lifecycle != Lifecycle::Live, "{} has no settings", agent.id);
            continue;
        };
        for (name, version) in settings.secrets_of(&agent.spec) {
            let value = state.secret(&fleet.name, &name).and_then(|it| it.with_version(version));
            prop_assert_eq!(value.is_some(), version > 0, "{}", agent.id);
        }
    }
    Ok(())
}

/// Checks the planner against its explanations and against the naive planner.
fn check_planner(state: &State, number: usize) -> TestCaseResult {
    for agent in state.agents().values().filter(|agent| agent.placement.is_none()) {
        let suits = |(_, verdict)| matches!(verdict, Verdict::Suits { .. });
        let explained = explain(state, agent).into_iter().any(suits);
        let chosen = Planner::new(state).choose(&agent.id.fleet, &agent.spec).is_some();
        prop_assert_eq!(chosen, explained, "what is said is not what is done");
    }
    // Add one more agent of an existing kind.
    if let Some(agent) = pick(state.agents().values(), number) {
        let (fleet, spec) = (&agent.id.fleet, &agent.spec);
        let needs = NodeConstraints { strict: false, ..(&**spec).into() };
        let suiting = eligible::eligible_nodes(state, spec).map(|node| node.id);
        let suiting: BTreeSet<_> = suiting.collect();
        let all = state.nodes().values().filter(|node| constraints::matches(node, needs));
        prop_assert_eq!(suiting, all.map(|node| node.id).collect());
        let chosen = Planner::new(state).choose(fleet, spec);
        prop_assert_eq!(chosen, naive(state, fleet, spec));
    }
    Ok(())
}

#[test]
fn any_history_leaves_a_sound_state() {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) };
    let rules = prop_oneof![3 => Just(RULES), 1 => Just(OLDEST_PEER)];
    let histories = (rules, proptest::collection::vec(step(), 1..160));
    let seen = RefCell::new(Seen::default());
    let run = |(rules, steps): (u32, Vec<Step>)| run_history(rules, &steps, &mut seen.borrow_mut());
    if let Err(failure) = TestRunner::new(config.clone()).run(&histories, run) {
        panic!("{failure}");
    }
    // Tasks need placed agents, so these histories begin with some.
    let start = vec![
        // With a multiple of 3, the new node would claim an earlier epoch, and be refused.
        Step::Register { node: 0, ports: 257 },
        Step::Fleet { name: 0 },
        Step::Agents { fleet: 0, first: 0, count: 4, order: 0, key: None },
    ];
    let task = (0..super::tasks::KINDS, any::<usize>());
    let mixed = prop_oneof![step(), task.prop_map(|(kind, which)| Step::Task { kind, which })];
    let histories = proptest::collection::vec(mixed, 1..120);
    let histories = histories.prop_map(|steps| (RULES, [start.clone(), steps].concat()));
    let config = ProptestConfig { cases: 40, ..config };
    if let Err(failure) = TestRunner::new(config.clone()).run(&histories, run) {
        panic!("{failure}");
    }
    // Few random tasks succeed. Five steps in a round lead through each end of an attempt.
    let rounds = [1, 4, 4, 10, 7].repeat(6).into_iter().chain(super::tasks::CALL_KINDS);
    let rounds = rounds.map(|kind| Step::Task { kind, which: 0 });
    run((RULES, start.iter().cloned().chain(rounds).collect())).unwrap();
    let hosting = (0..super::hosting::KINDS, any::<usize>());
    let mixed =
        prop_oneof![step(), hosting.prop_map(|(kind, which)| Step::Hosting { kind, which })];
    let histories = proptest::collection::vec(mixed, 1..120);
    let histories = histories.prop_map(|steps| (RULES, [start.clone(), steps].concat()));
    if let Err(failure) = TestRunner::new(config.clone()).run(&histories, run) {
        panic!("{failure}");
    }
    // A purge needs many steps, and would leave the other histories without fleets.
    let mixed = prop_oneof![3 => step(), 1 => (0_u8..2).prop_map(|name| Step::PurgeFleet { name })];
    let histories = proptest::collection::vec(mixed, 1..120);
    let histories = histories.prop_map(|steps| (RULES, [start.clone(), steps].concat()));
    if let Err(failure) = TestRunner::new(config).run(&histories, run) {
        panic!("{failure}");
    }
    let Seen { commands, kinds } = seen.into_inner();
    for name in Operation::VARIANTS {
        assert!(commands.contains(name), "{name} never took effect; add a step to steps.rs");
    }
    for name in Record::VARIANTS {
        assert!(kinds.contains(name), "no {name} record was stored; add a step to steps.rs");
    }
}

/// A command that is repeated under its key gets the first answer. Another command under the key is
/// refused.
#[test]
fn a_retry_is_carried_out_once() {
    let mut state = State::default();
    apply(&mut state, 1, &command(init())).unwrap();
    let mut create = propose(&state, 0, &Step::Fleet { name: 0 }).unwrap();
    create.request = Some(Request { id: "k".parse().unwrap(), fingerprint: 1 });
    let first = apply(&mut state, 2, &create).unwrap();
    assert_eq!(first, Outcome::Done(fleet_types::Revision(2)));
    let again = apply(&mut state, 3, &create).unwrap();
    assert_eq!(again, Outcome::Repeated(fleet_types::Revision(2)));
    create.request = Some(Request { id: "k".parse().unwrap(), fingerprint: 2 });
    let reused = Rejection::RequestIdReused("k".parse().unwrap());
    assert_eq!(apply(&mut state, 4, &create), Err(reused));
}

/// The number of a node is its log index, and one log entry may contain several commands.
#[test]
fn two_nodes_of_one_entry_do_not_share_a_number() {
    let (mut state, _) = with_nodes(1);
    let admit = |n: u64| {
        let (token, secret_sha256) = ("0123456789ab".parse().unwrap(), [7; 32]);
        let (name, address) = (format!("m{n}").parse().unwrap(), address(n));
        let storage = format!("m{n}");
        command(Operation::AdmitNode(AdmitNode { token, secret_sha256, name, address, storage }))
    };
    apply(&mut state, 50, &admit(1)).unwrap();
    let second = apply(&mut state, 50, &admit(2));
    assert_eq!(second, Err(Rejection::NodeNumberTaken(NodeId(50))));
    apply(&mut state, 51, &admit(2)).unwrap();
    assert_eq!(state.nodes()[&NodeId(50)].name.as_str(), "m1");
}

#[test]
fn the_audit_sees_overlapping_blocks() {
    let mut state = State::default();
    apply(&mut state, 1, &command(init())).unwrap();
    let register =
        RegisterNode { node: NodeId(1), storage: "s1".into(), held: None, report: report(255) };
    apply(&mut state, 2, &command(Operation::RegisterNode(register))).unwrap();
    proposed(&mut state, 3, &Step::Fleet { name: 0 });
    let create = Step::Agents { fleet: 0, first: 0, count: 2, order: 4, key: None };
    proposed(&mut state, 4, &create);
    let broken = state.records().map(|record| match record {
        Record::Agent(mut agent) => {
            agent.placement.as_mut().unwrap().block.base = 10_240;
            Record::Agent(agent)
        }
        other => other,
    });
    let found = audit(&State::restore(broken));
    assert!(found.iter().any(|violation| violation.rule == "blocks overlap"), "{found:?}");
}

/// Creates a fleet with an agent for each specification, on the given nodes.
fn with_agents(state: &mut State, agents: &[(AgentSpec, Option<NodeId>)]) -> Vec<AgentId> {
    let fleet: FleetName = fleet(0);
    let (config, labels, wants) = (String::new(), Labels::default(), Wants::default());
    let make = CreateFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet.clone(),
        config,
        labels,
        wants,
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        models: crate::model::Models::default(),
        adopts: false,
    };
    apply(state, 1_001, &command(Operation::CreateFleet(make))).unwrap();
    let drafts = agents.iter().enumerate().map(|(n, (spec, node))| AgentDraft {
        name: format!("a{n}").parse().unwrap(),
        spec: spec.clone(),
        desired: Desired::Running,
        node: *node,
    });
    let admission = Admission::Unchecked;
    let make = CreateAgents { fleet, agents: drafts.collect(), admission };
    apply(state, 1_002, &command(Operation::CreateAgents(make))).unwrap();
    state.agents().keys().cloned().collect()
}

fn fence(state: &mut State, node: NodeId, silent: usize) -> bool {
    let epoch = state.nodes()[&node].epoch;
    let evidence = Evidence::LeaseExpired { waited_ms: 6_700 };
    let fence = failover::fence(state, node, epoch, evidence, AgentClass::Strict, silent, None);
    let paused = fence.paused;
    apply(state, 2_000, &command(Operation::FenceNode(fence))).unwrap();
    paused
}

#[test]
fn agents_of_many_lost_nodes_wait_and_return_to_their_nodes() {
    let (mut state, nodes) = with_nodes(4);
    let drafts: Vec<_> = nodes.iter().map(|node| (spec(0, 0), Some(*node))).collect();
    with_agents(&mut state, &drafts);

    assert!(!fence(&mut state, nodes[3], 1), "one of four is lost");
    assert_eq!(state.unplaced().count(), 0);
    assert!(fence(&mut state, nodes[2], 2), "with one more silent it is three of four");
    let waiting: Vec<_> = state.unplaced().cloned().collect();
    assert!(!waiting.is_empty());
    let reasons = waiting.iter().map(|id| state.agents()[id].pending);
    assert!(reasons.into_iter().all(|reason| reason == Some(PendingReason::MovesPaused)));
    assert!(!placing::is_failover_allowed(&state, 1), "still three of four");
    assert_eq!(pending::placements(&state, 10, true), []);
    let remove = |rule| {
        let mut state = state.clone();
        let policy = MovePolicy { rule, ..MovePolicy::default() };
        let set = Operation::SetMovePolicy(SetMovePolicy { policy });
        apply(&mut state, 2_001, &command(set)).unwrap();
        let remove = command(Operation::RemoveNode(RemoveNode { node: nodes[2] }));
        apply(&mut state, 2_002, &remove).map(|_| state)
    };
    let refused = Rejection::NodeAwaited { node: nodes[2], agents: waiting.len() };
    assert_eq!(remove(MoveRule::Never).err(), Some(refused));
    let removed = remove(MoveRule::Always).expect("they wait for room");
    let placed = pending::placements(&removed, 10, false).len();
    assert_eq!(placed, waiting.len(), "nobody waits for a node that is no more");
    assert!(placing::is_failover_allowed(&state, 0), "half of them is not too many");
    assert_eq!(pending::placements(&state, 10, false).len(), waiting.len());

    let mut dead = state.clone();
    let (node, epoch) = (nodes[2], state.nodes()[&nodes[2]].epoch);
    let (evidence, reach) = (Evidence::Asserted { by: "o".into() }, AgentClass::Pinned);
    let moves = failover::replacements(&state, node, reach);
    let fence = FenceNode {
        node,
        epoch,
        evidence,
        moves,
        paused: false,
        reach,
        homes: HomePlan::default(),
        left: fleet_types::Timestamp(0),
    };
    apply(&mut dead, 2_001, &command(Operation::FenceNode(fence))).unwrap();
    assert_eq!(dead.unplaced().count(), 0, "an operator's word moves them");

    let (node, storage) = (nodes[2], state.nodes()[&nodes[2]].storage.clone());
    let register = RegisterNode { node, storage, held: None, report: report(255) };
    apply(&mut state, 2_001, &command(Operation::RegisterNode(register))).unwrap();
    for paused in [true, false] {
        let back = pending::placements(&state, 10, paused);
        assert_eq!(back.len(), waiting.len());
        assert!(back.iter().all(|(_, to)| *to == node), "its own are no move");
    }
}

#[test]
fn a_fence_reaches_the_classes_it_names() {
    let (mut state, nodes) = with_nodes(2);
    let classes: Vec<_> = (0..3).map(|number| (spec(0, number), Some(nodes[1]))).collect();
    let ids = with_agents(&mut state, &classes);
    let on = |state: &State, n: usize| state.agents()[&ids[n]].placement.as_ref().map(|p| p.node);
    let fence = |state: &mut State, epoch: Epoch, reach| {
        let evidence = Evidence::LeaseExpired { waited_ms: 6_700 };
        let fence = failover::fence(state, nodes[1], epoch, evidence, reach, 0, None);
        apply(state, 2_000, &command(Operation::FenceNode(fence)))
    };
    let epoch = state.nodes()[&nodes[1]].epoch;
    fence(&mut state, epoch, AgentClass::Strict).unwrap();
    assert_eq!([0, 1, 2].map(|n| on(&state, n)), [nodes[0], nodes[1], nodes[1]].map(Some));
    let fenced = state.nodes()[&nodes[1]].epoch;
    assert!(fence(&mut state, epoch, AgentClass::Sticky).is_err(), "that epoch is over");
    assert!(fence(&mut state, fenced, AgentClass::Strict).is_err(), "it is fenced already");

    // If the node returns before the fence, its agents continue there.
    let mut back = state.clone();
    let storage = state.nodes()[&nodes[1]].storage.clone();
    let register = RegisterNode { node: nodes[1], storage, held: None, report: report(255) };
    apply(&mut back, 2_001, &command(Operation::RegisterNode(register))).unwrap();
    assert!(fence(&mut back, fenced, AgentClass::Sticky).is_err());
    assert_eq!(on(&back, 1), Some(nodes[1]));

    fence(&mut state, fenced, AgentClass::Sticky).unwrap();
    assert_eq!([1, 2].map(|n| on(&state, n)), [nodes[0], nodes[1]].map(Some));
    fence(&mut state, fenced, AgentClass::Pinned).unwrap();
    assert_eq!(on(&state, 2), Some(nodes[0]));
    assert_eq!(audit(&state), []);
}

#[test]
fn agents_choose_by_priority_then_by_age() {
    let (mut state, nodes) = with_nodes(1);
    let wanted = |priority| (AgentSpec { priority, ..spec(7, 0) }, None);
    let ids = with_agents(&mut state, &[wanted(0), wanted(-1), wanted(3), wanted(0)]);
    // 256 ports have room for two blocks of 128.
    let placed = pending::placements(&state, 10, false);
    assert_eq!(placed, [(ids[2].clone(), nodes[0]), (ids[0].clone(), nodes[0])]);
}

#[test]
fn a_replaced_hold_cannot_be_ended() {
    let (mut state, nodes) = with_nodes(1);
    let hold = |state: &mut State, index, change| {
        let hold = HoldNode { node: nodes[0], change };
        apply(state, index, &command(Operation::HoldNode(hold)))
    };
    let set = |lease_ms| HoldChange::Set { lease_ms };
    assert_eq!(hold(&mut state, 1, set(1)), Err(Rejection::HoldLength(1)));
    assert_eq!(hold(&mut state, 1, HoldChange::Release), Err(Rejection::NotHeld(nodes[0])));
    hold(&mut state, 5, set(600_000)).unwrap();
    let first = HoldChange::End { since: Revision(5) };
    assert!(hold(&mut state, 6, first).is_err(), "it was not released");
    hold(&mut state, 7, HoldChange::Release).unwrap();
    // The hold was set again. Longer leases of the first hold may still run, so its length counts.
    hold(&mut state, 8, set(60_000)).unwrap();
    hold(&mut state, 9, HoldChange::Release).unwrap();
    assert!(hold(&mut state, 10, first).is_err(), "a late leader means the first");
    let now = state.nodes()[&nodes[0]].hold.unwrap();
    assert_eq!((now.lease_ms, now.since), (600_000, Revision(8)));
    hold(&mut state, 11, HoldChange::End { since: Revision(8) }).unwrap();
    assert_eq!(state.nodes()[&nodes[0]].hold, None);
}

#[test]
fn an_explained_loss_agrees_with_the_fence() {
    let (mut state, nodes) = with_nodes(2);
    let agents = [(6, 0), (7, 1), (6, 2)];
    with_agents(&mut state, &agents.map(|(order, n)| (spec(order, n), Some(nodes[1]))));
    let homes = scheduler::homes::Homes { is_complete: true, ..Default::default() };
    let said = loss(&state, nodes[1], &homes, |_| super::fixtures::NOW);
    let classes: Vec<_> =
        said.iter().map(|Loss { class, to, .. }| (*class, to.is_some())).collect();
    let [strict, sticky, pinned] = AgentClass::ALL;
    // Agents leave when the time of their class is over, although the third has a higher priority.
    assert_eq!(classes, [(strict, true), (sticky, true), (pinned, false)]);
    for reach in [strict, sticky] {
        let epoch = state.nodes()[&nodes[1]].epoch;
        let fence =
            failover::fence(&state, nodes[1], epoch, Evidence::ConfirmedEmpty, reach, 0, None);
        apply(&mut state, 2_000, &command(Operation::FenceNode(fence))).unwrap();
    }
    for Loss { agent, to, .. } in said {
        let node = state.agents()[&agent].placement.as_ref().map(|p| p.node);
        assert_eq!(node, Some(to.unwrap_or(nodes[1])), "{agent}");
    }
}
