//! Checks the promises about acknowledged writes in every order of events, for one agent on three
//! nodes.
//!
//! The state machine, the scheduler, `Acknowledgements`, `Numbering` and `Start` are the real ones.
//! `leader.rs` and `hosts.rs` imitate the code around them. `world.rs` has the state, `steps.rs`
//! the events, and `judge.rs` the promises and their limits. The agent begins on node 0.
//!
//! All faults together would make too many states, so each search has those that work on each
//! other. Outdated reports and planned moves are left to the search in `main.rs`.

mod hosts;
mod judge;
mod leader;
mod steps;
mod world;

use std::time::Instant;

use fleet_core::HomeMode;
use fleet_types::AgentClass;
use stateright::{Checker, Model, Property};

use self::{
    judge::{Feat, Verdict},
    steps::{Patience, Step},
    world::World,
};

/// A deliberate mistake, which proves that the check can fail. Release 0.6.0 made the first six.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mistake {
    /// The leader orders copies by their ages.
    OrdersByAge,
    /// Nobody asks whether a HOME is behind its copies.
    TrustsHome,
    /// The end of its wait releases the acknowledgement of a strict agent, whatever the log says.
    TimerReleases,
    /// The decision to fence a node is only in the leader's memory.
    ForgetsFence,
    /// The decision outlasts the leader, but lists may still shrink.
    ShrinksAfterFence,
    /// The leader guesses a loss from the nodes that are away, and reads no list.
    GuessesLoss,
    /// The leader approves an empty list if the fence has a hindrance, such as a missing report.
    HeedsHindrances,
    /// The leader approves the first list of an epoch without the report of the agent's node.
    ChecksWithoutGaps,
    /// The leader decides on the return to a copy while a list is on its way to the log.
    ReturnRacesList,
}

/// A kind of fault other than a power cut. `Step` explains them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    SlowCall,
    Rename,
    RestartDaemon,
    Elect,
    Block,
    WrongCalendar,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct Search {
    class: AgentClass,
    /// Most searches have a loose HOME, whose agent can do all that another one can.
    home: HomeMode,
    /// The steps with which each path begins. They count towards the bounds.
    first_steps: &'static [Step],
    writes: u8,
    power_cuts: u8,
    /// The nodes of which one may return once with any earlier state of its disk.
    older_disks: &'static [usize],
    /// Most mishaps, of all `kinds` together.
    mishaps: u8,
    kinds: &'static [Mishap],
    /// True if a node's first report to a leader takes any time.
    has_slow_reports: bool,
    /// The outcomes that the search must reach.
    feats: &'static [Feat],
    /// A mistake, and the verdict that the search must find for it.
    mistake: Option<(Mistake, Verdict)>,
}

const POWER_CUTS: Search = Search {
    class: AgentClass::Strict,
    home: HomeMode::Loose,
    first_steps: &[],
    writes: 1,
    power_cuts: 2,
    older_disks: &[],
    mishaps: 1,
    kinds: &[Mishap::WrongCalendar],
    has_slow_reports: false,
    feats: &[Feat::LosslessFailover, Feat::NamedLoss],
    mistake: None,
};
const RESTARTS: Search = Search {
    power_cuts: 1,
    kinds: &[Mishap::SlowCall, Mishap::Rename, Mishap::RestartDaemon],
    ..POWER_CUTS
};
const STICKY: Search =
    Search { class: AgentClass::Sticky, feats: &[Feat::Untold, Feat::NamedLoss], ..RESTARTS };
const OLDER_DISK: Search = Search {
    power_cuts: 1,
    older_disks: &[0, 1, 2],
    kinds: &[Mishap::Elect],
    has_slow_reports: true,
    feats: &[Feat::Return],
    ..POWER_CUTS
};
/// The image of the HOME lacks a write that the listed keeper has.
const OLDER_HOME: Search = Search {
    first_steps: &[Step::TakeImage(0), Step::Write, Step::Round(1), Step::Call(Patience::Lasts)],
    power_cuts: 2,
    older_disks: &[0],
    kinds: &[Mishap::Elect, Mishap::SlowCall],
    feats: &[Feat::Return, Feat::NamedSetback],
    ..OLDER_DISK
};
const OLDER_HOME_AND_RESTARTS: Search = Search {
    power_cuts: 1,
    mishaps: 2,
    kinds: &[Mishap::Elect, Mishap::RestartDaemon],
    feats: &[Feat::Return],
    ..OLDER_HOME
};
const UNCALLABLE: Search = Search {
    power_cuts: 0,
    mishaps: 2,
    kinds: &[Mishap::Block, Mishap::Elect, Mishap::RestartDaemon, Mishap::SlowCall],
    has_slow_reports: true,
    feats: &[Feat::Revocation, Feat::LosslessFailover],
    ..POWER_CUTS
};

impl Model for Search {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.truth.verdict.is_none() && !world.is_settled(self) {
            world.list_steps(self, steps);
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = world.clone();
        world.take(self, step)?;
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let promise = Property::always(PROMISE, |search: &Self, world: &World| {
            let is_sought = |verdict| search.mistake.is_none_or(|(_, sought)| sought == verdict);
            !world.truth.verdict.is_some_and(is_sought)
        });
        self.feats.iter().copied().map(reaches).chain([promise]).collect()
    }
}

