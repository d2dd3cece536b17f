//! Records events, and forgets the oldest when there are too many.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
};

use fleet_types::{AgentId, Generation, NodeId, Timestamp, limits::EVENTS_MAX};

use crate::{
    model::{Event, EventGroup, EventKind, Outage},
    state::{Moment, State, holdings::Holdings},
};

/// The serial numbers of the events of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupEvents {
    serials: VecDeque<u64>,
    by_fleet: Holdings<u64, EVENTS_MAX>,
}

impl GroupEvents {
    /// Adds the newest event.
    pub(super) fn push(&mut self, event: &Event) {
        self.serials.push_back(event.serial);
        event.agent.iter().for_each(|agent| self.by_fleet.insert(&agent.fleet, event.serial));
    }

    fn remove(&mut self, event: &Event) {
        if let Ok(position) = self.serials.binary_search(&event.serial) {
            self.serials.remove(position);
        }
        event.agent.iter().for_each(|agent| self.by_fleet.remove(&agent.fleet, &event.serial));
    }
}

impl State {
    /// Returns the events by their serial number, the newest last.
    pub fn events(&self) -> &BTreeMap<u64, Box<Event>> {
        &self.tables.events
    }

    /// Returns the events of nodes and of the whole cluster, the newest first.
    pub fn node_events(&self) -> impl Iterator<Item = &Event> {
        let group = self.events_by_kind.get(&EventGroup::Node);
        let serials = group.into_iter().flat_map(|it| &it.serials).rev();
        serials.filter_map(|serial| self.tables.events.get(serial).map(Box::as_ref))
    }

    /// Returns the outages that were recorded at `since` or later, the newest first.
    pub fn outages_since(&self, since: Timestamp) -> impl Iterator<Item = Outage> + '_ {
        let events = self.node_events();
        events.take_while(move |event| event.at >= since).filter_map(|event| match event.what {
            EventKind::Outage { length_ms, agents } => {
                Some(Outage { at: event.at, length_ms, agents })
            }
            _ => None,
        })
    }

    /// Returns the events of an agent, the newest first.
    fn events_of<'a>(&'a self, agent: &'a AgentId) -> impl Iterator<Item = &'a EventKind> {
        let of_agent =
            self.tables.events.values().rev().filter(|it| it.agent.as_ref() == Some(agent));
        // Events before a deletion belong to a previous agent of the same name.
        of_agent.map(|event| &event.what).take_while(|it| **it != EventKind::AgentDeleted)
    }

    /// Returns whether an event already says that this program listens on the agent's ports.
    pub(crate) fn has_reported_taken_ports(&self, agent: &AgentId, by: &str) -> bool {
        let mut told = self.events_of(agent);
        told.any(
            |what| matches!(what, EventKind::PortsQuarantined { by: known, .. } if known == by),
        )
    }

    /// Returns whether an event already says that the agent ran twice in this start.
    pub fn told_of_double_run(&self, agent: &AgentId, generation: Generation, start: u32) -> bool {
        self.events_of(agent).any(|what| match what {
            EventKind::AgentRunsTwice { generation: of, start: in_start, .. } => {
                (*of, *in_start) == (generation, start)
            }
            _ => false,
        })
    }

    /// Returns the number of events in each group, and the first serial of each.
    pub(crate) fn events_kept(&self) -> impl Iterator<Item = (usize, Option<&u64>)> {
        self.events_by_kind.values().map(|it| (it.serials.len(), it.serials.front()))
    }

    /// Adds an event.
    pub(crate) fn record_event(
        &mut self,
        now: Moment,
        node: Option<NodeId>,
        agent: Option<AgentId>,
        what: EventKind,
    ) {
        let serial = self.tables.events.last_key_value().map_or(0, |(last, _)| last + 1);
        let Moment { at, revision } = now;
        let event = Event { serial, at, revision, node, agent, what };
        self.events_by_kind.entry(event.what.group()).or_default().push(&event);
        self.tables.events.insert(serial, Box::new(event));
    }

    pub(super) fn remove_event(&mut self, serial: u64) {
        let Some(event) = self.tables.events.remove(&serial) else { return };
        self.events_by_kind.entry(event.what.group()).and_modify(|group| group.remove(&event));
        self.events_by_kind.retain(|_, group| !group.serials.is_empty());
    }

    /// Forgets events beyond the limit: the oldest events of the largest group, first those of
    /// fleets beyond their share.
    pub(crate) fn forget_events(&mut self) {
        while self.tables.events.len() > EVENTS_MAX {
            let largest = self.events_by_kind.values().max_by_key(|group| group.serials.len());
            let Some(GroupEvents { serials, by_fleet }) = largest else { break };
            let surplus = by_fleet.surplus().next().filter(|_| self.has_shares());
            let Some(&oldest) = surplus.or(serials.front()) else { break };
            self.remove_event(oldest);
        }
    }
}
