//! Reads an owner's edit of a bot, encrypts its tokens, and commits it.
//!
//! The state machine decides what an owner may write (`core/src/commands/hosting/edit_bot.rs`).

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::name_changes;
use fleet_control::{
    auth::{
        keyring::Keyring,
        sealing::{Sealed, keyed_number, seal},
    },
    proposer::{Build, SMALL},
};
use fleet_core::{
    Agent, ChangeState, Operation, Rejection, Request as Idempotency, SetSecret, State,
    commands::EditBot,
    model::{Audience, Bot, BotChannel},
};
use fleet_proto::{
    convert::{api as convert, bots, hosting::OwnerKey},
    error::{from_rejection, invalid_field},
    resource,
    v1::{self, EditBotRequest},
};
use fleet_types::{
    AgentId, FleetName, SecretName,
    limits::{CHANNEL_CREDENTIAL_BYTES_MAX, INVITED_MAX},
};
use prost::Message;
use tonic::Status;

use super::{
    Service,
    form::{Found, credentials, excludes_visitors, find},
};

/// New values of secrets, in plain text.
type Values = BTreeMap<SecretName, String>;

/// Refuses a field without its value, because the value may be a token.
fn invalid(field: &str, why: impl std::fmt::Display) -> Status {
    invalid_field("BOT_INVALID", field, "", why)
}

/// Returns the settings that a bot has after an edit.
fn edited(present: &Bot, request: &EditBotRequest) -> Result<Bot, Status> {
    let mut bot = bots::bot(present);
    bot.persona = request.persona.clone().unwrap_or(bot.persona);
    // The bot would take the name of its runtime.
    if bot.persona.trim().is_empty() && bot.persona != present.persona {
        return Err(invalid("persona", "is empty: write who the bot is"));
    }
    bot.apology = request.apology.clone().unwrap_or(bot.apology);
    if request.audience != 0 {
        bot.audience = request.audience;
    }
    for (name, edit) in &request.channels {
        let Some(channel) = bot.channels.get_mut(name) else {
            let why = format!("the bot has no channel {name:.20}: ask the operator to add it");
            return Err(invalid("channels", why));
        };
        if edit.invite.len().max(edit.uninvite.len()) > INVITED_MAX {
            return Err(invalid("channels", format!("name at most {INVITED_MAX} guests")));
        }
        channel.invited.retain(|id| edit.uninvite.iter().all(|it| it.trim() != id));
        channel.invited.extend_from_slice(&edit.invite);
    }
    bots::parse(bot)
}

/// Refuses an audience that cannot work. The checks of a definition speak of a manifest's keys.
fn check_audience(edited: &Bot) -> Result<(), Status> {
    if excludes_visitors(edited, edited.audience) {
        return Err(invalid("audience", "must be everyone, because the web chat knows no names"));
    }
    let is_empty = |it: &BotChannel| it.me.len() + it.invited.len() + it.groups.len() == 0;
    match edited.channels.iter().find(|(_, it)| is_empty(it)) {
        Some((name, _)) if edited.audience == Audience::Invited => Err(invalid(
            "audience",
            format!("has nobody in {name}: invite a guest there, or let everyone get answers"),
        )),
        _ => Ok(()),
    }
}

/// Reads a credential. A pasted token often has white space around it, and never inside.
fn parse_credential<'a>(key: &str, text: &'a str) -> Result<&'a str, String> {
    let is_password = key == "password";
    let value = if is_password { text } else { text.trim() };
    if value.is_empty() || value.len() > CHANNEL_CREDENTIAL_BYTES_MAX {
        return Err(format!("needs 1 to {CHANNEL_CREDENTIAL_BYTES_MAX} bytes"));
    }
    // A gateway would replace `${NAME}` by a variable, which may be a secret of the operator.
    let is_plain = |it: char| if is_password { !it.is_control() } else { it.is_ascii_graphic() };
    if !value.chars().all(is_plain) || value.contains("${") {
        return Err(format!("has characters that no {key} can have: paste only the {key}"));
    }
    Ok(value)
}

fn parse_credentials(bot: &Bot, request: &EditBotRequest) -> Result<Values, Status> {
    let mut values = Values::new();
    for (name, channel) in &bot.channels {
        let field = format!("channels.{name}.credentials");
        for (key, text) in request.channels.get(name).into_iter().flat_map(|it| &it.credentials) {
            let Some((_, secret)) = credentials(channel).find(|(known, _)| known == key) else {
                let known: Vec<&str> = credentials(channel).map(|(key, _)| key).collect();
                return Err(invalid(&field, format!("has an unknown key: {name} takes {known:?}")));
            };
            let value = parse_credential(key, text);
            let value = value.map_err(|why| invalid(&format!("{field}.{key}"), why))?;
            values.insert(secret.clone(), value.into());
        }
    }
    Ok(values)
}

/// Returns the notes on the operator's values that the owner has replaced, once an edit has changed
/// the `edited` keys of the `present` settings.
fn replaced_values(agent: &Agent, present: &v1::Bot, edited: &[OwnerKey]) -> Vec<String> {
    let known: &[String] = agent.edits.as_ref().map_or(&[], |it| &it.owner_digests);
    let note = |key: OwnerKey| match edited.contains(&key) && !known.contains(&key.digest(present))
    {
        true => Some(key.note_replaced(present)),
        false => known.iter().find(|it| key.replaced_in(it).is_some()).cloned(),
    };
    OwnerKey::ALL.into_iter().filter_map(note).collect()
}

