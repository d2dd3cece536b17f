//! The command `task submit`.

use std::{
    fs,
    io::{self, IsTerminal},
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use clap::{Parser, value_parser};
use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{SubmitTaskRequest, task_service_client::TaskServiceClient},
};
use fleet_text::Text;
use fleet_types::limits::{TASK_ATTEMPTS_MAX, TASK_SECONDS_MAX, TASK_TEXT_BYTES_MAX};
use prost_types::Duration;

use super::{
    inputs::Inputs,
    parse_group, parse_task,
    result::Saving,
    wait::{self, Outcome, Wanted},
};
use crate::{
    args::{Global, seconds},
    client::{call, request_id},
    output::{number_of, print},
};

/// The prompt of a task or of a schedule.
#[derive(Parser)]
pub struct Prompt {
    /// The prompt; write -- before a prompt that begins with - [default: read from standard input]
    text: Option<String>,
    /// File with the prompt
    #[arg(short, long, value_name = "FILE", conflicts_with = "text")]
    file: Option<PathBuf>,
}

impl Prompt {
    /// Returns the prompt, which may have `limit` bytes.
    ///
    /// # Errors
    /// When the file cannot be read, or the prompt is empty or too long.
    pub fn read(&self, limit: usize) -> Result<String> {
        let path = self.file.as_deref().unwrap_or(Path::new("-"));
        let Text { name, text } = match &self.text {
            Some(text) if text != "-" => Text { name: "TEXT".into(), text: text.clone() },
            _ => {
                if path == Path::new("-") && io::stdin().is_terminal() {
                    eprintln!("type the prompt, and end it with Ctrl+D");
                }
                Text::read(path, limit)?
            }
        };
        ensure!(!text.trim().is_empty(), "{name} is empty: write what the agent should do");
        Ok(text)
    }
}

/// Arguments of `task submit`.
#[derive(Parser)]
#[command(mut_arg("save", |save| save.requires("wait")))]
pub struct Submit {
    /// Name of the agent, like dev/coder, or of a group, like 'shop/web-*'
    ///
    /// Each attempt at a task for a group goes to a free member.
    #[arg(value_name = "FLEET/AGENT")]
    recipient: String,
    /// The prompt; write -- before a prompt that begins with - [default: read from standard input]
    text: Option<String>,
    /// File or folder for the agent; may be repeated. Without TEXT, a single file is the prompt
    ///
    /// Write - as TEXT to send a single file with a prompt from standard input.
    #[arg(short, long, value_name = "PATH")]
    file: Vec<PathBuf>,
    /// Let a command-line agent work in an empty folder, which is removed afterwards
    #[arg(long, conflicts_with = "session")]
    clean_workspace: bool,
    /// Time for which the cluster keeps the result and its files, like 30d [default: 7d]
    #[arg(long, value_parser = lifetime, value_name = "TIME")]
    keep_result: Option<Duration>,
    /// The place for the files of the result.
    #[command(flatten)]
    saving: Saving,
    /// Title in lists, which viewers see, too [default: the prompt's beginning, for its readers]
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    #[command(flatten)]
    tell: super::tell::TellOptions,
    /// Hold the task until somebody approves it with `task approve`; the wait counts for --deadline
    #[arg(long)]
    confirm: bool,
    /// Waiting tasks with a higher number begin first, from -100 to 100 [default: 0]
    #[arg(long, allow_negative_numbers = true, value_name = "NUMBER")]
    priority: Option<i32>,
    /// Run after this task or batch has succeeded, with its results and files; may be repeated
    #[arg(long, value_name = "FLEET/ID", value_delimiter = ',')]
    after: Vec<String>,
    /// Run when the tasks of --after have ended, even if they have not succeeded
    #[arg(long, requires = "after")]
    even_if_failed: bool,
    /// Give a task to each agent of the group, or of a whole fleet, and print the name of the batch
    #[arg(long)]
    each: bool,
    /// Most tasks of the batch that run at the same time [default: 10]
    #[arg(long, requires = "each", value_parser = value_parser!(u32).range(1..))]
    #[arg(value_name = "COUNT")]
    at_once: Option<u32>,
    /// Name of the conversation to continue or to begin [default: a conversation of its own]
    #[arg(long, value_name = "NAME")]
    session: Option<String>,
    /// Most attempts that may fail; with 1, the task never runs twice [default: 3]
    #[arg(long, value_parser = value_parser!(u32).range(1..=i64::from(TASK_ATTEMPTS_MAX)))]
    #[arg(value_name = "COUNT")]
    attempts: Option<u32>,
    /// Longest time for one attempt, like 10m [default: 1h]
    #[arg(long, value_parser = span, value_name = "TIME")]
    attempt_timeout: Option<Duration>,
    /// Time from now after which the task fails unless it has ended, like 2h [default: 24h]
    #[arg(long, value_parser = span, value_name = "TIME")]
    deadline: Option<Duration>,
    /// Idempotency key: the same key in the same fleet gives the same task, for 7 days after its
    /// end
    #[arg(long, alias = "request-id", value_parser = key)]
    key: Option<String>,
    /// Waiting for the result.
    #[command(flatten)]
    outcome: Outcome,
}

/// Parses a time that a task may take.
fn span(text: &str) -> Result<Duration, String> {
    let seconds = seconds(text).map_err(|error| error.to_string())?;
    let seconds = i64::try_from(seconds).ok().filter(|_| (1..=TASK_SECONDS_MAX).contains(&seconds));
    Ok(Duration { seconds: seconds.ok_or("expected a time from 1s to 7d")?, nanos: 0 })
}

