//! Stored forms of the changes of fleets, of bundles and secrets, and of their commands.

use std::sync::Arc;

use fleet_core::{
    commands::{
        ChangeFleet, ChangeStep, ChangedAgent, ClaimFleets, DeleteSecret, RollAgents, RolledAgent,
        SetSecret, SteerChange, StoreBundles, WantedClaim,
    },
    model::{
        Bundle, BundleFile, Change, Claim, ClaimedPart, Edits, FleetDefinition, Models, Rollout,
        Rollouts, Secret, SecretValue, Settings, Shared, Wants,
    },
};
use fleet_types::{FleetName, Labels, Revision, SecretName};

use super::{
    Malformed, Result,
    pair::{Stored, get},
};
use crate::{convert::compressed_files::unpack_alone, storage as wire, v1};

pair!(FleetDefinition => wire::FleetDefinition {
    config_revision,
    labels,
    wants,
    ports as "block size",
    priority,
    secrets,
    shared,
    models,
});
required!(FleetDefinition => wire::FleetDefinition, "definition");

pair!(Change => wire::ChangeRecord {
    since,
    begun => begun_ms,
    at_once as "agents at once",
    state,
    why,
    before,
});

pair!(Rollouts => wire::Rollouts { list, owners, undo, settings });
pair!(Settings => wire::SharedSettings { config, secrets, secret_values, restart });
pair!(Edits => wire::Edits { owners, undo, on_trial, tried, owner_digests });
pair!(Rollout => wire::Rollout {
    number,
    since,
    begun => begun_ms,
    ended => ended_ms,
    at_once as "agents at once",
    trial_ms,
    state,
    why,
    has_failed,
    is_secret,
    undoes,
    parts,
    form_of,
    agents,
    agent_count,
});

pair!(ChangeFleet => wire::ChangeFleet {
    fleet,
    config,
    agents,
    at_once as "agents at once",
    agents_only,
    trial_ms,
    restart,
    (known) => (known) by (put_plus_one, get_minus_one),
    (labels, wants, ports, priority, secrets, shared, models) => (definition)
        by (put_definition, get_definition),
});

pair!(ChangedAgent => wire::ChangedAgent {
    name,
    spec,
    (stated) => (stated) by (put_plus_one, get_minus_one),
});

/// Adds 1 to a revision, so that revision 0 differs from none.
fn put_plus_one(revision: &Option<Revision>) -> u64 {
    revision.map_or(0, |it| it.0 + 1)
}

fn get_minus_one(stored: u64) -> Result<Option<Revision>> {
    Ok(stored.checked_sub(1).map(Revision))
}

fn put_definition(
    labels: &Labels,
    wants: &Wants,
    ports: &u16,
    priority: &i32,
    secrets: &[SecretName],
    shared: &Shared,
    models: &Models,
) -> Option<wire::FleetDefinition> {
    Some(wire::FleetDefinition {
        config_revision: 0,
        labels: labels.put(),
        wants: wants.put(),
        ports: ports.put(),
        priority: *priority,
        secrets: secrets.iter().map(ToString::to_string).collect(),
        shared: shared.put(),
        models: models.put(),
    })
}

type DefinitionParts = (Labels, Wants, u16, i32, Vec<SecretName>, Shared, Models);

fn get_definition(stored: Option<wire::FleetDefinition>) -> Result<DefinitionParts> {
    let it: FleetDefinition = get(stored)?;
    Ok((it.labels, it.wants, it.ports, it.priority, it.secrets, it.shared, it.models))
}

pair!(RollAgents => wire::RollAgents { agents });
pair!(RolledAgent => wire::RolledAgent { agent, change, skips_trial, stated, cost, to });

pair!(SteerChange => wire::SteerChange {
    fleet,
    since,
    number,
    has_failed,
    (step) => (step, why, put_back, goes_on) by (put_step, get_step),
});

fn put_step(step: &ChangeStep) -> (u32, String, Option<wire::AgentRef>, bool) {
    match step {
        ChangeStep::Stop { why, put_back, goes_on } => (1, why.clone(), put_back.put(), *goes_on),
        ChangeStep::Resume => (2, String::new(), None, false),
        ChangeStep::End => (3, String::new(), None, false),
        ChangeStep::Undo => (4, String::new(), None, false),
    }
}

