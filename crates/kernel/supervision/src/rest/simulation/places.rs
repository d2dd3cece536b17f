//! Drives the table with stoppers of three fleets, of which only a few fit the node at a time.
//!
//! In some worlds, the calls of one fleet never end. In others, a giant needs most of the node, and
//! must start although small agents come and go, or can never start and must block nobody.

use super::*;

const STOPPERS: u64 = 30;
const ROOM_BYTES: u64 = 1_000 * MIB;
/// Longest wait for a place, in a burst that calls every agent.
const PLACE_WAIT_MS_MAX: u64 = 600_000;
/// The fleet and the place of an agent that needs most of the node.
const GIANT: (u64, u64) = (3, 800 * MIB);
/// The same for an agent whose call never ends, and beside which the giant does not fit.
const SERVER: (u64, u64) = (4, 250 * MIB);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Slip {
    PlacesAreTooSmall,
    CallsAreNotCounted,
    AllAreOneFleet,
    GivingUpIsNotTold,
}

#[derive(Default)]
struct Member {
    stopper: Stopper,
    has_process: bool,
    /// Time of the open call, and the number of ticks for which the call still needs the process.
    call: Option<(u64, u64)>,
    is_served: bool,
    told: State,
}

struct Node {
    table: Table,
    members: BTreeMap<Key, Member>,
    dice: Dice,
    now_ms: u64,
    slip: Option<Slip>,
    /// The fleet whose calls never end.
    hog: Option<u64>,
}

impl Node {
    fn new(seed: u64, slip: Option<Slip>) -> Self {
        let mut dice = Dice(seed);
        let mut table = Table::new(Rules::new(10_000, 2));
        table.set_room(ROOM_BYTES);
        let member = |number: u64| {
            let stopper = Stopper {
                idle_after_ms: 1_000 << dice.below(12),
                place_bytes: (50 + dice.below(150)) * MIB,
                fleet: number.saturating_sub(18).div_ceil(6),
                has_obstacle: false,
            };
            (table.add(0), Member { stopper, ..Member::default() })
        };
        let mut members: BTreeMap<Key, Member> = (0..STOPPERS).map(member).collect();
        let (hog, further): (Option<u64>, &[(u64, u64)]) = match seed % 4 {
            0 => (None, &[GIANT]),
            2 => (Some(SERVER.0), &[GIANT, SERVER]),
            _ => (Some(0), &[]),
        };
        for (fleet, place_bytes) in further.iter().copied() {
            let stopper =
                Stopper { idle_after_ms: 60_000, place_bytes, fleet, has_obstacle: false };
            members.insert(table.add(0), Member { stopper, ..Member::default() });
        }
        Self { table, members, dice, now_ms: 0, slip, hog }
    }

    /// Returns whether an agent may lack its place for ever, because of calls that never end.
    fn is_hopeless(&self, member: &Member) -> bool {
        let fleet: u64 = member.stopper.fleet;
        self.hog == Some(0) && fleet == 0 || self.hog.is_some() && fleet == GIANT.0
    }

    fn publish(&mut self, actions: Vec<Action>) {
        for action in actions {
            if let Action::Publish(key) = action {
                self.members.get_mut(&key).unwrap().told = self.table.view(key, self.now_ms).state;
            }
        }
    }

    /// Does the work of the agent's task. Starts and stops take some ticks, and some fail.
    fn drive(&mut self, key: Key) -> Option<Event> {
        let (member, dice) = (self.members.get_mut(&key).unwrap(), &mut self.dice);
        let mut stopper: Stopper = member.stopper;
        match self.slip {
            Some(Slip::PlacesAreTooSmall) => stopper.place_bytes /= 2,
            Some(Slip::AllAreOneFleet) => stopper.fleet = 0,
            _ => {}
        }
        let event: Event;
        (member.has_process, event) = match member.told {
            State::Off if self.now_ms <= TICK_MS => (false, Event::Ended(stopper)),
            State::Off => (false, Event::NeedsPlace(stopper)),
            _ if member.has_process && member.call.is_none() && dice.below(500) == 0 => {
                (false, Event::Down)
            }
            _ if dice.below(3) > 0 => return None,
            State::Starting => {
                (true, Event::Up(Profile { stopper: Some(stopper), ..Profile::default() }))
            }
            State::Ending if dice.below(5) == 0 => (true, Event::Refused),
            State::Ending => (false, Event::Ended(stopper)),
            _ => return None,
        };
        Some(event)
    }

