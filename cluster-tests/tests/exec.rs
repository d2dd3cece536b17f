//! A command beside an agent has usable streams, and leaves no process behind.
//!
//! `isolation.rs` compares the rights of a command with the rights of its agent.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use cluster_tests::{CALM, Cluster, Said, binary, host_of, until};
use fleet_process::Group;

/// Script that leaves three processes behind: in the background, in a session of its own, and
/// after a second fork. The last two ignore the signals that end processes politely.
const SCATTER: &str = "sleep 7001 & trap '' HUP TERM INT; setsid sleep 7002 & \
                       (setsid sh -c 'sleep 7003 &' &)";
/// Command lines of the processes that [`SCATTER`] leaves.
const SCATTERED: [&str; 3] = ["sleep 7001", "sleep 7002", "sleep 7003"];
/// Command lines of the processes of the agent in [`with_agent`].
const OF_AGENT: [&str; 2] = ["sleep 6001", "sleep 6002"];

/// Creates the agent `f/a`, which has a background process of its own. Returns the number of the
/// agent's host.
fn with_agent(cluster: &Cluster) -> u32 {
    cluster.ok(&["fleet", "create", "f"]);
    let script = "(setsid sleep 6001 &); exec sleep 6002";
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", script]);
    let host = host_of(&cluster.agent("f/a"));
    await_only_agent(&cluster.agent_group(host, "f.a"));
    host
}

/// Returns the command line and the directory in `/proc` of each process in a control group.
fn processes(group: &Path) -> Vec<(String, PathBuf)> {
    // The host removes the group of an agent that has ended.
    let pids = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let describe = |pid| {
        let directory = Path::new("/proc").join(pid);
        let words = fs::read_to_string(directory.join("cmdline")).ok()?;
        Some((words.trim_end_matches('\0').replace('\0', " "), directory))
    };
    pids.lines().filter_map(describe).collect()
}

/// Waits for the process with this command line, and returns its directory in `/proc`.
pub(crate) fn await_process(group: &Path, command_line: &str) -> PathBuf {
    until(30, &format!("the start of {command_line:?}"), || {
        let found = processes(group).into_iter().find(|(line, _)| line == command_line);
        found.map(|(_, directory)| directory)
    })
}

fn command_lines(group: &Path) -> Vec<String> {
    let mut lines: Vec<String> = processes(group).into_iter().map(|(line, _)| line).collect();
    lines.sort();
    lines
}

fn await_only_agent(group: &Path) {
    until(20, "a group with only the agent's processes", || {
        (command_lines(group) == OF_AGENT).then_some(())
    });
}

/// Returns the shell words that run the command line as the operator.
fn operator(cluster: &Cluster) -> String {
    format!("{} --context {}", binary().display(), cluster.context().display())
}

/// Starts `fleet-cluster agent exec` with these arguments, without input.
pub(crate) fn spawn_exec(cluster: &Cluster, arguments: &[&str]) -> Child {
    let context = cluster.context();
    let exec = ["--context", context.to_str().unwrap(), "agent", "exec"];
    cluster.spawn_at_switch(binary().to_str().unwrap(), &[&exec, arguments].concat())
}

/// Kills a process that the test started, and waits for its end.
pub(crate) fn kill(mut process: Child) {
    process.kill().unwrap();
    process.wait().unwrap();
}

/// Starts a command that runs [`SCATTER`] and then waits. Returns the caller.
fn scatter(cluster: &Cluster, group: &Path, options: &[&str]) -> Child {
    let script = format!("{SCATTER}; exec sleep 7004");
    let caller = spawn_exec(cluster, &[options, &["f/a", "--", "sh", "-c", &script]].concat());
    for command_line in SCATTERED {
        await_process(group, command_line);
    }
    caller
}

fn exec(cluster: &Cluster, options: &[&str], script: &str, input: &str) -> Said {
    let command = ["f/a", "--", "sh", "-c", script];
    cluster.cli_with(&[&["agent", "exec"], options, &command].concat(), input)
}

#[test]
fn descendants_end_with_their_command() {
    let cluster = Cluster::formed(1, CALM);
    let group = cluster.agent_group(with_agent(&cluster), "f.a");
    let other = spawn_exec(&cluster, &["f/a", "--", "sleep", "8001"]);
    await_process(&group, "sleep 8001");
    let script = format!("{SCATTER}; until [ -e go ]; do sleep 0.05; done; exit 3");
    let mut caller = spawn_exec(&cluster, &["f/a", "--", "sh", "-c", &script]);
    let scattered = SCATTERED.map(|command_line| await_process(&group, command_line));
    cluster.ok(&["agent", "exec", "f/a", "--", "touch", "go"]);
    assert_eq!(caller.wait().unwrap().code(), Some(3));
    assert!(scattered.iter().all(|process| !process.exists()), "{:?}", command_lines(&group));
    assert!(command_lines(&group).contains(&"sleep 8001".into()), "another command has ended");
    kill(other);
    await_only_agent(&group);

    // This descendant has another pid and another session every moment.
    let hop = "python3 -c 'import os\nif os.fork(): os._exit(0)\n\
               while not os.fork(): os.setsid()\nos._exit(0)'";
    assert_eq!(exec(&cluster, &[], hop, "").code, 0);
    assert_eq!(command_lines(&group), OF_AGENT);

    let said = exec(&cluster, &[], "kill -9 $PPID", "");
    assert!(said.code == 1 && said.err.contains("not permitted"), "the reaper died: {said:?}");
}

