//! Turns the leader's messages into running agents.
//!
//! The [`Host`] records each message in the ledger and passes every assignment to the task of its
//! agent. It creates these tasks and ends them.
//!
//! Read [`Host::assign`] first. `adoption.rs` takes over the agents of an earlier daemon,
//! `stopping.rs` ends agents, `secrets.rs` removes old secrets, `shares.rs` divides the processor,
//! `measuring.rs` reports the load, and `versions.rs` finds new versions of runtimes. This folder
//! may import every other folder of the crate.

mod adoption;
mod build_run;
mod builds;
mod homes;
mod measuring;
mod own_states;
pub(crate) mod points;
pub(crate) mod readiness;
mod room;
mod secrets;
mod shares;
pub(crate) mod standstill;
mod stopping;
mod upkeep;
pub(crate) mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::Identity;
use fleet_definition::{
    launch_plan::{NodeContext, Surroundings, disown},
    registry::Runtimes,
};
use fleet_process::{Child, Group, LogFile, Thawer, note_agent_uid};
use fleet_proto::{
    convert::{
        api::{HOMES, parse_class},
        host::{SECRETS, parse_agent},
    },
    host::{self, AssignRequest, Assignment, Nodes},
    v1::{Member, Role},
};
use fleet_types::{AgentClass, AgentId, ClusterId, Epoch, NodeId, NodeName, PortBlock, PortRange};
use futures::channel::mpsc;
use tokio::{sync::watch, task::JoinSet};
use tonic::Status;

use crate::{
    agent::{
        Order, Task,
        context::{ClassContext, NodeState, Observed},
        start_key::StartKey,
    },
    assignments::{
        Assignments,
        freshness::{Addressee, AssignError, is_late},
        ledger::Ledger,
        take_secrets,
    },
    homes::table::NodeHomes,
    lease::network::route_ports,
    node::{
        crash_history::CrashHistories,
        disk::DiskProbe,
        file_events::FileEvents,
        file_sets::FileSets,
        foreign_files::{ForeignFiles, Places},
        home_usage::DiskGrowth,
        log_masks::LogMasks,
        log_watch::PollSchedule,
        memory::{Memory, MemorySettings},
        port_watcher::PortWatcher,
        rest::Rests,
        secret_files::SecretFiles,
        separation::Separation,
        sockets::Sockets,
        start_queue::StartQueue,
        trimming::Trimmer,
    },
    proxy::Proxy,
};

/// Most orders that can wait for one agent's task.
const ORDERS_WAITING_MAX: usize = 64;

/// Everything that a host needs to start.
pub struct HostOptions {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of this node.
    pub node: NodeId,
    /// Name of this node.
    pub node_name: NodeName,
    /// Directory for the ledger and for the agents' logs.
    pub data_dir: PathBuf,
    /// State of the node's disks, the data directory's among them.
    pub disk: DiskProbe,
    /// Runtimes that this node knows.
    pub runtimes: Runtimes,
    /// Directories to which every agent may write, in addition to its HOME.
    pub writable: Vec<PathBuf>,
    /// Fleets and agents that are members of a group of the machine, by the group's name.
    pub device_groups: BTreeMap<String, Vec<String>>,
    /// Agents that may start at the same time.
    pub starts_at_once: usize,
    /// Settings for memory and swap.
    pub memory: MemorySettings,
    /// Time without work after which an agent dozes.
    pub idle_after: Duration,
    /// Largest size of one agent's log, in bytes, unless its own limit says otherwise.
    pub log_bytes_max: u64,
    /// Shortest pause between two updates of a copy of a HOME.
    pub copy_pause: Duration,
    /// Pause between two readings of all HOMEs and copies.
    pub check_pause: Duration,
    /// Identifies the current boot of the machine.
    pub boot_id: String,
    /// Tools for the agents of each class, in the order of [`AgentClass::ALL`].
    pub classes: [ClassContext; AgentClass::ALL.len()],
    /// Known members of the cluster.
    pub members: Vec<Member>,
    /// This node's certificate, with which it copies HOMEs from other nodes.
    pub identity: Identity,
    /// Port on loopback at which agents call models.
    pub entry_port: u16,
    /// Ports that the node gives its agents.
    pub agent_ports: PortRange,
    /// True if the node has stored that the cluster refuses the certificates of operators.
    pub certificates_ended: bool,
}

