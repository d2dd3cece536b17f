//! Reads the state of a cluster over a connection that stays open.
//!
//! A wait that started the command line for each poll would take the processor from the daemons.

use std::{
    fs::{self, File},
    path::PathBuf,
    sync::{Mutex, mpsc},
    time::Duration,
};

use fleet_client::{Client, Context, Identity, Link};
use fleet_proto::{
    json::to_json,
    v1::{
        Agent, ClusterStatus, GetAgentRequest, GetClusterStatusRequest, ListAgentsRequest,
        ListNodesRequest, Node, agent_service_client::AgentServiceClient,
        cluster_service_client::ClusterServiceClient, node::State,
        node_service_client::NodeServiceClient,
    },
};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use tokio::runtime::{Builder, Handle, Runtime};
use tonic::{Code, Response, Status};

use crate::{Cluster, host_of, number_of, until};

/// Time after which the observer asks the next node.
const ATTEMPT: Duration = Duration::from_secs(2);

/// A client of the API that follows the operator's context file.
pub struct Observer {
    /// The runtime whose thread is in the operator's network. Only `drop` takes the runtime.
    runtime: Option<Runtime>,
    context: PathBuf,
    /// The open client, with the content of the context file from which the client was made.
    open: Mutex<Option<(Vec<u8>, Client)>>,
}

impl Observer {
    pub(crate) fn new(netns: &str, context: PathBuf) -> Self {
        let netns: File = File::open(format!("/run/netns/{netns}")).unwrap();
        let runtime: Runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .on_thread_start(move || setns(&netns, CloneFlags::CLONE_NEWNET).unwrap())
            .enable_all()
            .build()
            .unwrap();
        Self { runtime: Some(runtime), context, open: Mutex::default() }
    }

    /// Closes the connections, because a connection over a cut cable would wait for its timeout.
    pub(crate) fn disconnect(&self) {
        *self.open.lock().unwrap() = None;
    }

    fn handle(&self) -> &Handle {
        self.runtime.as_ref().unwrap().handle()
    }

    fn client(&self) -> Result<Client, Status> {
        // The file is absent while a restore replaces it.
        let content: Vec<u8> =
            fs::read(&self.context).map_err(|it| Status::unavailable(it.to_string()))?;
        if let Some((known, client)) = &*self.open.lock().unwrap()
            && *known == content
        {
            return Ok(client.clone());
        }
        let _entered = self.handle().enter();
        let context: Context = Context::load(&self.context).unwrap();
        let identity: Identity = context.identity(&self.context).unwrap();
        let client: Client = Client::new(&context, &identity, Duration::ZERO).unwrap();
        *self.open.lock().unwrap() = Some((content, client.clone()));
        Ok(client)
    }

    /// Asks each known node once, until a node answers.
    pub fn call<T, F>(&self, call: impl FnMut(Link) -> F + Send + 'static) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.call_within(ATTEMPT, call)
    }

    /// Like [`Observer::call`], for a call that gives each node the time `attempt`.
    pub fn call_within<T, F>(
        &self,
        attempt: Duration,
        call: impl FnMut(Link) -> F + Send + 'static,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let client: Client = self.client()?.with_attempt(attempt);
        let (sender, answer) = mpsc::channel::<Result<T, Status>>();
        self.handle().spawn(async move { drop(sender.send(client.call(call).await)) });
        answer.recv().unwrap()
    }

    fn status(&self) -> Option<ClusterStatus> {
        let get = |link: Link| async {
            ClusterServiceClient::new(link)
                .get_cluster_status(GetClusterStatusRequest { all_hints: true })
                .await
        };
        self.call(get).ok()?.status
    }

