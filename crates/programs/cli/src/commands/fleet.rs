//! The `fleet` commands.

use super::allowed_hosts::{self, AllowHosts, Reach, RemoveHosts};

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use fleet_client::Client;
use fleet_manifest::words::{limits::name_new_routes, secrets::named_secrets};
use fleet_proto::v1::{
    self, CreateFleetRequest, RestartFleetRequest, UpdateFleetRequest,
    change_service_client::ChangeServiceClient, fleet_service_client::FleetServiceClient,
};
use fleet_types::units;
use prost_types::FieldMask;

use crate::{
    args::{Configuration, Global, pair, seconds, unique},
    client::{call, client, request_id},
    commands::{
        agent::sheet::limits,
        bounds::{self, BoundOptions, LimitOptions, NetworkEntry},
        budgets::{self, Limits, QuotaOptions},
        change::{
            Mask, effect,
            follow::{Follow, Followed, Trial, awaited, until_done},
        },
        hosting,
        manifest::delete,
        models,
        placement::{Wants, home_rule},
        purge, routes,
        secret::name_missing,
        upgrade::{Options, upgrade},
    },
    lookup::{get_fleet, list_fleets},
    output::{self, age, columns, labels, last, masked, print, requests},
};

/// Options that define a fleet.
#[derive(Parser)]
pub struct Definition {
    /// The configuration of all agents of the fleet.
    #[command(flatten)]
    configuration: Configuration,
    /// Label of the fleet; may be repeated
    #[arg(short, long = "label", value_parser = pair, value_name = "KEY=VALUE")]
    labels: Vec<(String, String)>,
    /// Where agents of the fleet may be placed.
    #[command(flatten)]
    wants: Wants,
    /// Number of ports for an agent that states none; 0 for the number of its runtime
    #[arg(long, value_name = "COUNT")]
    ports: Option<u32>,
    /// Priority of an agent that states none, from -1000 to 1000
    #[arg(long, allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Secret that the agents of the fleet get, see `secret set`; may be repeated
    #[arg(long = "secret", value_name = "NAME")]
    secrets: Vec<String>,
    /// Environment variable for all agents of the fleet; may be repeated
    ///
    /// An agent's own variable of the same name wins. A change restarts the agents.
    #[arg(short, long = "env", value_parser = pair, value_name = "KEY=VALUE")]
    environment: Vec<(String, String)>,
    /// Route to a provider of models, as NAME:api=FORMAT,url=URL,secret=SECRET; may be repeated
    ///
    /// FORMAT is openai, anthropic or gemini. Write agent=FLEET/AGENT in place of the url for a
    /// provider that is an agent. The node adds the secret to each call, so no agent gets it.
    ///
    /// Further keys: fallback=ROUTE or ROUTE/MODEL, timeout=TIME, allowed_models=MODEL,
    /// query=NAME=VALUE, headers=NAME=VALUE, secret_headers=NAME=SECRET, key_header=NAME,
    /// ca_file=FILE, proxy=URL and proxy_secret=SECRET. Repeat a key for each item of a list.
    ///
    /// With refusals_skip_fallbacks=true, a request that the provider refuses as invalid goes to no
    /// fallback. A route that is stated again keeps that key until you set it to false.
    ///
    /// The FORMAT http leads to any other API. It needs 'allow=METHOD /PATH', and takes user=NAME
    /// for a Basic login. idempotent=true says that the server honours Idempotency-Key.
    ///
    /// The FORMAT tcp leads to a database or any other server. It needs port=PORT, from 7410 to
    /// 7417, and takes url=tcp://HOST:PORT or an agent, and wait_for_copy=false.
    #[arg(long = "route", value_parser = routes::route, value_name = "ROUTE")]
    routes: Vec<(String, routes::Route)>,
    /// Most tokens that all agents together may use through routes on one day, like 50M; 0 for no
    /// limit
    #[arg(long, value_parser = units::tokens, value_name = "COUNT")]
    tokens_per_day: Option<u64>,
    /// Further limits for calls to models.
    #[command(flatten)]
    quota: QuotaOptions,
    /// Price of a million tokens, like main/gpt-6.1-terra,input=1,output=5; may be repeated
    ///
    /// Further keys are `cached_input`, `cache_write`, and `call` for a price of each call. A name
    /// that ends in * stands for all models that begin alike. The price applies to later calls.
    #[arg(long = "price", value_parser = budgets::price, value_name = "PRICE")]
    prices: Vec<(String, v1::ModelPrice)>,
    /// Currency of the prices and budgets, like EUR; no amount is converted
    #[arg(long, value_name = "CODE")]
    currency: Option<String>,
    /// Way in which the owner reaches you, like a mail address; the page shows it
    #[arg(long, value_name = "TEXT")]
    contact: Option<String>,
    /// Fleet whose agents may give tasks to the agents of this fleet; may be repeated
    ///
    /// The agents of one fleet may call each other only if the fleet names itself. A caller can ask
    /// an agent for anything that the agent can do.
    #[arg(long = "caller", value_name = "FLEET", value_delimiter = ',')]
    callers: Vec<String>,
    /// When an agent gets the message of a chat again: never, after-loss or default
    ///
    /// A repeat after a lost reply may run the turn a second time, with its tools. By default, only
    /// chats over HTTP are repeated.
    #[arg(long, value_name = "WHEN", value_parser = v1::ChatRepeats::from_word)]
    chat_repeats: Option<v1::ChatRepeats>,
    /// Let failed chats neither stop a change nor fail an apply [default: false]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    trials_ignore_chats: Option<bool>,
    /// Network of an agent that states none: all, internet or local [default: --max-network, but at
    /// most internet for a bot or under bounds]
    #[arg(long, value_parser = models::network)]
    network: Option<i32>,
    /// Allowed hosts of an agent that states neither hosts nor a network.
    #[command(flatten)]
    hosts: AllowHosts,
    /// Limits of an agent that states none.
    #[command(flatten)]
    limits: LimitOptions,
    /// The bounds.
    #[command(flatten)]
    bounds: BoundOptions,
}

