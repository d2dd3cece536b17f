//! Several versions of a runtime side by side, from the installation to the processes.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, until};
use serde_json::Value;

/// Definition of a runtime whose versions lie in directories of their own.
const DEFINITION: &str = r#"
name = "fake"
description = "for a test"
ports = 1
command = ["{fake}/run"]
requires = ["{fake}/run"]
version = { file = "{fake}/about.json", pointer = "/version" }
probe = { kind = "none" }
policy = { backoff_min_ms = 100 }
preflight = { command = ["{fake}/check"], timeout_s = 10 }
"#;

/// Notes its version in HOME, and refuses a HOME that a newer version has used.
const RUN: &str = "used=$(tail -n 1 memory 2>/dev/null)\n\
                   if [ \"${used:-0}\" \\> \"$version\" ]; then echo \"too new: $used\"; exit 78; fi\n\
                   echo \"$version\" >>memory\nexec sleep infinity\n";

/// Returns the directory with the versions of a host.
fn root(cluster: &Cluster, host: u32) -> PathBuf {
    cluster.folder(host, "versions")
}

/// Installs a version on a host, in which `run` and `check` are shell scripts.
fn install_with(cluster: &Cluster, host: u32, version: &str, run: &str, check: &str) {
    let directory = root(cluster, host).join(format!("fake-{version}"));
    fs::create_dir_all(&directory).expect("a folder of ours");
    for (name, script) in [("check", check), ("run", run)] {
        let path = directory.join(name);
        fs::write(&path, format!("#!/bin/sh\nversion={version}\n{script}"))
            .expect("a file of ours");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("a file of ours");
    }
    let about = format!("{{\"version\": \"{version}\"}}");
    fs::write(directory.join("about.json"), about).expect("a file of ours");
}

fn install(cluster: &Cluster, host: u32, version: &str) {
    install_with(cluster, host, version, RUN, "exit 0\n");
}

/// Creates hosts that know the runtime, without any version yet.
fn hosts(count: u32) -> Cluster {
    let cluster = Cluster::hosts(count).timers(SHORT_TRIAL);
    for host in 1..=count {
        let root = root(&cluster, host);
        fs::create_dir_all(root.join("runtimes")).expect("a folder of ours");
        fs::write(root.join("runtimes/fake.toml"), DEFINITION).expect("a file of ours");
        let (runtimes, paths) = (root.join("runtimes"), root.join("fake-{version}"));
        let settings =
            format!("runtime_dirs = [{runtimes:?}]\nruntime_variables = {{ fake = {paths:?} }}\n");
        cluster.configure(host, &settings);
    }
    cluster
}

/// Returns the versions that a node reports.
fn installed(cluster: &Cluster, node: &str) -> Vec<String> {
    let node = cluster.json(&["node", "get", node])["node"].clone();
    let runtimes = node["installedRuntimes"].as_array().cloned().unwrap_or_default();
    let fake = runtimes.into_iter().find(|runtime| runtime["name"] == "fake");
    let versions = fake.and_then(|fake| fake["versions"].as_array().cloned()).unwrap_or_default();
    versions.iter().filter_map(|version| Some(version.as_str()?.to_owned())).collect()
}

fn version(agent: &Value) -> &str {
    agent["spec"]["version"].as_str().unwrap_or_default()
}

/// Waits until an agent is ready and has noted these versions in its HOME.
fn wait_memory(cluster: &Cluster, agent: &str, expected: &str) {
    let memory = |path: &Path| fs::read_to_string(path.join(agent).join("memory"));
    until(30, &format!("{agent} with {expected:?}"), || {
        let host = cluster.wait_ready_anywhere(agent, 30);
        let found = memory(&cluster.folder(host, "fleets")).ok()?;
        (found.split_whitespace().collect::<Vec<_>>().join(" ") == expected).then_some(())
    });
}