/// The parts of an assignment that change without a new revision, and that its task needs.
type Unrevised = (Surroundings, BTreeSet<u16>);

fn unrevised(assignment: &Assignment) -> Unrevised {
    (Surroundings::of(assignment), route_ports(assignment))
}

/// The host's view of an agent's task.
struct AgentTask {
    class: AgentClass,
    group: Group,
    /// Uid and generation of the agent. An earlier agent with the same name has a lower value.
    identity: (u32, u64),
    /// Revision of the last assignment that the task received.
    revision: u64,
    unrevised: Unrevised,
    /// True once the task has received the order to remove the agent.
    removed: bool,
    /// Orders for the task. Dropping the sender ends the task.
    orders: mpsc::Sender<Order>,
}

/// State of the host that a single lock protects.
struct State {
    epoch: Epoch,
    assignments: Assignments,
    ledger: Ledger,
    agents: BTreeMap<AgentId, AgentTask>,
    /// True once the machine shuts down, so that no agent may start.
    is_shutting_down: bool,
    /// Tasks by class.
    tasks: [JoinSet<()>; AgentClass::ALL.len()],
}

impl State {
    /// Writes the changes in a leader's message to disk, and then applies them.
    fn record(&mut self, request: &AssignRequest, disk: &DiskProbe) -> Result<(), AssignError> {
        let change = self.assignments.changes_by(request, |id| self.agents.contains_key(id))?;
        if self.assignments.is_changed_by(&change) {
            let written = self.ledger.add(&self.assignments, &change);
            disk.needs(self.ledger.unwritten());
            written.inspect_err(|error| {
                tracing::error!(%error, "cannot record the assignments; they are not applied");
            })?;
        }
        Ok(self.assignments.apply(change)?)
    }

    /// Returns an assignment as the agent's task must follow it.
    fn in_force(&self, assignment: &Arc<Assignment>) -> Arc<Assignment> {
        if self.is_shutting_down {
            return Arc::new(Assignment { run: false, ..Assignment::clone(assignment) });
        }
        Arc::clone(assignment)
    }

    /// Returns the assignments of agents without a running task, because it could not be created or
    /// has panicked.
    fn without_task(&self) -> Vec<Arc<Assignment>> {
        let has_task = |id| self.agents.get(id).is_some_and(|it| !it.orders.is_closed());
        let without = self.assignments.agents.iter().filter(|(id, _)| !has_task(id));
        without.map(|(_, assigned)| assigned.clone()).collect()
    }
}

fn open_crash_histories(options: &HostOptions) -> CrashHistories {
    let crash_histories = CrashHistories {
        directory: options.data_dir.join("history"),
        boot: options.boot_id.clone(),
    };
    crash_histories.sweep();
    crash_histories
}

/// Handle to the host. Clones share the same state.
#[derive(Clone)]
pub struct Host {
    shared: Arc<NodeState>,
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) sockets: Arc<Sockets>,
    disk: DiskProbe,
    foreign_files: ForeignFiles,
    state: Arc<Mutex<State>>,
    classes: Arc<[Arc<ClassContext>; AgentClass::ALL.len()]>,
    members: watch::Sender<Vec<Member>>,
    /// Nodes of the cluster, according to the leader; none before the first list.
    nodes: watch::Sender<Option<Nodes>>,
    low_disk: watch::Receiver<bool>,
    /// True while a HOME without a keeper has no earlier state for lack of room.
    lacks_states: watch::Sender<bool>,
    port_watcher: Arc<PortWatcher>,
    role: watch::Sender<Role>,
    certificates_ended: watch::Sender<bool>,
    installed: watch::Sender<versions::Software>,
}

/// Returns the class of an agent. An unknown class counts as strict, which is the safest one.
pub(crate) fn class_of(assignment: &Assignment) -> AgentClass {
    let class = assignment.spec.as_ref().and_then(|spec| parse_class(spec.class));
    class.unwrap_or_default()
}

/// Returns a value that tells agents with the same name apart.
fn identity(assignment: &Assignment) -> (u32, u64) {
    (assignment.uid, assignment.generation)
}

