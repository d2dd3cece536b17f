//! Notifiers tell of a cause once, and once of its end.

use std::fs;

use cluster_tests::{Cluster, until};
use serde_json::Value;

use crate::{
    overview::{Running, at_switch},
    secrets::on_disks,
};

const TARGETS: &str = "http://10.87.0.254:8088";
/// The secret part of all addresses.
const SECRET: &str = "U2VjcmV0T2ZUYXJnZXRz";

/// Prints the signature of the body `$3` at the time `$2` with the key `$1`.
const SIGN: &str = r#"import hmac, sys
print(hmac.new(sys.argv[1].encode(), f"{sys.argv[2]}.{sys.argv[3]}".encode(), "sha256").hexdigest())"#;

/// Returns the requests so far whose path has one text, and whose body has another.
fn requests(cluster: &Cluster, path: &str, text: &str) -> Vec<Value> {
    let lines = fs::read_to_string(cluster.shared().join("requests")).unwrap_or_default();
    let has = |it: &Value, field: &str, text: &str| it[field].as_str().unwrap().contains(text);
    let all = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.filter(|it| has(it, "path", path) && has(it, "body", text)).collect()
}

/// Adds a notifier of each kind, and returns the key of the webhook.
fn add_notifiers(cluster: &Cluster) -> String {
    let add =
        |args: &[&str], input: &str| cluster.cli_with(&[&["notify", "add"], args].concat(), input);
    let refused = until(30, "an answer of the targets", || {
        Some(add(&["slack"], &format!("{TARGETS}/wrong/{SECRET}")))
            .filter(|it| it.err.contains("404"))
    });
    assert!(refused.code != 0 && !refused.err.contains(SECRET), "{refused:?}");
    assert!(add(&["slack"], "hooks.example.com/x").err.contains("https://"));
    let api = format!("{TARGETS}/busy");
    let telegram =
        add(&["telegram", "--chat", "-100123", "--api", &api], &format!("1:{SECRET}\r\n"));
    assert_eq!(telegram.code, 0, "{telegram:?}");
    for kind in ["slack", "discord", "heartbeat"] {
        assert_eq!(add(&[kind], &format!("{TARGETS}/{kind}/{SECRET}")).code, 0);
    }
    add(&["webhook", "--sign"], &format!("{TARGETS}/webhook/{SECRET}")).out.trim().to_owned()
}

#[test]
fn a_lost_node_is_one_message_and_one_at_its_end() {
    let timers = "notify_after_ms = 3000, notify_calm_ms = 3000";
    let mut cluster = Cluster::hosts(3).timers(timers).form(3, "default");
    let file = cluster.shared().join("requests");
    let program = ["-c", include_str!("../agents/targets.py"), file.to_str().unwrap()];
    let targets = Running(cluster.spawn_at_switch("python3", &program));
    cluster.ok(&["fleet", "create", "f"]);
    (1..=6).for_each(|number| cluster.create_sleeper(&format!("f/a{number}")));
    let key = add_notifiers(&cluster);
    let leader = cluster.leader();
    let lost = leader % 3 + 1;
    cluster.point_at(&[leader]);
    let wait_told = |cluster: &Cluster, text: &str| {
        for path in ["sendMessage", "slack", "discord", "webhook"] {
            let accepted =
                || requests(cluster, path, text).iter().filter(|it| it["status"] == 200).count();
            until(30, &format!("{text} at {path}"), || (accepted() > 0).then_some(()));
            assert_eq!(accepted(), 1, "{text} at {path}");
        }
    };

    cluster.power_off(lost);
    let problem = format!("Problem: n{lost} is lost");
    wait_told(&cluster, &problem);
    let attempts = requests(&cluster, "sendMessage", "");
    assert!(attempts[2]["time"].as_f64().unwrap() - attempts[1]["time"].as_f64().unwrap() >= 5.0);
    let webhook = requests(&cluster, "webhook", &problem).remove(0);
    let body = webhook["body"].as_str().unwrap();
    assert!(body.contains("NO_SPARE_VOTER") && body.contains(". Of its "), "{body}");
    let (time, signature) = webhook["signature"].as_str().unwrap()[2..].split_once(",v1=").unwrap();
    assert_eq!(at_switch(&cluster, &["python3", "-c", SIGN, &key, time, body]).trim(), signature);

    // This change is committed after the record of the last message.
    until(30, "a sent message", || {
        (!cluster.ok(&["notify", "list"]).contains("429")).then_some(())
    });
    cluster.ok(&["fleet", "create", "later"]);
    let beats = requests(&cluster, "heartbeat", "").len();
    cluster.end(leader, "TERM");
    cluster.start(leader);
    until(30, "further heartbeats", || {
        (requests(&cluster, "heartbeat", "").len() > beats + 2).then_some(())
    });
    cluster.power_on(lost);
    wait_told(&cluster, &format!("Over: n{lost} is lost"));
    wait_told(&cluster, &problem);

    drop(targets);
    until(30, "a failing notifier", || {
        cluster.cli(&["status"]).out.contains("notifier heartbeat cannot send").then_some(())
    });
    let shown = cluster.ok(&["notify", "list", "-o", "json"])
        + &cluster.ok(&["audit"])
        + &cluster.log(leader);
    assert!(!shown.contains(SECRET) && on_disks(&cluster, SECRET).is_empty());
    cluster.ok(&["notify", "delete", "heartbeat"]);
    assert_eq!(cluster.cli(&["notify", "test", "heartbeat"]).code, 4);
}

