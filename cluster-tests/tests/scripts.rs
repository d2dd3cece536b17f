//! Checks that are scripts, as tests, so that nextest schedules them and the gate records them.

use std::{env, process::Command};

use cluster_tests::checkout;

/// Runs a line of Bash in the checkout, and fails unless the line succeeds.
pub fn run_script(line: &str) {
    let mut bash = Command::new("bash");
    // With the variables of a test, cargo would compile dependencies again.
    for (name, _) in env::vars() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "NEXTEST"].iter().any(|it| name.starts_with(it)) {
            bash.env_remove(name);
        }
    }
    bash.env_remove("LD_LIBRARY_PATH").current_dir(checkout(""));
    let status = bash.args(["-euc", line]).status().unwrap();
    assert!(status.success(), "`{line}` ended with {status}");
}

macro_rules! script_tests {
    ($($name:ident: $line:literal,)*) => {$(
        #[test]
        fn $name() {
            $crate::scripts::run_script($line);
        }
    )*};
}
pub(crate) use script_tests;

script_tests! {
    the_gate_passes_only_if_each_test_passes_in_time: "python3 -B cluster-tests/gate/test_gate.py",
    a_run_reports_the_truth: "python3 -B cluster-tests/tools/test_runs.py",
    skills_come_from_git_and_clawhub: "python3 -B cluster-tests/clients/skills.py",
    the_durable_redis_of_the_guide_evicts_nothing:
        r#""$(cluster-tests/tools/install-databases)/bin/python" cluster-tests/agents/durable_redis.py"#,
    the_installer_changes_nothing_unless_each_check_passes: "cluster-tests/machines/test-installer",
    slow_the_quickstart_runs_a_real_bot: "cluster-tests/machines/test-quickstart",
    slow_the_quickstart_runs_a_small_model: "cluster-tests/machines/test-quickstart --small-model",
    slow_one_download_serves_debian_12_and_13: "cluster-tests/machines/test-download",
    slow_the_locked_crates_are_allowed: "cluster-tests/tools/check-dependencies",
    slow_a_release_fills_an_index_of_apt: "cluster-tests/machines/test-release",
    slow_plain_cargo_test_needs_no_root: "cluster-tests/tools/test-without-root",
}
