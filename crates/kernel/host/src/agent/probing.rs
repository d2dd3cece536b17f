//! Schedules the probes of an agent and the scans of its HOME.

use std::{future::Future, pin::Pin, time::Duration};

use fleet_definition::{
    definition::{Probe, ProbeKind},
    idle::IdleMode,
    launch_plan::block,
    masking::quote,
};
use fleet_process::{Child, runs_program};
use fleet_supervision::{
    Event, State,
    rest::{Event as RestEvent, State as RestState},
};
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    agent::{Task, beside::Beside, customers::CHANNEL_POLL, probe},
    node::{
        home_usage::{self, HomeSize},
        rest::waited_for_processor,
    },
};

/// Result of a probe; none if the probe failed because the node was busy.
pub(super) type Probed = Option<Result<Value, String>>;

/// Pause between two readiness probes of a dozing agent that has memory in swap.
/// Each probe of a gateway reads some 60 MB back.
const DOZING_PAUSE: Duration = Duration::from_secs(300);

/// Longest pause between two cheap probes of a start for which a call waits, in milliseconds.
const AWAITED_PAUSE_MS: u64 = 25;

/// Time without a good answer after which failed probes count although the node is busy. Otherwise
/// an agent that hangs in a loop could stay ready for ever.
const EXCUSED_MAX: Duration = Duration::from_secs(600);

/// Number of pages from swap with which an agent shows that it waits for the disk.
const PAGES_READ_MIN: u64 = 200;

/// Returns how long a process has waited for a processor, and how many pages it has read back.
fn delays(pid: u32) -> Option<(Duration, u64)> {
    let counts = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of the process may contain anything. See `majflt` in `proc_pid_stat(5)`.
    let faults = counts.rsplit_once(") ")?.1.split(' ').nth(9)?.parse().ok()?;
    Some((waited_for_processor(pid)?, faults))
}

/// Pauses between the checks whether a program runs, in milliseconds. Most launches need few.
const PROGRAM_PAUSES_MS: [u64; 10] = [1, 1, 2, 4, 8, 16, 32, 64, 128, 256];