/// Ends the agents of an earlier cluster, and resets the owners of its HOMEs.
///
/// These agents may have had the same uids as agents of this cluster, and their leases may have
/// later epochs than any lease of this cluster.
async fn end_earlier_cluster(
    assignments: &Assignments,
    classes: &[ClassContext],
) -> Result<(), AssignError> {
    if assignments.term > 0 {
        return Ok(());
    }
    for guard in classes.iter().map(|class| &class.guard) {
        if guard.current().is_some() {
            guard.end();
            // This fails only if the sender is gone, but the guard's handle holds the sender.
            let _ = guard.watch().wait_for(Option::is_none).await;
        }
    }
    let homes: &Path = Path::new(HOMES);
    if homes.exists() { disown(homes).map_err(AssignError::OldHomes) } else { Ok(()) }
}

/// Reads the labels of this node's HOMEs and copies on a thread that may block.
async fn open_homes(options: &HostOptions) -> NodeHomes {
    let data_dir = options.data_dir.clone();
    let boot_id = options.boot_id.clone();
    let identity = options.identity.clone();
    let node = options.node;
    let copy_pause = options.copy_pause;
    let check_pause = options.check_pause;
    let open = move || {
        NodeHomes::open(
            Path::new(HOMES),
            &data_dir,
            &boot_id,
            node,
            identity,
            copy_pause,
            check_pause,
        )
    };
    tokio::task::spawn_blocking(open).await.expect("reading labels never panics")
}

fn watch_foreign_files(options: &HostOptions) -> ForeignFiles {
    ForeignFiles::start(&Places {
        homes: HOMES.into(),
        data: options.data_dir.clone(),
        writable: options.writable.clone(),
    })
}

impl Host {
    /// Opens the ledger and adopts the running agents if their lease is still in force. Without a
    /// lease no agent runs, because the guard has killed them all.
    ///
    /// # Errors
    /// If the ledger cannot be read, a guard does not answer, or an old HOME keeps its owner.
    pub async fn open(options: HostOptions) -> Result<Self, AssignError> {
        let (ledger, assignments) = Ledger::open(&options.data_dir.join("host"))?;
        end_earlier_cluster(&assignments, &options.classes).await?;
        let (crash_histories, builds) = (open_crash_histories(&options), build_run::open(&options));
        let (low, low_disk) = watch::channel(false);
        let (homes, foreign_files) = (open_homes(&options).await, watch_foreign_files(&options));
        let installed = watch::channel(versions::find(&options.runtimes)).0;
        let mut context = NodeContext {
            cluster: options.cluster,
            node: options.node,
            node_name: options.node_name,
            runtimes: options.runtimes,
            writable: options.writable,
            device_groups: options.device_groups,
            hidden: vec![HOMES.into(), SECRETS.into(), options.data_dir.clone()],
            log_bytes_max: options.log_bytes_max,
            entry_port: options.entry_port,
            agent_ports: options.agent_ports,
            has_swap: options.memory.usable_swap().is_ok(),
            has_port_filter: false,
        };
        let parents = options.classes.iter().map(|class| &class.group);
        let separation = Separation::start(&context, assignments.all(), parents);
        context.has_port_filter = separation.is_ok();
        let members = watch::Sender::new(options.members);
        let starts: usize = options.starts_at_once.max(1);
        let shared = Arc::new(NodeState {
            members: members.subscribe(),
            separation,
            context,
            start_queue: Arc::new(StartQueue::new(starts, options.data_dir.join("start-ms"))),
            idle_after: options.idle_after,
            rests: Arc::new(Rests::new(options.idle_after, starts)),
            memory: Arc::new(Memory::new(options.memory)),
            thawer: Thawer::start(),
            observed: Observed::default(),
            log_schedule: PollSchedule::new(),
            file_events: FileEvents::start(),
            crash_histories,
            disk_growth: DiskGrowth::start(Path::new(HOMES), low),
            logs: options.data_dir.join("logs"),
            upkeep: options.data_dir.join("upkeep"),
            homes: Arc::new(homes),
            secrets: SecretFiles::open(Path::new(SECRETS)),
            log_masks: LogMasks::default(),
            file_sets: FileSets { directory: options.data_dir.join("host/files") },
            builds,
        });
        let (agents, tasks) = (BTreeMap::new(), Default::default());
        let state =
            State { epoch: Epoch(0), assignments, ledger, agents, is_shutting_down: false, tasks };
        let host = Self {
            proxy: Arc::new(Proxy::new(shared.clone(), &state.assignments)),
            shared,
            sockets: Arc::default(),
            disk: options.disk,
            foreign_files,
            state: Arc::new(Mutex::new(state)),
            classes: Arc::new(options.classes.map(Arc::new)),
            members,
            nodes: watch::channel(None).0,
            low_disk,
            lacks_states: watch::Sender::new(false),
            port_watcher: Arc::new(PortWatcher::start()),
            role: watch::channel(Role::Unspecified).0,
            certificates_ended: watch::Sender::new(options.certificates_ended),
            installed,
        };
        host.begin().await
    }

