//! Lists, restores, exports and imports HOMEs for operators.

use std::{
    io::{self, Read, Write},
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use fleet_home::{HomeLabel, Skip, Source, StoreError};
use fleet_proto::{
    convert::host::parse_agent,
    error::status,
    host::{
        AgentKey, ExportHomeRequest, ExportHomeResponse, ImportHomeRequest, ImportHomeResponse,
        ListPointsResponse, RestorePointRequest, RestorePointResponse,
    },
};
use fleet_runtime::{
    held_back,
    shares::{Part, Pool, apart, on_thread},
};
use fleet_types::{AgentId, FleetName, limits::HOME_IMPORT_BYTES_MAX};
use tokio::{runtime::Handle, sync::mpsc};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming};

use crate::{
    homes::{
        copying::{CopyError, Remote},
        restored::mark_restored,
        table::{NodeHomes, Replacing},
    },
    host::Host,
};

/// Size of the parts in which an archive travels, in bytes.
const PART_BYTES: usize = 256 << 10;
/// Parts of an archive that wait for the disk or the network.
pub(super) const PARTS_WAITING: usize = 8;

/// Longest time for which an import or a restore waits for the arrival of the HOME that it replaces,
/// and the pause between two looks.
const ARRIVAL_MAX: Duration = Duration::from_secs(30);
const ARRIVAL_POLL: Duration = Duration::from_millis(50);

/// The exports, imports and restores on this node. Each has a thread.
static TRANSFERS: LazyLock<Pool<FleetName>> = LazyLock::new(|| Pool::with_reserve(128));

pub(crate) fn begin_transfer(agent: &AgentId) -> Result<Part<FleetName>, Status> {
    TRANSFERS.take(agent.fleet.clone()).ok_or_else(|| {
        held_back::note(&agent.fleet, "transfers of HOMEs");
        let why: String = format!(
            "fleet {} has its whole share of the exports, imports and restores on the node of \
             agent {agent}; try again when one has ended",
            agent.fleet
        );
        status(Code::ResourceExhausted, "LIMIT_REACHED", why, &[("retry", "later")])
    })
}

pub(crate) fn agent_of(key: Option<AgentKey>) -> Result<AgentId, Status> {
    let key = key.unwrap_or_default();
    let agent = parse_agent(&key.fleet, &key.agent);
    agent.map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) fn refused(error: &StoreError) -> Status {
    if error.lacks_room() {
        return status(Code::ResourceExhausted, "DISK_LOW", error.to_string(), &[]);
    }
    status(Code::FailedPrecondition, "HOME_NOT_CHANGED", error.to_string(), &[])
}

/// Sends what is written to a gRPC stream, in parts.
pub(super) struct Parts {
    pub(super) waiting: Vec<u8>,
    pub(super) stream: mpsc::Sender<Result<ExportHomeResponse, Status>>,
}

impl Write for Parts {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // The last write stays until `flush`, so that the caller can hold the end mark back.
        if self.waiting.len() >= PART_BYTES {
            self.flush()?;
        }
        self.waiting.extend_from_slice(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let data = std::mem::take(&mut self.waiting);
        if data.is_empty() {
            return Ok(());
        }
        self.stream.blocking_send(Ok(ExportHomeResponse { data })).map_err(io::Error::other)
    }
}

/// Reads the parts of an archive from a gRPC stream.
pub(super) struct Archive<F> {
    data: Vec<u8>,
    read: usize,
    next: F,
}

impl<F: FnMut() -> io::Result<Option<Vec<u8>>>> Archive<F> {
    /// Begins with `data`. `next` waits for the next part, and returns none at the end.
    pub(super) fn new(data: Vec<u8>, next: F) -> Self {
        Self { data, read: 0, next }
    }
}

impl<F: FnMut() -> io::Result<Option<Vec<u8>>>> Read for Archive<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.data.len() {
            let Some(next) = (self.next)()? else { return Ok(0) };
            (self.data, self.read) = (next, 0);
        }
        let length = buffer.len().min(self.data.len() - self.read);
        buffer[..length].copy_from_slice(&self.data[self.read..][..length]);
        self.read += length;
        Ok(length)
    }
}