fn get_step(
    step: u32,
    why: String,
    put_back: Option<wire::AgentRef>,
    goes_on: bool,
) -> Result<ChangeStep> {
    match step {
        1 => Ok(ChangeStep::Stop { why, put_back: get(put_back)?, goes_on }),
        2 => Ok(ChangeStep::Resume),
        3 => Ok(ChangeStep::End),
        4 => Ok(ChangeStep::Undo),
        _ => Err(Malformed::Field("step of a change")),
    }
}

pair!(Claim => wire::Claim { digest, since, written, group, parts, whole_since });
omitted_if_default!(Claim => wire::Claim);

impl Stored<wire::ClaimedPart> for (u64, ClaimedPart) {
    fn put(&self) -> wire::ClaimedPart {
        let (subject, ClaimedPart { value, since, stated }) = *self;
        wire::ClaimedPart { subject, value, since: since.0, stated: stated.0 }
    }

    fn get(wire::ClaimedPart { subject, value, since, stated }: wire::ClaimedPart) -> Result<Self> {
        Ok((subject, ClaimedPart { value, since: Revision(since), stated: Revision(stated) }))
    }
}

pair!(ClaimFleets => wire::ClaimFleets { claims });
pair!(WantedClaim => wire::WantedClaim { fleet, digest, compared_at, parts });

/// Stores a part of a wanted claim, which has no revisions yet.
impl Stored<wire::ClaimedPart> for (u64, u64) {
    fn put(&self) -> wire::ClaimedPart {
        wire::ClaimedPart { subject: self.0, value: self.1, since: 0, stated: 0 }
    }

    fn get(stored: wire::ClaimedPart) -> Result<Self> {
        Ok((stored.subject, stored.value))
    }
}

pair!(Shared => wire::Shared { files, environment });
omitted_if_default!(Shared => wire::Shared);

pair!(StoreBundles => wire::StoreBundles { bundles });
pair!(BundleFile => wire::BundleFile { path, content, once, executable });
pair!(Bundle => wire::BundleRecord {
    fleet,
    digest,
    environment,
    stored => stored_ms,
    (files, compressed) => (files, compressed) by (put_files, get_files),
});

type Compressed = Option<Arc<[u8]>>;

/// Stores the plain files only if the bundle has no compressed form.
fn put_files(files: &[BundleFile], compressed: &Compressed) -> (Vec<wire::BundleFile>, Vec<u8>) {
    match compressed {
        Some(bytes) => (Vec::new(), bytes.to_vec()),
        None => (files.iter().map(Stored::put).collect(), Vec::new()),
    }
}

fn get_files(
    plain: Vec<wire::BundleFile>,
    compressed: Vec<u8>,
) -> Result<(Arc<[BundleFile]>, Compressed)> {
    let mut files: Vec<BundleFile> = get(plain)?;
    let compressed: Compressed = get(compressed)?;
    if let Some(bytes) = compressed.as_deref() {
        let unpacked = unpack_alone(bytes).or(Err(Malformed::Field("set of files")))?;
        for v1::File { path, content, once, executable } in unpacked {
            files.push(BundleFile { path, content, once, executable });
        }
    }
    Ok((files.into(), compressed))
}

pair!(Secret => wire::SecretRecord {
    fleet,
    name,
    version,
    salt,
    sealed,
    set => set_ms,
    revision,
    earlier,
});
pair!(SecretValue => wire::SecretValue { version, salt, sealed, revision });

pair!(DeleteSecret => wire::SecretRef { fleet, name });
pair!(SetSecret => wire::SetSecret {
    version,
    salt,
    sealed,
    is_stored,
    trial_ms,
    (fleet, name) => (secret) by (put_secret_ref, get_secret_ref),
    (at_once) => (at_once) by (Stored::put, get_at_most_u16),
});

fn put_secret_ref(fleet: &FleetName, name: &SecretName) -> Option<wire::SecretRef> {
    Some(wire::SecretRef { fleet: fleet.put(), name: name.put() })
}

fn get_secret_ref(stored: Option<wire::SecretRef>) -> Result<(FleetName, SecretName)> {
    let wire::SecretRef { fleet, name } = stored.ok_or(Malformed::Field("secret"))?;
    Ok((get(fleet)?, get(name)?))
}

fn get_at_most_u16(stored: u32) -> Result<u16> {
    Ok(u16::try_from(stored).unwrap_or(u16::MAX))
}
