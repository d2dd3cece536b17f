//! The tools that find agents and hand work to them.

use std::time::Duration;

use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{SubmitTaskRequest, Task, task::State},
};
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::{
    catalog::{Arguments, Audience},
    server::{Outcome, Refusal},
    tasks,
};

/// Longest time for which a tool waits for a task. Clients give up a silent call after 60 s.
const WAIT: Duration = Duration::from_secs(45);
/// Time after the wait at which a tool answers even if the cluster has not.
const GRACE: Duration = Duration::from_secs(5);
/// Most agents in a list, which takes room in a model's context.
const LISTED_MAX: usize = 200;

pub(crate) async fn list_agents(client: &Client, arguments: &Arguments) -> Outcome {
    let group = Some(arguments.text("group")).filter(|text| !text.is_empty());
    let group = group.map(|text| tasks::parse_group("group", text)).transpose()?;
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
    let rest = SubmitTaskRequest {
        text: arguments.text("text").into(),
        session: arguments.text("session").into(),
        request_id: audience.default_key(),
        ..Default::default()
    };
    let name = tasks::submit(client, &to, rest).await?.name;
    let waiting = tasks::wait(client, &name, end.saturating_duration_since(Instant::now()));
    match timeout_at(end + GRACE, waiting).await {
        Ok(Ok(task)) => report(&task),
        // An error would make the model ask again, although the task is stored.
        _ => Ok(format!("Task {} is stored. {}", shortened(&name), go_on(&name))),
    }
}

pub(crate) async fn get_task(client: &Client, arguments: &Arguments) -> Outcome {
    let name = tasks::parse_task("task", arguments.text("task"))?;
    match timeout_at(Instant::now() + WAIT + GRACE, tasks::wait(client, &name, WAIT)).await {
        Ok(task) => report(&task?),
        Err(_) => Err(Refusal(format!("The cluster has not answered. {}", go_on(&name)))),
    }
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
fn report(task: &Task) -> Outcome {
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
        State::Succeeded if task.result_gone => {
            Ok(format!("{subject} has succeeded. The cluster no longer has the reply."))
        }
        State::Succeeded if task.result_cut => {
            Ok(format!("{subject} has succeeded. The first 64 KiB of the reply:\n\n{result}"))
        }
        State::Succeeded => Ok(format!("{subject} has succeeded. The reply:\n\n{result}")),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_task_names_the_next_call() {
        let name = "fleets/dev/tasks/0000000000000400".into();
        let agent = "fleets/dev/agents/coder".into();
        let task = Task { name, agent, state: State::Running.into(), ..Task::default() };
        let said = report(&task).unwrap();
        assert!(said.contains(r#"running. Call get_task with {"task":"dev/0000000000000400"}"#));
        assert!(report(&Task { state: State::Failed.into(), ..task }).is_err());
    }
}
