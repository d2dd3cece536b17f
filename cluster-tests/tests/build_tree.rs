//! Checkouts share one copy of the sources, and lose no edit to that copy.

use std::process::Command;

use cluster_tests::checkout;

/// Runs a script beside the small clones `a` and `b`. `run CLONE SCRIPT` works in their build tree.
fn with_two_clones(script: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let prepare = r#"export FLEET_BUILD_DIR=$PWD/build
        git init -q a
        env -C "$0" cp --parents cluster-tests/tools/in-build-tree scripts/lib/common.sh "$PWD/a"
        touch a/.gitignore; echo old | tee a/one a/two >a/three
        git -C a add .; git -C a -c user.name=a -c user.email=a@example.com commit -qm first
        git clone -q a b
        run() { "$1/cluster-tests/tools/in-build-tree" sh -ec "$2"; }"#;
    let mut bash = Command::new("bash");
    bash.args(["-ec", &format!("{prepare}\n{script}")]).arg(checkout(""));
    let output = bash.current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn only_another_content_gets_a_new_time() {
    let script = "run a 'touch -d 2001-01-01 one two'
        echo new >b/two; touch -d 2001-01-01 b/two; rm b/three
        run b 'find one two -newermt 2002-01-01; test ! -e three'";
    assert_eq!(with_two_clones(script), "two\n");
}

#[test]
fn a_source_archive_and_a_shallow_clone_work() {
    let script = r#"mkdir archive; git -C a archive HEAD | tar -x -C archive
        run archive 'echo "[$FLEET_CODE_COMMIT]" >one'; cat archive/one; test ! -e archive/.git
        git clone -q --depth 1 "file://$PWD/a" shallow; run shallow 'cat one'"#;
    assert_eq!(with_two_clones(script), "[]\nold\n");
}

#[test]
fn files_of_the_run_return_and_replace_no_edit() {
    let script = "echo mine >draft
        run a 'echo run | tee one two three >four; mv ../../draft ../../a/two; rm ../../a/three'
        test ! -e a/three; cat a/one a/two a/two.from-run a/four";
    assert_eq!(with_two_clones(script), "run\nmine\nrun\nrun\n");
}
