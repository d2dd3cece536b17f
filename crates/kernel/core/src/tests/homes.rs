//! An agent that was deleted and created again finds its HOME.

use fleet_types::{AgentId, AgentName, FleetName, Labels, NodeId};

use crate::{
    model::EventKind,
    rules::RULES_OF_HOMES,
    scheduler::{pending, planner::Planner},
    tests::fixtures::{Ask, PLAIN, Size, asking, cluster, command, create, fleet, lose, stopped},
    *,
};

const SIZE: Size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };

fn id(name: &str) -> AgentId {
    AgentId { fleet: fleet(0), agent: name.parse().unwrap() }
}

/// Deletes an agent under a version of the rules, and confirms that it has stopped.
fn delete_by(rules: u32, state: &mut State, name: &str) {
    let delete = command(Operation::DeleteAgent(DeleteAgent { agent: id(name) }));
    apply_by(rules, state, 3_000, &delete).unwrap();
    let Some(agent) = state.agent(&id(name)) else { return };
    let (node, generation) = (agent.placement.as_ref().unwrap().node, agent.generation);
    let (agent, epoch) = (id(name), state.nodes()[&node].epoch);
    let stopped = ConfirmStopped {
        agent,
        generation,
        node,
        epoch,
        next: None,
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    };
    apply_by(rules, state, 3_001, &command(Operation::ConfirmStopped(stopped))).unwrap();
}

fn delete(state: &mut State, name: &str) {
    delete_by(RULES, state, name);
}

/// Creates agents in one call, as the API does, and returns their nodes.
fn make(state: &mut State, names: &[&str], spec: &AgentSpec) -> Vec<Option<NodeId>> {
    let names: Vec<AgentName> = names.iter().map(|name| name.parse().unwrap()).collect();
    let named: Vec<_> = names.iter().map(|name| (name, spec)).collect();
    let nodes = Planner::beside_moves(state).choose_new(&fleet(0), &named);
    let draft = |(name, node): (&AgentName, &Option<NodeId>)| {
        let (name, spec) = (name.clone(), spec.clone());
        AgentDraft { name, spec, desired: Desired::Running, node: *node }
    };
    let agents = names.iter().zip(&nodes).map(draft).collect();
    let make = CreateAgents { fleet: fleet(0), agents, admission: Admission::Overcommit };
    apply(state, 4_000, &command(Operation::CreateAgents(make))).unwrap();
    let placed = |name: &AgentName| {
        let id = AgentId { fleet: fleet(0), agent: name.clone() };
        state.agent(&id).unwrap().placement.as_ref().map(|placement| placement.node)
    };
    assert_eq!(audit(state), vec![]);
    names.iter().map(placed).collect()
}

fn schedule(state: &mut State, node: NodeId, schedulable: Schedulable) {
    let set = SetSchedulable { node, schedulable, drain: None };
    apply(state, 3_500, &command(Operation::SetSchedulable(set))).unwrap();
}

fn left_behind(state: &State) -> Vec<(Option<NodeId>, Option<AgentId>)> {
    let events = state.events().values().filter(|event| event.what == EventKind::HomeLeftBehind);
    events.map(|event| (event.node, event.agent.clone())).collect()
}

#[test]
fn a_recreated_fleet_in_another_order_finds_its_homes() {
    let (mut state, _) = cluster(&[SIZE; 3]);
    for memory in [0, 2] {
        let spec = asking(Ask { memory, ..PLAIN });
        let first = ["support", "night", "zed", "alpha", "mail", "day"];
        let before = make(&mut state, &first, &spec);
        first.iter().for_each(|name| delete(&mut state, name));
        let name: FleetName = fleet(0);
        let unmake = Operation::DeleteFleet(DeleteFleet { fleet: name.clone() });
        apply(&mut state, 3_100, &command(unmake)).unwrap();
        state.take_changed();
        state = State::restore(state.records());
        let (config, labels, wants) = (String::new(), Labels::default(), Wants::default());
        let anew = CreateFleet {
            shared: crate::model::Shared::default(),
            fleet: name,
            config,
            labels,
            wants,
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            models: crate::model::Models::default(),
            adopts: true,
        };
        apply(&mut state, 3_200, &command(Operation::CreateFleet(anew))).unwrap();

        let mut sorted = first;
        sorted.sort_unstable();
        let after = make(&mut state, &sorted, &spec);
        for (name, node) in sorted.iter().zip(after) {
            let was = first.iter().position(|other| other == name).unwrap();
            assert_eq!(node, before[was], "{name}");
        }
        assert_eq!((state.homes().len(), left_behind(&state)), (0, vec![]));
        sorted.iter().for_each(|name| delete(&mut state, name));
    }
}

