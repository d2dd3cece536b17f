//! Records which agents acknowledge without a copy, while their nodes cannot store lists.
//!
//! That is so for a node of an earlier release, and for all nodes while a voter runs one.
//! These nodes name the agents in their renewals.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{
    Agent, Node, Operation, State,
    commands::{NoteWrites, WritesNote},
    rules::{RULES_OF_COPY_LISTS, RULES_OF_OUTCOMES},
};
use fleet_types::{AgentId, limits::EVICTIONS_MAX};
use futures::FutureExt;
use tokio::time::sleep;

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm},
};

/// Pause between two passes while agents have uncopied acknowledgements.
const POLL: Duration = Duration::from_secs(1);
/// Age up to which the copy of an agent that its node no longer names counts as working.
const COPY_AGE_MAX: Duration = Duration::from_secs(10);

/// Returns the agents that their nodes name now.
fn overdue(leader: &Leader, state: &State) -> BTreeSet<AgentId> {
    // Nodes of release 0.5.0 tell only afterwards, in their reports on HOMEs.
    let mut found = BTreeSet::from_iter(leader.copies.with_uncovered_answers(state));
    found.retain(|id| {
        state
            .home_of(id)
            .is_some_and(|node| !state.nodes().get(&node).is_some_and(Node::keeps_lists))
    });
    for node in state.nodes().values() {
        let renewal = leader.leases.reports.renewal(node.id);
        let stores_lists = node.keeps_lists() && leader.raft.rules() >= RULES_OF_COPY_LISTS;
        let Some(renewal) = renewal.filter(|it| !it.overdue_agents.is_empty() && !stores_lists)
        else {
            continue;
        };
        let names = BTreeSet::from_iter(renewal.overdue_agents);
        let is_named = |id: &&AgentId| names.contains("*") || names.contains(&id.to_string());
        found.extend(state.placed_on(node.id).filter(is_named).cloned());
    }
    found
}

/// Returns whether a keeper has caught up with an agent that its node does not name.
fn is_copied(leader: &Leader, state: &State, agent: &Agent) -> Option<bool> {
    let node: &Node = state.nodes().get(&agent.placement.as_ref()?.node)?;
    let is_covered =
        leader.leases.reports.renewal(node.id)?.uncopied_agents == 0 || node.keeps_lists();
    Some(is_covered && leader.copies.has_copy_since(agent, COPY_AGE_MAX))
}

/// Returns the news for the log, and whether agents wait for their keepers to catch up.
fn notes(leader: &Leader, state: &State) -> ([NoteWrites; 2], bool) {
    // A single node never has copies.
    let overdue = if state.nodes().len() > 1 { overdue(leader, state) } else { BTreeSet::new() };
    let note = |note, agents: &mut dyn Iterator<Item = &Agent>| NoteWrites {
        agents: agents.map(|it| (it.id.clone(), it.generation)).take(EVICTIONS_MAX).collect(),
        note,
    };
    let named = overdue.iter().filter_map(|id| state.agent(id));
    let all = state.agents().values().map(|agent| -> &Agent { agent });
    let recorded = all.filter(|it| it.writes().are_uncopied && it.writes().list.is_none());
    let is_over =
        |it: &&Agent| !overdue.contains(&it.id) && is_copied(leader, state, it) == Some(true);
    let notes = [
        note(WritesNote::Uncopied, &mut named.filter(|it| !it.writes().are_uncopied)),
        note(WritesNote::Copied, &mut recorded.clone().filter(is_over)),
    ];
    (notes, !overdue.is_empty() || recorded.count() > 0)
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("record of uncopied answers", &[])
    .with_pause(Duration::from_millis(100))
    .stretched(20, POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut is_waiting: bool = true;
    loop {
        let news = sleep(duty.pause()).then(|()| leader.leases.reports.overdue.notified());
        duty.rest_or(Next::poll_if(is_waiting, POLL), news).await;
        if leader.raft.rules() < RULES_OF_OUTCOMES {
            continue;
        }
        let (news, may_change) = leader.raft.read(|state| notes(&leader, state));
        is_waiting = may_change;
        for note in news {
            if !note.agents.is_empty()
                && let Err(status) =
                    duty.wait(leader.proposer.submit(Operation::NoteWrites(note))).await
            {
                duty.fail(fleet_client::cause(&status));
            }
        }
    }
}
