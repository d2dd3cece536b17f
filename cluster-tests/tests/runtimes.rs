//! Features of runtime definitions beyond starting and stopping.

use std::{fs, process::Command};

use cluster_tests::{CALM, Cluster, until};
use serde_json::Value;

/// Directory of the runtime definition, below the host's directory.
const RUNTIMES: &str = "runtimes";

/// Creates a one-node cluster with an agent of a custom runtime. `command` is a shell script, and
/// `more` is appended to the runtime's definition.
fn cluster(command: &str, more: &str) -> Cluster {
    with_agent(host(command, more))
}

/// Creates the host for [`cluster`], without starting anything.
fn host(command: &str, more: &str) -> Cluster {
    let cluster = Cluster::hosts(1);
    let runtimes = cluster.folder(1, RUNTIMES);
    fs::create_dir_all(&runtimes).expect("a folder of ours");
    let definition = format!(
        "name = \"custom\"\ndescription = \"for a test\"\nports = 1\n\
         command = [\"/bin/sh\", \"-c\", {command:?}]\n{more}"
    );
    fs::write(runtimes.join("custom.toml"), definition).expect("a file of ours");
    cluster.configure(1, &format!("runtime_dirs = [{runtimes:?}]\non_shutdown = \"stop\"\n"));
    cluster
}

fn with_agent(host: Cluster) -> Cluster {
    let cluster = host.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", "custom", "--no-wait"]);
    cluster
}

const REPAIR: &str = "[probe]\nkind = \"none\"\n\
                      [repair]\nexit_codes = [78]\ntimeout_s = 10\n\
                      command = [\"/bin/sh\", \"-c\", \"echo $HOME >> {home}/repairs\"]\n";

fn repairs(cluster: &Cluster) -> usize {
    let path = cluster.folder(1, "fleets").join("f/a/repairs");
    fs::read_to_string(path).map_or(0, |text| text.lines().count())
}

/// Returns the messages of the agent's events with this reason.
fn messages(cluster: &Cluster, reason: &str) -> Vec<String> {
    let events = cluster.json(&["events", "--agent", "f/a"]);
    let told = events["events"].as_array().into_iter().flatten();
    let told = told.filter(|event| event["reason"] == reason);
    told.filter_map(|event| Some(event["message"].as_str()?.to_owned())).collect()
}

#[test]
fn a_parked_agent_stays_parked_when_the_daemon_restarts() {
    let mut cluster = cluster("echo >> starts; exit 78", REPAIR);
    let starts = cluster.folder(1, "fleets").join("f/a/starts");
    let starts = || fs::read(&starts).map_or(0, |text| text.len());
    let parked = |cluster: &Cluster| {
        until(20, "parked", || {
            let agent = cluster.agent("f/a").to_string();
            let parked = agent.contains("exit code 78; parked: restart the agent");
            parked.then_some((starts(), repairs(cluster)))
        })
    };
    assert_eq!(parked(&cluster), (2, 1), "started, repaired, started again, given up");
    let told = |cluster: &Cluster| messages(cluster, "AGENT_PARKED");
    let first = until(10, "an event", || told(&cluster).pop());
    assert!(first.contains("after start 2: ") && first.contains("exit code 78"), "{first}");
    let again = ["started again after start 1: ended by itself with exit code 78; repaired first"];
    assert_eq!(messages(&cluster, "AGENT_RESTARTED"), again);
    for signal in ["KILL", "TERM", "TERM"] {
        cluster.end(1, signal);
        cluster.start(1);
        cluster.wait_active(1);
        assert_eq!(parked(&cluster), (2, 1), "and nothing since");
    }
    assert_eq!(told(&cluster), [first]);
    cluster.ok(&["agent", "restart", "f/a", "--no-wait"]);
    until(20, "another start and another repair", || (starts() >= 4).then_some(()));
    assert_eq!(parked(&cluster), (4, 2));
    until(10, "another event", || (told(&cluster).len() == 2).then_some(()));
}

