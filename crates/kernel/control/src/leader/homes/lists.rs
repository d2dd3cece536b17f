//! Commits the lists of keepers that nodes send, and what the hosts' reports show about HOMEs that
//! are behind. [`fleet_core::scheduler::lists`] decides.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Lifecycle, Operation, ReportHomesLost, State,
    commands::{NewList, NewerState, NoteNewerStates, SetCopyLists},
    scheduler::{
        healing::may_fence,
        lists::{Setback, may_await_verdict, rules_out_fence, unchecked_keepers},
    },
};
use fleet_proto::lease::{StoreListsRequest, StoreListsResponse};
use fleet_runtime::task::boxed;
use fleet_types::{AgentId, Epoch, Generation, NodeId, limits::EVICTIONS_MAX};
use tokio::task::JoinSet;
use tonic::Status;

use crate::{
    leader::{
        Copies, Leader,
        cluster::signs::calls::is_uncallable,
        driver::{Duty, Next, Rhythm},
    },
    proposer::SMALL,
};

/// Age up to which a report shows the copies as they were when another node returned.
const REPORT_AGE_MAX: Duration = Duration::from_secs(2);

impl Leader {
    async fn commit_for_agents(&self, operation: Operation, agents: usize) -> Result<(), Status> {
        self.proposer.commit(None, agents * SMALL, Box::new(move |_| Ok(operation))).await.map(drop)
    }

    /// Records states with writes that their agents have gone on without.
    pub(in crate::leader) async fn note_newer(&self, states: &[NewerState]) -> Result<(), Status> {
        for states in states.chunks(EVICTIONS_MAX) {
            let note = NoteNewerStates { states: states.to_vec() };
            self.commit_for_agents(Operation::NoteNewerStates(note), states.len()).await?;
        }
        Ok(())
    }

    /// Returns those of the stopped `agents` on a node whose HOMEs may be behind a copy that the
    /// leader has not seen yet. A move would take such a HOME for the newest one.
    pub(in crate::leader) async fn with_unchecked_homes(
        &self,
        node: NodeId,
        epoch: Epoch,
        agents: &[AgentId],
    ) -> BTreeSet<AgentId> {
        let none = SetCopyLists { node, epoch, stamp: 0, lists: Vec::new() };
        let keepers: BTreeMap<&AgentId, Vec<NodeId>> = self.raft.read(|state| {
            let of = |agent: &Agent| {
                let new = NewList {
                    agent: agent.id.clone(),
                    generation: agent.generation,
                    nodes: Vec::new(),
                };
                unchecked_keepers(state, agent, &none, &new)
            };
            let moving = |id| state.agent(id).filter(|it| it.lifecycle == Lifecycle::Live);
            agents.iter().filter_map(|id| Some((id, of(moving(id)?)))).collect()
        });
        let all: BTreeSet<NodeId> = keepers.values().flatten().copied().collect();
        let unheard: BTreeSet<NodeId> =
            compare_copies(self, node, all.clone()).await.unwrap_or(all);
        let unchecked =
            keepers.into_iter().filter(|(_, its)| its.iter().any(|it| unheard.contains(it)));
        unchecked.map(|(id, _)| id.clone()).collect()
    }

    /// Acts on each HOME that is behind a copy, if `node` has reported one of the two.
    pub(in crate::leader) async fn record_setbacks(&self, node: NodeId) -> Result<(), Status> {
        if self.raft.read(|state| self.copies.setbacks(state, node).is_empty()) {
            return Ok(());
        }
        let _no_lists = self.copies.order_of_lists.write().await;
        let mut losses: Vec<NewerState> = Vec::new();
        let mut reports: Vec<ReportHomesLost> = Vec::new();
        for ((node, epoch), setback) in self.raft.read(|state| self.copies.setbacks(state, node)) {
            match setback {
                Setback::Loss(newer) => losses.push(newer),
                Setback::Return(lost) => {
                    tracing::warn!(agent = %lost.agent, node.id = node.0, "a HOME is behind its copy");
                    let has_room = |it: &&mut ReportHomesLost| {
                        it.node == node && it.agents.len() < EVICTIONS_MAX
                    };
                    match reports.iter_mut().find(has_room) {
                        Some(report) => report.agents.push(lost),
                        None => reports.push(ReportHomesLost { node, epoch, agents: vec![lost] }),
                    }
                }
            }
        }
        for report in reports {
            self.copies.note_loss(&self.raft.read(|state| Copies::survivors(state, report.node)));
            let agents: usize = report.agents.len();
            self.commit_for_agents(Operation::ReportHomesLost(report), agents).await?;
        }
        self.note_newer(&losses).await
    }
}

