//! A three-node fleet-cluster on loopback.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use cluster_tests::{Keeper, cgroup_root};
use fleet_client::{Context, Identity, connect_any_member};
use fleet_proto::{
    convert::api::HOMES,
    v1::{
        Agent, AgentSpec, ClusterStatus, CreateAgentRequest, CreateFleetRequest,
        GetClusterStatusRequest, ListNodesRequest, StopAgentRequest, agent::DesiredState,
        agent_service_client::AgentServiceClient, cluster_service_client::ClusterServiceClient,
        fleet_service_client::FleetServiceClient, node_service_client::NodeServiceClient,
    },
};
use fleet_types::limits::MESSAGE_BYTES_MAX;
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::{load::Write, scale::Scale};

const NODES: u16 = 3;
/// Number of connections that all clients share. The etcd cluster gets the same number.
const CONNECTIONS: usize = 8;
/// Longest wait for one status, whose cost grows with the number of agents.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Cluster {
    binary: PathBuf,
    daemons: Vec<Option<Daemon>>,
    guards: Vec<Keeper>,
    identity: Identity,
    /// Comes last, so that the processes end before their files are removed.
    dir: TempDir,
}

/// A daemon that is killed when this value is dropped, also after a failed start of its cluster.
struct Daemon(Child);

fn port(node: u16) -> u16 {
    7_500 + node * 10
}

/// Returns the address of one of a node's listeners: 0 is the API, 1 the peers and 2 the leases.
pub(crate) fn address(node: u16, listener: u16) -> String {
    format!("127.0.0.1:{}", port(node) + listener)
}

/// Returns the cluster's status, as the node behind `api` reports it. The size limit of the answer
/// is raised, so that large clusters fit.
pub(crate) async fn status(api: &Channel) -> Result<ClusterStatus> {
    let mut client =
        ClusterServiceClient::new(api.clone()).max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
    let answer = client.get_cluster_status(GetClusterStatusRequest { all_hints: true }).await?;
    answer.into_inner().status.context("a status")
}

/// Connections to one node's API.
pub(crate) struct Api {
    channels: Vec<Channel>,
}

impl Cluster {
    /// Starts a new cluster with three nodes and a fleet.
    pub(crate) async fn start(binary: &Path) -> Result<Self> {
        Self::start_of(binary, NODES).await
    }

    /// Starts a new cluster with `nodes` nodes and a fleet.
    pub(crate) async fn start_of(binary: &Path, nodes: u16) -> Result<Self> {
        let dir = crate::temporary_folder()?;
        let context = dir.path().join("context.json");
        let mut guards = Vec::new();
        let at = Place { binary, dir: dir.path(), context: &context, aside: None };
        let mut daemons = Vec::new();
        for node in 0..nodes {
            daemons.push(Some(at.add(node, &mut guards).await?));
        }
        let stored = Context::load(&context)?;
        let identity = stored.identity(&context)?;
        let cluster = Self { binary: binary.to_owned(), daemons, guards, identity, dir };
        let (all, first) = (usize::from(nodes), cluster.channel(0)?);
        until(|| async { Ok(cluster.voters(&first).await.filter(|n| *n == all)) }).await?;
        let leader = cluster.leader().await?;
        let request = CreateFleetRequest { fleet_id: "bench".into(), ..Default::default() };
        FleetServiceClient::new(leader.channels[0].clone()).create_fleet(request).await?;
        Ok(cluster)
    }

    /// Adds a node whose data is in another directory and whose daemon runs only on idle cores.
    /// Returns the position of the node. A tiny run adds a usual node, because no core may be idle.
    pub(crate) async fn add_aside(&mut self, data: &Path, scale: Scale) -> Result<u16> {
        let context = self.dir.path().join("context.json");
        let (binary, dir, aside) = (&self.binary, self.dir.path(), scale.pick(Some(data), None));
        let at = Place { binary, dir, context: &context, aside };
        let node = u16::try_from(self.daemons.len())?;
        self.daemons.push(Some(at.add(node, &mut self.guards).await?));
        Ok(node)
    }

    /// Runs a command of the operator that must succeed.
    pub(crate) fn command(&self, args: &[&str]) -> Result<()> {
        let dir = self.dir.path();
        let context = dir.join("context.json");
        Place { binary: &self.binary, dir, context: &context, aside: None }.run(args).map(drop)
    }

    /// Returns a node's data directory.
    pub(crate) fn data(&self, node: u16) -> PathBuf {
        self.dir.path().join(format!("data{node}"))
    }

