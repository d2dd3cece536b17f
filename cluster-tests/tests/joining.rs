//! Addresses of nodes: valid ones, invalid ones that are refused before a token is spent, and nodes
//! that can no longer be called at their own address. Then nodes that join and leave.

use std::fs;

use cluster_tests::{CALM, Cluster, Said, until};
use fleet_client::{Context, Identity, connect_node};
use fleet_proto::{
    error::reason,
    host::{TailLogsRequest, log_service_client::LogServiceClient},
};
use fleet_types::NodeId;

/// Runs `ip` on a host.
fn ip(cluster: &Cluster, number: u32, args: &[&str]) {
    let ended = cluster.spawn_on(number, "ip", args).wait();
    assert!(ended.is_ok_and(|status| status.success()), "{args:?}");
}

/// Gives each host and the operator an IPv6 address in addition to the IPv4 address:
/// `fd00::NUMBER`.
fn add_ipv6(cluster: &Cluster) {
    let add = |address: &str, device: &str| {
        ["-6", "addr", "add", address, "dev", device, "nodad"].map(str::to_owned)
    };
    for host in &cluster.hosts {
        let add = add(&format!("fd00::{}/64", host.number), "eth0");
        ip(cluster, host.number, &add.each_ref().map(String::as_str));
    }
    let add = add("fd00::fe/64", "br0");
    let mut operator = cluster.spawn_at_switch("ip", &add.each_ref().map(String::as_str));
    assert!(operator.wait().is_ok_and(|status| status.success()));
}

fn init(cluster: &Cluster, advertise: &str) -> Said {
    let context = cluster.context();
    let context = context.to_str().expect("a path in UTF-8");
    let place = ["--advertise", advertise, "--name", "n1", "--profile", "fast", "--no-start"];
    cluster.on(1, &[&["--context", context, "init"][..], &place].concat(), "")
}

fn join(cluster: &Cluster, number: u32, target: &str, advertise: &str, token: &str) -> Said {
    let name = format!("n{number}");
    let place = ["--advertise", advertise, "--name", &name, "--token-file", "-", "--no-start"];
    cluster.on(number, &[&["join", target][..], &place].concat(), token)
}

#[test]
fn nodes_call_each_other_by_ipv6() {
    let mut cluster = Cluster::hosts(2);
    add_ipv6(&cluster);
    let made = init(&cluster, "fd00::1");
    assert_eq!(made.code, 0, "{made:?}");
    cluster.start(1);
    cluster.wait_active(1);
    let token = cluster.token(&[]);
    let joined = join(&cluster, 2, "fd00::1", "[fd00::2]", &token);
    assert_eq!(joined.code, 0, "{joined:?}");
    cluster.start(2);
    cluster.wait_active(2);
    assert_eq!(cluster.json(&["node", "get", "n2"])["node"]["apiAddress"], "[fd00::2]:7400");
}

#[test]
fn init_refuses_invalid_addresses() {
    let cluster = Cluster::hosts(1);
    for (advertise, way_out) in [
        ("not a host", "10.0.0.1"),
        ("::", "`ip address`"),
        ("0.0.0.0:7400", "`ip address`"),
        ("10.87.0.1:0", "10.87.0.1:7400"),
        ("10.87.0.1:65534", "up to 65533"),
        ("fd00::1:7400", "[fd00::1]:7400"),
        ("tcp://10.87.0.1", "10.0.0.1"),
    ] {
        let said = init(&cluster, advertise);
        assert_eq!(said.code, 1, "{advertise}: {said:?}");
        let is_clear = said.err.contains(&format!("{advertise:?}")) && said.err.contains(way_out);
        assert!(is_clear, "{advertise}: {said:?}");
        assert!(!cluster.context().exists(), "{advertise} left a context");
        assert_eq!(fs::read_dir(cluster.folder(1, "data")).unwrap().count(), 0, "{advertise}");
    }
    // Spaces, the scheme and the slash leave no doubt about the address. The address does not
    // belong to this machine, which may be intended, so `init` only warns.
    let made = init(&cluster, " http://10.87.0.9:7400/");
    assert_eq!(made.code, 0, "{made:?}");
    assert!(made.err.contains("warning: 10.87.0.9 is not an address of this machine"), "{made:?}");
    let node = fs::read_to_string(cluster.folder(1, "data").join("node.json")).unwrap();
    assert!(node.contains("\"10.87.0.9:7402\""), "{node}");
}

