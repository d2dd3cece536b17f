//! Carries out an owner's edit of a bot.
//!
//! # Problem
//! An owner changes texts and tokens, but the operator decides about abilities and bounds. Both
//! write the same part of the definition, and an undo brings earlier values of that part back.
//!
//! # Choice
//! Settings and tokens form one change, which has the usual trial and the usual undo. The change
//! names its bot, and shares no part with an unfinished change of the operator.
//!
//! # Guarantees
//! - An edit writes only the values of [`Bot::with_form_of`] and the secrets of its own channels.
//! - Neither an edit nor its undo resumes or takes back a change of the operator.
//! - An edit first takes the owner's failed edits back, so that their tokens do not return.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use fleet_types::{AgentId, Revision, SecretName};

use crate::{
    commands::{Apply, Context, Outcome, SetSecret, check_secret_authority, rollouts::edit::Edit},
    model::{Agent, AgentSpec, Bot, ChangeState, Lifecycle, Rollout, Secret, secret_value_part},
    rejection::{FleetRejection, Rejection},
    rules::RULES_OF_HOSTING,
    state::{State, fleet_draft::FleetDraft},
};

const BOT_PART: &str = "spec.bot";

/// Changes the settings of a bot and the secrets of its channels: all of them or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EditBot {
    /// The agent.
    pub agent: AgentId,
    /// Revision of the definition that the edit is based on.
    pub stated: Revision,
    /// The new settings.
    pub bot: Box<Bot>,
    /// New values for the secrets of channels.
    pub secrets: Vec<SetSecret>,
    /// See [`Edits::owner_digests`](crate::model::Edits::owner_digests).
    pub owner_digests: Vec<String>,
}

impl State {
    /// Returns whether the owner of a bot may replace a secret, because only that bot's channels
    /// use the secret.
    pub fn is_owners_secret(&self, agent: &Agent, name: &SecretName) -> bool {
        let Some(fleet) = self.fleets().get(&agent.id.fleet) else { return false };
        agent.wanted().channel_secrets().any(|it| it == name)
            && !fleet.secrets.iter().chain(fleet.models.secrets()).any(|it| it == name)
            && self.agents_naming(&fleet.name, name).all(|it| it.id == agent.id)
            && check_secret_authority(self, &fleet.name, name).is_ok()
    }
}

impl EditBot {
    /// Checks that an owner may make this edit, and returns the agent.
    ///
    /// # Errors
    /// Returns the [`Rejection`] that the command would end in.
    pub fn check<'a>(&self, state: &'a State) -> Result<&'a Agent, Rejection> {
        let refuse = |edit| Err(FleetRejection::EditRefused(edit).of(&self.agent.fleet));
        let agent = state.require_agent(&self.agent)?;
        if agent.lifecycle == Lifecycle::Deleting {
            return Err(Rejection::AgentDeleting(self.agent.clone()));
        }
        if agent.stated != self.stated {
            return Err(Rejection::DefinitionChanged(self.agent.clone()));
        }
        let present = agent.wanted().bot.as_ref();
        let Some(present) = present.filter(|it| it.with_form_of(&self.bot) == *self.bot) else {
            return refuse("change settings outside the form of a bot");
        };
        if !present.audiences_for_owner().contains(&self.bot.audience) {
            return refuse("choose this audience, because that would open tools to more people");
        }
        for secret in &self.secrets {
            if secret.fleet != agent.id.fleet || !state.is_owners_secret(agent, &secret.name) {
                return refuse("replace a secret that the bot shares with others");
            }
            secret.check(state, RULES_OF_HOSTING)?;
        }
        Ok(agent)
    }

    fn is_own(&self, change: &Rollout) -> bool {
        change.form_of.as_ref() == Some(&self.agent.agent)
    }

    /// Refuses to write a part of an unfinished change of the operator. An owner may replace a
    /// token that has failed, because a value of a secret takes no other part over.
    fn check_way(&self, draft: &FleetDraft<'_>, agent: &Agent) -> Result<(), Rejection> {
        let change_of = |part: &str| draft.rollouts.get(draft.owner(agent, part));
        let of_secrets =
            self.secrets.iter().filter_map(|it| change_of(&secret_value_part(&it.name)));
        let of_bot = change_of(BOT_PART).filter(|_| agent.wanted().bot.as_ref() != Some(&self.bot));
        let mut changes = of_secrets.filter(|it| !it.has_failed).chain(of_bot);
        match changes.find(|it| it.is_unfinished() && !self.is_own(it)) {
            Some(other) => Err(FleetRejection::ChangeInTheWay(other.number).of(&self.agent.fleet)),
            None => Ok(()),
        }
    }

    /// Begins the change in a draft.
    fn edit(&self, draft: &mut FleetDraft<'_>, context: Context) -> Result<(), Rejection> {
        let position = draft.position(&self.agent);
        let position = position.ok_or_else(|| Rejection::AgentUnknown(self.agent.clone()))?;
        let previous = draft.agents[position].wanted().clone();
        let latest = draft.rollouts.get(draft.owner(&draft.agents[position], BOT_PART));
        let follows_undo = latest.is_some_and(|it| it.undoes > 0);
        let mut fleet = draft.asked();
        let versions = self.secrets.iter().map(|it| (it.name.clone(), it.version));
        fleet.settings.secret_values.extend(versions);
        let spec = AgentSpec { bot: Some(self.bot.clone()), ..AgentSpec::clone(&previous) };
        let is_new = spec != *previous;
        let edit = Edit {
            fleet: Some(fleet),
            agents: [(self.agent.agent.clone(), spec)].into(),
            form_of: Some(self.agent.agent.clone()),
            ..Edit::default()
        };
        draft.edit(&edit, context.now())?;
        if is_new && let Some(edits) = &mut draft.agents[position].to_mut().edits {
            edits.owner_digests.clone_from(&self.owner_digests);
            // Otherwise an edit during an undo would keep the rejected values for its own undo.
            if let Some(undo) = edits.undo.as_mut().filter(|_| follows_undo) {
                Arc::make_mut(undo).bot.clone_from(&previous.bot);
            }
        }
        Ok(())
    }
}

impl Apply for EditBot {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let agent = self.check(state)?;
        let mut draft = state.draft(state.require_fleet(&self.agent.fleet)?);
        self.check_way(&draft, agent)?;
        let mut failed = draft.rollouts.list.clone();
        failed.retain(|it| self.is_own(it) && it.state == ChangeState::Stopped && it.undoes == 0);
        for change in &failed {
            draft.undo(state, change, context.now())?;
        }
        self.edit(&mut draft, context)?;
        let secrets: Vec<Secret> =
            self.secrets.iter().map(|it| it.secret(state, Some(&draft), context)).collect();
        let drafted = draft.finish();
        state.store(drafted, context.now());
        secrets.into_iter().for_each(|secret| state.put_secret(secret));
        Ok(Outcome::Done(context.revision))
    }
}
