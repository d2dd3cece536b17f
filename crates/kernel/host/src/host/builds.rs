//! Follows the leader's orders for builds: fetches a result or runs its build, and removes old
//! results. `build_run.rs` has the run.

use std::io::{self, Write};

use fleet_home::BuildFolder;
use fleet_proto::{
    home::{FetchBuildRequest, home_copy_service_client::HomeCopyServiceClient},
    host::{BuildOrder, ExportHomeResponse, SyncBuildsRequest, SyncBuildsResponse},
    v1::agent::State as Reported,
};
use fleet_runtime::shares::apart;
use fleet_types::{Epoch, FleetName, NodeId};
use tokio::{runtime::Handle, sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    assignments::freshness::AssignError,
    homes::copying::ANSWER_MAX,
    host::{
        Host,
        points::{Archive, PARTS_WAITING, Parts, blocking},
    },
    node::builds::Ended,
};

/// Returns the fleet of a build; none if the name could lead to another folder.
fn fleet_of(name: &str) -> Option<FleetName> {
    let (fleet, digest) = name.split_once('/')?;
    fleet.parse().ok().filter(|_| digest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Deletes the folders of a build that `is_chosen` accepts. This blocks.
fn remove(name: &str, is_chosen: impl Fn(&BuildFolder) -> bool) {
    for (_, folder) in BuildFolder::all().iter().filter(|it| it.0 == name && is_chosen(&it.1)) {
        // The leader names a folder that stays again.
        if let Err(error) = folder.remove() {
            tracing::warn!(%error, "cannot remove the files of a build");
        }
    }
}

/// Sends an archive within its fleet's share of the bandwidth for copies.
struct Paced {
    host: Host,
    fleet: FleetName,
    parts: Parts,
    sent: u64,
}

impl Write for Paced {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.host.homes().serving.pace(&self.fleet, self.sent, data.len() as u64);
        self.sent += data.len() as u64;
        self.parts.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.parts.flush()
    }
}

impl Host {
    /// Follows the leader's orders for builds, and reports the builds of this node. This blocks.
    ///
    /// # Errors
    /// If the caller is not the current leader, or means another epoch of this node.
    pub(crate) fn sync_builds(
        &self,
        request: SyncBuildsRequest,
    ) -> Result<SyncBuildsResponse, AssignError> {
        self.check(request.term, NodeId(request.node_id), Epoch(request.epoch))?;
        let builds = &self.shared.builds;
        for name in request.obsolete {
            if !self.may_use(&name) && builds.begin_removal(&name) {
                let node = self.shared.clone();
                apart(move || {
                    remove(&name, |_| true);
                    node.builds.end(&name, Ended::Removed);
                });
            }
        }
        for order in request.orders.into_iter().filter(|it| fleet_of(&it.name).is_some()) {
            if let Some((uid, cancel)) = builds.begin(&order.name) {
                fleet_runtime::spawn(self.clone().make(order, uid, cancel));
            }
        }
        Ok(builds.report())
    }

    /// Returns whether an agent has a build, or still stops a process that may have had it.
    fn may_use(&self, name: &str) -> bool {
        let fleet: Option<FleetName> = fleet_of(name);
        let state = self.state.lock().expect("no holder panics");
        let all = state.assignments.agents.iter().chain(&state.assignments.leaving);
        all.filter(|(id, _)| Some(&id.fleet) == fleet.as_ref()).any(|(id, assigned)| {
            self.observed().of(id).is_some_and(|seen| {
                let is_behind: bool = seen.revision != assigned.revision;
                !seen.gone
                    && (assigned.build == name || is_behind || seen.state() == Reported::Stopping)
            })
        })
    }

    /// Gets the result of a build, and ends its job.
    async fn make(self, order: BuildOrder, uid: u32, cancel: CancellationToken) {
        let folder: BuildFolder = BuildFolder::of(&order.name);
        let known: BuildFolder = folder.clone();
        // The folder may be in use if this order has crossed the end of an earlier one.
        let mut is_there: bool = apart(move || known.is_complete()).await.unwrap_or(false);
        for (node, address) in &order.sources {
            if !is_there && !cancel.is_cancelled() {
                let fetched = self.fetch_build(&order, NodeId(*node), address, &cancel).await;
                let why: Option<&str> = fetched.as_ref().err().map(Status::message);
                tracing::info!(node.id = node, why, "fetching the result of a build has ended");
                is_there = fetched.is_ok();
            }
        }
        let ended: Ended = match is_there {
            true => Ended::Built,
            false if cancel.is_cancelled() => Ended::Removed,
            false => Box::pin(self.run_build(&order, uid, &cancel)).await,
        };
        if !matches!(ended, Ended::Built) {
            let name: String = order.name.clone();
            let _ = apart(move || remove(&name, |it| *it == folder)).await;
        }
        self.shared.builds.end(&order.name, ended);
    }

    async fn fetch_build(
        &self,
        order: &BuildOrder,
        node: NodeId,
        address: &str,
        cancel: &CancellationToken,
    ) -> Result<(), Status> {
        let mut client = HomeCopyServiceClient::new(self.homes().bulk_link(node, address)?);
        let call = client.fetch_build(FetchBuildRequest { name: order.name.clone() });
        let answer = timeout(ANSWER_MAX, call).await.map_err(|_| Status::unavailable("no answer"));
        let mut parts = answer??.into_inner();
        let (runtime, cancel) = (Handle::current(), cancel.clone());
        let mut archive = Archive::new(Vec::new(), move || {
            let next =
                cancel.run_until_cancelled(async { timeout(ANSWER_MAX, parts.message()).await });
            let next = runtime.block_on(next).ok_or(io::ErrorKind::ConnectionAborted)??;
            Ok(next.map_err(io::Error::other)?.map(|part| part.data))
        });
        let (folder, bytes_max) = (BuildFolder::of(&order.name), order.bytes_max);
        let failed = |error: fleet_home::StoreError| Status::unavailable(error.to_string());
        blocking(move || folder.unpack(&mut archive, bytes_max).map_err(failed)).await
    }

    /// Sends the result of a build as a tar archive.
    pub(crate) fn send_build(
        &self,
        name: &str,
    ) -> Result<mpsc::Receiver<Result<ExportHomeResponse, Status>>, Status> {
        let fleet: Option<FleetName> = fleet_of(name).filter(|_| self.shared.builds.has(name));
        let fleet: FleetName = fleet.ok_or_else(|| Status::not_found("no such result is here"))?;
        let (stream, receiver) = mpsc::channel(PARTS_WAITING);
        let parts = Parts { waiting: Vec::new(), stream: stream.clone() };
        let mut paced = Paced { host: self.clone(), fleet: fleet.clone(), parts, sent: 0 };
        let folder: BuildFolder = BuildFolder::of(name);
        let memory = self.homes().serving.transfer_memory.clone();
        apart(move || {
            let packed = folder.pack(&mut paced, Some((&memory, &fleet))).map_err(io::Error::other);
            // A removal during the transfer would leave files out. The end mark is not sent yet.
            let whole = packed.and_then(|()| match folder.is_complete() {
                true => paced.flush(),
                false => Err(io::Error::other("the result was removed")),
            });
            if let Err(error) = whole {
                // This fails if the caller has gone.
                let _ = stream.blocking_send(Err(Status::unavailable(error.to_string())));
            }
        });
        Ok(receiver)
    }
}
