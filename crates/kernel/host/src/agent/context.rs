//! State that the tasks of all agents share.
//!
//! An agent's task sees the node through [`NodeState`] and the tools of its class through
//! [`ClassContext`]. It needs nothing else of the host.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::scheduler::condition::Outcome;
use fleet_definition::{
    launch_plan::{NodeContext, Refusal},
    versions::Installed,
};
use fleet_home::Skip;
use fleet_process::{Group, Launcher, Limiter, LogFile, Thawer};
use fleet_proto::{
    convert::condition::since_ms,
    host::{Assignment, Observation},
    v1::{Member, RefusedHost, SendMessageRequest},
};
use fleet_runtime::clock;
use fleet_types::AgentId;
use tokio::sync::{broadcast, watch};

use crate::{
    agent::{
        outcomes::{Histories, OpenMessage},
        turns::Turns,
    },
    homes::table::NodeHomes,
    lease::guard::Guard,
    node::{
        crash_history::CrashHistories, file_events::FileEvents, file_sets::FileSets,
        home_usage::DiskGrowth, log_masks::LogMasks, log_watch::PollSchedule, memory::Memory,
        rest::Rests, secret_files::SecretFiles, separation::Separation, start_queue::StartQueue,
    },
};

/// Observations that a slow watcher may miss before it must start again with a full list.
const OBSERVATIONS_BUFFERED: usize = 4_096;

/// Tools to start, limit and kill the agents of one class.
pub struct ClassContext {
    /// Kills the agents when their lease ends.
    pub guard: Guard,
    /// Starts processes.
    pub launcher: Launcher,
    /// Sets resource limits.
    pub limiter: Limiter,
    /// Parent of the agents' control groups.
    pub group: Group,
}

impl ClassContext {
    /// Returns the name of an agent's control group. An agent can have the name of a file that the
    /// kernel keeps there, such as `memory.max`, and then gets a suffix.
    pub(crate) fn group_name(&self, id: &AgentId) -> String {
        let name = format!("{}.{}", id.fleet, id.agent);
        let is_file = self.group.at(&name).path().is_file() || self.limiter.is_file(&name);
        if is_file { name + ".agent" } else { name }
    }

    /// Removes the control groups of agents that ended while no daemon ran.
    pub(crate) fn remove_empty_groups(&self) {
        self.group.remove_empty();
        self.limiter.remove_empty();
    }
}

/// State of the node that all agents' tasks share.
pub(crate) struct NodeState {
    /// Properties of the node that do not change.
    pub(crate) context: NodeContext,
    /// Decides when each agent may start.
    pub(crate) start_queue: Arc<StartQueue>,
    /// Time without work after which an agent dozes.
    pub(crate) idle_after: Duration,
    /// The rest of each agent.
    pub(crate) rests: Arc<Rests>,
    /// Memory and swap of the node.
    pub(crate) memory: Arc<Memory>,
    /// Thaws the agents that a dying daemon has frozen for a copy.
    pub(crate) thawer: Thawer,
    /// Last reported state of every agent.
    pub(crate) observed: Observed,
    /// Common schedule for polling logs.
    pub(crate) log_schedule: PollSchedule,
    /// Reports changes of quiet logs and configurations.
    pub(crate) file_events: FileEvents,
    /// Crash histories on disk.
    pub(crate) crash_histories: CrashHistories,
    /// Growth of the disk that holds the HOMEs.
    pub(crate) disk_growth: DiskGrowth,
    /// Directory of the agents' logs.
    pub(crate) logs: PathBuf,
    /// Directory with the notes on the progress of the daily upkeep.
    pub(crate) upkeep: PathBuf,
    /// HOMEs and copies on this node.
    pub(crate) homes: Arc<NodeHomes>,
    /// Files with the agents' secrets.
    pub(crate) secrets: SecretFiles,
    /// Secrets that the logs of agents may hold.
    pub(crate) log_masks: LogMasks,
    /// Files that owners state for the HOMEs of agents.
    pub(crate) file_sets: FileSets,
    /// Results of builds, and the builds that run.
    pub(crate) builds: crate::node::builds::Builds,
    /// The voters, according to the leader's last message.
    pub(crate) members: watch::Receiver<Vec<Member>>,
    /// The port filter, or the reason why this node has none.
    pub(crate) separation: Result<Separation, String>,
}

impl NodeState {
    /// Returns the log of an agent.
    pub(crate) fn log(&self, id: &AgentId) -> LogFile {
        let path = self.logs.join(id.fleet.as_str()).join(format!("{}.log", id.agent));
        LogFile::new(path, self.context.log_bytes_max)
    }

    /// Returns the installed version of its runtime that an agent uses.
    ///
    /// `used` is the version that the agent's last process ran, if its HOME does not say so.
    pub(crate) fn installed(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        used: Option<String>,
    ) -> Result<Installed, Refusal> {
        let known = self.homes.of(id).version().map(|version| version.to_string()).or(used);
        let definition = self.context.definition(assignment)?;
        // Earlier releases noted no versions, and an older version leaves a newer HOME alone. With
        // a note, a newer version saves the HOME first.
        let oldest = || {
            self.homes.home_label(id)?;
            let oldest = self.context.runtimes.installed(definition).0.pop()?.version;
            self.homes.note_version(id, &oldest);
            Some(oldest)
        };
        self.context.installed(assignment, known.or_else(oldest).as_deref())
    }

