//! Connects to the guards, and opens the agent host with them.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail};
use fleet_definition::Runtimes;
use fleet_host::{
    ClassContext, Host, HostOptions, disk::DiskProbe, guard::Guard, memory::MemorySettings,
};
use fleet_process::Launcher;
use fleet_proto::convert::api::HOMES;
use fleet_types::AgentClass;

use super::{Daemon, boot_id, groups::AgentGroups};

/// Longest time to wait for a guard to answer.
const GUARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts to connect to a guard.
const GUARD_POLL: Duration = Duration::from_millis(50);

impl Daemon {
    /// Connects to the guard of a class, which may still be starting.
    pub(super) async fn guard(&self, class: AgentClass, leases_egress: bool) -> Result<Guard> {
        let socket = self.config.guard_dir.join(class.as_str()).join("socket");
        let end = Instant::now() + GUARD_TIMEOUT;
        loop {
            match Guard::connect(class, &socket, leases_egress) {
                Ok(guard) => return Ok(guard),
                Err(_) if Instant::now() < end => tokio::time::sleep(GUARD_POLL).await,
                Err(error) => {
                    let socket = socket.display();
                    bail!(
                        "no guard answers at {socket} ({error}): start fleet-guard@{class} first"
                    );
                }
            }
        }
    }

    /// Opens the control group, the limiter and the launcher for the agents of a guard's class.
    fn class_context(groups: &AgentGroups, guard: &Guard) -> Result<ClassContext> {
        let (group, limiter) = groups.open(guard.class())?;
        Ok(ClassContext {
            group,
            limiter,
            launcher: Launcher::new(guard.init_socket())
                .context("the launcher is missing; it is installed beside fleet-cluster")?,
            guard: guard.clone(),
        })
    }

    /// Returns the settings for the memory and the swap of agents.
    pub(super) fn memory_settings(&self) -> MemorySettings {
        MemorySettings {
            bytes: self.config.memory_bytes,
            swap: self.config.swap,
            swap_bytes_per_day: self.config.swap_bytes_per_day,
        }
    }

    /// Opens the agent host, with a guard for each class.
    pub(super) async fn host(
        &self,
        runtimes: Runtimes,
        groups: &AgentGroups,
        guards: &[Guard],
    ) -> Result<Host> {
        let classes = guards.iter().map(|guard| Self::class_context(groups, guard));
        let classes: Vec<ClassContext> = classes.collect::<Result<_>>()?;
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let starts_at_once =
            if self.config.starts_at_once == 0 { cores } else { self.config.starts_at_once };
        // Probe the disk twice as often as a probe must have succeeded.
        let period = Duration::from_millis(self.timing.lease_ms / 4);
        let options = HostOptions {
            cluster: self.me.cluster.clone(),
            node: self.me.node,
            node_name: self.me.name.clone(),
            data_dir: self.config.data_dir.clone(),
            disk: DiskProbe::start(&self.config.data_dir, Path::new(HOMES), period)?,
            runtimes,
            writable: self.config.writable_paths.clone(),
            device_groups: self.config.device_groups.clone(),
            starts_at_once,
            log_bytes_max: self.config.log_bytes_max,
            memory: self.memory_settings(),
            idle_after: Duration::from_millis(self.config.timers.idle_after_ms),
            copy_pause: Duration::from_millis(self.config.timers.home_copy_pause_ms),
            check_pause: Duration::from_millis(self.config.timers.home_check_pause_ms),
            boot_id: boot_id(),
            classes: classes
                .try_into()
                .map_err(|_| anyhow!("there must be one guard for each class of agents"))?,
            members: self.me.members.clone(),
            identity: self.identity.clone(),
            entry_port: self.entry_port()?,
            agent_ports: self.config.port_range()?,
            certificates_ended: self.data.have_certificates_ended(),
        };
        Host::open(options).await.context("the agent host cannot start")
    }
}
