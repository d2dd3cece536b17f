//! Opens the files as release 0.7.0 writes them, and offers their states to the leader's choices.

use std::{
    fs,
    io::Write,
    process::Command,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use fleet_client::Identity;
use fleet_proto::{convert::host::state_number, error::reason, home::SyncStart, host::Assignment};
use fleet_types::{AgentId, NodeId, StateNumber};
use tempfile::TempDir;

use crate::homes::{copying::HOME_MISSING, table::NodeHomes};

const UID: u32 = 50;
/// A HOME that went back to round 10 of epoch 4, and has made two rounds in epoch 6 since.
const HOME: [(&str, &str); 2] = [
    ("home.json", r#"{"uid":50,"generation":1,"origin":{"cluster":0,"line":7,"continues":0}}"#),
    (
        "numbers.json",
        r#"{"uid":50,"line":7,"last":[1,6,2],"gaps":[[[1,4,10],[1,6,0]]],"acknowledged":[1,4,10]}  "#,
    ),
];
const COPY: [(&str, &str); 1] = [(
    "copy.json",
    r#"{"uid":50,"generation":1,"final":false,"base":9,"entries":0,"bytes":0,"digest":null,
        "is_damaged":false,"epoch":6,"round":2,"acknowledged":[4,10],
        "origin":{"cluster":0,"line":7,"continues":0}}"#,
)];

fn agent() -> AgentId {
    "f/a".parse().unwrap()
}

fn number(epoch: u64, round: u64) -> StateNumber {
    StateNumber { generation: 1, epoch, round }
}

fn disk_with(labels: &[(&str, &str)]) -> TempDir {
    let disk = tempfile::tempdir().unwrap();
    let store = disk.path().join("fleets/.homes/f/a");
    let files = if labels == COPY { store.join("copy") } else { disk.path().join("fleets/f/a") };
    [&store, &files].into_iter().for_each(|it| fs::create_dir_all(it).unwrap());
    labels.iter().for_each(|(name, text)| fs::write(store.join(name), text).unwrap());
    disk
}

fn boot(disk: &TempDir, epoch: u64) -> Arc<NodeHomes> {
    let identity = Identity {
        cluster: "ab".repeat(8).parse().unwrap(),
        ca_pem: String::new(),
        certificate_pem: String::new(),
        key_pem: String::new(),
        own: None,
    };
    let root = disk.path().join("fleets");
    let pause = Duration::from_secs(1);
    let homes = NodeHomes::open(&root, disk.path(), "boot", NodeId(1), identity, pause, pause);
    homes.numbers.set_epoch(epoch);
    Arc::new(homes)
}

#[tokio::test]
async fn a_home_and_a_copy_report_their_stored_numbers() {
    for labels in [&HOME[..], &COPY] {
        let report = boot(&disk_with(labels), 6).reports(0).homes.remove(0);
        assert_eq!((report.generation, report.epoch, report.round), (1, 6, 2));
        assert_eq!((report.acknowledged_epoch, report.acknowledged_round), (4, 10));
    }
}

#[tokio::test]
async fn a_copy_is_reported_again_only_after_a_change() {
    let disk = disk_with(&COPY);
    let homes = boot(&disk, 6);
    let minute_ago = Instant::now() - Duration::from_secs(60);
    homes.note_synced(&agent(), minute_ago);
    let second = homes.reports(homes.reports(0).homes_version);
    assert_eq!((second.homes.len(), second.changes.is_some()), (0, true));
    homes.note_synced(&agent(), Instant::now());
    assert_eq!(homes.reports(second.homes_version).homes.len(), 1);
}

#[tokio::test]
async fn the_first_acknowledgement_of_an_epoch_outlasts_the_daemon() {
    let disk = disk_with(&HOME);
    boot(&disk, 7).note_acknowledgement(&(agent(), 1)).await;
    let report = boot(&disk, 8).reports(0).homes.remove(0);
    assert_eq!((report.acknowledged_epoch, report.acknowledged_round), (7, 1));
}

#[tokio::test]
async fn a_number_that_waits_for_the_disk_holds_no_report_back() {
    let disk = disk_with(&HOME);
    let homes = boot(&disk, 6);
    let round = |homes: &NodeHomes| homes.reports(0).homes.remove(0).round;
    // A pipe in place of the label stands for a disk that answers only when the test says so.
    let label = disk.path().join("fleets/.homes/f/a/home.json");
    fs::remove_file(&label).unwrap();
    assert!(Command::new("mkfifo").arg(&label).status().unwrap().success());
    let (sender, reported) = mpsc::channel();
    let during = thread::scope(|scope| {
        scope.spawn(|| homes.numbers.next(&agent(), &homes.of(&agent()), 1).unwrap());
        let mut pipe = fs::File::options().write(true).open(&label).unwrap();
        scope.spawn(|| sender.send(round(&homes)));
        let during = reported.recv_timeout(Duration::from_secs(20));
        pipe.write_all(HOME[0].1.as_bytes()).unwrap();
        during
    });
    assert_eq!((during, round(&homes)), (Ok(2), 3), "a report has only written numbers");
}

#[tokio::test]
async fn rounds_and_readings_at_the_same_time_repeat_no_number() {
    let disk = disk_with(&HOME);
    let homes = boot(&disk, 6);
    let store = homes.of(&agent());
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    homes.numbers.next(&agent(), &store, 1).unwrap();
                    homes.numbers.reread(&agent(), &store);
                }
            });
        }
    });
    assert_eq!(store.numbering().unwrap().last, number(6, 802));
}

