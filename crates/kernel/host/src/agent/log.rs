//! Polls the log of an agent: finds telling lines and keeps the log below its limit.
//!
//! The polls of a quiet agent pause until the kernel reports a write, or for a minute.

use std::{fs::File, time::Duration};

use fleet_definition::masking::quote;
use fleet_home::room::available;
use fleet_process::LogFile;
use fleet_supervision::{Event, State};
use tokio::time::Instant;

use crate::{
    agent::{Task, YOUNG_MAX, update::ANSWER_POLL},
    node::{
        FULL_PASS_PAUSE, log_masks,
        log_watch::{LogWatch, line_with, line_with_all, words_in},
    },
};

/// After a rotation, discard further overflow for this long instead of keeping it.
const OVERFLOW_PAUSE: Duration = Duration::from_secs(1);
/// Pause before a log that was just shortened is checked again.
const OVERFLOW_POLL: Duration = Duration::from_millis(50);
/// Size up to which a log needs no admission, in bytes. The last lines tell why an agent has failed.
const TAIL_BYTES: u64 = 64 << 10;

impl Task {
    /// Polls the agent. Returns when to poll again, and whether there may be something to report. A
    /// quiet agent that is ready or stopped has nothing to report.
    pub(super) fn poll(&mut self) -> (Instant, bool) {
        let lives = self.launched_at.elapsed() > YOUNG_MAX;
        if let Some(child) = self.child.as_mut().filter(|_| lives) {
            child.hold_mounts();
        }
        let (next, grown) = self.poll_log();
        let has_news = grown | self.end_silence();
        let still = matches!(self.life.state(), State::Ready | State::BackingOff);
        let has_news = has_news || !(still || self.life.at_rest());
        if self.is_answer_due() {
            return (Instant::now() + ANSWER_POLL, has_news);
        }
        let may_pause = !has_news && lives && self.watch_log();
        (if may_pause { Instant::now() + FULL_PASS_PAUSE } else { next }, has_news)
    }

    /// Has the kernel report the next write. Returns whether no write since the last poll can go
    /// unnoticed, which holds only from the next poll on.
    fn watch_log(&mut self) -> bool {
        if self.log_change.is_some() {
            return true;
        }
        let Ok(log) = File::open(self.log.path()) else { return self.child.is_none() };
        if let Some(change) = self.node.file_events.next_change(&log) {
            self.log_change = Some(Box::pin(change));
        }
        false
    }

    /// Returns when to poll an agent for which something has happened.
    pub(super) fn regular_poll(&self) -> Instant {
        let ticket = self.ticket_id.filter(|_| self.life.state() == State::Waiting);
        let delay = ticket.map(|ticket| self.node.start_queue.report_delay(ticket));
        self.node.log_schedule.next(&self.log_watch) + delay.unwrap_or_default()
    }

    /// Reads new text in the log and keeps the log below its limit. Returns when to poll again, and
    /// whether there was new text.
    fn poll_log(&mut self) -> (Instant, bool) {
        let grown = self.log_watch.grown(&self.log);
        if grown {
            self.search_log();
            self.note_log_time();
            // Keeping the overflow of a flood every second would slow down the whole node. The last
            // output of an ended process is always kept.
            let floods = self.child.is_some()
                && self.log_cut_at.is_some_and(|cut| cut.elapsed() < OVERFLOW_PAUSE);
            match log_masks::cap(&self.admitted_log(), !floods) {
                Ok(Some(length)) => {
                    self.log_watch.cut(length);
                    self.note_log_time();
                    self.log_cut_at =
                        self.log_cut_at.filter(|_| floods).or_else(|| Some(Instant::now()));
                    return (Instant::now() + OVERFLOW_POLL, true);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(agent = %self.id, %error, "cannot shorten the log");
                }
            }
        }
        (self.regular_poll(), grown)
    }

    /// Searches new text for lines that reveal another live copy of the agent's session, a stuck
    /// agent, or the agent's answer to a new configuration.
    pub(super) fn search_log(&mut self) {
        if let Some(why) = self.read_log() {
            tracing::warn!(agent = %self.id, why, "the agent says that it is stuck");
            self.handle(Event::Stuck { why });
        }
    }

    /// Reads the last lines of an ended process, so that they give the next process's channels no
    /// state.
    pub(super) fn read_last_lines(&mut self) {
        if self.logged_channels().is_some() {
            self.read_log();
        }
    }

    /// Takes the new lines, and returns the words with which the agent says that it is stuck.
    fn read_log(&mut self) -> Option<String> {
        let plan = self.plan.clone()?;
        let is_awaited: bool = self.awaits_words(&plan) || self.logged_channels().is_some();
        if plan.double_run.is_empty() && plan.stuck.is_empty() && !is_awaited {
            self.log_watch.skip();
            return None;
        }
        let new: String = self.log_watch.new_lines(&self.log)?;
        self.hear(&plan, &new);
        self.read_channel_lines(&new);
        if let Some(line) = line_with(&new, &plan.double_run) {
            let line: String = quote(line, &self.assignment);
            let (generation, node) = (self.assignment.generation, &self.node.context.node_name);
            tracing::error!(agent = %self.id, generation, %node, line, "another copy is live");
            self.double_run = line;
        }
        line_with_all(&new, &plan.stuck).map(|line| words_in(line, &self.assignment))
    }
}

impl Task {
    /// Returns the log with a limit that keeps the log out of the disk's reserve.
    ///
    /// The agent writes the file itself, so the node can only cut the log afterwards. A rotation
    /// needs the size of the log once more.
    fn admitted_log(&self) -> LogFile {
        let bytes: u64 = std::fs::metadata(self.log.path()).map_or(0, |about| about.len());
        let fits: bool = bytes <= TAIL_BYTES || bytes <= available(self.log.path());
        if fits { self.log.clone() } else { self.log.clone().of_at_most(TAIL_BYTES) }
    }

    /// Erases the output of a purged agent of this name, before the task notes places in the log.
    pub(super) fn erase_purged_output(&mut self) {
        let below_uid: u32 = self.assignment.purged_below_uid;
        if below_uid > 0 {
            // The arrival of the HOME tries again, and refuses the start after a failure.
            let _ = self.node.homes.erase_output(&self.id, below_uid, true);
            (self.log_watch, self.log_change) = (LogWatch::since(None, &self.log), None);
        }
    }

    fn note_log_time(&self) {
        if let Err(error) = crate::node::log_times::note(self.log.path()) {
            tracing::debug!(agent = %self.id, %error, "cannot note when the log grew");
        }
    }
}