    /// Makes sure that a version of the agent's runtime can use its HOME. Returns whether the
    /// runtime has to check the HOME before the agent starts. This blocks.
    pub(crate) fn fit_home(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        version: &str,
    ) -> Result<bool, Refusal> {
        let definition = self.context.definition(assignment)?;
        let skip = Skip::new(&definition.home.skip).unwrap_or_default();
        self.homes.fit_version(id, assignment, version, &skip)
    }
}

/// Last observation of every agent, with a channel for changes.
pub struct Observed {
    all: Mutex<BTreeMap<AgentId, Arc<Observation>>>,
    changes: broadcast::Sender<Arc<Observation>>,
    /// The source of `is_in_chat`.
    pub(crate) turns: Turns,
    /// The source of `failing`.
    histories: Histories,
    /// The entry of `allowed_hosts` that each agent has last lacked since its latest start began.
    lacking_hosts: Mutex<BTreeMap<AgentId, String>>,
}

impl Default for Observed {
    fn default() -> Self {
        let (changes, _) = broadcast::channel(OBSERVATIONS_BUFFERED);
        Self {
            all: Mutex::new(BTreeMap::new()),
            changes,
            turns: Turns::default(),
            histories: Histories::default(),
            lacking_hosts: Mutex::default(),
        }
    }
}

impl Observed {
    /// Stores an observation, and sends it to the watchers if it is new.
    pub fn report(&self, id: &AgentId, mut observation: Observation) {
        let mut all = self.all.lock().expect("no holder panics");
        if let Some(known) = all.get(id).filter(|it| it.uid == observation.uid) {
            observation.refused_hosts.clone_from(&known.refused_hosts);
        }
        self.store(&mut all, id, observation);
    }

    pub(crate) fn lacking_hosts(&self) -> std::sync::MutexGuard<'_, BTreeMap<AgentId, String>> {
        self.lacking_hosts.lock().expect("no holder panics")
    }

    /// Changes the refused hosts of an agent, which its later observations keep.
    pub(crate) fn edit_refused_hosts(
        &self,
        id: &AgentId,
        edit: impl FnOnce(&mut Vec<RefusedHost>),
    ) {
        let mut all = self.all.lock().expect("no holder panics");
        if let Some(mut known) = all.get(id).map(|it| Observation::clone(it)) {
            edit(&mut known.refused_hosts);
            self.store(&mut all, id, known);
        }
    }

    /// Updates the observation of an agent after one of its messages has begun or ended.
    pub(crate) fn report_chats(&self, id: &AgentId) {
        let mut all = self.all.lock().expect("no holder panics");
        if let Some(known) = all.get(id).map(|it| Observation::clone(it)) {
            self.store(&mut all, id, Observation { is_in_chat: false, ..known });
        }
    }

    /// Begins a message whose outcome counts towards the agent's condition.
    pub fn open_message(&self, id: &AgentId, message: &SendMessageRequest) -> OpenMessage {
        OpenMessage::of_chat(self.of(id), message)
    }

    /// Counts the outcome of a message, and reports if the agent's messages keep failing.
    pub fn close_message(&self, id: &AgentId, message: &OpenMessage, outcome: Outcome) {
        let mut all = self.all.lock().expect("no holder panics");
        if let Some(known) = all.get(id).map(|it| Observation::clone(it)) {
            self.histories.note(id, &known, message, outcome);
            self.store(&mut all, id, known);
        }
    }

    fn store(
        &self,
        all: &mut BTreeMap<AgentId, Arc<Observation>>,
        id: &AgentId,
        mut observation: Observation,
    ) {
        observation.is_in_chat |= self.turns.is_in_chat(id);
        self.histories.amend(id, &mut observation);
        observation.since_ms = since_ms(all.get(id).map(Arc::as_ref), &observation, clock::now());
        if all.get(id).is_none_or(|known| **known != observation) {
            let observation = Arc::new(observation);
            all.insert(id.clone(), observation.clone());
            // Sending fails without a watcher. The next watcher gets the full list first.
            let _ = self.changes.send(observation);
        }
    }

    /// Returns all observations and a channel with all later changes.
    pub fn watch(&self) -> (Vec<Arc<Observation>>, broadcast::Receiver<Arc<Observation>>) {
        let all = self.all.lock().expect("no holder panics");
        (all.values().cloned().collect(), self.changes.subscribe())
    }

    /// Returns the last observation of an agent.
    pub(crate) fn of(&self, id: &AgentId) -> Option<Arc<Observation>> {
        self.all.lock().expect("no holder panics").get(id).cloned()
    }

    /// Returns whether there is an observation of an agent.
    pub(crate) fn knows(&self, id: &AgentId) -> bool {
        self.all.lock().expect("no holder panics").contains_key(id)
    }

    /// Returns whether the last observation says that an agent is gone after the order `revision`.
    pub(crate) fn is_gone(&self, id: &AgentId, revision: u64) -> bool {
        let all = self.all.lock().expect("no holder panics");
        all.get(id).is_some_and(|it| it.gone && it.revision == revision)
    }

    /// Forgets an agent if its last observation says that it is gone. Returns whether it did.
    pub fn forget_gone(&self, id: &AgentId) -> bool {
        let mut all = self.all.lock().expect("no holder panics");
        let gone = all.get(id).is_some_and(|observation| observation.gone);
        if gone {
            all.remove(id);
            self.histories.forget(id);
            self.lacking_hosts().remove(id);
        }
        gone
    }

    /// Forgets agents whose tasks have ended.
    pub fn forget(&self, agents: &BTreeSet<AgentId>) {
        self.all.lock().expect("no holder panics").retain(|id, _| !agents.contains(id));
        agents.iter().for_each(|id| self.histories.forget(id));
    }
}