#[tokio::test]
async fn acknowledgements_that_the_log_has_not_heard_of_outlast_the_daemon() {
    let disk = disk_with(&HOME);
    fs::write(disk.path().join("untold-answers"), "f/a 1\nf/b 3\n").unwrap();
    let homes = boot(&disk, 7);
    assert!(homes.demands.is_untold(&(agent(), 1)) && !homes.demands.is_untold(&(agent(), 2)));
}

#[tokio::test]
async fn an_unreadable_note_of_missing_copies_counts_for_each_home() {
    let is_noted = |disk: &TempDir| boot(disk, 7).demands.is_untold(&(agent(), 1));
    let disk = disk_with(&HOME);
    let note = disk.path().join("untold-answers");
    assert!(!is_noted(&disk), "a node that has never written the note");
    for damaged in [&b"f/b 3\nf/\n"[..], b"\xff\xff", b"\0\0\0"] {
        fs::write(&note, damaged).unwrap();
        assert!(is_noted(&disk), "{damaged:?}");
    }
    fs::remove_file(&note).unwrap();
    fs::create_dir(&note).unwrap();
    assert!(is_noted(&disk), "a read that fails");
}

#[tokio::test]
async fn no_agent_starts_with_a_state_that_lacks_the_chosen_one() {
    let starts = async |labels: &[(&str, &str)], chosen: StateNumber| {
        let disk = disk_with(labels);
        let home_number = Some(state_number(chosen));
        let order = Assignment { uid: UID, generation: 2, home_number, ..Assignment::default() };
        boot(&disk, 7).arrive(&agent(), &Arc::new(order), None).await
    };
    assert!(starts(&HOME, number(6, 2)).await.is_ok());
    for (labels, chosen) in
        [(&HOME[..], number(6, 3)), (&HOME, number(4, 38)), (&COPY, number(6, 3))]
    {
        let refusal = format!("{:?}", starts(labels, chosen).await.unwrap_err());
        assert!(refusal.contains("its HOME is missing on this node"), "{chosen:?}: {refusal}");
    }
}

#[tokio::test]
async fn no_node_hands_a_state_over_that_lacks_the_chosen_one() {
    let disk = disk_with(&HOME);
    let homes = boot(&disk, 7);
    let refusal = |chosen: StateNumber| {
        let number_min = Some(state_number(chosen));
        let start =
            SyncStart { uid: UID, generation: 2, inherits: true, number_min, ..Default::default() };
        homes.served(&agent(), &start).err().and_then(|status| reason(&status))
    };
    assert_eq!(refusal(number(4, 10)), None);
    assert_eq!(refusal(number(4, 11)).as_deref(), Some(HOME_MISSING));
}
