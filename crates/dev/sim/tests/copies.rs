//! Simulates acknowledgements and copies with fixed seeds, and proves that the judge can fail.

use fleet_sim::copies::{Mistake, Tally, run, story};

/// Number of worlds without a mistake.
const WORLDS: u64 = 400;
/// Number of seeds within which each mistake must be found.
const MISTAKE_SEEDS: u64 = 1_000;

#[test]
fn every_promise_holds() {
    let mut tally = Tally::default();
    for seed in 0..WORLDS {
        let replay =
            |broken| panic!("{broken:?}; replay: cargo xtask sim --copies 1 --seed {seed}");
        tally.add(&run(seed, None).unwrap_or_else(replay));
    }
    assert_eq!(tally.excesses(WORLDS), [""; 0]);
    let cases = [
        "confirmations without a round",
        "named losses",
        "returns to a copy",
        "losses that a copy shows later",
        "sick nodes that had to be fenced",
        "accepted HOMEs",
    ];
    for case in cases {
        assert!(tally.0.contains_key(case), "the worlds had no {case}: {tally:?}");
    }
}

#[test]
fn every_planted_mistake_is_found() {
    for mistake in Mistake::ALL {
        let promise = match mistake {
            Mistake::OrdersByAge => "no write is lost while a reachable node has it",
            Mistake::TrustsOldDisks => "a loss is named once a copy shows it",
            Mistake::TimerReleases
            | Mistake::SkipsSync
            | Mistake::TrustsOldReports
            | Mistake::ConfirmsBeforeReport
            | Mistake::TrustsSentRounds => "each loss is named",
            Mistake::FencesFromMemory => "a node that cannot be called loses its agents",
            Mistake::GuessesLosses => "no named loss is false",
            Mistake::TimerEndsWait => "each acknowledgement has a copy while another node is up",
            Mistake::TimerAcceptsLoss => "only a person gives an acknowledged write up",
        };
        let breaks = |seed| run(seed, Some(mistake)).is_err_and(|it| it.promise == promise);
        assert!((0..MISTAKE_SEEDS).any(breaks), "{mistake:?} was not found");
    }
}

#[test]
fn a_seed_replays_its_story() {
    let (lines, end) = story(7, None);
    assert!(lines.len() > 100, "{lines:?}");
    assert_eq!(lines, story(7, None).0);
    assert_eq!(end.ok(), run(7, None).ok(), "telling the story changes it");
}
