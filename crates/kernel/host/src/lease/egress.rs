//! Restricts the network traffic of agents: killed agents send nothing, and no agent reaches the
//! metadata service of a cloud.

use std::{fs, io, net::IpAddr, path::Path, process::Command, sync::OnceLock, time::Duration};

use fleet_client::addresses::{blocked_addresses, set_blocked};
use fleet_mutants::{Mutant, planted};
use fleet_process::{EgressLease, Group, agent_uids};
use fleet_types::limits::AGENT_UIDS;

/// Number of times that Linux resends data of a connection that no process owns any more; 0 means
/// 8. <https://docs.kernel.org/networking/ip-sysctl.html>
const ORPHAN_RETRIES: &str = "/proc/sys/net/ipv4/tcp_orphan_retries";
/// This file exists if the kernel supports IPv6.
const IPV6: &str = "/proc/net/if_inet6";
/// Protocol number of TCP, because a small system may lack the file with protocol names.
const TCP: &str = "6";
/// Blocked ports: all of TCP except 53 (DNS). Port 65535 is missing because the kernel accepts no
/// range that ends there.
const BLOCKED_PORTS: [&str; 2] = ["1-52", "54-65534"];
/// Priority and owner of the routing rules. `systemd-networkd` may delete rules without a protocol.
/// <https://github.com/systemd/systemd/issues/19106>
const RULE_OWNER: [&str; 4] = ["priority", "1000", "protocol", "kernel"];
/// Pause between checks that the rules still exist, because a program that reconfigures the network
/// may delete them.
const CHECK_PAUSE: Duration = Duration::from_secs(60);

/// Prepares this network namespace for agents. Returns what could not be set up, in words.
///
/// The kernel delivers data that a process wrote even after the process has died. On a node that
/// was cut off, this data would arrive when the network heals, after another node has started the
/// agent. Two mechanisms prevent this for agents that were killed at the end of a lease, and each
/// of them is enough. `leased` says whether the first one works, which covers strict agents only.
/// The second one is only checked here, and waits for [`silence_orphans`].
/// Agents cannot reach the `blocked` addresses either.
pub fn restrict(leased: &Result<(), String>, blocked: &[IpAddr]) -> Vec<String> {
    set_blocked(blocked);
    let loud = fs::File::options().write(true).open(ORPHAN_RETRIES).err().map(|why| {
        let orphans: String = format!("{ORPHAN_RETRIES}: {why}");
        let (whose, why) = match leased {
            Ok(()) => ("killed sticky agents'", orphans),
            Err(lease) => ("killed agents'", format!("{lease}; {orphans}")),
        };
        format!("{whose} connections may send for some time: {why}")
    });
    loud.into_iter().chain(refuse_metadata()).collect()
}

/// Adds the rules of [`restrict`] again whenever they are missing. Never returns.
pub async fn keep_refusing() {
    let mut known = None;
    loop {
        tokio::time::sleep(CHECK_PAUSE).await;
        let failed = tokio::task::spawn_blocking(refuse_metadata).await.unwrap_or_default();
        if let Some(why) = failed.as_ref().filter(|_| failed != known) {
            tracing::error!("{why}");
        }
        known = failed;
    }
}

/// Blocks the metadata service for an agent that is about to start. The rules for [`AGENT_UIDS`]
/// exist since the start of the daemon. Rules for other uids are added with the first agent that
/// has such a uid.
pub(crate) fn keep_from_metadata(uid: u32) {
    static BLOCKED_PORTS: OnceLock<()> = OnceLock::new();
    if !AGENT_UIDS.contains(&uid) {
        BLOCKED_PORTS.get_or_init(|| {
            if let Some(why) = refuse_metadata() {
                tracing::error!("{why}");
            }
        });
    }
}

/// Checks whether the kernel can block the traffic of control groups in `agents` after a lease.
/// Returns the reason if it cannot.
pub fn can_be_leased(agents: &Group) -> Result<(), String> {
    if [Mutant::KilledIsNotSilent, Mutant::NoEgressLease].into_iter().any(planted) {
        return Err("no lease on what agents send".into());
    }
    let tried = || {
        let group = agents.child("tried").map_err(io::Error::other)?;
        let covered = EgressLease::new(0).and_then(|lease| lease.cover(&group));
        group.remove().map_err(io::Error::other)?;
        covered
    };
    tried().map_err(|why| format!("no lease on what agents send: bpf: {why}"))
}

/// Makes the kernel close connections without an owner at the next resend. Data that is still
/// queued when a lease ends has been resent before. This also frees the ports of the connections
/// soon. The setting holds for all programs of the machine, so only an agent that needs it sets it.
pub(super) fn silence_orphans() {
    if planted(Mutant::KilledIsNotSilent) {
        return;
    }
    // `restrict` has reported a node that cannot write the setting.
    let _ = fs::write(ORPHAN_RETRIES, "1");
}

/// Blocks the metadata service for the uids of agents with routing rules. Returns the reason if
/// that fails.
fn refuse_metadata() -> Option<String> {
    agent_uids().find_map(|uids| refuse_metadata_to(&format!("{}-{}", uids.start(), uids.end())))
}

fn refuse_metadata_to(uids: &str) -> Option<String> {
    let addresses = blocked_addresses();
    let all = addresses.flat_map(|address| BLOCKED_PORTS.map(|ports| (address, ports)));
    for (address, ports) in all {
        let family = if address.is_ipv4() { "-4" } else { "-6" };
        let address: &str = &address.to_string();
        if family == "-6" && !Path::new(IPV6).exists() {
            continue;
        }
        let which = ["uidrange", uids, "to", address, "ipproto", TCP, "dport", ports];
        let rule = [&[family, "rule", "add"][..], &which, &RULE_OWNER, &["prohibit"]].concat();
        let why = match Command::new("ip").args(rule).output() {
            Ok(done) if done.status.success() => continue,
            Ok(done) => String::from_utf8_lossy(&done.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        // The rule exists already.
        if !why.contains("File exists") {
            return Some(format!("agents can reach the machine's metadata: ip rule: {why}"));
        }
    }
    None
}
