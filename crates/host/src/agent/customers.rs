//! Finds out whether an agent serves its customers, and whether it still does after a change.
//!
//! Each readiness probe brings the states of the agent's channels. A channel that is down restarts
//! nobody, because the fault may lie with the chat service.
//!
//! A change begins a trial. The host reports the change as pending until the channels that were
//! connected are connected again, and the agent has answered the owner's test message. The leader
//! puts the previous definition back if the trial fails.

use std::{collections::BTreeSet, path::Path, time::Duration};

use fleet_proto::{
    convert::api::home,
    host::{Assignment, observation::Update},
    v1::{ChannelStatus, channel_status::State as ChannelState},
};
use fleet_supervision::{Event, State};
use fleet_types::{PortBlock, limits::QUOTE_CHARS_MAX};
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    agent::{
        Pending, Task,
        exchange::{LoggedIn, Unanswered, as_text},
        probe,
    },
    runtimes::{
        channels::{Channels, one_line},
        conversation::Conversation,
        definition::Probe,
        directives::{Directives, TestMessage},
        launch_plan::{block, overlay},
        template::Variables,
    },
};

/// Pause between two probes during a trial, or while a channel connects.
pub(super) const CHANNEL_POLL: Duration = Duration::from_millis(1_000);
/// Time for which a failing channel is polled as often, because a change may just be put back.
const FRESH_FAILURE: Duration = Duration::from_secs(60);
/// Longest time in which an agent must answer the test message.
const TEST_MAX: Duration = Duration::from_secs(180);
/// Pause before the test message is sent again to an agent that has not taken it.
const TEST_PAUSE: Duration = Duration::from_secs(2);
/// Name of the conversation with the test messages, which customers do not see.
const TEST_SESSION: &str = "fleet-cluster-test";

/// State of an agent's channels and of its trial.
#[derive(Default)]
pub(super) struct Customers {
    /// The channels, each with the time since which the channel is connected, or is not.
    channels: Vec<(ChannelStatus, Instant)>,
    trial: Option<Box<Trial>>,
    /// The checks of the trial, while they run.
    pub(super) checks: Pending<Result<(), String>>,
}

/// Proof that a changed agent still owes.
struct Trial {
    /// Names of the channels that were connected before the change.
    connected: BTreeSet<String>,
    /// True if the change restarts the agent.
    restarts: bool,
    /// Reason why the trial has failed; none while it runs.
    failure: Option<String>,
}

fn test_of(config: &Value) -> Option<TestMessage> {
    Directives::of(config).ok()?.test
}

/// Waits until the `wanted` channels have been connected for some seconds.
///
/// # Errors
/// If a channel keeps failing, or does not connect in time.
async fn await_channels(
    table: &Channels,
    wanted: &BTreeSet<String>,
    config: &Value,
    (readiness, block): (&Probe, PortBlock),
) -> Result<(), String> {
    let settle = Duration::from_secs(table.settle_s);
    let end = Instant::now() + Duration::from_secs(table.connect_s);
    let (mut up_since, mut failing_since) = (None, None);
    loop {
        // The supervision of the agent deals with probes that fail.
        if let Ok(answer) = probe::ask(readiness, block).await {
            let now = Instant::now();
            // A channel that the agent has not loaded appears without its accounts.
            let is_wanted = |name: &str| {
                wanted.iter().any(|it| it == name || it.starts_with(&format!("{name}/")))
            };
            let mut down = table.states(&answer, config);
            down.retain(|it| !matches!(it.state(), ChannelState::Connected | ChannelState::Off));
            down.retain(|it| is_wanted(&it.name));
            let failing = down.iter().find(|it| it.state() != ChannelState::Connecting);
            failing_since = failing.map(|_| failing_since.unwrap_or(now));
            up_since = down.is_empty().then(|| up_since.unwrap_or(now));
            if up_since.is_some_and(|since| now >= since + settle) {
                return Ok(());
            }
            let is_over =
                now >= end || failing_since.is_some_and(|since| now >= since + 2 * settle);
            if let Some(channel) = failing.or(down.first()).filter(|_| is_over) {
                let why = match (channel.message.as_str(), channel.state()) {
                    ("", ChannelState::NotLinked) => "its account is not linked",
                    ("", _) => "it does not connect",
                    (why, _) => why,
                };
                return Err(format!(
                    "its channel {} was connected and is down: {why}",
                    channel.name
                ));
            }
        }
        tokio::time::sleep(CHANNEL_POLL).await;
    }
}

/// Sends the test message until the agent takes it, and checks the reply.
async fn send_test(
    test: &TestMessage,
    conversation: &Conversation,
    variables: Variables,
) -> Result<(), String> {
    let Some(exchange) = &conversation.message else { return Ok(()) };
    let variables = variables.with("text", &test.message).with("to", &test.to);
    let variables = variables.with("session", TEST_SESSION);
    let reply = loop {
        let variables = variables.clone().with("request", format!("{:x}", rand::random::<u128>()));
        if let Ok(logged_in) = LoggedIn::new(conversation, exchange, &variables).await {
            match logged_in.run(|_| async {}).await {
                Ok(texts) => break texts.iter().map(as_text).collect::<Vec<_>>().join(" "),
                Err(Unanswered::NotNow(_)) => {}
                Err(Unanswered::Lost(why) | Unanswered::Refused(why)) => {
                    let why = one_line(&why, QUOTE_CHARS_MAX);
                    return Err(format!("it does not answer the test message: {why}"));
                }
            }
        }
        tokio::time::sleep(TEST_PAUSE).await;
    };
    if reply.trim().is_empty() {
        return Err("its reply to the test message is empty".into());
    }
    if !reply.to_lowercase().contains(&test.reply.to_lowercase()) {
        let reply = one_line(&reply, QUOTE_CHARS_MAX);
        return Err(format!("its reply to the test message lacks {:?}: {reply}", test.reply));
    }
    Ok(())
}