#[test]
fn a_refused_join_spends_nothing() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.add_hosts(2);
    let token = cluster.token(&[]);
    for (target, advertise, code, says) in [
        ("10.87.0.1", "not a host", 1, "--advertise: \"not a host\""),
        ("10.87.0.1", "10.87.0.1", 1, "a node that is in the cluster already"),
        ("10.87.0.1", "10.87.0.1:7402", 5, "[NODE_ADDRESS_TAKEN]"),
        ("10.87.0.1", "127.0.0.1", 5, "[ADDRESS_INVALID]"),
        ("10.87.0.1", "localhost", 5, "[ADDRESS_INVALID]"),
        ("10.87.0.1:0", "10.87.0.2", 1, "10.87.0.1:7400"),
        ("10.87.0.1:7401", "10.87.0.2", 3, "join at 10.87.0.1:7400"),
        ("10.87.0.1:7402", "10.87.0.2", 3, "join at 10.87.0.1:7400"),
        ("10.87.0.1:7399", "10.87.0.2", 3, "nothing answers at 10.87.0.1:7399"),
    ] {
        let said = join(&cluster, 2, target, advertise, &token);
        assert_eq!(said.code, code, "{target} {advertise}: {said:?}");
        assert!(said.err.contains(says), "{target} {advertise}: {said:?}");
    }
    let nodes = cluster.json(&["node", "list"]);
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), 1, "{nodes}");

    let joined = join(&cluster, 2, "https://10.87.0.1", "10.87.0.2", &token);
    assert_eq!(joined.code, 0, "the one use of the token is gone: {joined:?}");
    let other = cluster.token(&[]);
    let again = join(&cluster, 2, "10.87.0.1", "10.87.0.2", &other);
    assert!(again.code == 1 && again.err.contains("already belongs to node"), "{again:?}");
    assert!(again.err.contains("node remove n2"), "{again:?}");
    cluster.add_hosts(3);
    assert_eq!(join(&cluster, 3, "10.87.0.1", "10.87.0.3", &other).code, 0);
}

#[test]
fn a_lone_node_goes_on_at_another_address() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.end(1, "TERM");
    let said = cluster.cli(&["status", "--connect-timeout", "1"]);
    assert_eq!(said.code, 3, "{said:?}");
    assert!(said.err.contains("10.87.0.1:7400 does not answer (connection refused)"), "{said:?}");

    ip(&cluster, 1, &["addr", "add", "10.87.0.33/24", "dev", "eth0"]);
    ip(&cluster, 1, &["addr", "del", "10.87.0.1/24", "dev", "eth0"]);
    cluster.start(1);
    until(30, "a lease", || cluster.log(1).matches("this node is ready").nth(1).map(drop));
    until(30, "the reason", || {
        cluster.log(1).contains("this node cannot call itself").then_some(())
    });
    // A new context works on the machine, whatever its address is now.
    let own = ["--context", "/etc/fleet-cluster/own.json"];
    let on_it = |args: &[&str]| cluster.on(1, &[&own[..], args].concat(), "");
    assert_eq!(on_it(&["context"]).code, 0);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sleep", "infinity"];
    let created = on_it(&create);
    assert_eq!(created.code, 0, "{created:?}");
    until(30, "an agent that runs", || {
        on_it(&["agent", "get", "f/a", "-o", "json"]).out.contains("STATE_READY").then_some(())
    });
    let status = on_it(&["status"]);
    assert_eq!(status.code, 6, "{status:?}");
    let says = "cannot be called at its address 10.87.0.1:7401";
    assert!(status.out.contains(says) && status.out.contains("[NODE_UNREACHABLE]"), "{status:?}");
}

#[test]
fn a_cut_off_node_logs_the_addresses_that_it_tried() {
    let cluster = Cluster::formed(2, "fast");
    cluster.cut(2);
    let said_once = |what: &str, address: &str| {
        until(30, what, || {
            let log = cluster.log(2);
            let lines: Vec<&str> = log.lines().filter(|line| line.contains(what)).collect();
            assert!(lines.len() < 2, "{lines:?}");
            lines.first().map(|line| assert!(line.contains(address), "{line}"))
        });
    };
    said_once("no leader renews this node's lease", "node 1 at 10.87.0.1:7402");
    said_once("no leader registers this node", "node 1 at 10.87.0.1:7401");
}

/// Asks the fourth host for logs as another host does. Returns the reason of the refusal.
fn ask_as_node(cluster: &Cluster, number: u32) -> Option<String> {
    let folder = cluster.folder(number, "data");
    let own = |file: &str| fs::read_to_string(folder.join(file)).expect("the node has joined");
    let context = cluster.context();
    let operator = Context::load(&context).expect("the operator's context");
    let operator = operator.identity(&context).expect("the operator's certificate");
    let identity =
        Identity { certificate_pem: own("node.crt"), key_pem: own("node.key"), ..operator };
    let nodes = cluster.json(&["node", "list"]);
    let mut nodes = nodes["nodes"].as_array().expect("a list").iter();
    let asked = nodes.find(|node| node["displayName"] == "n4").expect("the fourth host");
    let asked = asked["name"].as_str().and_then(|name| name.strip_prefix("nodes/"));
    let asked = NodeId(asked.and_then(|id| id.parse().ok()).expect("the node's number"));
    let refused = cluster.beside(async move {
        let channel = connect_node(&identity, asked, "10.87.0.4:7400").expect("an address");
        LogServiceClient::new(channel).tail_logs(TailLogsRequest::default()).await
    });
    let refused = refused.expect_err("the request names no agent");
    reason(&refused)
}

#[test]
fn a_worker_refuses_removed_nodes_and_answers_new_ones() {
    let mut cluster = Cluster::formed(5, "fast");
    let removed = Some("NODE_NOT_FOUND".to_owned());
    assert_ne!(ask_as_node(&cluster, 5), removed);
    cluster.end(5, "TERM");
    until(20, "the node's removal", || {
        (cluster.cli(&["node", "remove", "n5"]).code == 0).then_some(())
    });
    until(5, "the refusal", || (ask_as_node(&cluster, 5) == removed).then_some(()));

    cluster.add_hosts(6);
    let token = cluster.token(&[]);
    let joined = cluster.join_at(6, &token, "10.87.0.1:7400");
    assert_eq!(joined.code, 0, "{joined:?}");
    assert_ne!(ask_as_node(&cluster, 6), removed);
}
