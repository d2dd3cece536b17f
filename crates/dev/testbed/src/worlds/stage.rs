//! Plays the events of a plot, and tells the story.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::{Identity, connect_any_member};
use fleet_control::data_dir::NodeFile;
use fleet_proto::v1::{
    self, agent_service_client::AgentServiceClient, change_service_client::ChangeServiceClient,
    cluster_service_client::ClusterServiceClient, node_service_client::NodeServiceClient,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Response, Status, transport::Channel};

use super::plot::{AGENTS, Event, FLEETS, LATE_AGENT, Plot, Port, VOTERS, agents_with};
use crate::{agent_name, agent_request, host::World, script::Defect};

const SECOND: Duration = Duration::from_secs(1);

/// A world begins one minute after a full hour. This step makes that 30 s before the next one.
const BEFORE_HOUR: Duration = Duration::from_secs(58 * 60 + 30);

/// Most moves of one agent in a story.
const TOLD_MOVES_MAX: usize = 10;

/// The facts that follow from the events so far.
#[derive(Default)]
pub(super) struct Notes {
    lines: Vec<(u64, String)>,
    pub(super) agents: BTreeSet<AgentId>,
    pub(super) drained: BTreeSet<NodeId>,
    /// Machines that are to shut down.
    pub(super) closing: BTreeSet<NodeId>,
    /// Machines that have power, and no daemon.
    pub(super) daemonless: BTreeSet<NodeId>,
    /// The events that have begun.
    pub(super) events: Vec<Event>,
    /// Machines whose tasks are to end.
    pub(super) switched_off: Vec<NodeId>,
    /// Time at which each machine was last switched off.
    pub(super) off_ms: BTreeMap<NodeId, u64>,
    /// Time by which the calendar of each machine is ahead.
    pub(super) calendars_ahead: BTreeMap<NodeId, Duration>,
    /// The folder with the data directories of the machines.
    pub(super) folder: std::path::PathBuf,
}

/// One world.
pub(super) struct Stage {
    pub(super) world: Arc<World>,
    pub(super) nodes: Vec<NodeFile>,
    operator: Identity,
    notes: Mutex<Notes>,
}

pub(super) fn address(node: &NodeFile, port: Port) -> &str {
    match port {
        Port::Api => &node.address.api,
        Port::Peer => &node.address.peer,
        Port::Lease => &node.address.lease,
    }
}

impl Stage {
    pub(super) fn new(nodes: Vec<NodeFile>, operator: Identity) -> Self {
        Self { world: Arc::new(World::with_guests()), nodes, operator, notes: Mutex::default() }
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().expect("no holder panics")
    }

    pub(super) fn node(&self, id: NodeId) -> &NodeFile {
        self.nodes.iter().find(|it| it.node == id).expect("a node")
    }

    pub(super) fn tell(&self, line: String) {
        self.notes().lines.push((clock::raw_ms(), line));
    }

    /// Returns the events and the moves of agents, one line for each second in which any happened.
    pub(super) fn story(&self) -> String {
        let mut lines = self.notes().lines.clone();
        for (id, record) in self.world.records().iter() {
            for it in record.arrivals.iter().take(TOLD_MOVES_MAX) {
                let loss = if it.lost > 0 {
                    format!(" without {} writes", it.lost)
                } else {
                    String::new()
                };
                lines.push((it.at_ms, format!("{id} on {}{loss}", self.node(it.node).name)));
            }
        }
        lines.sort_by_key(|(at_ms, _)| *at_ms);
        let mut seconds: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (at_ms, line) in &lines {
            seconds.entry((at_ms - lines[0].0) / 1_000).or_default().push(line);
        }
        let lines: Vec<String> = seconds
            .iter()
            .map(|(second, all)| format!("{second:>5} s  {}\n", all.join("; ")))
            .collect();
        lines.concat()
    }

