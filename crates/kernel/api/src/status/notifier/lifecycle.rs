//! Tells a back end when its fleets are ready, suspended, resumed and purged.
//!
//! The command that takes a step also queues its news, and the leader removes the news only after
//! the target has accepted it. So a change of the leader can repeat a message, and loses none.

use fleet_core::{
    Desired, Lifecycle, Operation, State,
    commands::RecordTold,
    model::{FleetNews, LifeStep, Notifier},
};
use fleet_proto::{convert::api::timestamp, resource, v1::agent::State as AgentState};
use fleet_types::FleetName;
use tokio::time::sleep;

use super::{
    message::{Life, Message, Note},
    telling::{Backoff, POLL},
};
use crate::Api;

/// Most messages between two records, and so the most that a new leader repeats.
const BATCH_MAX: usize = 50;

/// Returns whether a fleet's routes have their keys, and it has agents to run that are all ready.
fn is_ready(api: &Api, state: &State, name: &FleetName) -> bool {
    let Some(fleet) = state.fleets().get(name) else { return false };
    let agents = state.fleet_agents(name).filter(|it| it.lifecycle == Lifecycle::Live);
    let mut running = agents.filter(|it| it.desired == Desired::Running).peekable();
    fleet.models.secrets().all(|key| state.has_value(fleet, key))
        && running.peek().is_some()
        && running.all(|agent| api.observed.state(state, agent) == AgentState::Ready)
}

/// Returns the news that can be sent now. A fleet that is not ready holds up no other fleet.
fn due(api: &Api, state: &State, notifier: &Notifier) -> Vec<FleetNews> {
    let present = state.notifiers().get(&notifier.name).filter(|it| it.salt == notifier.salt);
    let pending = present.and_then(|it| it.feed.as_ref()).into_iter().flat_map(|it| &it.pending);
    let due = pending.filter(|it| it.step != LifeStep::Ready || is_ready(api, state, &it.fleet));
    due.take(BATCH_MAX).cloned().collect()
}

fn note(news: &FleetNews) -> Note {
    let (reason, word) = match news.step {
        LifeStep::Ready => ("FLEET_READY", "ready"),
        LifeStep::Suspended => ("FLEET_SUSPENDED", "suspended"),
        LifeStep::Resumed => ("FLEET_RESUMED", "resumed"),
        LifeStep::Purged => ("FLEET_PURGED", "purged"),
    };
    let unique_id: String = news.id.as_ref().map(ToString::to_string).unwrap_or_default();
    Note {
        reason,
        subject: resource::fleet(&news.fleet),
        since: timestamp(news.at).to_string(),
        text: format!("Fleet {} is {word}.", news.fleet),
        life: Some(Life { unique_id, sequence: news.sequence }),
    }
}

/// Sends the news of a notifier's feed, one in each message. Never returns.
pub(super) async fn tell(api: &Api, notifier: &Notifier) -> ! {
    let mut backoff: Backoff = Backoff::default();
    loop {
        sleep(POLL).await;
        let mut delivered: Vec<u64> = Vec::new();
        for news in api.raft.read(|state| due(api, state, notifier)) {
            let message =
                Message { notes: vec![note(&news)], ..api.message(Vec::new(), Vec::new()) };
            if !backoff.send(api, notifier, &message).await {
                break;
            }
            delivered.push(news.sequence);
        }
        if delivered.is_empty() {
            continue;
        }
        let (name, salt) = (notifier.name.clone(), notifier.salt.clone());
        let record = RecordTold { name, salt, told: Vec::new(), delivered };
        if let Err(status) = api.proposer.submit(Operation::RecordTold(record)).await {
            tracing::debug!(%status, "a leader will repeat the news of fleets");
        }
    }
}
