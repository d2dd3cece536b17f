//! Implements `cargo xtask sim`.
#![allow(clippy::print_stdout, reason = "the program reports on standard output")]

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, bail};
use clap::Parser;
use fleet_sim::{
    Broken, Mistake, Options, copies,
    lease::{self, AgentClass, Outcome},
    moves,
};

/// Runs simulated worlds.
#[derive(Parser)]
#[command(bin_name = "cargo xtask sim")]
struct Args {
    /// Run only the world with this seed. A failed world is repeated exactly.
    #[arg(long)]
    seed: Option<u64>,
    /// Begin with this seed instead of a random one.
    #[arg(long, conflicts_with = "seed")]
    first_seed: Option<u64>,
    /// Run fresh worlds for this many seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of steps with faults, 50 ms each.
    #[arg(long, default_value_t = 2_000)]
    steps: u32,
    /// Number of machines.
    #[arg(long, default_value_t = 5)]
    machines: u64,
    /// Simulate this number of takeovers of a single lease instead of whole worlds, and a
    /// thousandth of them with a sticky lease. Then count the errors that each planted mistake
    /// causes, in a hundredth of the runs.
    #[arg(long)]
    leases: Option<u64>,
    /// Simulate this number of worlds with acknowledgements and copies, and count the seeds until
    /// each planted mistake is found. With --seed, print the story of that world.
    #[arg(long, conflicts_with = "leases")]
    copies: Option<u64>,
    /// Do the same for worlds with failing agents, moves, elections and wrong clocks.
    #[arg(long, conflicts_with_all = ["leases", "copies"])]
    moves: Option<u64>,
}

/// Number of seeds within which each planted mistake of a [`Kind`] must be found.
const MISTAKE_SEEDS: u64 = 1_000;
/// Most failed worlds that are printed for each promise.
const FAILURES_SHOWN: usize = 20;

/// Runs simulated worlds until one breaks a promise or the time is over.
fn main() -> Result<()> {
    let args: Args = Args::parse();
    let mut seed: u64 = args.seed.or(args.first_seed).unwrap_or_else(rand::random);
    if let Some(count) = args.leases {
        return leases(seed, count);
    }
    match (args.copies, args.moves) {
        (Some(_), _) if args.seed.is_some() => return COPIES.tell_story(seed),
        (_, Some(_)) if args.seed.is_some() => return MOVES.tell_story(seed),
        (Some(count), _) => return COPIES.run_all(seed, count),
        (_, Some(count)) => return MOVES.run_all(seed, count),
        (None, None) => {}
    }
    let mut time = Duration::from_secs(args.seconds);
    if args.seed.is_none() {
        let share = time / 4;
        COPIES.run_for(seed, share)?;
        MOVES.run_for(seed, share)?;
        time -= 2 * share;
    }
    let end = Instant::now() + time;
    let (mut worlds, mut fences, mut entries) = (0_u64, 0, 0);
    loop {
        let options = Options { seed, steps: args.steps, machines: args.machines, mistake: None };
        match fleet_sim::run(options) {
            Ok(report) => {
                worlds += 1;
                fences += report.fences;
                entries += report.entries;
            }
            Err(broken) => bail!(
                "{}: {}\nreplay: cargo xtask sim --seed {seed} --steps {} --machines {}",
                broken.promise,
                broken.seen,
                args.steps,
                args.machines
            ),
        }
        if args.seed.is_some() || Instant::now() >= end {
            break;
        }
        seed = seed.wrapping_add(1);
    }
    println!("{worlds} worlds, {entries} entries, {fences} fences: every promise held");
    Ok(())
}

type End = Result<copies::Tally, Broken>;

/// A kind of worlds that tell stories, and have planted mistakes of the type `M`.
struct Kind<M: 'static> {
    name: &'static str,
    run: fn(u64, Option<M>) -> End,
    story: fn(u64, Option<M>) -> (Vec<String>, End),
    mistakes: &'static [M],
}

const COPIES: Kind<copies::Mistake> = Kind {
    name: "copies",
    run: copies::run,
    story: copies::story,
    mistakes: &copies::Mistake::ALL,
};
const MOVES: Kind<moves::Mistake> =
    Kind { name: "moves", run: moves::run, story: moves::story, mistakes: &moves::Mistake::ALL };

impl<M: Copy + std::fmt::Debug> Kind<M> {
    fn replay(&self, seed: u64, broken: &Broken) -> String {
        format!(
            "{}: {}\nreplay: cargo xtask sim --{} 1 --seed {seed}",
            broken.promise, broken.seen, self.name
        )
    }

    fn tell_story(&self, seed: u64) -> Result<()> {
        let (story, end) = (self.story)(seed, None);
        println!("{}", story.join("\n"));
        end.map_err(|broken| anyhow!("{}: {}", broken.promise, broken.seen))?;
        println!("every promise held");
        Ok(())
    }

