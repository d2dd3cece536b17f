//! Carries the replacements of HOMEs through, with one task for each.
//!
//! A new leader repeats the step that the record names. That is safe, because the agent stays
//! stopped until the installation is committed, and a host installs each replacement only once.

use std::{error::Error, sync::Arc, time::Duration};

use fleet_control::leader::driver::{Jobs, Next, Rhythm, whenever_leading};
use fleet_core::{
    Agent, HomeMode, Key, NodeStatus, Operation, Schedulable, State,
    commands::AdvanceReplacement,
    model::{NewHome, Replacement, ReplacementProgress, ReplacementStage as Stage},
    scheduler::condition::Reason,
};
use fleet_proto::{
    convert::host::agent_key,
    error::{metadata, reason},
    host::RestorePointRequest,
    resource,
    v1::{RestoreHomeFromBackupRequest, agent},
};
use fleet_types::{AgentId, NodeId};
use tokio::{
    sync::broadcast::error::RecvError,
    time::{Instant, sleep},
};
use tonic::{Code, Status};

use crate::{Api, home::refused, node_names::node_name};

/// Pause between two looks at an agent that stops, or at its copies.
const POLL: Duration = Duration::from_millis(100);
/// Pause after a call that a host could not carry out yet.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longest time for which the leader tries to install a HOME, without the time of transfers.
const OBSTACLE_MAX: Duration = Duration::from_secs(300);
/// Time by which a copy may be older than its stated age, because the keeper's report travels.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// Longest wait while every copy has a problem.
const DOUBT_MAX: Duration = Duration::from_secs(10);
/// Longest wait for a copy.
const COPY_MAX: Duration = Duration::from_secs(3_600);

/// Returns whether another attempt may succeed.
fn is_transient(status: &Status) -> bool {
    match reason(status).as_deref() {
        Some("AGENT_RUNNING" | "AGENT_NOT_PLACED" | "NO_LEADER" | "NOT_LEADER") => true,
        Some(_) => metadata(status, "retry").is_some(),
        None => status.source().is_some() || status.code() == Code::Unavailable,
    }
}

fn failed(status: &Status, so_far: ReplacementProgress) -> ReplacementProgress {
    ReplacementProgress {
        stage: Stage::Failed,
        code: status.code().into(),
        reason: reason(status).unwrap_or_else(|| "HOME_NOT_CHANGED".into()),
        message: format!("{:.1000}", status.message()),
        ..so_far
    }
}

/// One replacement, while this node leads.
struct Steps {
    api: Arc<Api>,
    agent: AgentId,
    id: u64,
}

impl Steps {
    /// Reads the agent and its record; none once the replacement is over.
    fn read<T>(&self, read: impl FnOnce(&State, &Agent, &Replacement) -> T) -> Option<T> {
        self.api.raft.read(|state| {
            let agent = state.agent(&self.agent)?;
            let open = agent.replacement.as_ref().filter(|it| it.id == self.id && it.is_open());
            Some(read(state, agent, open?))
        })
    }

    /// Returns the node that has installed the HOME, and the name of the replaced state.
    async fn try_install(&self, source: NewHome) -> Result<(NodeId, String), Status> {
        let api = &self.api;
        if let NewHome::Backup(backup_id) = source {
            let name = resource::agent(&self.agent);
            let request = RestoreHomeFromBackupRequest { name, backup_id, validate_only: false };
            let (node, restored) = Box::pin(api.restore_backup(request, self.id)).await?;
            return Ok((node, restored.replaced.unwrap_or_default().state));
        }
        let (agent, mut host) = api.placed(&self.agent).await?;
        let replaced = if let NewHome::State(from, point) = source {
            api.restore_state(&agent, &mut host, (from, point), self.id).await?
        } else {
            let request = RestorePointRequest {
                agent: Some(agent_key(&agent.id)),
                uid: agent.uid,
                generation: agent.generation.0,
                replacement: self.id,
                is_upload: true,
                ..RestorePointRequest::default()
            };
            host.client.restore_point(request).await?.into_inner().replaced
        };
        Ok((host.node, replaced))
    }

    async fn install(&self) -> Option<ReplacementProgress> {
        let mut obstacle = "the agent has not stopped".to_owned();
        let mut waited = Duration::ZERO;
        while waited < OBSTACLE_MAX {
            let source = self.read(|state, agent, replacement| {
                let stays = agent.placement.as_ref().is_none_or(|it| !it.evicting);
                let is_stopped = self.api.observed.state(state, agent) == agent::State::Stopped;
                (stays && is_stopped).then(|| replacement.source.clone())
            })?;
            let pause = if source.is_some() { RETRY_PAUSE } else { POLL };
            if let Some(source) = source {
                match Box::pin(self.try_install(source)).await {
                    Ok((node, replaced)) => {
                        return Some(ReplacementProgress {
                            stage: Stage::Copying,
                            node: Some(node),
                            replaced,
                            ..ReplacementProgress::default()
                        });
                    }
                    Err(status) if is_transient(&status) => obstacle = status.message().into(),
                    Err(status) => return Some(failed(&status, ReplacementProgress::default())),
                }
            }
            sleep(pause).await;
            waited += pause;
        }
        let why = format!(
            "no node has confirmed the new HOME of agent {} in {} s ({obstacle}): see \
             `fleet-cluster status`, and repeat the command",
            self.agent,
            OBSTACLE_MAX.as_secs()
        );
        Some(failed(&refused("HOME_NOT_CHANGED", why, &self.agent), ReplacementProgress::default()))
    }