    /// Checks the HOMEs, adopts the running agents, and starts the node's own tasks.
    async fn begin(self) -> Result<Self, AssignError> {
        self.check_homes().await;
        self.adopt_classes().await?;
        self.start_chores();
        Ok(self)
    }

    /// Takes over the agents that an earlier daemon has left running.
    async fn adopt_classes(&self) -> Result<(), AssignError> {
        for class in AgentClass::ALL {
            self.adopt(class).await?;
            if class > AgentClass::Strict {
                fleet_runtime::spawn(self.clone().restart_when_ended(class));
            }
        }
        Ok(())
    }

    /// Starts the tasks that serve all agents of the node.
    fn start_chores(&self) {
        self.watch_room();
        fleet_runtime::spawn(self.clone().read_back());
        let state = self.state.clone();
        fleet_runtime::spawn(self.proxy.clone().find_waiting_guests(move |uids| {
            let state = state.lock().expect("no holder panics");
            state.assignments.agents.values().filter(|it| uids.contains(&it.uid)).cloned().collect()
        }));
        let state = self.state.clone();
        fleet_runtime::spawn(self.proxy.clone().watch_webhooks(move || {
            let state = state.lock().expect("no holder panics");
            let all = state.assignments.agents.values();
            all.filter(|it| crate::proxy::needs_watching(it)).cloned().collect()
        }));
        fleet_runtime::spawn(self.clone().remove_old_logs());
        fleet_runtime::spawn(self.clone().save_own_states());
        fleet_runtime::spawn(self.clone().share_processor());
        fleet_runtime::spawn(self.clone().follow_versions());
        fleet_runtime::spawn(self.homes().clone().follow_writes());
        fleet_runtime::spawn(self.homes().clone().forget_unused_indexes());
        fleet_runtime::spawn(self.homes().last_uses.clone().keep_saved());
        fleet_runtime::spawn(self.clone().remove_old_secrets());
        let trimmer = Trimmer {
            memory: self.shared.memory.clone(),
            rests: self.shared.rests.clone(),
            starts: self.shared.start_queue.clone(),
        };
        fleet_runtime::spawn(trimmer.run());
        fleet_runtime::spawn(self.shared.rests.clone().run(self.shared.memory.clone()));
    }

    /// Returns the tools for the agents of a class.
    pub(crate) fn class_context(&self, class: AgentClass) -> &Arc<ClassContext> {
        &self.classes[class as usize]
    }

    /// Returns for each class how many agents should run on this node.
    pub(crate) fn running(&self) -> [usize; AgentClass::ALL.len()] {
        let mut running = [0; AgentClass::ALL.len()];
        let state = self.state.lock().expect("no holder panics");
        let assigned = state.assignments.agents.values().filter(|assignment| assignment.run);
        assigned.for_each(|assignment| running[class_of(assignment) as usize] += 1);
        running
    }

    /// Returns the epoch in force; 0 if there is none. After [`Host::open`], this is the epoch of
    /// the adopted agents.
    pub fn epoch(&self) -> Epoch {
        self.state.lock().expect("no holder panics").epoch
    }

    /// Returns the control group of an agent.
    pub(crate) fn agent_group(&self, class: AgentClass, id: &AgentId) -> Group {
        let kept = self.class_context(class);
        kept.group.at(&kept.group_name(id))
    }

    /// Returns why this host cannot limit its agents fully, or cannot separate fleets.
    pub fn degraded(&self) -> Vec<String> {
        let limits: Option<String> = self.class_context(AgentClass::Strict).limiter.lacking();
        limits.into_iter().chain(self.shared.separation.as_ref().err().cloned()).collect()
    }

