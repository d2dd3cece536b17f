//! The `access` commands.

use std::{
    fs::{File, Permissions},
    io::{Write, stdout},
    os::{fd::AsFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, Subcommand, ValueEnum, builder::NonEmptyStringValueParser};
use fleet_client::{Client, Context, lookup::context_for_grant};
use fleet_proto::v1::{
    self, ConfirmGrantRequest, CreateGrantRequest, EndCertificatesRequest, GetCallerRequest,
    GrantRole, ListGrantsRequest, ListGrantsResponse, RevokeGrantRequest,
    grant_service_client::GrantServiceClient,
};
use fleet_runtime::clock;
use tempfile::NamedTempFile;

use crate::{
    args::{Global, seconds},
    client::{call, chosen_context, client_with, request_id},
    commands::{
        bounds::{self, BoundOptions},
        change::Mask,
        web,
    },
    lookup::list_fleets,
    output::{self, age, columns, file, last, passed, print},
};

/// Arguments of `access`.
#[derive(Parser)]
pub struct Access {
    /// Use the keys of this machine and no context file; needs root on a voter
    ///
    /// This is the way back in when all grants of admins are lost, expired or revoked.
    #[arg(long, global = true)]
    own_keys: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create a grant, and print a context file for its holder; it cannot be shown again
    ///
    /// Example: `fleet-cluster access grant app --role caller --fleet shop --for 90d > app.json`
    #[command(aliases = ["create", "add"])]
    Grant(Box<Grant>),
    /// List the grants, without their tokens
    #[command(alias = "ls")]
    List,
    /// Revoke a grant, and end the commands, logs and connections that its holder has open
    #[command(aliases = ["delete", "rm", "remove"])]
    Revoke {
        /// Name of the grant
        name: String,
    },
    /// Let grants work again after a restore of the cluster
    ///
    /// A restore switches all grants off, because its backup cannot know of a later revocation.
    Confirm {
        /// Names of the grants
        #[arg(required_unless_present = "all", value_name = "NAME")]
        names: Vec<String>,
        /// Confirm all grants; first revoke again those that you revoked after the backup
        #[arg(long, conflicts_with = "names")]
        all: bool,
    },
    /// Refuse all contexts with certificates from now on, for good
    ///
    /// Give everybody a grant first; `audit --by certificate` shows whether certificates are still
    /// in use. Run this command with a grant, or with --own-keys.
    EndCertificates,
    /// Show your own name and rights
    Whoami,
    /// Print the certificate of the cluster's CA, with which other programs recognise the nodes
    Authority,
}

/// Arguments of `access grant`.
#[derive(Parser)]
struct Grant {
    /// Name of the person or program, which the audit shows
    name: String,
    /// The holder's rights
    #[arg(long, value_enum, ignore_case = true)]
    role: Role,
    /// Limit the rights to this fleet, which need not exist yet; may be repeated
    #[arg(long = "fleet", value_name = "FLEET", value_delimiter = ',')]
    fleets: Vec<String>,
    /// Further right of an owner, a deployer or a provisioner; may be repeated
    ///
    /// With conversations, the holder reads and takes over the chats of guests, and blocks and
    /// erases guests. With edit, the holder changes persona, apology, audience and tokens of bots.
    /// With approve, the holder reads, approves and declines the tasks that wait for an approval.
    #[arg(long, value_name = "RIGHT", value_delimiter = ',')]
    #[arg(value_parser = ["conversations", "edit", "approve"])]
    may: Vec<String>,
    /// Lifetime of the grant, like 12h or 90d, or `forever`
    #[arg(long = "for", default_value = "90d", value_parser = lifetime, value_name = "TIME")]
    lifetime: Lifetime,
    /// Replace the present or expired grant of this name, and keep its tasks and sessions
    #[arg(long)]
    renew: bool,
    /// Print only the token, for a program that calls the API
    #[arg(long)]
    token: bool,
    /// Print only a link to the page at this address, like `https://bots.example.com`
    ///
    /// The link is an invitation, which logs one browser in within 7 days.
    #[arg(long, value_parser = web::public_address, conflicts_with = "token", value_name = "URL")]
    page: Option<http::Uri>,
    /// Let the link of --page log any browser in, until the grant ends; keep it like a password
    #[arg(long, requires = "page", conflicts_with = "once")]
    reusable: bool,
    /// States the default of --page.
    #[arg(long, requires = "page", hide = true)]
    once: bool,
    /// Print no token: the person with this verified address logs in; see `domain login`
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["token", "page", "save", "group"])]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    email: Option<String>,
    /// Like --email, for all members of this group at the login provider
    #[arg(long, conflicts_with_all = ["token", "page", "save"])]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Write into this new file, which only you can read, and not to standard output
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Beginning of the names of a provisioner's fleets and grants, like shop-
    #[arg(long, value_name = "PREFIX", required_if_eq("role", "provisioner"))]
    fleet_prefix: Option<String>,
    /// Most fleets of a provisioner
    #[arg(long, value_name = "COUNT", required_if_eq("role", "provisioner"))]
    max_fleets: Option<u32>,
    /// Address of a provider or a proxy that a provisioner's routes may name; may be repeated
    #[arg(long = "provider", value_name = "URL")]
    providers: Vec<String>,
    /// The widest bounds that a provisioner may give a fleet.
    #[command(flatten)]
    bounds: BoundOptions,
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    /// Reads states, events and usage; no logs and no values
    Viewer,
    /// Lists agents, and sends them messages and tasks
    Caller,
    /// Chats, links channels, admits persons, restarts, and reads logs and usage; needs --fleet
    Owner,
    /// Like a viewer, and reads logs, moves and restarts agents, and looks after nodes
    Operator,
    /// Does everything with fleets and agents
    Deployer,
    /// Creates, suspends and purges the fleets with a prefix, and invites their owners
    Provisioner,
    /// Does everything
    Admin,
}

