//! Measures how long it takes to create and place many agents in concurrent batches, and how long a
//! restarted node then takes to answer.

use std::{path::Path, time::Instant};

use anyhow::{Context as _, Result, ensure};
use fleet_proto::v1::{
    Agent, AgentSpec, BatchCreateAgentsRequest, CreateAgentRequest, HomePolicy,
    agent::DesiredState, home_policy::Mode,
};
use fleet_types::limits::AGENTS_PER_CALL_MAX;
use futures::{StreamExt, TryStreamExt, stream};

use crate::{fleet, median, scale::Scale, workers::Workers};

/// Numbers of agents to measure.
const SIZES: [usize; 4] = [1_000, 10_000, 100_000, 1_000_000];
/// Largest number of agents that is created under the rule that the loss of any node must leave
/// room for all agents. Larger numbers are created with overcommit, and without copies of their
/// HOMEs, because they need simulated workers, which neither serve nor keep HOMEs.
const SURVIVING_MAX: usize = 10_000;

/// Number of concurrent batches.
const AT_ONCE: usize = 10;

fn batch(number: usize, is_large: bool) -> BatchCreateAgentsRequest {
    let one = |n: usize| {
        let spec = AgentSpec {
            runtime: "exec".into(),
            command: vec!["/bin/true".into()],
            ports: 1,
            home: is_large
                .then(|| HomePolicy { mode: Mode::Local.into(), ..HomePolicy::default() }),
            ..AgentSpec::default()
        };
        let desired_state = DesiredState::Stopped.into();
        let agent = Agent { spec: Some(spec), desired_state, ..Agent::default() };
        CreateAgentRequest {
            agent_id: format!("a{number}-{n}"),
            agent: Some(Box::new(agent)),
            ..CreateAgentRequest::default()
        }
    };
    BatchCreateAgentsRequest {
        parent: "fleets/bench".into(),
        requests: (0..AGENTS_PER_CALL_MAX).map(one).collect(),
        allow_overcommit: is_large,
        ..BatchCreateAgentsRequest::default()
    }
}

/// Returns requests that create `agents` agents.
pub(crate) fn batches(agents: usize) -> impl Iterator<Item = BatchCreateAgentsRequest> {
    let (calls, is_large) = (agents / AGENTS_PER_CALL_MAX, agents > SURVIVING_MAX);
    (0..calls).map(move |number| batch(number, is_large))
}

/// Restarts a follower's daemon, and returns the time until its API answers, in milliseconds.
async fn restart(cluster: &mut fleet::Cluster) -> Result<f64> {
    let leader = cluster.leader_node().await?;
    let node = cluster.nodes().find(|node| *node != leader).context("a follower")?;
    cluster.kill(node)?;
    let began = Instant::now();
    cluster.restart(node)?;
    let channel = cluster.channel(node)?;
    fleet::until(|| async { Ok(fleet::status(&channel).await.ok()) }).await?;
    Ok(began.elapsed().as_secs_f64() * 1_000.0)
}

/// Prints how long it takes until all agents are committed and placed.
pub(crate) async fn run(binary: &Path, turns: usize, scale: Scale) -> Result<()> {
    println!("\nagents made in batches of {AGENTS_PER_CALL_MAX}, three nodes, fsync on\n");
    println!(
        "| agents | turns | all placed p50 ms | max ms | µs an agent | a node back after p50 ms |"
    );
    println!("|---|---|---|---|---|---|");
    for &agents in scale.rows(&SIZES) {
        let (mut all, mut back) = (Vec::new(), Vec::new());
        for _ in 0..turns {
            let mut cluster = fleet::Cluster::start(binary).await?;
            let api = cluster.leader().await?;
            let _workers = Workers::for_agents(&cluster, agents).await?;
            let batches: Vec<_> = batches(agents).collect();
            let began = Instant::now();
            let calls = stream::iter(batches.into_iter().enumerate()).map(|(n, batch)| {
                let mut client = api.agents(n);
                async move { client.batch_create_agents(batch).await }
            });
            let answers: Vec<_> = calls.buffer_unordered(AT_ONCE).try_collect().await?;
            all.push(began.elapsed().as_secs_f64() * 1_000.0);
            let made: Vec<Agent> =
                answers.into_iter().flat_map(|a| a.into_inner().agents).collect();
            ensure!(made.len() == agents, "{} agents were made", made.len());
            ensure!(made.iter().all(|agent| agent.placement.is_some()), "not all were placed");
            back.push(restart(&mut cluster).await?);
        }
        let max = all.iter().copied().fold(0.0, f64::max);
        let (all, back) = (median(all), median(back));
        let each = all * 1_000.0 / agents as f64;
        println!("| {agents} | {turns} | {all:.0} | {max:.0} | {each:.0} | {back:.0} |");
    }
    Ok(())
}
