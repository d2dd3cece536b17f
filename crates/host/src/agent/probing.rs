//! Schedules the probes of an agent and the scans of its HOME.

use std::{future::Future, pin::Pin, time::Duration};

use fleet_supervision::{Event, State};
use serde_json::Value;

use crate::{
    agent::{Task, customers::CHANNEL_POLL, probe},
    node::home_usage::{self, HomeSize},
    runtimes::{
        definition::{Probe, ProbeKind},
        launch_plan::block,
    },
};

impl Task {
    /// Cancels the running probes.
    pub(super) fn stop_probing(&mut self) {
        (self.readiness_probe, self.liveness_probe) = (None, None);
    }

    /// Starts each probe that is due and not running.
    pub(super) fn probe_next(&mut self) {
        let Some(plan) = self.plan.clone().filter(|_| self.life.probed()) else {
            self.stop_probing();
            return;
        };
        let starting = self.life.state() == State::Starting;
        let probe = &plan.probe;
        // Agents without a probe count as ready, so that one probe is enough.
        if self.readiness_probe.is_none() && (starting || probe.kind != ProbeKind::None) {
            let pace = if starting { probe.starting_interval_ms } else { probe.interval_ms };
            // A change must know soon which channels it has to keep up.
            let soon = u64::try_from(CHANNEL_POLL.as_millis()).unwrap_or(pace);
            let pace = if self.customers.is_connecting() { pace.min(soon) } else { pace };
            let first = starting && !self.was_probed;
            self.was_probed = true;
            self.readiness_probe = Some(self.probe(probe, if first { 0 } else { pace }));
        }
        if let Some(liveness) = &plan.liveness
            && !starting
            && self.liveness_probe.is_none()
        {
            self.liveness_probe = Some(self.probe(liveness, liveness.interval_ms));
        }
    }

    /// Waits for `pause_ms`, in milliseconds, and probes the agent once.
    fn probe(
        &self,
        probe: &Probe,
        pause_ms: u64,
    ) -> Pin<Box<dyn Future<Output = Result<Value, String>> + Send>> {
        let (probe, block) = (probe.clone(), block(&self.assignment));
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            probe::ask(&probe, block).await
        })
    }

    /// Starts to wait for the next scan of HOME, if the size of HOME is limited.
    pub(super) fn scan_home_next(&mut self) {
        let Some(plan) = self.plan.clone().filter(|_| self.life.probed()) else {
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
            let next = home_usage::next(disk.clone(), plan.home.clone(), most, last);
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
