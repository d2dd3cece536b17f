//! Properties of placements and rebalances on random clusters, compared with a naive planner.

use fleet_types::{AgentClass, AgentId, Labels, NodeId};
use proptest::prelude::*;

use crate::{
    scheduler::{eligible, failover, loss_check::LossCheck, pending, planner::Planner, rebalance},
    state::placing,
    tests::{
        fixtures::{
            Ask, PLAIN, Size, asking, carry_out, cluster, command, create, delete, fleet, lose,
            register, sized,
        },
        naive_planner::{naive, naive_without, naively_why},
    },
    *,
};

fn size() -> impl Strategy<Value = Size> {
    (100_u16..400, 1_u64..8, 0_u8..3, 1_u32..3)
        .prop_map(|(ports, memory_gib, rack, version)| Size { ports, memory_gib, rack, version })
}

fn ask() -> impl Strategy<Value = Ask> {
    let rack = proptest::option::weighted(0.2, 0_u8..3);
    let wants = (0_u64..4, rack, proptest::bool::weighted(0.3), 0_u32..3);
    let spread = proptest::option::weighted(0.3, prop_oneof![Just("rack"), Just("host")]);
    (0_u8..2, 0_u32..6, wants, proptest::bool::weighted(0.1), spread, any::<bool>()).prop_map(
        |(fleet, order, (memory, rack, disk, version), distinct, spread, alike)| {
            let spread = spread.filter(|key| rack.is_none() || *key == "host");
            if alike {
                return Ask { fleet, memory: memory / 3 * 8, disk, distinct, spread, ..PLAIN };
            }
            Ask { fleet, order, memory, rack, disk, version, distinct, spread }
        },
    )
}

