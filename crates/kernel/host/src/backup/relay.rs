//! Downloads a HOME on a voter, and lets a worker fetch the HOME like an earlier state.

use std::{collections::BTreeMap, path::PathBuf, sync::MutexGuard};

use fleet_proto::{
    error::{status, target_failed},
    host::{
        DownloadHomeRequest, DownloadHomeResponse, HomeRecipient, HomeSource, ListPointsRequest,
        Point, RestorePointRequest, agent_host_service_client::AgentHostServiceClient,
    },
};
use fleet_restic::{Restic, ResticError, in_background};
use fleet_types::{AgentId, NodeId};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, transport::Channel};

use super::{download::fetch_home, fetching::clear};
use crate::{
    homes::{backup_files::download, serving::DOWNLOADED},
    host::Host,
};

type Downloads = BTreeMap<(AgentId, NodeId), PathBuf>;

fn downloads(host: &Host) -> MutexGuard<'_, Downloads> {
    host.homes().serving.downloads.lock().expect("no holder panics")
}

/// The download for a worker. Dropping this value deletes the files.
struct Offer {
    host: Host,
    key: (AgentId, NodeId),
}

impl Offer {
    fn begin(host: &Host, agent: &AgentId, worker: NodeId) -> Result<Self, Status> {
        let all: &mut Downloads = &mut downloads(host);
        if all.keys().any(|(other, _)| other == agent) {
            let why: String = format!("another restore of the HOME of agent {agent} is running");
            return Err(status(Code::FailedPrecondition, "HOME_NOT_CHANGED", why, &[]));
        }
        let key: (AgentId, NodeId) = (agent.clone(), worker);
        all.insert(key.clone(), PathBuf::new());
        Ok(Self { host: host.clone(), key })
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        if let Err(error) = clear(&download(&self.key.0)) {
            tracing::warn!(agent = %self.key.0, %error, "a downloaded HOME is not deleted");
        }
        downloads(&self.host).remove(&self.key);
    }
}

/// Lets the worker fetch the download. Returns the name of the state with the replaced HOME.
async fn hand_over(
    host: &Host,
    request: DownloadHomeRequest,
    recipient: HomeRecipient,
) -> Result<String, Status> {
    let HomeRecipient { node_id, peer_address: address, source } = recipient;
    let channel: Channel =
        host.homes().channel(&HomeSource { node_id, address, ..Default::default() })?;
    let mut worker: AgentHostServiceClient<Channel> = AgentHostServiceClient::new(channel);
    let DownloadHomeRequest { agent, uid, generation, replacement, .. } = request;
    let list: ListPointsRequest = ListPointsRequest { agent: agent.clone() };
    let before: Vec<Point> = worker.list_points(list.clone()).await?.into_inner().points;
    let point: String = DOWNLOADED.into();
    let restore = RestorePointRequest {
        agent,
        point,
        source,
        uid,
        generation,
        replacement,
        is_upload: false,
    };
    worker.restore_point(restore).await?;
    // The worker saves the HOME while it fetches, and its response does not name that state.
    let after: Vec<Point> =
        worker.list_points(list).await.map(|it| it.into_inner().points).unwrap_or_default();
    let is_new =
        |name: &String| name.starts_with("left-") && before.iter().all(|it| it.name != *name);
    Ok(after.into_iter().map(|it| it.name).find(is_new).unwrap_or_default())
}

/// Replaces the HOME of an agent that does not run on the worker `recipient`.
pub(super) async fn download_for(
    host: Host,
    agent: AgentId,
    mut request: DownloadHomeRequest,
    recipient: HomeRecipient,
) -> Result<DownloadHomeResponse, Status> {
    let offer: Offer = Offer::begin(&host, &agent, NodeId(recipient.node_id))?;
    let runtime: Handle = Handle::current();
    // One thread does all steps, so that no thread of the async runtime deletes the files.
    let relay = move |cancelled: CancellationToken| {
        let restic: Restic =
            Restic::new(request.repository.take().unwrap_or_default(), cancelled.clone())?;
        let directory: PathBuf = fetch_home(&restic, &request, &agent, &download(&agent))?;
        downloads(&host).insert(offer.key.clone(), directory);
        let replaced: Option<Result<String, Status>> =
            runtime.block_on(cancelled.run_until_cancelled(hand_over(&host, request, recipient)));
        drop(offer);
        replaced.ok_or(ResticError::Cancelled)
    };
    Ok(DownloadHomeResponse { replaced: in_background(relay).await.map_err(target_failed)?? })
}