#[test]
fn an_agent_keeps_its_version_until_its_owner_changes_it() {
    let cluster = hosts(1);
    install(&cluster, 1, "1.0");
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", "fake"]);
    assert_eq!(
        (installed(&cluster, "n1"), version(&cluster.agent("f/a"))),
        (vec!["1.0".into()], "1.0")
    );

    install(&cluster, 1, "2.0");
    until(30, "both versions", || (installed(&cluster, "n1") == ["2.0", "1.0"]).then_some(()));
    let pid = cluster.agent("f/a")["pid"].to_string();
    assert!(Command::new("kill").args(["-9", &pid]).status().expect("kill").success());
    wait_memory(&cluster, "f/a", "1.0 1.0");
    cluster.ok(&["agent", "restart", "f/a"]);
    wait_memory(&cluster, "f/a", "1.0 1.0 1.0");
    cluster.ok(&["agent", "create", "f/b", "--runtime", "fake"]);
    assert_eq!(version(&cluster.agent("f/b")), "2.0", "a new agent gets the newest version");

    // Upgrade the agent, and go back. The agent gets the HOME that it had before the upgrade.
    let dry = cluster.ok(&["agent", "update", "f/a", "--version", "2.0", "--dry-run"]);
    assert!(dry.contains("version: restarts"), "{dry}");
    cluster.ok(&["agent", "update", "f/a", "--version", "2.0"]);
    wait_memory(&cluster, "f/a", "1.0 1.0 1.0 2.0");
    let undone = cluster.cli(&["change", "undo", "f"]);
    assert!(
        undone.code == 0 && undone.err.contains("lacks the last less than a minute"),
        "{undone:?}"
    );
    wait_memory(&cluster, "f/a", "1.0 1.0 1.0 1.0");
    assert_eq!(version(&cluster.agent("f/a")), "1.0");
    let states = cluster.ok(&["agent", "home", "list", "f/a"]);
    assert!(states.contains("upgrade-") && states.contains("left-"), "{states}");

    // A version that destroys the HOME and ends.
    install_with(&cluster, 1, "3.0", "echo 9 >memory\nexit 3\n", "exit 0\n");
    install_with(&cluster, 1, "4.0", RUN, "echo 'the state is too strange'\nexit 1\n");
    until(30, "four versions", || (installed(&cluster, "n1").len() == 4).then_some(()));
    let broken = cluster.cli(&["agent", "update", "f/a", "--version", "3.0"]);
    assert!(broken.code == 1 && broken.err.contains("has its previous definition"), "{broken:?}");
    wait_memory(&cluster, "f/a", "1.0 1.0 1.0 1.0 1.0");
    let refused = cluster.cli(&["agent", "update", "f/a", "--version", "4.0"]);
    let why = "version 4.0 refuses the state of the agent: the state is too strange";
    assert!(refused.code == 1 && refused.err.contains(why), "{refused:?}");
    wait_memory(&cluster, "f/a", "1.0 1.0 1.0 1.0 1.0 1.0");

    // A runtime checks an imported HOME once.
    install_with(&cluster, 1, "5.0", RUN, "echo checked >>checks\n");
    until(30, "five versions", || (installed(&cluster, "n1").len() == 5).then_some(()));
    cluster.ok(&["agent", "create", "f/c", "--runtime", "fake", "--stopped"]);
    let old = cluster.shared().join("old");
    fs::create_dir(&old).expect("a folder of ours");
    fs::write(old.join("notes"), "mine").expect("a file of ours");
    cluster.ok(&["agent", "home", "import", "f/c", old.to_str().expect("a path of ours")]);
    cluster.ok(&["agent", "start", "f/c"]);
    wait_memory(&cluster, "f/c", "5.0");
    cluster.ok(&["agent", "restart", "f/c"]);
    wait_memory(&cluster, "f/c", "5.0 5.0");
    let checks = fs::read_to_string(cluster.folder(1, "fleets").join("f/c/checks"));
    assert_eq!(checks.expect("a file of the agent"), "checked\n");
}

#[test]
fn only_nodes_with_its_version_can_run_an_agent() {
    let cluster = hosts(3);
    for host in 1..=3 {
        install(&cluster, host, "1.0");
    }
    install(&cluster, 1, "2.0");
    let cluster = cluster.form(3, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", "fake"]);
    assert_eq!(version(&cluster.agent("f/a")), "1.0", "only one of three nodes has the newer one");

    let none = cluster.cli(&["agent", "update", "f/a", "--version", "3.0"]);
    let why = "no node has version 3.0 of runtime fake; there are 2.0 (n1), 1.0 (n1, n2, n3)";
    assert!(none.code != 0 && none.err.contains(why), "{none:?}");
    let malformed = cluster.cli(&["agent", "update", "f/a", "--version", "../1.0"]);
    assert!(malformed.code != 0 && malformed.err.contains("not a version"), "{malformed:?}");
    let versionless =
        ["agent", "create", "f/c", "--runtime", "exec", "--version", "1", "--", "/bin/true"];
    let versionless = cluster.cli(&versionless);
    assert!(versionless.err.contains("runtime exec has no versions"), "{versionless:?}");

    cluster.ok(&["fleet", "update", "f", "--version", "2.0"]);
    let host = cluster.wait_ready_anywhere("f/a", 30);
    assert_eq!(
        (host, version(&cluster.agent("f/a"))),
        (1, "2.0"),
        "it moves to the node that has it"
    );
    let explained = cluster.ok(&["agent", "explain", "f/a"]);
    let why = "the agent runs version 2.0 of runtime fake, and the node has 1.0";
    assert!(explained.contains(why), "{explained}");
    let nowhere = cluster.cli(&["agent", "move", "f/a", "n2"]);
    assert!(nowhere.code != 0, "{nowhere:?}");
    cluster.ok(&["change", "undo", "f"]);
    until(30, "the older version", || (version(&cluster.agent("f/a")) == "1.0").then_some(()));
    cluster.wait_ready_anywhere("f/a", 30);
}
