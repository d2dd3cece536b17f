//! Lets a newer version of a runtime check an agent's state before the agent starts with it.

use std::{sync::Arc, time::Duration};

use fleet_definition::launch_plan::{Preflight, Refusal};
use fleet_home::VERSION_FILE;
use fleet_process::{Group, LaunchSpec, LogFile};
use fleet_proto::host::Assignment;
use fleet_runtime::clock::boot_ms;
use fleet_supervision::{Fault, starts::Timeout};

use crate::{
    agent::{
        context::ClassContext, queueing::processor_usage, start::kill_until_empty,
        start_key::StartKey,
    },
    homes::table::NodeHomes,
    node::log_watch::last_words,
};

/// Waits until the processes of `group` have had their time, without their wait for a processor.
async fn time_out(group: &Group, timeout: Duration) -> Timeout {
    let timeout_ms = timeout.as_millis().try_into().unwrap_or(u64::MAX);
    let began_ms = boot_ms();
    let before = processor_usage(group);
    loop {
        let usage = processor_usage(group).since(before);
        match Timeout::check(timeout_ms, boot_ms() - began_ms, usage) {
            Timeout::Extended(more_ms) => tokio::time::sleep(Duration::from_millis(more_ms)).await,
            end => return end,
        }
    }
}

/// Runs the check with the limits and the confinement of the agent, and leaves an empty control
/// group.
///
/// # Errors
/// If the check fails. The agent then needs its previous version, so the host does not try again.
pub(super) async fn run(
    class: &Arc<ClassContext>,
    homes: &NodeHomes,
    (key, assignment): (&StartKey, &Assignment),
    launch: &LaunchSpec,
    preflight: Preflight,
    log: &LogFile,
    group: &Group,
) -> Result<(), Refusal> {
    let refused = |why: String, fault| Refusal::new(fault, why);
    let Preflight { command, timeout, version } = preflight;
    let mut launch = LaunchSpec { command, ..launch.clone() };
    // The new version has not used the HOME yet.
    launch.files.retain(|file| file.path.as_os_str() != VERSION_FILE);
    let key = StartKey { start: 0, salt: rand::random(), ..key.clone() };
    let child = class.launcher.launch(&key.to_string(), &launch, log, group).await;
    let mut child =
        child.map_err(|e| refused(format!("its check did not start: {e}"), Fault::Node))?;
    let ended = tokio::select! {
        exit = child.wait() => Ok(exit),
        end = time_out(group, timeout) => Err(end),
    };
    kill_until_empty(group).await;
    class.launcher.forget(&child);
    match ended {
        Ok(exit) if exit.success() => homes.of(&key.agent).note_checked().map_err(|error| {
            refused(format!("noting that its HOME is checked: {error}"), Fault::Node)
        }),
        // The guard has ended, and with it the lease.
        Ok(_) if !child.was_told_of() => Err(refused("its check was killed".into(), Fault::Node)),
        Ok(_) => {
            let why = format!(
                "version {version} refuses the state of the agent: {}",
                last_words(log, assignment)
            );
            Err(refused(why, Fault::Lasting))
        }
        Err(Timeout::Starved) => {
            Err(refused("its check mostly waited for a processor".into(), Fault::Node))
        }
        Err(_) => {
            let seconds = Duration::as_secs(&timeout);
            let why = format!("version {version} did not check its state within {seconds} s");
            Err(refused(why, Fault::Lasting))
        }
    }
}
