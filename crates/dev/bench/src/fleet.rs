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
        GetClusterStatusRequest, ListNodesRequest, agent::DesiredState,
        agent_service_client::AgentServiceClient, cluster_service_client::ClusterServiceClient,
        fleet_service_client::FleetServiceClient, node_service_client::NodeServiceClient,
    },
};
use fleet_types::limits::MESSAGE_BYTES_MAX;
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::load::Write;

const NODES: u16 = 3;
/// Number of connections that all clients share. The etcd cluster gets the same number.
const CONNECTIONS: usize = 8;
/// Longest wait for one status, whose cost grows with the number of agents.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Cluster {
    _daemons: Vec<Daemon>,
    /// Keeps the guards running.
    _guards: Vec<Keeper>,
    identity: Identity,
    /// Comes last, so that the processes end before their files are removed.
    _dir: TempDir,
}

/// A daemon that is killed when this value is dropped, also after a failed start of its cluster.
struct Daemon(Child);

fn port(node: u16) -> u16 {
    7_500 + node * 10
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
        let dir = crate::temporary_folder()?;
        let context = dir.path().join("context.json");
        let mut guards = Vec::new();
        let at = Place { binary, dir: dir.path(), context: &context };
        let mut daemons = Vec::new();
        for node in 0..NODES {
            daemons.push(at.add(node, &mut guards).await?);
        }
        let stored = Context::load(&context)?;
        let identity = stored.identity(&context)?;
        let cluster = Self { _daemons: daemons, _guards: guards, identity, _dir: dir };
        let (all, first) = (usize::from(NODES), cluster.channel(0)?);
        until(|| async { Ok(cluster.voters(&first).await.filter(|n| *n == all)) }).await?;
        let leader = cluster.leader().await?;
        let request = CreateFleetRequest { fleet_id: "bench".into(), ..Default::default() };
        FleetServiceClient::new(leader.channels[0].clone()).create_fleet(request).await?;
        Ok(cluster)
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
            for node in 0..NODES {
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
        let node: u16 = self.leader_node().await?;
        let channels = (0..CONNECTIONS).map(|_| self.channel(node)).collect::<Result<_>>()?;
        Ok(Api { channels })
    }
}

/// Settings that the nodes of a cluster share while they are created.
struct Place<'a> {
    binary: &'a Path,
    dir: &'a Path,
    context: &'a Path,
}

impl Place<'_> {
    /// Runs a command that must succeed, and returns its output.
    fn run(&self, args: &[&str]) -> Result<Vec<u8>> {
        let mut command = Command::new(self.binary);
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
        spawn(self.binary, self.dir, node)
    }
}

/// Starts a daemon with a folder of HOMEs of its own. In a common folder, a keeper would lock the
/// files that the agent's node must read.
fn spawn(binary: &Path, dir: &Path, node: u16) -> Result<Daemon> {
    let homes: PathBuf = dir.join(format!("homes{node}"));
    fs::create_dir_all(&homes)?;
    fs::create_dir_all(HOMES)?;
    let mount: String = format!(r#"mount --bind "$0" {HOMES} && exec "$@""#);
    let mut command: Command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &mount]).arg(homes);
    // The daemon of a killed benchmark would otherwise keep its ports.
    command.args(["setpriv", "--pdeathsig", "KILL"]);
    command.arg(binary);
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
pub(crate) struct Writer {
    client: usize,
    api: AgentServiceClient<Channel>,
}

impl Write for Writer {
    async fn write(&mut self, number: u64) -> Result<()> {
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
            agent_id: format!("c{}-{number}", self.client),
            agent: Some(Box::new(agent)),
            // Allow more agents than would survive the loss of a node, because admission is not
            // measured here.
            allow_overcommit: true,
            ..CreateAgentRequest::default()
        };
        let agent = self.api.create_agent(request).await?.into_inner().agent.unwrap_or_default();
        ensure!(agent.placement.is_some(), "{}", agent.state_message);
        Ok(())
    }
}
