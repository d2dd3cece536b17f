//! Short runs of `cargo xtask chaos --customers`.

use std::process::Command;

use cluster_tests::{binary, release};

pub fn judge(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    command
        .args(["--customers", "--profile", "default", "--programs"])
        .arg(binary().parent().unwrap())
        .args(args);
    command
}

pub fn chaos(args: &[&str]) {
    assert!(judge(args).status().unwrap().success());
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
fn slow_bad_day_of_real_bots_needs_no_operator() {
    chaos(&["--bad-day", "--nanobots=7", "--minutes=6"]);
}

#[test]
fn slow_bad_day_without_names_or_room_costs_no_answer() {
    chaos(&["--bad-day=dns-fails,homes-full", "--nanobots=4", "--minutes=5"]);
}

const NANOBOT: [&str; 2] = ["--runtime=nanobot", "--channels=polling,webhook,matrix,mail"];
const OPENCLAW: [&str; 2] = ["--runtime=openclaw", "--channels=polling,whatsapp"];
const SERVICE_FAULTS: &str = "--only=service-fails,service-limits,service-hangs,service-resets,\
    service-away,service-and-power-loss,blocked";

#[test]
fn slow_nanobot_answers_by_telegram_matrix_and_mail_through_all_faults() {
    chaos(&[&NANOBOT[..], &["--faults=13"]].concat());
}

#[test]
fn slow_openclaw_answers_although_its_services_fail() {
    chaos(&[&OPENCLAW[..], &[SERVICE_FAULTS, "--faults=7"]].concat());
}

#[test]
fn slow_whatsapp_loses_nothing_in_two_power_cuts_and_a_move() {
    let faults = "--only=power-loss,power-loss,drain";
    chaos(&["--runtime=openclaw", "--channels=whatsapp", faults, "--faults=3"]);
}

/// By default, nanobot compacts a conversation after 15 idle minutes and tells its guest.
#[test]
fn slow_guests_of_nanobot_read_only_the_persona_or_the_apology() {
    let faults = ["--only=power-loss,service-fails", "--faults=2", "--idle=1020"];
    chaos(&[&["--guests", "--runtime=nanobot", "--channels=polling,matrix"][..], &faults].concat());
}

#[test]
fn slow_guests_of_openclaw_read_only_the_persona_or_the_apology() {
    let faults = ["--only=power-loss,power-loss,service-fails", "--faults=3", "--idle=300"];
    chaos(&[&["--guests"][..], &OPENCLAW, &faults].concat());
}

#[test]
fn slow_guests_of_a_raw_configuration_fail_the_run() {
    let run = judge(&["--guests=raw", "--runtime=nanobot", "--faults=0"]).output().unwrap();
    let said = String::from_utf8_lossy(&run.stderr);
    assert!(!run.status.success());
    for breach in ["the words of several guests", "a chat offers commands", r#"not ["Sorry"#] {
        assert!(said.contains(breach), "{said}");
    }
}