impl Definition {
    /// Writes what the options state into a fleet.
    fn write(self, fleet: &mut v1::Fleet, mask: &mut Mask) -> Result<()> {
        mask.set("config_json", &mut fleet.config_json, self.configuration.read()?);
        mask.extend("labels", &mut fleet.labels, unique("--label", self.labels)?);
        mask.set("ports", &mut fleet.ports, self.ports);
        mask.set("priority", &mut fleet.priority, self.priority);
        mask.add("secrets", &mut fleet.secrets, self.secrets);
        mask.extend("environment", &mut fleet.environment, unique("--env", self.environment)?);
        let routes = routes::replacing(unique("--route", self.routes)?, &fleet.models);
        mask.extend("models", &mut fleet.models, routes);
        mask.set("tokens_per_day", &mut fleet.tokens_per_day, self.tokens_per_day);
        self.quota.write_fleet(fleet, mask);
        let reach = Reach::of(&mut fleet.network, &mut fleet.allowed_hosts);
        reach.write(self.network, &self.hosts.allow_host, mask);
        self.limits.write_fleet(fleet, mask);
        self.bounds.write(fleet, mask);
        mask.extend("prices", &mut fleet.prices, unique("--price", self.prices)?);
        mask.set("currency", &mut fleet.currency, self.currency);
        mask.set("contact", &mut fleet.contact, self.contact);
        mask.set("chat_repeats", &mut fleet.chat_repeats, self.chat_repeats.map(Into::into));
        mask.set("trials_ignore_chats", &mut fleet.trials_ignore_chats, self.trials_ignore_chats);
        mask.add("callers", &mut fleet.callers, self.callers);
        // The cluster keeps the callers in this order.
        fleet.callers.sort();
        self.wants.write(fleet.into(), mask)
    }
}

