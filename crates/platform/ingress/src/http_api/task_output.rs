//! Answers the requests for the result, the files and the log of a task.

use fleet_client::{
    Client, Link,
    task_files::{Download, list_files},
};
use fleet_mcp::tasks::{self, parse_task};
use fleet_proto::v1::{
    GetTaskLogRequest, GetTaskLogResponse, Task, TaskFile, task::State,
    task_service_client::TaskServiceClient,
};
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Response, StatusCode, header::CONTENT_LENGTH, request::Parts};
use hyper::body::Bytes;
use serde_json::{Value, json};

use super::{
    Answer, Body, Error, json_response,
    query::{Query, decoded},
    refusal::Refusal,
    stream_response,
    tasks::wait_of,
};

/// Returns a task that has succeeded, so that no caller takes an error's text for a result.
async fn succeeded(client: &Client, head: &Parts, id: &str) -> Result<Task, Refusal> {
    let task: Task = tasks::wait(client, &parse_task("path", id)?, wait_of(head)?).await?;
    if task.state() == State::Succeeded {
        return Ok(task);
    }
    let advice: &str =
        if task.end_time.is_some() { &task.state_message } else { "ask again with ?wait=SECONDS" };
    let why: String =
        format!("task {id} has no result in the state {}: {advice}", tasks::state(&task));
    Err(Refusal::new(StatusCode::CONFLICT, "NO_RESULT", why))
}

/// Streams verified bytes. After a later error, the body falls short of its `Content-Length`.
async fn send(mut download: Download) -> Answer {
    let first: Option<Vec<u8>> = download.next().await?;
    let size: u64 = download.size();
    let rest = stream::try_unfold(download, |mut download| async move {
        Ok::<_, Error>(download.next().await?.map(|block| (block, download)))
    });
    let blocks = stream::iter(first.map(Ok)).chain(rest).map_ok(Bytes::from);
    let mut response: Response<Body> = stream_response("application/octet-stream", blocks);
    response.headers_mut().insert(CONTENT_LENGTH, size.into());
    Ok(response)
}

pub(super) async fn result(client: &Client, head: &Parts, id: &str) -> Answer {
    let task: Task = succeeded(client, head, id).await?;
    send(Download::result(client, &task)).await
}

pub(super) async fn files(client: &Client, head: &Parts, id: &str) -> Answer {
    let task: Task = succeeded(client, head, id).await?;
    let to_json = |file: &TaskFile| -> Value {
        json!({"name": file.name, "size_bytes": file.size_bytes, "sha256": file.sha256})
    };
    let files: Vec<Value> = list_files(client, &task).await?.iter().map(to_json).collect();
    Ok(json_response(StatusCode::OK, &json!({"files": files})))
}

pub(super) async fn file(client: &Client, head: &Parts, id: &str, path: &[&str]) -> Answer {
    let task: Task = succeeded(client, head, id).await?;
    send(Download::file(client, &task.name, &decoded(&path.join("/")))).await
}

pub(super) async fn log(client: &Client, head: &Parts, id: &str) -> Answer {
    let offset: u64 = Query::of(head, &["offset"])?.number("offset", u64::from(u32::MAX))?;
    let request: &GetTaskLogRequest = &GetTaskLogRequest { name: parse_task("path", id)?, offset };
    let ask = |link: Link| async move {
        TaskServiceClient::new(link).get_task_log(request.clone()).await
    };
    let page: GetTaskLogResponse = client.call(ask).await?;
    let next: u64 = offset + page.data.len() as u64;
    let mut response: Response<Body> =
        stream_response("text/plain; charset=utf-8", stream::iter([Ok(page.data.into())]));
    response.headers_mut().insert("fleet-next-offset", next.into());
    if let Ok(node) = HeaderValue::from_str(&page.node_display_name) {
        response.headers_mut().insert("fleet-node", node);
    }
    Ok(response)
}