/// A lifetime in seconds; none for a grant that never expires.
#[derive(Clone, Copy)]
struct Lifetime(Option<u64>);

fn lifetime(text: &str) -> Result<Lifetime, String> {
    if ["forever", "ever"].contains(&text.to_lowercase().as_str()) {
        return Ok(Lifetime(None));
    }
    seconds(text).map(|it| Lifetime(Some(it))).map_err(|why| format!("{why}; or write forever"))
}

fn role_name(role: GrantRole) -> String {
    role.as_str_name().trim_start_matches("GRANT_ROLE_").to_lowercase()
}

/// Returns the role with the further rights, such as `owner+edit`.
fn rights(role: GrantRole, grant: &v1::Grant) -> String {
    [&[role_name(role)], &grant.may[..]].concat().join("+")
}

/// Returns the people who log in to a grant; empty for a grant with a token.
fn people(grant: &v1::Grant) -> String {
    match grant.login_group.as_str() {
        "" => grant.login_email.clone(),
        group => format!("group {group}"),
    }
}

fn fleets(grant: &v1::Grant) -> String {
    if grant.fleet_ids.is_empty() { "all".into() } else { grant.fleet_ids.join(",") }
}

fn expiry(grant: &v1::Grant) -> String {
    let ends = [grant.expire_time, grant.invitation_expire_time].into_iter().flatten();
    let Some(at) = ends.min_by_key(|it| it.seconds) else { return "never".into() };
    let condition = if grant.expire_time == Some(at) { "" } else { " unless accepted" };
    match u64::try_from(at.seconds).unwrap_or(0).checked_sub(clock::now().0 / 1_000) {
        Some(left) if left > 0 => format!("in {}{condition}", passed(left)),
        _ => "expired".into(),
    }
}

/// Creates the temporary file that becomes `path`, which must not exist.
fn new_file(path: &Path) -> Result<NamedTempFile> {
    let shown = path.display();
    ensure!(!path.exists(), "{shown} exists already: move it away, or choose another file");
    NamedTempFile::new_in(file::directory_of(path)).with_context(|| format!("cannot write {shown}"))
}

/// Writes a secret to standard output. A file behind a `>` becomes private first.
fn print_privately(text: &str) -> Result<()> {
    let mut output = File::from(stdout().as_fd().try_clone_to_owned()?);
    if output.metadata()?.is_file()
        && output.set_permissions(Permissions::from_mode(0o600)).is_err()
    {
        eprintln!("warning: others may be able to read the file: chmod 600 it");
    }
    Ok(writeln!(output, "{text}")?)
}

