//! Finds or creates the cluster, and chooses an installed gateway.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{GetDomainRequest, domain_service_client::DomainServiceClient, node::State};
use fleet_server::advertise::own_address;
use fleet_types::AgentId;

use super::{Channel, Setup, refusal};
use crate::{
    args::{CONFIG, Global},
    client::{call, chosen_context, client, context_path, wait_for},
    commands::{
        backup::local::data_dir,
        machine::setup::{Init, create_cluster, start_daemon},
    },
    exit::is_unanswered,
    lookup::list_nodes,
    own_node,
};

/// The gateways in the order of preference. nanobot starts sooner, and needs less memory.
const GATEWAYS: [&str; 2] = ["nanobot", "openclaw"];
/// Silence of the cluster after which the command starts the daemon, which harms no running one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the connection to a cluster with an active node. Creates the cluster if there is none.
pub async fn connect(global: &Global, args: &Setup) -> Result<Client> {
    let config = Path::new(CONFIG);
    if !context_path(global)?.exists() && own_node::context(config)?.is_none() {
        let mut init = Init::try_parse_from(["init"])?;
        init.place.advertise = args.advertise.clone().or_else(|| {
            let chosen = own_address(None, None).err()?.on_default_route()?;
            eprintln!("other machines will reach this one at {chosen}; `set-address` changes that");
            Some(chosen.to_string())
        });
        create_cluster(global, &init).await?;
    }
    let client = client(global)?;
    // An earlier run may have ended between the creation and the start.
    if let Ok(data) = data_dir(config)
        && let Ok(node) = data.load()
        && node.cluster.to_string() == chosen_context(global, false)?.cluster
        && !matches!(tokio::time::timeout(ANSWER_TIMEOUT, list_nodes(&client)).await, Ok(Ok(_)))
    {
        start_daemon(config, false, args.timeout).await?;
    }
    let look = || async {
        match list_nodes(&client).await {
            Ok(all) if all.nodes.iter().any(|node| node.state() == State::Active) => Ok(Ok(())),
            Ok(_) => Ok(Err("no node is active".to_owned())),
            Err(error) if error.downcast_ref().is_some_and(is_unanswered) => {
                Ok(Err(crate::exit::describe(&error)))
            }
            Err(error) => Err(error),
        }
    };
    wait_for(args.timeout, "the cluster is not ready", look).await?;
    Ok(client)
}

/// Returns the cluster's domain, if it has one and the channel's service may call it.
pub(super) async fn domain(client: &Client, channel: Option<Channel>) -> Result<Option<String>> {
    if !matches!(channel, Some(Channel::Slack | Channel::WhatsappCloud)) {
        return Ok(None);
    }
    let request = GetDomainRequest {};
    let answer = call!(client, DomainServiceClient::get_domain, request).await?;
    Ok(answer.domain.map(|it| it.host))
}

/// Returns the domain for a bot's webhooks. Refuses one without a certificate, which no service
/// would call.
pub async fn working_domain(client: &Client, id: &AgentId) -> Result<String> {
    let request = GetDomainRequest {};
    let answer = call!(client, DomainServiceClient::get_domain, request).await?;
    let why = match answer.domain {
        None => "the cluster has no domain: run `fleet-cluster domain set NAME`".to_owned(),
        Some(domain) => {
            // A certificate stays valid while its renewal fails.
            let has_ordered = answer.expire_time.is_some();
            if has_ordered || domain.acme_directory.is_empty() && answer.failure.is_empty() {
                return Ok(domain.host);
            }
            format!("{} has no certificate: see `fleet-cluster domain get`", domain.host)
        }
    };
    Err(refusal(format!("{id} runs, but gets no message, because {why}, and repeat this command")))
}

/// Returns the bot's runtime. `present` is the runtime of the bot that gets replaced.
pub async fn runtime(
    client: &Client,
    stated: Option<&str>,
    present: Option<&str>,
) -> Result<String> {
    if let Some(present) = present {
        ensure!(
            stated.is_none_or(|stated| stated == present),
            "the bot runs {present}, and an agent keeps its runtime: delete the agent first"
        );
        return Ok(present.into());
    }
    let nodes = list_nodes(client).await?.nodes;
    let wanted = stated.map_or(GATEWAYS.to_vec(), |name| vec![name]);
    let found = wanted.iter().find(|it| nodes.iter().any(|node| node.runtimes.contains_key(**it)));
    found.map(ToString::to_string).with_context(|| {
        format!(
            "no node has {}: install a package fleet-runtime-*.deb, which `scripts/package \
             --openclaw --runtime nanobot` builds, and repeat this command",
            wanted.join(" or ")
        )
    })
}
