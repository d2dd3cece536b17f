//! A run of the slow tests can be continued, and counts only what has passed on its commit.

use std::process::Command;

use cluster_tests::checkout;

/// Makes a checkout with the parts `one`, `two` and `three`. A part runs the file of its name
/// beside the checkout. `run` prints the parts that began, and the sum below the table.
const SMALL_CHECKOUT: &str = r#"
    export FLEET_BUILD_DIR=$PWD; unset FLEET_BIN_DIR
    touch one two three; git init -q checkout; cd checkout
    commit() { git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m next; }
    commit
    for file in common phases long-results long; do . "$0/$file.sh"; done
    all_parts=(); reports=..
    work() { printf '%s ' "$1" >&3; . "../$1"; }
    for name in one two three; do part $name work $name; done
    run() {
        (runner=$BASHPID; long_run "$@" one two three) | tail -n 1 | cut -d ' ' -f 1-3
    } 3>&1"#;

fn output_of(script: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let mut bash = Command::new("bash");
    bash.args(["-ec", &format!("{SMALL_CHECKOUT}\n{script}")]).arg(checkout("cluster-tests/tools"));
    let output = bash.current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_continued_run_repeats_failed_and_interrupted_parts() {
    let script = "run; echo false >../two; echo 'kill -9 $runner' >../three; run; echo
        : >../three; run --continue; : >../two; run --continue; run --continue";
    let expected = "one two three 3 of 3\none two three \ntwo three 2 of 3\ntwo 3 of 3\n3 of 3\n";
    assert_eq!(output_of(script), expected);
}

#[test]
fn results_of_another_commit_of_edits_and_of_other_programs_do_not_count() {
    let script = "run >/dev/null; commit; run --continue
        echo 'echo fleet-cluster 0.4.0+1234567' >../fleet-cluster; chmod +x ../fleet-cluster
        FLEET_BIN_DIR=.. run --continue; touch edit; run --continue";
    let expected = "one two three 3 of 3\none two three 0 of 3\none two three 0 of 3\n";
    assert_eq!(output_of(script), expected);
}
