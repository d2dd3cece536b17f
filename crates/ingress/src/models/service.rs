//! `ModelEntryService`: receives routes and budgets from the leader, and reports the counters.

use std::sync::Arc;

use fleet_proto::host::{
    ReadCountersRequest, ReadCountersResponse, SetRoutesRequest, SetRoutesResponse,
    model_entry_service_server::ModelEntryService,
};
use fleet_types::Timestamp;
use tonic::{Request, Response, Status};

use super::Entry;

#[tonic::async_trait]
impl ModelEntryService for Entry {
    async fn set_routes(
        &self,
        request: Request<SetRoutesRequest>,
    ) -> Result<Response<SetRoutesResponse>, Status> {
        let request = request.into_inner();
        self.backend.check_leader(request.addressee).await?;
        self.routes.send_replace(Some(Arc::new(request)));
        Ok(Response::new(SetRoutesResponse {}))
    }

    async fn read_counters(
        &self,
        request: Request<ReadCountersRequest>,
    ) -> Result<Response<ReadCountersResponse>, Status> {
        let ReadCountersRequest { addressee, run, version, now_ms } = request.into_inner();
        self.backend.check_leader(addressee).await?;
        self.counters.follow_clock(Timestamp(now_ms));
        let problem = self.problem.lock().expect("no holder panics").clone();
        Ok(Response::new(ReadCountersResponse {
            problem,
            failing_routes: self.failures.failing(),
            reserved: self.budgets.reserved(),
            ..self.counters.since(run, version)
        }))
    }
}
