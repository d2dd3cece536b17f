//! The life of a single agent on a one-node cluster.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    process::Command,
    thread,
};

use cluster_tests::{CALM, Cluster, host_of, until};

fn cluster() -> Cluster {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster
}

fn exec(cluster: &Cluster, name: &str, script: &str) {
    cluster.ok(&["agent", "create", name, "--runtime", "exec", "--", "/bin/sh", "-c", script]);
}

#[test]
fn an_agent_starts_stops_restarts_and_goes() {
    let cluster = cluster();
    exec(
        &cluster,
        "f/a",
        "echo up as $(id -u) on $(hostname) port $PORT_BASE; exec sleep infinity",
    );
    let agent = cluster.agent("f/a");
    let (pid, uid) = (agent["pid"].as_u64().unwrap(), agent["uid"].as_u64().unwrap());
    let log = cluster.ok(&["agent", "logs", "f/a"]);
    assert_eq!(log.trim(), format!("up as {uid} on agent-{uid} port 10240"));

    cluster.ok(&["agent", "restart", "f/a"]);
    until(10, "another process", || {
        (cluster.agent("f/a")["pid"].as_u64() != Some(pid)).then_some(())
    });
    assert_eq!(cluster.agent("f/a")["generation"], "1", "a restart in place keeps the generation");
    cluster.ok(&["agent", "stop", "f/a"]);
    assert_eq!(cluster.agent("f/a")["state"], "STATE_STOPPED");
    cluster.ok(&["agent", "start", "f/a"]);
    cluster.ok(&["agent", "delete", "f/a"]);
    assert_eq!(cluster.cli(&["agent", "get", "f/a"]).code, 4);
    assert!(cluster.folder(1, "fleets").join("f/a").exists(), "its HOME stays");
    cluster.ok(&["fleet", "delete", "f"]);
}

#[test]
fn a_new_agent_with_an_old_name_owns_the_old_home() {
    let cluster = cluster();
    let home = cluster.folder(1, "fleets").join("f/a");
    exec(
        &cluster,
        "f/a",
        "mkdir d; echo kept > d/old; ln -s /etc/passwd link; exec sleep infinity",
    );
    let link = home.join("link");
    until(10, "what it leaves", || fs::symlink_metadata(&link).ok());
    let uid = cluster.agent("f/a")["uid"].clone();
    cluster.ok(&["agent", "delete", "f/a"]);
    exec(&cluster, "f/a", "mv d/old d/new; exec sleep infinity");
    assert_ne!(cluster.agent("f/a")["uid"], uid);
    until(10, "what the new one does with it", || {
        (fs::read_to_string(home.join("d/new")).ok()? == "kept\n").then_some(())
    });
    let owner = |path: &Path| fs::symlink_metadata(path).unwrap().uid();
    assert_eq!(u64::from(owner(&link)), cluster.agent("f/a")["uid"].as_u64().unwrap());
    assert_eq!(owner(Path::new("/etc/passwd")), 0, "the owner of a link's target does not change");
}

#[test]
fn orphaned_processes_end_with_their_agent() {
    let cluster = cluster();
    let lock = cluster.shared().join("orphan");
    let script = format!(
        "setsid sh -c 'trap \"\" TERM HUP; exec 9>{0}; flock 9; : > {0}.held; \
         while :; do sleep 1; done' & exec sleep infinity",
        lock.display()
    );
    exec(&cluster, "f/a", &script);
    let held = lock.with_extension("held");
    until(10, "the orphan", || held.exists().then_some(()));
    let free = || {
        let flock = Command::new("flock").arg("--nonblock").arg(&lock).arg("true").status();
        flock.unwrap().success()
    };
    assert!(!free());
    cluster.ok(&["agent", "stop", "f/a"]);
    assert!(free(), "a process that called setsid and ignores SIGTERM outlived its agent");
}

#[test]
fn a_crash_loop_is_parked_with_its_reason() {
    let cluster = cluster();
    let args = ["agent", "create", "f/a", "--runtime", "exec", "--no-wait", "--", "/bin/false"];
    cluster.ok(&args);
    let message = until(10, "a reason", || {
        let agent = cluster.agent("f/a");
        let trouble =
            agent["state"] == "STATE_BACKING_OFF" || agent["state"] == "STATE_CRASH_LOOPING";
        trouble.then(|| agent["stateMessage"].as_str().unwrap().to_owned())
    });
    assert!(message.contains("exit code 1"), "{message}");
}

#[test]
fn an_agent_is_ended_by_the_signals_a_shell_expects() {
    let cluster = cluster();
    let script = "sh -c 'kill -PIPE $$; echo deaf'; echo \"status $?\"; exec sleep infinity";
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", script];
    cluster.ok(&create);
    let log = until(10, "a line", || {
        Some(cluster.ok(&["agent", "logs", "f/a"])).filter(|log| !log.is_empty())
    });
    assert_eq!(log.trim(), "status 141", "SIGPIPE is not ignored");
}

