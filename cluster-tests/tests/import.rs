//! `agent import` follows the rules of a runtime. `long/moving_in.rs` imports a real OpenClaw.

use std::{
    fs,
    io::BufRead,
    os::unix::fs::symlink,
    process::{Command, Stdio},
};

use cluster_tests::{CALM, Cluster};
use serde_json::{Value, json};

const RUNTIME: &str = r#"
name = "claw"
description = "keeps its state in ~/.claw"
ports = 1
command = ["/bin/sleep", "infinity"]
probe = { kind = "none" }
config = { path = ".claw/claw.json", reserved = { port = "{port}" } }
directories = [".claw"]

[import]
directory_keys = ["desk"]
defaults.team."*".desk = "{home}/.claw/desk-{name}"
left_out = ["claw.json*"]
key_files = [".env"]
lock_files = ["run.lock"]
"#;

/// Locks the file `$1`, as a database does, until its input ends.
const LOCK: &str = "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); \
                    print(flush=True); sys.stdin.read()";

#[test]
fn a_folder_and_an_archive_become_agents() {
    let cluster = Cluster::hosts(1);
    let shared = cluster.shared();
    fs::create_dir(shared.join("runtimes")).unwrap();
    fs::write(shared.join("runtimes/claw.toml"), RUNTIME).unwrap();
    cluster.configure(1, &format!("runtime_dirs = [{:?}]\n", shared.join("runtimes")));
    let cluster = cluster.form(1, CALM);
    let config = "{port: 1, desk: '/home/node/.claw/desk', team: {x: {}, y: {}}, // old\n\
                  models: {mine: {apiKey: 'sk-12345678'}}}";
    for (path, content) in [
        ("volume/_data/claw.json", config),
        ("volume/_data/claw.json.bak", "{}"),
        ("volume/_data/.env", "A=1"),
        ("volume/_data/desk-x/memo", "of x"),
        ("second/memo", "remembered"),
    ] {
        fs::create_dir_all(shared.join(path).parent().unwrap()).unwrap();
        fs::write(shared.join(path), content).unwrap();
    }
    symlink("/home/node/.claw/desk/memo", shared.join("volume/_data/link")).unwrap();
    let path = |name: &str| shared.join(name).display().to_string();
    let folder = format!("/home/node/.claw/desk={}", path("second"));
    let import = |agent: &str, source: &str, more: &[&str]| {
        let args =
            ["agent", "import", agent, &path(source), "--runtime", "claw", "--folder", &folder];
        cluster.cli(&[&args, more].concat())
    };
    let refused = |source: &str, more: &[&str], expected: &str| {
        let said = import("f/a", source, more);
        assert!(said.code != 0 && said.err.contains(expected), "{said:?}");
    };

    let mut gateway = Command::new("python3");
    gateway
        .args(["-c", LOCK, &path("volume/_data/run.lock")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut gateway = gateway.spawn().unwrap();
    std::io::BufReader::new(gateway.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
    refused("volume", &["--source-is-stopped"], "still runs, and has locked run.lock");
    gateway.wait().unwrap();
    refused("volume", &[], "--source-is-stopped");
    fs::remove_file(shared.join("volume/_data/run.lock")).unwrap();
    let pack = "tar -C volume -czf a.tgz . && tar -C volume -b 1 -cf - . | head -c -1024 >cut.tar";
    assert!(Command::new("sh").args(["-c", pack]).current_dir(&shared).status().unwrap().success());
    refused("cut.tar", &[], "cut short");
    refused("second", &[], "no claw.json is in it");
    assert_eq!(import("f/a", "volume", &["--dry-run"]).code, 0);
    assert_eq!(cluster.cli(&["fleet", "get", "f"]).code, 4, "nothing was created so far");

    for (agent, source) in [("f/a", "volume"), ("f/b", "a.tgz")] {
        let said = import(agent, source, &[]);
        assert_eq!(said.code, 0, "{said:?}");
        let names_keys = said.err.contains("models.mine.apiKey") && said.err.contains(".claw/.env");
        assert!(names_keys && !said.err.contains("sk-12345678"), "{said:?}");
        let shown = cluster.agent(agent);
        let config: Value =
            serde_json::from_str(shown["spec"]["configJson"].as_str().unwrap()).unwrap();
        let state = format!("/var/lib/fleets/{agent}/.claw");
        assert_eq!(
            (&config["port"], &config["desk"]),
            (&Value::Null, &json!(format!("{state}/desk")))
        );
        assert_eq!(config["team"], json!({"x": {"desk": format!("{state}/desk-x")}, "y": {}}));
        let look = "cat .claw/link && ! test -e .claw/claw.json.bak";
        assert_eq!(cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", look]), "remembered");
    }
    refused("volume", &[], "agent f/a exists");
}
