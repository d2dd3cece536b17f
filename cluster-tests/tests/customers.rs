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

const NANOBOT: [&str; 2] = ["--runtime=nanobot", "--channels=polling,matrix,mail"];
const OPENCLAW: [&str; 2] = ["--runtime=openclaw", "--channels=polling,whatsapp"];
const SERVICE_FAULTS: &str = "--only=service-fails,service-limits,service-hangs,service-resets,\
    service-away,service-and-power-loss,blocked";
const LONG_ABSENCE: [&str; 3] = ["--only=service-away", "--away=300", "--faults=1"];

#[test]
fn slow_nanobot_answers_by_telegram_matrix_and_mail_through_all_faults() {
    chaos(&[&NANOBOT[..], &["--faults=30"]].concat());
}

#[test]
fn slow_nanobot_outlasts_a_long_absence_of_its_services() {
    chaos(&[&NANOBOT[..], &LONG_ABSENCE].concat());
}

#[test]
fn slow_openclaw_answers_although_its_services_fail() {
    chaos(&[&OPENCLAW[..], &[SERVICE_FAULTS, "--faults=7"]].concat());
}

#[test]
fn slow_openclaw_outlasts_a_long_absence_of_its_services() {
    chaos(&[&OPENCLAW[..], &LONG_ABSENCE].concat());
}

#[test]
fn slow_whatsapp_loses_nothing_in_ten_power_cuts_and_five_moves() {
    let faults = "--only=power-loss,power-loss,drain";
    chaos(&["--runtime=openclaw", "--channels=whatsapp", faults, "--faults=15"]);
}