#[test]
fn a_queued_agent_reports_its_place_in_the_start_queue() {
    let cluster = Cluster::hosts(1);
    cluster.configure(1, "starts_at_once = 1\n");
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    // This agent never gets ready, so it occupies the only start slot for a while.
    let silent = r#"{"probe": {"kind": "tcp"}}"#;
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--no-wait", "--config-file", "-"];
    let said = cluster.cli_with(&[&create[..], &["--", "/bin/sleep", "infinity"]].concat(), silent);
    assert_eq!(said.code, 0, "{said:?}");
    until(10, "a start", || (cluster.agent("f/a")["state"] == "STATE_STARTING").then_some(()));
    for (name, says) in [("f/b", "start: 0 before it"), ("f/c", "start: 1 before it")] {
        let create = ["agent", "create", name, "--runtime", "exec", "--no-wait", "--"];
        cluster.ok(&[&create[..], &["/bin/sleep", "infinity"]].concat());
        until(10, says, || {
            let agent = cluster.agent(name);
            agent["stateMessage"].as_str()?.ends_with(says).then_some(())
        });
    }
}

#[test]
fn agents_cannot_read_each_others_home() {
    let cluster = cluster();
    exec(&cluster, "f/a", "echo secret > $HOME/secret; exec sleep infinity");
    exec(
        &cluster,
        "f/b",
        "cat /var/lib/fleets/f/a/secret; ls /var/lib/fleet-cluster; exec sleep infinity",
    );
    let log = until(10, "the attempt", || {
        let log = cluster.ok(&["agent", "logs", "f/b"]);
        (log.matches("denied").count() >= 2).then_some(log)
    });
    assert!(!log.contains("secret\n"), "{log}");
    let home = fs::metadata(cluster.folder(1, "fleets").join("f/a")).unwrap();
    assert_eq!(home.permissions().mode() & 0o777, 0o700);
}

#[test]
fn a_probe_decides_when_an_agent_is_ready() {
    let cluster = cluster();
    let script = "import http.server, os, socketserver
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        ok = os.path.exists(os.environ['HOME'] + '/ready')
        self.send_response(200 if ok else 503); self.end_headers(); self.wfile.write(b'fine')
socketserver.TCPServer(('127.0.0.1', int(os.environ['PORT_BASE'])), H).serve_forever()";
    let probe = r#"{"probe": {"kind": "http", "path": "/", "body": "fine", "interval_ms": 200}}"#;
    let args = [
        "agent",
        "create",
        "f/a",
        "--runtime",
        "exec",
        "--config-file",
        "-",
        "--no-wait",
        "--",
        "python3",
        "-c",
        script,
    ];
    assert_eq!(cluster.cli_with(&args, probe).code, 0);
    let message = until(10, "an answer", || {
        let message = cluster.agent("f/a")["stateMessage"].as_str().unwrap().to_owned();
        message.contains("503").then_some(message)
    });
    assert_eq!(cluster.agent("f/a")["state"], "STATE_STARTING", "up is not ready: {message}");
    let ready = cluster.folder(1, "fleets").join("f/a/ready");
    fs::write(&ready, "").unwrap();
    cluster.wait_ready("f/a", 1, 10);
    fs::remove_file(&ready).unwrap();
    until(10, "unready", || (cluster.agent("f/a")["state"] == "STATE_UNREADY").then_some(()));
}

#[test]
fn a_server_that_hangs_restarts_on_its_node() {
    let cluster = cluster();
    let script = "import http.server, os, socketserver, time
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if os.path.exists('hang'): os.remove('hang'); time.sleep(3600)
        self.send_response(200); self.end_headers()
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(('127.0.0.1', int(os.environ['PORT_BASE'])), H).serve_forever()";
    let probe = r#"{"probe": {"kind": "http", "interval_ms": 200, "start_timeout_s": 5}}"#;
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--config-file", "-", "--"];
    let created = cluster.cli_with(&[&create[..], &["python3", "-c", script]].concat(), probe);
    assert_eq!(created.code, 0, "{created:?}");
    fs::write(cluster.folder(1, "fleets").join("f/a/hang"), "").unwrap();
    until(20, "the restart", || {
        let events = cluster.ok(&["events", "--agent", "f/a"]);
        events.contains("it has answered no probe for").then_some(())
    });
    until(10, "ready", || (cluster.agent("f/a")["state"] == "STATE_READY").then_some(()));
}

/// The first probe must come at once, because the second would come only after ten minutes.
#[test]
fn a_restarted_agent_is_probed_at_once() {
    let cluster = cluster();
    let probe = r#"{"probe": {"kind": "none", "starting_interval_ms": 600000}}"#;
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--config-file", "-"];
    let create = [&create[..], &["--", "/bin/sleep", "infinity"]].concat();
    assert_eq!(cluster.cli_with(&create, probe).code, 0);
    let before = cluster.agent("f/a")["pid"].clone();
    std::process::Command::new("kill").args(["-9", &before.to_string()]).status().unwrap();
    until(20, "ready again", || {
        let agent = cluster.agent("f/a");
        (agent["state"] == "STATE_READY" && agent["pid"] != before).then_some(())
    });
}

