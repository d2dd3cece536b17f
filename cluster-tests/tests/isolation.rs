//! Agents cannot reach each other, the node's secrets or the rest of the machine.
//!
//! Each test also covers a command beside an agent, which must have exactly the agent's rights.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use cluster_tests::{CALM, Cluster, until};
use nix::unistd::dup;

use crate::exec::{await_process, kill, spawn_exec};

const BLOCKED: &str = "10.87.0.254";
const ESCAPE: &str = include_str!("../agents/escape.py");

/// Lines of `/proc/PID/status` that describe rights or inherited settings.
const STATUS: [&str; 18] = [
    "Umask",
    "Uid",
    "Gid",
    "Groups",
    "SigBlk",
    "SigIgn",
    "CapInh",
    "CapPrm",
    "CapEff",
    "CapBnd",
    "CapAmb",
    "NoNewPrivs",
    "Seccomp",
    "Seccomp_filters",
    "Speculation_Store_Bypass",
    "THP_enabled",
    "Cpus_allowed",
    "Mems_allowed",
];

/// Returns a cluster with the careless agent `f/b`, and the command that tries to escape.
fn escape_room() -> (Cluster, Vec<String>) {
    let hosts = Cluster::hosts(1);
    // The address of the hosts' switch stands for a cloud's metadata service.
    hosts.configure(1, &format!("blocked_addresses = [\"{BLOCKED}\"]"));
    // The script runs for many seconds, and a short lease may end meanwhile on a busy machine.
    let mut cluster = hosts.form(1, CALM);
    let guard = cluster.guard_pids(1)[0].to_string();
    let rules = Command::new("nsenter").args(["-t", &guard, "--net", "ip", "rule"]).output();
    let rules = String::from_utf8(rules.unwrap().stdout).unwrap();
    for address in ["169.254.169.254", "100.100.100.200", BLOCKED] {
        assert!(rules.contains(&format!("to {address} ")), "{address} is not blocked: {rules}");
    }
    cluster.ok(&["fleet", "create", "f"]);
    // This agent gives everybody access to its files and its socket.
    let careless = "echo secret > ~/secret; chmod -R a+rwX ~; touch /tmp/neighbour; \
                    exec python3 -c \"import socket, time; s = socket.socket(socket.AF_UNIX); \
                    s.bind('\\0neighbour'); s.listen(); time.sleep(1e6)\"";
    cluster.ok(&["agent", "create", "f/b", "--runtime", "exec", "--", "/bin/sh", "-c", careless]);
    let home = "/var/lib/fleets/f/b";
    let guard = cluster.guard_dir(1).join("strict/socket").display().to_string();
    let keys = "/var/lib/fleet-cluster";
    let script = cluster.shared().join("escape.py");
    fs::write(&script, ESCAPE).unwrap();
    let script = script.display().to_string();
    let attempt = ["/usr/bin/env", "python3", &script, &guard, home, keys, "/var/tmp", BLOCKED];
    let attempt = attempt.map(String::from).to_vec();
    (cluster, attempt)
}

fn assert_all_refused(log: &str) {
    assert!(!log.contains("ALLOWED"), "{log}");
    assert!(log.contains("done ['own']"), "{log}");
    let attempts = log.lines().filter(|line| line.contains(": refused (")).count();
    let stated = format!("in {attempts} ways");
    let security = cluster_tests::read_checkout("SECURITY.md");
    assert!(security.contains(&stated), "SECURITY.md does not say {stated:?}: {log}");
}

#[test]
fn every_attempt_to_escape_is_refused() {
    let (cluster, attempt) = escape_room();
    let attempt: Vec<&str> = attempt.iter().map(String::as_str).collect();
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--ports", "4", "--no-wait", "--"];
    let once = ["/bin/sh", "-c", "\"$@\"; exec sleep infinity", "-"];
    cluster.ok(&[&create[..], &once, &attempt].concat());
    assert_all_refused(&until(20, "the last attempt", || {
        let log = cluster.ok(&["agent", "logs", "f/a", "--lines", "1000"]);
        (log.contains("done") || log.contains("Error")).then_some(log)
    }));
}

#[test]
fn every_attempt_of_a_command_to_escape_is_refused() {
    let (cluster, attempt) = escape_room();
    let attempt: Vec<&str> = attempt.iter().map(String::as_str).collect();
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--ports", "4", "--"];
    cluster.ok(&[&create[..], &["/bin/sleep", "infinity"]].concat());
    assert_all_refused(&cluster.ok(&[&["agent", "exec", "f/a", "--"], &attempt[..]].concat()));
}

/// Returns the lines of a `mountinfo` file without the namespaces and disks of other tests.
///
/// The kernel removes those mounts from every process when their test ends.
fn lasting_mounts(mountinfo: &str) -> String {
    let is_lasting = |line: &&str| {
        let place = line.split(' ').nth(4).unwrap();
        !["/run/netns/", "/var/tmp/fleet-test", "/tmp/.tmp"].iter().any(|it| place.starts_with(it))
    };
    mountinfo.lines().filter(is_lasting).collect::<Vec<_>>().join("\n")
}

