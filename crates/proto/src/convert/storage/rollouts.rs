//! Conversions of the numbered changes of fleets to and from their stored form.

use fleet_core::model::{Edits, Rollout, Rollouts, Settings};
use fleet_types::{Revision, Timestamp};

use super::{
    records::{get_definition, put_definition, put_spec, some_spec},
    *,
};
use crate::storage as wire;

fn put_settings(settings: &Settings) -> wire::SharedSettings {
    let Settings { config, secrets, secret_values, restart } = settings;
    wire::SharedSettings {
        config: config.clone(),
        secrets: secrets.iter().map(ToString::to_string).collect(),
        secret_values: secret_values.iter().map(|(name, it)| (name.to_string(), *it)).collect(),
        restart: *restart,
    }
}

fn get_settings(settings: wire::SharedSettings) -> Result<Settings> {
    let value = |(name, version): (String, u64)| Ok((parse("secret", &name)?, version));
    Ok(Settings {
        config: settings.config,
        secrets: secret_names(&settings.secrets)?,
        secret_values: settings.secret_values.into_iter().map(value).collect::<Result<_>>()?,
        restart: settings.restart,
    })
}

fn put_rollout(change: &Rollout) -> wire::Rollout {
    wire::Rollout {
        number: change.number,
        since: change.since.0,
        begun_ms: change.begun.0,
        ended_ms: change.ended.0,
        at_once: change.at_once.into(),
        trial_ms: change.trial_ms,
        state: put_change_state(change.state),
        why: change.why.clone(),
        has_failed: change.has_failed,
        is_secret: change.is_secret,
        undoes: change.undoes,
        parts: change.parts.clone(),
        form_of: change.form_of.as_ref().map(ToString::to_string).unwrap_or_default(),
        agents: change.agents.iter().map(ToString::to_string).collect(),
        agent_count: change.agent_count,
    }
}

fn get_rollout(change: wire::Rollout) -> Result<Rollout> {
    Ok(Rollout {
        number: change.number,
        since: Revision(change.since),
        begun: Timestamp(change.begun_ms),
        ended: Timestamp(change.ended_ms),
        at_once: port("agents at once", change.at_once)?,
        trial_ms: change.trial_ms,
        state: get_change_state(change.state)?,
        why: change.why,
        has_failed: change.has_failed,
        is_secret: change.is_secret,
        undoes: change.undoes,
        parts: change.parts,
        form_of: (!change.form_of.is_empty())
            .then(|| parse("agent", &change.form_of))
            .transpose()?,
        agents: change.agents.iter().map(|name| parse("agent", name)).collect::<Result<_>>()?,
        agent_count: change.agent_count,
    })
}

pub(super) fn put_rollouts(rollouts: &Rollouts) -> wire::Rollouts {
    wire::Rollouts {
        list: rollouts.list.iter().map(put_rollout).collect(),
        owners: rollouts.owners.clone(),
        undo: Some(put_definition(&rollouts.undo)),
        settings: rollouts.settings.iter().map(|(key, it)| (key.0, put_settings(it))).collect(),
    }
}

pub(super) fn get_rollouts(rollouts: wire::Rollouts) -> Result<Box<Rollouts>> {
    let keyed = |(key, settings)| Ok((Revision(key), get_settings(settings)?));
    Ok(Box::new(Rollouts {
        list: rollouts.list.into_iter().map(get_rollout).collect::<Result<_>>()?,
        owners: rollouts.owners,
        undo: get_definition(need("definition", rollouts.undo)?)?,
        settings: rollouts.settings.into_iter().map(keyed).collect::<Result<_>>()?,
    }))
}

pub(super) fn put_edits(edits: &Edits) -> wire::Edits {
    wire::Edits {
        owners: edits.owners.clone(),
        undo: edits.undo.as_deref().map(put_spec),
        on_trial: edits.on_trial.iter().cloned().collect(),
        tried: edits.tried.0,
        owner_digests: edits.owner_digests.clone(),
    }
}

pub(super) fn get_edits(edits: wire::Edits) -> Result<Box<Edits>> {
    Ok(Box::new(Edits {
        owners: edits.owners,
        undo: some_spec(edits.undo)?,
        on_trial: edits.on_trial.into_iter().collect(),
        tried: Revision(edits.tried),
        owner_digests: edits.owner_digests,
    }))
}
