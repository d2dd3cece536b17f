//! Simulates failing agents and moves with fixed seeds, and proves that the judge can fail.

use fleet_sim::{
    copies::Tally,
    moves::{Mistake, run, story},
};

#[test]
fn every_promise_holds() {
    let mut tally = Tally::default();
    // In the last world, two HOMEs whose copies have failed compete for the only room.
    for seed in (0..200).chain([77_000_683]) {
        let replay = |broken| panic!("{broken:?}; replay: cargo xtask sim --moves 1 --seed {seed}");
        tally.add(&run(seed, None).unwrap_or_else(replay));
    }
    for cause in ["from sick nodes", "of failing agents", "for drains", "for balance"] {
        assert!(tally.0.contains_key(format!("moves {cause}").as_str()), "{cause}: {tally:?}");
    }
    for what in ["bans", "stalled moves", "steps with lasting crashes"] {
        assert!(tally.0.contains_key(what), "{what}: {tally:?}");
    }
}

#[test]
fn every_planted_mistake_is_found() {
    for mistake in Mistake::ALL {
        let promise = match mistake {
            Mistake::PlansApart => "no room is promised twice",
            Mistake::ForgetsFailures => "a failing agent finds a node on which it serves",
            Mistake::TrustsSilence => "only a node that fails agents gets a ban",
            Mistake::CountsByCalendar => "only a lasting failure moves an agent",
            Mistake::AwaitsFailingCopies => "a move that cannot begin holds no other up",
            Mistake::MissesExits => "an agent that keeps crashing is named",
        };
        let breaks = |seed| run(seed, Some(mistake)).is_err_and(|it| it.promise == promise);
        assert!((0..1_000).any(breaks), "{mistake:?} was not found");
    }
}

#[test]
fn a_seed_replays_its_story() {
    let (lines, end) = story(7, None);
    assert!(lines.len() > 10, "{lines:?}");
    assert_eq!(lines, story(7, None).0);
    assert_eq!(end.ok(), run(7, None).ok(), "telling the story changes it");
}
