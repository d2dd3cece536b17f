//! Runs a command beside an agent, for a person or program elsewhere.

use std::{io, time::Duration};

use fleet_definition::{channels::DEFAULT_ACCOUNT, launch_plan::overlay};
use fleet_process::{BesideAgent, Input, Output, TerminalSize};
use fleet_proto::{
    convert::api::home,
    error::invalid_field,
    v1::{self, ExecRequest, ExecResponse, ExecStart, exec_request, exec_response::Part},
};
use fleet_runtime::shares::on_thread;
use fleet_types::{
    AgentId,
    limits::{COMMAND_WORD_BYTES_MAX, COMMAND_WORDS_MAX, LABEL_BYTES_MAX},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::{Answers, Target, conversation::check_name, refused};
use crate::{
    agent::beside::Beside,
    host::{Host, class_of},
    node::rest::Visit,
};

/// Parts of the output that wait for the network.
const PARTS_WAITING: usize = 16;
/// Exit code of a command that got SIGKILL, as all processes of an agent do when the agent ends.
pub(super) const KILLED: i32 = 137;
/// Time that the task of an agent gets to report the end of the agent.
const REPORT_WAIT: Duration = Duration::from_millis(50);
/// Number of such waits for the end of an agent beside which no command starts.
const END_LOOKS_MAX: u32 = 20;

fn check(start: &ExecStart) -> Result<(), Status> {
    let words = &start.command;
    let why = match words.first() {
        None => "the command is missing".to_owned(),
        Some(program) if program.is_empty() => "the name of the program is empty".into(),
        _ if words.len() > COMMAND_WORDS_MAX => {
            format!("{} words are too many; {COMMAND_WORDS_MAX} are allowed", words.len())
        }
        _ if words.iter().any(|word| word.len() > COMMAND_WORD_BYTES_MAX) => {
            format!("a word has more than {COMMAND_WORD_BYTES_MAX} bytes")
        }
        _ if words.iter().chain([&start.terminal_type]).any(|text| text.contains('\0')) => {
            "a word or the type of the terminal contains a zero byte".into()
        }
        _ if start.terminal_type.len() > LABEL_BYTES_MAX => {
            format!("the type of the terminal has more than {LABEL_BYTES_MAX} bytes")
        }
        _ => return Ok(()),
    };
    let program = words.first().map(String::as_str).unwrap_or_default();
    Err(invalid_field("COMMAND_INVALID", "start.command", program, why))
}

fn size(size: v1::TerminalSize) -> TerminalSize {
    let narrow = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
    TerminalSize { rows: narrow(size.rows), columns: narrow(size.columns) }
}

/// Passes the caller's input on to the command.
async fn pass_on(mut requests: Streaming<ExecRequest>, mut input: Input) {
    while let Ok(Some(request)) = requests.message().await {
        match request.part {
            // A command that has closed its input may still write output.
            Some(exec_request::Part::Input(data)) => drop(input.write(&data).await),
            Some(exec_request::Part::Resized(terminal)) => drop(input.resize(size(terminal))),
            Some(exec_request::Part::Start(_)) | None => {}
        }
    }
}

/// Says what has happened to the agent of a command; none if the agent still runs.
type Interruption = Box<dyn FnOnce() -> Option<String> + Send>;

type Sender = mpsc::Sender<Result<ExecResponse, Status>>;

/// Sends the output of a command, and then its exit code.
async fn answer(command: &mut BesideAgent, interruption: Interruption, answers: &Sender) {
    let send = |part| answers.send(Ok(ExecResponse { part: Some(part), ..Default::default() }));
    while let Some(output) = command.output().await {
        let part = match output {
            Output::Normal(data) => Part::Output(data.into()),
            Output::Error(data) => Part::ErrorOutput(data.into()),
        };
        if send(part).await.is_err() {
            return;
        }
    }
    let sent = match command.wait().await {
        Ok(code @ KILLED) => {
            tokio::time::sleep(REPORT_WAIT).await;
            let (part, interruption) =
                (Some(Part::ExitCode(code)), interruption().unwrap_or_default());
            answers.send(Ok(ExecResponse { part, interruption })).await
        }
        Ok(code) => send(Part::ExitCode(code)).await,
        Err(error) => answers.send(Err(Status::unknown(error.to_string()))).await,
    };
    drop(sent);
}

/// A command that runs beside an agent.
pub struct Running {
    command: BesideAgent,
    input: Input,
    interruption: Interruption,
    visit: Option<Visit>,
}

impl Running {
    /// Carries input and output. `requests` lacks the first request, which named the command.
    pub fn carry(self, requests: Streaming<ExecRequest>) -> Answers<ExecResponse> {
        let Self { mut command, input, interruption, visit } = self;
        let (answers, receiver) = mpsc::channel(PARTS_WAITING);
        let input = fleet_runtime::spawn(pass_on(requests, input));
        fleet_runtime::spawn(async move {
            tokio::select! {
                () = answer(&mut command, interruption, &answers) => {}
                // The caller has gone, so the command ends as well.
                () = answers.closed() => {}
            }
            input.abort();
            drop(visit);
        });
        Box::pin(ReceiverStream::new(receiver))
    }
}

impl Host {
    /// Runs a command beside an agent on this node.
    ///
    /// # Errors
    /// If the agent does not run here, or the command is not valid.
    pub async fn exec(&self, id: &AgentId, start: &ExecStart) -> Result<Running, Status> {
        let mut start = start.clone();
        if !start.login.is_empty() {
            start.command = self.login_command(id, &start).await?;
        }
        let start = &start;
        check(start)?;
        let target = self.reach(id).await?;
        let pid: u32 = target.pid;
        match self.start_beside(target, start).await {
            Ok(running) => Ok(running),
            Err(error) => {
                let end: Option<String> = self.await_end(id, pid).await;
                Err(self.away(id, &end.unwrap_or_else(|| error.to_string())))
            }
        }
    }

    /// Says how the process `pid` has ended; none if it still runs after a moment. A start beside
    /// a dying process fails in many ways, before the node hears of the end.
    async fn await_end(&self, id: &AgentId, pid: u32) -> Option<String> {
        for _ in 0..END_LOOKS_MAX {
            let seen = self.observed().of(id).map(|it| (it.pid, it.message.clone()));
            match seen.filter(|it| it.0 != pid) {
                Some((_, why)) if why.is_empty() => return Some("its process has ended".into()),
                Some((_, why)) => return Some(format!("its process has ended: {why}")),
                None => tokio::time::sleep(REPORT_WAIT).await,
            }
        }
        None
    }

    /// Returns the command with which the agent's own version links the channel in `start.login`.
    async fn login_command(&self, id: &AgentId, start: &ExecStart) -> Result<Vec<String>, Status> {
        let login = start.login.as_str();
        check_name("start.login", login)?;
        if !start.command.is_empty() {
            let why = "a login takes no command";
            return Err(invalid_field("COMMAND_INVALID", "start.login", login, why));
        }
        let target = self.reach(id).await?;
        let (definition, _) = self.definition(&target)?;
        let Some(table) = definition.channels.clone().filter(|it| !it.login.is_empty()) else {
            let why = format!("has the runtime {}, which links no accounts", definition.name);
            return Err(refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, &why));
        };
        let (host, assignment) = (self.clone(), target.assignment.clone());
        let version = self.observed().of(id).map(|seen| seen.version.clone());
        let found = on_thread(&id.fleet, move || {
            let version = version.filter(|version| !version.is_empty());
            host.node().installed(&assignment, version.as_deref()).map_err(|it| it.why)
        });
        let installed = found.await.unwrap_or_else(|error| Err(error.to_string()));
        let installed = installed.map_err(|why| self.away(id, &why))?;
        let (channel, account) = login.split_once('/').unwrap_or((login, DEFAULT_ACCOUNT));
        // Otherwise the login would download the plugin into HOME.
        let is_missing = |names: &Vec<String>| !names.iter().any(|name| name == channel);
        if let Some(names) = table.find_installed(&installed.variables).filter(is_missing)
            && !table.is_brought_by(&overlay(&target.assignment), channel)
        {
            let (node, advice) =
                (&self.node().node_name, table.advice_for_unknown(channel, &names));
            let why = format!("node {node} has no channel {channel:?}: {advice}");
            return Err(invalid_field("CHANNEL_UNKNOWN", "start.login", login, why));
        }
        let home = home(id);
        let variables =
            self.node().variables(id, &target.assignment, home.as_ref(), Some(&installed));
        let variables = variables.with("channel", channel).with("account", account);
        let words = table.login.iter().map(|word| variables.fill(word));
        words.collect::<Result<_, _>>().map_err(|why| self.away(id, &why))
    }

    async fn start_beside(&self, target: Target, start: &ExecStart) -> io::Result<Running> {
        let Target { id, assignment, pid, visit } = target;
        let plan = self.node().plan(&id, &assignment).map_err(|it| io::Error::other(it.why))?;
        let beside = Beside {
            node: self.node_state(),
            class: self.class_context(class_of(&assignment)).clone(),
            id: id.clone(),
            assignment: assignment.clone(),
            limits: plan.limits,
            group: self.agent_group(class_of(&assignment), &id),
            pid,
        };
        let terminal = start.terminal.map(|it| (size(it), start.terminal_type.as_str()));
        let (command, input) = beside.start(&start.command, terminal).await?;
        let host = self.clone();
        let interruption = Box::new(move || host.interruption(&id, &assignment, pid));
        Ok(Running { command, input, interruption, visit })
    }
}
