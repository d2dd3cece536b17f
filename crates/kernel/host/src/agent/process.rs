//! Follows the agent's process: its adoption, its launch and the reason of its exit.

use std::{process::ExitStatus, sync::Arc, time::Duration};

use fleet_definition::{
    launch_plan::{Plan, Refusal, block},
    masking::without_secrets,
};
use fleet_process::{Child, LAUNCH_HINDERED, MemoryWatch, read_from, signal_or_code};
use fleet_proto::host::Assignment;
use fleet_supervision::{Event, Exit, State};
use tokio::time::Instant;

use crate::agent::{
    Task, YOUNG_MAX, bot_files::BotFiles, queueing::processor_usage, start::Launched,
    start_key::StartKey, update::Given,
};

/// Number of SIGKILL.
const KILL: i32 = 9;
/// Exit code of a shell whose command was killed by SIGKILL.
const KILLED_BELOW: i32 = 128 + KILL;
/// Longest time from the death of a guard until the host ends the tasks of its agents. The host
/// notices the death within a second.
const GUARD_MISSED: Duration = Duration::from_secs(3);
/// Bytes at the end of a log that are searched for the reason of an exit.
const LOG_END_BYTES: u64 = 4_096;

impl Task {
    /// Takes over a process that an earlier daemon started.
    pub(super) fn adopt(&mut self) {
        match self.node.context.plan(&self.id, &self.assignment) {
            Ok(plan) => self.take_plan(Arc::new(plan)),
            Err(refusal) => {
                tracing::warn!(agent = %self.id, why = refusal.why, "the agent runs, but cannot be probed");
            }
        }
        if self.child.as_ref().is_some_and(Child::was_running) {
            self.memory_kills = self.class.limiter.memory_kills(&self.class.group_name(&self.id));
            self.find_version();
        }
        tracing::info!(agent = %self.id, pid = self.child.as_ref().map_or(0, Child::pid), "adopted");
        self.load_served(&self.assignment.clone());
        self.customers.adopt();
        self.usage_at_launch = processor_usage(&self.group);
        self.handle(Event::Adopted);
        self.adopt_memory();
        self.adopt_rest();
        self.adopt_stop();
        self.follow_route_ports(&Assignment::default());
        if !self.assignment.run {
            self.handle(Event::Unwant);
        } else if self.outdated {
            self.handle(Event::Restart);
        }
    }

    /// Finds out which version of the runtime an adopted process runs.
    fn find_version(&mut self) {
        // An outdated process runs the version of an earlier assignment.
        if self.outdated {
            return;
        }
        let process = self.child.as_ref().map_or(0, Child::pid);
        self.version = self.node.context.running_version(&self.assignment, process);
    }

    /// Takes over a launched process, or records why the launch failed.
    pub(super) fn launched(&mut self, launched: Result<Launched, Refusal>) -> Event {
        match launched {
            Ok(Launched {
                child,
                assignment,
                plan,
                limited,
                memory_kills,
                version,
                refused_edits,
                setup,
            }) => {
                self.idling.rest.calls.set_closed(false);
                self.follow_route_ports(&assignment);
                self.load_served(&assignment);
                if let Some(file) = plan.shared_file.as_ref().filter(|_| !refused_edits.is_empty())
                {
                    let notice: String = file.refusal_notice(&refused_edits, "it did not start");
                    self.edits.notice = without_secrets(&notice, &assignment);
                }
                self.bot_files = BotFiles::of(Some(assignment.clone()));
                (self.given, self.updating, self.update) = (Given::all(assignment), None, None);
                self.version = Some(version);
                (self.limited, self.memory_kills) = (Some(limited), memory_kills);
                (self.child, self.launched_at) = (Some(child), Instant::now());
                self.usage_at_launch = processor_usage(&self.group);
                self.was_probed = false;
                self.take_plan(plan);
                self.watch_memory();
                self.is_setup = setup.is_some();
                self.starts += u32::from(!self.is_repair && !self.is_setup);
                self.double_run.clear();
                self.ports_taken.clear();
                setup.map_or(Event::Launched, Event::SetupLaunched)
            }
            Err(Refusal { why, fault, ports_taken }) => {
                // The agent may have received other ports since the launch began.
                let taken = ports_taken == Some(block(&self.assignment));
                self.ports_taken = if taken { why.clone() } else { String::new() };
                self.distrust_group();
                Event::LaunchFailed { why, fault }
            }
        }
    }

