//! Measures what it costs to keep a copy of a HOME.
//!
//! Run with `cargo run --release -p fleet-home --example round [DIRECTORY]`. The directory should
//! be on the file system that will have the HOMEs.
#![allow(clippy::print_stdout, reason = "it prints its results")]

use std::{
    error::Error,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use fleet_home::{Freezer, HomeLabel, Homes, Index, Round, Skip, Source};
use fleet_proto::home::{SyncEnd, SyncResponse};
use rand::{RngExt, SeedableRng, rngs::StdRng};

const ROUNDS: usize = 200;

struct NoAgent;

impl Freezer for NoAgent {
    fn freeze(&self) -> io::Result<()> {
        Ok(())
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let parent = std::env::args().nth(1).map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = tempfile::tempdir_in(parent)?;
    let home = dir.path().join("home");
    fs::create_dir(&home)?;
    let mut random = StdRng::seed_from_u64(1);
    // 14 MB in 54 files: two databases and many small files.
    write(&home.join("a.sqlite"), 8_000_000, &mut random)?;
    write(&home.join("b.sqlite"), 4_000_000, &mut random)?;
    for index in 0..52 {
        write(&home.join(format!("{index}.json")), 38_000, &mut random)?;
    }
    let (mut index, homes) = (Index::default(), Homes::new(&dir.path().join("other")));
    round("first", 1, &home, &homes, &mut index, &mut || Ok(()))?;
    std::thread::sleep(Duration::from_millis(20));
    round("settling", 1, &home, &homes, &mut index, &mut || Ok(()))?;
    round("idle", ROUNDS, &home, &homes, &mut index, &mut || Ok(()))?;
    let database = File::options().write(true).open(home.join("a.sqlite"))?;
    round("2 MB changing", ROUNDS, &home, &homes, &mut index, &mut || {
        let mut page = [0; 4096];
        for _ in 0..500 {
            random.fill(&mut page);
            database.write_all_at(&page, random.random_range(0..1900) * 4096)?;
        }
        Ok(())
    })?;
    // Files that a point shares have to be copied before the agent can change them.
    let (store, uid) = (homes.of(&"sales/alice".parse()?), fs::metadata(&home)?.uid());
    store.update_points(SystemTime::now())?;
    let began = Instant::now();
    store.install("copy", HomeLabel { uid, generation: 1 })?;
    println!("installing: {:.2?}", began.elapsed());
    Ok(())
}

fn write(path: &Path, bytes: usize, random: &mut StdRng) -> io::Result<()> {
    let mut data = vec![0; bytes];
    random.fill(data.as_mut_slice());
    fs::write(path, data)
}

/// Changes HOME and updates the copy, and prints medians and maxima of many such rounds.
fn round(
    name: &str,
    count: usize,
    home: &Path,
    homes: &Homes,
    index: &mut Index,
    change: &mut dyn FnMut() -> io::Result<()>,
) -> Result<(), Box<dyn Error>> {
    let (skip, uid) = (Skip::default(), fs::metadata(home)?.uid());
    let store = homes.of(&"sales/alice".parse()?);
    let (mut cpu, mut frozen, mut received) = (Vec::new(), Vec::new(), Vec::new());
    for base in 0..count {
        change()?;
        let mut messages = Vec::new();
        let Round { entries, bytes, changed, cpu: used, frozen: stood, .. } =
            Source::new(home, &skip, uid).sync(index, Some(&NoAgent), &mut |changes| {
                messages.push(SyncResponse { changes, ..SyncResponse::default() });
                Ok(())
            })?;
        cpu.push(used);
        frozen.push(stood);
        let began = Instant::now();
        let mut receiver = store.receive(uid)?;
        let base = if changed { base as u64 + 1 } else { receiver.base() };
        let end = Some(SyncEnd { base, entries, bytes, ..SyncEnd::default() });
        messages.push(SyncResponse { end, ..SyncResponse::default() });
        messages.into_iter().try_for_each(|message| receiver.add(message))?;
        receiver.finish()?;
        received.push(began.elapsed());
    }
    for (what, mut times) in [("processor", cpu), ("frozen", frozen), ("receiving", received)] {
        times.sort();
        let (median, most) = (times[times.len() / 2], times[times.len() - 1]);
        println!("{name}: {what} median {median:.2?}, maximum {most:.2?}");
    }
    Ok(())
}
