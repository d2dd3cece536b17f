//! A test agent that records when it executes.
//!
//! `fleet-stamp DIRECTORY [GO]` writes its first and its latest time of execution to a
//! memory-mapped file in DIRECTORY, every millisecond until it is killed. [`cluster_tests::oracle`]
//! reads these files. With the argument GO, the agent writes only every 500 ms until a file of that
//! name exists.
//!
//! The agent also counts up in two files of its HOME, in turn, and records at its start what it
//! finds there. A HOME that mixes two instants shows by counts that do not fit together.
//!
//! The kernel keeps written pages of a mapped file when the process dies, so the latest time is
//! never lost.

use std::{
    env,
    fs::{self, File},
    io::{self, Write},
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use cluster_tests::oracle::now_ns;
use memmap2::MmapMut;

/// Pause between two records. `CALM` applies until GO exists, and then `BUSY` or `STAMP_PAUSE_MS`.
const CALM: Duration = Duration::from_millis(500);
const BUSY: Duration = Duration::from_millis(1);

/// Pause between two steps of the counts in HOME.
const STEP: Duration = Duration::from_millis(50);

/// The counts in HOME. The first one is always equal to the second one, or ahead by one.
struct Counts {
    count: u64,
    stepped: Instant,
}

impl Counts {
    /// Reads the counts, and records them in `found`.
    fn find(found: &Path, agent: &str) -> io::Result<Self> {
        let read = |name| fs::read_to_string(name).ok()?.parse::<u64>().ok();
        let (first, second) = (read("first").unwrap_or(0), read("second").unwrap_or(0));
        let is_sound = first == second || first == second + 1;
        let line = format!("{agent} {} {first}\n", if is_sound { "sound" } else { "broken" });
        File::options().create(true).append(true).open(found)?.write_all(line.as_bytes())?;
        Ok(Self { count: first, stepped: Instant::now() })
    }

    /// Counts up if it is time.
    fn step(&mut self) -> io::Result<()> {
        if self.stepped.elapsed() < STEP {
            return Ok(());
        }
        (self.count, self.stepped) = (self.count + 1, Instant::now());
        for name in ["first", "second"] {
            fs::write("new", self.count.to_string())?;
            fs::rename("new", name)?;
        }
        Ok(())
    }
}

fn main() -> io::Result<()> {
    let mut args = env::args().skip(1);
    let directory = args.next().ok_or(io::ErrorKind::InvalidInput)?;
    let mut go = args.next();
    let named = |name| env::var(name).map_err(io::Error::other);
    let (agent, generation) = (named("FLEET_AGENT")?, named("FLEET_GENERATION")?);
    let first = now_ns();
    let path = Path::new(&directory).join(format!("{agent}.{generation}.{first}"));
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    file.set_len(16)?;
    // SAFETY: nobody truncates the file, and readers only copy its content.
    let mut stamps = unsafe { MmapMut::map_mut(&file)? };
    stamps[..8].copy_from_slice(&first.to_le_bytes());
    let found = Path::new(&directory).with_extension("homes");
    let mut counts = Counts::find(&found, &agent)?;
    let pause: Option<u64> = env::var("STAMP_PAUSE_MS").ok().and_then(|ms| ms.parse().ok());
    let pause: Duration = pause.map_or(BUSY, Duration::from_millis);
    loop {
        counts.step()?;
        stamps[8..].copy_from_slice(&now_ns().to_le_bytes());
        go = go.filter(|go| !Path::new(go).exists());
        sleep(if go.is_some() { CALM } else { pause });
    }
}
