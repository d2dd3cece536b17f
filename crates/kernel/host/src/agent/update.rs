//! Gives a running agent its new configuration and secrets, without a restart.
//!
//! The host writes the configuration file anew. The agent notices that by itself, and its log says
//! whether it has taken the file. The agent reads its secrets again when the host asks it to.

use std::{sync::Arc, time::Duration};

use fleet_definition::{
    directives,
    launch_plan::{Plan, Surroundings, block, overlay},
    masking::quote,
};
use fleet_proto::host::{Assignment, observation::Update};
use fleet_supervision::State;
use tokio::time::Instant;

use crate::{
    agent::{
        Task, probe,
        start::{Start, write_files},
    },
    node::log_watch::{line_with, words_in},
};

/// Time after which a configuration counts as taken although the log says nothing. An owner may
/// have switched off the messages that say so, while refusals are warnings.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The same for a runtime that does not define such messages, and for a configuration that the
/// agent has already. An agent need not answer a file that changes nothing.
const SILENCE_WITHOUT_WORDS: Duration = Duration::from_secs(3);
/// The same after the agent has said that it finishes its present work first. OpenClaw waits for up
/// to 300 s.
const SILENCE_DEFERRED: Duration = Duration::from_secs(330);
/// Pause between two looks into the log while an answer is due. Other agents wait for the answer.
pub(super) const ANSWER_POLL: Duration = Duration::from_millis(250);
/// Number of times that a busy agent is asked to read its secrets again.
const RELOADS_MAX: usize = 3;
/// Pause between these attempts, and before a busy agent gets its configuration again.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);

/// Assignments from which the running process has its settings; none for unknown settings.
#[derive(Default)]
pub(super) struct Given {
    config: Option<Arc<Assignment>>,
    secrets: Option<Arc<Assignment>>,
    /// Assignment with the last configuration that the process started with or has taken.
    confirmed: Option<Arc<Assignment>>,
}

impl Given {
    /// Returns the settings of a process that has everything from one assignment.
    pub(super) fn all(assignment: Arc<Assignment>) -> Self {
        let all = Some(assignment);
        Self { config: all.clone(), secrets: all.clone(), confirmed: all }
    }

    /// Notes that the process has refused settings, so that it must get all parts again.
    fn forget(&mut self) {
        (self.config, self.secrets) = (None, None);
    }

    /// Notes that the process has taken the configuration that it was given last.
    fn confirm(&mut self) {
        if self.config.is_some() {
            self.confirmed.clone_from(&self.config);
        }
    }

    /// Returns the definition that the process has; none if that is unknown, or if the process has
    /// parts of two definitions.
    pub(super) fn definition(&self) -> Option<u64> {
        let definition = |part: &Option<Arc<Assignment>>| part.as_ref().map(|it| it.definition);
        let both = definition(&self.config).zip(definition(&self.secrets));
        both.filter(|(config, secrets)| config == secrets).map(|(config, _)| config)
    }
}

/// Part of the settings that a running agent gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Config,
    Secrets,
}

/// Result of giving one part to a running agent.
pub(super) struct Updated {
    part: Part,
    from: Arc<Assignment>,
    /// True in a success if the part was the same before.
    result: Result<bool, String>,
}

/// Event that the host waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The agent is being given a part.
    Giving,
    /// The log may say something until this time.
    Listening(Instant),
    /// The agent was busy, and gets the configuration again at this time.
    Pausing(Instant),
    /// The agent has the part.
    Settled,
}

/// Progress of settings that the agent got while it ran.
pub(super) struct LiveUpdate {
    /// State as the leader hears of it.
    pub(super) state: Update,
    /// The agent's reason to refuse the settings.
    pub(super) refusal: String,
    /// The definition with the settings.
    definition: u64,
    stage: Stage,
    /// True if the agent has these settings already, so that a refusal is not about them.
    is_repeated: bool,
    /// True if the host has undone an edit since it gave the settings. A refusal may then be about
    /// the edit, and counts only if the agent does not take the file in time.
    follows_edit: bool,
    /// Words of such a refusal.
    doubt: Option<String>,
    /// Time at which the agent first said that it is too busy for the configuration.
    busy_since: Option<Instant>,
}

impl LiveUpdate {
    /// Plans another attempt for a busy agent. Returns false once the agent has had enough time.
    fn pause(&mut self) -> bool {
        let since: Instant = *self.busy_since.get_or_insert_with(Instant::now);
        self.stage = Stage::Pausing(Instant::now() + RELOAD_PAUSE);
        since.elapsed() < SILENCE_DEFERRED
    }

    fn refuse(&mut self, why: String) {
        (self.state, self.refusal, self.stage) = (Update::Refused, why, Stage::Settled);
    }
}

/// Returns the configuration of an agent and of its fleet, as the agent sees it, and the other
/// inputs of the configuration file.
fn config(assignment: &Assignment) -> (serde_json::Value, Surroundings) {
    (directives::stripped(&overlay(assignment)), Surroundings::of(assignment))
}

