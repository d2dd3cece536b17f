//! Streams the logs of agents to other nodes.

use std::time::Duration;

use fleet_definition::masking::masked;
use fleet_proto::{
    convert::host::parse_agent,
    host::{TailLogsRequest, TailLogsResponse, log_service_server::LogService},
};
use fleet_types::AgentId;
use futures::{StreamExt, stream};
use tokio::runtime::Handle;
use tonic::{Request, Response, Status};

use super::Answers;
use crate::{host::Host, node::log_times::bytes_since};

/// Most lines with which the output of a log can start.
const LINES_MAX: u32 = 10_000;
/// Pause between polls of a followed log. The agent itself writes the log and does not notify the
/// host.
const FOLLOW: Duration = Duration::from_millis(250);

/// Runs `act`, which waits for a disk, on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    runtime: &Handle,
    act: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = runtime.spawn_blocking(act).await;
    done.map_err(|_| Status::unavailable("the node is stopping"))
}

/// Returns the last lines of a log without those before `since_ms`, and the position after them.
fn tail_since(
    log: &fleet_process::LogFile,
    lines: usize,
    since_ms: u64,
) -> std::io::Result<(Vec<u8>, u64)> {
    let (mut data, position) = log.tail(lines)?;
    if since_ms > 0 {
        let recent = usize::try_from(bytes_since(log.path(), since_ms / 1_000));
        let start = data.len().saturating_sub(recent.unwrap_or(usize::MAX));
        // Begin with a whole line.
        let line = data[..start].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        data.drain(..if start == data.len() { start } else { line });
    }
    Ok((data, position))
}

/// Masks secrets and key-like words in lines of a log. Returns nothing if the secrets are gone.
fn masked_lines(host: &Host, id: &AgentId, lines: &[u8]) -> Vec<u8> {
    let Some(assignment) = host.assigned(id) else { return Vec::new() };
    let text: String = masked(&String::from_utf8_lossy(lines), &assignment);
    // This check comes last, because a stop may remove the secrets at any moment.
    if assignment.secrets.is_some() && !host.has_secrets(assignment.uid) {
        return Vec::new();
    }
    text.into_bytes()
}

/// The logs of the agents on a node.
pub struct Logs {
    /// The host of the agents.
    pub host: Host,
    /// Runtime whose threads may read files.
    pub runtime: Handle,
}

impl Logs {
    /// Returns the last lines of a log, and all further text if the request asks for it.
    async fn tail(&self, request: TailLogsRequest) -> Result<Answers<TailLogsResponse>, Status> {
        let agent = request.agent.unwrap_or_default();
        let id = parse_agent(&agent.fleet, &agent.agent)
            .map_err(|e| Status::invalid_argument(e.to_string()))?;
        let lines = if request.lines == 0 { 100 } else { request.lines.min(LINES_MAX) };
        let log = self.host.log(&id);
        let path = log.path().to_owned();
        let failed = |e: std::io::Error| Status::unavailable(format!("reading the log: {e}"));
        let lines = usize::try_from(lines).unwrap_or(0);
        let read =
            blocking(&self.runtime, move || tail_since(&log, lines, request.since_ms)).await?;
        let (mut data, position) = read.map_err(failed)?;
        if request.mask_secrets {
            let host: Host = self.host.clone();
            data = blocking(&self.runtime, move || masked_lines(&host, &id, &data)).await?;
        }
        let first = stream::iter([Ok(TailLogsResponse { data })]);
        if !request.follow || request.mask_secrets {
            return Ok(Box::pin(first));
        }
        let runtime = self.runtime.clone();
        let rest = stream::unfold((path, position), move |(path, mut position)| {
            let runtime = runtime.clone();
            async move {
                loop {
                    tokio::time::sleep(FOLLOW).await;
                    let from = path.clone();
                    let look = move || fleet_process::read_from(&from, position);
                    match blocking(&runtime, look).await.and_then(|read| read.map_err(failed)) {
                        Ok((data, next)) if !data.is_empty() => {
                            return Some((Ok(TailLogsResponse { data }), (path, next)));
                        }
                        Ok((_, next)) => position = next,
                        Err(status) => return Some((Err(status), (path, position))),
                    }
                }
            }
        });
        Ok(Box::pin(first.chain(rest)))
    }
}

#[fleet_proto::service]
impl LogService for Logs {
    type TailLogsStream = Answers<TailLogsResponse>;

    async fn tail_logs(
        &self,
        request: Request<TailLogsRequest>,
    ) -> Result<Response<Self::TailLogsStream>, Status> {
        Ok(Response::new(self.tail(request.into_inner()).await?))
    }
}
