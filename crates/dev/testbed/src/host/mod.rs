//! A host whose agents are scripts, and not processes.
//!
//! The code of the real host checks terms, epochs and late messages, keeps the assignments, and
//! decides which messages and public paths are valid.
//!
//! `lease.rs` registers the node, `agent.rs` starts and stops agents, and `homes.rs` keeps the
//! labels of HOMEs. `service.rs` and `attempts.rs` answer the leader, and `access.rs` the daemon.
//! `machine.rs` gives the signs of a sick machine. `guests.rs` writes to agents, and notes what is
//! lost. `adoption.rs` lets agents outlive their daemon.

mod access;
mod adoption;
mod agent;
mod attempts;
mod guests;
mod homes;
mod lease;
mod machine;
mod resting;
mod service;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, Weak},
};

use fleet_control::data_dir::NodeFile;
use fleet_definition::Runtimes;
use fleet_host::{
    AssignError, Observed,
    rules::{Addressee, Assignments, Demands, is_late, refusal_for_leader},
    task_files::TaskFiles,
};
use fleet_proto::{
    home_reports::LastReport,
    host::{
        AssignRequest, Assignment, Nodes, agent_host_service_server::AgentHostServiceServer,
        attempt_service_server::AttemptServiceServer, machine_service_server::MachineServiceServer,
        task_file_service_server::TaskFileServiceServer,
    },
    v1::{Member, PortBlock},
};
use fleet_server::HostServices;
use fleet_types::{AgentId, ConfirmedRevision, Epoch, NodeId, limits};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Status, service::RoutesBuilder};

pub(crate) use self::guests::Record;
pub use self::machine::Sickness;
use self::{agent::Process, attempts::Attempt, homes::Homes};
use crate::{http::Client, network::Switch, script::Scripts};

/// Everything that the hosts of a cluster share.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) scripts: Scripts,
    pub(crate) switch: Arc<Switch>,
    /// True if guests write to all agents, and if nodes demand a permission to read a HOME.
    has_guests: bool,
    records: Mutex<BTreeMap<AgentId, Record>>,
    homes: Mutex<Homes>,
    /// The acknowledgements of each daemon, with the time of its start.
    daemons: Mutex<BTreeMap<NodeId, (Weak<Demands>, u64)>>,
    /// The nodes whose hosts neither call nor answer.
    silent: watch::Sender<BTreeSet<NodeId>>,
    sickness: watch::Sender<BTreeMap<NodeId, Sickness>>,
    /// The latest process of each agent on any node.
    latest: Mutex<BTreeMap<AgentId, Process>>,
    /// The state of each node's latest host, which only a loss of power ends.
    states: Mutex<BTreeMap<NodeId, Arc<Mutex<State>>>>,
}

#[derive(Default)]
struct State {
    /// The epoch in force; 0 if there is none.
    epoch: u64,
    /// Cancelled when the lease of the epoch ends.
    lease: CancellationToken,
    /// Time at which the lease ends, by `clock::raw_ms`.
    deadline_ms: u64,
    assignments: Assignments,
    /// The latest order for each agent of this epoch.
    orders: BTreeMap<AgentId, watch::Sender<Arc<Assignment>>>,
    /// The agents that are ready.
    ready: BTreeMap<AgentId, Process>,
    attempts: BTreeMap<AgentId, Attempt>,
    /// The HOMEs with which agents could not start.
    missing: BTreeMap<AgentId, fleet_proto::host::MissingHome>,
    /// The latest process id. Each epoch uses the same ids again, as after a reboot.
    last_pid: u32,
    nodes: Option<Nodes>,
    are_certificates_ended: bool,
}

/// The host of one node. Clones share the same state.
#[derive(Clone)]
pub(crate) struct ScriptedHost {
    pub(crate) me: Arc<NodeFile>,
    /// Calls the node's listener for agents.
    pub(crate) listener: Client,
    /// The real store for the files of tasks.
    pub(crate) files: TaskFiles,
    world: Arc<World>,
    runtimes: Arc<Runtimes>,
    members: watch::Sender<Vec<Member>>,
    /// The quarantined ports, which are all unused because scripts bind no ports.
    quarantined: watch::Sender<Vec<PortBlock>>,
    observed: Arc<Observed>,
    /// The real table of the acknowledgements that wait for copies.
    demands: Arc<Demands>,
    last_report: Arc<Mutex<LastReport>>,
    /// Cancelled when the machine shuts down.
    closing: CancellationToken,
    /// True from the first grant of an epoch on.
    leased: watch::Sender<bool>,
    confirmed: watch::Sender<ConfirmedRevision>,
    state: Arc<Mutex<State>>,
}