    fn call(&mut self, key: Key, is_burst: bool) -> Option<Event> {
        let is_hopeless: bool = self.is_hopeless(&self.members[&key]);
        let (member, dice) = (self.members.get_mut(&key).unwrap(), &mut self.dice);
        let is_hog: bool = self.hog == Some(member.stopper.fleet);
        match &mut member.call {
            None if is_hog && self.now_ms > TICK_MS
                || !is_hog && (is_burst || dice.below(400) == 0) =>
            {
                member.call = Some((self.now_ms, if is_hog { u64::MAX } else { dice.below(12) }));
                Some(Event::CallBegan)
            }
            Some(_) if is_hopeless && !is_hog && !member.is_served && dice.below(1_500) == 0 => {
                member.call = None;
                (self.slip != Some(Slip::GivingUpIsNotTold)).then_some(Event::CallEnded)
            }
            Some((_, 0)) if member.is_served => {
                (member.call, member.is_served) = (None, false);
                Some(Event::CallEnded)
            }
            Some((_, ticks)) if member.has_process && member.told.takes_calls() => {
                let is_dropped = self.slip == Some(Slip::CallsAreNotCounted) && !member.is_served;
                (*ticks, member.is_served) = (ticks.saturating_sub(1), true);
                is_dropped.then_some(Event::CallEnded)
            }
            _ => None,
        }
    }

    fn check(&self) -> Result<(), &'static str> {
        let running =
            self.members.values().filter(|it| it.has_process || it.told == State::Starting);
        if running.map(|it| it.stopper.place_bytes).sum::<u64>() > ROOM_BYTES {
            return Err("out of memory");
        }
        for (key, member) in &self.members {
            let since_ms: Option<u64> = member.call.filter(|_| !member.is_served).map(|it| it.0);
            let is_late = |since_ms: u64| self.now_ms - since_ms > PLACE_WAIT_MS_MAX;
            let view: View = self.table.view(*key, self.now_ms);
            let ranks_as_call: bool = view.state == State::Queued && view.called_for_ms.is_some();
            let faults = [
                (member.told != view.state, "change not published"),
                (ranks_as_call && member.call.is_none(), "waits for nobody"),
                (member.is_served && !member.told.takes_calls(), "ended during a call"),
                (since_ms.is_some_and(is_late) && !self.is_hopeless(member), "never starts"),
            ];
            faults.iter().find(|it| it.0).map_or(Ok(()), |it| Err(it.1))?;
        }
        Ok(())
    }

    fn run(mut self) -> Result<(), &'static str> {
        let keys: Vec<Key> = self.members.keys().copied().collect();
        let usages = keys.iter().map(|key| (*key, Usage::default())).collect();
        while self.now_ms < RUN_MS {
            self.now_ms += TICK_MS;
            let is_burst: bool = self.dice.below(600) == 0;
            for key in &keys {
                for event in self.drive(*key).into_iter().chain(self.call(*key, is_burst)) {
                    let actions = self.table.on(*key, event, self.now_ms);
                    self.publish(actions);
                }
            }
            let actions = self.table.tick(&usages, self.now_ms);
            self.publish(actions);
            self.check()?;
        }
        Ok(())
    }
}

