//! Decides what follows the setup of an agent.
//!
//! Problem: a setup fails because its definition is wrong, or because a server of packages is down.
//! A person who deploys wants the error at once, while a failover must heal without a person.
//!
//! Choice: a setup that has never succeeded with its inputs parks the agent. A setup that has
//! succeeded before, on any node, is tried again without end.
//!
//! Guarantees: the agent is not probed during its setup, and nothing of the setup outlasts it.

use alloc::{format, vec::Vec};

use super::{Action, Exit, HINDERED, Life, Next, State};
use crate::SETUP_FAILED;

/// One run of an agent's setup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetupRun {
    /// Longest run time, in milliseconds.
    pub timeout_ms: u64,
    /// True if the setup has succeeded with the same inputs before.
    pub has_succeeded: bool,
}

impl Life {
    pub(super) fn on_setup_launched(
        &mut self,
        run: SetupRun,
        now_ms: u64,
        actions: &mut Vec<Action>,
    ) {
        if self.state != State::Launching {
            return;
        }
        // A repair that was due did not run.
        self.repaired &= !self.repair;
        if self.next == Next::Stop || self.outdated {
            self.stop(self.next, now_ms, actions);
        } else if self.setup.replace(run).is_some() {
            // The last run has succeeded, so further runs would only form a loop.
            self.message = "its setup leaves no usable folder: do not move $FLEET_SETUP_DIR".into();
            self.stop(Next::Park, now_ms, actions);
        } else {
            // A setup may compute for hours, and other agents must start meanwhile.
            self.release(actions);
            self.enter(State::SettingUp, now_ms);
            self.deadline_ms = Some(now_ms + run.timeout_ms);
            self.message = "its setup runs, see `agent logs`".into();
        }
    }

    pub(super) fn on_setup_exited(&mut self, exit: Exit, now_ms: u64, actions: &mut Vec<Action>) {
        match exit {
            Exit::Code(0) => {
                self.message.clear();
                self.empty(Next::Start, now_ms, actions);
            }
            Exit::Untold | Exit::Hindered => {
                self.setup = None;
                self.message = HINDERED.into();
                self.empty(Next::Later, now_ms, actions);
            }
            _ => self.on_setup_failed(&format!("{exit}"), now_ms, actions),
        }
    }

    pub(super) fn on_setup_failed(&mut self, why: &str, now_ms: u64, actions: &mut Vec<Action>) {
        if self.state == State::SettingUp {
            self.message = format!("{SETUP_FAILED} {why}");
            let next = self.after_failed_setup();
            self.empty(next, now_ms, actions);
        }
    }

    pub(super) fn on_setup_timeout(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let seconds = self.setup.map_or(0, |run| run.timeout_ms / 1_000);
        self.message = format!("its setup did not end within its timeout of {seconds} s");
        let next = self.after_failed_setup();
        self.stop(next, now_ms, actions);
    }

    fn after_failed_setup(&mut self) -> Next {
        self.ended = true;
        if self.setup.take().is_some_and(|run| run.has_succeeded) {
            Next::BackOff
        } else {
            Next::Park
        }
    }
}
