//! `fleet.v1.SecretService`.
//!
//! A value is encrypted here, before anything is proposed to Raft. No call returns a value.

use std::{collections::BTreeSet, ops::Bound};

use fleet_control::{
    auth::{
        caller::Caller,
        keyring::Keyring,
        recovery_code::RecoveryCode,
        request_ids::stored_id,
        sealing::{Sealed, fingerprint, open, open_repository, seal},
    },
    leader::cluster::keys::{Replacement, Tally},
    proposer::{Build, SMALL, is_by_admin, provisioner},
};
use fleet_core::{
    ChangeState, DeleteSecret, Lifecycle, Operation, Rejection, Request as Idempotency, Secret,
    SetSecret, State,
    commands::{Reseal, check_secret_authority},
    model::secret_value_part,
};
use fleet_proto::{
    convert::api as convert,
    error::{from_rejection, from_rejection_in, invalid_field},
    host::Repository,
    resource,
    v1::{
        self, DeleteSecretRequest, DeleteSecretResponse, ListSecretsRequest, ListSecretsResponse,
        ReplaceSealingKeyRequest, ReplaceSealingKeyResponse, SetSecretRequest, SetSecretResponse,
        secret_service_server::SecretService,
    },
};
use fleet_types::{FleetName, RequestId, SecretName, limits::SECRET_BYTES_MAX};
use tonic::Status;

use super::{
    Api,
    change::{parse_at_once, parse_trial},
    key_trials::check_accepted,
    paging::{Page, listed_fleet},
};

/// Returns the number of the value that the owner of a secret asks for; 0 for no value.
fn asked_version(state: &State, secret: &Secret) -> u64 {
    let Some(fleet) = state.fleets().get(&secret.fleet) else { return secret.latest_version() };
    let settings = state.settings(fleet, fleet.config_revision);
    settings.secret_values.get(&secret.name).copied().unwrap_or(0)
}

/// Returns a secret as the API shows it, also a secret that is only named.
fn show(state: &State, fleet: &FleetName, name: &SecretName) -> v1::Secret {
    let stored = state.secret(fleet, name);
    let mut shown = v1::Secret {
        name: resource::secret(fleet, name),
        version: stored.map_or(0, |secret| asked_version(state, secret)),
        set_time: stored.map(|secret| convert::timestamp(secret.set)),
        ..v1::Secret::default()
    };
    let Some(fleet) = state.fleets().get(fleet) else { return shown };
    shown.routes = fleet.models.routes_with(name).map(ToString::to_string).collect();
    let rollouts = state.rollouts(fleet);
    let version = |key, spec| rollouts.settings.get(key)?.value_for(spec, name);
    for agent in state.fleet_agents(&fleet.name).filter(|it| it.lifecycle == Lifecycle::Live) {
        shown.agents += u32::from(version(&fleet.config_revision, agent.wanted()).is_some());
        if let Some(version) = version(&agent.base, &agent.spec) {
            *shown.agents_by_version.entry(version).or_default() += 1;
        }
    }
    let owner = rollouts.owners.get(&secret_value_part(name));
    if let Some(change) = owner.and_then(|it| rollouts.get(*it)).filter(|it| it.is_unfinished()) {
        shown.change_number = change.number;
        shown.change_stopped = change.state == ChangeState::Stopped;
    }
    shown
}

/// Returns the number of a value that is asked for or that agents have, if it equals `value`.
fn stored_version(state: &State, keys: &Keyring, secret: &Secret, value: &str) -> Option<u64> {
    let shown = show(state, &secret.fleet, &secret.name);
    let mut versions = [shown.version].into_iter().chain(shown.agents_by_version.into_keys());
    let text = |version| open(keys, &secret.with_version(version)?);
    versions.find(|version| text(*version).is_some_and(|text| text == value))
}

/// Checks a value. An error never repeats the value.
fn check_value(value: &str) -> Result<(), Status> {
    let invalid = |why: String| Err(invalid_field("SECRET_VALUE_INVALID", "value", "", why));
    match value.len() {
        0 => invalid("is empty".into()),
        bytes if bytes > SECRET_BYTES_MAX => {
            invalid(format!("has {bytes} bytes; at most {SECRET_BYTES_MAX} are possible"))
        }
        _ if value.contains('\0') => invalid("contains the character NUL".into()),
        _ => Ok(()),
    }
}

