//! The command line accepts what people type, reports the result, and suggests the next command.

use std::{fs, os::unix::fs::PermissionsExt};

use cluster_tests::{CALM, Cluster, binary};

const SLEEPS: [&str; 3] = ["--", "sleep", "infinity"];

fn create(name: &str) -> [&str; 5] {
    ["agent", "create", name, "--runtime", "exec"]
}

#[test]
fn the_program_and_its_node_name_the_commit() {
    let cluster = Cluster::formed(1, CALM);
    let mut git = std::process::Command::new("git");
    let commit = git.args(["rev-parse", "--short=7", "HEAD"]).output().unwrap().stdout;
    let commit = String::from_utf8(commit).unwrap();
    // A shared build names the last commit that changed code.
    let commit = std::env::var("FLEET_CODE_COMMIT").unwrap_or(commit);
    let version = format!("{}+{}", env!("CARGO_PKG_VERSION"), commit.trim());
    // A source archive has no commit.
    let version = version.trim_end_matches('+').to_owned();
    for asked in ["version", "--version"] {
        assert_eq!(cluster.ok(&[asked]), format!("fleet-cluster {version}\n"));
    }
    assert!(cluster.ok(&["node", "list", "-o", "wide"]).contains(&version));
}

#[test]
fn one_command_takes_several_agents_and_reports_each() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    for name in ["f/a", "f/b", "f/c"] {
        cluster.ok(&[&create(name)[..], &SLEEPS].concat());
    }
    let stopped = cluster.cli(&["stop", "f/a", "f/none", "f/b"]);
    assert_eq!(stopped.code, 4, "the code is that of the failure: {stopped:?}");
    for line in ["agent f/a is stopped", "agent f/b is stopped", "error: f/none: "] {
        assert!(stopped.err.contains(line), "{line}: {stopped:?}");
    }
    let restarted = cluster.cli(&["agent", "restart", "f/a"]);
    assert!(restarted.err.contains("agent f/a was restarted on n1"), "{restarted:?}");
    let deleted = cluster.cli(&["delete", "f/a", "f/b", "f/c"]);
    assert_eq!((deleted.code, deleted.err.matches("its HOME stays").count()), (0, 3));
    assert!(!cluster.ok(&["agents"]).contains("f/"), "an agent is left");
}

#[test]
fn a_command_that_keeps_ending_is_reported_at_once() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let ends = ["--timeout", "4s", "--", "sh", "-c", "echo no model is set; exit 3"];
    let said = cluster.cli(&[&create("f/a")[..], &ends].concat());
    assert_eq!(said.code, 7, "{said:?}");
    assert!(said.err.contains("on n1: ended by itself with exit code 3, trying again"), "{said:?}");
    assert!(said.err.contains("\n  no model is set"), "{said:?}");
    assert_eq!(said.err.matches("the last it wrote").count(), 1, "the log is shown once: {said:?}");

    let script = cluster.shared().join("run.sh");
    fs::write(&script, "#!/bin/sh\nsleep infinity\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o644)).unwrap();
    let said = cluster.cli(&[&create("f/b")[..], &["--", script.to_str().unwrap()]].concat());
    assert!(said.err.contains("is not executable on node n1: `chmod +x` it"), "{said:?}");
}

#[test]
fn messages_send_people_the_right_way() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let fleet_only = cluster.cli(&["agent", "get", "f"]);
    assert!(fleet_only.err.contains("write FLEET/AGENT, like demo/a1"), "{fleet_only:?}");
    for missing in [
        &["agent", "list", "none"][..],
        &["agent", "list", "--fleet", "none"],
        &["agent", "events", "none/x"],
        &["events", "--fleet", "none"],
    ] {
        let said = cluster.cli(missing);
        assert_eq!((said.code, said.out.as_str()), (4, ""), "{missing:?}: {said:?}");
    }
    assert_eq!(cluster.cli(&["agent", "list", "f"]).code, 0, "an empty fleet is no fault");

    let unknown = cluster.cli(&["agent", "create", "f/a", "--runtime", "exce", "--", "true"]);
    assert!(unknown.err.contains("the runtimes are: claude-code, codex, command"), "{unknown:?}");
    let rehearsed = cluster.ok(&[&create("f/a")[..], &["--dry-run"], &SLEEPS].concat());
    assert_eq!(rehearsed.trim(), "f/a would go to n1");
    let nowhere = ["--dry-run", "--node-label", "rack=r1"];
    let nowhere = cluster.ok(&[&create("f/a")[..], &nowhere, &SLEEPS].concat());
    assert!(nowhere.contains("would wait for a node: no open node has rack=r1"), "{nowhere}");

    let config = cluster.cli_with(
        &["fleet", "create", "g", "--config-file", "-"],
        r#"{"models": {"apiKey": "abc", "size": "large"}}"#,
    );
    assert_eq!(config.code, 0, "{config:?}");
    let other = cluster.cli(&[&create("g/a")[..], &SLEEPS].concat());
    assert!(other.err.contains("put the agent into another fleet"), "{other:?}");
    let shown = cluster.ok(&["fleet", "get", "g"]);
    assert!(shown.contains("size: large") && !shown.contains("abc"), "{shown}");

    let typo = cluster.cli(&["status", "--ignore", "NODE_DEGRADDED"]);
    assert!(typo.code == 2 && typo.err.contains("NODE_DEGRADDED"), "{typo:?}");
}

#[test]
fn a_followed_log_ends_silently_with_its_reader() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let writes = ["--", "sh", "-c", "while echo line; do sleep 0.1; done"];
    cluster.ok(&[&create("f/a")[..], &writes].concat());
    let said = cluster.shared().join("said");
    let script = format!(
        "{} --context {} logs -f f/a 2>{said} | head -n 2; echo ${{PIPESTATUS[0]}} >>{said}",
        binary().display(),
        cluster.context().display(),
        said = said.display(),
    );
    cluster.spawn_at_switch("bash", &["-c", &script]).wait().unwrap();
    assert_eq!(fs::read_to_string(said).unwrap(), "141\n");
}
