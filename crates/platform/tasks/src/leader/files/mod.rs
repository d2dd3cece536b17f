//! Moves the files of tasks between nodes, one block at a time.
//!
//! Inputs lie on a majority of the voters, and results in the HOMEs. This file finds and reads both
//! kinds of archives. `inputs.rs` stores, repairs and deletes inputs, and `folder.rs` fills the
//! folder of an attempt.

pub(super) mod folder;
pub(in crate::leader) mod inputs;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::{Identity, cause, connect_node};
use fleet_control::{
    auth::secrets::result_key,
    leader::{
        Copies, Leader,
        driver::{Duty, Next, Rhythm},
    },
};
use fleet_core::{
    NodeStatus, Role, State,
    model::{Task, TaskArchive},
};
use fleet_proto::{
    convert::storage::put_archive,
    error::status,
    host::{
        ReadArchiveRequest, ReadArchiveResponse, task_file_service_client::TaskFileServiceClient,
    },
};
use fleet_raft::Node;
use fleet_runtime::clock;
use fleet_types::{AgentId, FleetName, NodeId, Timestamp};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

/// Longest time for a call to a node.
const CALL_MAX: Duration = Duration::from_secs(30);
/// Time after which a read also asks the next node.
const HEDGE: Duration = Duration::from_millis(500);
/// Pause between two rounds of [`hold_results`]. A sweep spares a result for five times as long.
const HOLD_PAUSE: Duration = Duration::from_secs(120);
/// Time after which a round of transfers counts as hanging.
const ROUND_MAX: Duration = Duration::from_secs(3_600);
/// Most open calls of such a round.
const HOLDS_AT_ONCE: usize = 16;

type Client = TaskFileServiceClient<Channel>;

/// The archive with the inputs or the result of a task.
#[derive(Clone)]
pub struct Source {
    request: ReadArchiveRequest,
    /// The agent whose HOME has a result, and the node of the attempt.
    home: Option<(AgentId, NodeId)>,
    /// The task, as "fleet/id".
    subject: String,
}

fn subject(task: &Task) -> String {
    format!("{}/{}", task.agent.fleet, task.id)
}

fn gone(subject: &str, why: &str) -> Status {
    let message: String = format!("the result of task {subject} {why}; submit the task again");
    status(Code::NotFound, "RESULT_GONE", message, &[("subject", subject)])
}

fn is_up(state: &State, node: NodeId) -> bool {
    state.nodes().get(&node).is_some_and(|it| it.status != NodeStatus::Fenced)
}

fn voters(state: &State) -> Vec<NodeId> {
    let votes = |it: &&fleet_core::Node| it.role == Role::Voter && it.status != NodeStatus::Joining;
    state.nodes().values().filter(votes).map(|it| it.id).collect()
}

impl Source {
    fn new(fleet: &FleetName, archive: &TaskArchive, subject: String) -> Self {
        let request: ReadArchiveRequest = ReadArchiveRequest {
            fleet: fleet.to_string(),
            archive: Some(put_archive(archive)),
            ..ReadArchiveRequest::default()
        };
        Self { request, home: None, subject }
    }

    pub(super) fn of_inputs(task: &Task) -> Option<Self> {
        Some(Self::new(&task.agent.fleet, task.terms.inputs.as_deref()?, subject(task)))
    }

    /// Returns the result of a task that has succeeded.
    ///
    /// # Errors
    /// When the result has expired, or when no HOME has ever had the result.
    pub fn of_result(task: &Task) -> Result<Self, Status> {
        if task.is_result_expired(clock::cluster_now()) {
            return Err(gone(&subject(task), "has expired"));
        }
        Self::of_held_result(task)
    }

    /// Returns a result for a waiting successor, for which the result does not expire.
    pub(super) fn of_held_result(task: &Task) -> Result<Self, Status> {
        let Some((archive, attempt)) = task.result.as_deref().zip(task.attempt) else {
            let why: &str = "was not kept whole, because of an earlier release or a full disk";
            return Err(gone(&subject(task), why));
        };
        let mut source: Self = Self::new(&task.agent.fleet, archive, subject(task));
        source.request.agent = task.agent.agent.to_string();
        source.request.task = task.id.0;
        source.request.keep_seconds = task.terms.keep_seconds();
        source.home = Some((task.agent.clone(), attempt.node));
        Ok(source)
    }

    /// Returns the error for an archive that no node has intact.
    fn lost(&self, is_altered: bool) -> Status {
        let subject: &str = &self.subject;
        match &self.home {
            None => Status::not_found("the voters no longer have them; submit the task again"),
            Some((agent, _)) if is_altered => {
                let message: String = format!(
                    "the result of task {subject} was changed in the HOME of agent {agent}; submit \
                     the task again"
                );
                status(Code::DataLoss, "RESULT_ALTERED", message, &[("subject", subject)])
            }
            Some((agent, _)) => {
                gone(subject, &format!("is no longer in the HOME of agent {agent}"))
            }
        }
    }
}

/// Calls the nodes that have files of tasks. The connections last as long as this value.
pub struct Transfer {
    raft: Node,
    identity: Identity,
    copies: Arc<Copies>,
    /// The cluster's first key, from which the keys of results follow.
    key: [u8; 32],
    channels: Mutex<BTreeMap<NodeId, Channel>>,
}