impl ScriptedHost {
    pub(crate) fn new(me: NodeFile, listener: Client, world: Arc<World>, data: &Path) -> Self {
        Self {
            files: TaskFiles::open(data, &data.join("homes")),
            members: watch::Sender::new(me.members.clone()),
            demands: world.demands_of(me.node),
            closing: CancellationToken::new(),
            leased: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            me: Arc::new(me),
            listener,
            world,
            runtimes: Arc::new(Runtimes::load(&[], &BTreeMap::new()).expect("built-in runtimes")),
            quarantined: watch::Sender::default(),
            observed: Arc::default(),
            last_report: Arc::default(),
            state: Arc::default(),
        }
    }

    /// Returns the services that the daemon serves for this host.
    pub(crate) fn services(&self) -> HostServices {
        let mut peer: RoutesBuilder = RoutesBuilder::default();
        peer.add_service(
            AgentHostServiceServer::new(self.clone())
                .max_decoding_message_size(limits::ASSIGNMENT_BYTES_MAX),
        );
        peer.add_service(MachineServiceServer::new(self.clone()));
        let mut api: RoutesBuilder = RoutesBuilder::default();
        api.add_service(TaskFileServiceServer::new(self.files.clone()));
        api.add_service(AttemptServiceServer::new(self.clone()));
        HostServices {
            host: Arc::new(self.clone()),
            membership: Arc::new(self.clone()),
            confirmed: self.confirmed.subscribe(),
            peer,
            api,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    pub(crate) fn assigned(&self, id: &AgentId) -> Option<Arc<Assignment>> {
        self.state().assignments.agents.get(id).cloned()
    }

    pub(crate) fn set_silent(&self, is_silent: bool) {
        let node: NodeId = self.me.node;
        self.world
            .silent
            .send_if_modified(|all| if is_silent { all.insert(node) } else { all.remove(&node) });
    }

    /// Waits while the host is silent, as a packet waits for a cut network.
    async fn connected(&self) {
        // The wait fails only when the sender is gone, and the world holds the sender.
        let _ = self.world.silent.subscribe().wait_for(|all| !all.contains(&self.me.node)).await;
    }

    /// Refuses an old leader, and a call for another node or epoch.
    async fn admit(&self, term: u64, node: u64, epoch: u64) -> Result<(), Status> {
        self.connected().await;
        self.check_callable()?;
        let state: MutexGuard<'_, State> = self.state();
        Addressee { term: state.assignments.term, node: self.me.node, epoch: Epoch(state.epoch) }
            .check(&Addressee { term, node: NodeId(node), epoch: Epoch(epoch) })
            .map_err(|error| refusal_for_leader(&error))
    }

    fn note_quarantined(&self, request: &AssignRequest) {
        self.quarantined.send_if_modified(|known| {
            let mut blocks: Vec<PortBlock> =
                request.quarantined.as_ref().map_or(&*known, |all| &all.blocks).clone();
            blocks.extend(&request.kept);
            blocks.retain(|block| !request.freed.contains(&block.base));
            std::mem::replace(known, blocks) != *known
        });
    }

    /// Applies an admitted message of the leader.
    fn follow(&self, request: AssignRequest) -> Result<(), AssignError> {
        let state: &mut State = &mut self.state();
        if is_late(&state.assignments, &request) {
            return Err(AssignError::Late);
        }
        for id in state.assignments.leaving.keys() {
            if self.observed.forget_gone(id) {
                state.orders.remove(id);
            }
        }
        let change: AssignRequest =
            state.assignments.changes_by(&request, |id| state.orders.contains_key(id))?;
        state.assignments.apply(change)?;
        self.note_quarantined(&request);
        if !request.members.is_empty() {
            self.members.send_replace(request.members);
        }
        state.nodes = request.nodes.or(state.nodes.take());
        state.are_certificates_ended =
            request.certificates_ended.unwrap_or(state.are_certificates_ended);
        for (id, order) in state.assignments.agents.iter().chain(&state.assignments.leaving) {
            let orders = state
                .orders
                .entry(id.clone())
                .or_insert_with(|| self.supervise(id, order, &state.lease, None));
            orders.send_if_modified(|known| {
                // An order for an earlier generation does not concern the present agent.
                let is_current: bool =
                    (order.uid, order.generation) >= (known.uid, known.generation);
                is_current && std::mem::replace(known, order.clone()) != *order
            });
        }
        Ok(())
    }
}
