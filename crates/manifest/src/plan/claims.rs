//! Reads and takes the claims that give the applies of a fleet an order.

use std::collections::BTreeMap;

use fleet_proto::{
    error::reason,
    v1::{ClaimFleetsRequest, Fleet, FleetClaim, manifest_service_client::ManifestServiceClient},
};
use fleet_text::words::{last, some_of};
use fleet_types::FleetName;
use prost::Message as _;
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use crate::{format::Contents, session::Session};

/// Returns a number above 0 that only equal lists share.
pub(super) fn digest(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.as_ref().len().to_be_bytes());
        hash.update(part);
    }
    u64::from_be_bytes(*hash.finalize().first_chunk().expect("32 bytes")).max(1)
}

/// Returns a digest of the meaning of a fleet's manifest, whatever its layout.
fn digest_of(Contents { stated, of_fleet, of_agents, .. }: &Contents, reset: bool) -> u64 {
    let entry = &stated.entry;
    let own = [
        format!("{} {reset} {of_fleet} {}", stated.name, entry.stated_keys().join(" "))
            .into_bytes(),
        entry.fleet(&Fleet::default()).encode_to_vec(),
        serde_json::to_vec(&entry.schedules).unwrap_or_default(),
    ];
    let agents = entry.agents.iter().zip(of_agents).flat_map(|((id, agent), files)| {
        let beside = format!("{id} {files} {}", agent.stopped.is_some());
        [beside.into_bytes(), agent.agent().unwrap_or_default().encode_to_vec()]
    });
    digest(own.into_iter().chain(agents))
}

/// The digests of a manifest's fleets, by name.
#[derive(Clone)]
pub(crate) struct Digests(pub(crate) BTreeMap<String, u64>);

/// The claims on the fleets of a manifest. A cluster of an earlier release has none.
#[derive(Default)]
pub(crate) struct Claims {
    pub(crate) by_fleet: BTreeMap<String, FleetClaim>,
    pub(crate) revision: Option<u64>,
    /// The revision of an earlier call with the same request id.
    pub(crate) first_revision: Option<u64>,
    left_out_fleets: Vec<String>,
}

impl Digests {
    pub(crate) fn of(fleets: &[Contents], reset: bool) -> Self {
        // The dry run reports an invalid name, together with all other faults.
        let valid = fleets.iter().filter(|it| it.stated.name.parse::<FleetName>().is_ok());
        Self(valid.map(|it| (it.stated.name.clone(), digest_of(it, reset))).collect())
    }

    /// Returns the claims. With `compared_at`, takes those that are unchanged since that revision.
    pub(crate) async fn claims(
        &self,
        session: &Session<'_>,
        compared_at: Option<u64>,
        request_id: &str,
    ) -> Result<Claims, Status> {
        if self.0.is_empty() {
            return Ok(Claims::default());
        }
        let request = ClaimFleetsRequest {
            names: self.0.keys().map(|name| format!("fleets/{name}")).collect(),
            digests: self.0.values().copied().collect(),
            compared_at,
            request_id: request_id.into(),
        };
        let ask = |link| {
            let request = request.clone();
            async move { ManifestServiceClient::new(link).claim_fleets(request).await }
        };
        // An earlier release gives no role the right to an unknown method.
        let is_older = |it: &Status| {
            matches!(it.code(), Code::Unimplemented | Code::PermissionDenied)
                || reason(it).as_deref() == Some("VOTER_TOO_OLD")
        };
        match session.client.call(ask).await {
            Ok(answer) => Ok(Claims {
                by_fleet: self.0.keys().cloned().zip(answer.claims).collect(),
                revision: Some(answer.revision),
                first_revision: answer.first_revision,
                left_out_fleets: answer.left_out_fleets,
            }),
            Err(status) if compared_at.is_none() && is_older(&status) => Ok(Claims::default()),
            Err(status) => Err(status),
        }
    }
}

impl Claims {
    /// Names the suspended fleets, and those that have left the manifest.
    pub(crate) fn tell(&self, session: &Session<'_>) {
        for (fleet, _) in self.by_fleet.iter().filter(|(_, claim)| claim.suspended) {
            session.note(format!(
                "warning: fleet {fleet} is suspended, so no agent runs until an admin runs \
                 `fleet-cluster fleet resume {fleet}`"
            ));
        }
        let names: Vec<String> = self.left_out_fleets.iter().map(|it| last(it).into()).collect();
        if !names.is_empty() {
            session.note(format!(
                "not stated: fleets that an earlier manifest had beside these: {}; they stay \
                 until `fleet-cluster fleet delete`",
                some_of(&names)
            ));
        }
    }
}
