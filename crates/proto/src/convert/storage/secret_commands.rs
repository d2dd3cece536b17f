//! Conversions of the commands that carry secrets to and from their stored form.

use fleet_core as core;
use fleet_types::{FleetName, Revision, SecretName};

use super::{Result, need, parse};
use crate::storage as wire;

pub(super) fn put_secret_ref(fleet: &FleetName, name: &SecretName) -> wire::SecretRef {
    wire::SecretRef { fleet: fleet.to_string(), name: name.to_string() }
}

pub(super) fn put_edit_bot(edit: &core::commands::EditBot) -> wire::EditBot {
    wire::EditBot {
        agent: edit.agent.to_string(),
        stated: edit.stated.0,
        bot: Some(super::bots::put_bot(&edit.bot)),
        secrets: edit.secrets.iter().map(put_set_secret).collect(),
        owner_digests: edit.owner_digests.clone(),
    }
}

pub(super) fn get_edit_bot(edit: wire::EditBot) -> Result<core::commands::EditBot> {
    Ok(core::commands::EditBot {
        agent: parse("agent", &edit.agent)?,
        stated: Revision(edit.stated),
        bot: Box::new(super::bots::get_bot(need("bot", edit.bot)?)?),
        secrets: edit.secrets.into_iter().map(get_set_secret).collect::<Result<_>>()?,
        owner_digests: edit.owner_digests,
    })
}

pub(super) fn put_set_secret(o: &core::SetSecret) -> wire::SetSecret {
    wire::SetSecret {
        secret: Some(put_secret_ref(&o.fleet, &o.name)),
        version: o.version,
        salt: o.salt.clone(),
        sealed: o.sealed.clone(),
        is_stored: o.is_stored,
        trial_ms: o.trial_ms,
        at_once: o.at_once.into(),
    }
}

pub(super) fn get_set_secret(o: wire::SetSecret) -> Result<core::SetSecret> {
    let secret = need("secret", o.secret)?;
    Ok(core::SetSecret {
        fleet: parse("fleet", &secret.fleet)?,
        name: parse("secret", &secret.name)?,
        version: o.version,
        salt: o.salt,
        sealed: o.sealed,
        is_stored: o.is_stored,
        trial_ms: o.trial_ms,
        at_once: u16::try_from(o.at_once).unwrap_or(u16::MAX),
    })
}