#[test]
fn every_called_stopper_starts_and_the_memory_suffices() {
    for seed in 0..std::env::var("REST_SEEDS").map_or(24, |it| it.parse().unwrap()) {
        assert_eq!(Node::new(seed, None).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_simulation_of_places_notices_each_planted_mistake() {
    for (slip, fault) in [
        (Slip::PlacesAreTooSmall, "out of memory"),
        (Slip::CallsAreNotCounted, "ended during a call"),
        (Slip::AllAreOneFleet, "never starts"),
        (Slip::GivingUpIsNotTold, "waits for nobody"),
    ] {
        let found = (0..24).find_map(|seed| Node::new(seed, Some(slip)).run().err());
        assert_eq!(found, Some(fault), "{slip:?}");
    }
}

#[test]
fn a_full_node_ends_the_longest_idle_agent_and_serves_calls_in_order() {
    let stopper = Stopper { idle_after_ms: 300_000, place_bytes: 100, ..Stopper::default() };
    let up = Event::Up(Profile { stopper: Some(stopper), ..Profile::default() });
    let mut table = Table::new(Rules::new(10_000, 2));
    table.set_room(200);
    let keys: [Key; 5] = [(); 5].map(|()| table.add(0));
    let mut step = |index: usize, event: Event, now_ms: u64| {
        drop(table.on(keys[index], event, now_ms));
        keys.map(|key| table.view(key, now_ms).state)
    };
    step(1, up, 0);
    step(0, up, 1);
    step(3, Event::Ended(stopper), 2);
    step(4, Event::Ended(stopper), 2);
    assert_eq!(step(4, Event::CallBegan, 9_000)[..2], [State::Awake, State::Ending]);
    step(2, Event::NeedsPlace(stopper), 9_001);
    step(3, Event::CallBegan, 9_002);
    let waiting = |states: [State; 5]| [2, 3, 4].map(|index| states[index] == State::Queued);
    assert_eq!(waiting(step(1, Event::Ended(stopper), 9_003)), [true, true, false]);
    assert_eq!(waiting(step(0, Event::Ended(stopper), 9_004)), [true, false, false]);
}

/// A node with 24 bytes of room, and resting agents of one fleet each.
struct Scene {
    table: Table,
    agents: Vec<(Key, Stopper)>,
    now_ms: u64,
}

impl Scene {
    fn new(places: &[u64]) -> Self {
        let mut table = Table::new(Rules::new(10_000, 2));
        table.set_room(24);
        let add = |(fleet, place_bytes): (u64, u64)| {
            let stopper =
                Stopper { idle_after_ms: 300_000, place_bytes, fleet, has_obstacle: false };
            let key: Key = table.add(0);
            drop(table.on(key, Event::Ended(stopper), 0));
            (key, stopper)
        };
        let agents = (0..).zip(places.iter().copied()).map(add).collect();
        Self { table, agents, now_ms: 0 }
    }

    fn view(&self, agent: usize) -> View {
        self.table.view(self.agents[agent].0, self.now_ms)
    }

    fn on(&mut self, agent: usize, event: Event) -> State {
        self.now_ms += 1;
        drop(self.table.on(self.agents[agent].0, event, self.now_ms));
        self.view(agent).state
    }

    /// Starts an agent for a call, which stays open.
    fn serve(&mut self, agent: usize) {
        assert_eq!(self.on(agent, Event::CallBegan), State::Starting);
        let stopper: Option<Stopper> = Some(self.agents[agent].1);
        self.on(agent, Event::Up(Profile { stopper, ..Profile::default() }));
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 1_000 / TICK_MS {
            self.now_ms += TICK_MS;
            drop(self.table.tick(&BTreeMap::new(), self.now_ms));
        }
    }
}

#[test]
fn a_start_passes_a_call_at_once_if_that_delays_nothing_and_later_if_the_call_is_blocked() {
    let (busy, large, small, medium) = (0, 1, 2, 3);
    let mut scene = Scene::new(&[13, 20, 1, 6]);
    scene.serve(busy);
    assert_eq!(scene.on(large, Event::CallBegan), State::Queued);
    scene.serve(small);
    assert_eq!(scene.on(medium, Event::CallBegan), State::Queued);
    scene.pass(29);
    assert_eq!(scene.view(medium).state, State::Queued, "the busy agent may end soon");
    scene.pass(2);
    assert_eq!(scene.view(medium).state, State::Starting);
    scene.on(small, Event::CallEnded);
    scene.pass(10);
    assert!(scene.view(small).state.takes_calls(), "its end would help nobody");
}

#[test]
fn an_abandoned_start_holds_nothing_but_a_job_keeps_its_rank() {
    let (busy, large, idle, medium) = (0, 1, 2, 3);
    let mut scene = Scene::new(&[13, 20, 1, 6]);
    scene.serve(busy);
    scene.serve(idle);
    scene.on(large, Event::CallBegan);
    scene.on(large, Event::CallEnded);
    scene.on(idle, Event::CallEnded);
    scene.pass(5);
    assert_eq!(scene.view(large).called_for_ms, None);
    assert!(scene.view(idle).state.takes_calls());
    scene.serve(medium);

    let mut scene = Scene::new(&[13, 20, 1, 6]);
    scene.serve(busy);
    for event in [Event::JobDue, Event::CallBegan, Event::CallEnded] {
        scene.on(large, event);
    }
    assert_eq!(scene.on(medium, Event::CallBegan), State::Queued);
}

#[test]
fn an_agent_that_keeps_refusing_to_end_counts_as_busy() {
    let (refusing, large, medium) = (0, 1, 2);
    let mut scene = Scene::new(&[13, 20, 6]);
    scene.serve(refusing);
    scene.on(refusing, Event::CallEnded);
    scene.on(large, Event::CallBegan);
    assert_eq!(scene.on(medium, Event::CallBegan), State::Queued);
    for _ in 0..35 {
        scene.pass(1);
        if scene.view(refusing).state == State::Ending {
            scene.on(refusing, Event::Refused);
        }
    }
    assert_eq!(scene.view(medium).state, State::Starting);
}