    /// Makes a call of the operator at one voter after the other.
    async fn call<T, F>(&self, call: impl Fn(Channel) -> F) -> Option<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        for voter in &self.nodes[..VOTERS] {
            let channel =
                connect_any_member(&self.operator, &voter.address.api).expect("an address");
            if let Ok(Ok(answer)) = timeout(SECOND * 5, call(channel)).await {
                return Some(answer.into_inner());
            }
        }
        None
    }

    pub(super) async fn status(&self) -> Option<v1::ClusterStatus> {
        let request = v1::GetClusterStatusRequest { all_hints: true };
        self.call(|channel| async move {
            ClusterServiceClient::new(channel).get_cluster_status(request).await
        })
        .await?
        .status
    }

    async fn create(&self, agent: &str) {
        let create = |channel| async move {
            AgentServiceClient::new(channel).create_agent(agent_request(agent, |_| {})).await
        };
        if self.call(create).await.is_some() {
            self.notes().agents.extend(agents_with(agent));
        }
    }

    async fn change(&self, agent: &str) {
        let mut request = v1::UpdateAgentRequest::default();
        request.update_mask.get_or_insert_default().paths.push("spec.environment".into());
        let changed = request.agent.get_or_insert_default();
        changed.name = agent_name(agent);
        changed
            .spec
            .get_or_insert_default()
            .environment
            .insert("CHANGED".into(), clock::raw_ms().to_string());
        let request = &request;
        let update = |channel| async move {
            ChangeServiceClient::new(channel).update_agent(request.clone()).await
        };
        if self.call(update).await.is_none() {
            self.tell("the change fails".into());
        }
    }

    async fn drain(&self, node: NodeId) {
        // A call that fails may still take effect, so the judge counts on the node no longer.
        self.notes().drained.insert(node);
        let request = &v1::DrainNodeRequest { name: format!("nodes/{node}"), ..Default::default() };
        self.call(|channel| async move {
            NodeServiceClient::new(channel).drain_node(request.clone()).await
        })
        .await;
    }

    pub(super) fn switch_off(&self, node: NodeId, is_planned: bool) {
        self.world.switch_off(node, is_planned);
        let mut notes = self.notes();
        notes.closing.remove(&node);
        notes.switched_off.push(node);
        notes.off_ms.insert(node, clock::raw_ms());
    }

    async fn switch_on_after(&self, node: NodeId, seconds: u64) {
        sleep(Duration::from_secs(seconds)).await;
        self.tell(format!("{} boots", self.node(node).name));
        self.world.switch.set_power(node, true);
    }

    fn break_agents(&self, prefix: &str, node: NodeId, defect: Defect) {
        for id in agents_with(prefix) {
            self.world.scripts.with(&id, |script| *script.defects.entry(node).or_insert(defect));
        }
    }

    /// Blocks the ways from one node to some ports of another, for good or for a while.
    async fn block(&self, links: &[(usize, usize)], ports: &[Port], heals_after_s: Option<u64>) {
        let ways = || {
            links.iter().flat_map(|(from, to)| {
                let way = |port: &Port| {
                    (self.nodes[*from - 1].node, address(&self.nodes[*to - 1], *port))
                };
                ports.iter().map(way)
            })
        };
        ways().for_each(|(from, to)| self.world.switch.block(from, to));
        let Some(seconds) = heals_after_s else { return };
        sleep(Duration::from_secs(seconds)).await;
        self.tell(format!("{ports:?} of {links:?} heal"));
        ways().for_each(|(from, to)| self.world.switch.unblock(from, to));
    }

    pub(super) async fn restart_daemon(&self, node: NodeId, down: Duration) {
        tokio::spawn(self.world.lose_daemon(node));
        {
            let mut notes = self.notes();
            notes.daemonless.insert(node);
            notes.switched_off.push(node);
            notes.off_ms.insert(node, clock::raw_ms());
        }
        sleep(down).await;
        self.notes().daemonless.remove(&node);
    }

    /// Returns whether a machine has a daemon that is not about to end.
    fn has_daemon(&self, node: NodeId) -> bool {
        let notes = self.notes();
        !notes.daemonless.contains(&node) && !notes.closing.contains(&node)
    }

    async fn act(self: Arc<Self>, event: Event) {
        let id = |number: usize| self.nodes[number - 1].node;
        let switch = &self.world.switch;
        self.tell(format!("{event:?}"));
        self.notes().events.push(event);
        match event {
            Event::LinkBreaks { from, to, ports, both_ways, heals_after_s } => {
                let links = [(from, to), (to, from)];
                self.block(&links[..=usize::from(both_ways)], ports, heals_after_s).await;
            }
            Event::PortsClose { node, ports, heals_after_s } => {
                let others = (1..=self.nodes.len()).filter(|other| *other != node);
                let links: Vec<(usize, usize)> = others.map(|other| (other, node)).collect();
                self.block(&links, ports, heals_after_s).await;
            }
            Event::DaemonRestarts { node, down_s } => {
                if switch.is_on(id(node)) && self.has_daemon(id(node)) {
                    self.restart_daemon(id(node), Duration::from_secs(down_s)).await;
                }
            }
            Event::AgentsFail { prefix, node, defect } => {
                self.break_agents(prefix, id(node), defect)
            }
            Event::ServiceFails => self
                .nodes
                .iter()
                .for_each(|it| self.break_agents(FLEETS[0], it.node, Defect::Channel)),
            Event::CopiesSlowDown { node, round_s } => {
                self.world.homes().round_ms.insert(id(node), round_s * 1_000);
            }
            Event::CopiesRot { node } => {
                for (key, files) in &mut self.world.homes().files {
                    files.is_damaged |= key.0 == id(node) && files.copied_ms.is_some();
                }
            }
            Event::PowerCut { node, .. } | Event::Reboot { node, .. }
                if !switch.is_on(id(node)) => {}
            Event::PowerCut { node, back_after_s } => {
                self.switch_off(id(node), false);
                if let Some(seconds) = back_after_s {
                    self.switch_on_after(id(node), seconds).await;
                }
            }
            Event::Reboot { node, off_s } => {
                self.notes().closing.insert(id(node));
                while switch.is_on(id(node)) {
                    sleep(SECOND).await;
                }
                self.switch_on_after(id(node), off_s).await;
            }
            Event::Drain { node } => self.drain(id(node)).await,
            Event::Change { agent } => self.change(agent).await,
            Event::Create => self.create(LATE_AGENT).await,
        }
    }

    /// Creates the agents, and returns when the last event has ended.
    pub(super) async fn play(self: &Arc<Self>, plot: Plot) {
        if plot.passes_hour {
            let ahead = self.nodes.iter().map(|it| (it.node, BEFORE_HOUR));
            self.notes().calendars_ahead.extend(ahead);
        }
        sleep(SECOND * 5).await;
        if plot.has_witness {
            self.clone().act(Event::Drain { node: VOTERS }).await;
        }
        for agent in AGENTS {
            self.create(agent).await;
        }
        assert_eq!(self.notes().agents.len(), AGENTS.len(), "a sound cluster creates agents");
        sleep(SECOND * 15).await;
        let mut acts = JoinSet::new();
        for (pause_s, event) in plot.events {
            sleep(Duration::from_secs(pause_s)).await;
            acts.spawn(self.clone().act(event));
        }
        acts.join_all().await;
    }
}