#[test]
fn an_agent_starts_once_a_full_disk_has_room_again() {
    let more = "[config]\npath = \"config.json\"\n[probe]\nkind = \"none\"\n";
    let host = host("exec sleep infinity", more);
    let homes = host.folder(1, "fleets");
    let small = ["-t", "tmpfs", "-o", "size=1m", "tmpfs"];
    let mounted = Command::new("mount").args(small).arg(&homes).status();
    assert!(mounted.expect("mount").success());
    let cluster = with_agent(host);
    cluster.wait_ready("f/a", 1, 20);
    let _ = fs::write(homes.join("fill"), vec![0_u8; 2 << 20]);
    let pid = cluster.agent("f/a")["pid"].to_string();
    assert!(Command::new("kill").args(["-9", &pid]).status().expect("kill").success());
    let why = until(20, "a start that fails", || {
        let agent = cluster.agent("f/a");
        let why = agent["stateMessage"].to_string();
        // The kill alone may let the agent back off, before any start has failed.
        let is_kept = why.contains("kept from starting for now");
        (agent["state"] == "STATE_BACKING_OFF" && is_kept).then_some(why)
    });
    assert!(why.contains("No space left"), "{why}");
    fs::remove_file(homes.join("fill")).expect("a file of ours");
    cluster.wait_ready("f/a", 1, 30);
    let again = ["started again after start 1: ended by itself with signal 9"];
    assert_eq!(messages(&cluster, "AGENT_RESTARTED"), again, "failed starts cause no event");
}

#[test]
fn an_exit_that_asks_for_repair_gets_it_and_another_start() {
    let cluster = cluster("test -e repairs || exit 78; exec sleep infinity", REPAIR);
    until(10, "a repair and another start", || {
        let agent = cluster.agent("f/a");
        (agent["state"] == "STATE_READY" && agent["starts"] == 2).then_some(())
    });
    assert_eq!(repairs(&cluster), 1);
    assert!(cluster.log(1).contains("running the agent's repair command"));
}

#[test]
fn an_agent_that_its_repair_does_not_cure_is_parked() {
    let cluster = cluster("exit 78", REPAIR);
    let message = until(10, "f/a parked", || {
        let agent = cluster.agent("f/a");
        let parked = agent["state"] == "STATE_CRASH_LOOPING";
        parked.then(|| agent["stateMessage"].as_str().unwrap().to_owned())
    });
    assert!(message.contains("exit code 78"), "{message}");
    assert_eq!(repairs(&cluster), 1);
    // The test's own time limit ends long before these timeouts.
    let send = ["agent", "send", "f/a", "hello", "--timeout=1h", "--connect-timeout=3600"];
    let said = cluster.cli(&send);
    assert!(said.code == 7 && said.err.contains("f/a is parked on n1"), "{said:?}");
}

#[test]
fn an_agent_that_runs_and_does_not_answer_is_started_again() {
    let liveness = "[probe]\nkind = \"none\"\n\
                    [liveness]\nkind = \"http\"\ninterval_ms = 200\ntimeout_ms = 500\n\
                    [policy]\nstop_timeout_s = 1\n";
    let silent = "exec python3 -m http.server -b 127.0.0.1 $PORT_BASE 2>/dev/null";
    let mut cluster = cluster(silent, liveness);
    cluster.wait_ready("f/a", 1, 10);
    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_ready("f/a", 1, 10);
    let pid = cluster.agent("f/a")["pid"].clone();
    assert!(
        Command::new("/bin/kill").args(["-STOP", &pid.to_string()]).status().unwrap().success()
    );
    until(20, "another process", || {
        let agent = cluster.agent("f/a");
        (agent["state"] == "STATE_READY" && agent["pid"] != pid).then_some(())
    });
}

#[test]
fn an_agent_that_its_last_run_blocks_is_tried_until_it_starts() {
    let script = "echo >> starts; [ $(wc -l < starts) -gt 5 ] && exec sleep infinity
                  echo its place is taken; echo bye; exit 1";
    let more = "blocked = [\"place is taken\"]\n[probe]\nkind = \"none\"\n\
                [policy]\ncrashes_max = 2\nbackoff_min_ms = 10\n";
    let cluster = cluster(script, more);
    cluster.wait_ready("f/a", 1, 60);
    assert_eq!(messages(&cluster, "AGENT_PARKED"), [""; 0]);
}

#[test]
fn a_parked_agent_is_tried_again_once_the_cluster_allows_that() {
    let more = "[probe]\nkind = \"none\"\n[policy]\ncrashes_max = 2\nbackoff_min_ms = 10\n";
    let cluster = host("while [ ! -e outage ]; do sleep 0.3; done; exit 1", more)
        .timers("parked_retry_ms = 1000");
    cluster.configure(1, &format!("runtime_dirs = [{:?}]\n", cluster.folder(1, RUNTIMES)));
    let cluster = with_agent(cluster);
    cluster.wait_ready("f/a", 1, 30);
    cluster.ok(&["failover", "--retry-parked", "off"]);
    let outage = cluster.folder(1, "fleets/f/a/outage");
    fs::write(&outage, "").unwrap();
    until(30, "the setting in the problem", || {
        cluster.status()?.problems.into_iter().find(|it| it.action.contains("--retry-parked on"))
    });
    fs::remove_file(outage).unwrap();
    cluster.ok(&["failover", "--retry-parked", "on"]);
    until(40, "the recovery", || (cluster.agent("f/a")["state"] == "STATE_READY").then_some(()));
}

