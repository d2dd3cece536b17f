//! An outage gets exactly one record, even if the leader that ends the outage does not last.

use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

use fleet_proto::v1::Role;
use fleet_runtime::Config;
use fleet_testbed::{run_with, within};
use fleet_types::Timestamp;
use tokio::time::sleep;

/// Leaves the disk probe of a daemon that has ended 90 s ago.
fn was_down(config: &mut Config) {
    let until_ms = (UNIX_EPOCH.elapsed().unwrap().as_secs() - 90) * 1_000;
    let probe = [0, until_ms].map(u64::to_le_bytes).concat();
    fs::write(config.data_dir.join("disk-probe"), probe).unwrap();
}

fn was_up(_: &mut Config) {}

/// Lets `n1` lead for a moment, and counts the outages after the next election.
fn assert_outages([first, second, third]: [fn(&mut Config); 3], before: usize, after: usize) {
    run_with(first, async |bed| {
        bed.join_with(Role::Voter, second).await;
        bed.join_with(Role::Voter, third).await;
        let raft = bed.node(2).key_replacement().raft;
        let outages = || raft.read(|state| state.outages_since(Timestamp(0)).collect::<Vec<_>>());
        sleep(Duration::from_millis(300)).await;
        assert_eq!(outages().len(), before);
        bed.node(1).stop().await;
        within(5, "a new leader", async || raft.leader().filter(|it| *it != bed.node(1).id)).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(outages().len(), after);
        assert!(outages().iter().all(|it| (85_000..120_000).contains(&it.length_ms)));
    });
}

#[test]
fn the_next_leader_records_an_outage_that_the_first_has_not_recorded() {
    assert_outages([was_up, was_down, was_down], 0, 1);
}

#[test]
fn the_next_leader_repeats_no_record() {
    assert_outages([was_down; 3], 1, 1);
}

#[test]
fn the_silence_of_one_voter_is_no_outage() {
    assert_outages([was_up, was_down, was_up], 0, 0);
}
