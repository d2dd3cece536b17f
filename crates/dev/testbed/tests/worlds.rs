//! Plays random worlds. `FLEET_WORLDS=FIRST..END` or `FLEET_WORLDS=SEED,SEED` chooses the seeds.

use fleet_testbed::worlds::Search;

/// The seeds of each run.
const USUAL: &str = "0,5,10,36,52,70,88,103,205";

fn seeds(part: &str) -> std::ops::Range<u64> {
    let number = |text: &str| text.trim().parse::<u64>().expect("FLEET_WORLDS like 7,100..200");
    match part.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(part)..number(part) + 1,
    }
}

#[test]
fn random_worlds_meet_the_demands_of_the_judge() {
    let chosen = std::env::var("FLEET_WORLDS").unwrap_or(USUAL.into());
    let mut search = Search::default();
    let mut failed = Vec::new();
    for seed in chosen.split(',').flat_map(seeds) {
        match search.play(seed) {
            Ok(()) => println!("world {seed} has passed"),
            Err(story) => {
                println!("{story}");
                failed.push(seed.to_string());
            }
        }
    }
    assert!(failed.is_empty(), "repeat the failed worlds with FLEET_WORLDS={}", failed.join(","));
}
