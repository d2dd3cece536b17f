//! Prepares the HOME of an agent before its first start on this node.
//!
//! 1. If the leader names a node with the HOME, fetch the changes from there into the copy here.
//! 2. Read the copy back. Make it the HOME, unless this node has a newer HOME. The replaced HOME
//!    stays as an earlier state.
//! 3. Label the HOME with the agent's generation, so that later starts skip these steps.
//!
//! An agent whose HOME is missing does not start. The host reports that, and the leader chooses a
//! copy. [`Start`] has the rule.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use fleet_definition::launch_plan::Refusal;
use fleet_home::{CopyLabel, HomeLabel, HomeStore, StoreError, room::Purpose};
use fleet_proto::{
    error::reason,
    host::{Assignment, HomeSource},
    v1::home_policy::Mode,
};
use fleet_runtime::{held_back, shares::apart};
use fleet_supervision::Fault;
use fleet_types::{AgentId, NodeId, Owner, Start, StateNumber, limits::HOME_AGE_MAX_S};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::homes::{
    copying::{CopyError, HOME_MISSING, Remote},
    table::NodeHomes,
};

/// Pause before the previous node is asked again whether the agent has stopped there.
const STOPPING_PAUSE: Duration = Duration::from_millis(50);
/// Time for which the previous node may be silent, for instance because its daemon restarts, before
/// the start fails and is tried again.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Pause before a silent node is asked again.
const SILENCE_PAUSE: Duration = Duration::from_millis(500);

fn refused(why: String) -> Refusal {
    Refusal::new(Fault::Node, why)
}

/// Returns whether the agent's HOME follows the agent to other nodes.
pub(crate) fn follows(assignment: &Assignment) -> bool {
    let policy = assignment.spec.as_ref().and_then(|spec| spec.home).unwrap_or_default();
    policy.mode() != Mode::Local
}

/// Returns the largest age of a copy with which an agent continues after the loss of its
/// node; none if only the newest HOME will do.
pub(crate) fn age_max(assignment: &Assignment) -> Option<Duration> {
    let policy = assignment.spec.as_ref().and_then(|spec| spec.home).unwrap_or_default();
    let seconds = match policy.copy_age_max_seconds {
        0 => HOME_AGE_MAX_S,
        seconds => seconds,
    };
    (policy.mode() != Mode::Exact).then(|| Duration::from_secs(seconds.into()))
}

/// Returns whether the other node did not answer. A refusal has a reason.
fn is_silent(error: &CopyError) -> bool {
    let CopyError::Call(status) = error else { return false };
    status.code() == Code::Unavailable && reason(status).is_none()
}

/// Runs a step of a start, which needs no other node, on a thread that may block.
pub(crate) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    apart(work).await.map_err(|error| Refusal::new(Fault::Agent, error.to_string()))?
}

/// The work that remains until an agent has its HOME.
enum Remaining {
    Nothing,
    /// Step 2, with the files on this node.
    Choice {
        has_run: bool,
    },
    /// Steps 1 and 2.
    Fetch(HomeSource),
}

impl NodeHomes {
    /// Returns the other node from which this node has yet to fetch the agent's HOME.
    pub(crate) fn awaited_source(
        &self,
        agent: &AgentId,
        assignment: &Assignment,
    ) -> Option<NodeId> {
        let source: NodeId = NodeId(assignment.home_source.as_ref()?.node_id);
        (source != self.node && self.is_awaited(agent, assignment)).then_some(source)
    }

    /// Takes step 1 ahead of [`NodeHomes::arrive`], and returns the label of the fetched copy.
    ///
    /// # Errors
    /// If the HOME cannot be fetched.
    pub(crate) async fn fetch_ahead(
        self: &Arc<Self>,
        agent: &AgentId,
        assignment: &Arc<Assignment>,
    ) -> Result<Option<CopyLabel>, Refusal> {
        let (homes, id, given) = (self.clone(), agent.clone(), assignment.clone());
        let remaining: Remaining = on_disk(move || homes.begin_arrival(&id, &given)).await?;
        let Remaining::Fetch(source) = remaining else { return Ok(None) };
        Box::pin(self.fetch(agent, assignment, source)).await?;
        Ok(self.copy(agent).map(|copy| copy.label))
    }

