//! The command `failover`: the rule for the agents of lost nodes.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use fleet_proto::v1::{
    MovePolicy, SetMovePolicyRequest, cluster_service_client::ClusterServiceClient,
    move_policy::Rule,
};

use crate::{
    args::Global,
    client::{call, client, request_id},
    lookup::cluster_status,
    output::{print, short},
};

/// Rules for the agents of lost nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FailoverRule {
    /// Restart agents elsewhere, unless too many nodes are lost at once
    Automatic,
    /// Restart agents elsewhere, however many nodes are lost
    Always,
    /// Let agents wait until their node is back
    Never,
}

/// Settings of healing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Healing {
    /// Move agents and the lead away from sick nodes
    On,
    /// Only name sick nodes in `status`
    Off,
}

/// Arguments of `failover`.
#[derive(Parser)]
pub struct Failover {
    /// The new rule; without a rule, the command shows the present one
    pub rule: Option<FailoverRule>,
    /// Pause automatic failover when more than this percentage of the nodes is lost [default:
    /// unchanged]
    #[arg(long, value_name = "PERCENT", requires = "rule")]
    pub lost_max: Option<u32>,
    /// Move agents away from nodes that are up but cannot serve them [default: unchanged]
    #[arg(long, value_name = "SETTING")]
    pub heal: Option<Healing>,
    /// Try agents that are parked for crashes again, every few minutes [default: unchanged]
    #[arg(long, value_name = "SETTING", value_parser = ["on", "off"])]
    pub retry_parked: Option<String>,
}

fn text(policy: &MovePolicy) -> String {
    let rule = short(policy.rule().as_str_name());
    let rule = match policy.rule() {
        Rule::Automatic => format!("{rule}, up to {} % of the nodes lost", policy.lost_percent_max),
        _ => rule,
    };
    let parked =
        if policy.retry_parked == Some(false) { "; parked agents stay parked" } else { "" };
    match policy.heal {
        Some(true) => format!("{rule}; healing is on{parked}"),
        Some(false) => format!("{rule}; healing is off{parked}"),
        None => rule,
    }
}

/// Shows or sets the rule.
pub async fn run(global: &Global, command: Failover) -> Result<ExitCode> {
    let client = client(global)?;
    let status = cluster_status(&client).await?.status.unwrap_or_default();
    let policy = status.move_policy.unwrap_or_default();
    if command.rule.is_none() && command.heal.is_none() && command.retry_parked.is_none() {
        let paused = if status.moves_paused { "\npaused now" } else { "" };
        print(global.output, "MovePolicy", &policy, |_| format!("{}{paused}", text(&policy)))?;
        return Ok(ExitCode::SUCCESS);
    }
    let heal = command.heal.map(|setting| setting == Healing::On);
    let retry_parked = command.retry_parked.map(|setting| setting == "on");
    let rule = match command.rule {
        None => policy.rule(),
        // The API takes a share of 0 for one that is not given. No node may be lost here, so no
        // agent moves.
        Some(FailoverRule::Automatic) if command.lost_max == Some(0) => Rule::Never,
        Some(FailoverRule::Automatic) => Rule::Automatic,
        Some(FailoverRule::Always) => Rule::Always,
        Some(FailoverRule::Never) => Rule::Never,
    };
    let lost_percent_max = command.lost_max.unwrap_or(policy.lost_percent_max);
    let request = SetMovePolicyRequest {
        move_policy: Some(MovePolicy { rule: rule.into(), lost_percent_max, heal, retry_parked }),
        request_id: request_id(),
    };
    let answer = call!(client, ClusterServiceClient::set_move_policy, request).await?;
    print(global.output, "SetMovePolicyResponse", &answer, |_| {
        text(&answer.move_policy.unwrap_or_default())
    })?;
    Ok(ExitCode::SUCCESS)
}
