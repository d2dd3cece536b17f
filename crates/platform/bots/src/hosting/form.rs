//! Shows the form of a bot, and finds the edit that its owner may undo.

use fleet_core::{
    Agent, ChangeState, ChangeStep, Fleet, Rejection, State, SteerChange,
    model::{Audience, Bot, BotChannel, Rollout},
};
use fleet_proto::{
    convert::{bots, change},
    error::{from_rejection, status},
    v1,
};
use fleet_types::{AgentId, SecretName};
use tonic::{Code, Status};

use super::Service;

/// A bot with the settings that are asked for.
pub(super) struct Found<'a> {
    fleet: &'a Fleet,
    pub(super) agent: &'a Agent,
    pub(super) bot: &'a Bot,
    /// The latest edit of the owner, or the undo of an edit.
    pub(super) latest: Option<&'a Rollout>,
}

/// Returns whether a new audience would let strangers spend the operator's money without a limit.
pub(super) fn lacks_budget(state: &State, agent: &Agent, audience: Audience) -> bool {
    let spec = agent.wanted();
    let is_unlimited = |it: &Fleet| it.models.budgets().chain(spec.budgets()).next().is_none();
    audience == Audience::Everyone
        && spec.bot.as_ref().is_some_and(|bot| bot.audience != audience)
        && !spec.model.is_empty()
        && state.fleets().get(&agent.id.fleet).is_some_and(is_unlimited)
}

/// Returns whether an audience needs to know its people, which the web chat cannot.
pub(super) fn excludes_visitors(bot: &Bot, audience: Audience) -> bool {
    audience != Audience::Everyone && bot.channels.iter().any(|(name, _)| name == "web")
}

/// Returns a bot, and refuses any other agent.
pub(super) fn find<'a>(state: &'a State, id: &AgentId) -> Result<Found<'a>, Status> {
    let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
    let (fleet, agent) = state.fleets().get(&id.fleet).zip(state.agent(id)).ok_or_else(unknown)?;
    let Some(bot) = agent.wanted().bot.as_deref() else {
        let why = format!("agent {id} has no form: ask the operator to define it with `bot`");
        return Err(status(Code::FailedPrecondition, "NOT_SUPPORTED", why, &[]));
    };
    let mut changes = fleet.rollouts.iter().flat_map(|it| &it.list);
    let latest = changes.rfind(|it| it.form_of.as_ref() == Some(&id.agent));
    Ok(Found { fleet, agent, bot, latest })
}

/// Returns the keys of a channel's credentials, each with its secret.
pub(super) fn credentials(
    channel: &BotChannel,
) -> impl Iterator<Item = (&'static str, &SecretName)> {
    let all = [
        ("token", &channel.token),
        ("app_token", &channel.app_token),
        ("password", &channel.password),
        ("app_secret", &channel.app_secret),
        ("verify_token", &channel.verify_token),
    ];
    all.into_iter().filter_map(|(key, secret)| Some((key, secret.as_ref()?)))
}

/// Returns the command that undoes the latest edit, which must have `number` unless that is 0.
pub(super) fn undo(state: &State, id: &AgentId, number: u64) -> Result<SteerChange, Status> {
    let Found { fleet, agent, latest, .. } = find(state, id)?;
    // The undo of an undo could bring back an edit that the operator has rejected.
    let Some(edit) = latest.filter(|it| it.undoes == 0 && (number == 0 || number == it.number))
    else {
        let why =
            format!("bot {id} has no such edit to undo: only the latest edit can be undone, once");
        return Err(status(Code::FailedPrecondition, "NOTHING_TO_UNDO", why, &[]));
    };
    let writer = agent.edits.as_ref().and_then(|it| it.owners.get("spec.bot"));
    if !edit.is_unfinished() && !edit.agents.is_empty() && writer != Some(&edit.number) {
        let why = format!(
            "the operator has changed bot {id} since your edit, so the cluster no longer has \
             the earlier values: edit the bot again"
        );
        return Err(status(Code::FailedPrecondition, "NOTHING_TO_UNDO", why, &[]));
    }
    let undo = SteerChange::of(fleet, edit, ChangeStep::Undo);
    undo.rehearse_undo(state).map_err(|it| from_rejection(&it))?;
    Ok(undo)
}

fn show(state: &State, id: &AgentId) -> Result<v1::BotForm, Status> {
    let Found { fleet, agent, bot, latest } = find(state, id)?;
    // The next edit drops the tokens of a failed edit.
    let settings = state.fleet_without(fleet, |it| it.state == ChangeState::Stopped).settings;
    let channel_form = |channel: &BotChannel| v1::ChannelForm {
        credentials: credentials(channel)
            .filter(|(_, secret)| state.is_owners_secret(agent, secret))
            .map(|(key, secret)| (key.into(), settings.secret_values.contains_key(secret)))
            .collect(),
        invited: channel.invited.clone(),
    };
    let change = latest.map(|it| change::change(&id.fleet, it)).unwrap_or_default();
    Ok(v1::BotForm {
        persona: bot.persona.clone(),
        apology: bot.apology.clone(),
        default_apology: v1::Bot::default().apology_in_force().into(),
        audience: bots::show_audience(bot.audience).into(),
        audiences: bot
            .audiences_for_owner()
            .iter()
            .filter(|it| !lacks_budget(state, agent, **it) && !excludes_visitors(bot, **it))
            .map(|it| bots::show_audience(*it).into())
            .collect(),
        channels: bot.channels.iter().map(|(name, it)| (name.clone(), channel_form(it))).collect(),
        etag: agent.stated.0.to_string(),
        change_number: change.number,
        change_state: change.state,
        change_message: change.message,
        undone: change.undoes > 0,
        can_undo: undo(state, id, 0).is_ok(),
    })
}

impl Service {
    pub(super) async fn form(&self, id: &AgentId) -> Result<v1::BotForm, Status> {
        self.api.store.read(|state| show(state, id)).await?
    }
}
