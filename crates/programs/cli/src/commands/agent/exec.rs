//! The command `agent exec`.

use std::{
    error::Error,
    io::{self, IsTerminal, Read, Write},
    process::ExitCode,
};

use anyhow::Result;
use clap::Args;
use fleet_client::{Client, cause};
use fleet_proto::v1::{
    ExecRequest, ExecStart, TerminalSize, access_service_client::AccessServiceClient,
    exec_request::Part, exec_response,
};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::lookup::parse_agent;

/// Exit code of a command that got SIGKILL.
const KILLED: u8 = 137;

/// Most bytes of one part of the input.
const PART_BYTES: usize = 16 * 1024;
/// Parts of the input that wait for the network.
const PARTS_WAITING: usize = 16;
/// Size of the command's terminal if the user has no terminal.
const USUAL_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };
/// Ctrl-D, which ends the input of a terminal at the start of a line.
const END_OF_INPUT: u8 = 4;

/// Arguments of `agent exec`.
#[derive(Args)]
pub struct Exec {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// Pass standard input to the command, which is the default
    #[arg(short, long, alias = "stdin")]
    interactive: bool,
    /// Do not read standard input, for example inside a `while read` loop
    #[arg(short, long, conflicts_with = "interactive")]
    no_stdin: bool,
    /// Give the command a terminal, even if standard input or output is no terminal
    #[arg(short, long)]
    tty: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// The user's terminal, which passes every key to the command. Dropping this value restores the
/// terminal.
struct Terminal {
    before: Termios,
}

impl Terminal {
    fn take() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self { before })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Nothing helps if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

fn size() -> Option<TerminalSize> {
    let size = tcgetwinsize(io::stdout()).or_else(|_| tcgetwinsize(io::stdin())).ok()?;
    Some(TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

type Requests = mpsc::Sender<ExecRequest>;

/// Sends `input` to the command, and then Ctrl-D if the command `has_terminal`.
///
/// The thread may wait for input when the program ends, which a task of the runtime must not do.
fn send_input(
    mut input: impl Read + Send + 'static,
    has_terminal: bool,
    requests: Requests,
) -> io::Result<()> {
    std::thread::Builder::new().name("stdin".into()).spawn(move || {
        let send = |data: &[u8]| {
            let part = Some(Part::Input(data.to_vec().into()));
            requests.blocking_send(ExecRequest { part }).is_ok()
        };
        let mut part = vec![0; PART_BYTES];
        let mut is_within_line = false;
        while let Ok(length @ 1..) = input.read(&mut part) {
            if !send(&part[..length]) {
                return;
            }
            is_within_line = part[length - 1] != b'\n';
        }
        if has_terminal {
            // Within a line, the first Ctrl-D only passes the line on.
            send(if is_within_line { &[END_OF_INPUT; 2] } else { &[END_OF_INPUT] });
        }
    })?;
    Ok(())
}

/// Tells the command when the terminal has another size.
fn send_sizes(requests: Requests) -> io::Result<()> {
    let mut resized = signal(SignalKind::window_change())?;
    fleet_runtime::spawn(async move {
        while resized.recv().await.is_some() {
            let part = size().map(Part::Resized);
            if requests.send(ExecRequest { part }).await.is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// Runs a command beside an agent, wherever the agent runs, and returns the command's exit code.
pub async fn run(client: &Client, args: Exec) -> Result<ExitCode> {
    run_or_log_in(client, args, String::new()).await
}

/// Runs the command with which an agent's runtime links an account, and returns its exit code.
pub async fn login(client: &Client, agent: String, channel: String) -> Result<ExitCode> {
    let args = Exec { agent, interactive: true, no_stdin: false, tty: false, command: Vec::new() };
    run_or_log_in(client, args, channel).await
}

/// Runs the command in `args`, or the login of the channel `login` if that is not empty.
async fn run_or_log_in(client: &Client, args: Exec, login: String) -> Result<ExitCode> {
    let Exec { agent, interactive: _, no_stdin, tty, command } = args;
    let (_, name) = parse_agent(&agent)?;
    let reads_keys = !no_stdin && io::stdin().is_terminal();
    let has_terminal = tty || (reads_keys && io::stdout().is_terminal());
    let terminal = has_terminal.then(|| size().unwrap_or(USUAL_SIZE));
    let terminal_type = std::env::var("TERM").unwrap_or_else(|_| "xterm".into());
    let start = ExecStart { name, command, terminal, terminal_type, login };
    let begin = |channel| {
        let start = ExecRequest { part: Some(Part::Start(start.clone())) };
        let (requests, others) = mpsc::channel(PARTS_WAITING);
        async move {
            // The queue is empty, so there is room.
            let _ = requests.send(start).await;
            let answers =
                AccessServiceClient::new(channel).exec(ReceiverStream::new(others)).await?;
            Ok(answers.map(|answers| (requests, answers)))
        }
    };
    let (requests, mut answers) =
        client.with_attempt(crate::commands::idle::WAKE_WAIT).call(begin).await?;
    let terminal = (has_terminal && reads_keys).then(Terminal::take).transpose()?;
    if has_terminal {
        send_sizes(requests.clone())?;
    }
    if no_stdin {
        send_input(io::empty(), has_terminal, requests)?;
    } else {
        send_input(io::stdin(), has_terminal, requests)?;
    }
    let broke = |status: Status| {
        let why = format!("the connection to agent {agent} broke, which ends the command");
        Status::new(status.code(), format!("{why}: {}", cause(&status)))
    };
    // Only a broken connection has a source. Other errors are answers of a node.
    let explain = |status: Status| if status.source().is_some() { broke(status) } else { status };
    while let Some(answer) = answers.message().await.map_err(explain)? {
        match answer.part {
            Some(exec_response::Part::Output(data)) => {
                io::stdout().write_all(&data)?;
                io::stdout().flush()?;
            }
            Some(exec_response::Part::ErrorOutput(data)) => io::stderr().write_all(&data)?,
            Some(exec_response::Part::ExitCode(code)) => {
                if !answer.interruption.is_empty() {
                    drop(terminal);
                    eprintln!("{}, which ends the command; run it again", answer.interruption);
                } else if u8::try_from(code) == Ok(KILLED) {
                    drop(terminal);
                    eprintln!("the command was killed, perhaps at the memory limit of {agent}");
                }
                return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
            }
            None => {}
        }
    }
    anyhow::bail!("agent {agent} ended, and the command with it")
}