/// Returns the limits of a provisioner; none if no option states any.
fn provisioning(args: &Grant) -> Option<v1::Provisioning> {
    let mut widest = v1::Fleet::default();
    args.bounds.write(&mut widest, &mut Mask::default());
    let limits = v1::Provisioning {
        fleet_prefix: args.fleet_prefix.clone().unwrap_or_default(),
        fleets: args.max_fleets.unwrap_or_default(),
        bounds: widest.bounds,
        provider_urls: args.providers.clone(),
    };
    (limits != v1::Provisioning::default()).then_some(limits)
}

fn request(args: &Grant) -> CreateGrantRequest {
    let role = match args.role {
        Role::Viewer => GrantRole::Viewer,
        Role::Caller => GrantRole::Caller,
        Role::Owner => GrantRole::Owner,
        Role::Operator => GrantRole::Operator,
        Role::Deployer => GrantRole::Deployer,
        Role::Provisioner => GrantRole::Provisioner,
        Role::Admin => GrantRole::Admin,
    };
    let seconds = args.lifetime.0.map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX));
    CreateGrantRequest {
        grant_id: args.name.clone(),
        role: role.into(),
        fleet_ids: args.fleets.clone(),
        may: args.may.clone(),
        invitation: args.once || (args.page.is_some() && !args.reusable),
        renew: args.renew,
        provisioning: provisioning(args),
        login_email: args.email.clone().unwrap_or_default(),
        login_group: args.group.clone().unwrap_or_default(),
        ttl: seconds.map(|seconds| prost_types::Duration { seconds, nanos: 0 }),
        never_expires: seconds.is_none(),
        request_id: request_id(),
    }
}

async fn grant(client: &Client, own: Context, args: Grant) -> Result<()> {
    // Do first whatever can fail, because the token is lost if the command fails after the call.
    let new = args.save.as_deref().map(new_file).transpose()?;
    let context = context_for_grant(client, own).await?;
    let request = request(&args);
    if request.provisioning.is_some() {
        fleet_manifest::older_leader::require_for(client, "--fleet-prefix").await?;
    }
    if request.renew {
        fleet_manifest::older_leader::require_for(client, "--renew").await?;
    }
    let names_fleets: bool = !args.fleets.is_empty() || args.fleet_prefix.is_some();
    let known = if names_fleets { list_fleets(client).await?.fleets } else { Vec::new() };
    let answer = call!(client, GrantServiceClient::create_grant, request).await?;
    let people = answer.grant.as_ref().map(people).unwrap_or_default();
    let text = match &args.page {
        Some(url) => web::grant_link(url, &answer.token),
        None if args.token => answer.token,
        None => serde_json::to_string_pretty(&Context { token: answer.token, ..context })?,
    };
    let name = &args.name;
    let written = match new.zip(args.save.as_deref()) {
        Some((mut new, path)) => {
            writeln!(new, "{text}").map_err(Into::into).and_then(|()| file::save(new, path, false))
        }
        None if !people.is_empty() => Ok(()),
        None => print_privately(&text),
    };
    written
        .with_context(|| format!("the token is lost: run `access revoke {name}`, and try again"))?;
    for fleet in args.fleets.iter().filter(|it| known.iter().all(|known| last(&known.name) != *it))
    {
        eprintln!("note: there is no fleet {fleet} yet");
    }
    let mut covered: Vec<String> = known.iter().map(|it| last(&it.name).to_owned()).collect();
    covered.retain(|name| args.fleet_prefix.as_ref().is_some_and(|it| name.starts_with(it)));
    if !covered.is_empty() {
        eprintln!(
            "note: the grant covers fleets that exist: {}",
            fleet_text::words::some_of(&covered)
        );
    }
    let grant = answer.grant.unwrap_or_default();
    let next = match people.as_str() {
        "" if grant.invitation_expire_time.is_some() => "Its link logs one browser in".into(),
        "" => "Its token cannot be shown again".into(),
        // A plain login takes only the first grant of a person who has several.
        people => {
            format!("The page now lets {people} log in to it at /oidc/start?grant={}", args.name)
        }
    };
    eprintln!(
        "grant {name}: role {}, fleets {}, expires {}. {next}.",
        rights(grant.role(), &grant),
        fleets(&grant),
        expiry(&grant)
    );
    Ok(())
}

