//! No acknowledged write is lost while a node within reach has it, whatever clocks, old disks and
//! restarts do. Every other loss is named.

use std::{
    fs,
    path::PathBuf,
    process::Command,
    time::{Duration, SystemTime},
};

use cluster_tests::{Cluster, host_of, until};

use crate::descent::power_on;

/// Appends each message to a file, and replies with the whole file.
const REMEMBER: &str = r#"printf '%s ' "$(cat)" >>~/memory; cat ~/memory"#;
/// Counts in HOME, and repeats each number in the file `$0` once its acknowledgement has left.
const COUNT: &str = r#"while sleep 1; do
  echo $(($(cat count || echo 0) + 1)) >new && mv new count
  curl -fs -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync && cat count >>$0
done"#;

/// Returns three voters, of which only `n3` has the agent `f/a`.
fn with_agent(hosts: Cluster, profile: &str, runtime: &str, command: &[&str]) -> Cluster {
    let cluster = hosts.form(3, profile);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    let create = ["agent", "create", "f/a", "--runtime", runtime, "--allow-overcommit", "--"];
    cluster.ok(&[&create[..], command].concat());
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "uncordon", node])));
    cluster
}

fn remembering() -> Cluster {
    with_agent(Cluster::hosts(3), "fast", "command", &["sh", "-c", REMEMBER])
}

/// Sends a word, and returns all words that the agent remembers.
fn send(cluster: &Cluster, word: &str) -> String {
    until(60, "an answer of the agent", || {
        let said = cluster.cli(&["agent", "send", "f/a", word]);
        (said.code == 0).then(|| said.out.trim().to_owned())
    })
}

/// Returns the HOME of the agent, once it runs under a later generation than the first.
fn memory_after_takeover(cluster: &Cluster) -> String {
    let agent = until(60, "a start with another HOME", || {
        let agent = cluster.agents()?.pop()?;
        (agent["state"] == "STATE_READY" && agent["generation"] != "1").then_some(agent)
    });
    let home = cluster.folder(host_of(&agent), "fleets").join("f/a/memory");
    fs::read_to_string(home).unwrap().trim().to_owned()
}

fn store(cluster: &Cluster, host: u32) -> PathBuf {
    cluster.folder(host, "fleets").join(".homes/f/a")
}

/// Returns the first of `hosts` whose copy has a word.
fn keeper_of(cluster: &Cluster, hosts: &[u32], word: &str) -> u32 {
    let has = |host: &u32| {
        fs::read_to_string(store(cluster, *host).join("copy/memory"))
            .is_ok_and(|it| it.contains(word))
    };
    until(30, "a copy of the word", || hosts.iter().copied().find(has))
}

fn names_loss(cluster: &Cluster) -> bool {
    let status = until(30, "the status", || cluster.status());
    status.problems.iter().any(|it| it.is_loss)
}

/// Lets `n3` acknowledge a word that the returned image of its disk lacks.
fn with_old_image() -> (Cluster, PathBuf) {
    let cluster = remembering();
    send(&cluster, "early");
    let image = cluster.shared().join("image");
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-a").arg(cluster.folder(3, "fleets")).arg(&image).status().unwrap().success()
    );
    send(&cluster, "late");
    // The hold keeps the agent on the node while the node is away.
    cluster.ok(&["node", "hold", "n3", "--for", "3m"]);
    (cluster, image)
}

fn put_image_back(cluster: &Cluster, image: &std::path::Path) {
    for folder in ["f", ".homes"] {
        fs::remove_dir_all(cluster.folder(3, "fleets").join(folder)).unwrap();
    }
    cluster.restore(3, "fleets", image);
}

#[test]
fn the_newest_copy_wins_although_an_older_one_has_a_later_date() {
    let mut cluster = remembering();
    send(&cluster, "early");
    let former = keeper_of(&cluster, &[1, 2], "early");
    cluster.ok(&["node", "drain", &format!("n{former}")]);
    let keeper = keeper_of(&cluster, &[3 - former], "early");
    cluster.ok(&["node", "uncordon", &format!("n{former}")]);
    until(30, "a word that only the new keeper gets", || {
        send(&cluster, "late");
        let copy = |host| fs::read_to_string(store(&cluster, host).join("copy/memory")).unwrap();
        (copy(former).len() < copy(keeper).len()).then_some(())
    });
    let all = send(&cluster, "last");
    [3, former].into_iter().for_each(|host| cluster.power_off(host));
    // So the label looks to a machine that boots with a clock that is behind.
    let label = fs::File::open(store(&cluster, former).join("copy.json")).unwrap();
    label.set_modified(SystemTime::now() + Duration::from_secs(600)).unwrap();
    cluster.end(keeper, "KILL");
    power_on(&mut cluster, former);
    cluster.start(keeper);
    cluster.point_at(&[1, 2]);
    assert_eq!(memory_after_takeover(&cluster), all);
    assert!(!names_loss(&cluster));
}

