//! The agents of a fleet get its secrets, and nothing else holds them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, api::connect, binary, until};
use fleet_proto::{
    error::{metadata, reason},
    v1::{SetSecretRequest, secret_service_client::SecretServiceClient},
};

/// Values of a secret. They must be in no file of a host.
const VALUES: [&str; 2] = ["sk-QmF0dGVyeUhvcnNl", "sk-U3RhcGxlQ29ycmVj"];
/// Variable of an agent. The log has it in plain text, which shows that the search finds texts.
const PLAIN: &str = "VmlzaWJsZVRvQWxs";

/// Agent that copies its secrets to a directory of the test, whenever they change.
const READER: &str = r#"
while :; do
    if ! cmp -s "$FLEET_SECRETS" "$0/seen"; then
        cat "$FLEET_SECRETS" > "$0/new" && mv "$0/new" "$0/seen"
    fi
    sleep 0.1
done"#;

/// Agent that has a secret in its environment.
const VARIABLE: &str = r#"
echo "$KEY" > "$0/variable"
exec sleep infinity"#;

/// Agent that tries to read the file `$1`, or to list the directories beside it.
const THIEF: &str = r#"
(cat "$1"; ls "${1%/*}"; ls "${1%/*/*}"; echo end) > "$0/stolen" 2>&1
exec sleep infinity"#;

/// Runs a command in a terminal, answers its question with the value `$2`, and writes what the
/// terminal shows to the file `$1`.
const TERMINAL: &str = r#"
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execv(sys.argv[3], sys.argv[3:])
shown = b''
while b"Value of" not in shown:
    shown += os.read(terminal, 1000)
os.write(terminal, sys.argv[2].encode() + b'\n')
try:
    while part := os.read(terminal, 1000):
        shown += part
except OSError:
    pass
open(sys.argv[1], 'wb').write(shown)
"#;

/// Returns the files below a directory that contain a text.
pub fn files_with(directory: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let kind = fs::symlink_metadata(&path).expect("a file").file_type();
        if kind.is_dir() {
            found.extend(files_with(&path, text));
        } else if kind.is_file() {
            let bytes = fs::read(&path).unwrap_or_default();
            if bytes.windows(text.len()).any(|window| window == text.as_bytes()) {
                found.push(path);
            }
        }
    }
    found
}

/// Returns the files of both hosts that contain a text, but for those in memory.
pub fn on_disks(cluster: &Cluster, text: &str) -> Vec<PathBuf> {
    let folders = (1..=2).flat_map(|host| ["data", "fleets", "etc"].map(|name| (host, name)));
    folders.flat_map(|(host, name)| files_with(&cluster.folder(host, name), text)).collect()
}

/// Waits until the agent has seen a value.
fn wait_seen(cluster: &Cluster, value: &str) {
    until(30, "the secret in the agent's file", || {
        let seen = fs::read_to_string(cluster.shared().join("seen")).unwrap_or_default();
        (seen == format!("{{\"openai\":\"{value}\"}}")).then_some(())
    });
}

/// Forms a cluster of a voter and a worker. Agents go to the worker.
pub fn with_worker() -> Cluster {
    let mut cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, CALM);
    cluster.add_hosts(2);
    let token = cluster.token(&["--role", "worker"]);
    assert_eq!(cluster.join(2, &token).code, 0);
    cluster.start(2);
    until(60, "two active nodes", || {
        let nodes = cluster.cli(&["node", "list", "-o", "json"]).out;
        (nodes.matches("STATE_ACTIVE").count() == 2).then_some(())
    });
    cluster.ok(&["node", "cordon", "n1"]);
    cluster
}

