//! Agents that leave nodes, and the ports that they leave behind.

use fleet_types::{AgentClass, AgentId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    scheduler::{pending, planner::Planner, rebalance},
    tests::fixtures::{
        Ask, PLAIN, Size, asking, cluster, command, create, drains, fleet, lose, register, sized,
    },
    *,
};

#[test]
fn an_overdue_drain_fits_into_a_log_entry() {
    let size = |ports| Size { ports, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(99), size(2_000)]);
    for n in 0..EVICTIONS_MAX as u64 + 10 {
        let (index, name, to) = (2_000 + n, format!("a{n}"), Some(nodes[1]));
        let spec = asking(PLAIN);
        create(&mut state, index, fleet(0), &name, to, spec, Admission::Unchecked).unwrap();
    }
    let drain = Some(Drain { moves_max: 3, deadline: Some(Timestamp(1)) });
    let set = SetSchedulable { node: nodes[1], schedulable: Schedulable::Draining, drain };
    apply(&mut state, 9_000, &command(Operation::SetSchedulable(set))).unwrap();
    for left in [10, 0] {
        let evict = drains(&state, Timestamp(2), &rebalance::Arriving::new()).remove(0);
        assert!(evict.agents.len() == EVICTIONS_MAX || left == 0);
        apply(&mut state, 9_001, &command(Operation::EvictAgents(evict))).unwrap();
        let agents = state.placed_on(nodes[1]).filter_map(|id| state.agent(id));
        let stay = agents.filter(|a| a.placement.as_ref().is_some_and(|p| !p.evicting)).count();
        assert_eq!(stay, left);
    }
}

#[test]
fn a_cordon_does_not_keep_strict_agents_on_an_unfit_node() {
    let size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size]);
    create(&mut state, 2_000, fleet(0), "a", Some(nodes[1]), asking(PLAIN), Admission::Unchecked)
        .unwrap();
    let id: AgentId = format!("{}/a", fleet(0)).parse().unwrap();
    let leaves = |state: &State| state.agents()[&id].placement.as_ref().unwrap().evicting;
    let set = |state: &mut State, schedulable| {
        let set = SetSchedulable { node: nodes[1], schedulable, drain: None };
        apply(state, 2_001, &command(Operation::SetSchedulable(set))).unwrap();
    };
    set(&mut state, Schedulable::Draining);
    set(&mut state, Schedulable::Open);
    assert!(!leaves(&state), "the end of a drain lets it stay");
    let eviction =
        Eviction { agent: id.clone(), generation: state.agents()[&id].generation, to: None };
    let evict = EvictAgents { agents: vec![eviction], cause: Cause::Operator };
    apply(&mut state, 2_002, &command(Operation::EvictAgents(evict))).unwrap();
    set(&mut state, Schedulable::Cordoned);
    assert!(leaves(&state), "nothing else ends its move");
    set(&mut state, Schedulable::Draining);
    set(&mut state, Schedulable::Open);
    assert!(!leaves(&state));
    let mut report = sized(size);
    report.unfit.push("its clock".into());
    register(&mut state, nodes[1], report);
    for schedulable in [Schedulable::Cordoned, Schedulable::Draining, Schedulable::Open] {
        assert!(leaves(&state));
        set(&mut state, schedulable);
    }
    assert!(leaves(&state));
}

#[test]
fn moving_agents_of_a_lost_node_do_not_block_other_moves() {
    let size = |rack| Size { ports: 399, memory_gib: 64, rack, version: 1 };
    let (mut state, nodes) = cluster(&[size(0), size(1), size(2)]);
    let pinned = AgentSpec { class: AgentClass::Pinned, ..asking(PLAIN) };
    for n in 0..40 {
        let on = if n < 2 { nodes[2] } else { nodes[0] };
        let spec = if n < 2 { pinned.clone() } else { asking(PLAIN) };
        let (index, name) = (2_000 + n, format!("a{n}"));
        create(&mut state, index, fleet(0), &name, Some(on), spec, Admission::Unchecked).unwrap();
    }
    let node = nodes[2];
    let set = SetSchedulable { node, schedulable: Schedulable::Draining, drain: None };
    apply(&mut state, 3_000, &command(Operation::SetSchedulable(set))).unwrap();
    let moves = |state: &State| {
        rebalance::automatic(state, &rebalance::Arriving::new(), &rebalance::Progress::default())
    };
    assert_eq!(moves(&state), None, "as many move as may");
    lose(&mut state, node);
    assert!(moves(&state).is_some());
}