/// Waits until the process of an agent without a probe runs the agent's program.
///
/// Otherwise an agent whose program is missing would be ready until its launcher gives up.
async fn await_program(pid: u32) -> Result<(), String> {
    for pause_ms in PROGRAM_PAUSES_MS {
        // The exit of a process that is gone cancels this wait, and has the better message.
        if runs_program(pid).unwrap_or(false) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
    Err("its process has not loaded the program yet".into())
}

impl Task {
    /// Cancels the running probes.
    pub(super) fn stop_probing(&mut self) {
        (self.readiness_probe, self.liveness_probe) = (None, None);
        self.hangs_since = None;
    }

    /// Returns the event for the result of a readiness probe; none if a failure is excused.
    ///
    /// An excused failure restarts nothing, but the agent's customers wait all the same.
    pub(super) fn take_probe(&mut self, probed: Probed) -> Option<Event> {
        self.customers.note_contact(matches!(probed, Some(Ok(_))));
        self.find_hang(&probed).or_else(|| probed.map(|answer| self.probed(answer)))
    }

    /// Returns the event that restarts an agent without a liveness probe, once its readiness probes
    /// have timed out for as long as its start may take. A refusal is an answer, so it ends a hang.
    fn find_hang(&mut self, probed: &Probed) -> Option<Event> {
        let is_silent = matches!(probed, Some(Err(why)) if why.starts_with(probe::NO_ANSWER));
        let is_watched = self.plan.as_ref().is_some_and(|plan| plan.liveness.is_none());
        if !is_silent || !is_watched || self.life.state() == State::Starting {
            self.hangs_since = None;
            return None;
        }
        let waited: Duration = self.hangs_since.get_or_insert_with(Instant::now).elapsed();
        let why = || format!("it has answered no probe for {} s", waited.as_secs());
        (waited.as_millis() >= self.life.start_timeout_ms().into())
            .then(|| Event::Stuck { why: why() })
    }

    /// Starts each probe that is due and not running.
    pub(super) fn probe_next(&mut self) {
        let Some(plan) = self.plan.clone().filter(|_| self.life.probed()) else {
            self.stop_probing();
            return;
        };
        let starting = self.life.state() == State::Starting;
        let probe = &plan.probe;
        // An agent without a probe stays ready once its program runs.
        if self.readiness_probe.is_none() && (starting || probe.kind != ProbeKind::None) {
            let pace = if starting { probe.starting_interval_ms } else { probe.interval_ms };
            let is_awaited: bool = starting
                && matches!(probe.kind, ProbeKind::Tcp | ProbeKind::Http)
                && self.idling.rest.view().called_for_ms.is_some();
            let pace = if is_awaited { pace.min(AWAITED_PAUSE_MS) } else { pace };
            // A change must know soon which channels it has to keep up.
            let soon = u64::try_from(CHANNEL_POLL.as_millis()).unwrap_or(pace);
            self.has_rare_probes = self.dozes_in_swap();
            // Each attempt to sleep cancels the probe, so the pause counts from the last answer.
            let left = DOZING_PAUSE.saturating_sub(self.answered_at.elapsed());
            let rare = u64::try_from(left.as_millis()).unwrap_or(pace);
            let pace = if self.has_rare_probes { pace.max(rare) } else { pace };
            let pace = if self.customers.is_connecting() { pace.min(soon) } else { pace };
            let first = starting && !self.was_probed;
            self.was_probed = true;
            self.readiness_probe =
                Some(self.probe(probe, if first { 0 } else { pace }, self.has_rare_probes));
        }
        if let Some(liveness) = &plan.liveness
            && !starting
            && self.liveness_probe.is_none()
        {
            self.liveness_probe = Some(self.probe(liveness, liveness.interval_ms, false));
        }
    }

    /// Returns whether the agent is well, dozes, and has memory in swap.
    fn dozes_in_swap(&self) -> bool {
        let rest = &self.idling.rest;
        let charge = || rest.memory.as_ref()?.charge();
        rest.state() == RestState::Dozing
            && self.life.state() == State::Ready
            && !self.customers.may_wait()
            && charge().is_some_and(|charge| charge.swap_bytes > 0)
    }

    /// Returns the place for the command of a probe; none for a probe of another kind.
    fn beside(&self, probe: &Probe) -> Option<Box<Beside>> {
        let child = self.child.as_ref().filter(|_| probe.kind == ProbeKind::Command)?;
        Some(Box::new(Beside {
            node: self.node.clone(),
            class: self.class.clone(),
            id: self.id.clone(),
            assignment: self.assignment.clone(),
            limits: self.plan.as_ref()?.limits,
            group: self.group.clone(),
            pid: child.pid(),
        }))
    }

    /// Waits for `pause_ms`, in milliseconds, and probes the agent once.
    ///
    /// Many agents that may rest can work at the same moment. Such an agent is not at fault for a
    /// probe during which it waited for a processor or for swap. No agent is at fault for a probe
    /// during a long freeze.
    fn probe(
        &self,
        probe: &Probe,
        pause_ms: u64,
        is_rare: bool,
    ) -> Pin<Box<dyn Future<Output = Probed> + Send>> {
        let reads_channels = self.plan.as_ref().is_some_and(|it| std::ptr::eq(&it.probe, probe));
        let beside: Option<Box<Beside>> = self.beside(probe);
        let (probe, block) = (probe.clone(), block(&self.assignment));
        let may_rest = self.plan.as_ref().is_some_and(|plan| plan.idle != IdleMode::Stay);
        let is_excused = may_rest
            && self.life.state() != State::Starting
            && self.answered_at.elapsed() < EXCUSED_MAX;
        let pid = self.child.as_ref().filter(|_| is_excused).map(Child::pid);
        let unprobed: Option<u32> =
            self.child.as_ref().filter(|_| probe.kind == ProbeKind::None).map(Child::pid);
        let (rest, assignment) = (self.idling.rest.clone(), self.assignment.clone());
        let (homes, id) = (self.node.homes.clone(), self.id.clone());
        Box::pin(async move {
            let news = async {
                // This pause limits the probes that an agent can ask for.
                tokio::time::sleep(CHANNEL_POLL).await;
                rest.news.notified().await;
            };
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
                () = news, if reads_channels => {}
            }
            // A probe would only add to the work of an agent that waits for its turn.
            rest.until(|state| state != RestState::Held).await;
            if is_rare {
                rest.on(&[RestEvent::Probed]);
            }
            if let Some(pid) = unprobed
                && let Err(why) = await_program(pid).await
            {
                return Some(Err(why));
            }
            let (before, began) = (pid.and_then(delays), std::time::Instant::now());
            let answer = match &beside {
                Some(beside) => {
                    let running = Box::pin(beside.probe(&probe.command));
                    probe::in_time(&probe, running).await.map(|()| Value::Null)
                }
                None => probe::ask(&probe, block).await,
            };
            let answer = answer.map_err(|why| quote(&why, &assignment));
            let after = pid.filter(|_| answer.is_err()).and_then(delays);
            let was_delayed = before.zip(after).is_some_and(|(before, after)| {
                after.0 > before.0 + Duration::from_millis(probe.timeout_ms / 2)
                    || after.1 > before.1 + PAGES_READ_MIN
            });
            let state: RestState = rest.state();
            let was_held = state == RestState::Held || state == RestState::Working && is_excused;
            let was_frozen = || homes.serving.long_freezes.has_one_since(&id, began);
            let is_blameless = was_delayed || answer.is_err() && (was_held || was_frozen());
            (!is_blameless).then_some(answer)
        })
    }

    /// Starts to wait for the next scan of HOME, if the size of HOME is limited.
    pub(super) fn scan_home_next(&mut self) {
        let may_write =
            self.life.probed() || matches!(self.life.state(), State::SettingUp | State::Stopping);
        let Some(plan) = self.plan.clone().filter(|_| may_write) else {
            self.home_scan = None;
            if self.life.at_rest() {
                // Other programs may write to HOME while the agent is stopped. The agent is not
                // responsible for their files.
                self.home_size = None;
            }
            return;
        };
        let most = plan.limits.home_bytes;
        if most > 0 && self.home_scan.is_none() {
            let disk = &self.node.disk_growth;
            let last = *self.home_size.get_or_insert_with(|| HomeSize::unknown(disk));
            let fleet = self.id.fleet.clone();
            let next = home_usage::next(disk.clone(), fleet, plan.home.clone(), most, last);
            self.home_scan = Some(Box::pin(next));
        }
    }

    /// Stores the size of HOME. Returns an event if HOME is too large.
    pub(super) fn home_scanned(&mut self, size: HomeSize) -> Option<Event> {
        self.home_size = Some(size).filter(|size| size.bytes.is_some());
        let Some(bytes) = size.bytes else {
            let why = "its HOME has files too deep in directories to be counted".into();
            return Some(Event::OverLimit { why });
        };
        let most = self.plan.as_ref()?.limits.home_bytes;
        let mib = |bytes: u64| bytes >> 20;
        if let Some(growth) = size.overgrown() {
            // After a restart, HOME may grow by the same amount again.
            self.home_size = None;
            let grew = format!("its HOME grew by {} MiB while little was left", mib(growth));
            return Some(Event::OverLimit { why: format!("{grew} on the disk that HOMEs are on") });
        }
        let why = || format!("its HOME holds {} MiB and may hold {}", mib(bytes), mib(most));
        (most > 0 && bytes > most).then(|| Event::OverLimit { why: why() })
    }
}
