//! Tells the copying of HOMEs about the agents on this node.

use std::{
    future::pending,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use fleet_client::Identity;
use fleet_definition::launch_plan::Refusal;
use fleet_home::{HomeLabel, Pace, Skip};
use fleet_process::Freezer;
use fleet_proto::{
    convert::host::parse_agent,
    host::{Assignment, SyncHomesRequest, SyncHomesResponse},
};
use fleet_types::{AgentId, Epoch, FleetName, NodeId};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{
    assignments::freshness::AssignError,
    homes::{
        arrival::{age_max, follows, on_disk},
        pacing::Pacing,
        table::NodeHomes,
    },
    host::{
        Host,
        upkeep::{self, beginning_after},
    },
    lease::renewal::LeaseListener,
};

/// Pause before the HOME of a stopped agent is fetched again.
const BRING_PAUSE: Duration = Duration::from_secs(5);
/// Number of waiting starts from which on the queue is long.
const LONG_QUEUE: usize = 16;

impl Host {
    /// Returns the HOMEs and copies on this node.
    pub(crate) fn homes(&self) -> &Arc<NodeHomes> {
        &self.shared.homes
    }

    /// Returns the acknowledgements of this node, which the renewals of its lease must know of.
    pub fn lease_listener(&self) -> Arc<dyn LeaseListener> {
        self.homes().demands.clone()
    }

    /// Starts to write the lists of keepers to the log.
    pub fn write_lists(&self, identity: Identity) {
        fleet_runtime::spawn(self.homes().demands.clone().write_lists(identity, self.homes().node));
    }

    /// Follows the leader's orders for copies, and reports the HOMEs and copies on this node.
    ///
    /// # Errors
    /// If the caller is not the current leader, or means another epoch of this node.
    pub(crate) fn sync_homes(
        &self,
        request: SyncHomesRequest,
    ) -> Result<SyncHomesResponse, AssignError> {
        self.check(request.term, NodeId(request.node_id), Epoch(request.epoch))?;
        let homes = self.homes();
        homes.numbers.set_epoch(request.epoch);
        let with_further_writes = homes.examine_abandoned(request.abandoned, |it| self.skipped(it));
        *homes.serving.key.lock().expect("no holder panics") = request.permission_key;
        homes.serving.readers.set(&request.readers.unwrap_or_default());
        // A purge ends only after the leader's orders for builds have removed those of the fleet.
        let folders = (!request.fleet_purges.is_empty()).then(fleet_home::BuildFolder::all);
        let with_builds: Vec<String> = folders.into_iter().flatten().map(|it| it.0).collect();
        let (missing, purged, purged_fleets) = {
            // An order may be older than the assignment that brought its agent here. Hold the state
            // until the orders are stored, so that no agent arrives in between.
            let state = self.state.lock().expect("no holder panics");
            let is_here = |agent: &AgentId| {
                let task = state.agents.get(agent);
                state.assignments.agents.contains_key(agent)
                    || task.is_some_and(|it| !self.shared.observed.is_gone(agent, it.revision))
            };
            if !request.is_undecided {
                homes.keep(request.copies, |agent| is_here(agent) || homes.is_examined(agent));
                homes.demands.set_keepers(&request.keepers.unwrap_or_default());
            }
            let assigned = &state.assignments.agents;
            homes.demands.retain(|(agent, generation), has_keeper| match assigned.get(agent) {
                Some(assignment) => assignment.generation == *generation,
                // A stopped agent has no assignment, and its list must follow its keepers, too.
                None => {
                    (has_keeper || request.is_undecided)
                        && homes.home_label(agent).is_some_and(|it| it.generation == *generation)
                }
            });
            // A task without an assignment may still be stopping the purged agent.
            let may_run = |agent: &AgentId, below_uid| {
                assigned.get(agent).map_or_else(|| is_here(agent), |it| it.uid < below_uid)
            };
            let missing = homes.starts.missing(|agent| assigned.contains_key(agent));
            let has_agents = |fleet: &FleetName| {
                assigned
                    .keys()
                    .chain(state.agents.keys())
                    .any(|it| it.fleet == *fleet && is_here(it))
                    || with_builds.iter().any(|it| it.starts_with(&format!("{fleet}/")))
            };
            (
                missing,
                homes.purge(request.purges, may_run),
                homes.purge_fleets(request.fleet_purges, has_agents),
            )
        };
        if !request.is_undecided {
            homes.note_superseded(&request.superseded, &request.with_losses);
        }
        fleet_runtime::spawn(homes.clone().store_untold());
        let histories =
            homes.histories.report(request.histories_version, request.homes_version != 0);
        Ok(SyncHomesResponse {
            room: homes.exchange_room(request.room.unwrap_or_default()),
            missing,
            purged,
            purged_fleets,
            histories,
            with_further_writes,
            ..homes.reports(request.homes_version)
        })
    }

    /// Returns a value if the agent rests: it does not run here, and this host does not start it
    /// without a new order. The value changes with each order.
    pub(crate) fn resting(&self, agent: &AgentId) -> Option<u64> {
        let state = self.state.lock().expect("no holder panics");
        let Some(task) = state.agents.get(agent) else { return Some(0) };
        let is_gone = self.shared.observed.is_gone(agent, task.revision);
        is_gone.then_some(task.revision)
    }

    /// Returns whether the queue of starts is long. Other work then waits for the starts.
    pub(crate) fn has_long_start_queue(&self) -> bool {
        self.shared.start_queue.waiting() >= LONG_QUEUE
    }

    /// Returns a freezer for the processes of an agent that may run here.
    pub(crate) fn freezer(&self, agent: &AgentId) -> Option<Freezer> {
        let group = self.state.lock().expect("no holder panics").agents.get(agent)?.group.clone();
        let is_empty = group.is_empty().unwrap_or(true);
        (!is_empty).then(|| Freezer::new(group, self.shared.thawer.clone()))
    }

    /// Returns the processor time of an agent, in microseconds; none if it is unknown.
    pub(crate) fn cpu_time_us(&self, agent: &AgentId) -> Option<u64> {
        self.shared.rests.of(agent)?.cpu_time_us()
    }

    /// Returns false if the agent certainly has no process with this id.
    pub(crate) fn may_have_process(&self, agent: &AgentId, pid: u32) -> bool {
        let class =
            self.state.lock().expect("no holder panics").agents.get(agent).map(|it| it.class);
        class.is_some_and(|class| {
            let group = Freezer::new(self.agent_group(class, agent), self.shared.thawer.clone());
            group.processes().map_or(true, |ids| ids.contains(&pid))
        })
    }

    /// Returns whether an agent is frozen, because it sleeps or waits for a permit.
    pub(crate) fn is_held_back(&self, agent: &AgentId) -> bool {
        let state = self.shared.rests.of(agent).map(|rest| rest.state());
        state.is_some_and(|it| it.waits() || !it.takes_calls())
    }

    /// Sends SIGTERM to a process of an agent.
    pub(crate) fn terminate_process(&self, agent: &AgentId, pid: u32) {
        // The handle comes before the check, so that no later process with this id gets the signal.
        if let Some(process) = i32::try_from(pid).ok().and_then(Pid::from_raw)
            && let Ok(handle) = pidfd_open(process, PidfdFlags::empty())
            && self.may_have_process(agent, pid)
            && let Err(error) = pidfd_send_signal(handle, Signal::TERM)
        {
            tracing::warn!(%agent, %error, "an agent did not get SIGTERM");
        }
    }

    /// Kills the processes of an agent. The agent's task then starts the agent again.
    pub(crate) fn kill_processes(&self, agent: &AgentId) {
        let class =
            self.state.lock().expect("no holder panics").agents.get(agent).map(|it| it.class);
        if let Some(Err(error)) = class.map(|class| self.agent_group(class, agent).kill()) {
            tracing::error!(%agent, %error, "the processes of an agent were not killed");
        }
    }

    /// Returns the times for copies of an agent's HOME.
    pub(crate) fn pacing(&self, agent: &AgentId) -> Pacing {
        let state = self.state.lock().expect("no holder panics");
        Pacing::new(state.assignments.agents.get(agent).and_then(|assigned| age_max(assigned)))
    }

    /// Returns the files that copies of HOMEs of a runtime lack.
    pub(crate) fn skipped(&self, runtime: &str) -> Skip {
        let definition = runtime.parse().ok().and_then(|name| self.runtimes().get(&name));
        let skip = definition.and_then(|definition| Skip::new(&definition.home.skip).ok());
        skip.unwrap_or_default()
    }

    fn is_current(&self, agent: &AgentId, assignment: &Assignment) -> bool {
        let state = self.state.lock().expect("no holder panics");
        state.assignments.agents.get(agent).is_some_and(|it| it.revision == assignment.revision)
    }

    /// Prepares the HOME of a stopped agent that came here, because its previous node may be
    /// switched off before the agent starts, and because keepers copy only a prepared HOME.
    pub(super) fn bring_home(&self, assignment: &Assignment) {
        let Ok(id) = parse_agent(&assignment.fleet, &assignment.agent) else { return };
        let label = HomeLabel { uid: assignment.uid, generation: assignment.generation };
        let has_state = self.homes().standings(&id, label.uid).iter().any(Option::is_some);
        let is_prepared = self.homes().home_label(&id) == Some(label);
        let is_expected = assignment.home_source.is_some() || assignment.expects_home;
        if is_prepared || !has_state && !is_expected {
            return;
        }
        let host = self.clone();
        let assignment: Arc<Assignment> = Arc::new(assignment.clone());
        fleet_runtime::spawn(async move {
            host.shared.start_queue.yield_to_urgent_starts().await;
            while let Err(refusal) = host.bring_home_once(&id, &assignment).await {
                tracing::warn!(agent = %id, why = refusal.why, "a HOME is not here yet");
                tokio::time::sleep(BRING_PAUSE).await;
            }
        });
    }

    /// Also succeeds if the agent has started or left meanwhile.
    async fn bring_home_once(
        &self,
        id: &AgentId,
        assignment: &Arc<Assignment>,
    ) -> Result<(), Refusal> {
        let homes: Arc<NodeHomes> = self.homes().clone();
        let source = assignment.home_source.as_ref().map_or(homes.node, |it| NodeId(it.node_id));
        let _place = homes.first_copies.take((id.fleet.clone(), source), pending()).await;
        if !self.is_current(id, assignment) {
            return Ok(());
        }
        homes.arrive(id, assignment, None).await?;
        let (id, assignment) = (id.clone(), assignment.clone());
        on_disk(move || homes.note_start(&id, &assignment)).await
    }

    /// Reads all copies and HOMEs back, slowly and again and again. Never returns.
    pub(super) async fn read_back(self) {
        let pause = self.homes().check_pause;
        // A daemon that restarts every day must get to its first reading, too.
        tokio::time::sleep(pause / 24).await;
        loop {
            // Each daemon goes on where the previous one ended, so that the longest unread is next.
            let position: PathBuf = self.shared.upkeep.join("read-back");
            let last =
                tokio::fs::read_to_string(&position).await.ok().and_then(|it| it.parse().ok());
            for agent in beginning_after(self.homes().names(), last.as_ref()) {
                let host = self.clone();
                let position: PathBuf = position.clone();
                let (done, ended) = tokio::sync::oneshot::channel::<()>();
                // The end of the daemon would wait for a thread of the runtime.
                let reading =
                    std::thread::Builder::new().name("read-back".into()).spawn(move || {
                        upkeep::note(&position, &agent.to_string());
                        host.read_back_one(&agent);
                        drop(done);
                    });
                if reading.is_ok() {
                    ended.await.unwrap_or(());
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn read_back_one(&self, agent: &AgentId) {
        let homes = self.homes();
        let checked = match self.assigned(agent).filter(|_| homes.home_label(agent).is_some()) {
            Some(it) => homes.check_home(
                agent,
                &self.skipped(it.spec.as_ref().map_or("", |spec| &spec.runtime)),
            ),
            None => homes.finds_damage(agent, Pace::Slow).map(drop),
        };
        if let Err(error) = checked {
            tracing::warn!(%agent, %error, "the files of an agent were not read back");
        }
    }

    /// Compares the HOMEs with the assignments that the previous daemon left. Notes which HOMEs are
    /// missing, and completes the labels that earlier releases wrote.
    pub(super) async fn check_homes(&self) {
        let assigned: Vec<(AgentId, HomeLabel, bool)> = {
            let state = self.state.lock().expect("no holder panics");
            let describe = |(id, it): (&AgentId, &Assignment)| {
                (id.clone(), HomeLabel { uid: it.uid, generation: it.generation }, follows(it))
            };
            state.assignments.agents.iter().map(|(id, it)| describe((id, it))).collect()
        };
        let homes = self.homes().clone();
        let idle_since = self.disk.previous_daemon().unwrap_or_else(SystemTime::now);
        let check = move || {
            let mut labelled = Vec::new();
            for (agent, label, follows) in assigned {
                let found = homes.home_label(&agent);
                if found == Some(label) || found.is_none() && homes.of(&agent).home().exists() {
                    if let Err(error) = homes.label_home(&agent, label) {
                        tracing::warn!(%agent, %error, "a HOME has no label");
                    }
                    labelled.push((agent, label));
                } else if follows && homes.starts.last(&agent) == Some(label) {
                    homes.starts.note_missing(&agent, label, idle_since);
                }
            }
            // Each new label waits for the disk, and the agents' lease must not run out meanwhile.
            tokio::task::spawn_blocking(move || {
                for (agent, label) in labelled {
                    if let Err(error) = homes.of(&agent).note_cluster(label) {
                        tracing::warn!(%agent, %error, "the label of a HOME names no cluster");
                    }
                }
            });
        };
        if let Err(error) = tokio::task::spawn_blocking(check).await {
            tracing::warn!(%error, "the HOMEs were not compared with the assignments");
        }
    }
}
