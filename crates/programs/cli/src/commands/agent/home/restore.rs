//! The command `agent home restore`.

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::{ReplaceHomeRequest, home_service_client::HomeServiceClient};

use super::{
    replace::{check_placed, replace},
    states,
};
use crate::{
    args::Wait,
    client::{call, request_id},
    commands::agent::interrupt::CALL_MAX,
    lookup::parse_agent,
    output::age,
};

/// Replaces the HOME of an agent by an earlier state.
pub async fn run(
    client: &Client,
    agent: &str,
    typed: &str,
    node: Option<&str>,
    wait: Wait,
) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let all = states::ask(client, &name).await?;
    let state = states::find(&all, typed, node)?;
    check_placed(client, &name).await?;
    let when = match &state.time {
        // The last write of such a state may be much older than its time.
        Some(time) if state.state.starts_with("left-") => {
            format!("that was set aside {} ago", age(Some(time)))
        }
        Some(time) => format!("of {} ago", age(Some(time))),
        None => format!("of generation {}", state.generation),
    };
    let new = format!("its HOME {when}, {}/{}", state.node_display_name, state.state);
    let begin = ReplaceHomeRequest {
        name: name.clone(),
        node: state.node.clone(),
        state: state.state.clone(),
        request_id: request_id(),
        ..Default::default()
    };
    let restore = async {
        call!(client.with_attempt(CALL_MAX), HomeServiceClient::replace_home, begin).await?;
        Ok(new)
    };
    replace(client, &name, wait, restore).await
}
