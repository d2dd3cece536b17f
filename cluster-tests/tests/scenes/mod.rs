//! The same scenes run on the last release and on this build, and must give the same results.
//!
//! The scenes are in `cluster-tests/scenes`. `steps.rs` reads them, and `compare.rs` judges.

mod compare;
mod steps;

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use cluster_tests::{CALM, Cluster, binary, read_checkout, release, until};
use fleet_proto::v1::node::State;

use self::{
    compare::{Masks, Seen, judge},
    steps::{Ground, Step},
};
use crate::{entries::open_entry, models::Provider, upgrade::LAST_RELEASE};

const TIMERS: &str = "change_trial_ms = 2000, usage_pause_ms = 1000";
/// Longest time for one step, in seconds.
const STEP_SECONDS: &str = "90";

/// Reads a file of the scenes. Tests run in the folder of their package.
fn read(file: &str) -> String {
    fs::read_to_string(Path::new("scenes").join(file)).unwrap()
}

fn form(nodes: u32, daemon: &Path) -> Cluster {
    let mut cluster = Cluster::hosts(nodes).timers(TIMERS);
    (1..=nodes).for_each(|host| cluster.set_program(host, daemon));
    open_entry(&cluster);
    let runner: PathBuf = cluster.context().with_file_name("fleet-runner");
    fs::remove_file(&runner).unwrap();
    fs::copy(daemon.with_file_name("fleet-runner"), runner).unwrap();
    let mut cluster = cluster.form(1, CALM);
    // A release lacks the calm profile, so a second voter would bring elections on a busy machine.
    for host in 2..=nodes {
        assert_eq!(cluster.join(host, &cluster.token(&["--role", "worker"])).code, 0);
        cluster.start(host);
    }
    until(60, "all nodes", || {
        cluster.nodes()?.iter().all(|node| node.state() == State::Active).then_some(())
    });
    cluster
}

/// Runs the steps with one command line, and returns their results.
fn play(steps: &[Step], cluster: &Cluster, command_line: &Path, masks: &Masks) -> Vec<Seen> {
    let _provider = Provider::start(cluster);
    let prelude: String = read("prelude.sh");
    let programs = command_line.parent().unwrap().display();
    let run = |step: &Step| {
        let mut shell = cluster.command_at_switch("timeout");
        shell.args([STEP_SECONDS, "bash", "-c", &format!("{prelude}\n{}", step.script)]);
        shell.env("PATH", format!("{programs}:{}", env::var("PATH").unwrap()));
        shell.env("FLEET_CLUSTER_CONTEXT", cluster.context()).current_dir(cluster.shared());
        masks.read(&shell.stdin(Stdio::null()).output().unwrap())
    };
    steps.iter().map(run).collect()
}

fn assert_quoted(ground: &Ground) {
    let Ground::Manual { page, words } = ground else { return };
    let shown =
        Command::new("git").args(["show", &format!("{LAST_RELEASE}:{page}")]).output().unwrap();
    let text = String::from_utf8_lossy(&shown.stdout).replace('\n', " ");
    assert!(text.contains(words), "{page} of the last release does not say: {words}");
}

fn assert_agrees(scene: &str, nodes: u32) {
    let steps: Vec<Step> = steps::parse(&read(scene));
    let masks = Masks::parse(&read("masks.txt"));
    steps.iter().filter_map(|it| it.correction.as_ref()?.ground.as_ref()).for_each(assert_quoted);
    let old: PathBuf = release(LAST_RELEASE);
    let new: PathBuf = binary();
    let clusters =
        [(form(nodes, &old), &old), (form(nodes, &new), &new), (form(nodes, &new), &old)];
    let [released, built, mixed] = thread::scope(|scope| {
        let players = clusters.each_ref().map(|(cluster, command_line)| {
            scope.spawn(|| play(&steps, cluster, command_line, &masks))
        });
        players.map(|player| player.join().unwrap())
    });
    let mut faults: Vec<String> = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        if let Err(fault) = judge(step, &released[at], &built[at], &mixed[at]) {
            faults.push(format!("{scene}:{}: {}\n{fault}", step.line, step.script));
        }
    }
    assert!(faults.is_empty(), "steps that differ:\n\n{}", faults.join("\n\n"));
}

#[test]
fn agents_agree_with_the_last_release() {
    assert_agrees("agents.scene", 2);
}

#[test]
fn manifests_agree_with_the_last_release() {
    assert_agrees("manifests.scene", 1);
}

#[test]
fn tasks_agree_with_the_last_release() {
    assert_agrees("tasks.scene", 1);
}

#[test]
fn chats_agree_with_the_last_release() {
    assert_agrees("chats.scene", 1);
}

#[test]
fn the_upgrade_guide_lists_exactly_the_corrections_of_the_scenes() {
    let files = fs::read_dir("scenes").unwrap().map(|entry| entry.unwrap().path());
    let shown: BTreeSet<String> = files
        .filter(|file| file.extension().is_some_and(|it| it == "scene"))
        .flat_map(|file| steps::parse(&fs::read_to_string(file).unwrap()))
        .filter_map(|step| Some(step.correction?.name))
        .collect();
    let guide: String = read_checkout("docs/reference/upgrade-notes.md");
    let section = guide.split("\n#").find(|it| it.starts_with("## Corrections for programs"));
    let rows = section.unwrap().lines().filter_map(|line| line.strip_prefix("| "));
    let listed: BTreeSet<String> =
        rows.skip(1).map(|row| row.split(" |").next().unwrap().to_owned()).collect();
    assert_eq!(listed, shown);
}
