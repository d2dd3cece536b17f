//! Stores and lists the erasures and protections of guests for the nodes of bots.
//!
//! [`RecordErasure`] and [`RecordProtection`] have the rules.

use fleet_api::{Api, store::Store};
use fleet_control::{
    auth::{
        sealing::{open_guest, seal_guest},
        secrets::{erasure_key, hash_guest},
    },
    proposer::Proposer,
};
use fleet_core::{
    Operation, State,
    commands::{RecordErasure, RecordProtection},
    model::{Protection, ProtectionKind},
};
use fleet_proto::{
    convert::storage::put_erased,
    host::{
        GuestProtection, ListErasuresResponse, RecordErasureRequest, RecordErasureResponse,
        RecordProtectionRequest, RecordProtectionResponse, guest_protection::Kind,
    },
};
use fleet_types::{AgentId, AgentName, limits::ERASED_IDS_MAX};
use tonic::Status;

/// Longest id of a protected guest, which is more than the API lets an owner state.
const GUEST_BYTES_MAX: usize = 1_024;

fn show_kind(kind: ProtectionKind) -> Kind {
    match kind {
        ProtectionKind::Block => Kind::Block,
        ProtectionKind::OptOut => Kind::OptOut,
        ProtectionKind::Unlink => Kind::Unlink,
    }
}

fn parse_protection(key: &[u8; 32], bot: &AgentId, stated: &GuestProtection) -> Option<Protection> {
    let (kind, guest, sealed) = match (stated.kind(), stated.guest.as_str()) {
        (_, id) if stated.number == 0 || id.len() > GUEST_BYTES_MAX => return None,
        (Kind::Unspecified, _) => return None,
        (Kind::Block, id) => (ProtectionKind::Block, hash_guest(key, id), seal_guest(key, id)),
        (Kind::OptOut, id) => (ProtectionKind::OptOut, hash_guest(key, id), seal_guest(key, id)),
        (Kind::Unlink, _) => (ProtectionKind::Unlink, 0, Vec::new()),
    };
    Some(Protection { bot: bot.agent.clone(), kind, number: stated.number, guest, sealed })
}

fn show_protection(key: &[u8; 32], protection: &Protection) -> Result<GuestProtection, Status> {
    let guest: Option<String> = match protection.kind {
        ProtectionKind::Unlink => Some(String::new()),
        ProtectionKind::Block | ProtectionKind::OptOut => open_guest(key, &protection.sealed),
    };
    let guest = guest.ok_or_else(|| Status::data_loss("the id of a guest does not decrypt"))?;
    Ok(GuestProtection {
        kind: show_kind(protection.kind).into(),
        number: protection.number,
        guest,
    })
}

/// Answers the nodes of bots about erased and protected guests.
pub struct Erasures {
    store: Store,
    proposer: Proposer,
    /// The key from which each fleet's key for erasures is derived.
    root_key: [u8; 32],
}

impl Erasures {
    /// Takes the parts of a voter's API that erasures use.
    pub fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            proposer: api.proposer.clone(),
            root_key: api.secrets.agent_token_key,
        }
    }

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
        let key: [u8; 32] = erasure_key(&self.root_key, &bot.fleet);
        let mut guests: Vec<u64> = request.guests.iter().map(|it| hash_guest(&key, it)).collect();
        guests.sort_unstable();
        guests.dedup();
        let record = RecordErasure { agent: bot.clone(), erasure: request.erasure, guests };
        let operation: Operation = Operation::RecordErasure(record);
        self.store.linearize().await?;
        self.proposer.submit(operation).await?;
        Ok(RecordErasureResponse { is_recorded: true })
    }

    /// Remembers a block, an opt-out or the end of a link, or forgets one.
    ///
    /// # Errors
    /// Unless this node leads. `FAILED_PRECONDITION` while a voter is too old.
    pub async fn record_protection(
        &self,
        bot: &AgentId,
        request: &RecordProtectionRequest,
    ) -> Result<RecordProtectionResponse, Status> {
        let key: [u8; 32] = erasure_key(&self.root_key, &bot.fleet);
        let protection = request.protection.as_ref().and_then(|it| parse_protection(&key, bot, it));
        let record = RecordProtection {
            fleet: bot.fleet.clone(),
            protection: protection
                .ok_or_else(|| Status::invalid_argument("no valid protection"))?,
            is_lifted: request.is_lifted,
        };
        self.store.linearize().await?;
        self.proposer.submit(Operation::RecordProtection(record)).await?;
        Ok(RecordProtectionResponse {})
    }

    /// Returns the erasures and protections of a bot, and of the agent `earlier` of its fleet.
    ///
    /// # Errors
    /// Unless this node leads.
    pub async fn list_erasures(
        &self,
        bot: &AgentId,
        earlier: &str,
    ) -> Result<ListErasuresResponse, Status> {
        let is_own = |name: &AgentName| *name == bot.agent || name.as_str() == earlier;
        let list = |state: &State| {
            let erased = state.erased_guests(&bot.fleet).iter().filter(|it| is_own(&it.bot));
            let protections = state.protections(&bot.fleet).iter().filter(|it| is_own(&it.bot));
            (erased.map(put_erased).collect(), protections.cloned().collect::<Vec<Protection>>())
        };
        let (erased, protections) = self.store.read(list).await?;
        let key: [u8; 32] = erasure_key(&self.root_key, &bot.fleet);
        let protections = protections.iter().map(|it| show_protection(&key, it));
        let protections: Vec<GuestProtection> = protections.collect::<Result<_, Status>>()?;
        Ok(ListErasuresResponse { key: key.into(), erased, protections })
    }
}
