//! Makes the calls about tasks, with the names that people and models write, such as `shop/web-1`.

use std::time::Duration;

use fleet_client::Client;
use fleet_proto::{
    error::invalid_field,
    resource,
    v1::{
        CancelTaskRequest, GetTaskRequest, ListRecipientsRequest, Recipient, SubmitTaskRequest,
        SubmitTaskResponse, Task, WaitForTaskRequest, task_service_client::TaskServiceClient,
    },
};
use fleet_types::{FleetName, Group, TaskId};
use tokio::time::Instant;
use tonic::Status;

/// Longest time for one call that waits for a task. A voter that stands still is noticed after it.
const WAITING_CALL: Duration = Duration::from_secs(20);
/// Time that an answer may take beyond the wait.
const ANSWERING: Duration = Duration::from_secs(5);

/// Reads the name of an agent or of a group.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_group(field: &str, text: &str) -> Result<Group, Status> {
    text.trim().parse().map_err(|error| invalid_field("INVALID_NAME", field, text, error))
}

/// Returns the resource name of a task that is written as `FLEET/ID`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_task(field: &str, text: &str) -> Result<String, Status> {
    let parsed = text.trim().split_once('/').and_then(|(fleet, id)| {
        Some(resource::task(&fleet.parse::<FleetName>().ok()?, id.parse::<TaskId>().ok()?))
    });
    parsed.ok_or_else(|| {
        let shown: String = text.chars().take(100).collect();
        let why = format!("{shown:?} names no task: write FLEET/ID, like shop/00000000002a4c00");
        invalid_field("INVALID_NAME", field, &shown, why)
    })
}

/// Returns the state of a task as one word, such as `running`.
pub fn state(task: &Task) -> String {
    task.state().as_str_name().trim_start_matches("STATE_").to_lowercase()
}

/// Returns the agents that the caller may reach, in a group or in all fleets. Stops reading once
/// it has more than `enough`.
///
/// # Errors
/// When the cluster refuses the call or does not answer.
pub async fn recipients(
    client: &Client,
    group: Option<&Group>,
    enough: usize,
) -> Result<Vec<Recipient>, Status> {
    let mut request = ListRecipientsRequest {
        parent: group.map_or("fleets/-".into(), |it| resource::fleet(&it.fleet)),
        recipient: group.map(|it| it.pattern().into()).unwrap_or_default(),
        ..Default::default()
    };
    let mut all = Vec::new();
    loop {
        let page = call!(client.call, TaskServiceClient::list_recipients, request).await?;
        all.extend(page.recipients);
        if page.next_page_token.is_empty() || all.len() > enough {
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

/// Submits a task to an agent or a group. `rest` has all other fields of the request.
///
/// # Errors
/// When the cluster refuses the call or does not answer.
pub async fn submit(
    client: &Client,
    to: &Group,
    rest: SubmitTaskRequest,
) -> Result<SubmitTaskResponse, Status> {
    let parent = resource::fleet(&to.fleet);
    let request = SubmitTaskRequest { parent, recipient: to.pattern().into(), ..rest };
    call!(client.change, TaskServiceClient::submit_task, request).await
}

/// Returns a task when it has ended, or when `limit` is over.
///
/// # Errors
/// When the cluster refuses the call or does not answer.
pub async fn wait(client: &Client, name: &str, limit: Duration) -> Result<Task, Status> {
    if limit.is_zero() {
        let request = GetTaskRequest { name: name.into() };
        let answer = call!(client.call, TaskServiceClient::get_task, request).await?;
        return Ok(answer.task.unwrap_or_default());
    }
    let end = Instant::now() + limit;
    let client = client.with_attempt(limit.min(WAITING_CALL) + ANSWERING);
    // An attempt after a change of the leader waits only for the rest of the time.
    let attempt = |link| async move {
        let left = end.saturating_duration_since(Instant::now());
        let timeout = left.clamp(Duration::from_millis(1), WAITING_CALL).try_into().ok();
        let request = WaitForTaskRequest { name: name.into(), timeout };
        TaskServiceClient::new(link).wait_for_task(request).await
    };
    loop {
        let task = client.call(attempt).await?.task.unwrap_or_default();
        if task.end_time.is_some() || Instant::now() >= end {
            return Ok(task);
        }
    }
}

/// Cancels a task, and returns the task once it has ended or after a moment.
///
/// # Errors
/// When the cluster refuses the call or does not answer.
pub async fn cancel(client: &Client, name: &str) -> Result<Task, Status> {
    let request = CancelTaskRequest { name: name.into(), request_id: fleet_client::request_id() };
    call!(client.change, TaskServiceClient::cancel_task, request).await?;
    wait(client, name, ANSWERING).await
}
