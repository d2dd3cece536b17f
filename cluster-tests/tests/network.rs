//! The setting `network` limits the addresses that an agent and its commands can reach.

use cluster_tests::{CALM, Cluster, until};

use crate::models::{assert_answer, call, shell, with_routes};

/// A network of the test that counts as the internet.
const PUBLIC: &str = "198.51.100";

/// Prints the names of the ways that the kernel allows. `$1` is a port of another agent.
const ATTEMPTS: &str = r#"
import os, socket, sys
def attempt(name, address, port, kind=socket.SOCK_STREAM, device=None):
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as it:
        try:
            if device:
                it.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device)
            it.connect((address, port)) if kind == socket.SOCK_STREAM else it.sendto(b"x", (address, port))
        except PermissionError:
            return
        except ConnectionRefusedError:
            pass
    print(name, end=" ")
attempt("own", "127.0.0.1", int(os.environ["PORT_BASE"]))
attempt("public", "198.51.100.254", 8086)
attempt("private", "10.87.0.254", 8086)
attempt("datagram", "10.87.0.254", 8086, socket.SOCK_DGRAM)
attempt("bound", "10.87.0.254", 8086, device=b"eth0")
attempt("mapped", "::ffff:10.87.0.254", 8086)
attempt("node", "198.51.100.1", 7400)
attempt("daemon", "127.0.0.1", 7400)
attempt("neighbour", "127.0.0.1", int(sys.argv[1]))
print("end")
"#;

const ALL: &str = "own public private datagram bound mapped node daemon neighbour end\n";

/// Asserts the ways that the agent `f/limited` has found at its start, and that a command finds.
#[track_caller]
fn assert_ways(cluster: &Cluster, port: &str, expected: &str) {
    let command = ["agent", "exec", "f/limited", "--", "python3", "-c", ATTEMPTS, port];
    assert_eq!(cluster.ok(&command), expected);
    let found = until(30, "the attempts of the agent", || {
        Some(shell(cluster, "f/limited", "cat /tmp/ways").out).filter(|it| it.contains("end"))
    });
    assert_eq!(found, expected);
}

#[test]
fn an_agent_reaches_only_its_network() {
    let (mut cluster, _provider) = with_routes(1, CALM);
    cluster.add_network(PUBLIC);
    let port = shell(&cluster, "f/a", "printf $PORT_BASE").out;
    let script = r#"python3 -c "$0" "$1" >/tmp/ways; exec sleep infinity"#;
    let create = ["agent", "create", "f/limited", "--runtime", "exec", "--"];
    cluster.ok(&[&create[..], &["/bin/sh", "-c", script, ATTEMPTS, &port]].concat());
    assert_ways(&cluster, &port, ALL);

    cluster.ok(&["agent", "update", "f/limited", "--network", "internet"]);
    assert_ways(&cluster, &port, "own public end\n");
    cluster.ok(&["agent", "update", "f/limited", "--network", "local"]);
    assert_ways(&cluster, &port, "own end\n");
    assert_answer(&call(&cluster, "f/limited", "main/chat/completions", "m", true), 200, "hello");

    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_active(1);
    cluster.wait_ready_anywhere("f/limited", 60);
    assert_ways(&cluster, &port, "own end\n");
    cluster.ok(&["agent", "update", "f/limited", "--network", "all"]);
    assert_ways(&cluster, &port, ALL);
}
