//! Reports the state of an agent to the leader, in words that its owner understands.

use fleet_definition::{
    masking::{masked, without_secrets},
    versions::NONE,
};
use fleet_process::{Child, LAUNCH_FAILED};
use fleet_proto::{
    convert::host::state_number,
    host::{Observation, observation::Update},
    v1::agent::State as Reported,
};
use fleet_runtime::clock::{self, boot_ms};
use fleet_supervision::{
    HINDERED, State, Stop, StopStage,
    rest::{State as RestState, View},
};

use crate::{agent::Task, node::log_watch::last_words};

/// Report the progress of draining in steps of this many milliseconds, because each report goes to
/// all watchers.
const DRAINING_STEP_MS: u64 = 5_000;

/// Time after which the leader hears that a call waits for a place, in milliseconds.
const LONG_WAIT_MS: u64 = 10_000;

fn progress(stop: Stop) -> String {
    let passed_ms: u64 = boot_ms().saturating_sub(stop.since_ms);
    let passed_s: u64 = passed_ms / DRAINING_STEP_MS * DRAINING_STEP_MS / 1_000;
    let most_s: u64 = (stop.deadline_ms - stop.since_ms) / 1_000;
    let stage: &str = match stop.stage {
        StopStage::Calls => "waits for open calls",
        StopStage::Main => "drains",
        StopStage::Leftovers => "its other processes drain",
    };
    format!("{stage}: {passed_s} s of at most {most_s} s")
}

impl Task {
    fn reported_state(&self) -> Reported {
        match self.life.state() {
            _ if self.life.retried().is_some() => Reported::CrashLooping,
            _ if self.is_resting() => Reported::Ready,
            State::Stopped if self.resting.is_undecided() => Reported::Provisioning,
            State::Stopped => Reported::Stopped,
            State::Waiting | State::Launching | State::SettingUp => Reported::Provisioning,
            State::Starting | State::Repairing => Reported::Starting,
            State::Ready => Reported::Ready,
            State::Unready => Reported::Unready,
            State::Stopping | State::Emptying => Reported::Stopping,
            State::BackingOff => Reported::BackingOff,
            State::CrashLooping => Reported::CrashLooping,
        }
    }

    /// Returns since when a call has waited for a place, in milliseconds since 1970; 0 unless the
    /// wait is long.
    fn waiting_for_place_since_ms(&self) -> u64 {
        let view: View = self.idling.rest.view();
        let is_long = |ms: &u64| view.state == RestState::Queued && *ms >= LONG_WAIT_MS;
        let Some(waited_ms) = view.called_for_ms.filter(is_long) else { return 0 };
        // The same value in each report keeps the reports from being news.
        match self.node.observed.of(&self.id).map_or(0, |it| it.waiting_for_place_since_ms) {
            0 => clock::now().0.saturating_sub(waited_ms),
            known => known,
        }
    }

    /// Says in words what the agent does or waits for.
    fn activity(&self) -> String {
        if self.idling.rest.state() == RestState::Queued {
            return "waits for a place, because other agents work in the node's memory".into();
        }
        if self.is_resting() {
            return String::new();
        }
        if self.building.end.is_some() {
            return fleet_proto::convert::build::AWAITED.into();
        }
        let mut message = self.life.message().to_owned();
        if let Some(ticket) = self.ticket_id.filter(|_| self.life.state() == State::Waiting) {
            message = self.node.start_queue.describe(ticket);
        }
        if self.fetch.work.is_some() {
            // A fetch begins only after the agent's turn in the start queue.
            let queued = self.ticket_id.filter(|it| self.node.start_queue.is_waiting(*it));
            message = "waits for its HOME from its previous node".into();
            if let Some(ticket) = queued {
                message += &format!("; before that, it {}", self.node.start_queue.describe(ticket));
            }
        }
        if self.life.is_start_extended() {
            message = format!("gets more time, because it has waited for a processor: {message}");
        }
        if self.life.state() == State::Repairing {
            message = format!("its repair runs: it {message}");
        }
        if let Some(drains) = self.life.stop_in_progress().map(progress) {
            message = if message.is_empty() { drains } else { format!("{message}; {drains}") };
        }
        message
    }

    fn reported_channels(&self, is_resting: bool) -> Vec<fleet_proto::v1::ChannelStatus> {
        if is_resting { self.resting.channels.clone() } else { self.customers.channels() }
    }

