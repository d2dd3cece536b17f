//! Short runs of `cargo xtask chaos --customers`.

use std::process::Command;

use cluster_tests::{binary, release};

pub fn chaos(args: &[&str]) {
    let status = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["--customers", "--profile", "default", "--programs"])
        .arg(binary().parent().unwrap())
        .args(args)
        .status();
    assert!(status.unwrap().success());
}

#[test]
fn every_customer_gets_an_answer_while_one_node_at_a_time_fails() {
    let faults = "--only=power-loss,cut-from-peers,drain,upgrade,provider";
    chaos(&["--keep-page-cache", "--rate=40", "--faults=5", faults]);
}

#[test]
fn slow_an_upgrade_from_the_last_release_loses_no_message() {
    let old = release(crate::upgrade::LAST_RELEASE);
    let folder = old.parent().unwrap().to_str().unwrap();
    chaos(&["--upgrade-from", folder, "--faults=3", "--only=power-loss"]);
}

#[test]
fn slow_everything_at_once_loses_nothing() {
    chaos(&["--soak", "--rate=30", "--minutes=4"]);
}