/// Returns the digests of the owner's values that the bot has now, or may get back.
fn lasting_digests(agent: &Agent) -> BTreeSet<String> {
    let Some(edits) = &agent.edits else { return BTreeSet::new() };
    edits
        .undo
        .iter()
        .chain([agent.wanted()])
        .filter_map(|spec| spec.bot.as_deref().map(bots::bot))
        .flat_map(|bot| OwnerKey::ALL.map(|key| key.digest(&bot)))
        .filter(|digest| edits.owner_digests.contains(digest))
        .collect()
}

/// A checked edit whose tokens are not encrypted yet.
struct Parsed {
    command: EditBot,
    values: Values,
    /// The keys that get other values.
    keys: Vec<OwnerKey>,
    /// The agent with its new definition.
    agent: v1::Agent,
}

/// Reads an edit; returns none if the edit changes nothing.
fn parse(state: &State, id: &AgentId, request: &EditBotRequest) -> Result<Option<Parsed>, Status> {
    let Found { agent, bot: present, latest, .. } = find(state, id)?;
    if !request.etag.is_empty() && request.etag != agent.stated.0.to_string() {
        return Err(from_rejection(&Rejection::DefinitionChanged(id.clone())));
    }
    let bot = edited(present, request)?;
    check_audience(&bot)?;
    let values = parse_credentials(&bot, request)?;
    // The same values are worth a second trial after a failure.
    let has_failed = latest.is_some_and(|it| it.state == ChangeState::Stopped);
    if bot == *present && values.is_empty() && !has_failed {
        return Ok(None);
    }
    let [old, new] = [present, &bot].map(bots::bot);
    let mut keys = OwnerKey::ALL.to_vec();
    keys.retain(|key| key.digest(&old) != key.digest(&new));
    let mut digests = lasting_digests(agent);
    digests.extend(replaced_values(agent, &old, &keys));
    digests.extend(keys.iter().map(|key| key.digest(&new)));
    let command = EditBot {
        agent: id.clone(),
        stated: agent.stated,
        bot: Box::new(bot),
        secrets: Vec::new(),
        owner_digests: digests.into_iter().collect(),
    };
    command.check(state).map_err(|it| from_rejection(&it))?;
    if super::form::lacks_budget(state, agent, command.bot.audience) {
        let edit = "open a bot to everyone until the operator has set a budget";
        return Err(from_rejection(&fleet_core::FleetRejection::EditRefused(edit).of(&id.fleet)));
    }
    let mut agent = convert::agent(state, agent);
    agent.spec.get_or_insert_default().bot = Some(new);
    Ok(Some(Parsed { command, values, keys, agent }))
}

fn encrypt(state: &State, keys: &Keyring, fleet: &FleetName, values: Values) -> Vec<SetSecret> {
    let set = |(name, value): (SecretName, String)| {
        let version = state.secret(fleet, &name).map_or(0, |it| it.version) + 1;
        let Sealed { salt, bytes: sealed } = seal(keys, fleet, &name, version, &value);
        let fleet = fleet.clone();
        SetSecret { fleet, name, version, salt, sealed, is_stored: false, trial_ms: 0, at_once: 0 }
    };
    values.into_iter().map(set).collect()
}

impl Service {
    /// Commits an edit, and returns whether the edit has changed anything.
    pub(super) async fn commit_edit(
        &self,
        id: &AgentId,
        request: &EditBotRequest,
    ) -> Result<bool, Status> {
        // The log has the fingerprint, and a plain hash would let its readers guess a password.
        let fingerprint = keyed_number(&self.api.secrets.agent_token_key, &request.encode_to_vec());
        let key = resource::parse_request_id(&request.request_id)?;
        let key = key.map(|id| Idempotency { id, fingerprint });
        let known = |state: &State| Some(state.requests().get(&key.as_ref()?.id)?.fingerprint);
        if self.api.store.read(known).await? == Some(fingerprint) {
            return Ok(true);
        }
        let Some(Parsed { mut command, values, keys, agent }) =
            self.api.raft.read(|state| parse(state, id, request))?
        else {
            return Ok(false);
        };
        let bytes = SMALL + agent.encoded_len() + request.encoded_len();
        if !keys.is_empty() {
            Box::pin(self.api.check_update(&id.fleet, agent)).await?;
        }
        let of_keys = keys.iter().map(|key| format!("spec.bot.{}", key.as_str()));
        let fields = of_keys.chain(values.keys().map(fleet_core::model::secret_value_part));
        let effect = v1::ChangeEffect {
            agent: resource::agent(id),
            fields: fields.collect(),
            ..Default::default()
        };
        name_changes(&id.fleet, &[], &[effect]);
        let keyring = self.api.secrets.sealing.clone();
        let build: Build = Box::new(move |draft| {
            command.secrets =
                encrypt(draft.planner.state(), &keyring, &command.agent.fleet, values);
            Ok(Operation::EditBot(command))
        });
        self.api.proposer.commit(key, bytes, build).await?;
        Ok(true)
    }
}