/// Refuses a caller who may not set a secret, where no log entry would.
fn check_caller(state: &State, fleet: &FleetName, name: &SecretName) -> Result<(), Status> {
    if is_by_admin() || provisioner().is_some() {
        return Ok(());
    }
    check_secret_authority(state, fleet, name).map_err(|it| from_rejection(&it))
}

impl Api {
    /// Refuses a call while a node knows only rules before `first`.
    pub(super) fn check_node_rules(&self, first: u32) -> Result<(), Status> {
        self.raft.read(|state| match state.node_before_rules(first) {
            Some(node) => Err(from_rejection_in(state, &Rejection::TooOld(node))),
            None => Ok(()),
        })
    }
}

#[fleet_proto::service]
impl SecretService for Api {
    async fn set_secret(&self, request: SetSecretRequest) -> Result<SetSecretResponse, Status> {
        let allow_refused_key: bool = request.allow_refused_key;
        let SetSecretRequest { name, value, request_id, trial_seconds, at_once, .. } = request;
        let (fleet, name) = resource::parse_secret("name", &name)?;
        check_value(&value)?;
        let root = self.secrets.agent_token_key;
        let keys: Keyring = self.secrets.sealing.clone();
        let key = stored_id(&request_id)?.map(|id| {
            let fingerprint = fingerprint(&root, &fleet, &name, &value);
            Idempotency { id, fingerprint }
        });
        let trial_ms = parse_trial(trial_seconds)?;
        let at_once = parse_at_once(at_once)?;
        let began = tokio::time::Instant::now();
        // A repeated request gets its earlier outcome from the state machine.
        let is_new =
            |state: &State| key.as_ref().is_none_or(|key| !state.requests().contains_key(&key.id));
        let find_stored = |state: &State| {
            let secret = state.secret(&fleet, &name).filter(|_| is_new(state))?;
            let version = stored_version(state, &keys, secret, &value)?;
            Some((version, version == asked_version(state, secret)))
        };
        let mut tried: SetSecretResponse = SetSecretResponse::default();
        let needs_trial = |state: &State| -> Result<bool, Status> {
            check_caller(state, &fleet, &name)?;
            Ok(is_new(state) && find_stored(state).is_none_or(|(_, is_asked)| !is_asked))
        };
        // The trial precedes the turn, so that a slow provider holds up no other change.
        if !allow_refused_key && self.store.read(needs_trial).await?? {
            tried = self.try_key(&fleet, &name, Some(&value), began).await;
            check_accepted(&name, &tried)?;
        }
        let turn = self.change_turns.of(&fleet).lock().await;
        let stored = self.store.read(find_stored).await?;
        // An unchanged value reaches no log entry, and the answer would confirm a guessed key.
        self.raft.read(|state| check_caller(state, &fleet, &name))?;
        let unchanged = stored.is_some_and(|(_, is_asked)| is_asked);
        let bytes = value.len() + SMALL;
        let (of, secret) = (fleet.clone(), name.clone());
        let build: Build = Box::new(move |draft| {
            let known = draft.planner.state().secret(&of, &secret);
            let (version, Sealed { salt, bytes: sealed }) = match stored {
                Some((version, _)) => (version, Sealed { salt: Vec::new(), bytes: Vec::new() }),
                None => {
                    let version = known.map_or(0, |known| known.version) + 1;
                    (version, seal(&keys, &of, &secret, version, &value))
                }
            };
            let (fleet, name, is_stored) = (of, secret, stored.is_some());
            let set =
                SetSecret { fleet, name, version, salt, sealed, is_stored, trial_ms, at_once };
            Ok(Operation::SetSecret(set))
        });
        if !unchanged {
            self.proposer.commit(key, bytes, build).await?;
        }
        let shown = |state: &State| state.secret(&fleet, &name).map(|_| show(state, &fleet, &name));
        let secret = self.store.read(shown).await?;
        drop(turn);
        let index: u64 = *self.raft.applied_index().borrow();
        if tried.route_trials.is_empty() {
            tried = self.try_key(&fleet, &name, None, began).await;
        }
        self.await_key(&fleet, &name, index).await?;
        Ok(SetSecretResponse { secret, unchanged, ..tried })
    }

