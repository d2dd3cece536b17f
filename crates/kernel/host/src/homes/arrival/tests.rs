//! Fetches HOMEs from a node in memory that answers only the fleet `quiet`, and has no HOME.

use std::{fs, sync::Arc};

use fleet_definition::launch_plan::Refusal;
use fleet_home::Abilities;
use fleet_proto::{
    error::reason,
    home::sync_request::Part,
    host::{Assignment, HomeSource},
};
use fleet_runtime::{held_back, spawn};
use fleet_types::{AgentId, NodeId};
use futures::FutureExt;
use tempfile::TempDir;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::homes::{
    copying::{CopyError, HOME_MISSING, Remote},
    peers::tests::{OTHER, PATIENCE, identity},
    table::NodeHomes,
    turns::{Party, Turn},
};

/// The numbers of the manual: most fetches from one node, and most of one fleet.
const BOUND: usize = 256;
const SHARE: usize = 64;

fn boot() -> (TempDir, Arc<NodeHomes>) {
    let disk: TempDir = tempfile::tempdir().unwrap();
    let root = disk.path().join("fleets");
    fs::create_dir(&root).unwrap();
    let homes =
        NodeHomes::open(&root, disk.path(), "boot", NodeId(1), identity(), PATIENCE, PATIENCE);
    (disk, Arc::new(homes))
}

fn source() -> HomeSource {
    HomeSource { node_id: OTHER.0, ..HomeSource::default() }
}

fn party(fleet: &str) -> Party {
    (fleet.parse().unwrap(), OTHER)
}

async fn fetch(homes: Arc<NodeHomes>, fleet: &str, number: usize) -> Result<(), Refusal> {
    let agent: AgentId = format!("{fleet}/a{number}").parse().unwrap();
    let assignment = Assignment { uid: 50, generation: 2, ..Assignment::default() };
    Box::pin(homes.fetch(&agent, &assignment, source())).await
}

#[tokio::test]
async fn a_fleet_whose_fetches_hang_keeps_no_other_fleet_from_the_source() {
    let (_disk, homes) = boot();
    let mut hanging = homes.peers_of_first_copies.connect_in_memory();
    for number in 0..BOUND {
        spawn(fetch(homes.clone(), "noisy", number));
    }
    timeout(PATIENCE, hanging.wait_for(|count| *count >= SHARE)).await.unwrap().unwrap();
    let answer = timeout(PATIENCE, fetch(homes.clone(), "quiet", 0)).await.expect("a free place");
    let why: String = answer.unwrap_err().why;
    assert!(why.starts_with("its HOME is missing on its previous node"), "{why}");
    assert!(homes.arrivals.take(&party("noisy")).now_or_never().is_none());
    assert_eq!(*hanging.borrow(), SHARE);
}

#[tokio::test]
async fn a_fetch_into_an_existing_copy_takes_no_stream_of_the_rounds() {
    let (_disk, homes) = boot();
    homes.peers_of_first_copies.connect_in_memory();
    let remote = Remote {
        agent: "quiet/a".parse().unwrap(),
        uid: 50,
        runtime: String::new(),
        source: source(),
        point: String::new(),
        replaces_newer: true,
    };
    let start = remote.start(9, Abilities { takes_extended_attributes: false });
    let cancelled = CancellationToken::new();
    let answer = Box::pin(homes.sync(&cancelled, &remote, vec![Part::Start(start)])).await;
    let Err(CopyError::Call(status)) = answer else { panic!("the source has no HOME") };
    assert_eq!(reason(&status).as_deref(), Some(HOME_MISSING), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_fleet_whose_fetch_gets_no_place_is_reported() {
    let (_disk, homes) = boot();
    let mut places: Vec<Turn> = Vec::new();
    for number in 0..BOUND {
        let party: Party = party(&format!("noisy{}", number / SHARE));
        places.push(timeout(PATIENCE, homes.arrivals.take(&party)).await.unwrap());
    }
    assert!(timeout(PATIENCE, fetch(homes.clone(), "arriving", 0)).await.is_err());
    assert_eq!(held_back::lately()["arriving"], "arrivals");
    drop(places);
}