/// Returns the rights and inherited settings of the process with this directory in `/proc`.
fn rights(process: &Path) -> BTreeMap<String, String> {
    let read = |name: &str| fs::read_to_string(process.join(name)).unwrap();
    let link = |name: &str| fs::read_link(process.join(name)).unwrap().display().to_string();
    let list = |name: &str| {
        let entries = fs::read_dir(process.join(name)).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    let mut rights = BTreeMap::new();
    let mut note = |name: &str, value: String| rights.insert(name.to_owned(), value);
    let status = read("status");
    for name in STATUS {
        let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        note(name, value.expect(name).trim().to_owned());
    }
    for name in ["limits", "cgroup", "oom_score_adj", "environ", "personality"] {
        note(name, read(name));
    }
    note("mountinfo", lasting_mounts(&read("mountinfo")));
    let namespaces = list("ns").into_iter().map(|name| format!("ns/{name}"));
    for name in namespaces.chain(["cwd".into(), "root".into()]) {
        note(&name, link(&name));
    }
    note("fd", list("fd").join(" "));
    // `proc_pid_stat(5)` numbers the fields from 1. The name of the program has no space here.
    let stat = read("stat");
    let field = |number: usize| stat.split(' ').nth(number - 1).unwrap().to_owned();
    for (name, number) in [("terminal", 7), ("nice", 19), ("rt_priority", 40), ("policy", 41)] {
        note(name, field(number));
    }
    note("leads its session", (field(6) == field(1)).to_string());
    rights
}

#[test]
fn a_command_has_exactly_the_rights_of_its_agent() {
    // The guards and the daemon inherit this descriptor, as they may from a script.
    let _inheritable = dup(std::io::stderr()).unwrap();
    let mut cluster = Cluster::formed(1, CALM);
    // Give the daemon other settings than the guards have, as its service does.
    let daemon = cluster.daemon_pid(1).to_string();
    fs::write(format!("/proc/{daemon}/oom_score_adj"), "7").unwrap();
    let limited = Command::new("prlimit").args(["--pid", &daemon, "--msgqueue=7"]).status();
    assert!(limited.unwrap().success());
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/other");
    let terminal = spawn_exec(&cluster, &["-t", "f/other", "--", "sleep", "9001"]);
    let on_terminal = await_process(&cluster.agent_group(1, "f.other"), "sleep 9001");
    assert_ne!(rights(&on_terminal)["terminal"], "0");
    let limits = "--memory 200M --cpus 0.5 --processes 500 --open-files 99 --home-size 50M";
    for (name, limits) in [("free", ""), ("limited", limits)] {
        let id = format!("f/{name}");
        let create = format!("agent create {id} --runtime exec {limits} -- /bin/sleep 9002");
        cluster.ok(&create.split_whitespace().collect::<Vec<_>>());
        let caller = spawn_exec(&cluster, &[&id, "--", "/bin/sleep", "9003"]);
        let group = cluster.agent_group(1, &format!("f.{name}"));
        let [agent, command] = ["/bin/sleep 9002", "/bin/sleep 9003"].map(|command_line| {
            let process = await_process(&group, command_line);
            // A program opens libraries and locales for a moment when it starts.
            let is_asleep = || fs::read_to_string(process.join("wchan")).unwrap().contains("sleep");
            until(20, "a sleeping process", || is_asleep().then_some(()));
            rights(&process)
        });
        for (property, value) in &agent {
            // The kernel kills a command before its agent.
            let value = if property == "oom_score_adj" { "1000\n" } else { value };
            assert_eq!(&command[property], value, "{property} of {id}");
        }
        let expected =
            [("fd", "0 1 2"), ("terminal", "0"), ("leads its session", "true"), ("Groups", "")];
        for (property, value) in expected {
            assert_eq!(agent[property], value, "{property} of {id}");
        }
        // The C library reserves the two signals after the first 31 for itself.
        let ignored = u64::from_str_radix(&agent["SigIgn"], 16).unwrap() & !(0b11 << 31);
        assert_eq!((ignored, agent["SigBlk"].trim_matches('0')), (0, ""));
        kill(caller);
    }
    kill(terminal);
}

#[test]
fn a_mount_with_a_dead_server_does_not_block_agents() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let guard = cluster.guard_pids(1)[0];
    let there = |script: &str| {
        let within = ["-t", &guard.to_string(), "--mount", "sh", "-c", script];
        Command::new("nsenter").args(within).status().unwrap().success()
    };
    // sshfs and lxcfs leave such a mount behind when they die.
    let dead = "exec 7<>/dev/fuse && mount -i -t fuse -o \
                fd=7,rootmode=40000,user_id=0,group_id=0 dead /mnt";
    assert!(there(dead), "this kernel has no FUSE to test with");
    assert!(!there("ls /mnt"));
    cluster.create_sleeper("f/a");
    let caller = spawn_exec(&cluster, &["f/a", "--", "sleep", "9004"]);
    await_process(&cluster.agent_group(1, "f.a"), "sleep 9004");
    assert!(there("umount /mnt"), "an agent or a command keeps the mount busy");
    kill(caller);
}

#[test]
fn agents_do_not_keep_an_unmounted_disk_busy() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let guard = cluster.guard_pids(1)[0];
    let there = |command: &str| {
        let within = ["-t", &guard.to_string(), "--mount", "sh", "-c", command];
        assert!(Command::new("nsenter").args(within).status().unwrap().success(), "{command}");
    };
    // Make all mounts shared, as systemd does.
    there("mount --make-rshared / && mount -t tmpfs disk /mnt");
    cluster.create_sleeper("f/a");
    let caller = spawn_exec(&cluster, &["f/a", "--", "sleep", "9005"]);
    let group = cluster.agent_group(1, "f.a");
    let processes = ["/bin/sleep infinity", "sleep 9005"].map(|line| await_process(&group, line));
    let has_disk =
        |process: &Path| fs::read_to_string(process.join("mounts")).unwrap().contains("disk /mnt ");
    assert!(processes.iter().all(|process| has_disk(process)));
    there("umount /mnt");
    assert!(!processes.iter().any(|process| has_disk(process)));
    kill(caller);
}