    /// Returns a connection to a node's API.
    pub(crate) fn channel(&self, node: u16) -> Result<Channel> {
        Ok(connect_any_member(&self.identity, &format!("127.0.0.1:{}", port(node)))?)
    }

    /// Returns the number of voters, as the node behind `channel` reports it.
    pub(crate) async fn voters(&self, channel: &Channel) -> Option<usize> {
        let mut client = NodeServiceClient::new(channel.clone());
        let nodes = client.list_nodes(ListNodesRequest::default()).await.ok()?.into_inner().nodes;
        Some(nodes.iter().filter(|node| node.votes).count())
    }

    /// Returns the position of the leader.
    pub(crate) async fn leader_node(&self) -> Result<u16> {
        until(|| async {
            for node in self.nodes().filter(|n| self.daemons[usize::from(*n)].is_some()) {
                let channel = self.channel(node)?;
                let status = tokio::time::timeout(STATUS_TIMEOUT, status(&channel)).await;
                let Ok(Ok(status)) = status else { continue };
                let leader = status.nodes.iter().find(|node| node.name == status.leader);
                let Some(leader) = leader else { continue };
                let number: u16 = leader.display_name.trim_start_matches('n').parse()?;
                return Ok(Some(number - 1));
            }
            Ok(None)
        })
        .await
    }

    /// Returns connections to the leader.
    pub(crate) async fn leader(&self) -> Result<Api> {
        self.api(self.leader_node().await?)
    }

    /// Returns connections to a node.
    pub(crate) fn api(&self, node: u16) -> Result<Api> {
        let channels = (0..CONNECTIONS).map(|_| self.channel(node)).collect::<Result<_>>()?;
        Ok(Api { channels })
    }

    pub(crate) fn nodes(&self) -> std::ops::Range<u16> {
        0..u16::try_from(self.daemons.len()).expect("a few")
    }

    /// Returns the pid of a node's daemon.
    pub(crate) fn pid(&self, node: u16) -> Result<u32> {
        let daemon = self.daemons[usize::from(node)].as_ref().context("the daemon runs")?;
        Ok(daemon.0.id())
    }

    pub(crate) fn kill(&mut self, node: u16) -> Result<()> {
        if let Some(mut daemon) = self.daemons[usize::from(node)].take() {
            daemon.0.kill()?;
            daemon.0.wait()?;
        }
        Ok(())
    }

    pub(crate) fn restart(&mut self, node: u16) -> Result<()> {
        let daemon = spawn(&Command::new(&self.binary), self.dir.path(), node)?;
        self.daemons[usize::from(node)] = Some(daemon);
        Ok(())
    }
}

/// Settings that the nodes of a cluster share while they are created.
struct Place<'a> {
    binary: &'a Path,
    dir: &'a Path,
    context: &'a Path,
    /// Data directory of a node that must not slow down the others. Such a node runs only on idle
    /// cores.
    aside: Option<&'a Path>,
}

impl Place<'_> {
    fn command(&self) -> Command {
        if self.aside.is_none() {
            return Command::new(self.binary);
        }
        let mut command = Command::new("chrt");
        command.args(["--idle", "0"]).arg(self.binary);
        command
    }

    /// Runs a command that must succeed, and returns its output.
    fn run(&self, args: &[&str]) -> Result<Vec<u8>> {
        let mut command = self.command();
        let command = command.args(args).env("FLEET_CLUSTER_CONTEXT", self.context);
        let Output { status, stdout, stderr } = command.stdin(Stdio::null()).output()?;
        ensure!(
            status.success(),
            "`fleet-cluster {}` failed: {}",
            args[0],
            String::from_utf8_lossy(&[stderr, stdout].concat()).trim()
        );
        Ok(stdout)
    }

    /// Creates a node, and starts its guards and its daemon. The first node creates the cluster,
    /// and later nodes join it.
    async fn add(&self, node: u16, guards: &mut Vec<Keeper>) -> Result<Daemon> {
        let config = self.dir.join(format!("{node}.toml"));
        let data = self.dir.join(format!("data{node}"));
        let data = self.aside.map_or(data, |aside| aside.join("data"));
        let cgroup = format!("fleet-bench/{}n{node}", std::process::id());
        let guard_dir = self.dir.join(format!("guard{node}"));
        let text = format!(
            "data_dir = {data:?}\nport_first = 1024\nlog = \"warn,openraft=error\"\n\
             cgroup = {cgroup:?}\nguard_dir = {guard_dir:?}\n"
        );
        let (within, group) = (|| Command::new("env"), cgroup_root().join(&cgroup));
        guards.extend(Keeper::start_all(within, self.binary, &guard_dir, &group));
        fs::write(&config, text)?;
        let config = config.to_string_lossy().into_owned();
        let (at, name) = (format!("127.0.0.1:{}", port(node)), format!("n{}", node + 1));
        let place = ["--advertise", &at, "--name", &name, "--config", &config, "--no-start"];
        if node == 0 {
            self.run(&[&["init"], &place[..]].concat())?;
        } else {
            let create = || self.run(&["token", "create", "-q"]);
            // The first daemon may still be starting. One more call tells why it never answered.
            let token: Vec<u8> =
                until(|| async { Ok(create().ok()) }).await.or_else(|_| create())?;
            let file = self.dir.join("token");
            fs::write(&file, token)?;
            let first = format!("127.0.0.1:{}", port(0));
            let token = ["--token-file", file.to_str().context("a path")?];
            self.run(&[&["join", &first], &place[..], &token[..]].concat())?;
        }
        spawn(&self.command(), self.dir, node)
    }
}