#[test]
fn a_home_on_an_ineligible_node_stays_with_an_event() {
    let (mut state, nodes) = cluster(&[SIZE, SIZE, Size { rack: 1, ..SIZE }]);
    // Any other HOME follows the new agent.
    let asking = |ask| {
        let mut spec = asking(ask);
        spec.wants.home.mode = Some(HomeMode::Local);
        spec
    };
    let spec = asking(Ask { memory: 16, ..PLAIN });
    let home = |state: &mut State, name: &str| {
        let (to, spec) = (Some(nodes[0]), spec.clone());
        create(state, 2_000, fleet(0), name, to, spec, Admission::Unchecked).unwrap();
        delete(state, name);
        assert_eq!(state.home_of(&id(name)), Some(nodes[0]));
    };

    home(&mut state, "cordoned");
    schedule(&mut state, nodes[0], Schedulable::Cordoned);
    let now = make(&mut state, &["cordoned"], &spec)[0].unwrap();
    assert_ne!(now, nodes[0]);
    assert_eq!(left_behind(&state), [(Some(nodes[0]), Some(id("cordoned")))]);
    schedule(&mut state, nodes[0], Schedulable::Open);
    delete(&mut state, "cordoned");
    assert_eq!(state.home_of(&id("cordoned")), Some(now), "the newest counts");

    home(&mut state, "racked");
    let racked = asking(Ask { rack: Some(1), ..PLAIN });
    assert_eq!(make(&mut state, &["racked"], &racked), [Some(nodes[2])]);

    home(&mut state, "full");
    let fills = asking(Ask { memory: 20, ..PLAIN });
    create(&mut state, 2_000, fleet(0), "f", Some(nodes[0]), fills, Admission::Unchecked).unwrap();
    assert_ne!(make(&mut state, &["full"], &spec), [Some(nodes[0])]);
    assert_eq!(left_behind(&state).len(), 3);
}

/// The HOME of the second agent is on the only node with room for one more agent.
#[test]
fn agents_with_a_home_choose_before_others_of_the_call() {
    let (mut state, nodes) = cluster(&[SIZE; 2]);
    let spec = asking(Ask { memory: 16, ..PLAIN });
    for (name, node) in [("a", 0), ("b", 1), ("c", 1)] {
        let (to, spec) = (Some(nodes[node]), spec.clone());
        create(&mut state, 2_000, fleet(0), name, to, spec, Admission::Unchecked).unwrap();
    }
    delete(&mut state, "a");
    let (to, plain) = (Some(nodes[0]), asking(Ask { memory: 16, ..PLAIN }));
    create(&mut state, 2_000, fleet(0), "d", to, plain, Admission::Unchecked).unwrap();
    assert_eq!(make(&mut state, &["new", "a"], &spec), [None, Some(nodes[0])]);
}

#[test]
fn a_waiting_agent_returns_to_its_home() {
    let (mut state, nodes) = cluster(&[SIZE; 3]);
    let spec = asking(PLAIN);
    create(&mut state, 2_000, fleet(0), "a", Some(nodes[1]), spec.clone(), Admission::Unchecked)
        .unwrap();
    delete(&mut state, "a");
    nodes.iter().for_each(|node| schedule(&mut state, *node, Schedulable::Cordoned));
    assert_eq!(make(&mut state, &["a"], &spec), [None]);
    nodes.iter().for_each(|node| schedule(&mut state, *node, Schedulable::Open));
    assert_eq!(pending::placements(&state, 10, false), [(id("a"), nodes[1])]);
    delete(&mut state, "a");
    assert_eq!(state.home_of(&id("a")), Some(nodes[1]), "it was nowhere else meanwhile");
}

#[test]
fn a_removed_node_has_no_homes() {
    let (mut state, nodes) = cluster(&[SIZE; 3]);
    let spec = asking(PLAIN);
    for (name, node) in [("a", 1), ("b", 2)] {
        let (to, spec) = (Some(nodes[node]), spec.clone());
        create(&mut state, 2_000, fleet(0), name, to, spec, Admission::Unchecked).unwrap();
        delete(&mut state, name);
    }
    lose(&mut state, nodes[1]);
    state.take_changed();
    let remove = command(Operation::RemoveNode(RemoveNode { node: nodes[1] }));
    apply(&mut state, 3_300, &remove).unwrap();
    assert!(state.take_changed().contains(&Key::Home(id("a"))));
    assert_eq!((state.home_of(&id("a")), state.home_of(&id("b"))), (None, Some(nodes[2])));
    assert_eq!(State::restore(state.records()), state);
}

/// A voter with an older build could not read the record.
#[test]
fn older_rules_store_no_homes() {
    let (mut state, nodes) = cluster(&[SIZE; 2]);
    for (rules, homes) in [(RULES_OF_HOMES - 1, 0), (RULES_OF_HOMES, 1)] {
        let (to, spec) = (Some(nodes[0]), asking(PLAIN));
        create(&mut state, 2_000, fleet(0), "a", to, spec, Admission::Unchecked).unwrap();
        delete_by(rules, &mut state, "a");
        assert_eq!(state.homes().len(), homes);
    }
}

#[test]
fn the_newest_home_of_a_moved_agent_is_on_its_last_node() {
    let (mut state, nodes) = cluster(&[SIZE; 2]);
    let (to, spec) = (Some(nodes[0]), asking(PLAIN));
    create(&mut state, 2_000, fleet(0), "a", to, spec, Admission::Unchecked).unwrap();
    let agent = state.agent(&id("a")).unwrap();
    let eviction = Eviction { agent: id("a"), generation: agent.generation, to: Some(nodes[1]) };
    let evict = EvictAgents { agents: vec![eviction], cause: Cause::Operator };
    apply(&mut state, 2_100, &command(Operation::EvictAgents(evict))).unwrap();
    stopped(&mut state, &id("a"), Some(nodes[1]));
    assert_eq!(state.home_of(&id("a")), Some(nodes[1]));
    delete(&mut state, "a");
    assert_eq!(state.home_of(&id("a")), Some(nodes[1]));
}
