//! The `domain` commands.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, Subcommand, builder::NonEmptyStringValueParser};
use fleet_client::Client;
use fleet_proto::v1::{
    self, GetDomainRequest, GetDomainResponse, LoginProvider, SetDomainRequest,
    SetLoginProviderRequest, domain_service_client::DomainServiceClient,
};
use prost_types::Timestamp;

use super::secret_value;
use crate::{
    args::{Global, Wait, seconds},
    client::{call, client, request_id, wait_for},
    output::{passed, print, sheet},
};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Longest time for a call during which the leader reads the provider's configuration.
const DISCOVERY_MAX: Duration = Duration::from_secs(30);

/// The commands of `domain`.
#[derive(Subcommand)]
pub enum Domain {
    /// Set the name, and wait for its certificate; this accepts the authority's terms of service
    ///
    /// The name must lead to port 443 of voters. The command replaces all earlier settings.
    Set(Set),
    /// Show the name, the host names of agents, their certificates and the login provider
    #[command(aliases = ["show", "status"])]
    Get,
    /// Order certificates with new keys now, for the domain and for each host name of an agent
    Renew {
        /// Only repeat the orders that have failed, for example after a change in the DNS
        #[arg(long)]
        failed: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let people log in at a provider of OpenID Connect; ends all present sessions
    ///
    /// Reads the client's secret from standard input. Register `https://NAME/oidc/callback` at the
    /// provider, and name the people with `access grant --email` or `--group`.
    Login(Login),
    /// Stop serving the name, and delete its certificate
    Clear {
        /// Remove only the login provider, and end its sessions
        #[arg(long)]
        login: bool,
    },
}

/// Arguments of `domain set`.
#[derive(Parser)]
pub struct Set {
    /// The name, like bots.example.com, perhaps with a port
    name: String,
    /// Directory of the ACME authority
    #[arg(long, default_value = LETS_ENCRYPT, value_name = "URL")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    acme: String,
    /// Root certificates of a private authority's directory
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Order no certificate; only the nodes with a certificate in config.toml serve the name
    #[arg(long, conflicts_with_all = ["acme", "ca"])]
    own_certificate: bool,
    /// Trust this worker with the key and with the tokens of visitors; may be repeated
    #[arg(long = "worker", value_name = "NODE", value_delimiter = ',')]
    workers: Vec<String>,
    /// Serve only webhooks, chats and tasks at the name: no page, no MCP, and no calls of the API
    #[arg(long)]
    no_management: bool,
    #[command(flatten)]
    wait: Wait,
}

/// Arguments of `domain login`.
#[derive(Parser)]
pub struct Login {
    /// Address of the issuer, like `https://id.example.com`
    issuer: String,
    /// Id of the client at the provider
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// Read no secret, because the client is public
    #[arg(long)]
    no_secret: bool,
    /// Ask for this scope beside openid and email, if the provider has it; may be repeated
    #[arg(long = "scope", value_name = "SCOPE", value_delimiter = ',')]
    scopes: Vec<String>,
    /// Claim with the groups of a person
    #[arg(long, default_value = "groups", value_name = "NAME")]
    groups_claim: String,
    /// Time after which a person must log in again, at most 30d
    #[arg(long, default_value = "12h", value_parser = seconds, value_name = "TIME")]
    session: u64,
    /// Root certificates of a private provider
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

fn read_roots(file: Option<PathBuf>) -> Result<String> {
    let Some(file) = file else { return Ok(String::new()) };
    let pem = fleet_text::Text::read(&file, 64 << 10)?.text;
    ensure!(
        !pem.is_empty(),
        "--ca {}: the file is empty; give certificates in PEM",
        file.display()
    );
    Ok(pem)
}

async fn get(client: &Client) -> Result<GetDomainResponse> {
    let request = GetDomainRequest {};
    Ok(call!(client, DomainServiceClient::get_domain, request).await?)
}

fn describe(shown: &GetDomainResponse) -> String {
    let Some(domain) = &shown.domain else {
        return "The cluster has no domain. Set one with `fleet-cluster domain set NAME`.".into();
    };
    let time = |at: Option<Timestamp>| at.map(|at| Timestamp { nanos: 0, ..at }.to_string());
    let certificate = match time(shown.expire_time) {
        Some(end) => format!("ends at {end}"),
        None if domain.acme_directory.is_empty() => "each node's own, from [webhooks]".into(),
        None => "none yet".into(),
    };
    let next = time(shown.next_order_time).or(shown.ordering.then(|| "under way".into()));
    let provider = shown.login_provider.clone().unwrap_or_default();
    let session = provider.session_ttl.map(|it| passed(it.seconds.unsigned_abs()));
    let redirect = session.as_ref().map(|_| format!("https://{}/oidc/callback", domain.host));
    let host_name = |it: &v1::HostNameStatus| {
        let agent: String = it.agent.replacen("fleets/", "", 1).replacen("/agents/", "/", 1);
        let end = time(it.expire_time).map(|end| format!("certificate ends at {end}"));
        let failure = Some(it.failure.clone()).filter(|it| !it.is_empty());
        let parts = [Some(agent), end, it.ordering.then(|| "order under way".into()), failure];
        format!("\n  {}: {}", it.host, Vec::from_iter(parts.into_iter().flatten()).join(", "))
    };
    sheet(&[
        ("address", format!("https://{}", domain.host)),
        ("management", if domain.without_management { "off".into() } else { String::new() }),
        ("workers", domain.workers.join(", ")),
        ("certificate", certificate),
        ("authority", domain.acme_directory.clone()),
        ("next order", next.unwrap_or_default()),
        ("failure", shown.failure.clone()),
        ("host names", shown.host_names.iter().map(host_name).collect()),
        ("login at", provider.issuer),
        ("client", provider.client_id),
        ("redirect", redirect.unwrap_or_default()),
        ("session", session.unwrap_or_default()),
    ])
}

async fn set(client: &Client, domain: Option<v1::Domain>, renew: bool) -> Result<()> {
    let request = SetDomainRequest { domain, renew, request_id: request_id() };
    call!(client, DomainServiceClient::set_domain, request).await?;
    Ok(())
}

async fn await_order(client: &Client, wait: Wait) -> Result<()> {
    if wait.no_wait {
        return Ok(());
    }
    let look = || async {
        let GetDomainResponse { domain, ordering, failure, .. } = get(client).await?;
        ensure!(
            failure.is_empty() || domain.is_some_and(|it| !it.acme_directory.is_empty()),
            "the domain is set, but {failure}. Name the files of such a certificate in config.toml, \
             and restart that daemon; `fleet-cluster domain get` checks again"
        );
        ensure!(
            failure.is_empty(),
            "the order has failed: {failure}. Check that port 443 of each address of the name leads \
             to a serving node. The leader keeps trying; `fleet-cluster domain renew` tries at once"
        );
        Ok(if ordering { Err("the order is under way".into()) } else { Ok(()) })
    };
    wait_for(wait.timeout, "the domain has no new certificate", look).await
}

async fn await_host_names(client: &Client, wait: Wait) -> Result<()> {
    let look = || async {
        let names: Vec<v1::HostNameStatus> = get(client).await?.host_names;
        if let Some(name) = names.iter().find(|it| it.ordering) {
            return Ok(Err(format!("the order for {} is under way", name.host)));
        }
        if let Some(name) = names.iter().find(|it| !it.failure.is_empty()) {
            bail!(
                "the order for {} has failed: {}. Check that the name leads to the same addresses \
                 as the domain, and run `fleet-cluster domain renew --failed`",
                name.host,
                name.failure
            );
        }
        Ok(Ok(()))
    };
    wait_for(wait.timeout, "a host name has no new certificate", look).await
}

async fn set_provider(client: &Client, login: Option<Login>) -> Result<()> {
    let mut request = SetLoginProviderRequest { request_id: request_id(), ..Default::default() };
    if let Some(Login { issuer, client_id, no_secret, scopes, groups_claim, session, ca }) = login {
        let seconds = session.try_into().unwrap_or(i64::MAX);
        let session_ttl = Some(prost_types::Duration { seconds, nanos: 0 });
        let ca = read_roots(ca)?;
        if !no_secret {
            request.client_secret = secret_value::read("the client's secret", false)?;
        }
        request.login_provider =
            Some(LoginProvider { issuer, client_id, scopes, groups_claim, session_ttl, ca });
    }
    let client = client.with_attempt(DISCOVERY_MAX);
    let answer = call!(client, DomainServiceClient::set_login_provider, request).await?;
    answer.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

/// Carries out a `domain` command.
pub async fn run(global: &Global, command: Domain) -> Result<ExitCode> {
    let client = client(global)?;
    match command {
        Domain::Get => {}
        Domain::Set(Set {
            name: host,
            acme,
            ca,
            own_certificate,
            workers,
            no_management,
            wait,
        }) => {
            let acme_directory = if own_certificate { String::new() } else { acme };
            let domain = v1::Domain {
                host,
                acme_directory,
                acme_ca: read_roots(ca)?,
                workers,
                without_management: no_management,
            };
            set(&client, Some(domain), false).await?;
            await_order(&client, wait).await?;
        }
        Domain::Renew { failed, wait } => {
            let missing = "the cluster has no domain: run `fleet-cluster domain set NAME`";
            set(&client, Some(get(&client).await?.domain.context(missing)?), !failed).await?;
            await_order(&client, wait).await?;
            if !wait.no_wait {
                await_host_names(&client, wait).await?;
            }
        }
        Domain::Login(login) => set_provider(&client, Some(login)).await?,
        Domain::Clear { login: true } => set_provider(&client, None).await?,
        Domain::Clear { login: false } => set(&client, None, false).await?,
    }
    let shown = get(&client).await?;
    print(global.output, "GetDomainResponse", &shown, |_| describe(&shown))?;
    Ok(ExitCode::SUCCESS)
}