#[test]
fn an_agent_without_free_ports_on_its_node_moves() {
    let size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size]);
    let id: AgentId = format!("{}/a", fleet(0)).parse().unwrap();
    // More than half of the node's memory.
    let spec = asking(Ask { memory: 36 * 4, ..PLAIN });
    create(&mut state, 2_000, fleet(0), "a", Some(nodes[1]), spec, Admission::Unchecked).unwrap();
    let (node, agent, by) = (nodes[1], id.clone(), "pid 7".to_owned());
    let (epoch, generation) = (state.nodes()[&node].epoch, state.agents()[&id].generation);
    let taken = Operation::QuarantinePorts(QuarantinePorts { agent, generation, node, epoch, by });
    let mut open = state.clone();
    apply(&mut open, 2_001, &command(taken.clone())).unwrap();
    let placement = open.agents()[&id].placement.clone().unwrap();
    assert!(placement.node == node && !placement.evicting);
    assert_ne!(placement.block, state.agents()[&id].placement.as_ref().unwrap().block);
    let set = SetSchedulable { node, schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_001, &command(Operation::SetSchedulable(set))).unwrap();
    apply(&mut state, 2_002, &command(taken)).unwrap();
    let placement = state.agents()[&id].placement.clone().unwrap();
    assert!(placement.node == node && placement.evicting, "it may run by now");
    let stopped = ConfirmStopped {
        agent: id,
        generation,
        node,
        epoch,
        next: Some(nodes[0]),
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    };
    apply(&mut state, 2_003, &command(Operation::ConfirmStopped(stopped))).unwrap();
    let causes: Vec<_> = state.quarantined(node).map(|kept| kept.cause.clone()).collect();
    assert_eq!(causes, [QuarantineCause::Foreign("pid 7".into())], "who listens is not forgotten");
}

#[test]
fn a_pinned_agent_stays_although_its_ports_are_taken() {
    let size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size]);
    let node = nodes[1];
    let spec = AgentSpec { class: AgentClass::Pinned, ..asking(PLAIN) };
    create(&mut state, 2_000, fleet(0), "a", Some(node), spec, Admission::Unchecked).unwrap();
    let agent: AgentId = format!("{}/a", fleet(0)).parse().unwrap();
    let set = SetSchedulable { node, schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_001, &command(Operation::SetSchedulable(set))).unwrap();
    let (epoch, generation) = (state.nodes()[&node].epoch, state.agents()[&agent].generation);
    let before = state.agents()[&agent].clone();
    let mut taken = |by: &str| {
        let by = by.to_owned();
        let is_news = are_ports_taken_anew(&state, &before, &by);
        let taken = QuarantinePorts { agent: agent.clone(), generation, node, epoch, by };
        let told = state.events().len();
        apply(&mut state, 2_002, &command(Operation::QuarantinePorts(taken))).unwrap();
        assert_eq!(state.agents()[&agent], before);
        assert_eq!(is_news, state.events().len() > told);
        is_news
    };
    assert!(taken("pid 7") && !taken("pid 7") && taken("pid 8"), "each is told of once");
}

#[test]
fn a_node_that_is_down_is_not_drained() {
    let size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size]);
    let node = nodes[1];
    let spec = AgentSpec { class: AgentClass::Pinned, ..asking(PLAIN) };
    create(&mut state, 2_000, fleet(0), "a", Some(node), spec, Admission::Unchecked).unwrap();
    lose(&mut state, node);
    let set = |node| SetSchedulable { node, schedulable: Schedulable::Draining, drain: None };
    let refused = apply(&mut state, 2_001, &command(Operation::SetSchedulable(set(node))));
    assert_eq!(refused, Err(Rejection::NodeNotActive(node)));
    let empty = apply(&mut state, 2_001, &command(Operation::SetSchedulable(set(nodes[0]))));
    assert!(empty.is_ok());
}

