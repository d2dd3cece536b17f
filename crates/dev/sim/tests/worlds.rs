//! Simulates clusters with fixed seeds, and proves that the invariants can fail.
//!
//! One of the mistakes needs the feature `planted`, which `cargo xtask test` turns on.

use std::thread;

use fleet_sim::{Mistake, Options, run};

/// Number of seeds within which a mistake must be caught.
const WORLDS: u64 = 200;

fn options(seed: u64) -> Options {
    Options { seed, steps: 1_500, machines: 4, mistake: None }
}

#[test]
fn every_world_keeps_its_promises() {
    let mut fences = 0;
    for seed in 0..24 {
        let report = run(options(seed)).unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        fences += report.fences;
    }
    assert!(fences > 60, "only {fences} nodes were fenced: the simulation has too few faults");
}

#[test]
fn a_seed_replays_exactly() {
    let (one, other) = (run(options(7)).unwrap(), run(options(7)).unwrap());
    assert_eq!((one.digest, one.entries), (other.digest, other.entries));
}

/// Returns the seed at which the search for a mistake begins. A wrong seed only costs time.
fn likely_seed(mistake: Mistake) -> u64 {
    match mistake {
        Mistake::CountsFromTheGrant => 29,
        Mistake::CountsFromTheOldestAnswer => 49,
        _ => 0,
    }
}

/// Checks that every mistake breaks the first promise within a few seeds.
#[test]
#[cfg_attr(not(feature = "planted"), ignore = "needs planted mistakes: cargo xtask test")]
fn every_mistake_is_caught() {
    let catch = |mistake: Mistake| {
        let world = |seed| run(Options { mistake: Some(mistake), ..options(seed) }).err();
        let first = likely_seed(mistake);
        let caught = (first..WORLDS).chain(0..first).find_map(|seed| Some((seed, world(seed)?)));
        let (seed, broken) =
            caught.unwrap_or_else(|| panic!("{mistake:?} was not caught, or never planted"));
        assert_eq!(broken.promise, "agents run once", "{mistake:?}");
        println!("{mistake:?} is caught in world {seed}: {}", broken.seen);
    };
    // Use all processors. A panic in one of the threads fails the test.
    thread::scope(|scope| {
        for mistake in Mistake::ALL {
            scope.spawn(move || catch(mistake));
        }
    });
}
