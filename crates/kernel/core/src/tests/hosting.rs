//! Steps of random histories for invitations, edits by owners, and suspensions.

use alloc::{boxed::Box, format, vec, vec::Vec};

use proptest::{prop_assert, test_runner::TestCaseResult};

use super::fixtures::{fleet, spec};
use crate::{
    Admission, AgentDraft, AgentSpec, CreateAgents, Desired, Operation, SetSecret, State,
    commands::{AcceptInvitation, CreateGrant, EditBot, SetSuspension},
    model::{Bot, BotChannel, Grant},
};

/// Number of kinds of steps.
pub(super) const KINDS: u8 = 6;

/// Creates a bot, or edits its persona and perhaps its token.
fn next_of_bot(state: &State, which: usize) -> Option<Operation> {
    let name = "token".parse().unwrap();
    let Some(agent) = state.agents().values().find(|it| it.wanted().bot.is_some()) else {
        let channel = BotChannel { token: Some(name), ..BotChannel::default() };
        let bot = Bot { channels: vec![("telegram".into(), channel)], ..Bot::default() };
        let spec = AgentSpec { bot: Some(Box::new(bot)), ..spec(0, 0) };
        let draft = AgentDraft {
            name: "bot".parse().unwrap(),
            spec,
            desired: Desired::Running,
            node: None,
        };
        let create =
            CreateAgents { fleet: fleet(0), agents: vec![draft], admission: Admission::Unchecked };
        return Some(Operation::CreateAgents(create));
    };
    let token = SetSecret {
        fleet: fleet(0),
        version: state.secret(&fleet(0), &name).map_or(1, |it| it.version + 1),
        name,
        salt: vec![1],
        sealed: vec![2],
        is_stored: false,
        trial_ms: 0,
        at_once: 0,
    };
    Some(Operation::EditBot(EditBot {
        agent: agent.id.clone(),
        stated: agent.stated,
        bot: Box::new(Bot { persona: format!("{}", which % 3), ..*agent.wanted().bot.clone()? }),
        secrets: Vec::from_iter(which.is_multiple_of(2).then_some(token)),
        owner_digests: vec!["digest".into()],
    }))
}

fn next_of_invitation(state: &State) -> Option<Operation> {
    let name = "invited".parse().unwrap();
    let known = Grant::clone(state.grants().get(&name).or(state.grants().values().next())?);
    Some(if known.name == name {
        Operation::AcceptInvitation(AcceptInvitation { name, id: known.id, secret_sha256: [8; 32] })
    } else {
        let grant = Grant { name, invitation_sha256: Some(known.secret_sha256), ..known };
        Operation::CreateGrant(CreateGrant { grant, ttl_ms: 0, renews: false })
    })
}

pub(super) fn propose(state: &State, kind: u8, which: usize) -> Option<Operation> {
    let message = which.is_multiple_of(2).then(|| "unpaid".into());
    match kind {
        0 => Some(Operation::SetSuspension(SetSuspension { fleet: fleet(0), message })),
        1 => next_of_invitation(state),
        _ => next_of_bot(state, which),
    }
}

/// Checks that no command has started an agent of a suspended fleet.
pub(super) fn check_suspensions(state: &State) -> TestCaseResult {
    for fleet in state.fleets().keys().filter(|it| state.suspension(it).is_some()) {
        prop_assert!(state.live_agents(fleet).all(|it| it.desired == Desired::Stopped));
    }
    Ok(())
}