/// Arguments of `fleet update`.
#[derive(Parser)]
pub struct UpdateFleet {
    /// Name of the fleet
    name: String,
    /// The new values.
    #[command(flatten)]
    definition: Definition,
    /// Remove this label of the fleet; may be repeated
    #[arg(long, value_name = "KEY")]
    remove_label: Vec<String>,
    /// Let agents use nodes without this label, too; may be repeated
    #[arg(long, value_name = "KEY")]
    remove_node_label: Vec<String>,
    /// Let agents start without this secret; may be repeated
    #[arg(long, value_name = "NAME")]
    remove_secret: Vec<String>,
    /// Remove this environment variable of the fleet; may be repeated
    #[arg(long, value_name = "KEY")]
    remove_env: Vec<String>,
    /// Remove this model route; may be repeated
    #[arg(long, value_name = "NAME")]
    remove_route: Vec<String>,
    /// Remove this price; may be repeated
    #[arg(long, value_name = "ROUTE/MODEL")]
    remove_price: Vec<String>,
    /// Take no more tasks from the agents of this fleet; may be repeated
    #[arg(long, value_name = "FLEET", value_delimiter = ',')]
    remove_caller: Vec<String>,
    /// The hosts that the fleet loses.
    #[command(flatten)]
    hosts: RemoveHosts,
    /// Remove all bounds, so that deployers may change routes, keys and budgets again
    #[arg(long, conflicts_with = "version")]
    remove_bounds: bool,
    /// Give all agents of the fleet this version of their runtime, like 2026.9.6
    ///
    /// The HOME of each agent is saved first. An agent that does not become ready gets its previous
    /// version back with that HOME, and the change stops.
    #[arg(long, value_name = "VERSION")]
    version: Option<String>,
    /// Largest number of agents that may be down at the same time [default: a tenth of the fleet]
    #[arg(long, value_name = "COUNT")]
    at_once: Option<u32>,
    /// Change nothing; only show what the change would cost the agents
    #[arg(long)]
    dry_run: bool,
    /// The time of trial.
    #[command(flatten)]
    trial: Trial,
    /// Waiting for the result.
    #[command(flatten)]
    follow: Follow,
}

impl UpdateFleet {
    /// Removes from a fleet what the options name.
    fn remove(&self, fleet: &mut v1::Fleet, mask: &mut Mask) -> Result<()> {
        let name = &self.name;
        mask.set("bounds", &mut fleet.bounds, self.remove_bounds.then_some(None));
        mask.remove("labels", &mut fleet.labels, &self.remove_label);
        mask.remove("node_labels", &mut fleet.node_labels, &self.remove_node_label);
        mask.drop("secrets", &mut fleet.secrets, &self.remove_secret);
        mask.remove("environment", &mut fleet.environment, &self.remove_env);
        if let Some(unknown) = self.remove_route.iter().find(|it| !fleet.models.contains_key(*it)) {
            eprintln!("note: fleet {name} has no route {unknown}");
        }
        mask.remove("models", &mut fleet.models, &self.remove_route);
        if let Some(unknown) = self.remove_price.iter().find(|it| !fleet.prices.contains_key(*it)) {
            eprintln!("note: fleet {name} has no price for {unknown}");
        }
        mask.remove("prices", &mut fleet.prices, &self.remove_price);
        if let Some(unknown) = self.remove_caller.iter().find(|it| !fleet.callers.contains(it)) {
            eprintln!("note: fleet {name} has no caller {unknown}");
        }
        mask.drop("callers", &mut fleet.callers, &self.remove_caller);
        let hosts = [&self.definition.hosts.allow_host, &self.hosts.remove_host];
        if fleet.agents > 0 && hosts.iter().any(|it| !it.is_empty()) {
            eprintln!("note: existing agents keep their hosts: use `agent update` or `apply`");
        }
        self.hosts.write(&mut fleet.allowed_hosts, mask)
    }
}

/// Arguments of `fleet restart`.
#[derive(Parser)]
pub struct RestartFleet {
    /// Name of the fleet
    name: String,
    /// Largest number of agents that may be down at the same time [default: a tenth of the fleet]
    #[arg(long, value_name = "COUNT")]
    at_once: Option<u32>,
    /// Restart nothing; only show which agents would be restarted
    #[arg(long)]
    dry_run: bool,
    /// The time of trial.
    #[command(flatten)]
    trial: Trial,
    /// Waiting for the result.
    #[command(flatten)]
    follow: Follow,
}

