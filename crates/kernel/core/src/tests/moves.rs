//! The plans for requests that compete, as text, and the rating of nodes.

use fleet_types::{AgentId, NodeId, Timestamp};

use crate::{
    scheduler::{
        moves::{self, Facts, Failures, Goal, Request},
        preparation::{Obstacle, Preparations},
        rating::{Objection, Ways},
        rebalance::{Arriving, Progress},
    },
    tests::fixtures::*,
    *,
};

/// Each node has room for two agents.
const SIZE: Size = Size { ports: 100, memory_gib: 8, rack: 0, version: 1 };
const LARGE: Ask = Ask { memory: 12, ..PLAIN };

struct World {
    state: State,
    nodes: Vec<NodeId>,
    sick: Vec<Request>,
    failures: Failures,
    silent: Vec<NodeId>,
    preparations: Preparations,
}

fn id(name: char) -> AgentId {
    format!("f0/{name}").parse().unwrap()
}

impl World {
    /// Each text is a node, and each of its letters an agent there.
    fn new(agents: &[&str]) -> Self {
        let (mut state, nodes) = cluster(&vec![SIZE; agents.len()]);
        for (names, node) in agents.iter().zip(&nodes) {
            for name in names.chars().map(String::from) {
                let spec = asking(LARGE);
                create(&mut state, 2_000, fleet(0), &name, Some(*node), spec, Admission::Unchecked)
                    .unwrap();
            }
        }
        let (failures, preparations) = (Failures::default(), Preparations::new());
        Self { state, nodes, sick: Vec::new(), failures, silent: Vec::new(), preparations }
    }

    /// Lets the only planned move wait for a while.
    fn hinder(&mut self, name: char, to: usize, obstacle: Option<Obstacle>) {
        for now_ms in [0, 3_000] {
            let moves = [(id(name), self.nodes[to], obstacle)];
            self.preparations.replace(&moves::Plan::default(), moves, now_ms);
        }
    }

    fn request(&self, name: char, goal: Goal) -> Request {
        let generation = self.state.agents()[&id(name)].generation;
        Request { agent: id(name), generation, goal, barred: Vec::new() }
    }

    fn fail(&mut self, name: char) {
        self.failures.requests.push(self.request(name, Goal::Any));
    }

    fn drain(&mut self, node: usize, moves_max: u32, deadline: Option<Timestamp>) {
        let mut node = self.state.nodes()[&self.nodes[node]].clone();
        node.schedulable = Schedulable::Draining;
        node.drain = Some(Drain { moves_max, deadline });
        self.state.put_node(node);
    }

    fn plan(&self) -> String {
        let arriving = Arriving::new();
        let facts = Facts {
            sick: &self.sick,
            failures: &self.failures,
            silent: &self.silent,
            preparations: &self.preparations,
            balance: Some(&Progress::default()),
            ..Facts::of_sound_cluster(NOW, &arriving)
        };
        let plan = moves::plan(&self.state, &facts);
        let moves = plan.moves.iter().map(|(cause, it)| {
            let to = self.nodes.iter().position(|node| Some(*node) == it.to);
            format!(
                "{cause:?}: {} to {}",
                it.agent.agent,
                to.map_or("any".into(), |n| n.to_string())
            )
        });
        let waits = plan
            .waits
            .iter()
            .map(|(cause, it, why)| format!("{cause:?}: {} waits, {why:?}", it.agent));
        let stalled =
            plan.stalled.iter().map(|(cause, it)| format!("{cause:?}: {} stalls", it.agent.agent));
        moves.chain(stalled).chain(waits).collect::<Vec<_>>().join("; ")
    }
}