async fn all_grants(client: &Client) -> Result<ListGrantsResponse> {
    let mut all = ListGrantsResponse::default();
    loop {
        let request = ListGrantsRequest { page_size: 0, page_token: all.next_page_token };
        let page = call!(client, GrantServiceClient::list_grants, request).await?;
        all = ListGrantsResponse { grants: [all.grants, page.grants].concat(), ..page };
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

async fn confirm(client: &Client, mut names: Vec<String>, all: bool) -> Result<()> {
    if all {
        let grants = all_grants(client).await?.grants.into_iter().filter(|it| it.unconfirmed);
        names.extend(grants.map(|it| last(&it.name).to_owned()));
    }
    if names.is_empty() {
        eprintln!("no grant waits for a confirmation");
    }
    for name in names {
        let request =
            ConfirmGrantRequest { name: format!("grants/{name}"), request_id: request_id() };
        call!(client, GrantServiceClient::confirm_grant, request).await?;
        eprintln!("grant {name} is confirmed");
    }
    Ok(())
}

async fn list(global: &Global, client: &Client) -> Result<()> {
    let all: ListGrantsResponse = all_grants(client).await?;
    let has_logins = all.grants.iter().any(|it| !people(it).is_empty());
    let rows = all.grants.iter().map(|it| {
        let created = age(it.create_time.as_ref());
        let end: String = expiry(it) + if it.unconfirmed { " (unconfirmed)" } else { "" };
        let row = [last(&it.name).into(), rights(it.role(), it), fleets(it), end, created];
        row.into_iter().chain(has_logins.then(|| people(it))).collect()
    });
    let mut header = vec!["GRANT", "ROLE", "FLEETS", "EXPIRES", "AGE"];
    header.extend(has_logins.then_some("LOGIN"));
    let table = |_| columns(&header, rows);
    print(global.output, "ListGrantsResponse", &all, table)?;
    if all.certificates_end_time.is_none() {
        eprintln!("Contexts with certificates may do everything, until `access end-certificates`.");
    }
    Ok(())
}

async fn whoami(global: &Global, client: &Client) -> Result<()> {
    let request = GetCallerRequest {};
    let answer = call!(client, GrantServiceClient::get_caller, request).await?;
    let grant = answer.grant.clone().unwrap_or_default();
    let limits = grant.provisioning.clone().unwrap_or_default();
    let facts = [
        ("name", answer.caller.clone()),
        ("role", rights(answer.role(), &grant)),
        ("fleets", fleets(&grant)),
        ("most fleets", grant.provisioning.iter().map(|it| it.fleets.to_string()).collect()),
        ("most bounds", limits.bounds.iter().map(|it| bounds::in_words(it, None)).collect()),
        ("providers", limits.provider_urls.join(" ")),
        ("expires", answer.grant.as_ref().map(expiry).unwrap_or_default()),
    ];
    print(global.output, "GetCallerResponse", &answer, |_| output::sheet(&facts))
}

/// Carries out an `access` command.
pub async fn run(global: &Global, args: Access) -> Result<ExitCode> {
    let context = chosen_context(global, args.own_keys)?;
    let client = client_with(global, &context)?;
    match args.command {
        Command::Grant(args) => grant(&client, context, *args).await?,
        Command::List => list(global, &client).await?,
        Command::Revoke { name } => {
            let request =
                RevokeGrantRequest { name: format!("grants/{name}"), request_id: request_id() };
            call!(client, GrantServiceClient::revoke_grant, request).await?;
            eprintln!("grant {name} is revoked");
            // The command has succeeded even if the caller has just revoked its own grant.
            let request = GetCallerRequest {};
            let own = call!(client, GrantServiceClient::get_caller, request).await;
            if own.is_err_and(|status| status.code() == tonic::Code::Unauthenticated) {
                eprintln!(
                    "warning: this was your own grant. If no other admin is left, root on a voter can run \
 `fleet-cluster access grant NAME --role admin --own-keys`"
                );
            }
        }
        Command::Confirm { names, all } => confirm(&client, names, all).await?,
        Command::EndCertificates => {
            let request = EndCertificatesRequest { request_id: request_id() };
            call!(client, GrantServiceClient::end_certificates, request).await?;
            eprintln!(
                "contexts with certificates work no longer; root on a voter needs no context"
            );
        }
        Command::Authority => print!("{}", context.ca_pem),
        Command::Whoami => whoami(global, &client).await?,
    }
    Ok(ExitCode::SUCCESS)
}
