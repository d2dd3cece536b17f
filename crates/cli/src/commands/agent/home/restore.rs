//! The command `agent home restore`.

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::{RestoreHomeRequest, home_service_client::HomeServiceClient};

use super::{replace::replace, states};
use crate::{args::Wait, lookup::parse_agent, output::age};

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
    let restore = async {
        let (node, state_name) = (state.node.clone(), state.state.clone());
        let request = RestoreHomeRequest { name, node, state: state_name };
        // The files may take long to arrive from another node.
        let answer = HomeServiceClient::new(client.channel()?).restore_home(request).await?;
        let when = match &state.time {
            Some(time) => format!("{} ago", age(Some(time))),
            None => format!("generation {}", state.generation),
        };
        let new = format!("its HOME of {when}, {}/{}", state.node_display_name, state.state);
        Ok((new, answer.into_inner().replaced))
    };
    replace(client, agent, wait, restore).await
}