#[test]
fn the_last_room_goes_to_the_most_urgent_request() {
    let mut world = World::new(&["ab", "cd", "ef", "g"]);
    world.drain(2, 0, None);
    assert_eq!(world.plan(), "Drain: e to 3; Drain: f waits, NoRoom");
    world.fail('c');
    assert_eq!(world.plan(), "Failure: c to 3; Drain: e waits, NoRoom; Drain: f waits, NoRoom");
    world.sick.push(world.request('a', Goal::Any));
    assert_eq!(
        world.plan(),
        "SickNode: a to 3; Failure: c waits, NoRoom; Drain: e waits, NoRoom; Drain: f waits, NoRoom"
    );
}

#[test]
fn an_agent_that_all_policies_ask_for_has_one_move() {
    let mut world = World::new(&["ab", "", ""]);
    world.sick.push(world.request('a', Goal::Prefers(world.nodes[2])));
    world.fail('a');
    world.drain(0, 1, None);
    assert_eq!(world.plan(), "SickNode: a to 2; Drain: b waits, Pace");
    world.silent.push(world.nodes[2]);
    assert_eq!(world.plan(), "SickNode: a to 1; Drain: b waits, Pace");
    world.drain(0, 1, Some(NOW));
    assert_eq!(world.plan(), "DrainOverdue: a to any; DrainOverdue: b to any");
}

#[test]
fn the_balance_gives_way_to_all_other_moves() {
    let mut world = World::new(&["ab", "c", ""]);
    assert_eq!(world.plan(), "Rebalance: b to 2");
    world.failures.spared.insert(id('b'));
    assert_eq!(world.plan(), "Rebalance: a to 2");
    world.failures.holds_balance = true;
    assert_eq!(world.plan(), "");
    world.failures.holds_balance = false;
    world.fail('c');
    assert_eq!(world.plan(), "Failure: c to 2");
}

#[test]
fn only_a_move_that_makes_progress_counts_towards_the_pace() {
    let mut world = World::new(&["ab", "", ""]);
    world.drain(0, 1, None);
    assert_eq!(world.plan(), "Drain: a to 1; Drain: b waits, Pace");
    world.hinder('a', 2, Some(Obstacle::Copy));
    assert_eq!(world.plan(), "Drain: a to 2; Drain: b waits, Pace", "the copy is not begun anew");
    for obstacle in [Obstacle::Work, Obstacle::FailingCopy, Obstacle::Copy] {
        world.hinder('a', 2, Some(obstacle));
        assert_eq!(world.plan(), "Drain: b to 1; Drain: a stalls", "{obstacle:?}");
    }
    world.drain(0, 1, Some(NOW));
    assert_eq!(world.plan(), "DrainOverdue: a to any; DrainOverdue: b to any");
    world.drain(0, 1, None);
    world.hinder('a', 2, None);
    assert_eq!(world.plan(), "Drain: a to 2; Drain: b waits, Pace");
}

#[test]
fn a_move_whose_copy_fails_holds_neither_room_nor_the_balance() {
    let mut world = World::new(&["ab", "c"]);
    world.drain(0, 0, None);
    world.hinder('a', 1, Some(Obstacle::Work));
    assert_eq!(world.plan(), "Drain: a stalls; Drain: b waits, NoRoom", "work ends");
    world.hinder('a', 1, Some(Obstacle::FailingCopy));
    assert_eq!(world.plan(), "Drain: b to 1; Drain: a waits, NoRoom");
    let waits = vec![(Cause::Drain, id('a'), moves::Wait::NoRoom)];
    world.preparations.replace(&moves::Plan { waits, ..moves::Plan::default() }, [], 4_000);
    assert_eq!(world.plan(), "Drain: b to 1; Drain: a waits, NoRoom");

    let mut world = World::new(&["ab", "c", ""]);
    world.fail('c');
    world.hinder('c', 2, Some(Obstacle::FailingCopy));
    assert_eq!(world.plan(), "Rebalance: b to 2; Failure: c stalls");
}