/// Returns the property that some world shows a feat. Its condition cannot be a closure over `feat`.
fn reaches(feat: Feat) -> Property<Search> {
    macro_rules! sometimes {
        ($($name:ident),*) => {
            match feat {
                $(Feat::$name => Property::sometimes(stringify!($name), |_, world: &World| {
                    world.truth.feat == Some(Feat::$name)
                }),)*
            }
        };
    }
    sometimes!(LosslessFailover, NamedLoss, Return, NamedSetback, Revocation, Untold)
}

const PROMISE: &str = "keeps or names each acknowledged write";

fn check(search: Search) {
    let began = Instant::now();
    let checker = search.checker().spawn_bfs().join();
    println!("{search:?}: {} states in {:?}", checker.unique_state_count(), began.elapsed());
    if let Some(path) = checker.discovery(PROMISE) {
        let verdict = path.last_state().truth.verdict.unwrap();
        panic!("{verdict:?} after {:?}", path.into_actions());
    }
    checker.assert_properties();
}

#[test]
fn writes_outlast_power_cuts_and_wrong_calendars() {
    check(POWER_CUTS);
}

#[test]
fn with_the_defaults_no_fault_costs_an_acknowledged_write() {
    for search in [POWER_CUTS, RESTARTS, UNCALLABLE] {
        check(Search { home: HomeMode::Follow, feats: &[Feat::LosslessFailover], ..search });
    }
}

#[test]
fn writes_outlast_restarts_and_slow_calls() {
    check(RESTARTS);
}

#[test]
fn losses_of_a_sticky_agent_are_named() {
    check(STICKY);
    check(Search { older_disks: &[0], mishaps: 0, has_slow_reports: true, ..STICKY });
}

#[test]
fn writes_outlast_a_disk_that_goes_back() {
    check(OLDER_DISK);
}

#[test]
fn a_home_that_went_back_meets_a_second_power_cut() {
    check(OLDER_HOME);
}

#[test]
fn a_home_that_went_back_meets_restarts_or_a_fence() {
    check(OLDER_HOME_AND_RESTARTS);
    check(Search { mishaps: 1, kinds: &[Mishap::Block], ..OLDER_HOME_AND_RESTARTS });
}

#[test]
fn lists_follow_two_writes() {
    check(Search { writes: 2, mishaps: 0, ..RESTARTS });
}

#[test]
fn the_fence_of_an_uncallable_node_outlasts_restarts() {
    check(UNCALLABLE);
}

#[test]
fn every_mistake_about_acknowledgements_is_found() {
    let elections = Search { kinds: &[Mishap::Block, Mishap::Elect], ..UNCALLABLE };
    for (mistake, search, verdict) in [
        (Mistake::OrdersByAge, POWER_CUTS, Verdict::LostWithinReach),
        (Mistake::TrustsHome, OLDER_HOME, Verdict::UnnamedLoss),
        (Mistake::TimerReleases, RESTARTS, Verdict::UnnamedLoss),
        (Mistake::ForgetsFence, elections, Verdict::FenceUndone),
        (Mistake::ShrinksAfterFence, elections, Verdict::FenceUndone),
        (Mistake::GuessesLoss, POWER_CUTS, Verdict::FalseAlarm),
        (Mistake::HeedsHindrances, elections, Verdict::FenceRuledOut),
        (Mistake::ChecksWithoutGaps, OLDER_HOME_AND_RESTARTS, Verdict::LostWithinReach),
        (Mistake::ReturnRacesList, OLDER_HOME, Verdict::LostWithinReach),
    ] {
        let search = Search { mistake: Some((mistake, verdict)), feats: &[], ..search };
        let checker = search.checker().spawn_bfs().join();
        let path = checker.discovery(PROMISE).unwrap_or_else(|| panic!("{mistake:?} is not found"));
        let states = checker.unique_state_count();
        println!("{mistake:?}: {verdict:?} among {states} states, after {:?}", path.into_actions());
    }
}

mod long {
    use super::{Feat, OLDER_DISK, RESTARTS, Search, check};

    const QUIET: Search = Search { mishaps: 0, has_slow_reports: false, ..OLDER_DISK };

    #[test]
    #[ignore = "slow: cargo xtask test --long"]
    fn slow_writes_outlast_two_power_cuts_and_a_disk_that_goes_back() {
        let feats = &[Feat::Return, Feat::NamedSetback];
        check(Search { power_cuts: 2, older_disks: &[0, 1], feats, ..QUIET });
    }

    #[test]
    #[ignore = "slow: cargo xtask test --long"]
    fn slow_two_writes_outlast_a_home_that_goes_back() {
        check(Search { writes: 2, older_disks: &[0], ..QUIET });
    }

    #[test]
    #[ignore = "slow: cargo xtask test --long"]
    fn slow_two_writes_outlast_restarts_and_slow_calls() {
        check(Search { writes: 2, ..RESTARTS });
    }
}
