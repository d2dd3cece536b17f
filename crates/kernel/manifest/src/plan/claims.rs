//! Reads and takes the claims that give the applies of a fleet an order.

use std::collections::BTreeMap;

use fleet_proto::v1::{
    ClaimFleetsRequest, Fleet, FleetClaim, StatedParts,
    manifest_service_client::ManifestServiceClient,
};
use fleet_text::words::{last, some_of};
use fleet_types::{
    FleetName,
    limits::{CLAIM_CALL_PARTS_MAX, CLAIM_PARTS_MAX},
};
use prost::Message as _;
use sha2::{Digest, Sha256};
use tonic::Status;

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

/// Returns the name of each agent of a manifest, and the bytes that show its meaning.
fn agents_of(contents: &Contents) -> impl Iterator<Item = (&String, [Vec<u8>; 2])> {
    contents.stated.entry.agents.iter().zip(&contents.of_agents).map(|((id, agent), files)| {
        let beside = format!("{id} {files} {}", agent.stopped.is_some());
        (id, [beside.into_bytes(), agent.agent().unwrap_or_default().encode_to_vec()])
    })
}

/// Returns a digest of the meaning of a fleet's manifest, whatever its layout.
fn digest_of(contents: &Contents, reset: bool) -> u64 {
    let Contents { stated, of_fleet, .. } = contents;
    let entry = &stated.entry;
    let own = [
        format!("{} {reset} {of_fleet} {}", stated.name, entry.stated_keys().join(" "))
            .into_bytes(),
        entry.fleet(&Fleet::default()).encode_to_vec(),
        serde_json::to_vec(&entry.schedules).unwrap_or_default(),
    ];
    digest(own.into_iter().chain(agents_of(contents).flat_map(|(_, meaning)| meaning)))
}

/// Returns the parts of a fleet's manifest; none if there are more than `count_max`.
fn parts_of(contents: &Contents, count_max: usize) -> Option<StatedParts> {
    let entry = &contents.stated.entry;
    let keys = entry.stated_keys();
    let schedules = || entry.schedules.iter().flatten();
    if 1 + keys.len() + entry.agents.len() + schedules().count() > count_max {
        return None;
    }
    // Even a manifest that states nothing needs its fleet, so a deletion must contradict it.
    let mut parts = vec![(digest(["fleet"]), 0)];
    let json = serde_json::to_value(entry).ok()?;
    for key in keys {
        let (subject, value) = match key {
            // The value of `files` may only name the files.
            "files" => (key, contents.of_fleet.clone()),
            // Either key replaces both.
            "network" | "allowed_hosts" => {
                ("network", format!("{} {}", json["network"], json["allowed_hosts"]))
            }
            _ => (key, json[key].to_string()),
        };
        parts.push((digest(["setting", subject]), digest([value])));
    }
    for (id, meaning) in agents_of(contents) {
        parts.push((digest(["agent", id.as_str()]), digest(meaning)));
    }
    for (id, schedule) in schedules() {
        parts.push((digest(["schedule", id.as_str()]), digest(serde_json::to_vec(schedule))));
    }
    let (subjects, values) = parts.into_iter().unzip();
    Some(StatedParts { subjects, values })
}

/// The digests of a manifest's fleets.
#[derive(Clone)]
pub(crate) struct Digests {
    pub(crate) by_fleet: BTreeMap<String, u64>,
    /// The parts of those fleets that the manifest does not claim as a whole.
    parts: BTreeMap<String, StatedParts>,
}

/// The claims on the fleets of a manifest.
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
        let by_fleet = valid.map(|it| (it.stated.name.clone(), digest_of(it, reset))).collect();
        Self { by_fleet, parts: BTreeMap::new() }
    }

    /// Makes the digests differ from those of equal manifests with another key.
    pub(crate) fn tie_to(&mut self, key: &str) {
        for own in self.by_fleet.values_mut() {
            *own = digest([&own.to_be_bytes(), key.as_bytes()]);
        }
    }

    /// Claims only the stated parts of the fleets, so that other manifests can state other parts.
    pub(crate) fn claim_only_parts(&mut self, fleets: &[Contents]) {
        let mut room: usize = CLAIM_CALL_PARTS_MAX;
        for fleet in fleets {
            if let Some(parts) = parts_of(fleet, room.min(CLAIM_PARTS_MAX)) {
                room -= parts.subjects.len();
                self.parts.insert(fleet.stated.name.clone(), parts);
            }
        }
    }

    /// Returns the claims. With `compared_at`, takes those that are unchanged since that revision.
    pub(crate) async fn claims(
        &self,
        session: &Session<'_>,
        compared_at: Option<u64>,
        request_id: &str,
    ) -> Result<Claims, Status> {
        if self.by_fleet.is_empty() {
            return Ok(Claims::default());
        }
        let parts = |name: &String| self.parts.get(name).cloned().unwrap_or_default();
        let request = ClaimFleetsRequest {
            names: self.by_fleet.keys().map(|name| format!("fleets/{name}")).collect(),
            digests: self.by_fleet.values().copied().collect(),
            compared_at,
            request_id: request_id.into(),
            parts: self.by_fleet.keys().map(parts).collect(),
        };
        let ask = |link| {
            let request = request.clone();
            async move { ManifestServiceClient::new(link).claim_fleets(request).await }
        };
        let answer = session.client.call(ask).await?;
        Ok(Claims {
            by_fleet: self.by_fleet.keys().cloned().zip(answer.claims).collect(),
            revision: Some(answer.revision),
            first_revision: answer.first_revision,
            left_out_fleets: answer.left_out_fleets,
        })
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
