//! Gives each fleet request ids of its own.
//!
//! Otherwise a fleet that has used the id `deploy-1` would make that call of another fleet fail.

use fleet_core::State;
use fleet_proto::resource::parse_request_id;
use fleet_types::{FleetName, RequestId, limits::REQUEST_ID_BYTES_MAX};
use sha2::{Digest, Sha256};
use tonic::Status;

tokio::task_local! {
    /// The fleet under whose name the cluster remembers the call that this task answers.
    pub(super) static NAMESPACE: Option<FleetName>;
}

/// Returns whether a fleet's call keeps its id as stated, because the state has its first attempt
/// under that id. Apply rules before 11 stored all ids so.
pub(super) fn stays_plain(state: &State, stated: &str) -> bool {
    stated
        .parse()
        .is_ok_and(|id: RequestId| id.fleet().is_none() && state.requests().contains_key(&id))
}

/// Returns the id under which the cluster remembers the call that this task answers.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` if the stated id is invalid.
pub fn stored_id(stated: &str) -> Result<Option<RequestId>, Status> {
    let Some(id) = parse_request_id(stated)? else { return Ok(None) };
    let Ok(Some(fleet)) = NAMESPACE.try_with(Clone::clone) else { return Ok(Some(id)) };
    let mut text = format!("@{fleet}/{id}");
    if text.len() > REQUEST_ID_BYTES_MAX {
        // The longest name of a fleet leaves 88 bits of the hash.
        text = format!("@{fleet}/{}", const_hex::encode(Sha256::digest(stated)));
        text.truncate(REQUEST_ID_BYTES_MAX);
    }
    parse_request_id(&text)
}
