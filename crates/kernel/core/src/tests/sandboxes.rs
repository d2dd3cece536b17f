//! A bot with `allow: [sandbox]` gets only nodes that can confine its guests' commands.

use fleet_types::NodeId;

use crate::{
    model::Bot,
    scheduler::{
        explain::{Obstacle, Verdict, explain},
        planner::Planner,
    },
    tests::fixtures::{PLAIN, Size, asking, cluster, create, fleet, register, sized},
    *,
};

const SIZE: Size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };

fn with_sandbox() -> AgentSpec {
    let bot = Bot { allow: vec!["sandbox".into()], ..Bot::default() };
    AgentSpec { bot: Some(bot.into()), ..asking(PLAIN) }
}

fn boot_old_kernel(state: &mut State, node: NodeId) {
    let degraded = vec!["Landlock 2 confines the files of agents, but has no rules for".into()];
    register(state, node, NodeReport { degraded, ..sized(SIZE) });
}

#[test]
fn a_plan_gives_sandboxes_only_the_nodes_with_all_of_landlock() {
    let (mut state, nodes) = cluster(&[SIZE, SIZE]);
    boot_old_kernel(&mut state, nodes[0]);
    let mut planner = Planner::new(&state);
    // The planner remembers the nodes of the previous agent, which differs only in its bot.
    assert!(planner.choose(&fleet(0), &asking(PLAIN)).is_some());
    for _ in 0..4 {
        assert_eq!(planner.choose(&fleet(0), &with_sandbox()), Some(nodes[1]));
    }
}

#[test]
fn a_bot_with_a_sandbox_waits_for_such_a_node_and_says_why() {
    let (mut state, nodes) = cluster(&[SIZE]);
    boot_old_kernel(&mut state, nodes[0]);
    for (index, name, node) in [(2_000, "a", None), (2_001, "b", Some(nodes[0]))] {
        create(&mut state, index, fleet(0), name, node, with_sandbox(), Admission::Unchecked)
            .unwrap();
        let agent = state.agents().values().last().unwrap();
        assert_eq!(agent.pending, Some(PendingReason::NoSandbox));
        assert_eq!(explain(&state, agent)[0].1, Verdict::Hindered(vec![Obstacle::NoSandbox]));
    }
    register(&mut state, nodes[0], sized(SIZE));
    assert_eq!(Planner::new(&state).choose(&fleet(0), &with_sandbox()), Some(nodes[0]));
}
