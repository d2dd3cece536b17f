//! The `agent` commands.
//!
//! This file has the list of the commands. `definition.rs` reads the options that describe an
//! agent, and the other files carry out one command each.

mod actions;
pub mod awaited;
mod bot;
mod bot_tests;
mod change;
mod channels;
mod condition;
pub(super) mod connect;
mod create;
mod definition;
mod delete;
mod edit_bot;
mod exec;
mod home;
mod import;
pub(super) mod interrupt;
pub(super) mod logs;
pub mod ready;
mod reset_config;
mod send;
mod setup;
mod several;
pub mod sheet;
pub mod update;
mod web_chat;
mod webhooks;

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::Result;
use clap::Subcommand;
use fleet_client::Client;
use fleet_proto::v1::{
    self, ExplainAgentRequest, ListAgentsResponse, ListEventsRequest,
    agent_service_client::AgentServiceClient,
};

pub use change::Named;
pub use create::CreateAgent;

pub use self::home::{export::download, replace};
use crate::{
    args::{Global, pair, unique},
    client::{call, client},
    commands::{
        events::{self, Latest},
        idle::rest_name,
    },
    lookup::{display_agent, get_agent, get_fleet, list_labelled_agents, parse_agent},
    output::{age, columns, print, short, size},
};
use change::Change;
use condition::message;
use home::{Home, newest_copy};
use update::UpdateAgent;

/// The `agent` commands.
#[derive(Subcommand)]
pub enum Agent {
    /// Edit the persona, apology, audience or token of a bot, as its owner can on the page
    ///
    /// Needs a grant with `--may edit`. A bot that fails with the edit gets its previous settings
    /// back. Without options, the command shows the settings.
    ///
    /// Example: `fleet-cluster agent edit-bot cafe/bot --persona-file persona.md`
    EditBot(Box<edit_bot::EditBot>),
    /// Create an agent and start it on a node with room
    ///
    /// Example: `fleet-cluster agent create demo/a1 --runtime exec -- sleep 1000`
    Create(Box<CreateAgent>),
    /// Change the definition of an agent, and restart or move the agent if the change needs it
    ///
    /// Only what you type changes. An agent that does not become ready gets its previous definition
    /// back.
    ///
    /// Example: `fleet-cluster agent update demo/a1 --priority 5 --env TZ=UTC`
    #[command(alias = "set")]
    Update(Box<UpdateAgent>),
    /// Create an agent from the files of an OpenClaw that ran without a cluster
    ///
    /// The command derives the configuration, mends the absolute paths of the previous machine, and
    /// starts the agent with its conversations, accounts and scheduled jobs. The source stays as it
    /// is. Stop the previous gateway for good first.
    ///
    /// Example: `fleet-cluster agent import shop/support ~/.openclaw`
    Import(Box<import::Import>),
    /// List agents
    #[command(aliases = ["ls", "ps"])]
    List {
        /// List only agents of this fleet
        #[arg(value_name = "FLEET", conflicts_with = "named")]
        fleet: Option<String>,
        /// The fleet as an option, because users of other tools type it.
        #[arg(long = "fleet", value_name = "FLEET", hide = true)]
        named: Option<String>,
        /// List only agents with this label; may be repeated, or name several with commas
        #[arg(short, long = "label", alias = "selector", value_parser = pair, value_delimiter = ',', value_name = "KEY=VALUE")]
        labels: Vec<(String, String)>,
        /// Has no effect, because the list has all agents anyway. Users of other tools type it.
        #[arg(short, long, short_alias = 'A', alias = "all-namespaces", hide = true)]
        all: bool,
    },
    /// Show one agent: its state, its command, its limits
    #[command(aliases = ["describe", "show", "status", "inspect"])]
    Get {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
    },
    /// Show why an agent runs where it does or why it waits, and which nodes suit it
    Explain {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
    },
    /// Move an agent to another node
    ///
    /// The agent keeps serving until the new node has a current copy of its HOME, and until the
    /// agent is idle. The command ends when the agent serves again. No rebalance undoes the move.
    #[command(aliases = ["mv", "migrate"])]
    Move(interrupt::Move),
    /// Show what happened to an agent, and why
    #[command(aliases = ["event", "history"])]
    Events {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// Which events.
        #[command(flatten)]
        latest: Latest,
    },
    /// Start agents that are stopped
    ///
    /// A name with one `*` stands for a group: `fleet-cluster agent start 'shop/web-*'`
    Start(Named),
    /// Stop agents until `agent start`
    ///
    /// A name with one `*` stands for a group: `fleet-cluster agent stop 'shop/web-*'`
    Stop(Named),
    /// Stop agents and start them again on the same node; also starts parked agents
    ///
    /// An agent that works keeps serving until it is idle, for a limited time. A stopped agent
    /// starts if you give its own name.
    ///
    /// A name with one `*` stands for a group, whose stopped members stay stopped:
    /// `fleet-cluster agent restart 'shop/web-*'`
    ///
    /// This command restarts up to 16 agents at a time. After Ctrl+C, it begins no further restart,
    /// and names the agents that are left.
    Restart(interrupt::Restart),
    /// Delete agents; their HOME directories stay on disk unless you purge them
    #[command(aliases = ["rm", "remove", "del"])]
    Delete(delete::Delete),
    /// Send a message to an agent and print the reply
    ///
    /// Works from any machine with a context, wherever the agent runs. If the agent is moving to
    /// another node, the command waits for it.
    ///
    /// Example: `fleet-cluster agent send shop/support "where is order 7?"`
    #[command(aliases = ["message", "ask", "chat"])]
    Send(send::Send),
    /// List the tools of an agent, or call one of them
    ///
    /// Example: `fleet-cluster agent tools shop/support sessions_list '{}'`
    #[command(alias = "tool")]
    Tools(send::Tools),
    /// Serve a bot's web chat on this machine, and print its link
    WebChat(web_chat::WebChat),
    /// Ask a bot the questions of its tests; exits with 1 if one fails
    Test {
        /// The bot, as FLEET/AGENT
        agent: String,
    },
    /// Connect a port of this machine to a port of an agent
    ///
    /// Prints the local address. Other programs of this machine can then talk to the agent,
    /// wherever it runs, until you press Ctrl+C.
    ///
    /// Example: `fleet-cluster agent connect shop/support --open`
    #[command(aliases = ["port-forward", "forward", "proxy"])]
    Connect(connect::Connect),
    /// Run a command beside an agent, as its user and with its environment
    ///
    /// Works from any machine with a context, wherever the agent runs. The command has the rights
    /// and limits of the agent. The command and all processes that it starts end together, at the
    /// latest when the agent ends or the connection breaks.
    ///
    /// Example: `fleet-cluster agent exec demo/a1 -- ls -l`
    Exec(exec::Exec),
    /// Link an account to a channel of an agent; for WhatsApp, this shows the code to scan
    ///
    /// A WhatsApp account that demands a passkey cannot be linked.
    ///
    /// Example: `fleet-cluster agent login shop/support whatsapp`
    #[command(alias = "link")]
    Login(channels::Login),
    /// List the persons who have written to an agent and wait for admission, or admit one of them
    ///
    /// Example: `fleet-cluster agent admit shop/support +15550100`
    #[command(alias = "approve")]
    Admit(channels::Admit),
    /// Remove the keys that an agent has written into its own configuration
    ///
    /// `agent get` lists these keys. The earlier file stays in the agent's HOME.
    ResetConfig {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
    },
    /// List, replace, export and import the HOME of an agent
    #[command(subcommand, alias = "homes")]
    Home(Home),
    /// List, replay and discard the stored webhooks that an agent has not accepted
    #[command(subcommand)]
    Webhooks(webhooks::Webhooks),
    /// Show the output of an agent
    #[command(alias = "log")]
    Logs(logs::Logs),
    /// Show the tools that the model of an agent has asked for, or follow a whole fleet
    ///
    /// The agent's node writes this log, so the agent cannot edit it. The log covers the calls to
    /// models that pass a route, and has a digest in place of the arguments.
    ///
    /// Example: `fleet-cluster agent actions shop --follow`
    Actions(actions::Actions),
}

