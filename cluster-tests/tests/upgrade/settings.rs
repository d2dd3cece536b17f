//! Three settings of release 0.7.0 stay in force during an upgrade, and are keys after it.

use std::{fs, path::PathBuf, thread};

use cluster_tests::{Cluster, Said, until};
use serde_json::{Value, json};

use super::{NODES, shell};
use crate::{
    models::{Provider, URL, assert_answer, call},
    stored_data::migration::{assert_keys, await_migration, migrations},
};

const SETTINGS: &[&str] = &["chats-run-once", "refusals-skip-fallbacks", "trials-ignore-chats"];

/// Returns the options that give a fleet the route `picky`, whose provider refuses each request.
pub fn routes() -> [String; 2] {
    [
        format!("--route=picky:api=openai,url={URL}/picky,fallback=spare"),
        format!("--route=spare:api=openai,url={URL}"),
    ]
}

/// Returns a fleet with an agent that runs its messages, and an agent that fails them on demand.
///
/// Both are pinned, because the cluster would otherwise move the failing agent.
fn manifest() -> Value {
    let agent =
        |command: Value| json!({"runtime": "command", "class": "pinned", "command": command});
    let picky = json!(["/bin/sh", "-c", "cat && test ! -e ~/broken"]);
    let agents = json!({"shell": agent(json!(["/bin/sh"])), "picky": agent(picky)});
    json!({"fleets": {"chats": {"agents": agents}}})
}

fn apply(cluster: &Cluster, manifest: &Value) -> Said {
    cluster.cli_with(&["apply", "--allow-overcommit", "-"], &manifest.to_string())
}

/// Calls the route `picky` from an agent of each node.
fn call_picky(cluster: &Cluster) -> impl Iterator<Item = Said> {
    (1..=NODES)
        .map(|it| call(cluster, &format!("f/pinned{it}"), "picky/chat/completions", "m", false))
}

/// Returns whether an apply succeeds while the chats of an agent fail.
fn ignores_failed_chats(cluster: &Cluster) -> bool {
    shell(cluster, "chats/picky", "touch ~/broken");
    // Failures count at once only for a text that has had a reply.
    until(30, "an agent whose chats fail", || {
        cluster.cli(&["agent", "send", "chats/picky", "ok"]);
        cluster.agent("chats/picky").to_string().contains("MESSAGES_FAILING").then_some(())
    });
    let applied: Said = apply(cluster, &manifest());
    shell(cluster, "chats/picky", "rm ~/broken");
    cluster.ok(&["agent", "send", "chats/picky", "ok"]);
    assert!(applied.code == 0 || applied.err.contains("chats/picky"), "{applied:?}");
    applied.code == 0
}

/// A cluster with the settings on, and the means to watch their effects.
pub struct Settings {
    _provider: Provider,
    /// Token of a caller of the HTTP API.
    token: String,
    /// The export of the release.
    export: Value,
}

impl Settings {
    /// Turns the settings on, after it has seen that the cluster behaves otherwise without them.
    pub fn turn_on(cluster: &Cluster) -> Self {
        let applied: Said = apply(cluster, &manifest());
        assert_eq!(applied.code, 0, "{applied:?}");
        let settings = Self {
            _provider: Provider::start(cluster),
            token: cluster.ok(&["access", "grant", "app", "--role", "caller", "--token"]),
            export: cluster.json(&["export"]),
        };
        call_picky(cluster).for_each(|answer| assert_answer(&answer, 200, "hello from m"));
        assert_eq!(settings.runs_of_interrupted_chat(cluster), 2);
        assert!(!ignores_failed_chats(cluster));

        for name in SETTINGS {
            // Only the command line of the release, which n1 still has, knows this command.
            let set =
                cluster.on_with(1, &[], &["compatibility", "set", &format!("--{name}=true")], "");
            assert_eq!(set.code, 0, "{set:?}");
        }
        until(30, "the setting on all nodes", || {
            call_picky(cluster).all(|answer| answer.out.contains("HTTP/1.1 400 ")).then_some(())
        });
        settings
    }

    /// Restarts an agent during a chat of the HTTP API, and returns how often the turn has run.
    fn runs_of_interrupted_chat(&self, cluster: &Cluster) -> usize {
        let runs: PathBuf = cluster.shared().join("runs");
        let script: String = format!(
            "test -e {runs:?} || pause=900; echo >> {runs:?}; sleep ${{pause:-0}}; echo ok"
        );
        let chat =
            json!({"model": "chats/shell", "messages": [{"role": "user", "content": script}]});
        let mut curl = cluster.command_at_switch("curl");
        curl.args(["-sS", "--noproxy", "*", "--max-time", "120", "--cacert"]);
        curl.arg(cluster.shared().join("certificate.pem"));
        // Without a key, the cluster would take the same chat for a retry of the previous one.
        let key: String = format!("Idempotency-Key: {}", rand::random::<u64>());
        curl.args(["--oauth2-bearer", self.token.trim(), "-H", &key, "--json", &chat.to_string()]);
        curl.arg("https://10.87.0.1:8443/v1/chat/completions");
        let caller = thread::spawn(move || curl.output().unwrap());
        until(30, "the turn", || (runs.exists() || caller.is_finished()).then_some(()));
        cluster.ok(&["agent", "restart", "chats/shell", "--now"]);
        let answer = caller.join().unwrap();
        assert!(answer.status.success() && runs.exists(), "{answer:?}");
        let count: usize = fs::read_to_string(&runs).unwrap().lines().count();
        fs::remove_file(runs).unwrap();
        count
    }

    fn assert_in_force(&self, cluster: &Cluster) {
        for agent in ["chats/shell", "chats/picky"] {
            cluster.wait_ready_anywhere(agent, 60);
        }
        call_picky(cluster).for_each(|answer| assert_answer(&answer, 400, "is invalid"));
        assert_eq!(self.runs_of_interrupted_chat(cluster), 1);
        assert!(ignores_failed_chats(cluster));
    }

    /// Checks a cluster with voters of both releases, where no key may exist yet.
    pub fn assert_pending(&self, cluster: &Cluster) {
        self.assert_in_force(cluster);
        assert_eq!(migrations(cluster), [""; 0]);
        // A voter of the release would drop the key.
        let refused = apply(cluster, &json!({"fleets": {"early": {"trials_ignore_chats": true}}}));
        assert!(refused.code != 0 && refused.err.contains("upgrade"), "{refused:?}");
    }

    /// Checks a cluster whose last voter is upgraded.
    pub fn assert_migrated(&self, cluster: &Cluster) {
        await_migration(cluster, SETTINGS);
        // This applies a manifest without the keys, so the keys are compared afterwards.
        self.assert_in_force(cluster);
        assert_keys(cluster, &self.export, SETTINGS);
    }
}
