//! The order of the agents that wait for their start.

use alloc::{collections::BTreeSet, string::String};
use core::{
    cmp::{Ordering, Reverse},
    ops::Bound::{Excluded, Unbounded},
};

/// Time after a use in which a customer probably waits for the agent, in milliseconds.
const ACTIVE_MS: u64 = 60_000;
/// Time after a use in which the conversation may still go on, in milliseconds.
const RECENT_MS: u64 = 15 * 60_000;

/// The sort key of a waiting agent. The smallest key starts first.
///
/// Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// Time since which a request, a stored webhook or a task waits for the agent.
    pub work_since_ms: Option<u64>,
    /// The priority that the owner states.
    pub priority: i32,
    /// Time of the agent's last use.
    pub used_at_ms: Option<u64>,
    /// True for an agent that nothing needs before a request or its next job.
    pub may_sleep: bool,
}

/// Says how likely it is that somebody waits for an agent's first answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Nobody has used the agent in the last 15 minutes.
    Idle,
    /// Somebody has used the agent in the last 15 minutes.
    Recent,
    /// Work waits, or somebody has used the agent in the last minute.
    Active,
}

impl Need {
    fn key(&self) -> impl Ord {
        let work_since_ms = self.work_since_ms.unwrap_or(u64::MAX);
        (work_since_ms, Reverse(self.priority), Reverse(self.used_at_ms), self.may_sleep)
    }

    /// Notes waiting work. The oldest work counts.
    pub fn add_work(&mut self, since_ms: u64) {
        self.work_since_ms = Some(self.work_since_ms.map_or(since_ms, |it| it.min(since_ms)));
    }

    /// Returns the agent's urgency at the time `now_ms`.
    pub fn urgency(&self, now_ms: u64) -> Urgency {
        match self.used_at_ms.map(|at| now_ms.saturating_sub(at)) {
            _ if self.work_since_ms.is_some() => Urgency::Active,
            Some(0..ACTIVE_MS) => Urgency::Active,
            Some(ACTIVE_MS..RECENT_MS) => Urgency::Recent,
            _ => Urgency::Idle,
        }
    }
}

impl Ord for Need {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Need {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// An agent in a [`StartOrder`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The agent's sort key.
    pub need: Need,
    /// Name of the agent's fleet.
    pub fleet: String,
    /// The cluster assigns uids in ascending order, so an older agent has a lower uid.
    pub uid: u32,
    /// Tells two starts of one agent apart.
    pub number: u64,
}

/// The waiting agents. Among equal needs, fleets take turns, each with its oldest agent.
///
/// The iterator removes the agents in their order. Each step takes logarithmic time.
#[derive(Clone, Debug, Default)]
pub struct StartOrder {
    places: BTreeSet<Place>,
    previous_fleet: String,
}

impl StartOrder {
    /// Adds an agent.
    pub fn insert(&mut self, place: Place) {
        self.places.insert(place);
    }

    /// Removes an agent, and leaves the turn to its fleet.
    pub fn remove(&mut self, place: &Place) {
        self.places.remove(place);
    }

    /// Returns the agent that starts next.
    pub fn first(&self) -> Option<&Place> {
        let neediest = self.places.first()?;
        let fleet = self.previous_fleet.clone();
        let end_of_fleet = Place { need: neediest.need, fleet, uid: u32::MAX, number: u64::MAX };
        let of_next_fleet = self.places.range((Excluded(end_of_fleet), Unbounded)).next();
        of_next_fleet.filter(|it| it.need == neediest.need).or(Some(neediest))
    }
}

impl Iterator for StartOrder {
    type Item = Place;

    fn next(&mut self) -> Option<Place> {
        let place = self.first()?.clone();
        self.places.remove(&place);
        self.previous_fleet.clone_from(&place.fleet);
        Some(place)
    }
}
