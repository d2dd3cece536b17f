//! The commands `agent send` and `agent tools`, which talk to agents.

use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use clap::Args;
use fleet_client::{
    Client,
    chat::{Chat, Ending, Narrator, Options, SendError},
    with_unknown_outcome,
};
use fleet_proto::{
    error::{is_parked, reason},
    v1::{
        Attachment, ChatRepeats, InvokeToolRequest, ListToolsRequest, SendMessageRequest,
        SendMessageResponse, access_service_client::AccessServiceClient,
        send_message_response::Part,
    },
};
use fleet_text::Text;
use fleet_types::{
    SessionName,
    limits::{self, ATTACHMENTS_BYTES_MAX, ATTACHMENTS_MAX},
};
use tokio::sync::Mutex;
use tonic::Status;

use crate::{
    args::{Format, Global, seconds},
    client::{call, request_id, wait_for},
    exit::{REFUSED, Refused, TimedOut, USAGE},
    lookup::parse_agent,
    output::{columns, escape::LogFilter, print},
};

/// Pause before a message is sent again to an agent that has refused the message for now.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);
/// Time that a delivery may take in spite of a shorter `--timeout`.
const DELIVERY_TIMEOUT_MIN: Duration = Duration::from_secs(20);
/// The same time for a message with files.
const UPLOAD_TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// Arguments of `agent send`.
#[derive(Args)]
pub struct Send {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// The message [default: read from standard input]
    text: Option<String>,
    /// Image or document to send with the message; repeat for more files, up to 10 MiB together
    #[arg(long, value_name = "PATH")]
    file: Vec<PathBuf>,
    /// Name of the conversation to continue or to begin [default: the agent's main conversation]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    session: String,
    /// Speak to a bot as the guest test:NAME, for whom its tools really act
    #[arg(long, value_name = "NAME", conflicts_with = "session")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    guest: Option<String>,
    /// Name of the agent inside, if one process runs several
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    to: String,
    /// Longest time to wait until the agent can be reached, such as 30s or 5m
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = seconds)]
    timeout: u64,
    /// When the agent gets the message again: never or after-loss [default: the fleet's choice]
    #[arg(long, value_name = "WHEN", value_parser = ChatRepeats::from_word)]
    repeats: Option<ChatRepeats>,
    /// Print the thinking and the calls of tools on standard error, for nanobot and OpenClaw
    #[arg(long)]
    events: bool,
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
    Ok(Text::read(Path::new("-"), limits::MESSAGE_TEXT_BYTES_MAX)?.text)
}

fn read_files(paths: &[PathBuf]) -> Result<Vec<Attachment>> {
    let mut room: usize = ATTACHMENTS_BYTES_MAX;
    let mut files: Vec<Attachment> = Vec::new();
    for path in paths {
        let mut data: Vec<u8> = Vec::new();
        File::open(path)
            .and_then(|file| file.take(room as u64 + 1).read_to_end(&mut data))
            .with_context(|| format!("reading --file {}", path.display()))?;
        if data.len() > room || files.len() == ATTACHMENTS_MAX {
            let text: String = format!(
                "--file {}: a message takes {ATTACHMENTS_MAX} files with {} MiB together; \
                 `task submit --file` takes more",
                path.display(),
                ATTACHMENTS_BYTES_MAX >> 20
            );
            bail!(Refused { text, exit: USAGE });
        }
        room -= data.len();
        let name: String = path.file_name().unwrap_or_default().to_string_lossy().into();
        files.push(Attachment { name, data });
    }
    Ok(files)
}