/// Runs `act` on a thread that may block, and may wait for another node.
pub(super) async fn blocking<T: Send + 'static>(
    act: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let done = apart(act).await;
    done.map_err(|_| Status::unavailable("the node is stopping"))?
}

impl Host {
    /// Returns whether this node has yet to prepare the HOME with which an agent came here.
    pub(super) fn is_arriving(&self, agent: &AgentId) -> bool {
        self.assigned(agent).is_some_and(|assigned| self.homes().is_awaited(agent, &assigned))
    }

    /// Keeps a stopped agent from starting, so that the caller can replace its HOME.
    pub(crate) async fn begin_replacing(&self, agent: &AgentId) -> Result<Replacing, Status> {
        let not_changed =
            |why| status(Code::FailedPrecondition, "HOME_NOT_CHANGED", why, &[("retry", "later")]);
        // A HOME that is still on its way would arrive later, and take the place of the new HOME.
        let began = Instant::now();
        while self.is_arriving(agent) {
            if began.elapsed() >= ARRIVAL_MAX {
                return Err(not_changed(format!(
                    "the HOME of agent {agent} has not arrived on its new node yet; try again in a moment"
                )));
            }
            tokio::time::sleep(ARRIVAL_POLL).await;
        }
        // Block starts first. Otherwise the agent could start right after the check below.
        let replacing = self.homes().begin_replacing(agent).ok_or_else(|| {
            not_changed(format!(
                "another import or restore of the HOME of agent {agent} is running"
            ))
        })?;
        if self.resting(agent).is_none() {
            let why = format!("agent {agent} runs; stop it first");
            return Err(status(Code::FailedPrecondition, "AGENT_RUNNING", why, &[]));
        }
        Ok(replacing)
    }

    /// Lists the HOME, the copy and the earlier states of an agent.
    pub(crate) async fn list_points(
        &self,
        agent: Option<AgentKey>,
    ) -> Result<ListPointsResponse, Status> {
        let (agent, homes) = (agent_of(agent)?, self.homes().clone());
        let fleet: FleetName = agent.fleet.clone();
        let list = move || ListPointsResponse { points: homes.of(&agent).points() };
        on_thread(&fleet, list).await.map_err(|_| Status::unavailable("the node is stopping"))
    }

    /// Replaces the HOME of a stopped agent by an earlier state.
    pub(crate) async fn restore_point(
        &self,
        request: RestorePointRequest,
    ) -> Result<RestorePointResponse, Status> {
        let agent = agent_of(request.agent)?;
        let _transfer: Part<FleetName> = begin_transfer(&agent)?;
        let replacing = self.begin_replacing(&agent).await?;
        let (runtime, cancelled) = (Handle::current(), CancellationToken::new());
        // Ends the transfer if the caller gives up.
        let _cancel = cancelled.clone().drop_guard();
        let (replacement, uid, name) = (request.replacement, request.uid, agent.clone());
        let install = move |homes: &Arc<NodeHomes>| -> Result<String, Status> {
            let mut state = request.point.as_str();
            if let Some(source) = &request.source {
                let (agent, source, point) = (agent.clone(), source.clone(), state.to_owned());
                let remote = Remote {
                    agent,
                    uid,
                    runtime: String::new(),
                    source,
                    point,
                    replaces_newer: true,
                };
                // The agent must not start before the last step has ended, so this thread waits.
                let updated = runtime.block_on(homes.update(&cancelled, &remote));
                updated.map_err(|error| match error {
                    CopyError::Store(error) if error.lacks_room() => refused(&error),
                    CopyError::Call(damage) if damage.code() == Code::DataLoss => status(
                        Code::FailedPrecondition,
                        "HOME_NOT_CHANGED",
                        damage.message().to_owned(),
                        &[],
                    ),
                    _ => status(Code::Unavailable, "HOME_NOT_FETCHED", error.to_string(), &[]),
                })?;
                state = "copy";
            } else if !request.is_upload {
                let store = homes.of(&agent);
                store
                    .open(state)
                    .and_then(|it| store.check_state(&it))
                    .map_err(|error| refused(&error))?;
            }
            let label = HomeLabel { uid: request.uid, generation: request.generation };
            let installed = match request.is_upload {
                true => homes.of(&agent).install_upload(replacement, label),
                false => homes.of(&agent).restore(state, label),
            };
            homes.reread(&agent);
            let replaced = installed.map_err(|error| refused(&error))?.unwrap_or_default();
            homes.label_home(&agent, label).map_err(|error| refused(&error))?;
            Ok(replaced)
        };
        let once = move || {
            let homes: &Arc<NodeHomes> = replacing.homes();
            // The keeper must not fetch the replaced HOME before its label has the mark.
            let hidden = || homes.histories.hiding(&name, &homes.of(&name), || install(homes));
            let replaced: String = replacing.once(replacement, hidden)?;
            mark_restored(&name, uid).map(|()| replaced)
        };
        Ok(RestorePointResponse { replaced: blocking(once).await? })
    }

