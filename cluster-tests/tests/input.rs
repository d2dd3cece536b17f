//! Values arrive as people typed them, and nothing that they type harms the command or a terminal.

use std::{fs, process::Command};

use cluster_tests::{CALM, Cluster, binary, until};
use serde_json::Value;

/// Runs a command in a terminal, and pastes the file `$1` after its question.
const PASTE: &str = r#"
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execv(sys.argv[2], sys.argv[2:])
shown = b''
while b"Value of" not in shown:
    shown += os.read(terminal, 1000)
rest = open(sys.argv[1], 'rb').read()
while rest:
    rest = rest[os.write(terminal, rest):]
try:
    while os.read(terminal, 1000): pass
except OSError:
    pass
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"#;

#[test]
fn secrets_arrive_exactly() {
    let cluster = Cluster::formed(1, CALM);
    let key = "-----BEGIN KEY-----\nYWJj\n-----END KEY-----\n";
    let said = cluster.cli_with(&["secret", "set", "f/piped"], key);
    assert!(said.code == 0 && said.err.contains("43 bytes in 3 lines"), "{said:?}");
    let said = cluster.cli_with(&["secret", "set", "f/spaced"], "sk-1 \n");
    assert!(said.err.contains("ends with a space"), "{said:?}");
    let said = cluster.cli_with(&["secret", "set", "f/bytes"], "\0\x11\x22\x33\x44\x55\x66\x77");
    assert!(said.code == 1 && said.err.contains("base64"), "{said:?}");
    let long = "x".repeat(5_000);
    for (name, pasted) in [("f/lines", "a\nb\nc\n".to_owned()), ("f/long", format!("{long}\n"))] {
        let (file, context) = (cluster.shared().join("pasted"), cluster.context());
        fs::write(&file, pasted).unwrap();
        let program = binary();
        let [file, program, context] = [&file, &program, &context].map(|it| it.to_str().unwrap());
        let args = ["-c", PASTE, file, program, "--context", context, "secret", "set", name];
        assert!(cluster.spawn_at_switch("python3", &args).wait().unwrap().success());
    }
    let file = "\u{feff}# keys\r\nexport API_KEY='a#b $c'\r\nPEM=\"1\\n2\"\r\nNONE=\r\n";
    let said = cluster.cli_with(&["secret", "import", "f", "-"], file);
    assert!(said.err.contains("{API_KEY: api-key, PEM: pem}"), "{said:?}");
    let names = ["piped", "spaced", "lines", "long", "api-key", "pem"];
    let create = ["fleet", "create", "f"].into_iter();
    cluster.ok(&create.chain(names.iter().flat_map(|name| ["--secret", name])).collect::<Vec<_>>());
    cluster.create_sleeper("f/a");
    let seen = cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", "cat $FLEET_SECRETS"]);
    let seen: Value = serde_json::from_str(&seen).unwrap();
    let values = [key, "sk-1 ", "a\nb\nc\n", &long, "a#b $c", "1\n2"];
    assert_eq!(names.map(|name| seen[name].as_str().unwrap()), values);

    for number in 1..=9 {
        let said =
            cluster.cli_with(&["secret", "set", &format!("g/s{number}")], &"x".repeat(16 << 10));
        assert_eq!(said.code == 0, number <= 8, "{said:?}");
    }
}

#[test]
fn a_million_agents_are_refused_with_little_memory_and_time() {
    let cluster = Cluster::formed(1, CALM);
    let agents: Vec<String> = (0..101).map(|number| format!("a{number}x: *a")).collect();
    let agents = agents.join(", ");
    let text =
        format!("x-a: &a {{runtime: exec, count: 10000}}\nfleets: {{f: {{agents: {{{agents}}}}}}}");
    let file = cluster.shared().join("million.yaml");
    fs::write(&file, text).unwrap();
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -v 2000000; ulimit -t 1; exec "$0" plan "$1""#]);
    limited.arg(binary()).arg(file).env("FLEET_CLUSTER_CONTEXT", cluster.context());
    let said = limited.output().unwrap();
    let why = String::from_utf8_lossy(&said.stderr);
    assert!(said.status.code() == Some(2) && why.contains("1010000 agents"), "{said:?}");

    let said =
        cluster.cli_with(&["plan", "-"], "fleets: {f: {agents: {w: {runtime: exec, count: 200}}}}");
    assert_eq!(said.err.lines().count(), 1, "{said:?}");
    assert!(said.err.contains("needs a command") && said.err.contains("199 more"), "{said:?}");
}

#[test]
fn logs_and_lists_are_filtered() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/other");
    let go = cluster.shared().join("go");
    let script = format!(
        "echo old \x1b[31m; until [ -e {} ]; do sleep 0.1; done; echo new; exec sleep infinity",
        go.display()
    );
    cluster.ok(&[
        "agent",
        "create",
        "f/a",
        "--runtime",
        "exec",
        "-l",
        "team=x",
        "--",
        "sh",
        "-c",
        &script,
    ]);
    let listed = cluster.ok(&["agent", "list", "-l", "team=x"]);
    assert!(listed.contains("f/a") && !listed.contains("f/other"), "{listed}");
    let logs = |options: &[&str]| cluster.ok(&[&["agent", "logs", "f/a"], options].concat());
    until(10, "the first line", || logs(&[]).contains("old").then_some(()));
    for shown in [logs(&[]), cluster.ok(&["agent", "get", "f/a"])] {
        assert!(shown.contains("old \\u001b[31m") && !shown.contains('\x1b'), "{shown:?}");
    }
    assert!(logs(&["--raw"]).contains('\x1b'));
    let said = cluster.cli(&["plan", "\x1b[2J.yaml"]);
    assert!(said.err.contains("\\u001b[2J.yaml"), "{said:?}");
    let notes = cluster.folder(1, "data").join("logs/f/a.log.times");
    until(10, "a note on the first line", || fs::metadata(&notes).ok().filter(|it| it.len() > 0));
    until(10, "the first line is old", || logs(&["--since", "1s"]).is_empty().then_some(()));
    let now = Command::new("date").args(["-u", "-d", "1 second ago", "+%FT%TZ"]).output().unwrap();
    let now = String::from_utf8(now.stdout).unwrap();
    fs::write(go, "").unwrap();
    until(10, "the second line", || logs(&[]).contains("new").then_some(()));
    assert_eq!(logs(&["--since", now.trim()]), "new\n");
    assert!(logs(&["--since", "1h"]).contains("old"));
}
