//! The plans for requests that compete, as text, and the rating of nodes.

use fleet_types::{AgentId, NodeId, Timestamp};

use crate::{
    scheduler::{
        moves::{self, Facts, Failures, Goal, Request},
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
        Self { state, nodes, sick: Vec::new(), failures: Failures::default(), silent: Vec::new() }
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
        moves.chain(waits).collect::<Vec<_>>().join("; ")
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
fn a_setback_outlasts_its_leader_and_no_wrong_clock_prolongs_it() {
    let World { mut state, nodes, .. } = World::new(&["a", "", ""]);
    let mut ways = Ways::default();
    ways.add_setback(&id('a'), nodes[1], NOW.plus_ms(86_400_000));
    let troubles = model::Troubles { failure: None, setbacks: ways.setbacks[&id('a')].clone() };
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