/// The `fleet` commands.
#[derive(Subcommand)]
pub enum Fleet {
    /// Create a fleet
    ///
    /// The placement options apply to agents of the fleet that do not state them.
    ///
    /// Example: `fleet-cluster fleet create shop --label team=sales --spread-by rack`
    Create {
        /// Name of the fleet
        name: String,
        /// The fleet's definition.
        #[command(flatten)]
        definition: Box<Definition>,
        /// Take over the HOMEs, secrets and tasks of a deleted fleet of this name
        #[arg(long)]
        adopt: bool,
    },
    /// Change the settings of a fleet, and give its agents a new configuration
    ///
    /// Only what you type changes. A new configuration reaches one agent first, and then a tenth of
    /// the fleet at a time. The other settings apply to agents that are created later.
    ///
    /// Example: `fleet-cluster fleet update shop --config-file models.json --at-once 5`
    #[command(alias = "set")]
    Update(Box<UpdateFleet>),
    /// Restart the running agents of a fleet, one first and then a tenth at a time
    ///
    /// The restart is a change: it stops at an agent that does not become ready, and the `change`
    /// commands steer it. Each agent keeps the definition that it has. Stopped agents stay stopped.
    ///
    /// Example: `fleet-cluster fleet restart shop --at-once 2`
    Restart(RestartFleet),
    /// The commands of an operator who hosts bots.
    #[command(flatten)]
    Hosting(hosting::Hosting),
    /// List the fleets
    #[command(alias = "ls")]
    List,
    /// Show one fleet with its settings
    #[command(aliases = ["describe", "show", "status", "inspect"])]
    Get {
        /// Name of the fleet
        name: String,
    },
    /// Delete a fleet
    ///
    /// A fleet with agents is deleted only if you say how many agents you expect to lose. Grants
    /// lose the fleet. HOME directories and secrets stay until you purge them, or until a new fleet
    /// adopts them.
    ///
    /// Example: `fleet-cluster fleet delete shop --with-agents 12`
    #[command(aliases = ["rm", "remove", "del"])]
    Delete {
        /// Name of the fleet
        name: String,
        /// Also delete the agents of the fleet, if their number is this one
        #[arg(long, value_name = "COUNT")]
        with_agents: Option<usize>,
        /// Also erase its secrets, HOMEs, logs and tasks; this cannot be undone
        ///
        /// Needs an admin, and works for a fleet that was deleted earlier, too. The usage stays for
        /// the bill. The cluster finishes the purge even if you interrupt the command.
        #[arg(long)]
        purge: bool,
        /// Longest time to wait until the agents have stopped, like 90s or 5m
        #[arg(long, default_value = "5m", value_parser = seconds, value_name = "TIME")]
        timeout: u64,
    },
}

fn table(fleets: &[v1::Fleet]) -> String {
    let rows = fleets.iter().map(|fleet| {
        let labels: Vec<_> = fleet.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        vec![
            last(&fleet.name).to_owned(),
            fleet.agents.to_string(),
            labels.join(","),
            age(fleet.create_time.as_ref()),
        ]
    });
    columns(&["FLEET", "AGENTS", "LABELS", "AGE"], rows)
}

