//! Submits, shows, lists and cancels tasks.

use std::time::Duration;

use fleet_client::{
    Client, Link,
    task_files::{Download, Upload, check_size},
};
use fleet_mcp::tasks::{self, parse_group, parse_task};
use fleet_proto::{
    resource::{self, shortened},
    v1::{
        ListTasksRequest, ListTasksResponse, SubmitTaskRequest, Task, TokenCounts,
        task::{Reason, State},
        task_service_client::TaskServiceClient,
    },
};
use fleet_types::Group;
use http::{StatusCode, request::Parts};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Code;

use super::{
    Answer,
    body::{Arriving, PLAIN_BYTES_MAX, too_large},
    form::{self, Field, Form},
    header, json_response,
    query::Query,
    refusal::Refusal,
    senders::Admitted,
    turn::Usage,
};

/// Longest time for which a request waits for its task, in seconds.
const WAIT_SECONDS_MAX: u64 = 300;
/// Longest result within the JSON of a task, in bytes.
const INLINE_BYTES_MAX: u64 = 1 << 20;
/// Longest time to fetch that result from the agent's node.
const INLINE_TIME_MAX: Duration = Duration::from_secs(10);
/// Bytes that a form may announce beyond its files, for the task and the headers of the parts.
const FORM_OVERHEAD_BYTES: u64 = 2 << 20;
/// Memory that an upload needs for its buffers, in bytes.
const UPLOAD_BYTES: usize = 1 << 20;
/// Most tasks in one page of the list.
const PAGE_SIZE_MAX: i32 = 1_000;

/// The body of `POST /v1/tasks`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Submission {
    agent: String,
    text: String,
    session: Option<String>,
    after: Option<Vec<String>>,
    even_if_failed: Option<bool>,
    attempts_max: Option<u32>,
    attempt_timeout_seconds: Option<u32>,
    ttl_seconds: Option<u32>,
    title: Option<String>,
    priority: Option<i32>,
    clean_workspace: Option<bool>,
    result_ttl_seconds: Option<u32>,
}

/// Returns the time that the query `wait=SECONDS` names; zero without a query.
pub(super) fn wait_of(head: &Parts) -> Result<Duration, Refusal> {
    Query::of(head, &["wait"])?.number("wait", WAIT_SECONDS_MAX).map(Duration::from_secs)
}

fn usage_to_json(counts: &TokenCounts) -> Value {
    let Usage { input, output, total, .. } = counts.into();
    let is_priced: bool = counts.priced_calls > 0 && counts.priced_calls >= counts.calls;
    json!({
        "input_tokens": input,
        "output_tokens": output,
        "total_tokens": total,
        "cost_nanos": is_priced.then_some(counts.cost_nanos),
    })
}

/// Returns the fields that lists have, too.
fn summary(task: &Task) -> Value {
    let time = |time: Option<prost_types::Timestamp>| time.map(|it| it.to_string());
    let reason = Some(task.reason()).filter(|it| *it != Reason::Unspecified);
    json!({
        "id": shortened(&task.name),
        "agent": shortened(&task.agent),
        "state": tasks::state(task),
        "reason": reason.map(|it| it.as_str_name().trim_start_matches("REASON_")),
        "state_message": task.state_message,
        "group": (!task.group.is_empty()).then_some(&task.group),
        "title": task.title,
        "priority": task.priority,
        "usage": task.usage.as_ref().map(usage_to_json),
        "copied": task.copied,
        "attempts": task.attempts,
        "create_time": time(task.create_time),
        "end_time": time(task.end_time),
    })
}

/// Fetches a result that the task's record lacks; none if the result is long or away.
async fn fetch_text(client: &Client, task: &Task) -> Option<Vec<u8>> {
    if task.result_size_bytes > INLINE_BYTES_MAX {
        return None;
    }
    let mut download: Download = Download::result(client, task);
    let mut whole: Vec<u8> = Vec::new();
    while let Some(block) = download.next().await.ok()? {
        whole.extend(block);
        if whole.len() as u64 > INLINE_BYTES_MAX {
            return None;
        }
    }
    Some(whole)
}

