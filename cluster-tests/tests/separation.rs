//! Agents reach no listener of another fleet, and bind no port of others.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, net::UnixListener},
};

use cluster_tests::{CALM, Cluster, until};

use crate::models::shell;

const LISTENERS: &str = include_str!("../agents/listeners.py");
const RUNTIME: &str = "name = 'browsing'\ndescription = 'has a browser'\ncommand = []\nports = 4\n\
                       private_ports = [[2, 2]]\n[probe]\nkind = 'none'\n";

fn run(cluster: &Cluster, agent: &str, words: &[&str]) -> String {
    let exec = ["agent", "exec", agent, "--", "/usr/bin/python3", "-Sc", LISTENERS];
    cluster.ok(&[&exec[..], words].concat()).trim().to_owned()
}

/// Returns a cluster with the listeners of `f/owner`, and their ports.
fn with_listeners(mutant: Option<&'static str>) -> (Cluster, String) {
    let hosts = Cluster::hosts(1).plant(mutant);
    let runtimes = hosts.shared().join("runtimes");
    fs::create_dir(&runtimes).unwrap();
    fs::write(runtimes.join("browsing.toml"), RUNTIME).unwrap();
    hosts.configure(1, &format!("runtime_dirs = [{runtimes:?}]\n"));
    let cluster = hosts.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    // Each class has a parent group of its own.
    let create = ["agent", "create", "f/owner", "--runtime", "browsing", "--class", "pinned", "--"];
    cluster.ok(&[&create[..], &["/usr/bin/python3", "-Sc", LISTENERS, "serve"]].concat());
    let ports = until(30, "the listeners", || {
        Some(shell(&cluster, "f/owner", "cat /tmp/ports").out).filter(|it| it.ends_with('}'))
    });
    (cluster, ports)
}

#[test]
fn only_the_owner_opens_a_listener_to_other_fleets() {
    let (mut cluster, ports) = with_listeners(None);
    cluster.ok(&["fleet", "create", "g"]);
    cluster.create_sleeper("f/colleague");
    cluster.create_sleeper("g/stranger");
    let pid = cluster.agent("f/owner")["pid"].clone();
    let reached = |cluster: &Cluster, agent: &str, expected: &str| {
        let words = ["reach", "10.87.0.1", &ports].into_iter().chain(expected.split_whitespace());
        run(cluster, agent, &words.collect::<Vec<_>>())
    };
    let await_reach = |cluster: &Cluster, agent: &str, expected: &str| {
        let what = format!("{agent} reaching {expected:?}");
        until(20, &what, || (reached(cluster, agent, expected) == expected).then_some(()));
    };
    await_reach(&cluster, "f/owner", "first second browser chosen");
    await_reach(&cluster, "f/colleague", "first second chosen");
    assert_eq!(reached(&cluster, "g/stranger", ""), "");
    let unused = shell(&cluster, "f/owner", "printf $((PORT_BASE + 3))").out;
    assert_eq!(run(&cluster, "f/owner", &["bind", &unused]), "bound bound bound bound");
    let free = "/usr/bin/python3 -Sc \"import socket; \
                print(socket.create_server(('127.0.0.1', 0)).getsockname()[1], end='')\"";
    until(20, "a port of the kernel, bound by its number", || {
        // A connection of the node may take the port meanwhile.
        let port = shell(&cluster, "f/colleague", free).out;
        (run(&cluster, "f/colleague", &["bind", &port]) == "bound bound bound bound").then_some(())
    });
    for port in [&unused, "7400", "32767", "61000"] {
        let refused = "EACCES EACCES EADDRINUSE EADDRINUSE";
        assert_eq!(run(&cluster, "f/colleague", &["bind", port]), refused);
    }

    for (number, why) in [("2", "private"), ("4", "0 to 3"), ("10240", "first port")] {
        let said = cluster.cli(&["agent", "update", "f/owner", "--open-port", number]);
        assert!(said.code != 0 && said.err.contains(why), "{}", said.err);
    }
    cluster.ok(&["agent", "update", "g/stranger", "--open-port", "0"]);
    cluster.ok(&["agent", "update", "f/owner", "--open-port", "1"]);
    await_reach(&cluster, "g/stranger", "second");
    assert_eq!(run(&cluster, "g/stranger", &["broadcast", &ports]), "second");
    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_active(1);
    cluster.wait_ready_anywhere("g/stranger", 60);
    await_reach(&cluster, "g/stranger", "second");
    cluster.ok(&["agent", "update", "f/owner", "--remove-open-port", "1"]);
    await_reach(&cluster, "g/stranger", "");

    assert!(!cluster.cli(&["status"]).out.contains("separate"));
    assert_eq!(cluster.agent("f/owner")["pid"], pid);
}

