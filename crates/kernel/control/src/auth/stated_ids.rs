//! Checks the unique ids that a call states in the header `fleet-if-id`.
//!
//! The gate refuses any call, also one that only reads, once a successor has the name. The state
//! machine checks the ids again for each command of the call, because a successor may come between.

use std::collections::BTreeSet;

use fleet_client::IF_ID_HEADER;
use fleet_core::{
    Rejection,
    model::{GrantRole, Named, UniqueId},
};
use fleet_proto::error::{from_rejection, invalid_field, status};
use fleet_types::limits::CALL_IDS_MAX;
use http::HeaderMap;
use tonic::{Code, Status};

use super::{admission::not_allowed, caller::Caller, gate::Gate};

/// Methods that check the ids themselves, so that they can tell of a fleet that has a successor.
const ENDING: [&str; 3] = ["DeleteFleet", "PurgeFleet", "WaitForPurge"];

fn invalid(text: &str, why: &str) -> Status {
    invalid_field("ID_INVALID", IF_ID_HEADER, &format!("{text:.200}"), why)
}

/// Removes the ids from the headers, so that the node of an agent need not check them again.
pub(super) fn take(headers: &mut HeaderMap) -> Result<Vec<UniqueId>, Status> {
    let mut ids: Vec<UniqueId> = Vec::new();
    for value in headers.get_all(IF_ID_HEADER) {
        for text in String::from_utf8_lossy(value.as_bytes()).split(',').map(str::trim) {
            if ids.len() == CALL_IDS_MAX {
                return Err(invalid(text, &format!("state at most {CALL_IDS_MAX} ids")));
            }
            ids.push(text.parse().map_err(|why| invalid(text, why))?);
        }
    }
    headers.remove(IF_ID_HEADER);
    Ok(ids)
}

/// Returns whether the resource `inner` is `outer` or lies in it.
fn is_within(inner: &str, outer: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Refuses a change of one fleet, agent or grant that states only the ids of others, because these
/// would protect nothing.
pub(super) fn check_subjects(ids: &[UniqueId], subjects: &BTreeSet<String>) -> Result<(), Status> {
    for collection in ["fleets", "grants"] {
        let stated = ids.iter().map(|id| id.name.to_string());
        let stated: Vec<String> = stated.filter(|it| is_within(it, collection)).collect();
        let is_covered = |subject: &str| {
            stated.iter().any(|name| is_within(subject, name) || is_within(name, subject))
        };
        let mut named = subjects.iter().filter(|it| is_within(it, collection));
        if let (Some(first), Some(other)) = (stated.first(), named.find(|it| !is_covered(it))) {
            return Err(invalid(first, &format!("the call names {other:.120}: state its id")));
        }
    }
    Ok(())
}

/// Returns whether a caller may learn who has a name.
fn may_state(caller: &Caller, id: &UniqueId) -> bool {
    match &id.name {
        Named::Fleet(fleet) => caller.sees(fleet),
        Named::Agent(agent) => caller.sees(&agent.fleet),
        Named::Grant(grant) => match caller.provisioning() {
            Some(limits) => limits.prefix.covers(grant.as_str()),
            None => caller.role() == GrantRole::Admin,
        },
    }
}

impl Gate {
    /// Refuses a call if a successor has the name of a stated id.
    ///
    /// A free name passes, so that a caller can repeat a deletion and wait for its end.
    pub(super) async fn check_ids(
        &self,
        caller: &Caller,
        action: &str,
        ids: &[UniqueId],
    ) -> Result<(), Status> {
        if let Some(id) = ids.iter().find(|id| !may_state(caller, id)) {
            return Err(not_allowed(&format!("the caller's grant does not cover {}", id.name)));
        }
        if ENDING.contains(&action) {
            return Ok(());
        }
        let Some((raft, leader)) = self.raft.as_ref().zip(self.leader.as_ref()) else {
            let why = format!("a worker cannot check {IF_ID_HEADER}: call a voter");
            return Err(status(Code::FailedPrecondition, "VOTER_NEEDED", why, &[]));
        };
        leader.catch_up().await?;
        let succeeded = raft.read(|state| {
            ids.iter().find(|id| state.unique_id(&id.name).is_some_and(|now| now != **id)).cloned()
        });
        succeeded.map_or(Ok(()), |id| Err(from_rejection(&Rejection::IdMismatch(id.to_string()))))
    }
}
