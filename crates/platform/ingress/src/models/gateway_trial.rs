//! Lets a bot take two turns before a guest writes.
//!
//! A provider that answers the node may still refuse a gateway's parameters, its tools, or the
//! form in which the second turn repeats the first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use fleet_proto::{
    error::reason,
    host::GatewayTrial,
    v1::{ModelTrial, model_trial::State},
};
use fleet_types::AgentId;
use tokio::time::Instant;
use tonic::Code;

use super::Entry;

const MESSAGES: [&str; 2] = [
    "This is a test. If you have a skill, read it. Change nothing, and say hello in a few words.",
    "Say goodbye in a few words.",
];

/// Most bots whose results the node remembers. It does not learn which bots have left.
const REMEMBERED_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct GatewayTrials {
    /// The trial that each bot has passed last, with the fingerprint of its route.
    passed: Mutex<BTreeMap<AgentId, (GatewayTrial, u64)>>,
    /// The number of the turn that each bot is taking, which lives as long as that turn.
    turns: Mutex<BTreeMap<AgentId, Weak<usize>>>,
}

impl Entry {
    /// Returns the trial message or the test that each bot is answering, by `fleet/agent`.
    pub(super) fn trial_steps(&self) -> BTreeMap<String, String> {
        let mut turns = self.gateway_trials.turns.lock().expect("no holder panics");
        turns.retain(|_, turn| turn.strong_count() > 0);
        let words = turns.iter().filter_map(|(bot, turn)| {
            let step: String = format!("trial message {} of {}", turn.upgrade()?, MESSAGES.len());
            Some((bot.to_string(), step))
        });
        words.chain(self.backend.running_tests()).collect()
    }
}

/// Returns whether a request repeats a trial's first turn. It must pass whole, because a model
/// that refuses all earlier turns would remember nothing of a guest.
pub(super) fn is_second_turn(request: &[u8]) -> bool {
    MESSAGES.iter().all(|it| memchr::memmem::find(request, it.as_bytes()).is_some())
}

async fn converse(entry: &Entry, bot: &AgentId, apology: &str) -> Result<(), ModelTrial> {
    let turns = || entry.gateway_trials.turns.lock().expect("no holder panics");
    for (text, turn) in MESSAGES.iter().zip((1..).map(Arc::new)) {
        turns().insert(bot.clone(), Arc::downgrade(&turn));
        let began: Instant = Instant::now();
        let why = match entry.backend.send_trial_message(bot, text).await {
            Ok(reply) if reply.trim() != apology.trim() => continue,
            Ok(_) => "answers with its apology",
            Err(error) if reason(&error).is_some_and(|it| it == "NOT_SUPPORTED") => break,
            Err(error) if error.code() == Code::Unavailable => {
                let message = "the gateway has not answered yet".into();
                return Err(ModelTrial { state: State::Pending.into(), message });
            }
            // The gateway's words stay in its log, which fewer roles may read.
            Err(_) => "gives no answer",
        };
        let failure: String = format!("the gateway {why} in turn {turn} of a trial");
        let message: String = match entry.causes.since(bot, began) {
            Some(cause) => format!("{failure}: {cause}"),
            None => format!(
                "{failure}. The model may take no tools, or the route may lack `provider`: \
                 `fleet-cluster agent logs {bot}` has the cause"
            ),
        };
        return Err(ModelTrial { state: State::ModelRefused.into(), message });
    }
    Ok(())
}

impl GatewayTrials {
    pub(super) async fn run(
        &self,
        entry: &Entry,
        bot: AgentId,
        trial: GatewayTrial,
        route: u64,
    ) -> ModelTrial {
        let passed = || self.passed.lock().expect("no holder panics");
        let is_known = passed().get(&bot).is_some_and(|it| it.0 == trial && it.1 == route);
        if !is_known && let Err(failure) = converse(entry, &bot, &trial.apology).await {
            return failure;
        }
        // The trial of a change runs the tests of all later definitions.
        if !is_known
            && trial.definition == 0
            && let Err(error) = entry.backend.pass_tests(&bot).await
        {
            let state =
                if error.code() == Code::Aborted { State::BotFailed } else { State::Pending };
            let message =
                format!("{}; `fleet-cluster agent test {bot}` shows the answers", error.message());
            return ModelTrial { state: state.into(), message };
        }
        let mut passed = passed();
        if passed.len() >= REMEMBERED_MAX {
            passed.pop_first();
        }
        passed.insert(bot, (trial, route));
        ModelTrial { state: State::Answered.into(), message: String::new() }
    }
}