#[test]
fn a_secret_is_only_where_its_agents_are() {
    let mut cluster = with_worker();
    let shared = cluster.shared().display().to_string();
    let create = |agent: &str, options: &[&str], script: &[&str]| {
        let create = ["agent", "create", agent, "--runtime", "exec", "--allow-overcommit"];
        cluster.ok(&[&create[..], options, &["--", "sh", "-c"], script].concat());
    };
    // The command finds the voter, although its context begins with the worker.
    cluster.point_at(&[2, 1]);
    let set = |value: &str| cluster.cli_with(&["secret", "set", "f/openai"], &format!("{value}\n"));
    assert_eq!(set(VALUES[0]).code, 0);
    cluster.ok(&["fleet", "create", "f", "--secret", "openai"]);
    create("f/a", &["--env", &format!("PLAIN={PLAIN}")], &[READER, &shared]);
    wait_seen(&cluster, VALUES[0]);
    let before = cluster.agent("f/a");
    create("f/b", &["--secret-env", "KEY=openai"], &[VARIABLE, &shared]);
    let variable = || fs::read_to_string(cluster.shared().join("variable")).unwrap_or_default();
    until(10, "the value in the variable", || (variable().trim() == VALUES[0]).then_some(()));

    let said = set(VALUES[1]);
    assert!(said.out.contains("value number 2 now, and 2 agents get it"), "{said:?}");
    wait_seen(&cluster, VALUES[1]);
    let after = cluster.agent("f/a");
    assert_eq!(variable().trim(), VALUES[1]);
    // Nothing tells a plain command to read the file again.
    assert_eq!((&before["starts"], &after["starts"]), (&1.into(), &2.into()));

    // An agent of another fleet on the same node cannot read the file.
    let file = format!("/run/fleet-secrets/{}/secrets.json", after["uid"]);
    cluster.ok(&["fleet", "create", "g"]);
    create("g/thief", &[], &[THIEF, &shared, &file]);
    let stolen = until(10, "the attempt", || {
        let said = fs::read_to_string(cluster.shared().join("stolen")).ok()?;
        said.ends_with("end\n").then_some(said)
    });
    assert_eq!(stolen.matches("Permission denied").count(), 3, "{stolen}");

    // A restarted daemon and a restarted agent go on with the file.
    cluster.end(2, "KILL");
    cluster.start(2);
    cluster.ok(&["agent", "restart", "f/a"]);
    fs::remove_file(cluster.shared().join("seen")).unwrap();
    wait_seen(&cluster, VALUES[1]);

    assert!(!on_disks(&cluster, PLAIN).is_empty(), "the search finds nothing at all");
    let shown = [
        cluster.ok(&["events"]),
        cluster.ok(&["export"]),
        cluster.ok(&["secret", "list", "-o", "json"]),
        cluster.ok(&["agent", "get", "f/a", "-o", "json"]),
        cluster.log(1),
        cluster.log(2),
    ];
    for value in VALUES {
        assert_eq!(on_disks(&cluster, value), Vec::<PathBuf>::new());
        assert!(shown.iter().all(|text| !text.contains(value)));
    }
    assert!(shown[1].contains("openai"), "a manifest names the secret: {}", shown[1]);
    assert_eq!(fs::read_dir(cluster.folder(1, "secrets")).unwrap().count(), 0);

    let refused = cluster.cli(&["fleet", "update", "f", "--remove-secret", "openai"]);
    assert!(
        refused.code != 0 && refused.err.contains("agent f/b uses the secret openai in KEY"),
        "{refused:?}"
    );
    cluster.ok(&["agent", "delete", "f/a"]);
    cluster.ok(&["agent", "delete", "f/b"]);
    until(20, "the end of the file", || {
        (fs::read_dir(cluster.folder(2, "secrets")).unwrap().count() == 0).then_some(())
    });
    let refused = cluster.cli(&["secret", "delete", "f/openai"]);
    assert!(refused.code == 5 && refused.err.contains("--remove-secret openai"), "{refused:?}");
    cluster.ok(&["fleet", "update", "f", "--remove-secret", "openai"]);
    cluster.ok(&["secret", "delete", "f/openai"]);
}

#[test]
fn a_worker_refuses_a_value_and_plan_names_a_missing_secret() {
    let cluster = with_worker();
    let path = cluster.context();
    let refused = cluster.beside(async move {
        let (name, value) = ("fleets/f/secrets/openai".into(), VALUES[0].into());
        let request = SetSecretRequest { name, value, ..Default::default() };
        SecretServiceClient::new(connect(&path, 2)).set_secret(request).await.unwrap_err()
    });
    assert_eq!(reason(&refused).as_deref(), Some("VOTER_NEEDED"), "{refused}");
    assert_eq!(metadata(&refused, "voters").as_deref(), Some("10.87.0.1:7400"));

    let manifest = "fleets: {f: {secrets: [openai], agents: {}}}";
    let missing = "missing secret f/openai: `fleet-cluster secret set f/openai < FILE`";
    for verb in ["plan", "apply"] {
        let said = cluster.cli_with(&[verb, "-f", "-"], manifest);
        assert!(said.err.contains(missing), "{said:?}");
    }
    assert_eq!(cluster.cli_with(&["secret", "set", "f/openai"], VALUES[0]).code, 0);
    let said = cluster.cli_with(&["plan", "-f", "-"], manifest);
    assert!(said.code == 0 && !said.err.contains("missing"), "{said:?}");

    let (shown, context) = (cluster.shared().join("shown"), cluster.context());
    let [shown_path, program, context] =
        [&shown, &binary(), &context].map(|path| path.display().to_string());
    let command = [&program, "--context", &context, "secret", "set", "f/typed"];
    let typed = [&["-c", TERMINAL, &shown_path, VALUES[1]][..], &command].concat();
    cluster.spawn_at_switch("python3", &typed).wait().unwrap();
    let shown = fs::read_to_string(shown).unwrap();
    assert!(shown.contains("f/typed is stored") && !shown.contains(VALUES[1]), "{shown}");

    let plain = format!(
        "fleets: {{g: {{config: {{models: {{providers: {{mine: {{apiKey: {}}}}}}}}}}}}}",
        VALUES[0]
    );
    let said = cluster.cli_with(&["apply", "-f", "-"], &plain);
    let key = "models.providers.mine.apiKey";
    let advice = format!("`fleet-cluster secret move g/mine-apikey {key}`");
    assert!(said.code == 0 && said.err.contains(&advice), "{said:?}");
    cluster.ok(&["secret", "move", "g/openai", key]);
    let export = cluster.ok(&["export"]);
    assert!(export.contains("id: /openai") && !export.contains(VALUES[0]), "{export}");

    let empty = cluster.cli_with(&["secret", "set", "f/openai"], "\n");
    assert!(empty.code != 0 && empty.err.contains("the value is empty"), "{empty:?}");
}