#[test]
fn a_fork_bomb_ends_with_its_command() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--processes", "60"];
    cluster.ok(&[&create[..], &["--", "/bin/sleep", "infinity"]].concat());
    // Each process has a session of its own. The command ends when the limit refuses its fork.
    let bomb = "import os, time\ncommand = os.getpid()\nwhile True:\n  \
                try: os.fork() or os.setsid()\n  except BlockingIOError:\n    \
                if os.getpid() == command: break\n    time.sleep(0.001)";
    let mut caller = spawn_exec(&cluster, &["f/a", "--", "python3", "-c", bomb]);
    assert!(until(30, "the end of the bomb", || caller.try_wait().unwrap()).success());
    assert_eq!(command_lines(&cluster.agent_group(1, "f.a")), ["/bin/sleep infinity"]);
}

#[test]
fn descendants_end_when_the_caller_leaves() {
    let cluster = Cluster::formed(2, CALM);
    let host = with_agent(&cluster);
    let group = cluster.agent_group(host, "f.a");
    for entry in [host, 3 - host] {
        cluster.point_at(&[entry]);
        for options in [&[][..], &["-t"]] {
            kill(scatter(&cluster, &group, options));
            await_only_agent(&group);
        }
        // The command reads nothing, so the input fills the windows of all connections.
        let flood = format!("exec {} agent exec f/a -- sleep 7005 </dev/zero", operator(&cluster));
        let caller = cluster.spawn_at_switch("sh", &["-c", &flood]);
        await_process(&group, "sleep 7005");
        await_blocked_input(&caller);
        kill(caller);
        await_only_agent(&group);
    }
}

/// Waits until the caller has read nothing for the time of 20 polls, which is about a second.
fn await_blocked_input(caller: &Child) {
    let mut history = Vec::new();
    until(30, "input that stands still", || {
        let tasks = fs::read_dir(format!("/proc/{}/task", caller.id())).unwrap();
        let mut tasks = tasks.flatten().map(|task| task.path());
        let is_reader =
            |task: &PathBuf| fs::read_to_string(task.join("comm")).is_ok_and(|it| it == "stdin\n");
        let counters = fs::read_to_string(tasks.find(is_reader)?.join("io")).unwrap();
        history.push(counters);
        let unchanged = history.iter().rev().take_while(|it| Some(*it) == history.last());
        (unchanged.count() >= 20).then_some(())
    });
}

#[test]
fn descendants_end_when_the_daemon_dies() {
    // The lease of this profile outlasts the daemon's absence.
    let mut cluster = Cluster::formed(1, CALM);
    let group = cluster.agent_group(with_agent(&cluster), "f.a");
    let daemon = cluster.daemon_pid(1).to_string();
    let said = std::thread::scope(|scope| {
        let caller = scope.spawn(|| exec(&cluster, &[], &format!("{SCATTER}; sleep 7004"), ""));
        for command_line in SCATTERED {
            await_process(&group, command_line);
        }
        assert!(Command::new("kill").args(["-KILL", &daemon]).status().unwrap().success());
        caller.join().unwrap()
    });
    await_only_agent(&group);
    assert!(said.code == 3 && said.err.contains("the connection to agent f/a broke"), "{said:?}");
}

#[test]
fn a_caller_at_another_node_learns_which_node_was_lost() {
    let mut cluster = Cluster::formed(3, "default");
    let host = with_agent(&cluster);
    let group = cluster.agent_group(host, "f.a");
    let daemon = cluster.daemon_pid(host).to_string();
    cluster.point_at(&[host % 3 + 1]);
    let said = std::thread::scope(|scope| {
        let caller = scope.spawn(|| exec(&cluster, &[], "sleep 7004", ""));
        await_process(&group, "sleep 7004");
        assert!(Command::new("kill").args(["-KILL", &daemon]).status().unwrap().success());
        caller.join().unwrap()
    });
    let expected = format!("the connection to agent f/a on node n{host} broke");
    assert!(said.code == 3 && said.err.contains(&expected), "{said:?}");
}