/// Starts a daemon with a folder of HOMEs of its own. In a common folder, a keeper would lock the
/// files that the agent's node must read.
fn spawn(program: &Command, dir: &Path, node: u16) -> Result<Daemon> {
    let homes: PathBuf = dir.join(format!("homes{node}"));
    fs::create_dir_all(&homes)?;
    fs::create_dir_all(HOMES)?;
    let mount: String = format!(r#"mount --bind "$0" {HOMES} && exec "$@""#);
    let mut command: Command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &mount]).arg(homes);
    // The daemon of a killed benchmark would otherwise keep its ports.
    command.args(["setpriv", "--pdeathsig", "KILL"]);
    command.arg(program.get_program()).args(program.get_args());
    let log =
        fs::File::options().create(true).append(true).open(dir.join(format!("{node}.log")))?;
    let config = dir.join(format!("{node}.toml"));
    Ok(Daemon(command.arg("run").arg("--config").arg(config).stderr(log).spawn()?))
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // The daemon may have ended already, so ignore the error.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Calls `look` until it returns a value, for up to 30 s.
pub(crate) async fn until<T, F>(mut look: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<Option<T>>>,
{
    let end = Instant::now() + Duration::from_secs(30);
    while Instant::now() < end {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    bail!("the expected state was not reached within 30 s")
}

impl Api {
    /// Returns a client that creates agents.
    pub(crate) fn writer(&self, client: usize) -> Writer {
        Writer { client, api: self.agents(client) }
    }

    /// Returns a client of the agent service.
    pub(crate) fn agents(&self, client: usize) -> AgentServiceClient<Channel> {
        AgentServiceClient::new(self.channels[client % self.channels.len()].clone())
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
            .max_decoding_message_size(4 * MESSAGE_BYTES_MAX)
    }
}

/// A client that creates agents, which are placed but not started.
#[derive(Clone)]
pub(crate) struct Writer {
    client: usize,
    api: AgentServiceClient<Channel>,
}

impl Writer {
    /// Creates an agent. The name must be new.
    pub(crate) async fn create(&mut self, name: String) -> Result<(), tonic::Status> {
        let spec = AgentSpec {
            runtime: "exec".into(),
            command: vec!["/bin/true".into()],
            ports: 1,
            ..AgentSpec::default()
        };
        let agent = Agent {
            spec: Some(spec),
            desired_state: DesiredState::Stopped.into(),
            ..Agent::default()
        };
        let request = CreateAgentRequest {
            parent: "fleets/bench".into(),
            agent_id: name,
            agent: Some(Box::new(agent)),
            // Allow more agents than would survive the loss of a node, because admission is not
            // measured here.
            allow_overcommit: true,
            ..CreateAgentRequest::default()
        };
        let agent = self.api.create_agent(request).await?.into_inner().agent.unwrap_or_default();
        if agent.placement.is_none() {
            return Err(tonic::Status::internal(agent.state_message));
        }
        Ok(())
    }
}

impl Writer {
    /// Stops an agent that does not run. This only adds an entry to the log.
    pub(crate) async fn stop(&mut self, name: &str) -> Result<(), tonic::Status> {
        let name = format!("fleets/bench/agents/{name}");
        let request = StopAgentRequest { name, ..StopAgentRequest::default() };
        self.api.stop_agent(request).await.map(drop)
    }
}

impl Write for Writer {
    async fn write(&mut self, number: u64) -> Result<()> {
        Ok(self.create(format!("c{}-{number}", self.client)).await?)
    }
}
