//! Conversions of grants and of the audit to and from their stored form.

use fleet_core::{
    commands::{AcceptInvitation, CreateGrant},
    model::{AuditEntry, AuditNote, Grant, Provisioning},
};
use fleet_types::{FleetName, Timestamp};

use super::{
    Result,
    bounds::{get_bounds, put_bounds},
    get_grant_role, get_right, hash, need, parse, put_grant_role, put_right,
};
use crate::storage as wire;

fn get_fleets(fleets: &[String]) -> Result<Vec<FleetName>> {
    fleets.iter().map(|fleet| parse("fleet", fleet)).collect()
}

fn put_provisioning(limits: &Provisioning) -> wire::Provisioning {
    wire::Provisioning {
        prefix: limits.prefix.to_string(),
        fleets: limits.fleets,
        bounds: Some(put_bounds(&limits.bounds)),
        provider_urls: limits.provider_urls.clone(),
    }
}

fn get_provisioning(limits: wire::Provisioning) -> Result<Provisioning> {
    Ok(Provisioning {
        prefix: parse("prefix", &limits.prefix)?,
        fleets: limits.fleets,
        bounds: get_bounds(need("bounds", limits.bounds)?)?,
        provider_urls: limits.provider_urls,
    })
}

pub(super) fn put_grant(grant: &Grant) -> wire::GrantRecord {
    wire::GrantRecord {
        name: grant.name.to_string(),
        id: grant.id.to_string(),
        space: grant.space.as_ref().map(ToString::to_string).unwrap_or_default(),
        secret_sha256: grant.secret_sha256.to_vec(),
        login: grant.login.as_ref().map(super::site::put_login),
        role: put_grant_role(grant.role),
        may: grant.may.iter().copied().map(put_right).collect(),
        invitation_sha256: grant.invitation_sha256.map(Vec::from).unwrap_or_default(),
        fleets: grant.fleets.iter().map(ToString::to_string).collect(),
        provisioning: grant.provisioning.as_deref().map(put_provisioning),
        expires_ms: grant.expires.map_or(0, |at| at.0),
        created_ms: grant.created.0,
        is_unconfirmed: grant.is_unconfirmed,
    }
}

pub(super) fn get_grant(grant: &wire::GrantRecord) -> Result<Grant> {
    let invitation = &grant.invitation_sha256;
    Ok(Grant {
        name: parse("grant", &grant.name)?,
        id: parse("grant id", &grant.id)?,
        space: (!grant.space.is_empty()).then(|| parse("grant id", &grant.space)).transpose()?,
        secret_sha256: hash(&grant.secret_sha256)?,
        login: grant.login.clone().map(super::site::get_login).transpose()?,
        role: get_grant_role(grant.role)?,
        may: grant.may.iter().copied().map(get_right).collect::<Result<_>>()?,
        invitation_sha256: (!invitation.is_empty()).then(|| hash(invitation)).transpose()?,
        fleets: get_fleets(&grant.fleets)?,
        provisioning: grant.provisioning.clone().map(get_provisioning).transpose()?.map(Box::new),
        expires: (grant.expires_ms > 0).then_some(Timestamp(grant.expires_ms)),
        created: Timestamp(grant.created_ms),
        is_unconfirmed: grant.is_unconfirmed,
    })
}

pub(super) fn put_create_grant(create: &CreateGrant) -> wire::CreateGrant {
    wire::CreateGrant {
        grant: Some(put_grant(&create.grant)),
        ttl_ms: create.ttl_ms,
        renews: create.renews,
    }
}

pub(super) fn get_create_grant(create: wire::CreateGrant) -> Result<CreateGrant> {
    Ok(CreateGrant {
        grant: get_grant(&need("grant", create.grant)?)?,
        ttl_ms: create.ttl_ms,
        renews: create.renews,
    })
}

pub(super) fn put_accept(accept: &AcceptInvitation) -> wire::AcceptInvitation {
    wire::AcceptInvitation {
        name: accept.name.to_string(),
        id: accept.id.to_string(),
        secret_sha256: accept.secret_sha256.to_vec(),
    }
}

pub(super) fn get_accept(accept: &wire::AcceptInvitation) -> Result<AcceptInvitation> {
    Ok(AcceptInvitation {
        name: parse("grant", &accept.name)?,
        id: parse("grant id", &accept.id)?,
        secret_sha256: hash(&accept.secret_sha256)?,
    })
}

pub(super) fn put_note(note: &AuditNote) -> wire::AuditNote {
    let AuditNote { caller, action, fleets, subjects, subject_count, fields } = note.clone();
    let fleets = fleets.iter().map(ToString::to_string).collect();
    wire::AuditNote { caller, action, fleets, subjects, subject_count, fields }
}

pub(super) fn get_note(note: wire::AuditNote) -> Result<AuditNote> {
    let wire::AuditNote { caller, action, fleets, subjects, subject_count, fields } = note;
    Ok(AuditNote { caller, action, fleets: get_fleets(&fleets)?, subjects, subject_count, fields })
}

pub(super) fn put_entry(entry: &AuditEntry) -> wire::AuditRecord {
    wire::AuditRecord { serial: entry.serial, at_ms: entry.at.0, note: Some(put_note(&entry.note)) }
}

pub(super) fn get_entry(entry: wire::AuditRecord) -> Result<AuditEntry> {
    let note = get_note(need("note", entry.note)?)?;
    Ok(AuditEntry { serial: entry.serial, at: Timestamp(entry.at_ms), note })
}
