//! Records in the log which agents acknowledge without a copy, so that any later leader can name
//! their loss.
//!
//! Nodes name these agents in their renewals, because a node that takes no calls still renews.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Operation, State,
    commands::{NoteWrites, WritesNote},
    rules::RULES_OF_OUTCOMES,
};
use fleet_types::{AgentId, Generation, limits::EVICTIONS_MAX};
use futures::FutureExt;
use tokio::time::{Instant, sleep};

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm},
};

/// Pause between two passes while agents have uncopied acknowledgements.
const POLL: Duration = Duration::from_secs(1);

/// The latest news of an agent's uncopied acknowledgements.
struct Sighting {
    at: Instant,
    /// The node's epoch and the agent's generation, if a renewal has brought the news.
    run: Option<(u64, Generation)>,
}

type Sightings = BTreeMap<AgentId, Sighting>;

/// Returns the agents that their nodes name now.
fn overdue(leader: &Leader, state: &State) -> Sightings {
    let at = Instant::now();
    // Nodes of release 0.5.0 tell only afterwards, in their reports on HOMEs.
    let reported = leader.copies.with_uncovered_answers(state).into_iter();
    let mut found: Sightings = reported.map(|id| (id, Sighting { at, run: None })).collect();
    for node in state.nodes().keys() {
        let renewal = leader.leases.reports.renewal(*node);
        let Some(renewal) = renewal.filter(|it| !it.overdue_agents.is_empty()) else { continue };
        let names = BTreeSet::from_iter(renewal.overdue_agents);
        let named = state
            .placed_on(*node)
            .filter(|id| names.contains("*") || names.contains(&id.to_string()));
        for agent in named.filter_map(|id| state.agent(id)) {
            found.insert(
                agent.id.clone(),
                Sighting { at, run: Some((renewal.epoch, agent.generation)) },
            );
        }
    }
    found
}

/// Returns whether a keeper has all acknowledged writes of an agent that its node no longer names.
/// The node's own word counts only for the same run, because a reboot empties its memory.
fn is_copied(leader: &Leader, agent: &Agent, last: &Sighting) -> bool {
    let renewal = agent.placement.as_ref().and_then(|it| leader.leases.reports.renewal(it.node));
    let Some(renewal) = renewal else { return false };
    renewal.uncopied_agents == 0 && last.run == Some((renewal.epoch, agent.generation))
        || leader.copies.has_copy_since(agent, last.at.elapsed())
}

fn notes(leader: &Leader, state: &State, sightings: &mut Sightings) -> [NoteWrites; 2] {
    // A single node never has copies.
    let overdue = if state.nodes().len() > 1 { overdue(leader, state) } else { Sightings::new() };
    let note = |note, of: &Sightings, is_due: &dyn Fn(&Agent, &Sighting) -> bool| {
        let due = of.iter().filter_map(|(id, last)| state.agent(id).filter(|it| is_due(it, last)));
        NoteWrites {
            agents: due.map(|it| (it.id.clone(), it.generation)).take(EVICTIONS_MAX).collect(),
            note,
        }
    };
    sightings.retain(|id, _| {
        !overdue.contains_key(id) && state.agent(id).is_some_and(|it| it.writes().are_uncopied)
    });
    let notes = [
        note(WritesNote::Uncopied, &overdue, &|agent, _| !agent.writes().are_uncopied),
        note(WritesNote::Copied, sightings, &|agent, last| is_copied(leader, agent, last)),
    ];
    sightings.extend(overdue);
    notes
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("record of uncopied answers", &[])
    .with_pause(Duration::from_millis(100))
    .stretched(20, POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut sightings: Sightings = leader.raft.read(|state| {
        let recorded = state.agents().values().filter(|it| it.writes().are_uncopied);
        recorded.map(|it| (it.id.clone(), Sighting { at: Instant::now(), run: None })).collect()
    });
    loop {
        let news = sleep(duty.pause()).then(|()| leader.leases.reports.overdue.notified());
        duty.rest_or(Next::poll_if(!sightings.is_empty(), POLL), news).await;
        if leader.raft.rules() < RULES_OF_OUTCOMES {
            continue;
        }
        for note in leader.raft.read(|state| notes(&leader, state, &mut sightings)) {
            if !note.agents.is_empty()
                && let Err(status) =
                    duty.wait(leader.proposer.submit(Operation::NoteWrites(note))).await
            {
                duty.fail(fleet_client::cause(&status));
            }
        }
    }
}