/// Returns a line for each known fact about a fleet.
fn sheet(answer: &v1::GetFleetResponse) -> String {
    let fleet = &answer.fleet.clone().unwrap_or_default();
    let used = answer.bounds_used.as_ref();
    let suspended = answer.suspend_time.as_ref().map(|since| {
        format!("{} ago. {}", age(Some(since)), answer.suspend_message).trim_end().to_owned()
    });
    let in_force = fleet.in_force.as_ref().map(|_| {
        let name = last(&fleet.name);
        format!(
            "not all of these settings; `change status {name}` says which change is unfinished, and \
             `export {name} --in-force` shows the others"
        )
    });
    let number = |value: i64| if value == 0 { String::new() } else { value.to_string() };
    let lines = [
        ("fleet", last(&fleet.name).to_owned()),
        ("id", fleet.unique_id.clone()),
        ("suspended", suspended.unwrap_or_default()),
        ("agents", fleet.agents.to_string()),
        ("labels", labels(&fleet.labels)),
        ("age", age(fleet.create_time.as_ref())),
        ("only on", labels(&fleet.node_labels)),
        ("requests", requests(fleet.requests)),
        ("limits", limits(&fleet.limits.unwrap_or_default().into())),
        ("network", NetworkEntry(fleet.network).name().into()),
        ("hosts", allowed_hosts::line(fleet.allowed_hosts.as_ref())),
        ("bounds", fleet.bounds.as_ref().map(|it| bounds::in_words(it, used)).unwrap_or_default()),
        ("version", fleet.runtime_version.clone()),
        ("nodes", if fleet.apart { "distinct".into() } else { String::new() }),
        ("spread by", fleet.spread_by.clone()),
        ("home", home_rule(fleet.home)),
        ("ports", number(fleet.ports.into())),
        ("priority", number(fleet.priority.into())),
        ("secrets", fleet.secrets.join(", ")),
        ("models", routes::routes(&fleet.models)),
        ("health", routes::health(&answer.route_health)),
        ("budget", Limits::of_fleet(fleet).line()),
        ("prices", budgets::prices(&fleet.prices)),
        ("currency", fleet.currency.clone()),
        ("contact", fleet.contact.clone()),
        ("callers", fleet.callers.join(", ")),
        ("repeats", if fleet.chat_repeats == 0 { "" } else { fleet.chat_repeats().word() }.into()),
        ("trials", if fleet.trials_ignore_chats { "ignore failed chats" } else { "" }.into()),
        // Only the names, because the values may be secrets.
        ("environment", fleet.environment.keys().cloned().collect::<Vec<_>>().join(" ")),
        ("files", output::files(fleet.files.as_ref())),
        ("config", masked::yaml(&fleet.config_json)),
        ("hidden", output::hidden(fleet.values_hidden)),
        ("in force", in_force.unwrap_or_default()),
    ];
    output::sheet(&lines)
}

async fn create(
    global: &Global,
    client: &Client,
    name: String,
    fleet: v1::Fleet,
    adopt: bool,
) -> Result<()> {
    let (fleet_id, fleet) = (name.clone(), Some(fleet));
    let request = CreateFleetRequest { fleet_id, fleet, adopt, request_id: request_id() };
    let call = call!(client, FleetServiceClient::create_fleet, request);
    let answer = call.await?;
    print(global.output, "CreateFleetResponse", &answer, |_| format!("fleet {name} created"))
}

/// Says whose agents may give tasks to the agents of a fleet.
fn callers_in_words(fleet: &v1::Fleet, is_dry_run: bool) -> String {
    let takes = if is_dry_run { "would take" } else { "takes" };
    let callers =
        if fleet.callers.is_empty() { "no fleet".into() } else { fleet.callers.join(", ") };
    format!("fleet {} {takes} tasks from the agents of {callers}", last(&fleet.name))
}