impl Customers {
    /// Returns the states of the channels.
    pub(super) fn channels(&self) -> Vec<ChannelStatus> {
        self.channels.iter().map(|(channel, _)| channel.clone()).collect()
    }

    /// Returns whether a channel may be connected in a moment.
    pub(super) fn is_connecting(&self) -> bool {
        self.channels.iter().any(|(channel, since)| match channel.state() {
            ChannelState::Connecting => true,
            ChannelState::Failing => since.elapsed() < FRESH_FAILURE,
            _ => false,
        })
    }

    /// Forgets the findings about a process that has ended.
    pub(super) fn end_process(&mut self) {
        self.channels.clear();
        self.trial.take_if(|trial| trial.failure.is_some());
    }

    /// Returns the state of the change and the reason for a failure; none without a trial.
    pub(super) fn verdict(&self) -> Option<(Update, String)> {
        let trial = self.trial.as_ref()?;
        Some(match &trial.failure {
            None => (Update::Pending, String::new()),
            Some(why) if trial.restarts => (Update::Failed, why.clone()),
            Some(why) => (Update::Refused, why.clone()),
        })
    }

    /// Ends the trial with the result of its checks.
    pub(super) fn conclude(&mut self, result: Result<(), String>) {
        match (result, &mut self.trial) {
            (Err(why), Some(trial)) => trial.failure = Some(why),
            _ => self.trial = None,
        }
    }
}

impl Task {
    /// Stores the states of the channels in the answer to a readiness probe, and returns the event
    /// for the probe.
    pub(super) fn probed(&mut self, answer: Result<Value, String>) -> Event {
        let answer = match answer {
            Ok(answer) => answer,
            Err(why) => return Event::ProbeFailed { why },
        };
        let definition = self.node.context.definition(&self.assignment).ok();
        let Some(table) = definition.and_then(|it| it.channels.as_ref()) else {
            return Event::ProbeOk;
        };
        let earlier = std::mem::take(&mut self.customers.channels);
        for mut channel in table.states(&answer, &overlay(&self.assignment)) {
            let is_up = |it: &ChannelStatus| it.state() == ChannelState::Connected;
            let is_same =
                |it: &ChannelStatus| it.name == channel.name && is_up(it) == is_up(&channel);
            let since = earlier.iter().find(|(it, _)| is_same(it));
            let since = since.map_or_else(Instant::now, |(_, since)| *since);
            let seconds = table.connect_s;
            if channel.state() == ChannelState::Connecting && since.elapsed().as_secs() >= seconds {
                channel.set_state(ChannelState::Failing);
                if channel.message.is_empty() {
                    channel.message = format!("not connected for more than {seconds} s");
                }
            }
            self.customers.channels.push((channel, since));
        }
        Event::ProbeOk
    }

    /// Begins a trial if the present assignment changes how the agent worked under `old`.
    pub(super) fn begin_trial(&mut self, old: &Assignment) {
        let new = &self.assignment;
        if old.definition == new.definition && new.run {
            return;
        }
        let customers = &mut self.customers;
        let running = customers.trial.take().filter(|trial| trial.failure.is_none());
        customers.checks = None;
        let restarts = old.restarts != new.restarts;
        let config = overlay(new);
        let is_alike = !restarts && old.secrets == new.secrets && overlay(old) == config;
        if !new.run || old.uid != new.uid || (is_alike && running.is_none()) {
            return;
        }
        let up = customers.channels.iter().filter(|it| it.0.state() == ChannelState::Connected);
        let mut connected: BTreeSet<String> = up.map(|it| it.0.name.clone()).collect();
        // The change that this one replaces may have taken a channel down already.
        connected.extend(running.iter().flat_map(|trial| trial.connected.clone()));
        let restarts = restarts || running.is_some_and(|trial| trial.restarts);
        if !connected.is_empty() || test_of(&config).is_some() {
            customers.trial = Some(Box::new(Trial { connected, restarts, failure: None }));
        }
    }

    /// Runs the checks of the trial, once the agent is ready with its new definition.
    pub(super) fn check_next(&mut self) {
        let is_up = matches!(self.life.state(), State::Ready | State::Unready);
        let has_latest = self.given.definition() == Some(self.assignment.definition);
        let trial = self.customers.trial.as_ref().filter(|trial| trial.failure.is_none());
        let trial = trial.filter(|_| is_up && has_latest && !self.is_updating());
        let (Some(trial), Some(plan)) = (trial, self.plan.clone()) else {
            self.customers.checks = None;
            return;
        };
        if self.customers.checks.is_some() {
            return;
        }
        let (node, id, assignment) = (self.node.clone(), self.id.clone(), self.assignment.clone());
        let connected = trial.connected.clone();
        self.customers.checks = Some(Box::pin(async move {
            let definition = node.context.definition(&assignment).map_err(|it| it.why)?;
            let config = overlay(&assignment);
            if let Some(table) = definition.channels.as_ref().filter(|_| !connected.is_empty()) {
                await_channels(table, &connected, &config, (&plan.probe, block(&assignment)))
                    .await?;
            }
            let Some((test, conversation)) = test_of(&config).zip(definition.conversation.as_ref())
            else {
                return Ok(());
            };
            let variables = node.context.variables(&id, &assignment, Path::new(&home(&id)), None);
            let tested = tokio::time::timeout(TEST_MAX, send_test(&test, conversation, variables));
            let late =
                format!("it does not answer the test message within {} s", TEST_MAX.as_secs());
            tested.await.unwrap_or(Err(late))
        }));
    }
}
