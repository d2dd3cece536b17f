//! Streams the logs of agents to other nodes.

use std::time::Duration;

use fleet_definition::masking::{self, without_keys};
use fleet_process::{LogFile, read_from};
use fleet_proto::{
    convert::host::parse_agent,
    host::{TailLogsRequest, TailLogsResponse, log_service_server::LogService},
};
use fleet_runtime::shares::on_thread;
use fleet_types::{AgentId, FleetName};
use futures::{StreamExt, stream};
use tokio::runtime::Handle;
use tonic::{Code, Status};

use super::{Answers, masked_log::MaskedLog, refused};
use crate::{
    host::Host,
    node::{log_masks::Maskable, log_times::bytes_since},
};

/// Most lines with which the output of a log can start.
const LINES_MAX: u32 = 10_000;
/// Pause between polls of a followed log. The agent itself writes the log and does not notify the
/// host.
const FOLLOW: Duration = Duration::from_millis(250);

/// The way to a log that its node cannot mask.
const UNMASKED: &str = "let a deployer read the log with the command line";

/// Runs `act`, which waits for a disk, on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    runtime: &Handle,
    act: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = runtime.spawn_blocking(act).await;
    done.map_err(|_| Status::unavailable("the node is stopping"))
}

/// Removes the lines before `since_ms` from the last lines of a log.
fn keep_since(log: &LogFile, data: &mut Vec<u8>, since_ms: u64) {
    let recent = usize::try_from(bytes_since(log.path(), since_ms / 1_000));
    let start = data.len().saturating_sub(recent.unwrap_or(usize::MAX));
    // Begin with a whole line.
    let line = data[..start].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    data.drain(..if start == data.len() { start } else { line });
}

fn failed(error: std::io::Error) -> Status {
    Status::unavailable(format!("reading the log: {error}"))
}

fn maskable(host: &Host, id: &AgentId) -> Result<Maskable, Status> {
    host.maskable_log(id).map_err(|why| {
        let why = format!("has a log that its node cannot mask, because {why}, or {UNMASKED}");
        refused(Code::FailedPrecondition, "LOG_HIDDEN", id, &why)
    })
}

/// One call's place in the log of an agent. All methods block.
struct Reader {
    host: Host,
    id: AgentId,
    position: u64,
    /// None for a reader who gets the log as the agent wrote it.
    masked: Option<MaskedLog>,
}

impl Reader {
    /// Returns a reader at the end of the log, and the last lines.
    fn open(host: Host, id: AgentId, asked: &TailLogsRequest) -> Result<(Self, Vec<u8>), Status> {
        let is_masked: bool = asked.is_restricted || asked.mask_secrets;
        let masked = is_masked.then(|| maskable(&host, &id).map(MaskedLog::new)).transpose()?;
        let lines = if asked.lines == 0 { 100 } else { asked.lines.min(LINES_MAX) };
        let lost_line: bool = masked.as_ref().is_some_and(MaskedLog::was_cut);
        let log: LogFile = host.log(&id);
        let lines: usize = usize::try_from(lines).unwrap_or(0) + usize::from(lost_line);
        let (mut data, position) = log.tail(lines).map_err(failed)?;
        let whole: usize = data.len();
        if asked.since_ms > 0 {
            keep_since(&log, &mut data, asked.since_ms);
        }
        let mut reader = Self { host, id, position, masked };
        if let Some(masked) = reader.masked.as_mut().filter(|_| data.len() < whole) {
            masked.begin_at(position.wrapping_sub(data.len() as u64));
        }
        data = reader.shown(data)?;
        if asked.mask_secrets {
            let text = String::from_utf8_lossy(&data);
            // The finer masks for quotes would let a restricted reader guess letter by letter.
            data = match reader.host.assigned(&reader.id).filter(|_| !asked.is_restricted) {
                Some(assignment) => masking::masked(&text, &assignment).into_bytes(),
                None => without_keys(&text).into_bytes(),
            };
        }
        Ok((reader, data))
    }

    /// Returns the text that was written since the last read.
    fn read(&mut self) -> Result<Vec<u8>, Status> {
        let (data, next) =
            read_from(self.host.log(&self.id).path(), self.position).map_err(failed)?;
        self.position = next;
        if data.is_empty() { Ok(data) } else { self.shown(data) }
    }

    fn shown(&mut self, data: Vec<u8>) -> Result<Vec<u8>, Status> {
        let Some(masked) = &mut self.masked else { return Ok(data) };
        Ok(masked.pass(&data, self.position, maskable(&self.host, &self.id)?).into_bytes())
    }

    fn part(&self, data: Vec<u8>) -> TailLogsResponse {
        TailLogsResponse { data, is_masked: self.masked.is_some() }
    }
}

async fn read_for<T: Send + 'static>(
    fleet: &FleetName,
    read: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    on_thread(fleet, read).await.map_err(|_| Status::unavailable("the node is stopping"))?
}

/// The logs of the agents on a node.
pub struct Logs {
    /// The host of the agents.
    pub host: Host,
}

impl Logs {
    /// Returns the last lines of a log, and all further text if the request asks for it.
    async fn tail(&self, request: TailLogsRequest) -> Result<Answers<TailLogsResponse>, Status> {
        let agent = request.agent.clone().unwrap_or_default();
        let id = parse_agent(&agent.fleet, &agent.agent)
            .map_err(|e| Status::invalid_argument(e.to_string()))?;
        let follows: bool = request.follow && !request.mask_secrets;
        let host: Host = self.host.clone();
        let fleet: FleetName = id.fleet.clone();
        let (reader, data) = read_for(&fleet, move || Reader::open(host, id, &request)).await?;
        let first = stream::iter([Ok(reader.part(data))]);
        if !follows {
            return Ok(Box::pin(first));
        }
        let rest = stream::try_unfold(reader, move |mut reader| {
            let fleet: FleetName = fleet.clone();
            async move {
                loop {
                    tokio::time::sleep(FOLLOW).await;
                    let data: Vec<u8>;
                    let read = move || reader.read().map(|data| (reader, data));
                    (reader, data) = read_for(&fleet, read).await?;
                    if !data.is_empty() {
                        return Ok(Some((reader.part(data), reader)));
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

    async fn tail_logs(&self, request: TailLogsRequest) -> Result<Self::TailLogsStream, Status> {
        self.tail(request).await
    }
}