    /// Runs worlds until one breaks a promise or the time is over.
    fn run_for(&self, first: u64, time: Duration) -> Result<()> {
        let began = Instant::now();
        let mut worlds = 0;
        while began.elapsed() < time {
            let seed = first.wrapping_add(worlds);
            if let Err(broken) = (self.run)(seed, None) {
                bail!(self.replay(seed, &broken));
            }
            worlds += 1;
        }
        println!("{worlds} worlds with {}: every promise held", self.name);
        Ok(())
    }

    /// Runs `count` worlds, and then looks for each planted mistake.
    fn run_all(&self, first: u64, count: u64) -> Result<()> {
        let began = Instant::now();
        let seeds = |count: u64| (0..count).map(move |k| first.wrapping_add(k));
        let mut tally = copies::Tally::default();
        let mut failures: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for seed in seeds(count) {
            match (self.run)(seed, None) {
                Ok(world) => tally.add(&world),
                Err(broken) => {
                    failures.entry(broken.promise).or_default().push(self.replay(seed, &broken))
                }
            }
        }
        for (what, count) in &tally.0 {
            println!("{count:10} {what}");
        }
        for (promise, worlds) in &failures {
            println!("{} worlds broke the promise \"{promise}\"", worlds.len());
            worlds.iter().take(FAILURES_SHOWN).for_each(|world| println!("{world}"));
        }
        let failed: usize = failures.values().map(Vec::len).sum();
        let took = began.elapsed().as_secs_f64();
        println!("{count} worlds in {took:.1} s from seed {first}: {failed} failed");
        if failed > 0 {
            bail!("{failed} worlds broke a promise");
        }
        let excesses: Vec<String> = tally.excesses(count);
        if self.name == COPIES.name && !excesses.is_empty() {
            bail!("the judge has excused too much:\n{}", excesses.join("\n"));
        }
        for mistake in self.mistakes.iter().copied() {
            let mut worlds = seeds(MISTAKE_SEEDS).zip(1..);
            let found =
                worlds.find_map(|(seed, n)| Some((n, (self.run)(seed, Some(mistake)).err()?)));
            let Some((n, broken)) = found else {
                bail!("{mistake:?} was not found in {MISTAKE_SEEDS} worlds");
            };
            println!("{mistake:?}: world {n} broke the promise \"{}\"", broken.promise);
        }
        Ok(())
    }
}

/// Counts the results of several runs.
#[derive(Default)]
struct Tally {
    fenced: u64,
    overlaps: u64,
    first: Option<u64>,
}

/// Runs `count` consecutive seeds, beginning with `seed`, on all cores.
fn tally(seed: u64, count: u64, class: AgentClass, mistake: Option<Mistake>) -> Tally {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let part = |core: usize| {
        let mut tally = Tally::default();
        for seed in (0..count).skip(core).step_by(cores).map(|k| seed.wrapping_add(k)) {
            match lease::run(seed, class, mistake) {
                Outcome::Kept => {}
                Outcome::Fenced => tally.fenced += 1,
                Outcome::Overlap(_) => {
                    tally.overlaps += 1;
                    tally.first.get_or_insert(seed);
                }
            }
        }
        tally
    };
    std::thread::scope(|scope| {
        let parts: Vec<_> = (0..cores).map(|core| scope.spawn(move || part(core))).collect();
        let parts = parts.into_iter().map(|part| part.join().expect("no part panics"));
        parts.fold(Tally::default(), |a, b| Tally {
            fenced: a.fenced + b.fenced,
            overlaps: a.overlaps + b.overlaps,
            first: a.first.or(b.first),
        })
    })
}

fn leases(seed: u64, count: u64) -> Result<()> {
    // A sticky lease lasts a hundred times as long, so its simulation takes longer as well.
    for (class, count) in [(AgentClass::Strict, count), (AgentClass::Sticky, count / 1_000)] {
        let began = Instant::now();
        let design = tally(seed, count, class, None);
        if let Some(seed) = design.first {
            bail!(
                "{class}: {} overlaps in {count} runs; the first is seed {seed}",
                design.overlaps
            );
        }
        let (took, fenced) = (began.elapsed().as_secs_f64(), design.fenced);
        println!(
            "{class}: {count} runs in {took:.0} s from seed {seed}: {fenced} takeovers, 0 overlaps"
        );
    }
    // Only the simulation of whole worlds can detect commands that are applied to an old epoch.
    for mistake in Mistake::ALL.into_iter().filter(|m| *m != Mistake::AcceptsOldEpochs) {
        let Tally { fenced, overlaps, .. } =
            tally(seed, count / 100, AgentClass::Strict, Some(mistake));
        println!("{mistake:?}: {overlaps} overlaps in {} takeovers", fenced + overlaps);
    }
    Ok(())
}
