//! Groups events by their cause.
//!
//! The events of one log entry have one cause if the entry fences a node or records an outage, or
//! if they are of one kind.

use std::mem::discriminant;

use fleet_control::auth::caller::Caller;
use fleet_core::{Event, EventKind, Evidence, State};
use fleet_proto::{
    convert::placement,
    v1::{Happening, Takeover},
};

/// Number of log entries with whose happenings a new stream begins.
const FIRST: usize = 50;

/// Most log entries whose happenings one response has.
const PER_RESPONSE: usize = 200;

/// The next happenings of a reader.
pub(super) struct News {
    pub(super) happenings: Vec<Happening>,
    /// Serial of the event with which the next call goes on.
    pub(super) next: u64,
    /// Number of events before `next` that the state has forgotten.
    pub(super) missed: u64,
}

fn is_seen(caller: &Caller, event: &Event) -> bool {
    event.agent.as_ref().map_or(!caller.is_limited(), |agent| caller.sees(&agent.fleet))
}

fn takeover(state: &State, event: &Event) -> Option<Takeover> {
    let EventKind::NodeFenced { evidence: Evidence::LeaseExpired { waited_ms }, agents } =
        event.what
    else {
        return None;
    };
    let lease_ms =
        fleet_control::lease::timing(state.cluster()?.profile).holder_ms().min(waited_ms);
    Some(Takeover { lease_ms, waited_ms, agents })
}

/// Returns the happenings of one log entry.
fn of_entry(state: &State, events: &[&Event]) -> Vec<Happening> {
    let is_cause = |event: &&&Event| {
        matches!(event.what, EventKind::NodeFenced { .. } | EventKind::Outage { .. })
    };
    let common = events.iter().find(is_cause);
    let mut causes: Vec<(&Event, u32)> = Vec::new();
    for event in events {
        let cause = common.filter(|_| event.agent.is_some()).unwrap_or(event);
        let is_same = |known: &Event| {
            known.serial == cause.serial
                || cause.agent.is_some() && discriminant(&known.what) == discriminant(&cause.what)
        };
        match causes.iter_mut().find(|(known, _)| is_same(known)) {
            Some((_, count)) => *count += 1,
            None => causes.push((cause, 1)),
        }
    }
    let happening = |(event, event_count)| Happening {
        event: Some(placement::event(state, event)),
        event_count,
        takeover: takeover(state, event),
    };
    causes.into_iter().map(happening).collect()
}

/// Returns the serial of the event with which a new stream begins.
pub(super) fn first_serial(state: &State, caller: &Caller) -> u64 {
    let mut first = state.events().keys().next_back().map_or(0, |last| last + 1);
    let mut entries = Vec::new();
    for event in state.events().values().rev().filter(|event| is_seen(caller, event)) {
        if entries.last() != Some(&event.revision) {
            entries.push(event.revision);
        }
        if entries.len() > FIRST {
            break;
        }
        first = event.serial;
    }
    first
}

/// Returns the happenings from the event with a serial on.
pub(super) fn from(state: &State, caller: &Caller, serial: u64) -> News {
    let mut news = News { happenings: Vec::new(), next: serial, missed: 0 };
    let mut events = state.events().range(serial..).map(|(_, event)| &**event).peekable();
    for _ in 0..PER_RESPONSE {
        let Some(revision) = events.peek().map(|first| first.revision) else { break };
        let mut seen = Vec::new();
        while let Some(event) = events.next_if(|event| event.revision == revision) {
            news.missed += event.serial - news.next;
            news.next = event.serial + 1;
            seen.extend(Some(event).filter(|event| is_seen(caller, event)));
        }
        news.happenings.extend(of_entry(state, &seen));
    }
    news
}
