//! The tools that find agents and hand work to them.

use std::time::Duration;

use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{SubmitTaskRequest, SubmitTaskResponse, Task, task::State},
};
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::{
    catalog::{Arguments, Audience},
    results::{self, Place},
    server::{Outcome, Refusal},
    tasks,
};

/// Longest time for which a tool waits for a task. Clients give up a silent call after 60 s.
const WAIT: Duration = Duration::from_secs(45);
/// Time after the wait at which a tool answers even if the cluster has not.
const GRACE: Duration = Duration::from_secs(5);
/// Notice for a question that has started no work.
const REPLAYED: &str = "Nothing new was started, because your earlier attempt at your own task has \
    asked the same. If things have changed since, ask again for a new run.\n";
/// Most agents in a list, which takes room in a model's context.
const LISTED_MAX: usize = 200;

pub(crate) async fn list_agents(client: &Client, arguments: &Arguments) -> Outcome {
    let group = Some(arguments.text("group")).filter(|text| !text.is_empty());
    let group: Option<String> = group
        .map(|text| if text.contains('/') { text.into() } else { format!("{}/*", text.trim()) });
    let group = group.map(|text| tasks::parse_group("group", &text)).transpose()?;
    let agents = tasks::recipients(client, group.as_ref(), LISTED_MAX).await?;
    if agents.is_empty() {
        return Ok("There is no such agent that you may call. The owner of a fleet decides who \
                   may call its agents."
            .into());
    }
    let mut lines = Vec::new();
    for agent in agents.iter().take(LISTED_MAX) {
        let name = shortened(&agent.name);
        let line = json!({"name": name, "description": agent.description, "ready": agent.ready});
        lines.push(line.to_string());
    }
    if agents.len() > LISTED_MAX {
        lines.push("There are more agents. Name a group to see them, like shop/web-*.".into());
    }
    Ok(lines.join("\n"))
}

pub(crate) async fn ask(client: &Client, audience: Audience, arguments: &Arguments) -> Outcome {
    let end = Instant::now() + WAIT;
    let to = tasks::parse_group("agent", arguments.text("agent"))?;
    let after: Option<&str> = Some(arguments.text("after")).filter(|text| !text.is_empty());
    let rest = SubmitTaskRequest {
        after: after.iter().map(|it| tasks::parse_task("after", it)).collect::<Result<_, _>>()?,
        text: arguments.text("text").into(),
        session: arguments.text("session").into(),
        request_id: audience.default_key(),
        is_chat: true,
        ..Default::default()
    };
    let SubmitTaskResponse { name, replayed, .. } = tasks::submit(client, &to, rest).await?;
    let waiting = async {
        let left: Duration = end.saturating_duration_since(Instant::now());
        let task: Task = tasks::wait(client, &name, left).await.ok()?;
        Some(report(client, &task, Place::default()).await)
    };
    // An error would make the model ask again, although the task is stored.
    let stored = || Ok(format!("Task {} is stored. {}", shortened(&name), go_on(&name)));
    let notice: &str = if replayed { REPLAYED } else { "" };
    match timeout_at(end + GRACE, waiting).await.ok().flatten().unwrap_or_else(stored) {
        Ok(text) => Ok(format!("{notice}{text}")),
        Err(Refusal(why)) => Err(Refusal(format!("{notice}{why}"))),
    }
}

pub(crate) async fn get_task(client: &Client, arguments: &Arguments) -> Outcome {
    let name = tasks::parse_task("task", arguments.text("task"))?;
    let place: Place<'_> =
        Place { file: arguments.text("file"), offset: arguments.number("offset") as usize };
    let waiting = async { report(client, &tasks::wait(client, &name, WAIT).await?, place).await };
    timeout_at(Instant::now() + WAIT + GRACE, waiting)
        .await
        .unwrap_or_else(|_| Err(Refusal(format!("The cluster has not answered. {}", go_on(&name)))))
}

pub(crate) async fn cancel_task(client: &Client, arguments: &Arguments) -> Outcome {
    let task = tasks::cancel(client, &tasks::parse_task("task", arguments.text("task"))?).await?;
    let name = shortened(&task.name);
    Ok(match task.state() {
        State::Succeeded | State::Failed => {
            format!("Task {name} had {} already.", tasks::state(&task))
        }
        State::Running => format!("Task {name} is cancelled, and its agent is about to stop."),
        _ => format!("Task {name} is cancelled."),
    })
}

fn go_on(name: &str) -> String {
    let arguments = json!({"task": shortened(name)});
    format!("Call get_task with {arguments} to wait for the reply. Do not ask again.")
}

/// Returns the reply or the state of a task in words. A task without hope of a reply is an error.
async fn report(client: &Client, task: &Task, place: Place<'_>) -> Outcome {
    let subject = format!("Task {} of {}", shortened(&task.name), shortened(&task.agent));
    let why = match task.state_message.as_str() {
        "" => String::new(),
        message => format!(" ({message})"),
    };
    let result = &task.result;
    match task.state() {
        State::Succeeded if task.texts_hidden => {
            Ok(format!("{subject} has succeeded. Your role may not read the reply."))
        }
        State::Succeeded => match results::show(client, task, place).await.map_err(Refusal::from) {
            Ok(shown) if task.attempts > 1 => Ok(format!(
                "{subject} has succeeded. Earlier attempts may have acted, too. {shown}"
            )),
            Ok(shown) => Ok(format!("{subject} has succeeded. {shown}")),
            Err(Refusal(why)) => Err(Refusal(format!(
                "{subject} has succeeded, so asking again would repeat the work. But get_task \
                 cannot read the result: {why}"
            ))),
        },
        State::Failed => {
            let text = format!(
                "{subject} has failed{why}. Do the work in another way, or report the failure.\
                 \n\n{result}"
            );
            Err(Refusal(text.trim_end().into()))
        }
        State::Cancelled => Err(Refusal(format!("{subject} was cancelled{why}."))),
        _ => Ok(format!("{subject} is still {}{why}. {}", tasks::state(task), go_on(&task.name))),
    }
}