    /// Cleans up after a process and explains its exit. Returns none if init did not report the
    /// exit; the event follows later then.
    pub(super) fn exited(&mut self, exit: ExitStatus) -> Option<Event> {
        let mut child = self.child.take();
        let watch: Option<Arc<MemoryWatch>> = self.idling.rest.process().watch.take();
        (self.updating, self.update) = (None, None);
        self.read_last_lines();
        self.customers.end_process();
        self.edits.end_process();
        self.tuned = super::tuning::Tuned::default();
        self.old_mounts = child.as_mut().and_then(Child::take_mounts);
        let is_told: bool = child.as_ref().is_none_or(Child::was_told_of);
        if is_told && self.life.state() == State::Stopping {
            self.stopped_child = child.take().map(Box::new);
        }
        child.iter().for_each(|child| self.class.launcher.forget(child));
        if !is_told {
            // The guard probably died as well. In that case the host ends this task within moments.
            let passed = if self.removing { Duration::ZERO } else { GUARD_MISSED };
            self.unreported_exit = Some(Box::pin(async move {
                tokio::time::sleep(passed).await;
                Exit::Untold
            }));
            return None;
        }
        let kills = self.class.limiter.memory_kills(&self.class.group_name(&self.id));
        let was_killed: bool =
            kills > self.memory_kills || watch.as_ref().is_some_and(|it| it.has_killed());
        if was_killed {
            // Files in the old `/tmp` count towards the memory limit of the next process until they
            // are released.
            self.old_mounts = None;
        }
        let exit = signal_or_code(exit);
        let stillborn = exit == Ok(KILL) && self.launched_at.elapsed() < YOUNG_MAX;
        if stillborn || exit == Err(LAUNCH_HINDERED.into()) {
            self.distrust_group();
        }
        let exit = match exit {
            // The kernel may kill only a child process. A shell reports this with its exit code.
            Ok(KILL) | Err(KILLED_BELOW) if was_killed => {
                let limited = watch.is_some_and(|watch| watch.is_limited());
                if limited { Exit::MemoryLimit } else { Exit::OutOfMemory }
            }
            Ok(signal) => Exit::Signal(signal),
            Err(code) if self.was_hindered(child.as_ref(), code) => Exit::Hindered,
            Err(code) => Exit::Code(code),
        };
        Some(match self.life.state() {
            State::SettingUp => super::setup::ended(exit, &self.log, &self.assignment),
            _ => Event::Exited(exit),
        })
    }

    /// Returns whether an event is an exit that neither the host nor the node has caused.
    pub(super) fn is_own_crash(&self, event: &Event) -> bool {
        matches!(self.life.state(), State::Starting | State::Ready | State::Unready)
            && matches!(event, Event::Exited(Exit::Code(_) | Exit::Signal(_) | Exit::MemoryLimit))
    }

    /// Returns the event for the end of the time that the supervision table waits for.
    pub(super) fn time_event(&self) -> Event {
        match self.life.state() {
            State::Starting | State::Repairing => {
                Event::StartDeadline(processor_usage(&self.group).since(self.usage_at_launch))
            }
            _ => Event::Time,
        }
    }

    /// Stores the settings for the running agent.
    fn take_plan(&mut self, plan: Arc<Plan>) {
        if plan.limits.log_bytes > 0 {
            self.log = self.log.clone().of_at_most(plan.limits.log_bytes);
        }
        self.plan = Some(plan);
    }

    /// Removes the control group, so that the next start creates it again.
    ///
    /// A new guard or a person may have killed the group without this task. The kernel then kills
    /// every process that starts in the group. Somebody may also have removed parts of the group.
    fn distrust_group(&self) {
        // Removal fails if the group is not empty. Its processes are killed later.
        let _ = self.group.remove();
    }

    /// Returns whether a temporary obstacle kept the process from starting. The end of the log
    /// tells.
    fn was_hindered(&self, child: Option<&Child>, code: i32) -> bool {
        let by_node = code == i32::from(LAUNCH_HINDERED);
        let blocked = self.plan.iter().flat_map(|plan| &plan.blocked);
        if !by_node && blocked.clone().next().is_none() {
            return false;
        }
        let began = child.and_then(|child| child.key().parse::<StartKey>().ok()?.log);
        let said = began.and_then(|began| {
            let end = std::fs::metadata(self.log.path()).ok()?.len();
            read_from(self.log.path(), began.max(end.saturating_sub(LOG_END_BYTES))).ok()
        });
        let said = said.map_or_else(Vec::new, |(said, _)| said);
        let said = String::from_utf8_lossy(&said);
        // An agent's own program may use the same exit code. The last line of the log comes from
        // the launcher if the launcher failed, but it is missing on a full disk.
        let last = said.lines().next_back().unwrap_or_default();
        let is_young = self.launched_at.elapsed() < YOUNG_MAX;
        (by_node && (last.is_empty() && is_young || last.contains("fleet-launch: ")))
            || blocked.into_iter().any(|text| said.contains(text))
    }
}

/// Waits for the exit of the process. Waits forever if there is none.
pub(super) async fn wait_for_exit(child: &mut Option<Child>) -> ExitStatus {
    match child {
        Some(child) => child.wait().await,
        None => std::future::pending().await,
    }
}
