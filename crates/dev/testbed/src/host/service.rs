//! `AgentHostService` of the scripted host, which refuses all calls about files.

use std::sync::Arc;

use fleet_host::{Answers, rules::refusal_for_leader};
use fleet_proto::host::{
    self, AssignRequest, AssignResponse, Observation, SyncHomesRequest, SyncHomesResponse,
    WatchObservedRequest, WatchObservedResponse, agent_host_service_server::AgentHostService,
};
use futures::{StreamExt, stream};
use tokio_stream::wrappers::{BroadcastStream, WatchStream};
use tonic::{Status, Streaming};

use super::ScriptedHost;

pub(super) fn no_files<T>() -> Result<T, Status> {
    Err(Status::unimplemented("a scripted host has no files"))
}

fn report(observation: Arc<Observation>) -> WatchObservedResponse {
    let observations: Vec<Observation> = vec![Arc::unwrap_or_clone(observation)];
    WatchObservedResponse { observations, ..Default::default() }
}

#[fleet_proto::service]
impl AgentHostService for ScriptedHost {
    type WatchObservedStream = Answers<WatchObservedResponse>;
    type ExportHomeStream = Answers<host::ExportHomeResponse>;

    async fn assign(&self, request: AssignRequest) -> Result<AssignResponse, Status> {
        self.admit(request.term, request.node_id, request.epoch).await?;
        self.follow(request).map_err(|error| refusal_for_leader(&error))?;
        Ok(AssignResponse {})
    }

    async fn watch_observed(
        &self,
        request: WatchObservedRequest,
    ) -> Result<Self::WatchObservedStream, Status> {
        let WatchObservedRequest { term, node_id, epoch } = request;
        self.admit(term, node_id, epoch).await?;
        let (all, changes) = self.observed.watch();
        let mut first: Vec<WatchObservedResponse> = all.into_iter().map(report).collect();
        // A report without observations ends the first list.
        first.push(WatchObservedResponse { installed: self.installed(), ..Default::default() });
        let host: Self = self.clone();
        let changes = BroadcastStream::new(changes).map(|change| change.map(report));
        let machine: Self = self.clone();
        let ports = WatchStream::new(self.quarantined.subscribe()).map(move |unused| {
            Ok(WatchObservedResponse {
                unused,
                installed: machine.installed(),
                ..Default::default()
            })
        });
        let rest = stream::select(changes, ports).then(move |change| {
            let host: Self = host.clone();
            async move {
                host.connected().await;
                change.map_err(|_| Status::out_of_range("too slow; watch again"))
            }
        });
        Ok(stream::iter(first).map(Ok).chain(rest).boxed())
    }

    async fn sync_homes(&self, request: SyncHomesRequest) -> Result<SyncHomesResponse, Status> {
        self.admit(request.term, request.node_id, request.epoch).await?;
        self.erase_purged(&request);
        self.keep_copies(&request);
        self.update_copies();
        let missing = self.state().missing.values().cloned().collect();
        Ok(SyncHomesResponse {
            purged: request.purges,
            missing,
            purged_fleets: request.fleet_purges,
            ..self.report_homes(request.homes_version)
        })
    }

    async fn sync_builds(
        &self,
        _: host::SyncBuildsRequest,
    ) -> Result<host::SyncBuildsResponse, Status> {
        no_files()
    }

    async fn list_points(
        &self,
        _: host::ListPointsRequest,
    ) -> Result<host::ListPointsResponse, Status> {
        let point = |name: &str| host::Point { name: name.into(), ..Default::default() };
        Ok(host::ListPointsResponse { points: ["sound", "damaged"].map(point).into() })
    }

    async fn tidy_home(&self, _: host::TidyHomeRequest) -> Result<host::TidyHomeResponse, Status> {
        no_files()
    }

    async fn restore_point(
        &self,
        request: host::RestorePointRequest,
    ) -> Result<host::RestorePointResponse, Status> {
        if request.point != "sound" {
            return no_files();
        }
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        Ok(host::RestorePointResponse { replaced: "left-1".into() })
    }

    async fn export_home(
        &self,
        _: host::ExportHomeRequest,
    ) -> Result<Self::ExportHomeStream, Status> {
        no_files()
    }

    async fn import_home(
        &self,
        _: Streaming<host::ImportHomeRequest>,
    ) -> Result<host::ImportHomeResponse, Status> {
        no_files()
    }

    async fn check_repository(
        &self,
        _: host::CheckRepositoryRequest,
    ) -> Result<host::CheckRepositoryResponse, Status> {
        no_files()
    }

    async fn back_up_homes(
        &self,
        _: host::BackUpHomesRequest,
    ) -> Result<host::BackUpHomesResponse, Status> {
        no_files()
    }

    async fn download_home(
        &self,
        _: host::DownloadHomeRequest,
    ) -> Result<host::DownloadHomeResponse, Status> {
        no_files()
    }

    async fn drop_backup_files(
        &self,
        _: host::DropBackupFilesRequest,
    ) -> Result<host::DropBackupFilesResponse, Status> {
        no_files()
    }
}
