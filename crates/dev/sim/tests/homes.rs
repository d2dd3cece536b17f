//! Simulates the HOME of an agent with fixed seeds, and proves that the checks can fail.

use fleet_sim::homes::{Mistake, run};

/// Number of seeds.
const WORLDS: u64 = 200;
/// Simulated seconds of each world.
const STEPS: u32 = 900;

#[test]
fn no_write_is_lost_silently() {
    let mut starts = 0;
    for seed in 0..WORLDS {
        starts += run(seed, STEPS, None).unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
    }
    assert!(starts > 10 * WORLDS, "only {starts} starts: the simulation has too few faults");
}

#[test]
fn every_mistake_about_homes_is_caught() {
    for mistake in Mistake::ALL {
        let is_caught = (0..WORLDS).any(|seed| run(seed, STEPS, Some(mistake)).is_err());
        assert!(is_caught, "{mistake:?} was not caught");
    }
}
