//! Decides which lists of keepers a node may store, and finds HOMEs that are behind their copies.
//!
//! # Problem
//! A shorter list lets acknowledgements leave that some copy lacks. That rules out the fence of a
//! sick node, and the return to a copy that is newer than its HOME.
//!
//! # Choice
//! The leader stores such a list only after it has ruled out both cases. Until then the node holds
//! its acknowledgements back, and asks again. The leader remembers nothing between two calls.
//!
//! # Guarantees
//! - An agent whose HOME went back continues with the newer copy, unless acknowledgements may have
//!   left since. In that case the log names the loss before the HOME replaces the copy.
//! - Only an agent with a loose HOME stops waiting for the leader's verdict.

use alloc::vec::Vec;

use fleet_types::{AgentClass, Gap, Generation, NodeId, Owner, StateNumber, Timestamp};

use super::homes::KnownHome;
pub use crate::commands::cluster::revoke_lease::is_safe_to_fence;
use crate::{
    commands::{LostHome, NewList, NewerState, SetCopyLists},
    model::{Agent, Evidence, HomeMode, Node, NodeStatus, Writes},
    state::State,
};

/// Longest time for which an agent with a loose HOME waits for a verdict, in milliseconds.
const VERDICT_MAX_MS: u64 = 45_000;

/// Returns whether an acknowledgement may wait any longer while the leader cannot tell whether the
/// agent should continue elsewhere.
pub fn may_await_verdict(agent: &Agent, waited_ms: u64) -> bool {
    agent.spec.wants.home.mode() != HomeMode::Loose || waited_ms < VERDICT_MAX_MS
}

/// Returns whether a list would rule out the fence of the agent's node.
pub fn rules_out_fence(agent: &Agent, new: &NewList) -> bool {
    new.nodes.is_empty() && agent.spec.class == AgentClass::Strict && is_safe_to_fence(agent)
}

/// Returns the live nodes whose copies the leader must compare with the HOME before it stores a
/// list. The first list of an epoch may be that of a disk that went back.
pub fn unchecked_keepers(
    state: &State,
    agent: &Agent,
    command: &SetCopyLists,
    new: &NewList,
) -> Vec<NodeId> {
    let list = agent.writes().list.as_ref();
    let Some(list) = list.filter(|it| it.generation == new.generation && it.epoch < command.epoch)
    else {
        return Vec::new();
    };
    let can_report = |node: &&Node| node.status == NodeStatus::Active && !node.health.is_cut_off();
    let others = state.nodes().values().filter(can_report).map(|node| node.id);
    let others = others.filter(|node| *node != command.node);
    // Without a listed keeper in reach, any node may have the newest copy.
    let has_listed = others.clone().any(|node| list.nodes.contains(&node));
    others
        .filter(|it| !new.nodes.contains(it) && (list.nodes.contains(it) || !has_listed))
        .collect()
}

/// A copy with writes that the HOME from which it was made lacks now.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    copy: KnownHome,
    gap: Gap,
    /// True if the copy has each acknowledged write of the HOME.
    is_whole: bool,
}

/// Returns the best copy that lies in one of the `gaps` of the HOME on `node`.
fn find_ahead(agent: &Agent, known: &[KnownHome], node: NodeId, gaps: &[Gap]) -> Option<Ahead> {
    let writes = agent.writes();
    let list = writes.list.as_ref();
    let own = || known.iter().filter(|it| it.owner == Owner::Present);
    let home: &KnownHome = own().find(|it| it.node == node && !it.is_copy)?;
    let copies = own().filter(|it| it.is_copy && it.number() > writes.given_up);
    let ahead = copies.filter_map(|copy| {
        let gap: Gap = *gaps.iter().find(|gap| gap.contains(copy.number()))?;
        // The report on the HOME may be older than its first acknowledgement, but the list is not.
        let has_gone_on = list.is_none_or(|list| {
            list.generation == home.generation
                && StateNumber::start_of(list.generation.0, list.epoch.0) >= gap.before
        });
        let is_whole = copy.is_sound()
            && copy.generation == home.generation
            && !has_gone_on
            && copy.progress(list) >= home.progress(list);
        Some(Ahead { copy: *copy, gap, is_whole })
    });
    ahead.max_by_key(|it| (it.is_whole, it.copy.number()))
}

/// Marks the HOME on `node`, which has these `gaps`, as behind if the agent should rather continue
/// with a copy. Also marks the copies that have no more to offer than that HOME.
pub fn mark_behind(agent: &Agent, known: &mut [KnownHome], node: NodeId, gaps: &[Gap]) {
    let Some(Ahead { copy, gap, is_whole: true }) = find_ahead(agent, known, node, gaps) else {
        return;
    };
    let Writes { list, given_up, .. } = agent.writes();
    let progress: (u64, u64) = copy.progress(list.as_ref());
    let is_rival = |it: &&mut KnownHome| (it.owner, it.generation) == (copy.owner, copy.generation);
    for state in known.iter_mut().filter(is_rival) {
        let is_made_since = state.number() > gap.before && state.acknowledged <= progress;
        state.is_behind |= state.node == node || is_made_since || state.number() <= *given_up;
    }
}

/// The leader's answer to a HOME that is behind a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setback {
    /// The agent leaves the HOME, and continues with the copy.
    Return(LostHome),
    /// The agent stays, and the log names the loss.
    Loss(NewerState),
}

/// Compares the HOME of a placed agent, which has these `gaps`, with its copies.
pub fn find_setback(agent: &Agent, known: &[KnownHome], gaps: &[Gap]) -> Option<Setback> {
    let placement = agent.placement.as_ref().filter(|it| it.home_lost == Timestamp(0))?;
    let Ahead { copy, gap, is_whole } = find_ahead(agent, known, placement.node, gaps)?;
    let id = agent.id.clone();
    let generation = agent.generation;
    Some(if is_whole && copy.generation == generation {
        // Later writes went with the disk, so the agent need not wait for them.
        Setback::Return(LostHome { agent: id, generation, left: copy.current })
    } else {
        // A generation in between ran elsewhere, and the return to this HOME has named its loss.
        let is_loss = [gap.after.generation, gap.before.generation].contains(&copy.generation.0);
        let number = copy.number();
        Setback::Loss(NewerState { agent: id, generation, node: copy.node, number, is_loss })
    })
}

/// Returns the record for the HOME of `generation` on `node`, if a failover has left that HOME
/// behind, and the log does not know yet that it has further writes.
pub fn abandoned_home(agent: &Agent, node: NodeId, generation: u64) -> Option<NewerState> {
    let is_left_by_last_move: bool = agent.placement.as_ref()?.evidence != Evidence::ConfirmedEmpty
        && agent.former == Some((node, Generation(generation)));
    // The agent may have moved on several times before the node of its loss returns.
    let has_lost_writes: bool =
        generation < agent.generation.0 && agent.writes().loss.is_some_and(|it| it.0 == node);
    if !is_left_by_last_move && !has_lost_writes {
        return None;
    }
    let newer = NewerState {
        agent: agent.id.clone(),
        generation: agent.generation,
        node,
        // The HOME has more than any numbered state of its generation.
        number: StateNumber::start_of(generation + 1, 0),
        is_loss: false,
    };
    newer.is_news(agent).then_some(newer)
}