fn table(agents: &[v1::Agent], wide: bool) -> String {
    let mut header =
        vec!["AGENT", "STATE", "NODE", "HOME", "PORTS", "GENERATION", "RUNTIME", "AGE"];
    if wide {
        header.extend(["DESIRED", "PID", "STARTS", "UID", "REST", "MEMORY", "WHY HERE", "MESSAGE"]);
    }
    let rows = agents.iter().map(|agent| {
        let placement = agent.placement.clone().unwrap_or_default();
        let block = placement.port_block.unwrap_or_default();
        let ports = match block.size {
            0 => "-".into(),
            size => format!("{}-{}", block.base, block.base + size - 1),
        };
        let mut row = vec![
            display_agent(&agent.name),
            ready::state(agent),
            match placement.next_node_display_name.as_str() {
                next if next.is_empty() || !ready::is_moving(agent) => placement.node_display_name,
                next => format!("{}->{next}", placement.node_display_name),
            },
            newest_copy(&agent.home_copies),
            ports,
            agent.generation.to_string(),
            agent.spec.clone().unwrap_or_default().runtime,
            age(agent.create_time.as_ref()),
        ];
        if wide {
            row.extend([
                short(agent.desired_state().as_str_name()),
                agent.pid.to_string(),
                agent.starts.to_string(),
                agent.uid.to_string(),
                agent.load.map_or("", rest_name).to_owned(),
                agent.load.map(|load| size(load.memory_bytes)).unwrap_or_default(),
                placement.evidence,
                message(agent),
            ]);
        }
        row
    });
    condition::warn_of_unserved(agents);
    columns(&header, rows)
}

