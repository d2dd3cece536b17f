//! Checks the choice of a HOME in every order of events, for one agent on three nodes.
//!
//! The state machine, the scheduler, `Start` and `Fetch` are the real ones. `leader.rs` and
//! `hosts.rs` imitate the code around them, `world.rs` has the state, and `judge.rs` the promises.
//! A failure prints a shortest list of steps. The agent begins on node 0.
//!
//! In this search the agent acknowledges nothing. `acknowledgements/` has a second search for that.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test may")]

mod acknowledgements;
mod hosts;
mod judge;
mod leader;
mod replica;
mod world;

use stateright::{Checker, Model, Property};

use self::{judge::Verdict, leader::Waited, replica::NODES, world::World};

/// A deliberate mistake, which proves that the check can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    /// The leader takes a missing report for a missing copy.
    UnheardHasNothing,
    /// The leader chooses a copy without the report of a slow node.
    AwaitsNobody,
    /// The leader chooses by reports from before the loss.
    TrustsOldReports,
    /// A keeper copies the copy that the agent's node has yet to install, and dates it as current.
    CopiesCopy,
    /// After a confirmed stop, a copy from any stop of the agent counts as the HOME.
    TrustsFinalCopies,
    /// A node on which the agent never ran serves whatever the node has.
    ServesAnything,
    /// A host starts with its own copy if the previous node is silent.
    SkipsSilentSource,
    /// A host starts empty although the leader has chosen a state on that host.
    ExpectsNothing,
    /// The apply rules 10, under which a move to the same node expects no HOME.
    OldRules,
}

/// An event. Numbers are the indexes of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    PowerOff(usize),
    Return(usize),
    ReturnWithEmptyDisk(usize),
    /// A node updates its copy. Any node may, which covers each choice and change of keepers.
    Copy(usize),
    /// A keeper still follows its order from before the agent's move.
    CopyFromPrevious(usize),
    Start,
    Stop,
    /// The report of a slow node arrives.
    Report(usize),
    /// A new leader takes over, and knows no reports.
    Elect,
    /// The leader fences a node. Slow nodes answer the leader's last call only if the flag is set.
    Fence(usize, bool, Waited),
    Place(Waited),
    MoveTo(usize),
    Cordon(usize),
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Search {
    /// Most power cuts. Each may also empty the disk with the node's HOMEs.
    faults: u8,
    /// Most moves and cordons.
    commands: u8,
    /// The choices of nodes whose reports take any time. Other nodes report each change at once.
    slow_nodes: &'static [&'static [usize]],
    mistake: Option<Mistake>,
}

const SLOW_REPORTS: Search =
    Search { faults: 2, commands: 0, slow_nodes: &[&[0], &[1], &[2]], mistake: None };
const COMMANDS: Search = Search { faults: 2, commands: 1, slow_nodes: &[&[]], mistake: None };

