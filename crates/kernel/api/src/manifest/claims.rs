//! `ManifestService.ClaimFleets`. [`ClaimFleets`] has the rules.

use std::collections::{BTreeMap, BTreeSet};

use fleet_control::auth::caller::Caller;
use fleet_core::{
    Operation, State,
    commands::{ClaimFleets, WantedClaim},
};
use fleet_proto::{
    error::invalid_field,
    resource,
    v1::{ClaimFleetsRequest, ClaimFleetsResponse, FleetClaim, StatedParts},
};
use fleet_types::{
    FleetName, Revision,
    limits::{CLAIM_CALL_PARTS_MAX, CLAIM_PARTS_MAX, FLEETS_MAX},
};
use prost::Message as _;
use tonic::Status;

use crate::{Api, store::idempotency};

/// Returns the parts for each fleet of the request.
fn parse_parts(request: &ClaimFleetsRequest) -> Result<Vec<BTreeMap<u64, u64>>, Status> {
    let ClaimFleetsRequest { names, parts, .. } = request;
    if parts.is_empty() {
        return Ok(vec![BTreeMap::new(); names.len()]);
    }
    if parts.len() != names.len() || parts.iter().any(|it| it.subjects.len() != it.values.len()) {
        let why = "state one entry for each fleet, with one value for each subject";
        return Err(invalid_field("MANIFEST_INVALID", "parts", &parts.len().to_string(), why));
    }
    let count: usize = parts.iter().map(|it| it.subjects.len()).sum();
    if count > CLAIM_CALL_PARTS_MAX || parts.iter().any(|it| it.subjects.len() > CLAIM_PARTS_MAX) {
        let why = format!(
            "state at most {CLAIM_PARTS_MAX} parts of a fleet and {CLAIM_CALL_PARTS_MAX} in all; \
             an empty entry claims the whole fleet"
        );
        return Err(invalid_field("LIMIT_REACHED", "parts", &count.to_string(), why));
    }
    let pairs = |it: &StatedParts| it.subjects.iter().copied().zip(it.values.clone()).collect();
    Ok(parts.iter().map(pairs).collect())
}

fn parse(request: &ClaimFleetsRequest) -> Result<Vec<WantedClaim>, Status> {
    let ClaimFleetsRequest { names, digests, .. } = request;
    if names.len() > FLEETS_MAX {
        let why = format!("name at most {FLEETS_MAX} fleets");
        return Err(invalid_field("LIMIT_REACHED", "names", &names.len().to_string(), why));
    }
    if digests.len() != names.len() || digests.contains(&0) {
        let why = "state one number above 0 for each fleet";
        return Err(invalid_field("MANIFEST_INVALID", "digests", &digests.len().to_string(), why));
    }
    let compared_at = Revision(request.compared_at());
    let wanted = |((name, digest), parts): ((&String, &u64), BTreeMap<u64, u64>)| {
        Ok(WantedClaim {
            fleet: resource::parse_fleet("names", name)?,
            digest: *digest,
            compared_at,
            parts,
        })
    };
    names.iter().zip(digests).zip(parse_parts(request)?).map(wanted).collect()
}

fn show(state: &State, wanted: &WantedClaim) -> FleetClaim {
    let claim = state.claim(&wanted.fleet);
    let has_parts = !wanted.parts.is_empty();
    let fleet = state.fleets().get(&wanted.fleet);
    FleetClaim {
        unique_id: fleet.map(|it| it.unique_id().to_string()).unwrap_or_default(),
        created_under_claim: fleet.is_some_and(|it| it.born > claim.since),
        held: claim.digest == wanted.digest,
        since_revision: claim.since.0,
        write_revision: claim.written.0,
        suspended: state.suspension(&wanted.fleet).is_some(),
        rival_revision: has_parts.then(|| claim.rival_since(wanted).0),
        parts_revision: has_parts.then(|| claim.parts_since(wanted).0),
    }
}

fn left_out(state: &State, caller: &Caller, wanted: &[WantedClaim]) -> Vec<String> {
    let named: BTreeSet<&FleetName> = wanted.iter().map(|it| &it.fleet).collect();
    let groups: BTreeSet<u64> =
        named.iter().map(|it| state.claim(it).group).filter(|it| *it != 0).collect();
    let others = state.fleets().keys().filter(|it| !named.contains(it) && caller.sees(it));
    others.filter(|it| groups.contains(&state.claim(it).group)).map(resource::fleet).collect()
}

impl Api {
    pub(super) async fn claim(
        &self,
        caller: &Caller,
        request: ClaimFleetsRequest,
    ) -> Result<ClaimFleetsResponse, Status> {
        let wanted = parse(&request)?;
        self.store.linearize().await?;
        let only_reads = request.compared_at.is_none();
        let bytes: usize = request.encoded_len();
        // A repeat has made a comparison of its own, and stored fingerprints lack the parts.
        let content = ClaimFleetsRequest { compared_at: None, parts: Vec::new(), ..request };
        let first = self.store.done_at(&content.request_id, &content).await?;
        let new_id = if first.is_none() { content.request_id.as_str() } else { "" };
        let holds_all =
            self.raft.read(|state| wanted.iter().all(|it| state.claim(&it.fleet).satisfies(it)));
        let is_needless = only_reads || holds_all && new_id.is_empty();
        if !is_needless {
            let operation = Operation::ClaimFleets(ClaimFleets { claims: wanted.clone() });
            let key = idempotency(new_id, &content)?;
            self.proposer.commit(key, bytes, Box::new(|_| Ok(operation))).await?;
        }
        // Raft announces an index after it has changed the state, so the claims may be newer.
        let applied: u64 = *self.raft.applied_index().borrow();
        Ok(self.raft.read(|state| {
            let claims: Vec<FleetClaim> = wanted.iter().map(|it| show(state, it)).collect();
            let revisions = claims.iter().map(|it| it.since_revision.max(it.write_revision));
            ClaimFleetsResponse {
                revision: revisions.fold(applied, u64::max),
                claims,
                first_revision: first.map(|it| it.0),
                left_out_fleets: left_out(state, caller, &wanted),
            }
        }))
    }
}
