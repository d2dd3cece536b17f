//! Tells a notifier at once of each guest who begins to wait for a person.
//!
//! A bot keeps the times of these waits in its HOME, and the log has the latest time that a target
//! has heard. So the loss of a node, or of the leader, loses no call.

use std::{collections::BTreeMap, time::Duration};

use fleet_client::connect_node;
use fleet_control::{auth::gate::HOPS_HEADER, leader::Observed};
use fleet_core::{
    Agent, State,
    model::{Notifier, ToldProblem},
};
use fleet_proto::{
    convert::api::timestamp,
    guests,
    problems::reasons,
    resource,
    v1::{ListConversationsRequest, conversation_service_client::ConversationServiceClient},
};
use fleet_types::{FleetName, Timestamp};
use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Request, metadata::MetadataValue};

use super::{message::Note, news::time_of};
use crate::Api;

const REASON: &str = reasons::GUESTS_WAITING;
/// Most bots in one message, so that a chat service cuts none off.
const BOTS_MAX: usize = 5;
/// A call without a name is better than a late one.
const NAMING_MAX: Duration = Duration::from_secs(5);
/// The list has the waiting guests first, and the latest of them near its beginning.
const LISTED_MAX: u8 = 20;

/// Returns the number of a bot's waiting guests, and the beginning of the latest wait.
pub fn waits_of(observed: &Observed, agent: &Agent) -> Option<(u64, Timestamp)> {
    agent.spec.bot.as_ref()?;
    observed.report_on(agent, |report| {
        let all = report.channels.iter().flat_map(|it| &it.delivery);
        let latest = all.clone().filter_map(|it| it.wait_time).map(time_of).max()?;
        Some((all.map(|it| u64::from(it.waiting_guests)).sum(), latest))
    })?
}

/// Returns whether a notifier hears of a fleet's guests. Those of the cluster stand in for a fleet
/// that has none.
pub fn hears_calls(state: &State, notifier: &Notifier, fleet: &FleetName) -> bool {
    notifier
        .fleet
        .as_ref()
        .map_or_else(|| state.notifiers_of(Some(fleet)).next().is_none(), |it| it == fleet)
}

/// Asks the bot of a note for the name of the guest, because no report and no log entry has names.
async fn name_of(api: &Api, note: &Note) -> Option<String> {
    let bot = resource::parse_agent("subject", &note.subject).ok()?;
    let (node, address) = api.raft.read(|state| {
        let node = state.nodes().get(&state.agent(&bot)?.placement.as_ref()?.node)?;
        Some((node.id, node.address.api.clone()))
    })?;
    let mut client =
        ConversationServiceClient::new(connect_node(&api.identity, node, &address).ok()?);
    let mut request = Request::new(ListConversationsRequest {
        name: note.subject.clone(),
        page_size: LISTED_MAX.into(),
        ..Default::default()
    });
    request.metadata_mut().insert(HOPS_HEADER, MetadataValue::from_static("1"));
    let listed = timeout(NAMING_MAX, client.list_conversations(request)).await.ok()?.ok()?;
    let mut all = listed.into_inner().conversations.into_iter();
    let chat = all.find(|it| it.wait_time.is_some_and(|it| it.to_string() == note.since))?;
    guests::label(&chat.guest, &chat.guest_name)
}

/// The names for the notes of one message, so that a failing target causes no further reads.
#[derive(Default)]
pub(super) struct Names(BTreeMap<(String, String), Option<String>>);

impl Names {
    /// Adds the name of the latest waiting guest to each note.
    pub(super) async fn add_to(&mut self, api: &Api, notes: &mut [Note]) {
        let known = &self.0;
        let naming = notes.iter_mut().map(|note| async move {
            let key = (note.subject.clone(), note.since.clone());
            let name = match known.get(&key) {
                Some(name) => name.clone(),
                None => name_of(api, note).await,
            };
            if let Some(name) = &name {
                let among = if note.text.starts_with("A ") { ":" } else { ", most recently" };
                note.text = note.text.replacen(".\n", &format!("{among} {name}.\n"), 1);
            }
            (key, name)
        });
        self.0 = join_all(naming).await.into_iter().collect();
    }
}

/// The latest wait of each bot that one target has heard of.
pub(super) struct Heard(pub(super) Vec<ToldProblem>);

impl Heard {
    /// Takes these waits out of the told problems of a notifier.
    pub(super) fn take_from(notifier: &mut Notifier) -> Self {
        Self(notifier.told.extract_if(.., |it| it.reason == REASON).collect())
    }

    /// Returns the news, and what the target has heard once it has them.
    pub(super) fn due(
        &self,
        api: &Api,
        state: &State,
        notifier: &Notifier,
    ) -> Option<(Vec<Note>, Self)> {
        let agents: Box<dyn Iterator<Item = &Agent>> = match &notifier.fleet {
            Some(fleet) => Box::new(state.fleet_agents(fleet)),
            None => Box::new(state.agents().values().map(std::borrow::Borrow::borrow)),
        };
        let mut notes = Vec::new();
        let mut told = Vec::new();
        for (agent, (count, since)) in
            agents.filter_map(|it| Some((it, waits_of(&api.observed, it)?)))
        {
            let subject = resource::agent(&agent.id);
            let is_known = self.0.iter().any(|it| it.subject == subject && it.since >= since);
            if is_known || notes.len() == BOTS_MAX || !hears_calls(state, notifier, &agent.id.fleet)
            {
                continue;
            }
            let place = match api.domain_host(state) {
                Some(host) => format!("https://{host}/#{subject}/chats"),
                None => "The bot's conversations show who.".into(),
            };
            let guests =
                if count == 1 { "A guest waits".into() } else { format!("{count} guests wait") };
            let text = format!("{guests} for a person at {}.\n{place}", agent.id);
            notes.push(Note {
                reason: REASON,
                subject: subject.clone(),
                since: timestamp(since).to_string(),
                text,
                life: None,
            });
            told.push(ToldProblem {
                reason: REASON.into(),
                subject,
                title: String::new(),
                since,
                told: since,
            });
        }
        notes.first()?;
        let lasts = |old: &&ToldProblem| {
            notes.iter().all(|it| it.subject != old.subject)
                && resource::parse_agent("subject", &old.subject)
                    .is_ok_and(|id| state.agent(&id).is_some())
        };
        told.extend(self.0.iter().filter(lasts).cloned());
        Some((notes, Self(told)))
    }
}
