//! Follows one attempt: commits its start, polls the host, secures the files, and commits its end.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::{STREAMS_MAX, connect_node};
use fleet_control::{
    auth::{sealing::seal_text, secrets::result_key},
    leader::{Leader, RETRY},
    proposer::{Draft, SMALL},
};
use fleet_core::{
    HomeMode, NodeStatus, Operation, State,
    commands::{EndAttempt, StartAttempt},
    model::{Attempt, AttemptEnd, Task, TaskArchive, TaskState, TokenCounts},
    rules::RULES_OF_LIVES,
    scheduler::tasks::gives_up,
};
use fleet_proto::convert::storage::get_archive;
use fleet_proto::host::{
    Addressee, RunAttemptRequest, RunAttemptResponse, SecureHomeRequest,
    attempt_service_client::AttemptServiceClient, run_attempt_response::End,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Epoch, NodeId, TaskId};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::{
    files::folder::{Content, Folder},
    prompt::Prompt,
};

/// Pause between two looks at the state while a call to a host is open.
const LOOK: Duration = Duration::from_millis(200);
/// Longest time for a call to a host, which answers after 20 seconds at the latest.
const CALL_MAX: Duration = Duration::from_secs(30);
/// Time after which a reply waits for its copy only if the agent needs one, and may go on.
const COPY_MAX: Duration = Duration::from_secs(30);
/// Bytes of a result that the cluster stores although the texts of open tasks fill their room.
const RESULT_BYTES_MIN: usize = 256;

type Client = AttemptServiceClient<Channel>;
/// The connections to one address.
type Pool = Vec<Arc<Channel>>;

/// Connections to hosts.
///
/// A host may need several connections, because each limits the number of its open calls.
#[derive(Default)]
pub(super) struct Channels(Mutex<BTreeMap<(NodeId, String), Pool>>);

impl Channels {
    /// Returns a connection to a node with room for a call, which the clone reserves.
    pub(super) fn to(&self, leader: &Leader, node: NodeId) -> Option<Arc<Channel>> {
        let address = leader.raft.read(|it| Some(it.nodes().get(&node)?.address.api.clone()))?;
        let mut all = self.0.lock().expect("no holder panics");
        let channels = all.entry((node, address.clone())).or_default();
        let has_room = |channel: &&Arc<Channel>| {
            u32::try_from(Arc::strong_count(channel)).is_ok_and(|calls| calls < STREAMS_MAX)
        };
        if let Some(channel) = channels.iter().find(has_room) {
            return Some(channel.clone());
        }
        let channel = Arc::new(connect_node(&leader.identity, node, &address).ok()?);
        channels.push(channel.clone());
        Some(channel)
    }
}

/// The circumstances of a running attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Standing {
    /// The present epoch of the node; none if the node is fenced.
    epoch: Option<Epoch>,
    must_stop: bool,
}

/// Follows the attempt of one agent.
pub(super) struct Follower {
    pub(super) leader: Arc<Leader>,
    pub(super) channels: Arc<Channels>,
    pub(super) term: u64,
    pub(super) agent: AgentId,
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.leader.observed.turns.end(&self.agent);
    }
}