    /// Returns the stage of a replacement whose HOME was on `node` at the time `since`.
    fn copy_stage(&self, state: &State, agent: &Agent, node: NodeId, since: Instant) -> Stage {
        let waited = since.elapsed();
        let unfinished = if waited < COPY_MAX { Stage::Copying } else { Stage::Uncopied };
        let is_up = |it: &&fleet_core::Node| it.status == NodeStatus::Active;
        let has_node = state.nodes().get(&node).filter(is_up).is_some();
        let Some(place) = &agent.placement else {
            return if has_node { unfinished } else { Stage::Failed };
        };
        if place.node != node && place.home != Some(node) {
            return Stage::Failed;
        }
        if agent.spec.wants.home.mode() == HomeMode::Local {
            return Stage::Done;
        }
        let mut copies = self.api.copies.of(agent);
        copies.retain(|it| it.report.is_copy && it.node != place.node);
        let is_copied = copies.iter().any(|it| {
            it.report.problem.is_empty()
                && it.report.generation == agent.generation.0
                && Duration::from_millis(it.age_ms) + REPORT_DELAY < waited
        });
        if is_copied {
            return Stage::Done;
        }
        let mut others = state.nodes().values().filter(is_up).filter(|it| it.id != place.node);
        let can_copy = others.any(|it| it.schedulable != Schedulable::Draining);
        let is_doubtful =
            !copies.is_empty() && copies.iter().all(|it| !it.report.problem.is_empty());
        // A keeper also has a problem if the agent's node has died, which the fence will show.
        let is_silent = self.api.condition(state, agent).has(Reason::NodeSilent);
        if !can_copy || is_doubtful && !is_silent && waited >= DOUBT_MAX {
            return Stage::Uncopied;
        }
        unfinished
    }

    async fn await_copy(&self, so_far: ReplacementProgress) -> Option<ReplacementProgress> {
        let node = so_far.node?;
        let since = Instant::now();
        loop {
            match self.read(|state, agent, _| self.copy_stage(state, agent, node, since))? {
                Stage::Copying => sleep(POLL).await,
                Stage::Failed => break,
                stage => return Some(ReplacementProgress { stage, ..so_far }),
            }
        }
        let why = format!(
            "agent {} left {} before another node confirmed a copy of the new HOME, and may have \
             its earlier HOME again: check the agent's files, and repeat the command",
            self.agent,
            self.api.raft.read(|state| node_name(state, node))
        );
        Some(failed(&refused("HOME_NOT_COPIED", why, &self.agent), so_far))
    }

    async fn run(self) {
        while let Some(so_far) = self.read(|_, _, replacement| replacement.progress.clone()) {
            let next = match so_far.stage {
                Stage::Installing => self.install().await,
                _ => self.await_copy(so_far).await,
            };
            let Some(progress) = next else { return };
            let agent = self.agent.clone();
            let ReplacementProgress { stage, message: why, .. } = &progress;
            tracing::info!(%agent, ?stage, why, "the replacement of a HOME has a new stage");
            let advance = AdvanceReplacement { agent, id: self.id, progress };
            let operation = Operation::AdvanceReplacement(advance);
            if let Err(status) = self.api.proposer.submit(operation).await {
                tracing::warn!(agent = %self.agent, %status, "a replacement does not go on yet");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

fn open_replacement(agent: &Agent) -> Option<(AgentId, u64)> {
    agent.replacement.as_ref().filter(|it| it.is_open()).map(|it| (agent.id.clone(), it.id))
}

/// Runs a task for each open replacement. The tasks end when this future is dropped.
async fn lead(api: &Arc<Api>) {
    // An earlier leader may have committed a step that this node has not applied yet.
    while api.store.linearize().await.is_err() {
        sleep(POLL).await;
    }
    let all =
        |state: &State| state.agents().values().filter_map(|it| open_replacement(it)).collect();
    let mut duty = api.driver.add(Rhythm::new("replacement of HOMEs", &[]));
    let mut changes = api.raft.changes();
    let mut open: Vec<(AgentId, u64)> = api.raft.read(all);
    let mut running: Jobs<u64> = Jobs::default();
    loop {
        running.forget_ended();
        for (agent, id) in open {
            running.start(id, || Steps { api: api.clone(), agent, id }.run());
        }
        open = match duty.rest_or(Next::Change, changes.recv()).await {
            Some(Ok(keys)) => api.raft.read(|state| {
                let changed = |key: &Key| match key {
                    Key::Agent(id) => open_replacement(state.agent(id)?),
                    _ => None,
                };
                keys.iter().filter_map(changed).collect()
            }),
            None | Some(Err(RecvError::Lagged(_))) => api.raft.read(all),
            Some(Err(RecvError::Closed)) => return,
        };
    }
}

/// Carries all replacements through while this node leads.
pub(crate) async fn keep_carrying(api: Arc<Api>) {
    whenever_leading(&api.raft, |_| lead(&api)).await;
}