#[test]
fn two_drains_share_the_remaining_room() {
    let size = |ports| Size { ports, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(31), size(399), size(399)]);
    for (n, node) in (0..4).zip(nodes.iter().skip(1).cycle()) {
        let (index, name, to) = (2_000 + n, format!("a{n}"), Some(*node));
        let spec = asking(Ask { order: 5, ..PLAIN });
        create(&mut state, index, fleet(0), &name, to, spec, Admission::Unchecked).unwrap();
    }
    for node in [nodes[1], nodes[2]] {
        let drain = Some(Drain { moves_max: 0, deadline: None });
        let set = SetSchedulable { node, schedulable: Schedulable::Draining, drain };
        apply(&mut state, 2_100, &command(Operation::SetSchedulable(set))).unwrap();
    }
    // The third node has room for one block of 32.
    let leave: usize = drains(&state, Timestamp(1), &rebalance::Arriving::new())
        .iter()
        .map(|evict| evict.agents.len())
        .sum();
    assert_eq!(leave, 1);
    let evict = drains(&state, Timestamp(1), &rebalance::Arriving::new()).pop().unwrap();
    apply(&mut state, 2_101, &command(Operation::EvictAgents(evict))).unwrap();
    assert_eq!(
        drains(&state, Timestamp(1), &rebalance::Arriving::new()),
        [],
        "its room is spoken for"
    );
}

#[test]
fn room_is_reserved_for_a_moving_agent() {
    let size = |ports| Size { ports, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(31), size(63)]);
    let spec = asking(Ask { order: 5, ..PLAIN });
    let make = |state: &mut State, index, name: &str, to| {
        create(state, index, fleet(0), name, to, spec.clone(), Admission::Unchecked).unwrap();
    };
    make(&mut state, 2_000, "a", Some(nodes[1]));
    let drain = Some(Drain { moves_max: 0, deadline: None });
    let set = SetSchedulable { node: nodes[1], schedulable: Schedulable::Draining, drain };
    apply(&mut state, 2_100, &command(Operation::SetSchedulable(set))).unwrap();
    let evict = drains(&state, Timestamp(1), &rebalance::Arriving::new()).pop().unwrap();
    apply(&mut state, 2_101, &command(Operation::EvictAgents(evict))).unwrap();
    // The other node has room for one agent. A new agent waits until the moving one has arrived or
    // gone elsewhere.
    let free = Planner::new(&state).choose(&fleet(0), &spec);
    assert_eq!(free, Some(nodes[0]));
    assert_eq!(Planner::beside_moves(&state).choose(&fleet(0), &spec), None);
    make(&mut state, 2_102, "b", None);
    let why = |state: &State, name: &str| {
        let id: AgentId = format!("{}/{name}", fleet(0)).parse().unwrap();
        pending::waits_for(state, &state.agents()[&id])
    };
    assert_eq!(why(&state, "b"), Some(PendingReason::RoomKept));
    assert_eq!(pending::placements(&state, 10, false), []);
    let agent = &state.agents()[&format!("{}/a", fleet(0)).parse::<AgentId>().unwrap()];
    let next = Planner::beside_moves(&state).arrive(agent);
    assert_eq!(next, Some(nodes[0]));
    let (agent, generation) = (agent.id.clone(), agent.generation);
    let (node, epoch) = (nodes[1], state.nodes()[&nodes[1]].epoch);
    let stopped = ConfirmStopped {
        agent: agent.clone(),
        generation,
        node,
        epoch,
        next,
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    };
    apply(&mut state, 2_103, &command(Operation::ConfirmStopped(stopped))).unwrap();
    assert_eq!(state.agents()[&agent].placement.as_ref().map(|p| p.node), next);
    assert_eq!(why(&state, "b"), Some(PendingReason::NoPorts));
}