impl Follower {
    /// Begins an attempt with `start`, or else takes over the running attempt. Returns after its
    /// end.
    pub(super) async fn run(self, start: Option<StartAttempt>) {
        let is_new = start.is_some();
        if let Some(start) = start
            && self.leader.proposer.submit(Operation::StartAttempt(start)).await.is_err()
        {
            return sleep(RETRY).await;
        }
        let running = self.leader.raft.read(|state| {
            let task = state.running_task(&self.agent)?;
            Some((task.clone(), task.attempt?, Prompt::of(state, task)))
        });
        let Some((task, attempt, prompt)) = running else { return };
        let key = &self.leader.secrets.sealing;
        let ended = match prompt.open(key) {
            Some((text, content)) => self.deliver(&task, attempt, text, content, is_new).await,
            None => {
                let text = "the prompt cannot be decrypted; submit the task again".into();
                Some((AttemptEnd::Failed, RunAttemptResponse { text, ..Default::default() }))
            }
        };
        let Some((mut end, mut answer)) = ended else { return };
        let mut is_copied = false;
        if end == AttemptEnd::Replied {
            match self.secure(task.id, attempt).await {
                Some(has_copy) => is_copied = has_copy,
                None => end = AttemptEnd::NodeLost,
            }
        }
        let room =
            self.leader.raft.read(|state| state.room_for_result(&task)).max(RESULT_BYTES_MIN);
        answer.is_cut |= answer.text.len() > room;
        answer.text.truncate(answer.text.floor_char_boundary(room));
        let has_text =
            matches!(end, AttemptEnd::Replied | AttemptEnd::Failed | AttemptEnd::FilesMissing);
        let sealed = has_text.then(|| seal_text(key, &self.agent.fleet, &answer.text));
        let sealed = sealed.unwrap_or_default();
        let bytes = SMALL + sealed.len();
        let is_cut = has_text && answer.is_cut;
        let revision = attempt.revision;
        let usage: Option<TokenCounts> = answer.usage.map(Into::into);
        let result: Option<Box<TaskArchive>> = answer
            .archive
            .as_ref()
            .filter(|_| end == AttemptEnd::Replied)
            .and_then(|it| get_archive(it).ok().map(Box::new));
        let end =
            EndAttempt { result, usage, task: task.id, revision, end, sealed, is_copied, is_cut };
        // After a failure the next follower asks the host again, which still has the answer.
        let build = Box::new(move |_: &mut Draft<'_>| Ok(Operation::EndAttempt(end)));
        if self.leader.proposer.commit(None, bytes, build).await.is_err() {
            sleep(RETRY).await;
        }
    }

    /// Returns the circumstances of an attempt; none if the attempt has ended.
    fn standing(&self, task: TaskId, attempt: Attempt) -> Option<Standing> {
        let read = |state: &State| {
            let task = state
                .task(task)
                .filter(|task| task.state == TaskState::Running && task.attempt == Some(attempt))?;
            let node = state.nodes().get(&attempt.node);
            let epoch = node.filter(|it| it.status != NodeStatus::Fenced).map(|it| it.epoch);
            Some(Standing { epoch, must_stop: task.must_stop(clock::cluster_now()) })
        };
        self.leader.raft.read(read)
    }

    /// Returns once the circumstances of an attempt differ from `known`.
    async fn changed(&self, task: TaskId, attempt: Attempt, known: Standing) {
        while self.standing(task, attempt) == Some(known) {
            sleep(LOOK).await;
        }
    }

    async fn call(&self, node: NodeId, request: RunAttemptRequest) -> Option<RunAttemptResponse> {
        let channel = self.channels.to(&self.leader, node)?;
        let mut client = Client::new(Channel::clone(&channel));
        let answer = timeout(CALL_MAX, client.run_attempt(request)).await.ok()?;
        let answer = answer.inspect_err(|status| {
            tracing::debug!(agent = %self.agent, %status, "a host does not report on an attempt");
        });
        answer.ok().map(tonic::Response::into_inner)
    }

    /// Fills the folder of an attempt with `content`, and then does as [`Follower::poll`].
    async fn deliver(
        &self,
        task: &Task,
        attempt: Attempt,
        text: String,
        content: Vec<Content>,
        is_new: bool,
    ) -> Option<(AttemptEnd, RunAttemptResponse)> {
        if content.is_empty() {
            return self.poll(task, attempt, text, is_new, false).await;
        }
        let folder: Folder = Folder::of(&self.leader, task, attempt);
        let undisturbed: Standing = Standing { epoch: Some(attempt.epoch), must_stop: false };
        let may_have_begun: bool = !is_new
            && tokio::select! {
                biased;
                () = self.changed(task.id, attempt, undisturbed) => true,
                is_filled = Box::pin(folder.is_filled()) => is_filled,
            };
        if !may_have_begun {
            tokio::select! {
                filled = Box::pin(folder.fill(content)) => if let Err((end, error)) = filled {
                    let text: String = format!("the task's files are missing: {}", error.message());
                    let answer: RunAttemptResponse =
                        RunAttemptResponse { text, ..RunAttemptResponse::default() };
                    return Some((end, answer));
                },
                () = self.changed(task.id, attempt, undisturbed) => {
                    let must_stop: bool = self.standing(task.id, attempt)?.must_stop;
                    let end: AttemptEnd =
                        if must_stop { AttemptEnd::Stopped } else { AttemptEnd::Undelivered };
                    return Some((end, RunAttemptResponse::default()));
                }
            }
        }
        drop(folder);
        self.poll(task, attempt, text, !may_have_begun, true).await
    }

    /// Returns the key for the result of an attempt; an empty one while any node could not read the
    /// encrypted result, because the HOME may move there.
    fn result_key(&self, task: &Task, attempt: Attempt) -> Vec<u8> {
        match self.leader.raft.read(|it| it.node_before_rules(RULES_OF_LIVES)) {
            Some(_) => Vec::new(),
            None => result_key(&self.leader.agent_token_key, task.id.0, attempt.revision.0),
        }
    }

    /// Returns the end of an attempt with the host's answer; none if the state has ended the
    /// attempt.
    async fn poll(
        &self,
        task: &Task,
        attempt: Attempt,
        text: String,
        is_new: bool,
        is_filled: bool,
    ) -> Option<(AttemptEnd, RunAttemptResponse)> {
        let mut request = RunAttemptRequest {
            agent: self.agent.to_string(),
            generation: attempt.generation.0,
            pid: attempt.pid,
            task: task.id.0,
            revision: attempt.revision.0,
            number: task.attempts,
            text,
            session: task.terms.session.clone(),
            seconds_max: task.terms.attempt_ms.div_ceil(1_000),
            is_first_call: is_new,
            is_filled,
            has_inputs: task.terms.inputs.is_some(),
            clean_workspace: task.terms.clean_workspace,
            keep_seconds: task.terms.keep_seconds(),
            result_key: self.result_key(task, attempt),
            ..RunAttemptRequest::default()
        };
        let mut answered: Instant = Instant::now();
        loop {
            let standing = self.standing(task.id, attempt)?;
            let Some(epoch) = standing.epoch else {
                if standing.must_stop {
                    return Some((AttemptEnd::NodeLost, RunAttemptResponse::default()));
                }
                // A sticky or a pinned agent may still work. Its own fence ends the attempt.
                self.changed(task.id, attempt, standing).await;
                continue;
            };
            // After a reboot another process may have the same id, and must not get the prompt.
            let has_returned = epoch != attempt.epoch;
            request.must_stop = standing.must_stop || has_returned;
            request.addressee =
                Some(Addressee { term: self.term, node_id: attempt.node.0, epoch: epoch.0 });
            let answer = tokio::select! {
                answer = self.call(attempt.node, request.clone()) => answer,
                () = self.changed(task.id, attempt, standing) => Some(Default::default()),
            };
            request.is_first_call = false;
            let Some(answer) = answer else {
                if gives_up(request.must_stop, answered.elapsed().as_secs() * 1_000) {
                    return Some((AttemptEnd::NodeLost, RunAttemptResponse::default()));
                }
                sleep(RETRY).await;
                continue;
            };
            answered = Instant::now();
            let end = match answer.end() {
                End::Unspecified => continue,
                End::Replied => AttemptEnd::Replied,
                End::Undelivered => AttemptEnd::Undelivered,
                _ if has_returned => AttemptEnd::NodeLost,
                End::Failed => AttemptEnd::Failed,
                End::ProcessGone => AttemptEnd::ProcessGone,
                End::Stopped => AttemptEnd::Stopped,
            };
            return Some((end, answer));
        }
    }

    /// Returns whether a node has confirmed that its disk has the agent's files.
    async fn secure_on(&self, node: NodeId, attempt: Attempt) -> bool {
        let Some(channel) = self.channels.to(&self.leader, node) else { return false };
        let request = SecureHomeRequest {
            agent: self.agent.to_string(),
            generation: attempt.generation.0,
            is_copy: node != attempt.node,
        };
        let mut client = Client::new(Channel::clone(&channel));
        matches!(timeout(CALL_MAX, client.secure_home(request)).await, Ok(Ok(_)))
    }

    /// Returns true once a keeper has the agent's files; false if no node can keep a copy.
    async fn copy(&self, attempt: Attempt) -> bool {
        let find = |state: &State| self.leader.copies.keepers(state, state.agent(&self.agent)?);
        while let Some(keepers) = self.leader.raft.read(find) {
            let asking = keepers.iter().map(|node| async move {
                while !self.secure_on(*node, attempt).await {
                    sleep(RETRY).await;
                }
            });
            let mut calls: FuturesUnordered<_> = asking.collect();
            // A call to a dead keeper may hang for long after another node has taken its place.
            let replaced = async {
                while self.leader.raft.read(find).as_ref() == Some(&keepers) {
                    sleep(LOOK).await;
                }
            };
            tokio::select! {
            Some(()) = calls.next() => return true,
            () = replaced => {}
            }
        }
        false
    }

    /// Waits until the files behind a reply are safe, and returns whether another node has them.
    /// Returns none if the agent's node is lost first, or the attempt must stop without its copy.
    async fn secure(&self, task: TaskId, attempt: Attempt) -> Option<bool> {
        let is_loose = |state: &State| {
            state.agent(&self.agent).is_some_and(|it| it.spec.wants.home.mode() == HomeMode::Loose)
        };
        let secured = async {
            let given_up = async {
                sleep(COPY_MAX).await;
                while !self.leader.raft.read(is_loose) {
                    self.standing(task, attempt).filter(|it| !it.must_stop)?;
                    sleep(LOOK).await;
                }
                Some(false)
            };
            let is_copied: bool = tokio::select! {
                is_copied = self.copy(attempt) => is_copied,
                is_copied = given_up => is_copied?,
            };
            while !self.secure_on(attempt.node, attempt).await {
                if self.standing(task, attempt)?.must_stop {
                    break;
                }
                sleep(RETRY).await;
            }
            Some(is_copied)
        };
        let is_there =
            || self.standing(task, attempt).and_then(|it| it.epoch) == Some(attempt.epoch);
        let lost = async {
            while is_there() {
                sleep(LOOK).await;
            }
        };
        tokio::select! {
            is_copied = secured => is_copied.filter(|is_copied| *is_copied || is_there()),
            () = lost => None,
        }
    }
}