#[test]
fn the_stranger_notices_a_planted_mistake_in_the_port_filter() {
    let (cluster, ports) = with_listeners(Some("one-fleet-for-ports"));
    cluster.ok(&["fleet", "create", "g"]);
    cluster.create_sleeper("g/stranger");
    let reached = || run(&cluster, "g/stranger", &["reach", "10.87.0.1", &ports]);
    until(20, "a listener of the other fleet", || (!reached().is_empty()).then_some(()));
}

#[test]
fn a_limited_agent_reaches_its_own_unix_sockets_and_none_of_the_node() {
    const SERVE: &str = "import socket, time\n\
        own = [socket.create_server(it, family=socket.AF_UNIX) for it in ('own', '/tmp/own')]\n\
        time.sleep(1e6)";
    const CONNECT: &str = "import errno, socket, sys\n\
        codes = [socket.socket(socket.AF_UNIX).connect_ex(it) for it in sys.argv[1:]]\n\
        print(*[errno.errorcode.get(it, 'reached') for it in codes], end='')";
    let cluster = Cluster::formed(1, CALM);
    let in_run = tempfile::tempdir_in("/run").unwrap();
    fs::set_permissions(&in_run, fs::Permissions::from_mode(0o755)).unwrap();
    let paths = [in_run.path().join("socket"), cluster.shared().join("socket")];
    let _listeners = paths.each_ref().map(|path| {
        let listener = UnixListener::bind(path).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
        listener
    });
    cluster.ok(&["fleet", "create", "f"]);
    assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "own-value").code, 0);
    cluster.ok(&["fleet", "update", "f", "--secret", "key"]);
    let limited =
        if fleet_process::hides_all_sockets() { "ENOENT EACCES" } else { "ENOENT reached" };
    for (network, expected) in
        [("all", "reached reached"), ("internet", limited), ("local", limited)]
    {
        let agent = format!("f/{network}");
        let create = ["agent", "create", &agent, "--runtime", "exec", "--network", network];
        cluster.ok(&[&create[..], &["--", "/usr/bin/python3", "-Sc", SERVE]].concat());
        let exec = ["agent", "exec", &agent, "--", "/usr/bin/python3", "-Sc", CONNECT];
        let connect = |paths: [&str; 2]| cluster.cli(&[&exec[..], &paths].concat()).out;
        until(20, "its own sockets", || {
            (connect(["own", "/tmp/own"]) == "reached reached").then_some(())
        });
        assert_eq!(connect(paths.each_ref().map(|it| it.to_str().unwrap())), expected, "{network}");
        let files =
            shell(&cluster, &agent, "cat /etc/resolv.conf && cat /run/fleet-secrets/$(id -u)/*");
        assert!(files.out.contains("own-value"), "{}", files.err);
    }
}

/// Runs a script beside an agent with the longest names, and asserts that it succeeds.
fn assert_runs_under_the_longest_names(script: &str) {
    let cluster = Cluster::formed(1, CALM);
    let name = "n".repeat(fleet_types::limits::NAME_BYTES_MAX);
    let agent = format!("{name}/{name}");
    cluster.ok(&["fleet", "create", &name]);
    cluster.create_sleeper(&agent);
    cluster.ok(&["agent", "exec", &agent, "--", "sh", "-c", script]);
}

#[test]
fn the_longest_names_have_a_short_tmpdir_in_home() {
    assert_runs_under_the_longest_names("test $TMPDIR -ef ~/tmp && test ${#TMPDIR} -le 48");
}

#[test]
fn slow_chromium_runs_under_the_longest_names() {
    assert_runs_under_the_longest_names(
        "chromium --headless --no-sandbox --disable-gpu --user-data-dir=$HOME/profile \
         --dump-dom 'data:text/html,<p>shown' | grep '<p>shown</p>'",
    );
}