#[test]
fn a_drain_keeps_its_pace_and_forces_no_agent_out_early() {
    let size = |ports| Size { ports, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(127), size(399)]);
    let plain = asking(Ask { order: 5, ..PLAIN });
    for n in 0..6 {
        let (index, name) = (2_000 + n, format!("a{n}"));
        create(
            &mut state,
            index,
            fleet(0),
            &name,
            Some(nodes[1]),
            plain.clone(),
            Admission::Unchecked,
        )
        .unwrap();
    }
    let drain = Some(Drain { moves_max: 3, deadline: Some(Timestamp(9_000)) });
    let (node, schedulable) = (nodes[1], Schedulable::Draining);
    let set = SetSchedulable { node, schedulable, drain };
    apply(&mut state, 2_100, &command(Operation::SetSchedulable(set))).unwrap();
    let mut moved = 0;
    while let Some(evict) = drains(&state, Timestamp(1), &rebalance::Arriving::new()).pop() {
        assert!(evict.agents.len() <= 3, "at its pace");
        apply(&mut state, 2_101, &command(Operation::EvictAgents(evict.clone()))).unwrap();
        assert_eq!(drains(&state, Timestamp(1), &rebalance::Arriving::new()), []);
        for Eviction { agent, generation, to: next } in evict.agents {
            let epoch = state.nodes()[&node].epoch;
            let stopped = ConfirmStopped {
                agent,
                generation,
                node,
                epoch,
                next,
                has_not_arrived: false,
                home_number: fleet_types::StateNumber::default(),
            };
            apply(&mut state, 2_102, &command(Operation::ConfirmStopped(stopped))).unwrap();
            moved += 1;
        }
    }
    // The other node has room for four blocks of 32.
    assert_eq!((moved, state.placed_on(node).len()), (4, 2));
    let late = drains(&state, Timestamp(9_000), &rebalance::Arriving::new()).pop().unwrap();
    assert_eq!(late.agents.len(), 2, "at the deadline all leave");
    let set = SetSchedulable { node: nodes[0], schedulable, drain: None };
    let refused = apply(&mut state, 2_103, &command(Operation::SetSchedulable(set))).unwrap_err();
    assert_eq!(refused, Rejection::NowhereToGo(nodes[0]));
}

#[test]
fn freed_ports_stay_blocked_until_their_node_releases_them() {
    let size = Size { ports: 31, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size]);
    let node = nodes[0];
    let whole = asking(Ask { order: 5, ..PLAIN });
    // The second node has no room.
    for name in ["a", "b"] {
        create(&mut state, 2_000, fleet(0), name, Some(node), whole.clone(), Admission::Unchecked)
            .unwrap();
    }
    let id: AgentId = "f0/a".parse().unwrap();
    let delete = DeleteAgent { agent: id.clone() };
    apply(&mut state, 2_001, &command(Operation::DeleteAgent(delete))).unwrap();
    let epoch = state.nodes()[&node].epoch;
    let generation = fleet_types::Generation(1);
    let stopped = ConfirmStopped {
        agent: id,
        generation,
        node,
        epoch,
        next: None,
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    };
    apply(&mut state, 2_002, &command(Operation::ConfirmStopped(stopped))).unwrap();
    assert_eq!(Planner::new(&state).choose(&fleet(0), &whole), None);
    assert_eq!(state.room(node).unwrap().load(), 0, "nobody owns them");
    let blocks: Vec<_> = state.quarantined(node).map(|kept| kept.block).collect();
    let release = ReleasePorts { node, epoch, blocks };
    apply(&mut state, 2_003, &command(Operation::ReleasePorts(release))).unwrap();
    assert_eq!(Planner::new(&state).choose(&fleet(0), &whole), Some(node));
}

#[test]
fn an_agent_whose_ports_are_taken_gets_other_ports() {
    let size = Size { ports: 63, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size]);
    let node = nodes[0];
    let half = asking(Ask { order: 5, ..PLAIN });
    create(&mut state, 2_000, fleet(0), "a", Some(node), half, Admission::Unchecked).unwrap();
    let id: AgentId = "f0/a".parse().unwrap();
    let epoch = state.nodes()[&node].epoch;
    let quarantine = |state: &mut State| {
        let (agent, generation) = (id.clone(), state.agents()[&id].generation);
        let by = "port 10240 is held by nginx, process 7".into();
        let op = QuarantinePorts { agent, generation, node, epoch, by };
        apply(state, 2_001, &command(Operation::QuarantinePorts(op))).unwrap();
    };
    quarantine(&mut state);
    let placement = state.agents()[&id].placement.clone().unwrap();
    assert_eq!((placement.block.base, placement.evicting), (10_272, false));
    quarantine(&mut state);
    let placement = state.agents()[&id].placement.clone().unwrap();
    assert_eq!((placement.block.base, placement.evicting), (10_272, true), "it must go elsewhere");
    assert_eq!(audit(&state), vec![]);
}