async fn explain(global: &Global, client: &Client, agent: &str) -> Result<()> {
    let request = ExplainAgentRequest { name: parse_agent(agent)?.1 };
    let call = call!(client, AgentServiceClient::explain_agent, request);
    let answer = call.await?;
    print(global.output, "ExplainAgentResponse", &answer, |_| explanation(&answer))
}

/// Returns the state of an agent, the verdict of each node, and what would help.
pub(super) fn explanation(answer: &v1::ExplainAgentResponse) -> String {
    let shown = answer.agent.clone().unwrap_or_default();
    let rows = answer.verdicts.iter().map(|verdict| {
        let name = verdict.node_display_name.clone();
        vec![name, verdict.reason.clone(), verdict.message.clone()]
    });
    let nodes = columns(&["NODE", "VERDICT", "WHY"], rows);
    let (name, state) = (display_agent(&shown.name), ready::state(&shown));
    let ways = answer.help.iter().map(|remedy| format!("\n  {}", remedy.message));
    let help = ways.collect::<String>();
    let help = if help.is_empty() { help } else { format!("\n\nWhat would help:{help}") };
    let now = format!("{name} is {state}. {}", shown.state_message);
    format!("{}\n\n{nodes}{help}", now.trim_end())
}

/// Lists all agents, the agents of a fleet, or one agent, depending on the name in `of`.
async fn show_list(
    global: &Global,
    client: &Client,
    of: Option<&str>,
    labels: BTreeMap<String, String>,
) -> Result<()> {
    let all = match of {
        Some(agent) if agent.contains('/') => {
            let answer = get_agent(client, &parse_agent(agent)?.1).await?;
            let has_labels = |agent: &v1::Agent| {
                let own = |key| agent.spec.as_ref()?.labels.get(key);
                labels.iter().all(|(key, value)| own(key) == Some(value))
            };
            let agents = answer.agent.into_iter().filter(has_labels).collect();
            ListAgentsResponse { agents, ..ListAgentsResponse::default() }
        }
        of => list_labelled_agents(client, of, labels).await?,
    };
    if let Some(name) = of.filter(|of| all.agents.is_empty() && !of.contains('/')) {
        // Fails if the fleet does not exist, because an empty table would hide that.
        get_fleet(client, name).await?;
    }
    print(global.output, "ListAgentsResponse", &all, |wide| table(&all.agents, wide))
}

/// Carries out an `agent` command.
pub async fn run(global: &Global, command: Agent) -> Result<ExitCode> {
    let client = client(global)?;
    match command {
        Agent::Create(args) => Box::pin(create::run(global, &client, *args)).await?,
        Agent::Import(args) => import::run(global, &client, *args).await?,
        Agent::Update(args) => Box::pin(update::run(global, &client, *args)).await?,
        Agent::List { fleet, named, labels, .. } => {
            show_list(global, &client, fleet.or(named).as_deref(), unique("--label", labels)?)
                .await?;
        }
        Agent::Get { agent } => {
            let (_, name) = parse_agent(&agent)?;
            let answer = get_agent(&client, &name).await?;
            let shown = answer.agent.clone().unwrap_or_default();
            print(global.output, "GetAgentResponse", &answer, |_| sheet::sheet(&shown))?;
        }
        Agent::Exec(args) => return exec::run(&client, args).await,
        Agent::Login(args) => return channels::login(global, &client, args).await,
        Agent::Admit(args) => channels::admit(global, &client, args).await?,
        Agent::EditBot(args) => edit_bot::run(global, &client, *args).await?,
        Agent::ResetConfig { agent } => reset_config::run(global, &client, &agent).await?,
        Agent::Send(args) => send::send(global, &client, args).await?,
        Agent::Test { agent } => bot_tests::run(global, &client, &agent).await?,
        Agent::WebChat(args) => web_chat::run(&client, args).await?,
        Agent::Tools(args) => send::tools(global, &client, args).await?,
        Agent::Connect(args) => connect::run(&client, args).await?,
        Agent::Explain { agent } => explain(global, &client, &agent).await?,
        Agent::Move(args) => interrupt::move_agent(&client, &args).await?,
        Agent::Events { agent, latest } => {
            let (_, agent) = parse_agent(&agent)?;
            let request = ListEventsRequest { agent, ..ListEventsRequest::default() };
            events::show(global, &client, request, latest).await?;
        }
        Agent::Home(command) => home::run(global, &client, command).await?,
        Agent::Webhooks(command) => webhooks::run(global, &client, command).await?,
        Agent::Start(named) => return change::all(&client, &named, Change::Start).await,
        Agent::Stop(named) => return change::all(&client, &named, Change::Stop).await,
        Agent::Restart(args) => return interrupt::restart(&client, &args).await,
        Agent::Delete(args) => return delete::run(&client, &args).await,
        Agent::Actions(args) => actions::show(global, &client, args).await?,
        Agent::Logs(args) => return logs::show(&client, &args).await,
    }
    Ok(ExitCode::SUCCESS)
}
