//! Measures three voters with running agents and copies: their idle cost, and creates until each
//! agent is ready and has a copy.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use cluster_tests::{Cluster, api};
use fleet_proto::v1::{
    Agent, AgentSpec, BatchCreateAgentsRequest, CreateAgentRequest, CreateFleetRequest,
    ListAgentsRequest, agent::State, agent_service_client::AgentServiceClient,
    fleet_service_client::FleetServiceClient,
};
use futures::future::try_join_all;
use nix::{time::clock_getcpuclockid, unistd::Pid};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::{comparison::Row, scale::Scale};

const NODES: u32 = 3;
/// Number of the agents that are created at once, and then idle.
const AGENTS: usize = 1_000;
/// Time for the work that follows a start.
const SETTLING: Duration = Duration::from_secs(10);
/// Duration of the measurement without agents.
const EMPTY: Duration = Duration::from_secs(15);
/// Duration of the measurement with agents. It includes the full pass of each loop.
const IDLE: Duration = Duration::from_secs(60);
/// Time in which clients begin further fleets, each as soon as its previous fleet is complete.
const SUSTAINED: Duration = Duration::from_secs(30);
const CLIENTS: usize = 4;
const AGENTS_PER_FLEET: usize = 100;
/// Pause between two looks at a fleet, and the longest wait for a fleet.
const POLL: Duration = Duration::from_millis(100);
const FLEET_TIMEOUT: Duration = Duration::from_secs(300);

/// Waits for `time`, and returns the processor time of `daemons` meanwhile, in percent of a core.
pub(crate) fn load(daemons: &[u32], time: Duration) -> Result<f64> {
    // The clock of a process also counts the threads that have ended.
    let used = || -> Result<Duration> {
        let of = |pid: &u32| -> Result<Duration> {
            Ok(clock_getcpuclockid(Pid::from_raw(i32::try_from(*pid)?))?.now()?.into())
        };
        daemons.iter().map(of).sum::<Result<Duration>>()
    };
    let (before, began) = (used()?, Instant::now());
    thread::sleep(time);
    Ok((used()? - before).div_duration_f64(began.elapsed()) * 100.0)
}

fn sleeper(number: usize) -> CreateAgentRequest {
    let command = api::SLEEP.map(String::from).into();
    let spec = AgentSpec { runtime: "exec".into(), command, ports: 1, ..AgentSpec::default() };
    let agent = Some(Box::new(Agent { spec: Some(spec), ..Agent::default() }));
    CreateAgentRequest { agent_id: format!("a{number}"), agent, ..CreateAgentRequest::default() }
}

/// Waits until all agents of a fleet are ready and have a copy.
async fn await_fleet(cluster: &Cluster, api: &Channel, fleet: &str, agents: usize) -> Result<()> {
    // The disks tell of a copy seconds before the leader, and cost the daemons nothing.
    for number in 0..agents {
        for label in ["home", "copy"] {
            let path = format!("fleets/.homes/{fleet}/a{number}/{label}.json");
            while !(1..=NODES).any(|node| cluster.folder(node, &path).exists()) {
                sleep(POLL).await;
            }
        }
    }
    let request = ListAgentsRequest {
        parent: format!("fleets/{fleet}"),
        page_size: agents.try_into()?,
        states: vec![State::Ready.into()],
        ..ListAgentsRequest::default()
    };
    let mut client = AgentServiceClient::new(api.clone());
    while client.list_agents(request.clone()).await?.into_inner().agents.len() < agents {
        sleep(POLL).await;
    }
    Ok(())
}

/// Creates a fleet of running agents, and waits until all are ready and have a copy.
async fn create_fleet(cluster: &Cluster, fleet: &str, agents: usize) -> Result<()> {
    let api = api::connect(&cluster.context(), 1);
    let request = CreateFleetRequest { fleet_id: fleet.into(), ..CreateFleetRequest::default() };
    FleetServiceClient::new(api.clone()).create_fleet(request).await?;
    let request = BatchCreateAgentsRequest {
        parent: format!("fleets/{fleet}"),
        requests: (0..agents).map(sleeper).collect(),
        allow_overcommit: true,
        ..BatchCreateAgentsRequest::default()
    };
    AgentServiceClient::new(api.clone()).batch_create_agents(request).await?;
    let complete = timeout(FLEET_TIMEOUT, await_fleet(cluster, &api, fleet, agents)).await;
    complete.with_context(|| format!("not all agents of {fleet} became ready and copied"))?
}

/// Returns how many agents a second become ready and copied while clients keep creating them.
async fn sustained_rate(cluster: &Cluster, time: Duration, per_fleet: usize) -> Result<f64> {
    let began = Instant::now();
    let client = |number: usize| async move {
        let mut created = 0;
        while began.elapsed() < time {
            create_fleet(cluster, &format!("c{number}-{created}"), per_fleet).await?;
            created += per_fleet;
        }
        anyhow::Ok(created)
    };
    let created: usize = try_join_all((0..CLIENTS).map(client)).await?.into_iter().sum();
    Ok(created as f64 / began.elapsed().as_secs_f64())
}

/// Measures for the usual times, divided by `haste`.
pub(crate) fn measure(scale: Scale, haste: u32) -> Result<Vec<Row>> {
    let agents = scale.pick(AGENTS, 3);
    let mut cluster = Cluster::formed(NODES, "default");
    let daemons: Vec<u32> = (1..=NODES).map(|number| cluster.daemon_pid(number)).collect();
    let idle_load = |time: Duration| {
        thread::sleep(SETTLING / haste);
        load(&daemons, time / haste)
    };
    let empty = idle_load(EMPTY)?;
    let began = Instant::now();
    cluster.beside(create_fleet(&cluster, "idle", agents))?;
    let created = began.elapsed().as_secs_f64();
    let idle = idle_load(IDLE)?;
    let time = SUSTAINED / haste;
    let rate = cluster.beside(sustained_rate(&cluster, time, scale.pick(AGENTS_PER_FLEET, 1)))?;
    Ok(vec![
        ("idle daemons without agents, % of a core".into(), empty),
        (format!("idle daemons with {agents} agents, % of a core"), idle),
        (format!("{agents} agents ready and copied, s"), created),
        (format!("further agents ready and copied a second, over {} s", time.as_secs()), rate),
    ])
}