#[test]
fn an_agent_that_hears_of_another_copy_is_reported_with_both_placements() {
    let talk = "echo a session elsewhere; exec sleep infinity";
    let more = "double_run = [\"session elsewhere\"]\n[probe]\nkind = \"none\"\n";
    let mut cluster = cluster(talk, more);
    let problem = until(10, "a problem", || {
        let said = cluster.cli(&["status", "-o", "json"]);
        let status: Value = serde_json::from_str(&said.out).ok()?;
        let problems = status["status"]["problems"].as_array()?.clone();
        problems.into_iter().find(|problem| problem["reason"] == "AGENT_RUNS_TWICE")
    });
    let message = problem["message"].as_str().unwrap_or_default();
    assert!(message.contains("f/a (generation 1 on n1)"), "{message}");
    assert!(message.contains("a session elsewhere"), "{message}");
    assert_eq!(cluster.agent("f/a")["doubleRun"], "a session elsewhere");
    let alarms = || messages(&cluster, "AGENT_RUNS_TWICE");
    let first = until(10, "an event", || alarms().pop());
    let message = "at generation 1, says another copy of its session is live: a session elsewhere";
    assert_eq!(first, message);
    cluster.ok(&["agent", "restart", "f/a"]);
    until(20, "another event, of the next start", || (alarms().len() == 2).then_some(()));
    assert!(cluster.log(1).contains("another copy is live"));
    cluster.end(1, "KILL");
    cluster.start(1);
    until(20, "what it said before the daemon came back", || {
        let agent = cluster.agent("f/a").to_string();
        agent.contains("a session elsewhere").then_some(())
    });
    assert_eq!(messages(&cluster, "AGENT_RUNS_TWICE").len(), 2);

    cluster.add_hosts(2);
    cluster.configure(2, &format!("runtime_dirs = [{:?}]\n", cluster.folder(1, RUNTIMES)));
    assert_eq!(cluster.join(2, &cluster.token(&[])).code, 0);
    cluster.start(2);
    cluster.wait_active(2);
    cluster.ok(&["agent", "move", "f/a", "--to", "n2"]);
    until(20, "an alarm that names where it was before", || {
        let both = "at generation 2, before it generation 1 on n1, says";
        messages(&cluster, "AGENT_RUNS_TWICE").iter().find(|said| said.starts_with(both)).map(drop)
    });
    let status = cluster.cli(&["status"]).out;
    assert!(status.contains("generation 2 on n2, previously generation 1 on n1"), "{status}");
}

const HTTP_GATEWAY: &str = r##"
name = "custom"
description = ""
ports = 1
command = ["python3", "-c", "{script}", "{model_url}"]
probe = { kind = "http", headers.Authorization = "{token}", interval_ms = 200 }
config = { path = "config.yaml", format = "yaml", own = {} }
[channels]
stated = "bots.*"
reported = "bots.*"
states = [{ when = {}, why = "error", state = "failing" }, { when = {}, state = "not_watched" }]
log = [
  { line = ["{channel} is up"], state = "connected" },
  { line = ["{channel} is down"], state = "failing" },
]
[conversation]
kind = "openai"
url = "http://127.0.0.1:{port}/"
headers = { Authorization = "{token}", X-Session = "{session_uuid}" }
closing_cancels = true
commands_begin_with = "#"
"##;

