//! `fleet.v1.HostingService`: the calls of an operator who hosts bots, and of their owners.
//!
//! `form.rs` shows the form of a bot and undoes edits, `edit.rs` reads and commits an edit,
//! `copy.rs` copies a fleet, and `summary.rs` sums up the state and the cost of fleets.

mod copy;
mod edit;
mod form;
mod summary;

use std::sync::Arc;

use fleet_api::Api;
use fleet_control::auth::caller::Caller;
use fleet_core::{Operation, commands::SetSuspension};
use fleet_proto::{
    convert::hosting::parse_notice,
    resource,
    v1::{self, hosting_service_server::HostingService},
};
use tonic::Status;

/// Serves `HostingService`.
pub(crate) struct Service {
    /// The whole API, because an edit or a copy must pass all checks of an update or a creation.
    pub(crate) api: Arc<Api>,
}

#[fleet_proto::service]
impl HostingService for Service {
    async fn get_bot_form(
        &self,
        request: v1::GetBotFormRequest,
    ) -> Result<v1::GetBotFormResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        Ok(v1::GetBotFormResponse { form: Some(self.form(&id).await?) })
    }

    async fn edit_bot(&self, request: v1::EditBotRequest) -> Result<v1::EditBotResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let _turn = self.api.change_turns.of(&id.fleet).lock().await;
        let unchanged = !self.commit_edit(&id, &request).await?;
        Ok(v1::EditBotResponse { form: Some(self.form(&id).await?), unchanged })
    }

    async fn undo_bot_edit(
        &self,
        request: v1::UndoBotEditRequest,
    ) -> Result<v1::UndoBotEditResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let _turn = self.api.change_turns.of(&id.fleet).lock().await;
        if !self.api.store.is_done(&request.request_id, &request).await? {
            let undo = self
                .api
                .store
                .read(|state| form::undo(state, &id, request.change_number))
                .await??;
            self.api
                .store
                .change(&request.request_id, &request, Operation::SteerChange(undo))
                .await?;
        }
        Ok(v1::UndoBotEditResponse { form: Some(self.form(&id).await?) })
    }

    async fn copy_fleet(
        &self,
        request: v1::CopyFleetRequest,
    ) -> Result<v1::CopyFleetResponse, Status> {
        self.copy(request).await
    }

    async fn suspend_fleet(
        &self,
        request: v1::SuspendFleetRequest,
    ) -> Result<v1::SuspendFleetResponse, Status> {
        let fleet = resource::parse_fleet("name", &request.name)?;
        let message = Some(parse_notice("message", &request.message)?);
        let operation = Operation::SetSuspension(SetSuspension { fleet, message });
        self.api.store.change(&request.request_id, &request, operation).await?;
        Ok(v1::SuspendFleetResponse {})
    }

    async fn resume_fleet(
        &self,
        request: v1::ResumeFleetRequest,
    ) -> Result<v1::ResumeFleetResponse, Status> {
        let fleet = resource::parse_fleet("name", &request.name)?;
        let operation = Operation::SetSuspension(SetSuspension { fleet, message: None });
        self.api.store.change(&request.request_id, &request, operation).await?;
        Ok(v1::ResumeFleetResponse {})
    }

    async fn list_fleet_summaries(
        &self,
        caller: Caller,
        request: v1::ListFleetSummariesRequest,
    ) -> Result<v1::ListFleetSummariesResponse, Status> {
        self.summaries(&caller, &request).await
    }
}