    /// Returns whether the disk that holds the HOMEs is nearly full.
    pub fn low_disk(&self) -> watch::Receiver<bool> {
        self.low_disk.clone()
    }

    /// Returns the runtimes of this node.
    pub fn runtimes(&self) -> &Runtimes {
        &self.shared.context.runtimes
    }

    /// Returns the state that the tasks of all agents share.
    pub(crate) fn shared(&self) -> &NodeState {
        &self.shared
    }

    /// Returns the members of the cluster, according to the leader's last message.
    pub fn members(&self) -> watch::Receiver<Vec<Member>> {
        self.members.subscribe()
    }

    /// Returns whether the leader has removed a node from the cluster, as far as this host knows.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.nodes
            .borrow()
            .as_ref()
            .is_some_and(|known| node.0 <= known.last && !known.node_ids.contains(&node.0))
    }

    /// Replaces the members of the cluster, because the known ones are lost.
    ///
    /// Does nothing while this node has a lease, because the known members then still lead to the
    /// cluster. Otherwise a removed node could send this node to a false cluster.
    pub fn meet(&self, members: Vec<Member>) {
        if self.class_context(AgentClass::Strict).guard.current().is_some() {
            return;
        }
        let differs =
            |known: &mut Vec<Member>| std::mem::replace(known, members.clone()) != members;
        self.members.send_if_modified(differs);
    }

    /// Returns this node's role, according to the leader's last message; unspecified before the
    /// first one.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.subscribe()
    }

    /// Returns whether the cluster refuses the certificates of operators, according to the leader's
    /// last message.
    pub fn certificates_ended(&self) -> watch::Receiver<bool> {
        self.certificates_ended.subscribe()
    }

    /// Returns the properties of the node that do not change.
    pub(crate) fn node(&self) -> &NodeContext {
        &self.shared.context
    }

    /// Returns the state that the tasks of all agents share.
    pub(crate) fn node_state(&self) -> Arc<NodeState> {
        self.shared.clone()
    }

    /// Returns the assignment of an agent; none if the agent is not assigned to this node.
    pub(crate) fn assigned(&self, id: &AgentId) -> Option<Arc<Assignment>> {
        self.state.lock().expect("no holder panics").assignments.agents.get(id).cloned()
    }

    /// Begins a call that needs an agent awake; none if the agent has no task.
    pub(crate) fn visit(&self, id: &AgentId) -> Option<crate::node::rest::Visit> {
        self.shared.rests.of(id).map(|rest| rest.visit())
    }

    /// Lets an agent that waits for its start go first.
    pub(crate) fn prefer_start(&self, assignment: &Assignment) {
        self.shared.start_queue.note_work(assignment.uid, 0);
    }

    /// Notes that an agent is in use, so that the agent starts early after the loss of this node.
    pub fn note_use(&self, id: &AgentId) {
        if let Some(seen) = self.observed().of(id) {
            self.homes().last_uses.note(seen.uid, fleet_runtime::clock::now().0);
        }
    }

    /// Returns the observations of all agents.
    pub fn observed(&self) -> &Observed {
        &self.shared.observed
    }

    /// Returns for each runtime its average recent start time and how many of its agents can start
    /// at the same time.
    pub(crate) fn paces(&self) -> Vec<(String, Duration, u32)> {
        self.shared.start_queue.paces()
    }

    /// Returns the quarantined ports that no socket uses.
    pub(crate) fn unused_ports(&self) -> watch::Receiver<Vec<PortBlock>> {
        self.port_watcher.unused()
    }

    /// Returns the log of an agent.
    pub fn log(&self, id: &AgentId) -> LogFile {
        self.shared.log(id)
    }

    /// Returns the state of the node's disks.
    pub fn disk(&self) -> &DiskProbe {
        &self.disk
    }

    /// Begins a new epoch. No agent of an earlier epoch may run; see [`Host::fenced`].
    pub fn begin_epoch(&self, epoch: Epoch) {
        self.state.lock().expect("no holder panics").epoch = epoch;
    }

    /// Rejects a caller with an old term, or one that means another node or epoch.
    ///
    /// # Errors
    /// If the caller is rejected.
    pub fn check(&self, term: u64, node: NodeId, epoch: Epoch) -> Result<(), AssignError> {
        let state = self.state.lock().expect("no holder panics");
        self.admit(&state, term, node, epoch)
    }

    /// Does [`Host::check`] for a call of the leader, without blocking the caller's thread.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the caller is rejected.
    pub async fn check_leader(&self, addressee: Option<host::Addressee>) -> Result<(), Status> {
        let host::Addressee { term, node_id, epoch } = addressee.unwrap_or_default();
        let host = self.clone();
        // The host holds its lock while it writes to the disk.
        let checked =
            tokio::task::spawn_blocking(move || host.check(term, NodeId(node_id), Epoch(epoch)));
        let checked = checked.await.map_err(|error| Status::unavailable(error.to_string()))?;
        checked.map_err(|error| Status::failed_precondition(error.to_string()))
    }

    /// Checks that a message is meant for this node in its current epoch and comes from the latest
    /// leader.
    fn admit(
        &self,
        state: &State,
        term: u64,
        node: NodeId,
        epoch: Epoch,
    ) -> Result<(), AssignError> {
        let here = Addressee {
            term: state.assignments.term,
            node: self.shared.context.node,
            epoch: state.epoch,
        };
        here.check(&Addressee { term, node, epoch })
    }

    /// Applies a leader's message: writes it to disk and passes the assignments to the agents'
    /// tasks.
    ///
    /// # Errors
    /// If the message is outdated or invalid, or cannot be written to disk. Nothing of it takes
    /// effect then. After [`AssignError::Busy`], only the named agent is behind.
    pub fn assign(&self, mut request: AssignRequest) -> Result<(), AssignError> {
        // Hold the lock until the end, so that neither the end of the epoch nor a later leader can
        // interfere.
        let mut state = self.state.lock().expect("no holder panics");
        self.admit(&state, request.term, NodeId(request.node_id), Epoch(request.epoch))?;
        if is_late(&state.assignments, &request) {
            return Err(AssignError::Late);
        }
        self.note_cluster(&request);
        self.port_watcher.update(&request);
        let secrets = take_secrets(&mut request);
        let needs = std::mem::take(&mut request.needs);
        self.shared.file_sets.store(&request.file_sets)?;
        // The filter comes first, because a recorded agent may start.
        if let Ok(separation) = &self.shared.separation {
            let Assignments { agents, leaving, .. } = &state.assignments;
            separation.retain(|id| agents.contains_key(id) || leaving.contains_key(id));
            for assignment in &request.put {
                separation.set(self.node(), assignment).map_err(AssignError::PortFilter)?;
            }
        }
        state.record(&request, &self.disk)?;
        self.proxy.follow(&state.assignments);
        self.sockets.review();
        if request.complete || !request.file_sets.is_empty() {
            let sets = state.assignments.agents.values().flat_map(|it| &it.file_sets);
            self.shared.file_sets.keep_only(&sets.map(String::as_str).collect());
        }
        // The files must be there before the tasks start the agents.
        secrets.iter().for_each(|(uid, values)| self.shared.secrets.store(*uid, values));
        self.remove_leaving(&mut state);
        let current = |changed: &Assignment| {
            let id: AgentId = parse_agent(&changed.fleet, &changed.agent).ok()?;
            state.assignments.agents.get(&id).cloned()
        };
        let mut pending: Vec<Arc<Assignment>> = request.put.iter().filter_map(current).collect();
        pending.extend(state.without_task());
        needs.iter().for_each(|need| self.homes().last_uses.note(need.uid, need.used_at_ms));
        let batch = self.shared.start_queue.batch();
        // An agent that is behind does not keep the others from their assignments.
        let mut first_error: Option<AssignError> = None;
        for assignment in pending {
            if let Err(error) = self.pass_on(&mut state, assignment) {
                first_error.get_or_insert(error);
            }
        }
        for (uid, waited_ms) in needs.iter().filter_map(|it| Some((it.uid, it.waited_ms?))) {
            self.shared.start_queue.note_work(uid, waited_ms);
        }
        drop(batch);
        let resting = request.put.iter().filter(|it| !it.run || state.is_shutting_down);
        resting.for_each(|assignment| self.bring_home(assignment));
        for tasks in &mut state.tasks {
            while tasks.try_join_next().is_some() {}
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Publishes the cluster's members and nodes and this node's role, if the message contains
    /// them.
    fn note_cluster(&self, request: &AssignRequest) {
        if !request.members.is_empty() {
            self.members.send_if_modified(|members| {
                let changed = *members != request.members;
                members.clone_from(&request.members);
                changed
            });
        }
        if let Some(ended) = request.certificates_ended {
            self.certificates_ended
                .send_if_modified(|known| std::mem::replace(known, ended) != ended);
        }
        if request.nodes.is_some() {
            self.nodes.send_replace(request.nodes.clone());
        }
        if request.role() != Role::Unspecified {
            self.role.send_replace(request.role());
        }
    }

    /// Orders the tasks of removed agents to stop, and forgets those whose agents are gone.
    fn remove_leaving(&self, state: &mut State) {
        let State { assignments, agents, .. } = state;
        // Keep a task until it has reported that its agent is gone. If the agent returns before
        // that, the same task continues, and never a second one.
        for id in assignments.leaving.keys() {
            let Some(running) = agents.get_mut(id) else { continue };
            if !running.removed {
                running.removed = running.orders.try_send(Order::Remove).is_ok();
            } else if self.shared.observed.forget_gone(id) {
                agents.remove(id);
            }
        }
    }

    /// Passes an assignment to the agent's task, which this creates if there is none.
    fn pass_on(&self, state: &mut State, assignment: Arc<Assignment>) -> Result<(), AssignError> {
        let assignment = state.in_force(&assignment);
        let id = parse_agent(&assignment.fleet, &assignment.agent)?;
        // An assignment for an earlier agent with the same name does not concern the current one.
        if state.agents.get(&id).is_some_and(|running| running.identity > identity(&assignment)) {
            return Ok(());
        }
        if let Some(running) = state.agents.get(&id)
            && running.class != class_of(&assignment)
            && running.removed
            && self.shared.observed.forget_gone(&id)
        {
            state.agents.remove(&id);
        }
        if let Some(running) = state.agents.get_mut(&id) {
            if running.class != class_of(&assignment) {
                // The task belongs to an earlier agent with the same name. It is bound to the guard
                // of another class and cannot start this agent.
                running.removed = running.removed || running.orders.try_send(Order::Remove).is_ok();
                return Err(AssignError::Busy(id));
            }
            let wanted = (identity(&assignment), assignment.revision, false);
            if (running.identity, running.revision, running.removed) == wanted
                && assignment.revision > 0
                && running.unrevised == unrevised(&assignment)
                && !running.orders.is_closed()
            {
                return Ok(());
            }
            let order = Order::Assign(assignment.clone());
            match running.orders.try_send(order) {
                Ok(()) => {
                    (running.identity, running.revision, running.removed) = wanted;
                    running.unrevised = unrevised(&assignment);
                    return Ok(());
                }
                // Do not create a second task, because it could start the agent while the first one
                // still stops it.
                Err(error) if error.is_full() => return Err(AssignError::Busy(id)),
                Err(_) => {}
            }
        }
        self.start_task(state, id, assignment, None);
        Ok(())
    }

    /// Creates the task of an agent, which takes over the `adopted` process if there is one.
    fn start_task(
        &self,
        state: &mut State,
        id: AgentId,
        assignment: Arc<Assignment>,
        adopted: Option<(StartKey, Child)>,
    ) {
        note_agent_uid(assignment.uid);
        let (identity, class) = (identity(&assignment), class_of(&assignment));
        let revision = assignment.revision;
        let unrevised: Unrevised = unrevised(&assignment);
        let (group, log) = (self.agent_group(class, &id), self.log(&id));
        let (orders, queue) = mpsc::channel(ORDERS_WAITING_MAX);
        let (shared, context) = (self.shared.clone(), self.class_context(class).clone());
        let mut task =
            Task::new(id.clone(), shared, context, group.clone(), log, assignment, adopted);
        task.join_queue_early();
        state.tasks[class as usize].spawn(Box::new(task).run(queue));
        let task =
            AgentTask { class, group, identity, revision, unrevised, removed: false, orders };
        state.agents.insert(id, task);
    }
}