    /// Makes sure that the agent finds its newest HOME. Skips step 1 if the copy here is still the
    /// one that was `fetched` for this assignment.
    ///
    /// # Errors
    /// If the HOME cannot be fetched, or the files cannot be changed.
    pub(crate) async fn arrive(
        self: &Arc<Self>,
        agent: &AgentId,
        assignment: &Arc<Assignment>,
        fetched: Option<CopyLabel>,
    ) -> Result<(), Refusal> {
        let (homes, id, given) = (self.clone(), agent.clone(), assignment.clone());
        let without_fetch = move || -> Result<Option<HomeSource>, Refusal> {
            let remaining: Remaining = homes.begin_arrival(&id, &given)?;
            let is_fetched: bool = homes.copy(&id).is_some_and(|it| Some(it.label) == fetched);
            match remaining {
                Remaining::Nothing => {}
                Remaining::Choice { has_run } => homes.choose_home(&id, &given, false, has_run)?,
                Remaining::Fetch(_) if is_fetched => homes.choose_home(&id, &given, true, false)?,
                Remaining::Fetch(source) => return Ok(Some(source)),
            }
            Ok(None)
        };
        let Some(source) = on_disk(without_fetch).await? else { return Ok(()) };
        Box::pin(self.fetch(agent, assignment, source)).await?;
        let (homes, id, given) = (self.clone(), agent.clone(), assignment.clone());
        on_disk(move || homes.choose_home(&id, &given, true, false)).await
    }

    /// Clears the way for the agent's HOME. This blocks.
    fn begin_arrival(
        &self,
        agent: &AgentId,
        assignment: &Assignment,
    ) -> Result<Remaining, Refusal> {
        let label = HomeLabel { uid: assignment.uid, generation: assignment.generation };
        if self.is_replacing(agent) {
            return Err(refused(
                "an import, a restore or a removal in its HOME has not ended yet".into(),
            ));
        }
        if self.home_label(agent).is_some() && !self.of(agent).home().exists() {
            self.reread(agent);
        }
        if self.home_label(agent) == Some(label) {
            return Ok(Remaining::Nothing);
        }
        self.stop_keeping(agent);
        if assignment.purged_below_uid > 0 {
            self.erase(agent, assignment.purged_below_uid).map_err(|error| {
                refused(format!("the HOME of the purged agent of its name is not erased: {error}"))
            })?;
            self.erase_output(agent, assignment.purged_below_uid, true).map_err(|error| {
                refused(format!("the log of the purged agent of its name is not erased: {error}"))
            })?;
        }
        let has_run = follows(assignment) && self.starts.last(agent) == Some(label);
        let source = assignment.home_source.as_ref().filter(|source| source.node_id != self.node.0);
        let source: Option<HomeSource> = source.filter(|_| !has_run).cloned();
        Ok(source.map_or(Remaining::Choice { has_run }, Remaining::Fetch))
    }

    /// Takes step 2. This blocks.
    fn choose_home(
        &self,
        agent: &AgentId,
        assignment: &Assignment,
        is_fetched: bool,
        has_run: bool,
    ) -> Result<(), Refusal> {
        let (uid, generation) = (assignment.uid, assignment.generation);
        let label = HomeLabel { uid, generation };
        let [home, copy] = self.standings(agent, uid);
        let copy = copy.filter(|copy| follows(assignment) || copy.owner == Owner::Present);
        let lacks_chosen =
            || follows(assignment) && !self.has_chosen_state(agent, uid, assignment.home_number);
        let start = if is_fetched {
            Start::Copy
        } else if lacks_chosen() {
            Start::Lost
        } else {
            Start::with(home, copy, generation, has_run).expecting(assignment.expects_home)
        };
        let is_damaged = || {
            self.finds_damage_at_start(agent)
                .map_err(|error| refused(format!("the copy of its HOME cannot be read: {error}")))
        };
        if start == Start::Copy && is_damaged()? {
            if is_fetched {
                return Err(refused(
                    "the copy of its HOME is damaged, and is fetched again".into(),
                ));
            }
            if assignment.refuses_damage {
                self.starts.note_missing(agent, label, SystemTime::now());
                return Err(refused(
                    "the copy of its HOME is damaged; the leader looks for another".into(),
                ));
            }
        }
        let is_inherited = home.is_some_and(|home| home.owner != Owner::Present);
        let prepared = match start {
            Start::Lost => return Err(self.refuse_missing(agent, label, "this node")),
            Start::Copy => self.install_copy(agent, label),
            Start::Home if is_inherited => {
                self.of(agent).writing_for(Purpose::Start).inherit(label)
            }
            Start::Home | Start::Empty => return Ok(()),
        };
        self.reread(agent);
        prepared.map_err(|error| {
            let mut why: String = format!("its earlier HOME cannot be used: {error}");
            // A HOME needs its own copy of each file that an earlier state shares.
            if error.lacks_room() && !self.of(agent).point_names().is_empty() {
                why += &format!(
                    "; or give up its earlier states with `agent home remove {agent} --earlier-states`"
                );
            }
            refused(why)
        })
    }

