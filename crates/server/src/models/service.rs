//! `ModelEntryService`: receives routes and budgets from the leader, and reports the counters.

use std::sync::Arc;

use fleet_proto::host::{
    Addressee, ReadCountersRequest, ReadCountersResponse, SetRoutesRequest, SetRoutesResponse,
    model_entry_service_server::ModelEntryService,
};
use fleet_types::{Epoch, NodeId, Timestamp};
use tonic::{Request, Response, Status};

use super::Entry;

impl Entry {
    /// Refuses a former leader, and a call that is meant for another node or epoch.
    async fn check_leader(&self, addressee: Option<Addressee>) -> Result<(), Status> {
        let Addressee { term, node_id, epoch } = addressee.unwrap_or_default();
        let host = self.host.clone();
        // The host holds its lock while it writes to the disk, and consensus shares this thread.
        let checked =
            tokio::task::spawn_blocking(move || host.check(term, NodeId(node_id), Epoch(epoch)));
        let checked = checked.await.map_err(|error| Status::unavailable(error.to_string()))?;
        checked.map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

#[tonic::async_trait]
impl ModelEntryService for Entry {
    async fn set_routes(
        &self,
        request: Request<SetRoutesRequest>,
    ) -> Result<Response<SetRoutesResponse>, Status> {
        let request = request.into_inner();
        self.check_leader(request.addressee).await?;
        self.routes.send_replace(Some(Arc::new(request)));
        Ok(Response::new(SetRoutesResponse {}))
    }

    async fn read_counters(
        &self,
        request: Request<ReadCountersRequest>,
    ) -> Result<Response<ReadCountersResponse>, Status> {
        let ReadCountersRequest { addressee, run, version, now_ms } = request.into_inner();
        self.check_leader(addressee).await?;
        self.counters.follow_clock(Timestamp(now_ms));
        let problem = self.problem.lock().expect("no holder panics").clone();
        Ok(Response::new(ReadCountersResponse {
            problem,
            failing_routes: self.failures.failing(),
            ..self.counters.since(run, version)
        }))
    }
}