/// Changes the settings of a fleet, and waits until its agents have them.
pub(super) async fn update(global: &Global, client: &Client, args: UpdateFleet) -> Result<()> {
    let name = args.name.clone();
    let before = get_fleet(client, &name).await?.fleet.unwrap_or_default();
    let (mut fleet, mut mask) = (before.clone(), Mask::default());
    args.remove(&mut fleet, &mut mask)?;
    args.definition.write(&mut fleet, &mut mask)?;
    fleet_manifest::older_leader::require(client, &[&fleet]).await?;
    name_new_routes(&crate::output::note, &name, &before, &fleet);
    models::name_missing_providers(client, &fleet).await;
    if let Some(version) = &args.version {
        name_missing(client, &name, &named_secrets(&fleet)).await?;
        let options = Options {
            at_once: args.at_once.unwrap_or_default(),
            trial_seconds: args.trial.seconds(),
            dry_run: args.dry_run,
        };
        return upgrade(global, client, fleet, version, options, args.follow).await;
    }
    mask.require_some()?;
    name_missing(client, &name, &named_secrets(&fleet)).await?;
    let is_same = fleet == before;
    let are_routes_changed = (&fleet.models, &fleet.prices, Limits::of_fleet(&fleet))
        != (&before.models, &before.prices, Limits::of_fleet(&before));
    let callers = (fleet.callers != before.callers).then(|| callers_in_words(&fleet, args.dry_run));
    let request = UpdateFleetRequest {
        api_version: fleet_proto::later_fields::API_VERSION,
        fleet: Some(v1::Fleet { name: format!("fleets/{name}"), ..fleet }),
        update_mask: Some(FieldMask { paths: mask.paths("") }),
        request_id: request_id(),
        validate_only: args.dry_run,
        at_once: args.at_once.unwrap_or_default(),
        trial_seconds: args.trial.seconds(),
    };
    let answer = call!(client, ChangeServiceClient::update_fleet, request).await?;
    let effects = effect::lines(&answer.effects).join("\n");
    let mut changes = awaited(&answer.unfinished, &mask.paths("fleet."), is_same);
    let text = match (is_same, effects.as_str()) {
        (true, _) if !changes.is_empty() => {
            "nothing would change: these settings are asked for already, and not in force yet"
                .into()
        }
        (true, _) => format!("nothing would change: fleet {name} has these settings already"),
        (_, "") if !are_routes_changed && callers.is_some() => callers.unwrap_or_default(),
        (_, "") if are_routes_changed && !args.dry_run => {
            format!("the routes and budgets of fleet {name} are in force within seconds")
        }
        (_, "") if are_routes_changed => format!(
            "the routes or budgets of fleet {name} would change, and no agent would restart"
        ),
        (_, "") => format!("the agents of fleet {name} go on as they are"),
        (_, effects) => effects.to_owned(),
    };
    print(global.output, "UpdateFleetResponse", &answer, |_| text)?;
    if args.dry_run {
        return Ok(());
    }
    if !answer.effects.is_empty() {
        changes.push(Followed::new(&name, answer.change_number));
    }
    until_done(client, &changes, args.follow).await
}

/// Restarts the agents of a fleet one after the other.
async fn restart(global: &Global, client: &Client, args: RestartFleet) -> Result<()> {
    let request = RestartFleetRequest {
        fleet: format!("fleets/{}", args.name),
        request_id: request_id(),
        validate_only: args.dry_run,
        at_once: args.at_once.unwrap_or_default(),
        trial_seconds: args.trial.seconds(),
    };
    let answer = call!(client, ChangeServiceClient::restart_fleet, request).await?;
    print(global.output, "RestartFleetResponse", &answer, |_| match &answer.effects[..] {
        [] => format!("fleet {} has no agents", args.name),
        effects => effect::lines(effects).join("\n"),
    })?;
    if args.dry_run || answer.effects.is_empty() {
        return Ok(());
    }
    until_done(client, &[Followed::new(&args.name, answer.change_number)], args.follow).await
}

/// Carries out a `fleet` command.
pub async fn run(global: &Global, command: Fleet) -> Result<ExitCode> {
    let client = client(global)?;
    match command {
        Fleet::Create { name, definition, adopt } => {
            let mut fleet = v1::Fleet::default();
            definition.write(&mut fleet, &mut Mask::default())?;
            fleet_manifest::older_leader::require(&client, &[&fleet]).await?;
            models::name_missing_providers(&client, &fleet).await;
            name_missing(&client, &name, &named_secrets(&fleet)).await?;
            create(global, &client, name, fleet, adopt).await?;
        }
        Fleet::Update(args) => update(global, &client, *args).await?,
        Fleet::Restart(args) => restart(global, &client, args).await?,
        Fleet::Hosting(command) => hosting::run(global, &client, command).await?,
        Fleet::List => {
            let all = list_fleets(&client).await?;
            print(global.output, "ListFleetsResponse", &all, |_| table(&all.fleets))?;
        }
        Fleet::Get { name } => {
            let answer = get_fleet(&client, &name).await?;
            print(global.output, "GetFleetResponse", &answer, |_| sheet(&answer))?;
        }
        Fleet::Delete { name, with_agents, timeout, purge: true } => {
            purge::run(global, &client, &name, with_agents.unwrap_or(0), timeout).await?;
        }
        Fleet::Delete { name, with_agents, timeout, purge: false } => {
            delete::fleet(&client, &name, with_agents, timeout).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