    /// Sends the current state of the agent to all watchers.
    pub(super) fn report(&self) {
        let state = self.reported_state();
        let is_resting: bool = state == Reported::Ready && self.is_resting();
        // After a restart of the daemon, an agent that goes on resting must never seem to start.
        if self.resting.is_undecided()
            && !is_resting
            && !self.node.observed.knows(&self.id)
            && self.node.homes.home_number(&self.id, &self.assignment).is_some()
        {
            return;
        }
        // The hosts of an earlier process or command say nothing about this start.
        let is_new = || self.node.observed.of(&self.id).is_none_or(|it| it.state() != state);
        if state == Reported::Provisioning && is_new() {
            self.node.observed.lacking_hosts().remove(&self.id);
        }
        let mut message: String = self.activity();
        let (update, refusal) = self.with_bot_files(self.update_report());
        if !refusal.is_empty() && message.is_empty() {
            let refusal: String = without_secrets(&refusal, &self.assignment);
            message = format!("goes on with its previous configuration: {refusal}");
        }
        if self.life.at_rest() || self.life.state() == State::BackingOff {
            message = self.with_refused_host(self.explained(message));
        }
        let verdict = self.customers.verdict().filter(|_| update != Update::Refused && !is_resting);
        let (update, refusal) = verdict.unwrap_or((update, refusal));
        let gone = self.life.state() == State::Stopped
            && (self.removing || !self.assignment.run)
            && !self.works_on_home();
        let home_number = gone.then(|| self.node.homes.home_number(&self.id, &self.assignment));
        let child: Option<&Child> = self.child.as_ref().filter(|_| !self.is_setup && !is_resting);
        let observation = Observation {
            fleet: self.id.fleet.to_string(),
            agent: self.id.agent.to_string(),
            generation: self.assignment.generation,
            state: state.into(),
            message: self.life.retried().map_or(message, Into::into),
            is_curable: self.life.is_curable(),
            pid: child.map_or(0, Child::pid),
            starts: self.starts,
            double_run: self.double_run.clone(),
            ports_taken: self.ports_taken.clone(),
            restarted: self.restarted.clone(),
            killed: self.killed.clone(),
            uid: self.assignment.uid,
            revision: self.assignment.revision,
            version: self.running_version(),
            gone,
            has_not_arrived: gone && self.node.homes.is_awaited(&self.id, &self.assignment),
            home_number: home_number.flatten().map(state_number),
            update: update.into(),
            refusal: without_secrets(&refusal, &self.assignment),
            channels: self.reported_channels(is_resting),
            missing_tuning: self.missing_tuning(),
            model_properties: self.model_properties(),
            own_config_keys: self.edits.keys.clone(),
            config_notice: self.edits.notice.clone(),
            is_unresponsive: state == Reported::Ready
                && !is_resting
                && self.customers.is_unresponsive(),
            is_resting,
            waiting_for_place_since_ms: self.waiting_for_place_since_ms(),
            takes_bot_edits: self.takes_bot_edits(),
            // `report` adds these fields.
            is_in_chat: false,
            refused_hosts: Vec::new(),
            failing: None,
            are_failures_new: None,
            has_replied: None,
            since_ms: 0,
        };
        self.node.observed.report(&self.id, observation);
    }

    /// Returns the version of the runtime that the agent's process runs; an empty text if there is
    /// none or it is unknown.
    fn running_version(&self) -> String {
        let version = self.version.as_ref().filter(|version| *version != NONE);
        version.filter(|_| self.child.is_some()).cloned().unwrap_or_default()
    }

    /// Adds the latest refused host to a failure, because programs such as pip hide the refusal.
    fn with_refused_host(&self, message: String) -> String {
        let lacking = self.node.observed.lacking_hosts().get(&self.id).cloned();
        match lacking.filter(|_| self.life.state() != State::Stopped) {
            Some(entry) => {
                let entry: String = without_secrets(&entry, &self.assignment);
                format!("{message}; allowed_hosts lacks {entry}")
            }
            None => message,
        }
    }

    /// Replaces the exit code of a failed launcher with its last message.
    fn explained(&self, message: String) -> String {
        let failed = format!("exit code {LAUNCH_FAILED}");
        if !message.contains(&failed) && message != HINDERED {
            return message;
        }
        // The line may outlast the secrets that it holds: a stop removes them, and a change
        // replaces them.
        let assignment = &self.assignment;
        if assignment.secrets.is_some() && self.node.secrets.missing(assignment.uid).is_some() {
            return message;
        }
        format!("{message}: {}", masked(&last_words(&self.log, assignment), assignment))
    }
}
