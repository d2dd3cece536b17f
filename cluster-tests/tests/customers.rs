//! A short run of `cargo xtask chaos --customers`.

use std::process::Command;

use cluster_tests::binary;

#[test]
fn every_customer_gets_an_answer_while_one_node_at_a_time_fails() {
    let status = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["--customers", "--profile", "default", "--keep-page-cache", "--rate", "40"])
        .args(["--faults", "5", "--only", "power-loss,cut-from-peers,drain,upgrade,provider"])
        .arg("--programs")
        .arg(binary().parent().unwrap())
        .status();
    assert!(status.unwrap().success());
}