    async fn list_secrets(
        &self,
        caller: Caller,
        request: ListSecretsRequest,
    ) -> Result<ListSecretsResponse, Status> {
        let fleet: Option<FleetName> = listed_fleet(&request.parent)?;
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| resource::parse_secret("page_token", name))?;
        self.store
            .read(|state| {
                let is_listed = |name: &FleetName| {
                    caller.sees(name) && fleet.as_ref().is_none_or(|of| name == of)
                };
                let stored = state.secrets().keys().filter(|(of, _)| is_listed(of));
                let mut all: BTreeSet<(FleetName, SecretName)> = stored.cloned().collect();
                let fleets = state.fleets().values();
                for of in fleets.filter(|of| request.show_missing && is_listed(&of.name)) {
                    let named = state.named_secrets(of).into_iter();
                    all.extend(named.map(|name| (of.name.clone(), name.clone())));
                }
                let rest = all.range((start, Bound::Unbounded));
                page.fill(rest.map(|(of, name)| show(state, of, name)));
            })
            .await?;
        let (secrets, next_page_token) = page.finish(|secret| &secret.name);
        Ok(ListSecretsResponse { secrets, next_page_token })
    }

    async fn replace_sealing_key(
        &self,
        request: ReplaceSealingKeyRequest,
    ) -> Result<ReplaceSealingKeyResponse, Status> {
        let Self { raft, proposer, identity, secrets, .. } = self;
        let keyring: &Keyring = &secrets.sealing;
        let replacement: Replacement<'_> = Replacement { raft, proposer, identity, keyring };
        let _turn: tokio::sync::MutexGuard<'_, ()> = keyring.begin_replacing().await;
        let is_repeated: bool = self.store.is_done(&request.request_id, &request).await?;
        let note: Operation = Operation::Reseal(Reseal::default());
        if !is_repeated {
            let id: Option<RequestId> = stored_id(&request.request_id)?;
            if id.is_some_and(|id| raft.read(|state| state.requests().contains_key(&id))) {
                // The state machine refuses the id of another request, before the key changes.
                self.store.change(&request.request_id, &request, note.clone()).await?;
            }
            replacement.begin().await?;
        }
        let tally: Tally = replacement.complete().await?;
        self.store.change(&request.request_id, &request, note).await?;
        let target: Repository = raft
            .read(|state| open_repository(keyring, &state.backups()?.target))
            .unwrap_or_default();
        // No other command shows an earlier code, and a restore needs the password.
        let is_code =
            |it: &String| keyring.all().iter().any(|key| RecoveryCode::of(key).reveal() == *it);
        Ok(ReplaceSealingKeyResponse {
            recovery_code: keyring.code().reveal(),
            values: tally.current,
            unreadable_values: tally.unreadable,
            backup_location: target.location,
            backup_password: target
                .credentials
                .map(|it| it.password)
                .filter(is_code)
                .unwrap_or_default(),
        })
    }

    async fn delete_secret(
        &self,
        request: DeleteSecretRequest,
    ) -> Result<DeleteSecretResponse, Status> {
        let (fleet, name) = resource::parse_secret("name", &request.name)?;
        self.store.read_to_commit(|_| ()).await?;
        let operation = Operation::DeleteSecret(DeleteSecret { fleet, name });
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(DeleteSecretResponse {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_value_is_not_repeated() {
        assert!(check_value("sk-1").is_ok());
        let long = "sk-1".repeat(SECRET_BYTES_MAX);
        for (value, why) in [("", "is empty"), ("sk-1\0", "NUL"), (&long, "at most 16384")] {
            let refused = check_value(value).unwrap_err();
            assert!(refused.message().contains(why), "{refused}");
            assert!(!format!("{refused:?}").contains("sk-1"));
        }
    }
}