    /// Returns whether the node has yet to fetch the agent's HOME from another node.
    pub(crate) fn is_awaited(&self, agent: &AgentId, assignment: &Assignment) -> bool {
        let label = Some(HomeLabel { uid: assignment.uid, generation: assignment.generation });
        // The last check reads a file, but only in the moments after a move.
        (assignment.home_source.is_some() || assignment.expects_home)
            && self.home_label(agent) != label
            && self.starts.last(agent) != label
    }

    /// Returns the number of the HOME in which the agent has run under this assignment.
    pub(crate) fn home_number(
        &self,
        agent: &AgentId,
        assignment: &Assignment,
    ) -> Option<StateNumber> {
        let label = HomeLabel { uid: assignment.uid, generation: assignment.generation };
        (self.home_label(agent) == Some(label)).then(|| self.numbers.last(agent, label.generation))
    }

    fn install_copy(&self, agent: &AgentId, label: HomeLabel) -> Result<(), StoreError> {
        let store: HomeStore = self.of(agent).writing_for(Purpose::Start);
        let replaced: Option<String> = store.install("copy", label)?;
        tracing::info!(%agent, ?replaced, "the agent continues with a copy of its HOME");
        Ok(())
    }

    /// Notes for the leader that the HOME is missing on a node, and returns the refusal to start.
    fn refuse_missing(&self, agent: &AgentId, label: HomeLabel, node: &str) -> Refusal {
        self.starts.note_missing(agent, label, SystemTime::now());
        refused(format!("its HOME is missing on {node}; the leader looks for a copy"))
    }

    /// Notes that the agent starts with the HOME here. This blocks.
    ///
    /// # Errors
    /// If the note cannot be written.
    pub(crate) fn note_start(
        &self,
        agent: &AgentId,
        assignment: &Assignment,
    ) -> Result<(), Refusal> {
        let label = HomeLabel { uid: assignment.uid, generation: assignment.generation };
        let noted = self.label_home(agent, label);
        noted.map_err(|error| refused(format!("the label of its HOME cannot be written: {error}")))
    }

    /// Fetches the newest HOME from the node that the leader named.
    async fn fetch(
        self: &Arc<Self>,
        agent: &AgentId,
        assignment: &Assignment,
        source: HomeSource,
    ) -> Result<(), Refusal> {
        let remote = Remote {
            agent: agent.clone(),
            uid: assignment.uid,
            runtime: assignment.spec.as_ref().map(|spec| spec.runtime.clone()).unwrap_or_default(),
            source,
            point: String::new(),
            replaces_newer: true,
        };
        let party = (agent.fleet.clone(), NodeId(remote.source.node_id));
        let mut silent_since = None;
        loop {
            let place =
                held_back::await_turn(&party.0, "arrivals", self.arrivals.take(&party)).await;
            let updated = self.update(&CancellationToken::new(), &remote).await;
            drop(place);
            match updated {
                // The agent has stopped there, but that node may not have noticed yet.
                Ok(end) if !end.r#final && end.generation + 1 == assignment.generation => {
                    sleep(STOPPING_PAUSE).await;
                }
                Ok(_) => return Ok(()),
                Err(CopyError::Call(status))
                    if reason(&status).as_deref() == Some(HOME_MISSING) =>
                {
                    let label =
                        HomeLabel { uid: assignment.uid, generation: assignment.generation };
                    return Err(self.refuse_missing(agent, label, "its previous node"));
                }
                Err(error)
                    if is_silent(&error)
                        && silent_since.get_or_insert_with(Instant::now).elapsed()
                            < SILENCE_MAX =>
                {
                    sleep(SILENCE_PAUSE).await;
                }
                // The copy here may be older than a keeper's copy. If the node is lost, the leader
                // chooses among all copies, and states the loss.
                Err(error) => return Err(refused(format!("its HOME cannot be fetched: {error}"))),
            }
        }
    }
}

#[cfg(test)]
mod tests;
