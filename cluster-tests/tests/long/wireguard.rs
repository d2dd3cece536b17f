//! The guide's three rented servers, on WireGuard and with the default timers.
//!
//! `wg-quick` takes the kernel's WireGuard, and `wireguard-go` on a kernel without it.

use std::fs;

use cluster_tests::{Cluster, host_of, read_checkout, until};
use serde_json::Value;

const HOSTS: [u32; 3] = [1, 2, 3];

/// Gives a shell the host's own folders of WireGuard.
const OWN_FOLDERS: &str = "set -e; mkdir -p -m 700 wireguard /run/wireguard
    mount --bind wireguard /etc/wireguard; mount -t tmpfs none /run/wireguard";

/// Runs lines on a host, and returns their output.
#[track_caller]
fn typed(cluster: &Cluster, host: u32, lines: &str) -> String {
    let said = cluster.shell(host, lines);
    assert_eq!(said.code, 0, "{lines}: {said:?}");
    said.out.trim().to_owned()
}

/// Returns the line of the guide with this beginning, from there on.
fn line_of(guide: &str, start: &str) -> String {
    guide[guide.find(start).unwrap()..].lines().next().unwrap().to_owned()
}

/// Returns the settings of a host: those of `n1` in the guide, with the numbers turned.
fn settings(guide: &str, host: u32, keys: &[String]) -> String {
    let block = guide.split("```ini").nth(1).unwrap().split("```").next().unwrap();
    let turned = |line: &str| -> String {
        let versions = HOSTS.map(|shown| {
            let real: u32 = (shown + host - 2) % 3 + 1;
            line.replace(&format!("10.80.0.{shown}"), &format!("10.80.0.{real}"))
                .replace(&format!("203.0.113.{shown}"), &format!("10.87.0.{real}"))
                .replace(&format!("KEY_OF_N{shown}"), &keys[real as usize - 1])
        });
        let changed = versions.iter().find(|it| *it != line);
        changed.map_or(line, String::as_str).trim().to_owned() + "\n"
    };
    block.lines().map(turned).collect()
}

/// Returns the agent as a host sees it, if the agent is ready.
fn ready_agent(cluster: &Cluster, host: u32) -> Option<Value> {
    let said = cluster.shell(host, "fleet-cluster agent get f/a -o json");
    let answer: Value = serde_json::from_str(&said.out).ok()?;
    (answer["agent"]["state"] == "STATE_READY").then(|| answer["agent"].clone())
}

#[test]
fn an_agent_fails_over_between_three_rented_servers() {
    let manual = read_checkout("docs/guides/install.md");
    let (_, guide) = manual.split_once("## Three rented servers").unwrap();
    let mut cluster = Cluster::hosts(3);
    let make_key = format!("{OWN_FOLDERS}\n{}", line_of(guide, "(umask"));
    let keys = HOSTS.map(|host| typed(&cluster, host, &make_key));
    for host in HOSTS {
        let file = cluster.folder(host, "wireguard/wg0.conf");
        fs::write(file, settings(guide, host, &keys)).unwrap();
        typed(&cluster, host, &format!("{OWN_FOLDERS}\nwg-quick up wg0 >log 2>&1 || ! cat log"));
    }

    let init = line_of(guide, "fleet-cluster init");
    typed(&cluster, 1, &format!("{init} --name n1 --no-start"));
    cluster.start(1);
    typed(&cluster, 1, "fleet-cluster node wait-ready --timeout 60");
    let pasted = typed(&cluster, 1, &line_of(guide, "fleet-cluster token create"));
    for host in [2, 3] {
        let shown = line_of(guide, &format!("n{host}# "));
        let (_, added) = shown.split_once("--token-file -").unwrap();
        typed(&cluster, host, &format!("{pasted}{added} --name n{host} --no-start"));
        cluster.start(host);
        typed(&cluster, host, "fleet-cluster node wait-ready --timeout 60");
    }
    for host in HOSTS {
        let listeners = typed(&cluster, host, "ss -Hltn 'sport >= 7400 and sport <= 7402'");
        let private = listeners.matches(&format!(" 10.80.0.{host}:")).count();
        assert_eq!([private, listeners.lines().count()], [3, 3], "{listeners}");
    }

    let create = r#"set -e; fleet-cluster fleet create f
        fleet-cluster agent create f/a --runtime exec -- \
            sh -c 'echo $FLEET_NODE_NAME >>visits; echo $(cat visits); exec sleep infinity'"#;
    typed(&cluster, 1, create);
    let lost = until(60, "a copy of the HOME", || {
        let agent = ready_agent(&cluster, 1)?;
        agent["homeCopies"][0].is_object().then(|| host_of(&agent))
    });
    let sync = r#"fleet-cluster agent exec -n f/a -- sh -c \
        'echo "Authorization: Bearer $FLEET_KEY" | curl -fsS -X POST -H @- "$FLEET_URL/home/sync"'"#;
    typed(&cluster, 1, &format!("set -e; {sync}\nfleet-cluster node may-stop n{lost} --wait 2m"));
    cluster.power_off(lost);
    let other = lost % 3 + 1;
    until(90, "the agent with its file on another server", || {
        let heir = ready_agent(&cluster, other).map(|it| host_of(&it)).filter(|it| *it != lost)?;
        let logs = cluster.shell(other, "fleet-cluster agent logs f/a --lines 1").out;
        (logs.contains(&format!("n{lost}")) && logs.trim().ends_with(&format!(" n{heir}")))
            .then_some(())
    });
}