#[test]
fn a_time_without_a_majority_is_told_meanwhile_and_afterwards() {
    let timers = "notify_after_ms = 3000, notify_calm_ms = 3000";
    let mut cluster = Cluster::hosts(3).timers(timers).form(3, "default");
    let file = cluster.shared().join("requests");
    let program = ["-c", include_str!("../agents/targets.py"), file.to_str().unwrap()];
    let _targets = Running(cluster.spawn_at_switch("python3", &program));
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    until(30, "the target", || {
        let added = cluster.cli_with(&["notify", "add", "webhook"], &format!("{TARGETS}/hook"));
        (added.code == 0).then_some(())
    });
    let wait_told = |cluster: &Cluster, text: &str, count: usize| {
        until(30, text, || (requests(cluster, "hook", text).len() >= count).then_some(()));
        assert_eq!(requests(cluster, "hook", text).len(), count, "{text}");
    };
    let leader = cluster.leader();
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];

    // A voter that is only cut off withdraws its alarm, and the cluster records no outage.
    let route = |verb: &str| {
        for peer in [leader, others[1]].map(|host| format!("10.87.0.{host}/32")) {
            let said = cluster.shell(others[0], &format!("ip route {verb} blackhole {peer}"));
            assert_eq!(said.code, 0, "{said:?}");
        }
    };
    route("add");
    wait_told(&cluster, &format!("or n{} is cut off", others[0]), 1);
    route("del");
    wait_told(&cluster, &format!("Over: n{} reaches no majority", others[0]), 1);
    cluster.wait_ready_anywhere("f/a", 30);
    assert!(!cluster.ok(&["events"]).contains("MAJORITY_LOST"));

    others.iter().for_each(|host| cluster.power_off(*host));
    let alarm = format!("Problem: n{leader} reaches no majority");
    wait_told(&cluster, &alarm, 1);
    // The outage must be as long as the one below, because a restarted voter may win the election.
    std::thread::sleep(std::time::Duration::from_secs(7));
    for host in others {
        cluster.power_on(host);
    }
    wait_told(&cluster, "s, which ended 1 agent", 1);
    cluster.wait_active(3);
    cluster.wait_ready_anywhere("f/a", 30);
    // This change is committed after the record of the last message.
    cluster.ok(&["fleet", "create", "later"]);

    (1..=3).for_each(|host| cluster.power_off(host));
    // The outage must outlast a lease by the time that a restarted voter cannot vouch for.
    std::thread::sleep(std::time::Duration::from_secs(12));
    for host in 1..=3 {
        cluster.power_on(host);
    }
    wait_told(&cluster, "Over: the cluster had no majority for at least", 2);
    let events = cluster.ok(&["events", "--agent", "f/a"]);
    assert_eq!(events.matches("ended, because the cluster had no majority").count(), 2, "{events}");
    wait_told(&cluster, &alarm, 1);
}