impl Task {
    /// Returns the next part of the latest assignment that the running agent does not have yet.
    fn missing_part(&self) -> Option<Part> {
        let (latest, given) = (&self.assignment, &self.given);
        let definition = self.node.context.definition(latest).ok()?;
        let has_config = given.config.as_ref().is_some_and(|it| config(it) == config(latest));
        let has_secrets = given.secrets.as_ref().is_some_and(|it| it.secrets == latest.secrets);
        if definition.config.is_some() && !has_config {
            Some(Part::Config)
        } else if definition.secrets.reload.is_some() && !has_secrets {
            Some(Part::Secrets)
        } else {
            None
        }
    }

    /// Begins to give the running agent the next part of its latest settings, if it has earlier
    /// ones.
    pub(super) fn update_next(&mut self) {
        let latest = self.assignment.definition;
        let is_busy = |update: &LiveUpdate| {
            update.stage != Stage::Settled
                || (update.state, update.definition) == (Update::Refused, latest)
        };
        // A change of both parts has given everything while its last answer is still unreported.
        let is_unreported = self.update.as_ref().is_some_and(|it| it.state == Update::Pending);
        let surroundings: Option<Surroundings> = self.given.config.as_deref().map(Surroundings::of);
        let has_latest = self.given.definition() == Some(latest)
            && surroundings == Some(Surroundings::of(&self.assignment))
            && !is_unreported;
        let is_busy = self.is_updating() || self.update.as_deref().is_some_and(is_busy);
        if has_latest || is_busy || self.child.is_none() || !self.life.probed() {
            return;
        }
        self.given.confirm();
        let Some(part) = self.missing_part() else {
            self.given = Given::all(self.assignment.clone());
            if let Some(update) = &mut self.update {
                update.state = Update::Taken;
            }
            return;
        };
        // A starting agent does not answer yet.
        if part == Part::Secrets && self.life.state() != State::Ready {
            return;
        }
        // Lines that the agent has logged until now are not about these settings.
        self.catch_up_with_log();
        // These lines may have ended the agent.
        if !self.life.probed() || self.edits.has_open_refusal() {
            return;
        }
        let confirmed = self.given.confirmed.as_ref();
        let is_confirmed = confirmed.is_some_and(|it| config(it) == config(&self.assignment));
        self.update = Some(Box::new(LiveUpdate {
            state: Update::Pending,
            refusal: String::new(),
            definition: latest,
            stage: Stage::Giving,
            is_repeated: part == Part::Config && is_confirmed,
            follows_edit: false,
            doubt: None,
            busy_since: None,
        }));
        self.give(part, self.assignment.clone());
    }

    /// Searches the lines that the agent has logged since the last poll.
    fn catch_up_with_log(&mut self) {
        self.log_watch.grown(&self.log);
        self.search_log();
    }

    /// Begins to give the running agent a part of the settings in `from`.
    fn give(&mut self, part: Part, from: Arc<Assignment>) {
        if part == Part::Secrets {
            let reload = self.plan.as_ref().and_then(|plan| plan.reload.clone());
            let block = block(&from);
            self.updating = Some(Box::pin(async move {
                let mut result = Ok(());
                for attempt in 0..RELOADS_MAX {
                    if attempt > 0 {
                        tokio::time::sleep(RELOAD_PAUSE).await;
                    }
                    let Some(reload) = &reload else { break };
                    result = probe::run(reload, block).await;
                    if result.is_ok() {
                        break;
                    }
                }
                let result = result.map(|()| false).map_err(|why| {
                    format!("its secrets were not read again: {}", quote(&why, &from))
                });
                Updated { part, from, result }
            }));
            return;
        }
        let start = Start {
            id: self.id.clone(),
            assignment: from.clone(),
            number: 0,
            crashes: 0,
            repair: std::mem::take(&mut self.edits.are_refused),
            group: self.group.clone(),
            limited: None,
            log: self.log.clone(),
            used_version: self.version.clone(),
            build_failure: String::new(),
            fetched: Ok(None),
        };
        let (node, class) = (self.node.clone(), self.class.clone());
        self.updating = Some(Box::pin(async move {
            Updated { part, from, result: write_files(node, class, start).await }
        }));
    }

    /// Notes that the running agent was given a part of its settings, or why it was not.
    pub(super) fn updated(&mut self, Updated { part, from, result }: Updated) {
        tracing::info!(agent = %self.id, ?part, ?result, "the running agent got new settings");
        match part {
            Part::Config => self.given.config = Some(from),
            Part::Secrets => self.given.secrets = Some(from),
        }
        self.tuned.is_outdated |= part == Part::Config;
        let has_words = self.plan.as_ref().is_some_and(|plan| !plan.taken.is_empty());
        let Some(update) = &mut self.update else { return };
        let is_news = !update.is_repeated && result != Ok(true) || update.busy_since.is_some();
        let silence = if has_words && is_news { SILENCE_MAX } else { SILENCE_WITHOUT_WORDS };
        match result {
            Err(why) => update.refuse(why),
            // The log was faster.
            Ok(_) if update.stage != Stage::Giving => {}
            Ok(_) if part == Part::Config => {
                update.stage = Stage::Listening(Instant::now() + silence);
            }
            Ok(_) => update.stage = Stage::Settled,
        }
        if update.state == Update::Refused {
            self.given.forget();
        }
    }

