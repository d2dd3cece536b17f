//! Finds out whether an agent serves its customers, and whether it still does after a change.
//!
//! Each readiness probe brings the states of the agent's channels. A channel that is down restarts
//! nobody, because the fault may lie with the chat service.
//!
//! Settings other than those in the agent's [`Served`] record begin a trial. The host reports the
//! change as pending until the channels in the record are connected again, and the first agent has
//! answered the owner's test message. The leader puts the previous definition back if the trial
//! fails. A newly refused login fails the trial, too, even on a channel that was never connected.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::scheduler::condition::SILENCE_MAX_MS;
use fleet_definition::{
    channel_log::LoggedStates,
    channels::{CHANNELS_MAX, Channels},
    conversation::Conversation,
    definition::Probe,
    directives::{Directives, TestMessage},
    launch_plan::{block, overlay},
    masking::shortened,
    template::Variables,
};
use fleet_proto::{
    convert::api::home,
    host::{Assignment, observation::Update},
    v1::{ChannelStatus, channel_status::State as ChannelState},
};
use fleet_runtime::shares::on_thread;
use fleet_supervision::{Event, State};
use serde_json::Value;
use tokio::time::Instant;

use crate::agent::{
    Pending, Task,
    bot_tests::{self, TEST_SESSION},
    probe,
    served::{Served, settings_of},
};

/// Pause between two probes during a trial, or while a channel connects.
pub(super) const CHANNEL_POLL: Duration = Duration::from_millis(1_000);
/// Time for which a failing channel is polled as often, because a change may just be put back.
const FRESH_FAILURE: Duration = Duration::from_secs(60);
/// Longest wait of a trial for the first login of a channel. An outage must not hold the change up.
const FIRST_LOGIN_MAX: Duration = Duration::from_secs(20);
/// Longest time in which an agent must answer the test message.
const TEST_MAX: Duration = Duration::from_secs(180);

/// State of an agent's channels and of its trial.
#[derive(Default)]
pub(super) struct Customers {
    /// The channels, each with the time since which the channel is connected, or is not.
    channels: Vec<(ChannelStatus, Instant)>,
    /// Time of the first of the readiness probes that have failed in a row.
    silent_since: Option<Instant>,
    /// States from the log of the present process, which the checks of a trial read too.
    logged: Arc<Mutex<LoggedStates>>,
    /// None until the host has read the record, and for an agent that has nothing to prove.
    record: Option<Box<Record>>,
    trial: Option<Box<Trial>>,
    /// Reading or writing of the record, or the checks of the trial.
    pub(super) work: Pending<Step>,
    doing: Doing,
}

/// Kind of the present work.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Doing {
    #[default]
    Nothing,
    Reading,
    Writing,
    Checking,
}

/// Result of a piece of work.
pub(super) enum Step {
    Read(Box<Served>),
    Written,
    Checked(Result<(), String>),
}

/// The agent's record, as the task has it in memory.
struct Record {
    served: Served,
    /// Content that the task has written last.
    written: Option<Served>,
    /// Digest of the settings of the latest assignment; none until the task needs the digest.
    latest: Option<String>,
    /// Time at which a failed trial took channels down, which may take a while to come back.
    failed_at: Option<Instant>,
}

/// Proof that a changed agent still owes.
#[derive(Default)]
struct Trial {
    /// True if the change restarts the agent.
    restarts: bool,
    /// Reason why the trial has failed; none while it runs.
    failure: Option<String>,
}

fn test_of(config: &Value) -> Option<TestMessage> {
    Directives::of(config).ok()?.test
}

fn is_login_refused(channel: &ChannelStatus) -> bool {
    channel.state() == ChannelState::Failing
        && channel.delivery.as_ref().is_some_and(|it| it.login_refused)
}

