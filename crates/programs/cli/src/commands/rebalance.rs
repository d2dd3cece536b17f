//! The command `rebalance`.

use std::{collections::BTreeSet, process::ExitCode};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    AgentMove, PlanRebalanceRequest, StartRebalanceRequest, StartRebalanceResponse,
    cluster_service_client::ClusterServiceClient,
};
use fleet_types::limits::EVICTIONS_MAX;

use crate::{
    args::{Global, Wait},
    client::{call, client, request_id, wait_for},
    commands::agent::interrupt::{CALL_MAX, IdleWait, ready_agents, wait_moved},
    lookup::display_agent,
    output::{columns, print},
};

/// Arguments of `rebalance`.
#[derive(Parser)]
pub struct Rebalance {
    /// Only show which agents would move
    #[arg(long)]
    pub dry_run: bool,
    /// Largest number of agents to move [default: as many as the policy lets move at the same time]
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "COUNT")]
    pub moves: u32,
    /// Do not wait until the agents are idle
    #[arg(long)]
    pub now: bool,
    /// Waiting for the result.
    #[command(flatten)]
    pub wait: Wait,
}

fn table(moves: &[AgentMove]) -> String {
    let rows = moves.iter().map(|it| {
        vec![display_agent(&it.agent), it.from_display_name.clone(), it.to_display_name.clone()]
    });
    columns(&["AGENT", "FROM", "TO"], rows)
}

/// Begins the moves, each as soon as its agent can stop, and adds them to `begun`.
async fn begin(client: &Client, command: &Rebalance, begun: &mut Vec<AgentMove>) -> Result<()> {
    let client: Client = client.with_attempt(CALL_MAX);
    let mut moves_max: u32 = command.moves;
    for _ in 0..EVICTIONS_MAX {
        let idle = IdleWait::new(command.now, command.wait);
        let ask = async |wait_for_idle| {
            let request =
                StartRebalanceRequest { moves_max, request_id: request_id(), wait_for_idle };
            call!(client, ClusterServiceClient::start_rebalance, request).await
        };
        let answer: StartRebalanceResponse =
            wait_for(command.wait.timeout, "a move has not begun", || idle.ask(&ask)).await?;
        begun.extend(answer.moves);
        moves_max = answer.moves_waiting;
        if moves_max == 0 {
            break;
        }
    }
    Ok(())
}

/// Carries out `rebalance`.
pub async fn run(global: &Global, command: Rebalance) -> Result<ExitCode> {
    let client = client(global)?;
    let moves_max = command.moves;
    if command.dry_run {
        let request = PlanRebalanceRequest { moves_max };
        let plan = client
            .call(|channel| async move {
                ClusterServiceClient::new(channel).plan_rebalance(request).await
            })
            .await?;
        print(global.output, "PlanRebalanceResponse", &plan, |_| {
            let (count, now) = (plan.moves.len(), plan.imbalance_percent);
            let most = if count == EVICTIONS_MAX { " or more" } else { "" };
            let after = plan.imbalance_after_percent;
            let small = plan.small_agents_difference;
            let small_after = plan.small_agents_difference_after;
            let summary = format!(
                "{count}{most} moves would improve the balance. The fullest and the emptiest node \
                 differ by {now} % now, and by {after} % afterwards. The node with most small \
                 agents has {small} more than the node with fewest now, and {small_after} more \
                 afterwards"
            );
            if count == 0 { summary } else { format!("{}\n\n{summary}", table(&plan.moves)) }
        })?;
        return Ok(ExitCode::SUCCESS);
    }
    let serving: BTreeSet<String> =
        ready_agents(&client).await?.into_iter().map(|it| it.name).collect();
    let mut begun: StartRebalanceResponse = StartRebalanceResponse::default();
    let result: Result<()> = begin(&client, &command, &mut begun.moves).await;
    if begun.moves.is_empty() && result.is_err() {
        return result.map(|()| ExitCode::FAILURE);
    }
    print(global.output, "StartRebalanceResponse", &begun, |_| match begun.moves.len() {
        0 => "no move would improve the balance".into(),
        _ => format!(
            "{}\n\nthese agents move now; `--moves` allows more at a time",
            table(&begun.moves)
        ),
    })?;
    result?;
    if !command.wait.no_wait {
        let moved = begun.moves.into_iter().map(|it| it.agent).filter(|it| serving.contains(it));
        wait_moved(&client, moved.collect(), command.wait).await?;
    }
    Ok(ExitCode::SUCCESS)
}