#[test]
fn an_empty_node_does_not_get_all_agents_of_a_lost_node() {
    let size = Size { ports: 2_000, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size; 4]);
    for n in 0..90 {
        let (to, name) = (nodes[n % 3], format!("a{n}"));
        let (index, spec) = (2_000 + n as u64, asking(PLAIN));
        create(&mut state, index, fleet(0), &name, Some(to), spec, Admission::Unchecked).unwrap();
    }
    lose(&mut state, nodes[0]);
    let agents: Vec<_> = nodes.iter().map(|node| state.placed_on(*node).len()).collect();
    assert_eq!(agents, [0, 35, 35, 20]);
}

#[test]
fn a_node_that_shuts_down_hands_over_to_keepers_and_opens_when_it_registers() {
    let size = Size { ports: 100, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size, size]);
    let classes = [AgentClass::Strict, AgentClass::Sticky, AgentClass::Pinned];
    for (index, class) in (2_000..).zip(classes) {
        let spec = AgentSpec { class, ..asking(PLAIN) };
        let name = class.to_string();
        create(&mut state, index, fleet(0), &name, Some(nodes[0]), spec, Admission::Unchecked)
            .unwrap();
    }
    let agents = scheduler::shutdown::hand_over(
        &state,
        nodes[0],
        &scheduler::shutdown::Ways { keeper: &|_| Some(nodes[2]), ..Default::default() },
    )
    .0;
    let moves: Vec<_> = agents.iter().map(|it| (it.agent.agent.as_str(), it.to)).collect();
    assert_eq!(moves, [("strict", Some(nodes[2])), ("sticky", Some(nodes[2]))]);

    let epoch = state.nodes()[&nodes[0]].epoch;
    let shutdown = commands::ShutDownNode { node: nodes[0], epoch, agents };
    apply(&mut state, 9_000, &command(Operation::ShutDownNode(shutdown))).unwrap();
    assert!(!accepts_agents(&state.nodes()[&nodes[0]]));
    assert_eq!(state.on_the_move().count(), 2);
    assert_eq!(scheduler::shutdown::hand_over(&state, nodes[0], &Default::default()).0, []);

    let node = &state.nodes()[&nodes[0]];
    let (storage, report) = (node.storage.clone(), node.report.clone().unwrap());
    let register = RegisterNode { node: nodes[0], storage, held: None, report };
    apply(&mut state, 9_001, &command(Operation::RegisterNode(register))).unwrap();
    assert!(accepts_agents(&state.nodes()[&nodes[0]]));
}

#[test]
fn a_node_that_is_short_of_disk_gets_agents_only_as_the_last_node() {
    let size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size]);
    for n in 0..20 {
        let name = format!("a{n}");
        create(
            &mut state,
            2_000 + n,
            fleet(0),
            &name,
            Some(nodes[0]),
            asking(PLAIN),
            Admission::Unchecked,
        )
        .unwrap();
    }
    let choose = |state: &State| {
        crate::scheduler::planner::Planner::new(state).choose(&fleet(0), &asking(PLAIN))
    };
    let mut short = sized(size);
    short.degraded.push(crate::NodeReport::LOW_DISK.into());
    register(&mut state, nodes[1], short.clone());
    assert_eq!((choose(&state), rebalance::moves(&state, 1).len()), (Some(nodes[0]), 0));
    register(&mut state, nodes[1], sized(size));
    assert_eq!((choose(&state), rebalance::moves(&state, 1).len()), (Some(nodes[1]), 1));
    nodes.iter().for_each(|node| register(&mut state, *node, short.clone()));
    assert!(choose(&state).is_some());
}
