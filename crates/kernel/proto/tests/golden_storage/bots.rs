//! An example of bots with each audience.

use fleet_core::{
    Admission, AgentDraft, AgentSpec, CreateAgents, Desired, Operation, PendingReason, Record,
    model::{Audience, Bot, BotChannel, BotTest, BotTools},
};

use super::{agent, spec};

fn draft(audience: Audience) -> AgentDraft {
    let channel = BotChannel {
        token: "token".parse().ok(),
        app_token: "app".parse().ok(),
        password: "password".parse().ok(),
        account: "account".into(),
        server: "server".into(),
        me: vec!["1".into()],
        invited: vec!["2".into()],
        ..BotChannel::default()
    };
    let bot = Bot {
        persona: "persona".into(),
        skills: "ab".into(),
        audience,
        apology: "sorry".into(),
        allow: vec!["web".into()],
        guest_messages_per_day: 7,

        channels: vec![("slack".into(), channel)],
        ..Bot::default()
    };
    let spec = AgentSpec { bot: Some(Box::new(bot)), ..spec() };
    AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None }
}

pub fn operation() -> Operation {
    Operation::CreateAgents(CreateAgents {
        fleet: agent().fleet,
        agents: [Audience::Me, Audience::Invited, Audience::Everyone].map(draft).into(),
        admission: Admission::Unchecked,
    })
}

/// Creates a bot that forgets its conversations.
pub fn forgetting() -> Operation {
    let mut draft = draft(Audience::Everyone);
    draft.spec.bot.as_mut().unwrap().forget_after_s = 86_400;
    let admission = Admission::Unchecked;
    Operation::CreateAgents(CreateAgents { fleet: agent().fleet, agents: vec![draft], admission })
}

/// Creates a bot with the settings of rules 12.
pub fn listening() -> Operation {
    let mut draft = draft(Audience::Everyone);
    let bot = draft.spec.bot.as_mut().unwrap();
    bot.time_zone = "Europe/Madrid".into();
    bot.history_tokens = 6_000;
    bot.transcription = "main/whisper-1".into();
    let admission = Admission::Unchecked;
    Operation::CreateAgents(CreateAgents { fleet: agent().fleet, agents: vec![draft], admission })
}

/// Creates a bot with the setting of rules 13.
pub fn embedding() -> Operation {
    let mut draft = draft(Audience::Everyone);
    draft.spec.bot.as_mut().unwrap().embeddings = "main/vectors".into();
    let admission = Admission::Unchecked;
    Operation::CreateAgents(CreateAgents { fleet: agent().fleet, agents: vec![draft], admission })
}

/// Creates a bot whose guests can link their chats.
pub fn linking() -> Operation {
    let mut draft = draft(Audience::Everyone);
    draft.spec.bot.as_mut().unwrap().link_guests = true;
    let admission = Admission::Unchecked;
    Operation::CreateAgents(CreateAgents { fleet: agent().fleet, agents: vec![draft], admission })
}

/// Creates a bot whose web chat has the settings of rules 13.
pub fn greeting() -> Operation {
    let mut draft = draft(Audience::Everyone);
    let channel = BotChannel {
        title: "Cedar Café".into(),
        color: "#14609c".into(),
        greeting: "Hello".into(),
        forget_after_s: 86_400,
        ..BotChannel::default()
    };
    draft.spec.bot.as_mut().unwrap().channels = vec![("web".into(), channel)];
    let admission = Admission::Unchecked;
    Operation::CreateAgents(CreateAgents { fleet: agent().fleet, agents: vec![draft], admission })
}

/// Creates a bot that stops, one that also states its idle time, and one with a webhook.
pub fn resting() -> [Operation; 3] {
    let mut drafts = [(); 3].map(|()| draft(Audience::Everyone));
    drafts[0].spec.idle = Some(fleet_core::model::Idle::Stop);
    drafts[1].spec.idle = drafts[0].spec.idle;
    drafts[1].spec.idle_after_seconds = 90;
    drafts[2].spec.bot.as_mut().unwrap().channels[0].1.webhook = "https://bots.example".into();
    drafts.map(|draft| {
        let (fleet, admission) = (agent().fleet, Admission::Unchecked);
        Operation::CreateAgents(CreateAgents { fleet, agents: vec![draft], admission })
    })
}

/// Creates a bot whose channel has a phone number and a tenant.
pub fn texting() -> Operation {
    let mut draft = draft(Audience::Everyone);
    let channel = &mut draft.spec.bot.as_mut().unwrap().channels[0].1;
    channel.number = "+15550100".into();
    channel.tenant = "tenant".into();
    let (fleet, admission) = (agent().fleet, Admission::Unchecked);
    Operation::CreateAgents(CreateAgents { fleet, agents: vec![draft], admission })
}

/// Creates a bot that takes part in a group chat.
pub fn in_groups() -> Operation {
    let mut draft = draft(Audience::Everyone);
    draft.spec.bot.as_mut().unwrap().channels[0].1.groups = vec!["C1".into()];
    let (fleet, admission) = (agent().fleet, Admission::Unchecked);
    Operation::CreateAgents(CreateAgents { fleet, agents: vec![draft], admission })
}

/// Creates a bot with tools and tests.
pub fn supporting() -> Operation {
    let mut draft = draft(Audience::Everyone);
    let bot = draft.spec.bot.as_mut().unwrap();
    bot.tools = vec![(
        "shop".into(),
        BotTools {
            route: "orders".parse().unwrap(),
            tools: vec!["book".into()],
            confirm: Vec::new(),
        },
    )];
    bot.knowledge = true;
    let channel = &mut bot.channels[0].1;
    channel.app_secret = "signing".parse().ok();
    channel.verify_token = "verify".parse().ok();
    channel.origins = vec!["https://shop.example".into()];
    bot.call_person = true;
    bot.notice = "A machine answers.".into();
    let [contains, lacks, calls, never_calls] =
        ["3", "free", "search_knowledge", "book"].map(|it| vec![it.into()]);
    bot.tests = vec![BotTest { message: "Tea?".into(), contains, lacks, calls, never_calls }];
    let admission = Admission::Unchecked;
    Operation::CreateAgents(CreateAgents { fleet: agent().fleet, agents: vec![draft], admission })
}

/// Returns an agent that waits for a node that can confine its sandbox.
pub fn without_sandbox() -> Option<Record> {
    super::records().into_iter().find_map(|record| {
        let Record::Agent(mut agent) = record else { return None };
        let former = agent.pending.replace(PendingReason::NoSandbox);
        (former == Some(PendingReason::NoVersion)).then_some(Record::Agent(agent))
    })
}