async fn to_json(client: &Client, mut task: Task) -> Value {
    let has_result = task.state() == State::Succeeded && !task.result_gone && !task.texts_hidden;
    // After a failure `result_cut` stays true, and the route `/result` names the cause.
    if has_result
        && task.result_cut
        && let Ok(Some(whole)) = timeout(INLINE_TIME_MAX, Box::pin(fetch_text(client, &task))).await
    {
        task.result = String::from_utf8_lossy(&whole).into_owned();
        task.result_inexact = task.result.as_bytes() != whole;
        task.result_cut = task.result_inexact;
    }
    let is_shown: bool = (has_result && !task.result_cut) || !task.result.is_empty();
    let mut object: Value = summary(&task);
    object["result"] = is_shown.then_some(task.result).into();
    object["result_cut"] = task.result_cut.into();
    object["result_inexact"] = task.result_inexact.into();
    object["result_gone"] = task.result_gone.into();
    object["result_size_bytes"] = task.result_size_bytes.into();
    object["result_file_count"] = task.result_file_count.into();
    object["result_expire_time"] = task.result_expire_time.map(|it| it.to_string()).into();
    object
}

fn parse(body: &[u8], request_id: String) -> Result<(Group, SubmitTaskRequest), Refusal> {
    let stated: Submission = serde_json::from_slice(body).map_err(|error| {
        let example = r#"{"agent": "shop/support", "text": "..."}"#;
        Refusal::invalid(format!("the body is no task like {example}: {:.300}", error.to_string()))
    })?;
    let to = parse_group("agent", &stated.agent)?;
    let after = stated.after.iter().flatten().map(|name| parse_task("after", name));
    let seconds = |seconds: u32| prost_types::Duration { seconds: seconds.into(), nanos: 0 };
    let rest = SubmitTaskRequest {
        text: stated.text,
        request_id,
        session: stated.session.unwrap_or_default(),
        after: after.collect::<Result<_, _>>()?,
        even_if_failed: stated.even_if_failed.unwrap_or_default(),
        attempts_max: stated.attempts_max.unwrap_or_default(),
        attempt_timeout: stated.attempt_timeout_seconds.map(seconds),
        ttl: stated.ttl_seconds.map(seconds),
        title: stated.title.unwrap_or_default(),
        priority: stated.priority.unwrap_or_default(),
        clean_workspace: stated.clean_workspace.unwrap_or_default(),
        result_ttl: stated.result_ttl_seconds.map(seconds),
        ..Default::default()
    };
    Ok((to, rest))
}

/// Reads the task from the first part of a form, and passes all further parts on as its files.
async fn upload(
    client: &Client,
    mut form: Form<'_>,
    request_id: String,
) -> Result<(Group, SubmitTaskRequest), Refusal> {
    if form.field().await?.is_none_or(|first| first.name != "task") {
        let why: &str = "the form must begin with this field, which has the task as JSON";
        return Err(Refusal::invalid_field("task", why));
    }
    let mut stated: Vec<u8> = Vec::new();
    while let Some(data) = form.data().await? {
        stated.extend(data);
        if stated.len() > PLAIN_BYTES_MAX {
            let max: usize = PLAIN_BYTES_MAX >> 20;
            return Err(too_large(format!("task: the field may have {max} MiB: send a file")));
        }
    }
    let (to, mut request): (Group, SubmitTaskRequest) = parse(&stated, request_id)?;
    let mut upload: Upload = Upload::new(client, resource::fleet(&to.fleet));
    while let Some(Field { name, file_name }) = form.field().await? {
        let why: &str = "this part of the form has no filename: state settings in the field `task`";
        let refused = || -> Refusal { Refusal::invalid_field(&format!("{name:.60}"), why) };
        upload.begin_file(&file_name.ok_or_else(refused)?)?;
        while let Some(data) = form.data().await? {
            upload.write(&data).await?;
        }
    }
    upload.attach(&mut request).await?;
    Ok((to, request))
}