fn release(state: &mut State, node: NodeId) {
    let blocks = state.quarantined(node).map(|kept| kept.block).collect();
    let epoch = state.nodes()[&node].epoch;
    let release = ReleasePorts { node, epoch, blocks };
    apply(state, 3_003, &command(Operation::ReleasePorts(release))).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// The planner agrees with the naive one and with `apply`, for single agents and for a plan of
    /// several.
    #[test]
    fn the_planner_agrees_with_the_naive_planner(
        sizes in proptest::collection::vec(size(), 1..16),
        asks in proptest::collection::vec(ask(), 1..60),
        alone in 0_usize..40,
    ) {
        let (mut state, nodes) = cluster(&sizes);
        let mut before = state.clone();
        for (n, ask) in asks.iter().enumerate().take(alone) {
            let (fleet, spec) = (fleet(ask.fleet), asking(*ask));
            let wanted = naive(&before, &fleet, &spec);
            let (name, index) = (format!("a{n}"), 2_000 + n as u64);
            let overcommit = Admission::Overcommit;
            let _ = create(&mut before, index, fleet, &name, wanted, spec, overcommit);
        }
        let mut whole = Planner::new(&before);
        for (n, ask) in asks.iter().enumerate() {
            let (fleet, spec) = (fleet(ask.fleet), asking(*ask));
            let wanted = naive(&state, &fleet, &spec);
            prop_assert_eq!(Planner::new(&state).choose(&fleet, &spec), wanted);
            let lost = nodes[n % nodes.len()];
            let elsewhere = Planner::without(&state, lost).choose(&fleet, &spec);
            prop_assert_eq!(elsewhere, naive_without(&state, Some(lost), &fleet, &spec));
            if n >= alone {
                prop_assert_eq!(whole.choose(&fleet, &spec), wanted, "in one plan");
            }
            if wanted.is_none() {
                let why = placing::why_pending(&state, &fleet, &spec);
                prop_assert!(naively_why(&state, &fleet, &spec).is_none_or(|it| it == why));
            }
            let (name, index) = (format!("a{n}"), 2_000 + n as u64);
            let overcommit = Admission::Overcommit;
            let id = AgentId { fleet: fleet.clone(), agent: name.parse().unwrap() };
            if create(&mut state, index, fleet, &name, wanted, spec, overcommit).is_ok() {
                let placed = state.agents()[&id].placement.as_ref().map(|p| p.node);
                prop_assert_eq!(placed, wanted);
            } else {
                prop_assert_eq!(wanted, None, "what was refused could have been placed");
            }
            prop_assert_eq!(audit(&state), vec![]);
        }
        for pick in 0..asks.len() / 2 {
            delete(&mut state, pick * 7);
        }
        state.take_changed();
        prop_assert_eq!(State::restore(state.records()), state);
    }

    /// Agents that match all nodes are distributed evenly, and still are after a node was away.
    #[test]
    fn loads_stay_balanced(
        count in 2_usize..8,
        agents in 1_usize..100,
        lost in any::<usize>(),
    ) {
        let same = Size { ports: 399, memory_gib: 100, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&vec![same; count]);
        let plain = asking(Ask { order: 1, memory: 1, ..PLAIN });
        for n in 0..agents {
            let node = Planner::new(&state).choose(&fleet(0), &plain);
            let (index, name) = (2_000 + n as u64, format!("a{n}"));
            create(&mut state, index, fleet(0), &name, node, plain.clone(), Admission::Overcommit)
                .unwrap();
        }
        let share = {
            let mut room = state.room(nodes[0]).unwrap().clone();
            let before = room.load();
            room.take(&plain).unwrap();
            room.load() - before
        };
        prop_assert!(rebalance::imbalance(&state) <= share + 1);

        let node = nodes[lost % nodes.len()];
        lose(&mut state, node);
        register(&mut state, node, sized(same));
        let loads: Vec<Load> = nodes.iter().map(|n| state.room(*n).unwrap().load()).collect();
        let price = loads.iter().sum::<Load>() / count as Load * rebalance::COST_PERCENT / 100;
        for it in rebalance::moves(&state, 1_000) {
            prop_assert_eq!(state.agents()[&it.agent].placement.as_ref().unwrap().node, it.from);
            carry_out(&mut state, &it);
            prop_assert_eq!(state.agents()[&it.agent].placement.as_ref().unwrap().node, it.to);
        }
        let imbalance = rebalance::imbalance(&state);
        let bound = (2 * share).max(price) + 2;
        prop_assert!(imbalance <= bound, "{imbalance} > {bound}");
        prop_assert_eq!(rebalance::moves(&state, 10), vec![], "it is not done");
    }

    /// Accepted agents all run on after the loss of the largest node.
    #[test]
    fn accepted_agents_survive_the_loss_of_any_node(
        ports in proptest::collection::vec(2_u16..9, 2..6),
        agents in 1_usize..200,
    ) {
        let size =
            |n: &u16| Size { ports: n * 32 - 1, memory_gib: 64, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&ports.iter().map(size).collect::<Vec<_>>());
        let small = asking(Ask { order: 3, ..PLAIN });
        let (mut admitted, mut refused) = (0, false);
        for n in 0..agents {
            let node = Planner::new(&state).choose(&fleet(0), &small);
            let (index, name) = (2_000 + n as u64, format!("a{n}"));
            match create(&mut state, index, fleet(0), &name, node, small.clone(),
                Admission::SurviveLoss) {
                Ok(_) => admitted += 1,
                Err(Rejection::NoRoomAfterLoss { .. }) => refused = true,
                Err(other) => prop_assert!(false, "{other}"),
            }
        }
        let (all, most) = (ports.iter().sum::<u16>(), ports.iter().max().unwrap());
        prop_assert!(admitted * 8 <= usize::from(all - most) * 32);
        prop_assert!(!refused || (admitted + 1) * 8 > usize::from(all - most) * 32);
        for node in nodes {
            let mut lost = state.clone();
            lose(&mut lost, node);
            prop_assert_eq!(lost.unplaced().count(), 0);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    /// The planner also agrees with the naive one if a cluster has more nodes than a word has bits,
    /// of which some are lost and removed.
    #[test]
    fn the_planner_agrees_with_the_naive_planner_on_many_nodes(
        sizes in proptest::collection::vec(size(), 60..100),
        asks in proptest::collection::vec(ask(), 1..30),
        lost in proptest::collection::vec(any::<usize>(), 1..8),
    ) {
        let (mut state, nodes) = cluster(&sizes);
        for (n, ask) in asks.iter().enumerate() {
            let (fleet, spec) = (fleet(ask.fleet), asking(*ask));
            let wanted = naive(&state, &fleet, &spec);
            prop_assert_eq!(Planner::new(&state).choose(&fleet, &spec), wanted);
            let (name, index) = (format!("a{n}"), 2_000 + n as u64);
            let _ = create(&mut state, index, fleet, &name, wanted, spec, Admission::Overcommit);
            if let Some(node) = lost.get(n).map(|n| nodes[n % nodes.len()])
                && state.nodes().contains_key(&node)
            {
                lose(&mut state, node);
                let remove = command(Operation::RemoveNode(RemoveNode { node }));
                prop_assert!(apply(&mut state, index, &remove).is_ok());
            }
            state.take_changed();
            prop_assert_eq!(&State::restore(state.records()), &state);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    /// Agents of one size on equal nodes, where the size does not divide the capacity: the cluster
    /// accepts as many agents as survive a loss, and not one more.
    #[test]
    fn gaps_that_are_too_small_for_an_agent_do_not_count(
        count in 2_usize..6,
        gib in 1_u64..8,
        memory in 1_u64..16,
    ) {
        prop_assume!(memory <= gib * 4);
        let size = Size { ports: 399, memory_gib: gib, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&vec![size; count]);
        let one = asking(Ask { memory, ..PLAIN });
        let mut admitted = 0;
        for n in 0..200 {
            let node = Planner::new(&state).choose(&fleet(0), &one);
            let (index, name) = (2_000 + n, format!("a{n}"));
            admitted += usize::from(create(&mut state, index, fleet(0), &name, node, one.clone(),
                Admission::SurviveLoss).is_ok());
        }
        // Memory is requested in quarters of a GiB.
        let a_node = usize::try_from(gib * 4 / memory).unwrap();
        prop_assert_eq!(admitted, (count - 1) * a_node);
        for node in nodes {
            let mut lost = state.clone();
            lose(&mut lost, node);
            prop_assert_eq!(lost.unplaced().count(), 0);
        }
    }
}

/// Returns the agents that the loss of a node would leave without a place, although some node
/// matches them now.
fn left_out(state: &State, node: NodeId) -> Vec<AgentId> {
    let mut lost = state.clone();
    lose(&mut lost, node);
    let could_run = |id: &&AgentId| eligible::could_fit(state, &state.agents()[*id].spec);
    lost.unplaced().filter(could_run).cloned().collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Agents of any size on nodes of any kind, with constraints on the later agents: an accepted
    /// agent leaves nobody without a place after the loss of the largest node, and a refused agent
    /// would.
    #[test]
    fn agents_are_accepted_only_if_a_loss_leaves_room(
        mut sizes in proptest::collection::vec(size(), 2..5),
        equal in any::<bool>(),
        asks in proptest::collection::vec((ask(), proptest::bool::weighted(0.1)), 1..60),
        an_entry in 1_usize..4,
        plain in 0_usize..60,
        overcommits in any::<bool>(),
    ) {
        if equal {
            let first = sizes[0];
            sizes.fill(first);
        }
        let (mut state, nodes) = cluster(&sizes);
        let plainly = |(n, (ask, over)): (usize, (Ask, bool))| {
            let Ask { fleet, order, memory, .. } = ask;
            let simple = Ask { fleet, order, memory, ..PLAIN };
            (if n < plain { simple } else { ask }, over && overcommits)
        };
        let asks: Vec<_> = asks.into_iter().enumerate().map(plainly).collect();
        for (n, entry) in asks.chunks(an_entry).enumerate() {
            let before = state.clone();
            let (mut planner, mut provision) = (Planner::new(&before), LossCheck::new(&before));
            for (m, (ask, over)) in entry.iter().enumerate() {
                let (spec, to) = (asking(*ask), fleet(ask.fleet));
                let rule = if *over { Admission::Overcommit } else { Admission::SurviveLoss };
                let (index, name) = (2_000 + n as u64, format!("a{n}-{m}"));
                let node = planner.choose(&to, &spec);
                let (desired, name) = (Desired::Stopped, name.parse().unwrap());
                let draft = AgentDraft { name, spec, desired, node };
                let admitted = provision.admit(core::iter::once((&to, &draft)), rule);
                let refused = admitted.is_err();
                let (spec, name) = (draft.spec, draft.name.to_string());
                if admitted.is_ok() {
                    create(&mut state, index, to, &name, node, spec, Admission::Unchecked).unwrap();
                } else if let Err(Rejection::NoPlaceAfterLoss { lost, .. }) = admitted {
                    let mut with = state.clone();
                    create(&mut with, index, to, &name, node, spec, Admission::Unchecked).unwrap();
                    let lost = state.nodes().values().find(|node| node.name == lost).unwrap().id;
                    let before = left_out(&state, lost);
                    prop_assert!(left_out(&with, lost).iter().any(|id| !before.contains(id)));
                }
                if refused {
                    // The rest comes in another log entry, because the planner gave it room.
                    break;
                }
            }
            if entry.iter().all(|(_, over)| !over) {
                for largest in nodes.iter().filter(|node| state.totals().is_largest(**node)) {
                    let (after, before) = (left_out(&state, *largest), left_out(&before, *largest));
                    prop_assert!(after.len() <= before.len(), "{after:?} after {before:?}");
                }
            }
        }
        state.take_changed();
        prop_assert_eq!(State::restore(state.records()), state);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// After any changes and a complete rebalance, two nodes differ by at most two agents, or by
    /// the price of a move.
    #[test]
    fn a_rebalance_after_many_changes_keeps_its_bound(
        count in 3_usize..7,
        steps in proptest::collection::vec((0_u8..10, any::<usize>()), 1_000),
    ) {
        let same = Size { ports: 399, memory_gib: 100, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&vec![same; count]);
        let plain = asking(Ask { order: 1, memory: 1, ..PLAIN });
        for (n, (kind, pick)) in steps.iter().enumerate() {
            let (index, node) = (2_000 + n as u64, nodes[pick % nodes.len()]);
            let up = state.nodes()[&node].status == NodeStatus::Active;
            match kind {
                0 if up => lose(&mut state, node),
                0 | 1 => register(&mut state, node, sized(same)),
                2..=6 => {
                    let to = Planner::new(&state).choose(&fleet(0), &plain);
                    let name = format!("a{n}");
                    create(&mut state, index, fleet(0), &name, to, plain.clone(),
                        Admission::Overcommit).unwrap();
                }
                _ => delete(&mut state, *pick),
            }
            let place = pending::place(&state, None, 1_000, false);
            let place = command(Operation::PlaceAgents(place));
            apply(&mut state, index, &place).unwrap();
        }
        for node in &nodes {
            release(&mut state, *node);
        }
        while let Some(it) = rebalance::moves(&state, 1).pop() {
            carry_out(&mut state, &it);
        }
        let open = nodes.iter().filter(|n| state.nodes()[n].status == NodeStatus::Active);
        let loads: Vec<Load> = open.map(|n| state.room(*n).unwrap().load()).collect();
        let mean = loads.iter().sum::<Load>() / loads.len().max(1) as Load;
        // Two of 400 ports, in millionths.
        let share = 2 * FULL / 400;
        let bound = (2 * share).max(mean * rebalance::COST_PERCENT / 100) + 2;
        let imbalance = rebalance::imbalance(&state);
        prop_assert!(imbalance <= bound, "{imbalance} > {bound}: {loads:?}");
        prop_assert_eq!(audit(&state), vec![]);
    }
}

#[test]
fn an_agent_too_large_for_any_node_is_refused_with_the_limit() {
    let size = Size { ports: 199, memory_gib: 4, rack: 0, version: 1 };
    let (mut state, _) = cluster(&[size, size]);
    let plain = Ask { memory: 1, ..PLAIN };
    let mut refuse = |spec| {
        create(&mut state, 2_000, fleet(0), "a", None, spec, Admission::Overcommit).unwrap_err()
    };
    let large = refuse(asking(Ask { memory: 17, ..plain }));
    let most = 4 << 30;
    let (agent, what) = ("a".parse().unwrap(), "bytes of memory");
    assert_eq!(large, Rejection::NoNodeEver { agent, what, asked: 17 << 28, most });
    assert!(alloc::format!("{large}").contains("requests 4352 MiB of memory, but"), "{large}");
    let wide = refuse(asking(Ask { order: 8, ..plain }));
    let (agent, what) = ("a".parse().unwrap(), "ports in one block");
    assert_eq!(wide, Rejection::NoNodeEver { agent, what, asked: 256, most: 128 });
    let mut torn = asking(Ask { rack: Some(1), ..plain });
    torn.wants.spread_by = Some("rack".into());
    assert_eq!(refuse(torn).reason(), "CONSTRAINTS_CONTRADICT");
    let mut more = asking(plain);
    more.limits.memory_bytes = 4 << 20;
    assert_eq!(refuse(more).reason(), "CONSTRAINTS_CONTRADICT");
    let mut more = asking(plain);
    (more.wants.requests.cpu_millis, more.limits.cpu_millis) = (100, 50);
    assert_eq!(refuse(more).reason(), "CONSTRAINTS_CONTRADICT");
    let one = create(
        &mut state,
        2_001,
        fleet(0),
        "b",
        None,
        asking(Ask { memory: 16, ..plain }),
        Admission::SurviveLoss,
    );
    one.unwrap();
    let two = create(&mut state, 2_002, fleet(0), "c", None, asking(plain), Admission::SurviveLoss);
    assert_eq!(two.unwrap_err().reason(), "N_MINUS_ONE_VIOLATION");
}

#[test]
fn an_agent_that_fits_only_on_a_closed_node_waits() {
    let size = |ports, memory_gib| Size { ports, memory_gib, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(199, 4), size(399, 64)]);
    let set = SetSchedulable { node: nodes[1], schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_000, &command(Operation::SetSchedulable(set))).unwrap();
    for (index, ask) in (2_001..).zip([Ask { order: 8, ..PLAIN }, Ask { memory: 17, ..PLAIN }]) {
        let (name, spec) = (format!("a{index}"), asking(ask));
        create(&mut state, index, fleet(0), &name, None, spec, Admission::Overcommit).unwrap();
    }
    assert_eq!(state.unplaced().count(), 2);
}

#[test]
fn the_reason_of_a_waiting_agent_is_current() {
    let size = |memory_gib| Size { ports: 199, memory_gib, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(8), size(4)]);
    let set = |state: &mut State, index, node: usize, schedulable| {
        let set = SetSchedulable { node: nodes[node], schedulable, drain: None };
        apply(state, index, &command(Operation::SetSchedulable(set))).unwrap();
    };
    set(&mut state, 2_000, 0, Schedulable::Cordoned);
    set(&mut state, 2_001, 1, Schedulable::Cordoned);
    let spec = asking(Ask { memory: 6 * 4, ..PLAIN });
    create(&mut state, 2_002, fleet(0), "a", None, spec, Admission::Overcommit).unwrap();
    let why = |state: &State| {
        let agent = state.unplaced().next().map(|id| &state.agents()[id]).unwrap();
        (agent.pending, pending::waits_for(state, agent))
    };
    let (first, now) = (Some(PendingReason::NoNode), Some(PendingReason::NoMemory));
    assert_eq!(why(&state), (first, first));
    set(&mut state, 2_003, 1, Schedulable::Open);
    assert_eq!(why(&state), (first, now));
    set(&mut state, 2_004, 0, Schedulable::Open);
    let kept = Some(PendingReason::RoomKept);
    assert_eq!(why(&state), (first, kept), "it is placed in a moment");
}

#[test]
fn an_agent_too_large_for_matching_nodes_is_refused() {
    let size = |rack, memory_gib| Size { ports: 199, memory_gib, rack, version: 1 };
    let (state, _) = cluster(&[size(0, 8), size(1, 2), size(1, 4)]);
    let to = fleet(0);
    let admit = |rack, memory| {
        let spec = asking(Ask { memory, rack: Some(rack), ..PLAIN });
        let (name, desired, node) = ("a".parse().unwrap(), Desired::Stopped, None);
        let draft = AgentDraft { name, spec, desired, node };
        let drafts = core::iter::once((&to, &draft));
        LossCheck::new(&state).admit(drafts, Admission::Overcommit)
    };
    let most = 4 << 30;
    let (agent, what) = ("a".parse().unwrap(), "bytes of memory");
    let refused = Rejection::NoNodeEver { agent, what, asked: 17 << 28, most };
    assert_eq!(admit(1, 17), Err(refused), "quarters of a GiB");
    assert_eq!((admit(1, 16), admit(0, 17)), (Ok(()), Ok(())));
    assert_eq!(admit(2, 17), Ok(()), "such a node may come");
}

#[test]
fn an_agent_that_matches_only_a_closed_node_waits() {
    let sized = |memory_gib| Size { ports: 199, memory_gib, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[sized(4), sized(8)]);
    let set = SetSchedulable { node: nodes[1], schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_000, &command(Operation::SetSchedulable(set))).unwrap();
    let mut add = |name, memory| {
        let spec = asking(Ask { memory, ..PLAIN });
        create(&mut state, 2_001, fleet(0), name, None, spec, Admission::Overcommit)
    };
    add("a", 32).unwrap();
    assert_eq!(add("b", 33).unwrap_err().reason(), "REQUEST_TOO_LARGE");
}

#[test]
fn a_planned_loss_ignores_agents_that_are_being_deleted() {
    let size = Size { ports: 199, memory_gib: 4, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size]);
    for (index, name) in [(2_000, "a"), (2_001, "b")] {
        let (to, spec) = (Some(nodes[0]), asking(PLAIN));
        create(&mut state, index, fleet(0), name, to, spec, Admission::Unchecked).unwrap();
    }
    let agent: AgentId = "f0/a".parse().unwrap();
    apply(&mut state, 2_002, &command(Operation::DeleteAgent(DeleteAgent { agent }))).unwrap();
    let moved = failover::replacements(&state, nodes[0], AgentClass::Strict);
    assert_eq!(moved, [("f0/b".parse().unwrap(), nodes[1])]);
}

#[test]
fn agents_of_a_lost_node_do_not_count_for_the_spread() {
    let size = |rack| Size { ports: 199, memory_gib: 4, rack, version: 1 };
    let spread = asking(Ask { spread: Some("rack"), ..PLAIN });
    for racks in [&[0, 0, 1][..], &[0, 0, 1, 2, 3]] {
        let (mut state, nodes) = cluster(&racks.iter().copied().map(size).collect::<Vec<_>>());
        let others = &nodes[2..];
        for (index, on) in (2_000..).zip([nodes[0]; 2].iter().chain(others)) {
            let (name, to) = (format!("a{index}"), Some(*on));
            create(&mut state, index, fleet(0), &name, to, spread.clone(), Admission::Unchecked)
                .unwrap();
        }
        let moved = failover::replacements(&state, nodes[0], AgentClass::Strict);
        let to: Vec<NodeId> = moved.into_iter().map(|(_, to)| to).collect();
        assert_eq!(to, [nodes[1]; 2], "a rack without any comes first, then the emptier node");
    }
}

#[test]
fn a_fleet_that_requires_a_label_is_spread_by_another_label() {
    let size = |rack| Size { ports: 199, memory_gib: 4, rack, version: 1 };
    let (mut state, nodes) = cluster(&[size(0), size(1), size(0), size(1), size(0), size(1)]);
    for n in [0, 1] {
        let mut report = sized(size(u8::try_from(n).unwrap()));
        let labels = report.labels.iter().map(|(k, v)| (k.to_owned(), v.to_owned()));
        let disk = ("disk".to_owned(), "d".to_owned());
        report.labels = Labels::new(labels.chain([disk])).unwrap();
        register(&mut state, nodes[n], report);
    }
    let mut spread = asking(Ask { spread: Some("rack"), ..PLAIN });
    spread.wants.node_labels = Labels::new([("disk".to_owned(), "d".to_owned())]).unwrap();
    for (index, name, on) in [(2_000, 0, 2), (2_001, 1, 1)] {
        let (to, plain) = (Some(nodes[on]), asking(PLAIN));
        create(&mut state, index, fleet(name), "a", to, plain, Admission::Unchecked).unwrap();
    }
    let to = Planner::new(&state).choose(&fleet(0), &spread);
    assert_eq!(to, Some(nodes[1]), "one of the fleet is in the rack of the emptier");
}

#[test]
fn anti_affinity_holds_for_many_fleets_on_a_node() {
    let size = |memory_gib| Size { ports: 199, memory_gib, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size(8), size(2)]);
    for name in 2..6 {
        let (config, labels, wants) = (String::new(), Labels::default(), Wants::default());
        let make = CreateFleet {
            shared: crate::model::Shared::default(),
            fleet: fleet(name),
            config,
            labels,
            wants,
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            models: crate::model::Models::default(),
            adopts: false,
        };
        apply(&mut state, 1_200, &command(Operation::CreateFleet(make))).unwrap();
    }
    let large = asking(Ask { memory: 3 << 2, distinct: true, ..PLAIN });
    let (fuller, half) = (Some(nodes[1]), asking(Ask { memory: 1 << 2, ..PLAIN }));
    create(&mut state, 2_000, fleet(0), "b", fuller, half, Admission::Unchecked).unwrap();
    for name in 0..6 {
        let (to, small) = (Some(nodes[0]), asking(Ask { distinct: true, ..PLAIN }));
        create(&mut state, 2_000, fleet(name), "a", to, small, Admission::Unchecked).unwrap();
    }
    for name in 0..6 {
        let why = placing::why_pending(&state, &fleet(name), &large);
        assert_eq!(why, PendingReason::NoMemory, "of the other node, to fleet {name}");
    }
}
