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

/// Longest time until a running agent has taken the file, in seconds.
const WRITTEN_SECONDS: u64 = 360;

/// Removes the keys that an agent wrote, and waits until a running agent no longer has them.
pub async fn run(global: &Global, client: &Client, agent: &str) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let ask = async |only_check| {
        let request = ResetConfigRequest { name: name.clone(), only_check };
        call!(client, AccessServiceClient::reset_config, request).await
    };
    let first = ask(false).await?;
    let look = || async {
        let shown = get_agent(client, &name).await?.agent.unwrap_or_default();
        if !matches!(shown.state(), State::Starting | State::Ready | State::Unready) {
            return Ok(Ok((first.clone(), "loses its own keys at its next start")));
        }
        let answer = ask(true).await?;
        Ok(match shown.own_config_keys.first() {
            _ if answer.is_pending => Err("it has not taken the new file yet".to_owned()),
            Some(key) => Err(format!("it still has {key}")),
            None => Ok((answer, "has no keys of its own any more")),
        })
    };
    let (answer, outcome) =
        wait_for(WRITTEN_SECONDS, &format!("agent {agent} is not reset"), look).await?;
    print(global.output, "ResetConfigResponse", &answer, |_| {
        format!("agent {agent} {outcome}; a file with such keys stays as ~/{}", answer.earlier_file)
    })
}