/// Returns the `keepers` whose copies the leader could not compare with the HOMEs on `node`.
async fn compare_copies(
    leader: &Leader,
    node: NodeId,
    keepers: BTreeSet<NodeId>,
) -> Result<BTreeSet<NodeId>, Status> {
    if keepers.is_empty() {
        return Ok(keepers);
    }
    leader.copies.refresh(keepers.iter().copied().chain([node]).collect()).await;
    let unheard: BTreeSet<NodeId> = leader.raft.read(|state| {
        let is_heard = |node: NodeId| leader.copies.has_reported(state, node, REPORT_AGE_MAX);
        keepers.into_iter().filter(|keeper| !is_heard(node) || !is_heard(*keeper)).collect()
    });
    leader.record_setbacks(node).await?;
    Ok(unheard)
}

async fn store(leader: &Leader, request: StoreListsRequest) -> Result<StoreListsResponse, Status> {
    let node = NodeId(request.node_id);
    let mut command =
        SetCopyLists { node, epoch: Epoch(request.epoch), stamp: request.stamp, lists: Vec::new() };
    // Each list, and whether its acknowledgements may wait any longer.
    let mut wanted: Vec<(NewList, bool)> = Vec::new();
    for list in request.lists {
        let agent = list.agent.parse().map_err(|_| Status::invalid_argument("no agent's name"))?;
        let nodes: Vec<NodeId> = list.node_ids.into_iter().map(NodeId).collect();
        let new = NewList { agent, generation: Generation(list.generation), nodes };
        let may_wait = |agent: &Agent| may_await_verdict(agent, list.waited_ms);
        let may_wait: bool =
            leader.raft.read(|state| state.agent(&new.agent).is_some_and(may_wait));
        wanted.push((new, may_wait));
    }
    let unchecked = |state: &State, command: &SetCopyLists, new: &NewList| {
        let agent = state.agent(&new.agent);
        agent.map(|agent| unchecked_keepers(state, agent, command, new)).unwrap_or_default()
    };
    let ends_safety = |state: &State, new: &NewList| {
        state.agent(&new.agent).is_some_and(|agent| rules_out_fence(agent, new))
    };
    let (keepers, needs_call) = leader.raft.read(|state| {
        let patient = || wanted.iter().filter(|(_, may_wait)| *may_wait).map(|(new, _)| new);
        let keepers = patient().flat_map(|new| unchecked(state, &command, new)).collect();
        (keepers, may_fence(state, node) && patient().any(|new| ends_safety(state, new)))
    });
    let unheard: BTreeSet<NodeId> = compare_copies(leader, node, keepers).await?;
    let may_be_fenced: bool = needs_call && is_uncallable(leader, node).await;
    let _no_setbacks = leader.copies.order_of_lists.read().await;
    command.lists = leader.raft.read(|state| {
        let must_wait = |new: &NewList| {
            may_be_fenced && ends_safety(state, new)
                || unchecked(state, &command, new).iter().any(|keeper| unheard.contains(keeper))
        };
        // A node repeats a refused list several times a second, which must write nothing.
        let is_open =
            state.nodes().get(&node).is_some_and(|it| it.epoch == command.epoch && !it.is_revoked);
        let is_due = |(new, may_wait): &&(NewList, bool)| {
            let is_accepted = state.agent(&new.agent).is_some_and(|it| command.accepts(it, new));
            is_open && is_accepted && !(*may_wait && must_wait(new))
        };
        wanted.iter().filter(is_due).map(|(new, _)| new.clone()).collect()
    });
    if !command.lists.is_empty() {
        leader
            .commit_for_agents(Operation::SetCopyLists(command.clone()), command.lists.len())
            .await?;
    }
    let is_stored = leader
        .raft
        .read(|state| wanted.iter().map(|(new, _)| command.is_stored(state, new)).collect());
    Ok(StoreListsResponse { is_stored })
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("lists of keepers", &[]);

/// Answers the calls of nodes, each in a task of its own, because a sick node's call takes seconds.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut calls: JoinSet<()> = JoinSet::new();
    loop {
        while calls.try_join_next().is_some() {}
        for (request, reply) in leader.leases.reports.take_lists() {
            let leader: Leader = leader.clone();
            // The node may have given up, and then asks again.
            calls.spawn(boxed(async move { drop(reply.send(store(&leader, request).await)) }));
        }
        duty.rest_or(Next::Change, leader.leases.reports.lists_arrived.notified()).await;
    }
}
