//! The installer refuses an upgrade that a running cluster could not follow, before any change.

use std::{
    fs::{self, File},
    path::Path,
    time::{Duration, SystemTime},
};

use cluster_tests::{CALM, Cluster, checkout, read_checkout, release};
use fleet_core::rules::OLDEST_PEER_RELEASE;

use crate::upgrade::LAST_RELEASE;

/// Runs the installer's check with the `old` program. Returns the refusal, if there is one.
///
/// The hosts have no systemd, so `setup` says whether the daemon runs.
fn refusal(cluster: &Cluster, old: &Path, setup: &str) -> Option<String> {
    let script = format!(
        "set -euo pipefail; . \"$1/common.sh\"; . \"$1/machine.sh\"
         daemon_runs() {{ true; }}; is_voter() {{ true; }}
         list_agent_processes() {{ sed 's/^/f.bot /' \"$GROUP/cgroup.procs\" 2>/dev/null; }}
         {setup}
         check_upgrade \"$2\""
    );
    let mut bash = cluster.command_at_switch("bash");
    bash.args(["-c", &script, "installer"]).arg(checkout("scripts/lib")).arg(old);
    bash.env("FLEET_CLUSTER_CONTEXT", cluster.context());
    let said = bash.env("GROUP", cluster.agent_group(1, "f.bot")).output().unwrap();
    (!said.status.success()).then(|| String::from_utf8(said.stderr).unwrap())
}

#[test]
fn the_installer_names_what_keeps_a_cluster_from_a_rolling_upgrade() {
    let stated = format!("\noldest_peer={OLDEST_PEER_RELEASE}\n");
    assert!(read_checkout("scripts/lib/machine.sh").contains(&stated));
    let mut cluster = Cluster::hosts(1);
    cluster.install(1, &release(LAST_RELEASE));
    let mut cluster = cluster.form(1, CALM);
    let old = cluster.folder(1, "bin").join("fleet-cluster");
    let operate = |cluster: &Cluster, args: &[&str]| {
        let said = cluster.on_with(1, &[], args, "");
        assert_eq!(said.code, 0, "{said:?}");
    };
    let assert_refused = |cluster: &Cluster, old: &Path, setup: &str, words: &str| {
        let said = refusal(cluster, old, setup).expect(words);
        assert!(said.contains(words) && said.contains("No program was replaced"), "{said}");
    };
    let bot = ["agent", "create", "f/bot", "--runtime", "exec", "--"];
    operate(&cluster, &["fleet", "create", "f"]);
    operate(&cluster, &[&bot[..], &["/bin/sh", "-c", "sleep 1000; exit", "nanobot"]].concat());
    assert_eq!(refusal(&cluster, &old, ""), None);

    operate(&cluster, &["compatibility", "set", "--swap-beside-limit", "true"]);
    assert_refused(&cluster, &old, "", "--swap-beside-limit false");
    operate(&cluster, &["compatibility", "set", "--swap-beside-limit", "false"]);
    operate(&cluster, &["access", "separate-fleets", "--off"]);
    assert_refused(&cluster, &old, "", "access separate-fleets");
    operate(&cluster, &["access", "separate-fleets"]);

    // For a later installer, the last release is too old.
    assert_refused(&cluster, &old, "oldest_peer=9.0.0", "Upgrade all nodes to 9.0.0 first");
    let is_stopped = "daemon_runs() { false; }";
    let later = format!("oldest_peer=9.0.0; {is_stopped}");
    assert_refused(&cluster, &old, &later, &format!("node n1 runs {OLDEST_PEER_RELEASE}"));

    let newer = cluster.shared().join("installed-after-the-start");
    fs::copy(&old, &newer).unwrap();
    File::open(&newer).unwrap().set_modified(SystemTime::now() + Duration::from_secs(60)).unwrap();
    assert_refused(&cluster, &newer, "", "was installed: f/bot");

    cluster.power_off(1);
    assert_refused(&cluster, &old, "", "the cluster does not tell its versions");
    assert_eq!(refusal(&cluster, &old, &later), None, "a cold upgrade");
}
