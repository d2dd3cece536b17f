//! The checks of a trial: a start, two turns, a failing model, a task and a cancel.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use fleet_proto::v1::Runtime;
use fleet_server::doctor::Finding;
use futures::{FutureExt, future::LocalBoxFuture};
use serde_json::Value;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    model::{self, Calls, FAIL, FIRST, HANG, SECOND, TASK, reply_to},
    node::Node,
};

/// Longest time for one check.
const STEP_MAX: Duration = Duration::from_secs(330);
/// Time in which a cancelled agent must close its call to the model.
const CLOSE_MAX: Duration = Duration::from_secs(15);
/// Name of the session of both turns, with characters that some programs refuse.
const SESSION: &str = "chat.ann@example.org";

/// Result of a check that the runtime has passed.
enum Passed {
    /// The runtime has done this.
    Fully(&'static str),
    /// The runtime works, but has this flaw.
    Barely(&'static str),
}

/// Name of a check, the check, and the keys that may cause its failure.
type Step<'a> = (&'static str, LocalBoxFuture<'a, Result<Passed>>, &'static str);

struct Trial<'a> {
    node: &'a Node,
    calls: watch::Receiver<Calls>,
}

fn prompt(cue: &str) -> String {
    format!("Please answer this message ({cue}).")
}

impl Trial<'_> {
    /// Returns whether the model has got the `other` cue in a call for `cue`.
    fn has_seen(&self, cue: &'static str, other: &'static str) -> bool {
        self.calls.borrow().cues.contains(&(cue, other))
    }

    fn check_reply(&self, cue: &'static str, reply: &str) -> Result<()> {
        ensure!(
            self.has_seen(cue, cue),
            "the trial needs an agent that calls $FLEET_MODEL_URL, but this agent replied without \
             its model: {reply:.300}"
        );
        let wanted: String = reply_to(cue);
        let count: usize = reply.matches(&wanted).count();
        ensure!(count == 1, "the model said {wanted:?}, but the reply is \"{reply:.300}\"");
        Ok(())
    }

    async fn send(&self, session: &str, cue: &str) -> Result<String> {
        let words: &str = "agent send trial/a -o json --timeout 1m --session";
        let answer: Value = self.node.run(words, &[session, &prompt(cue)]).await?.parse()?;
        Ok(answer["reply"].as_str().unwrap_or_default().into())
    }

    async fn start(&self, runtime: &str) -> Result<Passed> {
        self.node.run("agent create trial/a --model main/trial --runtime", &[runtime]).await?;
        Ok(Passed::Fully("an agent is ready"))
    }

    async fn turns(&self) -> Result<Passed> {
        for cue in [FIRST, SECOND] {
            self.check_reply(cue, &self.send(SESSION, cue).await?)?;
        }
        Ok(match self.has_seen(SECOND, FIRST) {
            true => Passed::Fully("two replies are right, and the session keeps its history"),
            false => Passed::Barely("two replies are right, but the session has no history"),
        })
    }

    async fn failure(&self) -> Result<Passed> {
        match self.send("failing", FAIL).await {
            Ok(reply) => bail!("the model answered 400, but the turn succeeded: {reply:.300}"),
            Err(error) if !self.has_seen(FAIL, FAIL) => Err(error),
            Err(_) => Ok(Passed::Fully("an error of the model fails the turn")),
        }
    }

    async fn task(&self) -> Result<Passed> {
        let words: &str = "task submit trial/a --attempts 1 --wait";
        self.check_reply(TASK, &self.node.run(words, &[&prompt(TASK)]).await?)?;
        Ok(match self.has_seen(TASK, FIRST) {
            true => Passed::Barely("the result is right, but the task saw another session"),
            false => Passed::Fully("the result is right, from a session of its own"),
        })
    }

    /// Returns the id of the agent's process; null if the agent has no process.
    async fn process(&self) -> Result<Value> {
        let mut answer: Value = self.node.run("agent get trial/a -o json", &[]).await?.parse()?;
        Ok(answer["agent"]["pid"].take())
    }

    async fn cancel(&self) -> Result<Passed> {
        let mut calls: watch::Receiver<Calls> = self.calls.clone();
        let before: Value = self.process().await?;
        let task: String = self.node.run("task submit trial/a", &[&prompt(HANG)]).await?;
        let task: [&str; 1] = [&task];
        tokio::select! {
            open = calls.wait_for(|calls| calls.hanging > 0) => drop(open?),
            result = self.node.run("task wait", &task) => bail!("the task has ended: {}", result?),
        }
        self.node.run("task cancel", &task).await?;
        let is_closed: bool =
            timeout(CLOSE_MAX, calls.wait_for(|it| it.hanging == 0)).await.is_ok();
        ensure!(is_closed, "the task counts as cancelled, but the agent still calls its model");
        self.check_reply(SECOND, &self.send(SESSION, SECOND).await.context("after the cancel")?)?;
        Ok(match self.process().await? == before {
            true => Passed::Fully("the work has ended, and the agent goes on"),
            false => Passed::Barely("the host had to kill the agent, with all its other work"),
        })
    }
}

async fn judge((check, work, keys): Step<'_>) -> Finding {
    eprintln!("trying: {check}");
    let began: Instant = Instant::now();
    let late = |_| Err(anyhow!("no result within {} s", STEP_MAX.as_secs()));
    let action: String = format!("check {keys}");
    match timeout(STEP_MAX, work).await.unwrap_or_else(late) {
        Ok(Passed::Fully(words)) => {
            Finding::ok(check, format!("{words} ({:.1} s)", began.elapsed().as_secs_f32()))
        }
        Ok(Passed::Barely(flaw)) => Finding::warning(check, flaw, &action),
        Err(error) => {
            let why: String = format!("{error:#}").replace(char::is_control, " ");
            Finding::blocks(check, why, &action)
        }
    }
}

/// Runs the checks with an agent of `runtime`. Prints the end of the agent's log after a failure.
pub(super) async fn run(node: &Node, runtime: &Runtime) -> Result<Vec<Finding>> {
    let (url, calls): (String, watch::Receiver<Calls>) = model::start().await?;
    // The formats are ordered by name, so this prefers the usual format.
    let format: &str = runtime.model_formats.last().map_or("openai", String::as_str);
    node.run("fleet create trial --route", &[&format!("main:api={format},url={url}")]).await?;
    let trial: Trial = Trial { node, calls };
    let steps: [Step; 5] = [
        ("start", trial.start(&runtime.name).boxed_local(), "command, config and probe"),
        ("turns", trial.turns().boxed_local(), "config.model, reply, end and {session_uuid}"),
        ("failure", trial.failure().boxed_local(), "the list `failed`"),
        ("task", trial.task().boxed_local(), "the use of {session} or {session_uuid}"),
        ("cancel", trial.cancel().boxed_local(), "conversation.cancel or closing_cancels"),
    ];
    let mut found: Vec<Finding> = Vec::new();
    for step in steps {
        let is_needed_later: bool = matches!(step.0, "start" | "turns");
        found.push(judge(step).await);
        if is_needed_later && super::blocking(&found) > 0 {
            break;
        }
        if !runtime.takes_messages {
            let flaw: &str = "the runtime takes no messages, so only the start was tried";
            found.push(Finding::warning("turns", flaw, "add conversation or turn"));
            break;
        }
    }
    if super::blocking(&found) > 0
        && let Ok(log) = node.run("agent logs trial/a --lines 30", &[]).await
    {
        let log: String = log.replace(|c: char| c.is_control() && c != '\n', " ");
        eprintln!("the end of the agent's log:\n{log}\n");
    }
    Ok(found)
}
