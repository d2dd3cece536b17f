//! Carries out the stages of a stop, and notes each stage for the next daemon.

use fleet_process::Child;
use fleet_proto::host::Killed;
use fleet_runtime::clock;
use fleet_supervision::{Event, Stop, StopStage};

use crate::{
    agent::{Task, start::kill_until_empty},
    node::calls::{CallKind, Calls},
};

/// Number of SIGTERM.
const TERMINATE: i32 = 15;

/// The stages with their names in a note.
const STAGES: [(StopStage, &str); 3] =
    [(StopStage::Calls, "calls"), (StopStage::Main, "main"), (StopStage::Leftovers, "leftovers")];

/// Returns the note about the stop of the process with this key.
fn note(key: &str, stop: Stop) -> String {
    let stage: &str = STAGES.iter().find(|it| it.0 == stop.stage).map_or("", |it| it.1);
    format!("{key} {stage} {} {}", stop.since_ms, stop.deadline_ms)
}

/// Reads a note; none if the note is about an earlier process in the same control group.
fn noted_stop(key: &str, note: &[u8]) -> Option<Stop> {
    let mut words = str::from_utf8(note).ok()?.split(' ');
    words.next().filter(|it| *it == key)?;
    let name: &str = words.next()?;
    Some(Stop {
        stage: STAGES.iter().find(|it| it.1 == name)?.0,
        since_ms: words.next()?.parse().ok()?,
        deadline_ms: words.next()?.parse().ok()?,
    })
}

impl Task {
    /// Ends all that only a serving agent gets: new calls, probes and rest.
    fn withdraw(&mut self) {
        // Close first, because the end of the rest releases the calls that wait for a sleeper.
        self.idling.rest.calls.set_closed(true);
        self.ending_calls = None;
        self.stop_probing();
        self.end_rest();
    }

    /// Returns the agent's signal. Its setup and its repair are other programs.
    fn stop_signal(&self) -> i32 {
        if self.is_setup || self.is_repair { TERMINATE } else { self.life.stop_signal() }
    }

    fn note_stop(&self) {
        let main: Option<&Child> = self.child.as_ref().or(self.stopped_child.as_deref());
        if let Some((main, stop)) = main.zip(self.life.stop_in_progress())
            && let Err(error) = self.group.note_stop(note(main.key(), stop).as_bytes())
        {
            tracing::warn!(agent = %self.id, %error, "a new daemon would begin this stop again");
        }
    }

    pub(super) fn finish_calls(&mut self) {
        self.withdraw();
        let calls: Calls = self.idling.rest.calls.clone();
        if calls.count(CallKind::Request) > 0 {
            self.note_stop();
        }
        self.ending_calls = Some(Box::pin(calls.ended()));
    }

    pub(super) fn terminate(&mut self) {
        self.withdraw();
        if let Some(child) = &self.child
            && let Err(error) = self.group.signal_main(child, self.stop_signal())
        {
            tracing::warn!(agent = %self.id, %error, "the stop signal was not delivered");
        }
        self.note_stop();
    }

    pub(super) fn terminate_leftovers(&mut self) {
        self.withdraw();
        if let Err(error) = self.group.signal_all(self.stop_signal()) {
            tracing::warn!(agent = %self.id, %error, "the stop signal missed a process");
        }
        self.note_stop();
        self.await_leftovers();
    }

    fn await_leftovers(&mut self) {
        let group = self.group.clone();
        self.emptying = Some(Box::pin(async move {
            if group.emptied().await.is_err() {
                kill_until_empty(&group).await;
            }
        }));
    }

    pub(super) fn kill(&mut self) {
        self.withdraw();
        if let Some(why) = self.life.take_kill() {
            tracing::warn!(agent = %self.id, why, "a stop needs SIGKILL");
            self.killed = Some(Killed { at_ms: clock::now().0, why });
        }
        let group = self.group.clone();
        self.emptying = Some(Box::pin(async move { kill_until_empty(&group).await }));
    }

    /// Lets init forget the main process of a finished stop.
    pub(super) fn forget_stopped_child(&mut self) {
        if let Some(child) = self.stopped_child.take() {
            self.class.launcher.forget(&child);
        }
    }

    /// Continues the stop in which an earlier daemon has left the adopted agent.
    ///
    /// Open calls have lost their connections with that daemon, but the agent may still work on
    /// them. Nothing shows their end, so they get the rest of their time.
    pub(super) fn adopt_stop(&mut self) {
        let noted = self.child.as_ref().zip(self.group.stop_note());
        let Some(stop) = noted.and_then(|(child, note)| noted_stop(child.key(), &note)) else {
            return;
        };
        self.handle(Event::StopAdopted(stop));
        self.withdraw();
        if stop.awaits_leftovers() {
            self.await_leftovers();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_keeps_its_format_and_counts_for_one_process() {
        let stop = Stop { stage: StopStage::Leftovers, since_ms: 7, deadline_ms: 5_007 };
        let stored: &str = "f/a:1:0:1:9:7:0 leftovers 7 5007";
        assert_eq!(note("f/a:1:0:1:9:7:0", stop), stored);
        assert_eq!(noted_stop("f/a:1:0:1:9:7:0", stored.as_bytes()), Some(stop));
        assert_eq!(noted_stop("f/a:1:0:2:4:7:0", stored.as_bytes()), None);
    }
}
