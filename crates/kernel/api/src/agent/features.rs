//! Finds the calls that an agent supports.

use fleet_core::{Agent, State};
use fleet_definition::{Runtimes, bots::ChannelKind};
use fleet_proto::v1;

use crate::Api;

/// Returns whether the runtime of an agent takes messages. An unknown runtime may.
pub fn takes_messages(runtimes: &Runtimes, agent: &Agent) -> bool {
    let definition = runtimes.get(&agent.spec.runtime);
    definition.is_none_or(|it| it.conversation.as_ref().is_some_and(|it| it.message.is_some()))
}

impl Api {
    /// Adds the calls that an agent supports, and the suspension that has stopped the agent.
    pub(crate) fn note_hosting(&self, state: &State, agent: &Agent, shown: &mut v1::Agent) {
        let runtime = self.runtimes.get(&agent.spec.runtime);
        let bot = agent.spec.bot.as_deref();
        // A channel with a token or a password has no account to link.
        let links = bot.is_none_or(|bot| {
            bot.channels.iter().any(|(name, it)| {
                !ChannelKind::of(name).needs_no_link && it.token.is_none() && it.password.is_none()
            })
        });
        let admits = bot.is_none_or(|it| it.audience == fleet_core::model::Audience::Invited);
        let features = [
            ("chat", takes_messages(&self.runtimes, agent)),
            ("link", links && runtime.is_some_and(|it| it.link.is_some())),
            ("admit", admits && runtime.is_some_and(|it| it.persons.is_some())),
            ("conversations", runtime.is_some_and(|it| it.history.is_some())),
            ("edit", agent.wanted().bot.is_some()),
            ("knowledge", bot.is_some_and(|it| it.knowledge)),
            ("tests", bot.is_some_and(|it| !it.tests.is_empty())),
        ];
        shown.features = features.iter().filter(|it| it.1).map(|it| it.0.into()).collect();
        if shown.state() == v1::agent::State::Stopped && state.suspension(&agent.id.fleet).is_some()
        {
            shown.state_message = "its fleet is suspended".into();
        }
    }
}