    /// Returns whether the running agent is being given settings, or has not answered to them yet.
    pub(super) fn is_updating(&self) -> bool {
        let is_open = |update: &LiveUpdate| update.stage != Stage::Settled;
        self.updating.is_some()
            || self.edits.has_open_refusal()
            || self.update.as_deref().is_some_and(is_open)
    }

    /// Returns the state of the agent's settings and the reason for a refusal, for the leader.
    pub(super) fn update_report(&self) -> (Update, String) {
        match self.update.as_deref() {
            _ if self.edits.has_open_refusal() => (Update::Pending, String::new()),
            None => (Update::Unspecified, String::new()),
            // The refusal of an earlier definition says nothing about the latest one.
            Some(it)
                if it.state == Update::Refused && it.definition != self.assignment.definition =>
            {
                (Update::Pending, String::new())
            }
            Some(update) => (update.state, update.refusal.clone()),
        }
    }

    /// Has the configuration file of the running agent written again. `is_news` says that the agent
    /// has accepted keys which the next file lacks, so that the agent will answer.
    pub(super) fn give_config_again(&mut self, is_news: bool) {
        let from = self.given.config.clone().filter(|_| self.is_answer_due());
        if let Some((from, update)) = from.zip(self.update.as_mut()) {
            // The answer to the earlier file is still due, and counts for this file, too.
            (update.follows_edit, update.doubt) = (true, None);
            if is_news {
                (update.stage, update.is_repeated) = (Stage::Giving, false);
            }
            self.give(Part::Config, from);
            return;
        }
        self.given.confirm();
        self.given.confirmed.take_if(|_| is_news);
        (self.given.config, self.update) = (None, None);
    }

    /// Returns whether the agent's answer to new settings is due.
    pub(super) fn is_answer_due(&self) -> bool {
        self.update
            .as_ref()
            .is_some_and(|update| matches!(update.stage, Stage::Listening(_) | Stage::Pausing(_)))
    }

    /// Returns whether the log may still say something about new settings or about an edit.
    pub(super) fn awaits_words(&self, plan: &Plan) -> bool {
        plan.shared_file.is_some() && !plan.refused.is_empty()
            || self.update.as_ref().is_some_and(|update| update.state != Update::Refused)
    }

    /// Looks in new lines of the log for the agent's answer to a new configuration.
    pub(super) fn hear(&mut self, plan: &Plan, new: &str) {
        if let Some(line) = line_with(new, &plan.busy)
            && let Some(update) = self.update.as_mut().filter(|it| it.stage != Stage::Settled)
        {
            if !update.pause() {
                update.refuse(words_in(line, &self.assignment));
                self.given.forget();
            }
            return;
        }
        let refusal = line_with(new, &plan.refused).map(|line| words_in(line, &self.assignment));
        let is_refused = refusal.is_some();
        match refusal {
            Some(words) if plan.shared_file.is_some() => self.edits.examine(words),
            Some(words) => self.blame_settings(words),
            None => {}
        }
        let Some(update) = self.update.as_mut().filter(|it| it.state != Update::Refused) else {
            return;
        };
        if is_refused && !update.follows_edit {
            return;
        }
        if line_with(new, &plan.taken).is_some() {
            (update.stage, update.doubt) = (Stage::Settled, None);
        } else if update.stage != Stage::Settled && line_with(new, &plan.deferred).is_some() {
            update.stage = Stage::Listening(Instant::now() + SILENCE_DEFERRED);
        }
    }

    /// Takes a refusal that no edit explains as the answer to the last new settings.
    pub(super) fn blame_settings(&mut self, why: String) {
        let is_suspect = |it: &&mut Box<LiveUpdate>| it.state != Update::Refused && !it.is_repeated;
        let Some(update) = self.update.as_mut().filter(is_suspect) else { return };
        if update.follows_edit {
            update.doubt = Some(why);
            return;
        }
        tracing::warn!(agent = %self.id, why, "the agent refuses its new configuration");
        update.refuse(why);
        self.given.forget();
    }

    /// Ends the wait for an answer that does not come. Returns whether it did.
    ///
    /// After the pause of a busy agent, this gives the configuration again.
    pub(super) fn end_silence(&mut self) -> bool {
        let Some(update) = &mut self.update else { return false };
        if matches!(update.stage, Stage::Pausing(end) if end <= Instant::now())
            && self.updating.is_none()
            && self.life.probed()
        {
            update.stage = Stage::Giving;
            let from: Arc<Assignment> =
                self.given.config.as_ref().unwrap_or(&self.assignment).clone();
            self.give(Part::Config, from);
            return false;
        }
        let is_over = matches!(update.stage, Stage::Listening(end) if end <= Instant::now());
        if is_over {
            update.stage = Stage::Settled;
            if let Some(why) = update.doubt.take() {
                update.refuse(why);
                self.given.forget();
            }
        }
        is_over
    }
}
