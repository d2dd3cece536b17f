//! Stores and lists the erasures of guests for the nodes of bots. [`RecordErasure`] has the rules.

use fleet_control::auth::secrets::{erasure_key, hash_guest};
use fleet_core::{Operation, State, commands::RecordErasure};
use fleet_proto::{
    convert::storage::put_erased,
    host::{ListErasuresResponse, RecordErasureRequest, RecordErasureResponse},
};
use fleet_types::{AgentId, limits::ERASED_IDS_MAX};
use tonic::Status;

use crate::Api;

impl Api {
    /// Remembers an erasure, unless a voter is too old for that.
    ///
    /// # Errors
    /// Unless this node leads.
    pub async fn record_erasure(
        &self,
        bot: &AgentId,
        request: &RecordErasureRequest,
    ) -> Result<RecordErasureResponse, Status> {
        if request.erasure == 0 || request.guests.len() > ERASED_IDS_MAX {
            return Err(Status::invalid_argument("the erasure has no number, or too many ids"));
        }
        let key: [u8; 32] = erasure_key(&self.secrets.agent_token_key, &bot.fleet);
        let mut guests: Vec<u64> = request.guests.iter().map(|it| hash_guest(&key, it)).collect();
        guests.sort_unstable();
        guests.dedup();
        let record = RecordErasure { agent: bot.clone(), erasure: request.erasure, guests };
        let operation: Operation = Operation::RecordErasure(record);
        self.linearize().await?;
        self.proposer.submit(operation).await?;
        Ok(RecordErasureResponse { is_recorded: true })
    }

    /// Returns the erasures of a bot, and those of the agent `earlier` of the same fleet.
    ///
    /// # Errors
    /// Unless this node leads.
    pub async fn list_erasures(
        &self,
        bot: &AgentId,
        earlier: &str,
    ) -> Result<ListErasuresResponse, Status> {
        let list = |state: &State| {
            let all = state.erased_guests(&bot.fleet).iter();
            let own = all.filter(|it| it.bot == bot.agent || it.bot.as_str() == earlier);
            own.map(put_erased).collect()
        };
        let key: Vec<u8> = erasure_key(&self.secrets.agent_token_key, &bot.fleet).into();
        Ok(ListErasuresResponse { key, erased: self.read(list).await? })
    }
}