#[test]
fn an_agent_whose_disk_went_back_continues_with_its_copy() {
    let (mut cluster, image) = with_old_image();
    (1..=3).for_each(|host| cluster.power_off(host));
    put_image_back(&cluster, &image);
    (1..=3).for_each(|host| power_on(&mut cluster, host));
    assert_eq!(memory_after_takeover(&cluster), "early late");
    assert!(!names_loss(&cluster));
}

#[test]
fn a_disk_that_went_back_while_the_keeper_was_away_is_a_named_loss() {
    let (mut cluster, image) = with_old_image();
    let keeper = keeper_of(&cluster, &[1, 2], "late");
    [3, keeper].into_iter().for_each(|host| cluster.power_off(host));
    put_image_back(&cluster, &image);
    power_on(&mut cluster, 3);
    cluster.point_at(&[3]);
    assert!(!send(&cluster, "next").contains("late"));

    power_on(&mut cluster, keeper);
    until(30, "the loss", || names_loss(&cluster).then_some(()));
    assert_eq!(cluster.agent("f/a")["newerHomeNode"], format!("n{keeper}"));
    let mut search = Command::new("grep");
    assert!(search.args(["-rq", "late"]).arg(store(&cluster, keeper)).status().unwrap().success());
}

#[test]
fn a_home_that_returns_with_further_writes_is_shown_and_is_no_loss() {
    let mut cluster = remembering();
    send(&cluster, "early");
    cluster.power_off(3);
    fs::write(cluster.folder(3, "fleets").join("f/a/draft"), "nobody acknowledged this").unwrap();
    cluster.point_at(&[1, 2]);
    assert_eq!(memory_after_takeover(&cluster), "early");
    power_on(&mut cluster, 3);
    until(30, "the note", || {
        cluster
            .ok(&["agent", "get", "f/a"])
            .contains("n3 has writes that this HOME lacks")
            .then_some(())
    });
    assert!(cluster.ok(&["agent", "events", "f/a"]).contains("HOME_WRITES_FOUND"));
    assert!(!names_loss(&cluster));
    cluster.ok(&["agent", "home", "dismiss", "f/a"]);
    assert!(!cluster.ok(&["agent", "get", "f/a"]).contains("has writes"));
}

#[test]
fn a_node_that_nobody_can_call_is_fenced_although_no_leader_lasts() {
    let hosts = Cluster::hosts(3).timers("sick_after_ms = 12000");
    let acknowledged = hosts.shared().join("acknowledged");
    let command = ["sh", "-c", COUNT, acknowledged.to_str().unwrap()];
    let mut cluster = with_agent(hosts, "default", "exec", &command);
    let numbers = || {
        fs::read_to_string(&acknowledged)
            .unwrap_or_default()
            .lines()
            .map(|it| it.parse().unwrap())
            .collect::<Vec<u32>>()
    };
    until(30, "acknowledgements", || (numbers().len() > 1).then_some(()));
    cluster.point_at(&[1, 2]);
    cluster.drop_inbound(3, "dport 7400-7402");
    // No leader sees the fault for as long as `sick_after_ms`.
    let has_moved = (0..8).any(|_| {
        std::thread::sleep(Duration::from_secs(9));
        let leader = cluster.leader();
        if leader != 3 {
            cluster.end(leader, "TERM");
            cluster.start(leader);
        }
        (1..=2).any(|host| cluster.folder(host, "fleets").join("f/a/count").exists())
    });
    assert!(has_moved, "the agent has stayed on the sick node");
    let before = numbers().len();
    until(30, "further acknowledgements", || (numbers().len() > before).then_some(()));
    assert!(numbers().is_sorted_by(|one, next| one < next), "{:?}", numbers());
    assert!(!names_loss(&cluster));
}