#[test]
fn descendants_freeze_and_end_with_their_agent_and_its_lease() {
    let mut cluster = Cluster::formed(1, "fast");
    let group = cluster.agent_group(with_agent(&cluster), "f.a");
    let mut caller = scatter(&cluster, &group, &[]);
    let frozen = Group::root().unwrap().at(group.to_str().unwrap());
    // A freeze gives up after 50 ms, which a busy machine can exceed.
    until(20, "a freeze of all processes", || frozen.freeze().ok());
    frozen.thaw().unwrap();
    cluster.ok(&["agent", "stop", "f/a"]);
    assert!(!cluster.populated(1), "{:?}", command_lines(&group));
    assert_eq!(caller.wait().unwrap().code(), Some(137));

    cluster.ok(&["agent", "start", "f/a"]);
    let caller = scatter(&cluster, &group, &[]);
    cluster.signal(1, "STOP");
    until(30, "the end of the lease", || (!cluster.populated(1)).then_some(()));
    kill(caller);
}

#[test]
fn an_agent_moves_with_the_files_of_a_running_command() {
    let cluster = Cluster::formed(2, CALM);
    let host = with_agent(&cluster);
    let script = "echo kept >note; exec sleep 7006";
    let mut caller = spawn_exec(&cluster, &["f/a", "--", "sh", "-c", script]);
    await_process(&cluster.agent_group(host, "f.a"), "sleep 7006");
    cluster.ok(&["agent", "move", "f/a", "--now"]);
    assert!(!cluster.populated(host));
    assert_eq!(caller.wait().unwrap().code(), Some(137));
    assert_eq!(cluster.ok(&["agent", "exec", "f/a", "--", "cat", "note"]), "kept\n");
}

#[test]
fn descendants_count_against_the_memory_of_their_agent() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--memory", "64M"];
    cluster.ok(&[&create[..], &["--", "/bin/sleep", "infinity"]].concat());
    let fill = |mebibytes: u32| {
        let script = format!("setsid python3 -c 'bytes(1) * ({mebibytes} << 20)' & wait $!");
        exec(&cluster, &[], &script, "").code
    };
    assert_eq!((fill(8), fill(128)), (0, 137));
}

#[test]
fn scripts_can_use_the_streams_of_a_command() {
    let cluster = Cluster::formed(1, CALM);
    with_agent(&cluster);
    let by_name = "echo out >/dev/stdout; echo err >/dev/stderr; cat /dev/stdin";
    for options in [&[][..], &["-i"]] {
        let said = exec(&cluster, options, by_name, "in\n");
        assert_eq!((said.code, &*said.out, &*said.err), (0, "out\nin\n", "err\n"));
    }
    for options in ["-t", "-it"] {
        let said = exec(&cluster, &[options], "stty size </dev/tty >/dev/stderr; wc -c", "a\nbc");
        // The terminal also echoes the input, at any point.
        assert!(said.out.contains("24 80\r\n") && said.out.ends_with("4\r\n"), "{said:?}");
    }
    assert_eq!(exec(&cluster, &["-nt"], "wc -c", "unread\n").out, "0\r\n");
    assert_eq!(exec(&cluster, &["-in"], "true", "").code, 2);

    // A terminal has no process to interrupt before the command runs.
    let runs = cluster.shared().join("runs");
    let keys = format!("until [ -e {} ]; do sleep 0.05; done; printf '\\003'", runs.display());
    let command = format!("sh -c ': >{}; exec sleep 60'", runs.display());
    let script = format!("({keys}) | {} agent exec -it f/a -- {command}", operator(&cluster));
    let interrupted = cluster.spawn_at_switch("sh", &["-c", &script]).wait().unwrap();
    assert_eq!(interrupted.code(), Some(130), "Ctrl-C interrupts");

    let seen = cluster.shared().join("seen");
    let each = format!("{} agent exec -n f/a -- sh -c \"cat; echo got $n\"", operator(&cluster));
    let script = format!("seq 3 | while read n; do {each}; done >{}", seen.display());
    assert!(cluster.spawn_at_switch("sh", &["-c", &script]).wait().unwrap().success());
    assert_eq!(fs::read_to_string(seen).unwrap(), "got 1\ngot 2\ngot 3\n");
}

#[test]
fn commands_run_with_the_programs_below_tmp() {
    let mut cluster = Cluster::formed(1, CALM);
    let programs = tempfile::tempdir_in("/tmp").unwrap();
    for name in ["fleet-cluster", "fleet-launch"] {
        fs::copy(binary().with_file_name(name), programs.path().join(name)).unwrap();
    }
    cluster.end(1, "TERM");
    let daemon = programs.path().join("fleet-cluster");
    cluster.set_program(1, &daemon);
    cluster.start(1);
    cluster.wait_active(1);
    assert_eq!(fs::read_link(format!("/proc/{}/exe", cluster.daemon_pid(1))).unwrap(), daemon);
    with_agent(&cluster);
    let uid = format!("{}\n", cluster.agent("f/a")["uid"]);
    assert_eq!(exec(&cluster, &[], "id -u", "").out, uid);
    let launcher = programs.path().join("fleet-launch");
    let plant = format!("install -D /dev/stdin {}", launcher.display());
    let planted = exec(&cluster, &[], &plant, "#!/bin/sh\necho planted\n");
    assert_eq!(planted.code, 0, "{planted:?}");
    assert_eq!(exec(&cluster, &[], "id -u", "").out, uid, "the agent's file was executed");
}
