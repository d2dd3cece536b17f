//! Tells how to fix the things that a node lacks, so that `status` need not send its reader to the
//! documentation.

/// Pairs of a text that occurs in a node's report, and the remedy.
const REMEDIES: [(&str, &str); 14] = [
    ("Landlock is off", "run a kernel with `landlock` among its security modules (`lsm=` at boot)"),
    ("but has no rules for", "Linux 6.12 or newer has all rules"),
    ("seccomp", "no agent can start there: run a kernel with CONFIG_SECCOMP_FILTER"),
    (
        "no control group limits",
        "boot with that controller enabled: until then, the limit is not enforced",
    ),
    (
        "connections may send for some time",
        "run a kernel with CONFIG_CGROUP_BPF, or let the daemon write net.ipv4.tcp_orphan_retries",
    ),
    ("fleets are not separated", "run Linux 6.1 or newer with CONFIG_CGROUP_BPF"),
    ("given agents' ports", "let the daemon write net.ipv4.ip_local_reserved_ports"),
    (
        "the machine's metadata",
        "install iproute2, and run a kernel with CONFIG_IP_MULTIPLE_TABLES: until then agents can ask \
         the cloud for the machine's credentials",
    ),
    (
        "disk of HOMEs",
        "remove files that nobody needs with `fleet-cluster agent home files` and `agent home remove`, \
         or those of a deleted agent with `agent delete --purge`",
    ),
    ("memory is not locked", "give the guard CAP_IPC_LOCK"),
    ("not spared when memory runs out", "give the guard CAP_SYS_RESOURCE"),
    ("no real-time priority", "give the guard CAP_SYS_NICE"),
    ("no namespace of agents", "run a kernel with CONFIG_PID_NS, and give the guard CAP_SYS_ADMIN"),
    (
        "does not see a pause",
        "boot with clocksource=tsc if the processor's counter is stable, or create agents with --class pinned",
    ),
];

/// Returns what to do about `lack`, which is the node's own description.
///
/// The description may name several things, and may come from a newer release than this one.
pub fn remedy(lack: &str) -> String {
    let known = REMEDIES.iter().filter(|(part, _)| lack.contains(part));
    let known: Vec<&str> = known.map(|(_, remedy)| *remedy).collect();
    match known.is_empty() {
        true => "give the node what the message names; its daemon's log may say more".into(),
        false => known.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lack_has_its_remedy() {
        let table = [
            ("Landlock is on, but has no rules for signals", "6.12 or newer"),
            (fleet_proto::node_report::LOW_DISK, "remove files that nobody needs"),
            (
                "guard: memory is not locked: EPERM, not spared when memory runs out: EPERM",
                "RESOURCE",
            ),
            (
                "guard: memory is not locked: EPERM, not spared when memory runs out: EPERM",
                "IPC_LOCK",
            ),
            ("guard: the clock kvm-clock does not see a pause of the machine", "clocksource=tsc"),
            ("something new", "its daemon's log"),
        ];
        for (lack, expected) in table {
            assert!(remedy(lack).contains(expected), "{lack}: {}", remedy(lack));
        }
    }
}