    /// Sends a HOME as a tar archive.
    pub(crate) fn export_home(
        &self,
        request: ExportHomeRequest,
    ) -> Result<mpsc::Receiver<Result<ExportHomeResponse, Status>>, Status> {
        let (agent, homes) = (agent_of(request.agent)?, self.homes().clone());
        let state = if request.point.is_empty() { "home".to_owned() } else { request.point };
        let (stream, parts) = mpsc::channel(PARTS_WAITING);
        let transfer: Part<FleetName> = begin_transfer(&agent)?;
        apart(move || {
            let _transfer: Part<FleetName> = transfer;
            let export = || -> Result<(), Status> {
                let open = homes.of(&agent).open(&state).map_err(|error| refused(&error))?;
                let (uid, skip) = (open.owner(), Skip::default());
                let mut parts = Parts { waiting: Vec::new(), stream: stream.clone() };
                let mut source = Source::new(open.path(), &skip, uid);
                source.memory = Some((&homes.serving.transfer_memory, &agent.fleet));
                let failed = |error: &dyn std::error::Error| {
                    status(Code::Unavailable, "HOME_NOT_READ", error.to_string(), &[])
                };
                source.export(&mut parts).map_err(|error| failed(&error))?;
                parts.flush().map_err(|error| failed(&error))
            };
            if let Err(status) = export() {
                // This fails if the caller has gone.
                let _ = stream.blocking_send(Err(status));
            }
        });
        Ok(parts)
    }

    /// Replaces the HOME of a stopped agent by the content of a tar archive, or only unpacks the
    /// archive for a replacement.
    pub(crate) async fn import_home(
        &self,
        mut requests: Streaming<ImportHomeRequest>,
    ) -> Result<ImportHomeResponse, Status> {
        let missing = || Status::invalid_argument("the first message must name the agent");
        let first = requests.message().await?.ok_or_else(missing)?;
        let agent = agent_of(first.agent)?;
        let _transfer: Part<FleetName> = begin_transfer(&agent)?;
        let label = HomeLabel { uid: first.uid, generation: first.generation };
        let runtime = Handle::current();
        let mut archive = Archive::new(first.data, move || {
            Ok(runtime.block_on(requests.message()).map_err(io::Error::other)?.map(|it| it.data))
        });
        let bytes_max: u64 = match first.bytes_max {
            0 => HOME_IMPORT_BYTES_MAX,
            bound => bound.min(HOME_IMPORT_BYTES_MAX),
        };
        if first.replacement != 0 {
            let store = self.homes().of(&agent);
            let unpack = move || {
                let done =
                    store.unpack_upload(first.replacement, &mut archive, bytes_max, label.uid);
                done.map_err(|error| refused(&error))
            };
            let entries = blocking(unpack).await?;
            return Ok(ImportHomeResponse { replaced: String::new(), entries });
        }
        let replacing = self.begin_replacing(&agent).await?;
        blocking(move || {
            let homes = replacing.homes();
            let imported = homes.of(&agent).import(&mut archive, bytes_max, label);
            homes.reread(&agent);
            let imported = imported.map_err(|error| refused(&error))?;
            homes.label_home(&agent, label).map_err(|error| refused(&error))?;
            mark_restored(&agent, label.uid)?;
            let (entries, replaced) = (imported.entries, imported.replaced.unwrap_or_default());
            Ok(ImportHomeResponse { replaced, entries })
        })
        .await
    }
}