/// Sends a message once the agent takes it.
async fn begin(chat: &mut Chat, args: &Send) -> Result<()> {
    let chat = Mutex::new(chat);
    let look = || async {
        let mut chat = chat.lock().await;
        let away = match chat.send().await {
            Ok(()) => return Ok(Ok(())),
            Err(SendError::Final(error)) => return Err(error.into()),
            Err(SendError::Away(error)) if chat.may_have_arrived() => with_unknown_outcome(&error),
            Err(SendError::Away(error)) => error,
        };
        if is_parked(&away) {
            // Scripts know the exit code of a timeout for an agent that stays away.
            return Err(TimedOut(away.message().into()).into());
        }
        if Ending::of(&away) == Ending::NotNow {
            tokio::time::sleep(REFUSAL_PAUSE).await;
        }
        Ok(Err(away.message().into()))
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

/// Prints a reply: its unfiltered bytes into a file or a pipe, and harmless lines to a terminal.
struct Printer {
    /// None unless the output is a terminal.
    filter: Option<LogFilter>,
    /// The printed deltas, without white space.
    shown: String,
    /// The `data` of the reply, held back because the deltas may have shown the same text.
    held: Vec<u8>,
    has_data: bool,
    is_line_open: bool,
}

impl Printer {
    fn new() -> Self {
        let filter: Option<LogFilter> = io::stdout().is_terminal().then(LogFilter::default);
        Self {
            filter,
            shown: String::new(),
            held: Vec::new(),
            has_data: false,
            is_line_open: false,
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let filtered: Option<Vec<u8>> = self.filter.as_mut().map(|it| it.pass(bytes));
        self.is_line_open = bytes.last().map_or(self.is_line_open, |last| *last != b'\n');
        io::stdout().write_all(filtered.as_deref().unwrap_or(bytes))?;
        io::stdout().flush()
    }

    fn end_line(&mut self) -> io::Result<()> {
        // Scripts read a short text with `read` or `wc -l`, which need the line break.
        if (self.filter.is_some() || !self.has_data) && self.is_line_open {
            self.write(b"\n")
        } else {
            Ok(())
        }
    }

    fn print(&mut self, answer: &SendMessageResponse) -> io::Result<()> {
        match &answer.part {
            // A script gets the final text only, because an agent may revise what it wrote first.
            Some(Part::Delta(_)) if self.filter.is_none() => Ok(()),
            // The event follows on standard error, which may be the same terminal.
            Some(Part::Event(_)) => self.end_line(),
            Some(Part::Delta(text)) => {
                self.shown.extend(text.split_whitespace());
                self.write(text.as_bytes())
            }
            None if self.shown.is_empty() => self.write(&answer.data),
            None => self.held.write_all(&answer.data),
            Some(Part::Reply(text)) => {
                let rest: String = if self.has_data {
                    String::from_utf8_lossy(&self.held).into()
                } else {
                    text.clone()
                };
                self.end_line()?;
                // An agent may stream a note, and then send its reply in one piece.
                let words: String = rest.split_whitespace().collect();
                if self.shown.is_empty() || !self.shown.contains(&words) {
                    self.write(rest.as_bytes())?;
                }
                self.end_line()
            }
        }
    }
}

/// Sends a message and prints the reply as the agent writes it.
pub async fn send(global: &Global, client: &Client, args: Send) -> Result<()> {
    let (_, name) = parse_agent(&args.agent)?;
    let files: Vec<Attachment> = read_files(&args.file)?;
    let text = match &args.text {
        Some(text) if text != "-" => text.clone(),
        _ => read_text()?,
    };
    let is_plain: bool = !matches!(global.output, Format::Json | Format::Yaml);
    let session: String = match &args.guest {
        Some(guest) => SessionName::of_test_guest(guest).into(),
        None => args.session.clone(),
    };
    let (to, request_id) = (args.to.clone(), request_id());
    let mut request: SendMessageRequest =
        SendMessageRequest { name, text, session, to, request_id, ..Default::default() };
    let least = if files.is_empty() { DELIVERY_TIMEOUT_MIN } else { UPLOAD_TIMEOUT_MIN };
    request.accepts_data = is_plain;
    request.accepts_events = args.events;
    request.set_repeats(args.repeats.unwrap_or_default());
    request.attach(files);
    let mut printer: Printer = Printer::new();
    let options = Options {
        shows_deltas: is_plain && printer.filter.is_some(),
        delivery_timeout: Some(least.max(Duration::from_secs(args.timeout))),
        ..Options::default()
    };
    let mut chat = Chat::new(client.clone(), request, options);
    begin(&mut chat, &args).await?;
    let mut narrator: Narrator = Narrator::default();
    loop {
        let answer = chat.next_part().await;
        if !matches!(answer, Ok(SendMessageResponse { part: Some(Part::Event(_)), .. })) {
            eprint!("{}", narrator.end_line());
        }
        let answer: SendMessageResponse = answer?;
        let is_last: bool = matches!(answer.part, Some(Part::Reply(_)));
        printer.has_data |= !answer.data.is_empty();
        if is_plain {
            printer.print(&answer)?;
        } else if is_last {
            print(global.output, "SendMessageResponse", &answer, |_| String::new())?;
        }
        if let Some(Part::Event(event)) = &answer.part {
            eprint!("{}", narrator.tell(event));
        }
        if answer.is_repeated {
            eprintln!("the first reply was lost, so agent {} may have acted twice", args.agent);
        }
        if answer.is_inexact && !printer.has_data {
            let advice: &str = if is_plain { "restart the agent" } else { "leave out -o" };
            bail!("bytes of the reply that are no UTF-8 were replaced; {advice} for exact replies");
        }
        if is_last {
            return Ok(());
        }
    }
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