pub(super) async fn submit(sender: &Admitted, head: &Parts, body: &mut Arriving) -> Answer {
    let wait = wait_of(head)?;
    let key = header(head, "idempotency-key")?.filter(|key| !key.is_empty());
    let request_id: String = key.map_or_else(|| sender.audience.default_key(), str::to_owned);
    let (to, rest): (Group, SubmitTaskRequest) = match form::boundary(head)? {
        Some(boundary) => {
            check_size(body.announced().saturating_sub(FORM_OVERHEAD_BYTES))?;
            sender.place.reserve(UPLOAD_BYTES)?;
            Box::pin(upload(&sender.client, Form::new(body, boundary), request_id)).await?
        }
        None => parse(&body.whole(PLAIN_BYTES_MAX, &sender.place).await?, request_id)?,
    };
    let stored = tasks::submit(&sender.client, &to, rest).await.map_err(|error| {
        // Without a key, a repetition could store a second task.
        let is_safe = key.is_some() || error.code() == Code::ResourceExhausted;
        let refusal = Refusal::from(error);
        if is_safe { refusal } else { refusal.without_repetition() }
    })?;
    let mut task = match tasks::wait(&sender.client, &stored.name, wait).await {
        Ok(task) => to_json(&sender.client, task).await,
        // The task is stored, so the caller must learn its id in any case.
        Err(_) => json!({"id": shortened(&stored.name), "state": "unknown"}),
    };
    if stored.replayed {
        task["replayed"] = true.into();
    }
    Ok(json_response(if stored.repeated { StatusCode::OK } else { StatusCode::CREATED }, &task))
}

pub(super) async fn get(client: &Client, head: &Parts, id: &str) -> Answer {
    let task = tasks::wait(client, &parse_task("path", id)?, wait_of(head)?).await?;
    Ok(json_response(StatusCode::OK, &to_json(client, task).await))
}

pub(super) async fn cancel(client: &Client, id: &str) -> Answer {
    let task = tasks::cancel(client, &parse_task("path", id)?).await?;
    Ok(json_response(StatusCode::OK, &to_json(client, task).await))
}

fn parse_state(word: &str) -> Result<i32, Refusal> {
    let state: Option<State> = State::from_str_name(&format!("STATE_{}", word.to_uppercase()));
    state.filter(|it| *it != State::Unspecified).map(i32::from).ok_or_else(|| {
        let why: String =
            format!("write waiting, running, succeeded, failed or cancelled, not \"{word:.40}\"");
        Refusal::invalid_field("state", &why)
    })
}

pub(super) async fn list(client: &Client, head: &Parts) -> Answer {
    let query: Query = Query::of(head, &["agent", "state", "page_size", "page_token"])?;
    let group: Option<Group> =
        query.text("agent").map(|it| parse_group("agent", it)).transpose()?;
    let states: Vec<&str> = query.text("state").map_or(Vec::new(), |it| it.split(',').collect());
    let request: &ListTasksRequest = &ListTasksRequest {
        parent: group.as_ref().map_or("fleets/-".into(), |it| resource::fleet(&it.fleet)),
        recipient: group.map(|it| it.pattern().into()).unwrap_or_default(),
        states: states.into_iter().map(parse_state).collect::<Result<_, _>>()?,
        page_size: query.number("page_size", PAGE_SIZE_MAX)?,
        page_token: query.text("page_token").unwrap_or_default().into(),
        ..Default::default()
    };
    let ask =
        |link: Link| async move { TaskServiceClient::new(link).list_tasks(request.clone()).await };
    let page: ListTasksResponse = client.call(ask).await?;
    let tasks: Vec<Value> = page.tasks.iter().map(summary).collect();
    let next: Option<String> = Some(page.next_page_token).filter(|it| !it.is_empty());
    Ok(json_response(StatusCode::OK, &json!({"tasks": tasks, "next_page_token": next})))
}
