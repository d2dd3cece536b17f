//! The command `agent reset-config`.

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::{
    ResetConfigRequest, access_service_client::AccessServiceClient, agent::State,
};

use crate::{
    args::Global,
    client::{call, wait_for},
    lookup::{get_agent, parse_agent},
    output::print,
};

/// Longest time until a running agent's node has written the file, in seconds.
const WRITTEN_SECONDS: u64 = 360;

/// Removes the keys that an agent wrote, and waits until a running agent no longer has them.
pub async fn run(global: &Global, client: &Client, agent: &str) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let request = ResetConfigRequest { name: name.clone() };
    let answer = call!(client, AccessServiceClient::reset_config, request).await?;
    let look = || async {
        let shown = get_agent(client, &name).await?.agent.unwrap_or_default();
        Ok(match (shown.state(), shown.own_config_keys.first()) {
            (State::Ready | State::Unready, Some(key)) => Err(format!("it still has {key}")),
            (State::Ready | State::Unready, None) => Ok("has no keys of its own any more"),
            _ => Ok("loses its own keys at its next start"),
        })
    };
    let outcome = wait_for(WRITTEN_SECONDS, &format!("agent {agent} is not reset"), look).await?;
    print(global.output, "ResetConfigResponse", &answer, |_| {
        format!("agent {agent} {outcome}; a file with such keys stays as ~/{}", answer.earlier_file)
    })
}