impl Model for Search {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        self.slow_nodes.iter().map(|slow| World::new(self, slow)).collect()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.verdict.is_some() || world.faults == self.faults && world.running.is_some() {
            return;
        }
        steps.extend([Step::Start, Step::Stop, Step::Elect]);
        if world.placed().is_none() {
            steps.extend(Waited::ALL.map(Step::Place));
        }
        for node in 0..NODES {
            if world.machines[node].has_power {
                steps.extend([Step::Copy(node), Step::CopyFromPrevious(node)]);
                steps.extend(world.machines[node].is_slow.then_some(Step::Report(node)));
                steps.extend((world.faults < self.faults).then_some(Step::PowerOff(node)));
            } else {
                steps.extend([Step::Return(node), Step::ReturnWithEmptyDisk(node)]);
            }
            if !world.machines[node].has_power && world.is_active(node) {
                let are_all_prompt = !world.machines.iter().any(|it| it.has_power && it.is_slow);
                for have_answered in [true, false].into_iter().filter(|it| *it || !are_all_prompt) {
                    steps.extend(Waited::ALL.map(|it| Step::Fence(node, have_answered, it)));
                }
            }
            if world.commands < self.commands {
                steps.extend([Step::MoveTo(node), Step::Cordon(node)]);
            }
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = world.clone();
        world.pass_time();
        match step {
            Step::PowerOff(node) => world.power_off(node),
            Step::Return(node) => world.power_on(node),
            Step::ReturnWithEmptyDisk(node) => {
                world.machines[node].disk = Default::default();
                world.power_on(node);
            }
            Step::Copy(node) => world.copy(node)?,
            Step::CopyFromPrevious(node) => world.copy_from_previous(node)?,
            Step::Start => world.start()?,
            Step::Stop => world.stop()?,
            Step::Report(node) => world.machines[node].send_report(),
            Step::Elect => world.machines.iter_mut().for_each(|it| it.report = None),
            Step::Fence(node, have_answered, waited) => world.fence(node, have_answered, waited)?,
            Step::Place(waited) => world.place(waited)?,
            Step::MoveTo(node) => world.move_to(node)?,
            Step::Cordon(node) => world.cordon(node)?,
        }
        world.pass_time();
        world.collect_reports(|machine| !machine.is_slow);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![Property::always(PROMISE, |_, world: &World| {
            !matches!(world.verdict, Some(Verdict::OlderStart | Verdict::EmptyStart))
        })];
        if self.mistake.is_none() {
            // A cluster that never starts an agent would keep the promise, too.
            properties.push(Property::sometimes("runs after two takeovers", |_, it: &World| {
                it.running.is_some() && it.commands == 0 && it.agent().generation.0 > 2
            }));
        }
        if self.mistake.is_none() && self.commands > 0 {
            properties.push(Property::sometimes("runs after a move", |_, it: &World| {
                it.running.is_some_and(|node| node != 0) && it.faults == 0
            }));
        }
        properties
    }
}

const PROMISE: &str = "starts with the newest reachable state";

fn check(search: Search) {
    let checker = search.checker().spawn_bfs().join();
    println!("{search:?}: {} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn takeovers_hold_with_slow_reports() {
    check(SLOW_REPORTS);
}

#[test]
fn takeovers_hold_with_a_move_or_a_cordon() {
    check(COMMANDS);
}

#[test]
fn every_mistake_about_takeovers_is_found() {
    for (mistake, search) in [
        (Mistake::UnheardHasNothing, SLOW_REPORTS),
        (Mistake::AwaitsNobody, SLOW_REPORTS),
        (Mistake::TrustsOldReports, SLOW_REPORTS),
        (Mistake::CopiesCopy, SLOW_REPORTS),
        (Mistake::ExpectsNothing, Search { commands: 0, ..COMMANDS }),
        (Mistake::ServesAnything, COMMANDS),
        (Mistake::SkipsSilentSource, COMMANDS),
        (Mistake::TrustsFinalCopies, COMMANDS),
        (Mistake::OldRules, Search { faults: 1, commands: 2, ..COMMANDS }),
    ] {
        let checker = Search { mistake: Some(mistake), ..search }.checker().spawn_bfs().join();
        let path = checker.discovery(PROMISE).unwrap_or_else(|| panic!("{mistake:?} is not found"));
        let verdict = path.last_state().verdict.unwrap();
        println!("{mistake:?}: {verdict:?} after {:?}", path.into_actions());
    }
}

mod long {
    use super::{COMMANDS, SLOW_REPORTS, Search, check};

    #[test]
    #[ignore = "slow: cargo xtask test --long"]
    fn takeovers_hold_while_all_nodes_are_slow() {
        check(Search { slow_nodes: &[&[0, 1, 2]], ..SLOW_REPORTS });
    }

    #[test]
    #[ignore = "slow: cargo xtask test --long"]
    fn takeovers_hold_with_a_command_and_slow_reports() {
        check(Search { commands: 1, ..SLOW_REPORTS });
    }

    #[test]
    #[ignore = "slow: cargo xtask test --long"]
    fn takeovers_hold_with_two_commands() {
        check(Search { commands: 2, ..COMMANDS });
    }
}