    fn agent(&self, name: &str) -> Result<Value, Status> {
        let name: String = format!("fleets/{}", name.replace('/', "/agents/"));
        let get = move |link: Link| {
            let request: GetAgentRequest = GetAgentRequest { name: name.clone() };
            async move { AgentServiceClient::new(link).get_agent(request).await }
        };
        Ok(to_json("fleet.v1.Agent", &self.call(get)?.agent.unwrap()))
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        // A plain drop would panic if the cluster ends inside another runtime.
        self.runtime.take().unwrap().shutdown_background();
    }
}

impl Cluster {
    /// Returns all nodes, or `None` if no node answers now.
    pub fn nodes(&self) -> Option<Vec<Node>> {
        let list = |link: Link| async {
            NodeServiceClient::new(link).list_nodes(ListNodesRequest::default()).await
        };
        Some(self.observer.call(list).ok()?.nodes)
    }

    /// Returns the status of the cluster, or `None` if no node answers now.
    pub fn status(&self) -> Option<ClusterStatus> {
        self.observer.status()
    }

    /// Returns a client for another thread, with connections of its own.
    pub fn new_observer(&self) -> Observer {
        Observer::new(&format!("{}s", self.prefix), self.context())
    }

    /// Returns [`Cluster::status`] for another thread, with a connection of its own.
    pub fn status_reader(&self) -> impl Fn() -> Option<ClusterStatus> + Send + use<> {
        let observer: Observer = self.new_observer();
        move || observer.status()
    }

    /// Returns the agents of all fleets as JSON, or `None` if no node answers now.
    pub fn agents(&self) -> Option<Vec<Value>> {
        let list = |link: Link| async {
            let parent: String = "fleets/-".into();
            let request = ListAgentsRequest { parent, page_size: 1_000, ..Default::default() };
            AgentServiceClient::new(link).list_agents(request).await
        };
        let agents: Vec<Agent> = self.observer.call(list).ok()?.agents;
        Some(agents.iter().map(|agent| to_json("fleet.v1.Agent", agent)).collect())
    }

    /// Returns an agent as JSON, and fails if the agent does not exist.
    pub fn agent(&self, name: &str) -> Value {
        until(10, &format!("an answer about {name}"), || match self.observer.agent(name) {
            Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => {
                panic!("{name}: {status}")
            }
            answer => answer.ok(),
        })
    }

    /// Waits until `count` nodes are active. Also waits until all of them vote, or three of them if
    /// there are more.
    pub fn wait_active(&self, count: u32) {
        until(60, &format!("{count} active nodes"), || {
            let nodes: Vec<Node> = self.nodes()?;
            let active: usize = nodes.iter().filter(|node| node.state() == State::Active).count();
            let votes: usize = nodes.iter().filter(|node| node.votes).count();
            (active >= count as usize && votes >= count.min(3) as usize).then_some(())
        });
        if count > 1 {
            // The command line writes the addresses of all nodes into the context file.
            self.cli(&["node", "list"]);
        }
    }

    /// Waits until an agent is ready at a generation. Returns the number of its host.
    pub fn wait_ready(&self, name: &str, generation: u64, seconds: u64) -> u32 {
        let generation: String = generation.to_string();
        until(seconds, &format!("{name} ready at generation {generation}"), || {
            let agent: Value = self.observer.agent(name).ok()?;
            (agent["state"] == "STATE_READY" && agent["generation"] == generation)
                .then(|| host_of(&agent))
        })
    }

    /// Waits until an agent is ready, at any generation. Returns the number of its host.
    pub fn wait_ready_anywhere(&self, name: &str, seconds: u64) -> u32 {
        until(seconds, &format!("{name} ready"), || {
            let agent: Value = self.agent(name);
            (agent["state"] == "STATE_READY").then(|| host_of(&agent))
        })
    }

    /// Returns the number of the host that leads.
    pub fn leader(&self) -> u32 {
        // A busy machine may hold an election at any time.
        until(30, "a leader", || {
            let status: ClusterStatus = self.status()?;
            let leader: &Node = status.nodes.iter().find(|node| node.name == status.leader)?;
            Some(number_of(&leader.display_name))
        })
    }
}