#[test]
fn an_agent_has_the_priority_of_an_ordinary_process() {
    let cluster = cluster();
    let script = "cut -d' ' -f18,19,40,41 /proc/self/stat; exec sleep infinity";
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", script];
    cluster.ok(&create);
    let log = until(10, "a line", || {
        Some(cluster.ok(&["agent", "logs", "f/a"])).filter(|log| !log.is_empty())
    });
    assert_eq!(log.trim(), "20 0 0 0", "priority, nice, real-time priority, policy");
}

#[test]
fn a_draining_agent_reports_how_long_it_has_drained() {
    let cluster = cluster();
    let script = "trap '' TERM; while :; do sleep 1; done";
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", script];
    cluster.ok(&create);
    cluster.ok(&["agent", "stop", "f/a", "--no-wait"]);
    for says in ["drains: 0 s of at most 30 s", "drains: 5 s of at most 30 s"] {
        until(20, says, || (cluster.agent("f/a")["stateMessage"] == says).then_some(()));
    }
}

#[test]
fn the_kernel_reserves_the_ports_of_agents() {
    let cluster = cluster();
    let reserved = "/proc/sys/net/ipv4/ip_local_reserved_ports";
    let look = ["-c", &format!("grep -qx 10240-32767 {reserved}")];
    assert!(cluster.spawn_on(1, "sh", &look).wait().unwrap().success());
}

#[test]
fn a_stopped_agent_is_moved_and_starts_there() {
    let cluster = Cluster::formed(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--allow-overcommit", "--"];
    cluster.ok(&[&create[..], &["/bin/sleep", "infinity"]].concat());
    let other = format!("n{}", 3 - host_of(&cluster.agent("f/a")));
    cluster.ok(&["agent", "stop", "f/a"]);
    cluster.ok(&["agent", "move", "f/a", "--to", &other]);
    assert_eq!(cluster.agent("f/a")["state"], "STATE_STOPPED");
    cluster.ok(&["agent", "start", "f/a"]);
    assert_eq!(format!("n{}", host_of(&cluster.agent("f/a"))), other);
}

#[test]
fn an_agent_may_have_the_name_of_a_control_group_file() {
    let cluster = cluster();
    for name in ["cgroup/kill", "memory/stat"] {
        cluster.ok(&["fleet", "create", name.split_once('/').unwrap().0]);
        exec(&cluster, name, "exec sleep infinity");
        cluster.ok(&["agent", "delete", name]);
    }
}

#[test]
fn following_a_log_shows_an_agents_last_lines() {
    let cluster = cluster();
    exec(&cluster, "f/a", "trap 'sleep 2; echo farewell; exit' TERM; while :; do sleep 0.1; done");
    let heard = thread::scope(|scope| {
        let follower = scope.spawn(|| cluster.cli(&["agent", "logs", "f/a", "--follow"]));
        cluster.ok(&["agent", "delete", "f/a"]);
        follower.join().unwrap()
    });
    assert!(heard.out.contains("farewell"), "{heard:?}");
}

#[test]
fn a_command_runs_as_the_agent_and_ends_with_it() {
    let cluster = cluster();
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--env", "SAID=a 'b'"];
    cluster.ok(&[&create[..], &["--", "/bin/sleep", "infinity"]].concat());
    let context = cluster.context();
    let run = |command: &[&str]| {
        let exec = ["--context", context.to_str().unwrap(), "agent", "exec", "f/a", "--"];
        cluster.on(1, &[&exec[..], command].concat(), "")
    };
    let said = run(&["/bin/sh", "-c", "id -u; pwd; echo $SAID; echo ${LOGNAME}; exit 9"]);
    let uid = cluster.agent("f/a")["uid"].to_string();
    assert_eq!(said.out, format!("{uid}\n/var/lib/fleets/f/a\na 'b'\nagent-{uid}\n"));
    assert_eq!(said.code, 9);
    let listen = "import socket\ntry: socket.create_server(('127.0.0.1', 9))\n\
                  except OSError as error: print(error.strerror)";
    let said = run(&["/usr/bin/python3", "-c", listen]);
    assert!(said.out.starts_with("Permission denied"), "more rights than the agent: {said:?}");

    let processes = cluster.agent_group(1, "f.a").join("cgroup.procs");
    thread::scope(|scope| {
        let beside = scope.spawn(|| run(&["/bin/sleep", "infinity"]));
        until(10, "a second process", || {
            (fs::read_to_string(&processes).ok()?.lines().count() > 1).then_some(())
        });
        cluster.ok(&["agent", "stop", "f/a"]);
        assert_ne!(beside.join().unwrap().code, 0);
    });
    let said = run(&["/bin/true"]);
    assert!(said.code == 5 && said.err.contains("AGENT_STOPPED"), "{}", said.err);
}