/// Waits until the channels that were connected have been so again for some seconds, and the others
/// have tried their logins.
///
/// # Errors
/// If a channel keeps failing, or does not connect in time.
async fn await_channels(
    table: &Channels,
    served: &Served,
    assignment: &Assignment,
    readiness: &Probe,
    logged: &Mutex<LoggedStates>,
) -> Result<(), String> {
    let settle = Duration::from_secs(table.settle_s);
    let end = Instant::now() + Duration::from_secs(table.connect_s);
    let logins_end = Instant::now() + FIRST_LOGIN_MAX;
    let wanted = &served.connected;
    let (mut up_since, mut failing_since) = (None, None);
    loop {
        // The supervision of the agent deals with probes that fail.
        if let Ok(answer) = probe::ask(readiness, block(assignment)).await {
            let now = Instant::now();
            // A channel that the agent has not loaded appears without its accounts.
            let is_wanted = |name: &str| {
                wanted.iter().any(|it| it == name || it.starts_with(&format!("{name}/")))
            };
            let mut down =
                table.states(&answer, &logged.lock().expect("no holder panics"), assignment);
            down.retain(|it| {
                !matches!(
                    it.state(),
                    ChannelState::Connected | ChannelState::NotWatched | ChannelState::Off
                )
            });
            let awaits_login = !table.delivery.is_empty()
                && now < logins_end
                && down.iter().any(|it| it.state() == ChannelState::Connecting);
            down.retain(|it| {
                let is_new = || {
                    served.refused.get(&it.name) != Some(&table.login_digest(&it.name, assignment))
                };
                is_wanted(&it.name) || is_login_refused(it) && is_new()
            });
            let failing = down.iter().find(|it| it.state() != ChannelState::Connecting);
            failing_since = failing.map(|_| failing_since.unwrap_or(now));
            up_since = down.is_empty().then(|| up_since.unwrap_or(now));
            if !awaits_login && up_since.is_some_and(|since| now >= since + settle) {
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
                let what = if is_wanted(&channel.name) {
                    "was connected and is down"
                } else {
                    "cannot log in"
                };
                return Err(format!("its channel {} {what}: {why}", channel.name));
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
    if conversation.message.is_none() {
        return Ok(());
    }
    let variables = variables.with("text", &test.message).with("to", &test.to);
    let reply = bot_tests::ask(conversation, variables.with_session(TEST_SESSION)).await;
    let reply =
        reply.map_err(|why| format!("it does not answer the test message: {}", shortened(&why)))?;
    if reply.trim().is_empty() {
        return Err("its reply to the test message is empty".into());
    }
    if !reply.to_lowercase().contains(&test.reply.to_lowercase()) {
        let reply = shortened(&reply);
        return Err(format!("its reply to the test message lacks {:?}: {reply}", test.reply));
    }
    Ok(())
}

impl Customers {
    /// Returns the states of the channels.
    pub(super) fn channels(&self) -> Vec<ChannelStatus> {
        self.channels.iter().map(|(channel, _)| channel.clone()).collect()
    }

    /// Notes whether the agent has answered a readiness probe.
    pub(super) fn note_contact(&mut self, has_answered: bool) {
        self.silent_since = (!has_answered).then(|| self.silent_since.unwrap_or_else(Instant::now));
    }

    /// Returns whether the agent has answered no probe for so long that its customers notice.
    pub(super) fn is_unresponsive(&self) -> bool {
        self.silent_since.is_some_and(|it| it.elapsed() >= Duration::from_millis(SILENCE_MAX_MS))
    }

    /// Returns whether a message is unanswered, or the latest probe could not tell.
    pub(super) fn may_wait(&self) -> bool {
        let mut reports = self.channels.iter().filter_map(|(it, _)| it.delivery.as_ref());
        self.silent_since.is_some() || reports.any(|it| it.unanswered > 0)
    }

    /// Returns whether a channel may be connected in a moment.
    pub(super) fn is_connecting(&self) -> bool {
        self.channels.iter().any(|(channel, since)| match channel.state() {
            ChannelState::Connecting => true,
            ChannelState::Failing => since.elapsed() < FRESH_FAILURE,
            _ => false,
        })
    }

    /// Returns whether the agent still has to prove its latest settings.
    pub(super) fn is_on_trial(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.failure.is_none())
    }

    /// Notes that an earlier daemon has started the process, whose first lines may be gone.
    pub(super) fn adopt(&self) {
        self.logged.lock().expect("no holder panics").adopted_at = Some(std::time::Instant::now());
    }

    /// Forgets the findings about a process that has ended.
    pub(super) fn end_process(&mut self) {
        self.channels.clear();
        self.silent_since = None;
        *self.logged.lock().expect("no holder panics") = LoggedStates::default();
        self.trial.take_if(|trial| trial.failure.is_some());
    }

    /// Returns the state of the change and the reason for a failure; none without a trial.
    pub(super) fn verdict(&self) -> Option<(Update, String)> {
        if self.doing == Doing::Reading {
            return Some((Update::Pending, String::new()));
        }
        let trial = self.trial.as_ref()?;
        Some(match &trial.failure {
            None => (Update::Pending, String::new()),
            Some(why) if trial.restarts => (Update::Failed, why.clone()),
            Some(why) => (Update::Refused, why.clone()),
        })
    }

    fn begin(&mut self, doing: Doing, work: impl Future<Output = Step> + Send + 'static) {
        self.doing = doing;
        self.work = Some(Box::pin(work));
    }

    fn cancel_checks(&mut self) {
        if self.doing == Doing::Checking {
            (self.doing, self.work) = (Doing::Nothing, None);
        }
    }

    /// Stores the result of a piece of work.
    pub(super) fn conclude(&mut self, step: Step) {
        self.doing = Doing::Nothing;
        match (step, &mut self.record) {
            (Step::Read(served), record) => {
                let (written, latest, failed_at) = (None, None, None);
                *record = Some(Box::new(Record { served: *served, written, latest, failed_at }));
            }
            (Step::Checked(Ok(())), Some(record)) => {
                record.served.settings = record.latest.clone().unwrap_or_default();
                self.trial = None;
            }
            (Step::Checked(Err(why)), Some(record)) => {
                record.failed_at.get_or_insert_with(Instant::now);
                self.trial.get_or_insert_default().failure = Some(why);
            }
            _ => {}
        }
    }

    /// Notes in the record which channels the next change must keep up.
    ///
    /// A channel leaves the record when the channel fails by itself, so that an outage blocks no
    /// change. After a failed trial, channels get the time `connect_s` to come back.
    fn note_connected(&mut self, table: &Channels, assignment: &Assignment) {
        let connect = Duration::from_secs(table.connect_s);
        let Some(record) = &mut self.record else { return };
        let is_recovering = record.failed_at.is_some_and(|since| since.elapsed() < connect);
        match self.trial.as_ref() {
            Some(trial) if trial.failure.is_none() || is_recovering => return,
            // Nobody has put the settings back, so they are the agent's normal ones now.
            Some(_) => record.served.settings = record.latest.clone().unwrap_or_default(),
            None => {}
        }
        let with = |state| {
            let channels = self.channels.iter().filter(move |(it, _)| it.state() == state);
            channels.map(|(it, _)| it.name.clone()).collect::<BTreeSet<String>>()
        };
        // A runtime may reveal only the failures of a channel, and a change must not cause those.
        let up: BTreeSet<String> = &with(ChannelState::Connected) | &with(ChannelState::NotWatched);
        let connecting: BTreeSet<String> = with(ChannelState::Connecting);
        let connected = &mut record.served.connected;
        // A channel that the agent has not loaded yet appears without its accounts.
        let is_coming = |name: &str| {
            connecting.contains(name)
                || name.split_once('/').is_some_and(|(it, _)| connecting.contains(it))
        };
        connected.retain(|name| is_recovering || is_coming(name));
        if !is_recovering || connected.is_subset(&up) {
            record.failed_at = None;
        }
        connected.extend(up);
        record.served.refused.retain(|name, _| is_recovering || is_coming(name));
        // After a failed trial, a refusal may still stem from the settings that were put back.
        if !is_recovering {
            let refused = self.channels.iter().filter(|(it, _)| is_login_refused(it));
            for (it, _) in refused {
                record
                    .served
                    .refused
                    .insert(it.name.clone(), table.login_digest(&it.name, assignment));
            }
        }
    }
}

impl Task {
    /// Returns the channels of the agent's runtime if the log reveals their states.
    pub(super) fn logged_channels(&self) -> Option<&Channels> {
        let table: &Channels =
            self.node.context.definition(&self.assignment).ok()?.channels.as_ref()?;
        (!table.log.is_empty()).then_some(table)
    }

    /// Finds states of channels in new lines of the log. The next probe reports these states.
    pub(super) fn read_channel_lines(&self, lines: &str) {
        let Some(table) = self.logged_channels() else { return };
        let mut logged = self.customers.logged.lock().expect("no holder panics");
        for channel in table.stated_in(&overlay(&self.assignment)).iter().take(CHANNELS_MAX) {
            logged.read(&table.log, channel, lines, std::time::Instant::now());
        }
    }

    /// Stores the states of the channels in the answer to a readiness probe, and returns the event
    /// for the probe.
    pub(super) fn probed(&mut self, answer: Result<Value, String>) -> Event {
        let answer = match answer {
            Ok(answer) => answer,
            Err(why) => return Event::ProbeFailed { why },
        };
        self.answered_at = Instant::now();
        let definition = self.node.context.definition(&self.assignment).ok();
        let Some(table) = definition.and_then(|it| it.channels.as_ref()) else {
            return Event::ProbeOk;
        };
        let logged: &Mutex<LoggedStates> = &self.customers.logged;
        let states: Vec<ChannelStatus> =
            table.states(&answer, &logged.lock().expect("no holder panics"), &self.assignment);
        self.idling.dialing_channel = table.first_dialing(&answer, &states);
        let earlier = std::mem::take(&mut self.customers.channels);
        for mut channel in states {
            let is_up = |it: &ChannelStatus| {
                matches!(it.state(), ChannelState::Connected | ChannelState::NotWatched)
            };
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
        if self.has_latest_settings() {
            self.customers.note_connected(table, &self.assignment);
        }
        Event::ProbeOk
    }

    /// Returns whether the running agent has taken all settings of its assignment.
    pub(super) fn has_latest_settings(&self) -> bool {
        self.given.definition() == Some(self.assignment.definition)
            && !self.is_updating()
            && !self.lacks_bot_files()
    }

    /// Begins to read the agent's record, once HOME is here and a process has the settings of
    /// `first`.
    pub(super) fn load_served(&mut self, first: &Assignment) {
        let definition = self.node.context.definition(first);
        let has_trials =
            definition.is_ok_and(|it| it.channels.is_some() || it.conversation.is_some());
        if !has_trials || self.customers.record.is_some() || self.customers.doing != Doing::Nothing
        {
            return;
        }
        // A change may cause a bot's first start, such as its first token, and needs a trial, too.
        let is_bot = first.spec.as_ref().is_some_and(|spec| spec.bot.is_some());
        let needs_trial = is_bot && first.definition > 0;
        let settings = if needs_trial { String::new() } else { settings_of(first) };
        let home = PathBuf::from(home(&self.id));
        let (uid, fleet) = (first.uid, self.id.fleet.clone());
        self.customers.begin(Doing::Reading, async move {
            let read = on_thread(&fleet, move || Served::read(&home, uid, settings)).await;
            read.map_or(Step::Written, |served| Step::Read(Box::new(served)))
        });
    }

    /// Ends the trial of the assignment `old`, and begins one if a change restarts the agent.
    pub(super) fn begin_trial(&mut self, old: &Assignment) {
        let (new, customers) = (&self.assignment, &mut self.customers);
        if (old.uid, old.generation) != (new.uid, new.generation) {
            // Another node may have changed the record meanwhile.
            *customers = Customers::default();
        }
        if old.definition == new.definition && new.run {
            return;
        }
        customers.cancel_checks();
        let earlier = customers.trial.take();
        let Some(record) = &mut customers.record else { return };
        let latest = record.latest.insert(settings_of(new));
        let is_put_back = earlier.is_some() && *latest == record.served.settings;
        let restarts = old.restarts != new.restarts
            || earlier.is_some_and(|trial| trial.restarts && trial.failure.is_none());
        if restarts && new.run && !is_put_back {
            customers.trial = Some(Box::new(Trial { restarts, failure: None }));
        }
    }

    /// Begins a trial for settings that have not passed one, and starts the work that is due.
    pub(super) fn check_next(&mut self) {
        let is_up = matches!(self.life.state(), State::Ready | State::Unready);
        let has_latest = self.has_latest_settings();
        let (assignment, customers) = (&self.assignment, &mut self.customers);
        let Some(record) = &mut customers.record else { return };
        let latest = record.latest.get_or_insert_with(|| settings_of(assignment));
        if assignment.run && *latest != record.served.settings {
            customers.trial.get_or_insert_default();
        }
        let is_open = customers.trial.as_ref().is_some_and(|trial| trial.failure.is_none());
        if is_up
            && customers.doing == Doing::Nothing
            && record.written.as_ref() != Some(&record.served)
        {
            let served = record.written.insert(record.served.clone()).clone();
            let id = self.id.clone();
            customers.begin(Doing::Writing, async move {
                let fleet = id.fleet.clone();
                let write =
                    move || served.write(Path::new(&home(&id))).map_err(|error| (id, error));
                if let Ok(Err((agent, error))) = on_thread(&fleet, write).await {
                    tracing::warn!(%agent, %error, "cannot note the connected channels in HOME");
                }
                Step::Written
            });
        } else if !(is_open && is_up && has_latest) {
            customers.cancel_checks();
        } else if customers.doing == Doing::Nothing {
            let served = record.served.clone();
            let checks = self.checks(served);
            self.customers.begin(Doing::Checking, async move { Step::Checked(checks.await) });
        }
    }

    /// Returns the checks of a trial in which the channels of `served` must come back.
    fn checks(&self, served: Served) -> impl Future<Output = Result<(), String>> + use<> {
        let (node, id, assignment) = (self.node.clone(), self.id.clone(), self.assignment.clone());
        let plan = self.plan.clone();
        let logged: Arc<Mutex<LoggedStates>> = self.customers.logged.clone();
        async move {
            let definition = node.context.definition(&assignment).map_err(|it| it.why)?;
            let config = overlay(&assignment);
            let has_checks = |table: &&Channels| {
                let has_logins = !table.delivery.is_empty() && !table.stated_in(&config).is_empty();
                has_logins || !served.connected.is_empty()
            };
            if let Some((table, plan)) = definition.channels.as_ref().filter(has_checks).zip(plan) {
                await_channels(table, &served, &assignment, &plan.probe, &logged).await?;
            }
            let variables = node.context.variables(&id, &assignment, Path::new(&home(&id)), None);
            Box::pin(bot_tests::check_tools(&assignment, &variables)).await?;
            let results = Box::pin(bot_tests::run(&assignment, definition, &variables)).await;
            bot_tests::verdict(&results)?;
            let test = test_of(&config).filter(|_| !assignment.skips_test);
            let Some((test, conversation)) = test.zip(definition.conversation.as_ref()) else {
                return Ok(());
            };

            let tested = tokio::time::timeout(TEST_MAX, send_test(&test, conversation, variables));
            let late =
                format!("it does not answer the test message within {} s", TEST_MAX.as_secs());
            tested.await.unwrap_or(Err(late))
        }
    }
}
