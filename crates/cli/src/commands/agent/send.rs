//! The commands `agent send` and `agent tools`, which talk to agents.

use std::{
    io::{self, IsTerminal, Write},
    path::Path,
    sync::Mutex,
    time::Duration,
};

use anyhow::{Result, bail};
use clap::Args;
use fleet_client::Client;
use fleet_proto::{
    error::reason,
    v1::{
        InvokeToolRequest, ListToolsRequest, SendMessageRequest, SendMessageResponse,
        access_service_client::AccessServiceClient, send_message_response::Part,
    },
};
use fleet_text::Text;
use tonic::{Code, Status, Streaming};

use crate::{
    args::{Format, Global, seconds},
    client::{call, request_id, wait_for},
    exit::{REFUSED, Refused},
    lookup::parse_agent,
    output::{columns, print},
};

/// Longest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Pause before a message is sent again to an agent that has refused the message for now.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);

/// Arguments of `agent send`.
#[derive(Args)]
pub struct Send {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// The message [default: read from standard input]
    text: Option<String>,
    /// Name of the conversation to continue or to begin [default: the agent's main conversation]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    session: String,
    /// Name of the agent inside, if one process runs several
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    to: String,
    /// Longest time to wait until the agent can be reached, such as 30s or 5m
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = seconds)]
    timeout: u64,
}

/// Arguments of `agent tools`.
#[derive(Args)]
pub struct Tools {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// Name of the tool to call [default: list the tools]
    tool: Option<String>,
    /// Arguments of the tool, as a JSON object
    #[arg(value_name = "JSON", default_value = "{}", hide_default_value = true)]
    arguments: String,
    /// Name of the conversation in which the tool works
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    session: String,
    /// Name of the agent inside, if one process runs several
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    to: String,
}

fn read_text() -> Result<String> {
    if io::stdin().is_terminal() {
        eprintln!("type the message, and end it with Ctrl+D");
    }
    Ok(Text::read(Path::new("-"), MESSAGE_BYTES_MAX)?.text)
}

/// Sends a message once the agent takes it. Returns the first answer, and the further answers.
async fn begin(
    client: &Client,
    request: &SendMessageRequest,
    args: &Send,
) -> Result<(Option<SendMessageResponse>, Streaming<SendMessageResponse>)> {
    let current = Mutex::new(request.clone());
    let look = || async {
        let request = current.lock().expect("no holder panics").clone();
        let mut answers = match call!(client, AccessServiceClient::send_message, request).await {
            Ok(answers) => answers,
            // The agent may be on its way to another node. The repeat has the same request id.
            Err(status) if status.code() == Code::Unavailable => {
                return Ok(Err(status.message().into()));
            }
            Err(status) => return Err(status.into()),
        };
        match answers.message().await {
            Ok(first) => Ok(Ok((first, answers))),
            Err(status) if reason(&status).as_deref() == Some("AGENT_NOT_NOW") => {
                // The agent has not acted, but may answer the same id with the same refusal.
                current.lock().expect("no holder panics").request_id = request_id();
                tokio::time::sleep(REFUSAL_PAUSE).await;
                Ok(Err(status.message().into()))
            }
            Err(status) => Err(lost(&args.agent, status)),
        }
    };
    let what = format!("agent {} cannot be reached", args.agent);
    wait_for(args.timeout, &what, look).await
}

/// Explains an error after the agent may have got the request.
fn lost(agent: &str, error: Status) -> anyhow::Error {
    if reason(&error).is_some() {
        return error.into();
    }
    let text = format!(
        "the connection broke before agent {agent} had answered, and the agent may have acted already: \
         {} [REPLY_LOST]",
        error.message()
    );
    Refused { text, exit: REFUSED }.into()
}

/// Sends a message and prints the reply as the agent writes it.
pub async fn send(global: &Global, client: &Client, args: Send) -> Result<()> {
    let (_, name) = parse_agent(&args.agent)?;
    let text = match &args.text {
        Some(text) if text != "-" => text.clone(),
        _ => read_text()?,
    };
    let (session, to, request_id) = (args.session.clone(), args.to.clone(), request_id());
    let request = SendMessageRequest { name, text, session, to, request_id, no_commands: false };
    let (mut next, mut answers) = begin(client, &request, &args).await?;
    // A script gets the final text only, because an agent may revise what it wrote first.
    let is_for_people = matches!(global.output, Format::Table | Format::Wide);
    let shows_parts = io::stdout().is_terminal() && is_for_people;
    let mut shown: String = String::new();
    while let Some(answer) = next {
        match &answer.part {
            Some(Part::Delta(text)) if shows_parts => {
                shown.extend(text.split_whitespace());
                print!("{text}");
                io::stdout().flush()?;
            }
            Some(Part::Reply(text)) if !shown.is_empty() => {
                println!();
                // An agent may stream a note, and then send its reply in one piece.
                if !shown.contains(&text.split_whitespace().collect::<String>()) {
                    println!("{text}");
                }
                return Ok(());
            }
            Some(Part::Reply(text)) => {
                return print(global.output, "SendMessageResponse", &answer, |_| text.clone());
            }
            _ => {}
        }
        next = answers.message().await.map_err(|error| lost(&args.agent, error))?;
    }
    bail!("agent {} ended the conversation without a reply", args.agent)
}

/// Lists the tools of an agent, or calls one of them.
pub async fn tools(global: &Global, client: &Client, args: Tools) -> Result<()> {
    let (_, name) = parse_agent(&args.agent)?;
    // Tools may take as long as they like.
    let client = client.with_attempt(Duration::from_secs(3_600));
    let Some(tool) = args.tool else {
        let request = ListToolsRequest { name, to: args.to };
        let answer = call!(client, AccessServiceClient::list_tools, request).await?;
        return print(global.output, "ListToolsResponse", &answer, |_| {
            let row =
                |tool: &fleet_proto::v1::Tool| vec![tool.name.clone(), tool.description.clone()];
            columns(&["TOOL", "DESCRIPTION"], answer.tools.iter().map(row))
        });
    };
    let (arguments_json, session, request_id) = (args.arguments, args.session, request_id());
    let request =
        InvokeToolRequest { name, tool, arguments_json, session, to: args.to, request_id };
    // Find a node that answers first, because the call itself must not be repeated.
    let list = ListToolsRequest { name: request.name.clone(), to: request.to.clone() };
    call!(client, AccessServiceClient::list_tools, list).await?;
    let called = AccessServiceClient::new(client.channel()?).invoke_tool(request).await;
    let answer = called.map_err(|error| lost(&args.agent, error))?.into_inner();
    print(global.output, "InvokeToolResponse", &answer, |_| answer.result_json.clone())
}