/// Drains a node at a pace of 8 that may speed up. Each agent has the command of its number, and
/// moves quickly. Returns the moves of each plan, and how many agents all plans have visited.
fn drain_quickly(agents: usize, command_of: fn(usize) -> &'static str) -> (Vec<usize>, u64) {
    let (mut state, nodes) = cluster(&[Size { ports: 2_000, memory_gib: 64, ..SIZE }; 3]);
    for number in 0..agents {
        let spec = AgentSpec { command: vec![command_of(number).into()], ..asking(PLAIN) };
        let (index, name) = (2_000 + number as u64, format!("a{number}"));
        create(&mut state, index, fleet(0), &name, Some(nodes[0]), spec, Admission::Unchecked)
            .unwrap();
    }
    let drain = Some(Drain { moves_max: 8, deadline: None });
    let set = SetSchedulable { node: nodes[0], schedulable: Schedulable::Draining, drain };
    apply(&mut state, 3_000, &command(Operation::SetSchedulable(set))).unwrap();
    let (arriving, mut quick) = (Arriving::new(), Vec::new());
    let (mut batches, mut visits) = (Vec::new(), 0);
    while state.placed_on(nodes[0]).len() > 0 {
        let before: u64 = state.agents().visits();
        let facts = Facts { quick: &quick, ..Facts::of_sound_cluster(NOW, &arriving) };
        let evict: EvictAgents = moves::plan(&state, &facts).commands().remove(0);
        visits += state.agents().visits() - before;
        batches.push(evict.agents.len());
        apply(&mut state, 3_001, &command(Operation::EvictAgents(evict.clone()))).unwrap();
        evict.agents.iter().for_each(|it| stopped(&mut state, &it.agent, it.to));
        quick = evict.agents.into_iter().map(|it| (nodes[0], it.agent)).chain(quick).collect();
        // The leader remembers a quick move for about three batches.
        quick.truncate(batches.iter().rev().take(3).sum());
    }
    (batches, visits)
}

#[test]
fn the_work_of_a_drain_grows_about_as_its_agents_do() {
    let [(few, few_visits), (many, many_visits)] = [67, 667].map(|it| drain_quickly(it, |_| "a"));
    assert_eq!(few, [8, 16, 32, 11]);
    assert_eq!(many, [8, 16, 32, 64, 120, 224, 203]);
    // At a fixed pace, ten times the agents take a hundred times the visits.
    assert!(many_visits <= 25 * few_visits, "{many_visits} visits after {few_visits}");
}

#[test]
fn quick_agents_do_not_speed_up_agents_of_another_kind() {
    let (batches, _) = drain_quickly(60, |number| if number < 30 { "quick" } else { "other" });
    assert_eq!(batches, [8, 16, 8, 10, 18]);
}

#[test]
fn a_setback_outlasts_its_leader_and_no_wrong_clock_prolongs_it() {
    let World { mut state, nodes, .. } = World::new(&["a", "", ""]);
    let mut ways = Ways::default();
    ways.add_setback(&id('a'), nodes[1], NOW.plus_ms(86_400_000));
    let troubles =
        model::Troubles { setbacks: ways.setbacks[&id('a')].clone(), ..Default::default() };
    let uid = state.agents()[&id('a')].uid;
    let notes = vec![commands::TroubleNote { agent: id('a'), uid, passed: None, troubles }];
    let note = Operation::NoteTroubles(commands::NoteTroubles { notes });
    apply(&mut state, 3_000, &command(note)).unwrap();

    let mut ways = Ways::stored(&State::restore(state.records()));
    ways.expire(NOW);
    ways.blocked.insert((nodes[2], nodes[0]));
    let agent = &state.agents()[&id('a')];
    let home = Some(nodes[0]);
    assert_eq!(ways.doubtful(&state, agent, home, NOW), [nodes[2], nodes[1]]);
    let rate = |after_ms| ways.rate(&state, agent, home, nodes[1], NOW.plus_ms(after_ms));
    assert_eq!([rate(599_000), rate(600_000)], [Some(Objection::Late), None]);
}