#[test]
fn a_gateway_with_http_and_yaml_needs_only_a_file_and_the_doctor_tries_that_file() {
    let mut cluster = host("", "");
    let file = cluster.folder(1, RUNTIMES).join("custom.toml");
    let script = include_str!("../agents/http_gateway.py");
    let definition = format!("script = '''{script}'''{HTTP_GATEWAY}");
    fs::write(&file, &definition).unwrap();
    cluster.add_hosts(2);
    let other = cluster.folder(2, "etc").join(RUNTIMES);
    fs::create_dir(&other).unwrap();
    fs::write(other.join("custom.toml"), definition.replace("ms = 200", "ms = 300")).unwrap();
    let cluster = cluster.form(2, CALM);
    cluster.ok(&["node", "cordon", "n2"]);
    cluster.ok(&["fleet", "create", "f", "--route", "m:api=openai,url=http://127.0.0.1:9"]);
    let config = r#"{"bots": {"chat": {"token": "12:wrong"}, "mail": {}}}"#;
    let create = ["agent", "create", "f/a", "--runtime=custom", "--model=m/x", "--config", config];
    cluster.ok(&[&create[..], &["--allow-overcommit"]].concat());
    let shows = |command: &[&str], text: &str| {
        until(20, text, || cluster.cli(command).out.contains(text).then_some(()));
    };
    shows(&["agent", "get", "f/a"], "chat failing: bad token ***; mail connected; sms not watched");
    shows(&["status"], "nodes define the runtime custom differently");

    let yaml = cluster.folder(1, "fleets").join("f/a/config.yaml");
    fs::write(&yaml, fs::read_to_string(&yaml).unwrap() + "agent: {turns: 7}\n").unwrap();
    cluster.ok(&["agent", "restart", "f/a"]);
    assert!(fs::read_to_string(&yaml).unwrap().contains("agent:\n  turns: 7"));

    let lost = cluster.cli(&["task", "submit", "f/a", "#hang up", "--attempts=1", "--wait"]);
    assert!(lost.code == 1 && lost.err.contains("before its reply was complete"), "{lost:?}");
    assert_eq!(cluster.ok(&["agent", "logs", "f/a"]).matches(r"Task:\n#hang up").count(), 1);
    shows(&["agent", "get", "f/a"], "mail failing: mail is down");

    let pid = cluster.agent("f/a")["pid"].clone();
    let tried = |text: &str| {
        fs::write(&file, text).unwrap();
        cluster.on(1, &["doctor", "--runtime", file.to_str().unwrap()], "")
    };
    let good = tried(&definition);
    assert!(good.code == 0 && good.out.matches("ok  ").count() == 6, "{good:?}");
    let bad = tried(&definition.replace("{session_uuid}", "{session}"));
    assert!(bad.code == 6 && bad.out.contains("blocks   turns"), "{bad:?}");
    assert!(tried(&definition.replace("http://", "ws://")).out.contains("blocks   file"));
    assert!(cluster.on(1, &["run", "--check-config"], "").err.contains("begin with http://"));
    assert_eq!(cluster.agent("f/a")["pid"], pid, "a trial leaves the real node alone");
    assert!(!cluster.folder(1, "fleets").join("trial").exists());
}

/// A gateway that never replies and has no cancel. After SIGTERM it drains for longer than the 15 s
/// that a cancel may take.
const DEAF_GATEWAY: &str = r#"exec python3 -c '
import os, signal, socket, time
def drain(*_):
    time.sleep(20)
    print("drained", flush=True)
    os._exit(0)
signal.signal(signal.SIGTERM, drain)
listener, kept = socket.create_server(("127.0.0.1", {port})), []
while True:
    kept.append(listener.accept()[0])
    print(kept[-1].recv(4), flush=True)
'"#;

#[test]
fn slow_a_cancel_lets_a_gateway_drain() {
    let more =
        "probe.kind = 'tcp'\n[conversation]\nkind = 'openai'\nurl = 'http://127.0.0.1:{port}/'";
    let cluster = cluster(DEAF_GATEWAY, more);
    cluster.ok(&["agent", "create", "f/stopping", "--runtime", "custom"]);
    let logs = |agent: &str, text: &str| {
        until(30, text, || cluster.cli(&["agent", "logs", agent]).out.contains(text).then_some(()));
    };
    let tasks = ["f/stopping", "f/a"].map(|agent| {
        let task = cluster.ok(&["task", "submit", agent, "work"]);
        logs(agent, "POST");
        task
    });
    cluster.ok(&["agent", "stop", "f/stopping", "--no-wait"]);
    for task in &tasks {
        cluster.ok(&["task", "cancel", task.trim()]);
    }
    logs("f/stopping", "drained");
    logs("f/a", "drained");
    for task in &tasks {
        let state = || cluster.json(&["task", "get", task.trim()])["task"]["state"].clone();
        until(30, "the task's end", || (state() == "STATE_CANCELLED").then_some(()));
    }
}

#[test]
fn a_start_that_waits_for_a_processor_outlasts_its_timeout() {
    // The start needs 5 s with its share of a core, and computes in a child of the main process.
    let command = "echo >>starts; python3 -Sc 'import os, socket, time\n\
                   while time.process_time() < 0.75: pass\n\
                   listener = socket.create_server((\"127.0.0.1\", int(os.environ[\"PORT_BASE\"])))\n\
                   while True: listener.accept()'; exit";
    let settings = "[probe]\nkind = \"tcp\"\n[policy]\nstart_timeout_s = 3\n";
    let cluster = host(command, settings).form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", "custom", "--cpus", "0.15", "--no-wait"]);
    cluster.wait_ready("f/a", 1, 10);
    assert_eq!(fs::read(cluster.folder(1, "fleets").join("f/a/starts")).unwrap(), b"\n");
}