impl Transfer {
    /// Returns a transfer without connections.
    pub fn new(raft: Node, identity: Identity, copies: Arc<Copies>, key: [u8; 32]) -> Self {
        Self { raft, identity, copies, key, channels: Mutex::default() }
    }

    fn of(leader: &Leader) -> Self {
        Self::new(
            leader.raft.clone(),
            leader.identity.clone(),
            leader.copies.clone(),
            leader.agent_token_key,
        )
    }

    fn unreachable(&self, node: NodeId, why: &str) -> Status {
        let name: Option<String> =
            self.raft.read(|it| Some(it.nodes().get(&node)?.name.to_string()));
        let name: String = name.unwrap_or_else(|| node.to_string());
        let message: String = format!("node {name} cannot serve the files of the task ({why})");
        status(Code::Unavailable, "NODE_UNREACHABLE", message, &[("node", &name)])
    }

    fn client(&self, node: NodeId) -> Result<Client, Status> {
        let address: Option<String> = self.raft.read(|state| {
            state.nodes().get(&node).filter(|_| is_up(state, node)).map(|it| it.address.api.clone())
        });
        let address: String = address.ok_or_else(|| self.unreachable(node, "the node is lost"))?;
        let mut channels: MutexGuard<'_, BTreeMap<NodeId, Channel>> =
            self.channels.lock().expect("no holder panics");
        let channel: Channel = match channels.get(&node) {
            Some(known) => known.clone(),
            None => connect_node(&self.identity, node, &address)?,
        };
        channels.insert(node, channel.clone());
        Ok(Client::new(channel))
    }

    /// Calls a node. Each failure that may pass gets the code `UNAVAILABLE`.
    async fn call<T, F>(&self, node: NodeId, call: impl FnOnce(Client) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match timeout(CALL_MAX, Box::pin(call(self.client(node)?))).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(error)) => Err(match error.code() {
                Code::NotFound | Code::DataLoss | Code::ResourceExhausted => error,
                _ => self.unreachable(node, &cause(&error)),
            }),
            Err(_) => Err(self.unreachable(node, "no answer")),
        }
    }

    /// Returns the nodes that may have an archive, the most likely first.
    fn holders(&self, state: &State, source: &Source) -> Vec<NodeId> {
        let Some((agent, writer)) = &source.home else { return voters(state) };
        let present: Option<NodeId> = state.agent(agent).and_then(|it| {
            it.placement.as_ref().map(|it| it.node).or(it.former.map(|(node, _)| node))
        });
        let mut nodes: Vec<NodeId> = vec![present.unwrap_or(*writer)];
        for node in self.copies.of_name(agent).iter().map(|it| it.node).chain([*writer]) {
            if is_up(state, node) && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes.retain(|node| state.nodes().contains_key(node));
        nodes
    }

    /// Returns a verified block of a file, or without a file the list of all files.
    ///
    /// # Errors
    /// When no node that answers has the bytes intact.
    pub async fn read(
        &self,
        source: &Source,
        file: Option<&str>,
        offset: u64,
    ) -> Result<ReadArchiveResponse, Status> {
        let mut nodes: Vec<NodeId> = self.raft.read(|state| self.holders(state, source));
        nodes.reverse();
        let mut calls: FuturesUnordered<_> = FuturesUnordered::new();
        let mut unanswered: Option<Status> = None;
        let mut is_altered: bool = false;
        let mut request: ReadArchiveRequest =
            ReadArchiveRequest { file: file.map(str::to_owned), offset, ..source.request.clone() };
        if let Some(archive) = request.archive.as_ref().filter(|_| source.home.is_some()) {
            request.result_key = result_key(&self.key, request.task, archive.key);
        }
        loop {
            if let Some(node) = nodes.pop() {
                let request: ReadArchiveRequest = request.clone();
                calls.push(self.call(node, |mut it| async move { it.read_archive(request).await }));
            }
            tokio::select! {
                answer = calls.next() => match answer {
                    Some(Ok(answer)) => return Ok(answer),
                    Some(Err(error)) if error.code() == Code::Unavailable => {
                        unanswered = Some(error);
                    }
                    Some(Err(error)) => is_altered |= error.code() == Code::DataLoss,
                    None => return Err(unanswered.unwrap_or_else(|| source.lost(is_altered))),
                },
                () = sleep(HEDGE), if !nodes.is_empty() => {}
            }
        }
    }
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("results of tasks", &[]);

/// Keeps expired results in their HOMEs while open tasks follow them. Never returns.
pub(in crate::leader) async fn hold_results(leader: Leader, mut duty: Duty) {
    loop {
        let now: Timestamp = clock::cluster_now();
        let mut due: Vec<Source> = leader.raft.read(|state| {
            state
                .tasks_with_successors()
                .filter(|it| it.is_result_expired(now))
                .filter_map(|it| Source::of_held_result(it).ok())
                .collect()
        });
        let transfer: Transfer = Transfer::of(&leader);
        for sources in due.chunks_mut(HOLDS_AT_ONCE) {
            let mut calls: Vec<_> = Vec::new();
            for source in sources {
                source.request.is_needed = true;
                calls.push(transfer.read(source, None, 0));
            }
            // The successor's attempt reports a result that is lost.
            duty.wait_long(ROUND_MAX, join_all(calls)).await;
        }
        drop((transfer, due));
        duty.rest(Next::Deadline(HOLD_PAUSE)).await;
    }
}