/// Parses the time for which a result is kept. The cluster checks the upper limit.
fn lifetime(text: &str) -> Result<Duration, String> {
    let seconds: u64 = seconds(text).map_err(|error| error.to_string())?;
    let seconds: Option<i64> = i64::try_from(seconds).ok().filter(|seconds| *seconds > 0);
    Ok(Duration { seconds: seconds.ok_or("expected a time of at least 1s")?, nanos: 0 })
}

/// Parses an idempotency key. An empty key, as from an unset variable, would protect nothing.
fn key(text: &str) -> Result<String, &'static str> {
    let is_key = (1..=64).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic());
    is_key.then(|| text.into()).ok_or("expected 1 to 64 visible ASCII characters, like pr-17")
}

impl Submit {
    /// Returns the source of the prompt, and the files and folders for the agent.
    fn sources(&self) -> (Prompt, &[PathBuf]) {
        match (&self.text, &self.file[..]) {
            (None, [lone]) if !lone.is_dir() => {
                (Prompt { text: None, file: Some(lone.clone()) }, &[])
            }
            (text, files) => (Prompt { text: text.clone(), file: None }, files),
        }
    }

    fn request(&self) -> Result<SubmitTaskRequest> {
        let group = parse_group(&self.recipient, self.each)?;
        Ok(SubmitTaskRequest {
            parent: format!("fleets/{}", group.fleet),
            recipient: group.pattern().into(),
            after: self.after.iter().map(|name| parse_task(name)).collect::<Result<_>>()?,
            text: self.sources().0.read(TASK_TEXT_BYTES_MAX)?,
            request_id: self.key.clone().unwrap_or_else(request_id),
            session: self.session.clone().unwrap_or_default(),
            even_if_failed: self.even_if_failed,
            each: self.each,
            at_once: self.at_once.unwrap_or_default(),
            attempts_max: self.attempts.unwrap_or_default(),
            attempt_timeout: self.attempt_timeout,
            ttl: self.deadline,
            title: self.title.clone().unwrap_or_default(),
            tell: self.tell.place(),
            confirm: self.confirm,
            priority: self.priority.unwrap_or_default(),
            clean_workspace: self.clean_workspace,
            result_ttl: self.keep_result,
            ..SubmitTaskRequest::default()
        })
    }
}

/// Warns if a lone --file is the prompt although standard input may have the intended prompt.
///
/// A refusal would break scripts that submit tasks in a loop over their standard input.
fn warn_of_unread_input(prompt: &Prompt) {
    if let Some(file) = prompt.file.as_ref().filter(|it| it.is_file() && !it.starts_with("/dev"))
        && fs::metadata("/dev/stdin").is_ok_and(|it| it.len() > 0 || it.file_type().is_fifo())
    {
        eprintln!(
            "warning: {} is the prompt, and standard input is not read. To send the file with a \
             prompt from standard input, write - as TEXT",
            file.display()
        );
    }
}

/// Submits a task, and prints its name or its result.
pub(super) async fn run(global: &Global, client: &Client, args: Submit) -> Result<()> {
    warn_of_unread_input(&args.sources().0);
    let inputs: Inputs = Inputs::find(args.sources().1)?;
    let mut request: SubmitTaskRequest = args.request()?;
    inputs.send(client, &mut request).await?;
    let answer = call!(client, TaskServiceClient::submit_task, request).await?;
    let name = shortened(&answer.name);
    // A random key repeats only when the client has repeated the call.
    if let Some(key) = args.key.filter(|_| answer.repeated) {
        eprintln!("the key {key} has submitted {name} before, so nothing new was submitted");
    } else if args.each {
        eprintln!("batch {name} has {}", number_of(answer.task_count as usize, "task"));
    } else if args.outcome.wait {
        eprintln!("task {name} submitted");
    }
    if args.confirm && !answer.repeated {
        eprintln!("nothing runs before `fleet-cluster task approve {name}`");
    }
    if args.outcome.wait {
        let timeout: Option<u64> = args.outcome.timeout;
        return wait::deliver(global, client, &answer.name, timeout, Wanted::Result, &args.saving)
            .await;
    }
    print(global.output, "SubmitTaskResponse", &answer, |_| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(words: &[&str]) -> Result<SubmitTaskRequest, String> {
        let args = Submit::try_parse_from([&["submit"], words].concat());
        args.map_err(|error| error.to_string())?.request().map_err(|error| error.to_string())
    }

    #[test]
    fn options_arrive_in_the_request() {
        let words = ["--each", "shop", "--deadline", "2h", "--key", "k", "--", "- first point"];
        let made = request(&words).unwrap();
        assert_eq!((made.parent.as_str(), made.recipient.as_str()), ("fleets/shop", "*"));
        assert_eq!((made.text.as_str(), made.request_id.as_str()), ("- first point", "k"));
        assert_eq!((made.ttl.unwrap().seconds, made.attempt_timeout), (7_200, None));
    }

    #[test]
    fn values_that_would_mean_the_default_are_refused() {
        for (option, value) in [
            ("--attempts", "0"),
            ("--deadline", "0"),
            ("--attempt-timeout", "8d"),
            ("--key", ""),
            ("--keep-result", "0"),
            ("--save", "out"),
            ("--at-once", "2"),
            ("--timeout", "5m"),
        ] {
            let said = request(&["f/a", "go", option, value]).unwrap_err();
            assert!(said.contains(option), "{said}");
        }
        assert!(request(&["f/a", " "]).unwrap_err().contains("is empty"));
        assert!(request(&["f/a", "go", "--after", ""]).unwrap_err().contains("FLEET/ID"));
    }
}
