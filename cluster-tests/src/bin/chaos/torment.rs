//! Begins and ends random faults on four hosts, up to two at a time.

use std::{
    collections::BTreeMap,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;
use cluster_tests::Cluster;
use nix::{
    sys::time::{TimeSpec, TimeValLike},
    time::{ClockId, clock_gettime, clock_settime},
};
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{args::Args, target};

pub const HOSTS: u32 = 4;
/// Pause between two checks whether a fault is due.
const STEP: Duration = Duration::from_millis(20);
/// Shortest time between two emptied disks. An agent that loses its HOME and its only copy must
/// start empty, which would leave nothing to check.
const EMPTYING_PAUSE: Duration = Duration::from_secs(60);

/// Number of agents so far that the operator must delete and create again.
pub static TO_CREATE_AGAIN: AtomicU32 = AtomicU32::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    KillDaemon,
    PauseDaemon,
    PauseEverything,
    KillGuard,
    ReplaceGuard,
    PowerOff,
    Cut,
    Part,
    Silence,
    Starve,
    SetClock,
    /// The host loses everything that it has not written to its disks.
    CutPower,
    /// Like `CutPower`, on all hosts at once.
    CutAllPower,
    /// Like `CutPower`, and the host returns with a new disk for HOMEs.
    EmptyDisk,
    /// The operator deletes an agent and creates it again.
    CreateAgain,
    /// The backup target loses an object.
    LoseObject,
    /// The backup target has no byte free.
    FillTarget,
}

/// A fault that is active.
struct Going {
    fault: Fault,
    host: u32,
    other: u32,
    until: Instant,
    spinners: Vec<Child>,
}

/// Number of seconds by which the wall clock is set forward and later back. Leases do not use this
/// clock. All hosts share the clock, because they share one kernel.
const SET: i64 = 1_800;

fn set_clock(seconds: i64) -> Result<()> {
    let now = clock_gettime(ClockId::CLOCK_REALTIME)?;
    Ok(clock_settime(ClockId::CLOCK_REALTIME, now + TimeSpec::seconds(seconds))?)
}

fn spinner() -> Result<Child> {
    let mut command = Command::new("sh");
    Ok(command.args(["-c", "while :; do :; done"]).stdin(Stdio::null()).spawn()?)
}

fn begin(cluster: &mut Cluster, fault: Fault, host: u32, other: u32) -> Result<Vec<Child>> {
    match fault {
        Fault::KillDaemon => drop(cluster.end(host, "KILL")),
        Fault::PauseDaemon => cluster.signal(host, "STOP"),
        Fault::PauseEverything => {
            // Stop the keepers last, because a stopped keeper might leave a guard half started.
            cluster.signal_guards(host, "STOP");
            cluster.signal(host, "STOP");
            cluster.signal_keepers(host, "STOP");
        }
        Fault::KillGuard => cluster.signal_guards(host, "KILL"),
        Fault::ReplaceGuard => cluster.signal_guards(host, "HUP"),
        Fault::PowerOff => cluster.power_off(host),
        Fault::Cut => cluster.cut(host),
        Fault::Part => cluster.part(host, other),
        Fault::Silence => cluster.silence(host, other),
        Fault::SetClock => set_clock(SET)?,
        Fault::CutPower => cluster.cut_power(&[host]),
        Fault::CutAllPower => cluster.cut_power(&Vec::from_iter(1..=HOSTS)),
        Fault::EmptyDisk => {
            cluster.cut_power(&[host]);
            cluster.replace_disk(host, "fleets");
        }
        Fault::CreateAgain => {
            TO_CREATE_AGAIN.fetch_add(1, Ordering::Relaxed);
        }
        Fault::LoseObject => target::ask_to_lose_object(),
        Fault::FillTarget => target::fill(cluster)?,
        Fault::Starve => return (0..40).map(|_| spinner()).collect(),
    }
    Ok(Vec::new())
}

fn end(cluster: &mut Cluster, mut going: Going) -> Result<()> {
    let (host, other) = (going.host, going.other);
    match going.fault {
        Fault::KillDaemon => cluster.start(host),
        Fault::PauseDaemon => cluster.signal(host, "CONT"),
        Fault::PauseEverything => {
            cluster.signal_keepers(host, "CONT");
            cluster.signal(host, "CONT");
            cluster.signal_guards(host, "CONT");
        }
        Fault::PowerOff | Fault::CutPower | Fault::EmptyDisk => cluster.power_on(host),
        Fault::CutAllPower => (1..=HOSTS).for_each(|host| cluster.power_on(host)),
        Fault::Cut => cluster.mend(host),
        Fault::Part => cluster.unpart(host, other),
        Fault::Silence => cluster.unsilence(host, other),
        Fault::SetClock => set_clock(-SET)?,
        Fault::FillTarget => target::make_room(cluster)?,
        Fault::KillGuard
        | Fault::ReplaceGuard
        | Fault::Starve
        | Fault::CreateAgain
        | Fault::LoseObject => {}
    }
    for spinner in &mut going.spinners {
        spinner.kill()?;
        spinner.wait()?;
    }
    Ok(())
}

/// Returns whether a fault may begin on `host` beside the active faults.
///
/// At most two faults are active, and at most one per host. The wall clock is never set twice,
/// because all hosts share it.
fn may_begin(fault: Fault, host: u32, going: &[Going]) -> bool {
    let allows = |active: &Going| {
        let is_twice = fault == Fault::SetClock && active.fault == fault;
        let is_everywhere = [fault, active.fault].contains(&Fault::CutAllPower);
        !is_twice && !is_everywhere && active.host != host && active.other != host
    };
    going.len() < 2 && going.iter().all(allows)
}

/// Begins and ends random `faults` for as long as `args` say. Returns how often each fault
/// occurred. No fault begins while `pause_after` returns true for the number of faults so far.
pub fn torment(
    cluster: &mut Cluster,
    rng: &mut ChaCha8Rng,
    faults: &[Fault],
    args: &Args,
    mut pause_after: impl FnMut(u32) -> bool,
) -> Result<BTreeMap<Fault, u32>> {
    let (mut counts, mut going, started) = (BTreeMap::new(), Vec::<Going>::new(), Instant::now());
    let (_, w) = args.profile.of_cluster();
    let is_over = |counts: &BTreeMap<Fault, u32>| args.is_over(counts.values().sum(), started);
    let mut next = started;
    let mut emptied = started;
    while !is_over(&counts) || !going.is_empty() {
        thread::sleep(STEP);
        let now = Instant::now();
        while let Some(over) = going.iter().position(|going| going.until <= now) {
            end(cluster, going.swap_remove(over))?;
        }
        if now < next || is_over(&counts) || pause_after(counts.values().sum()) {
            continue;
        }
        let fault = *faults.choose(rng).expect("there are faults");
        let (host, apart) = (rng.random_range(1..=HOSTS), rng.random_range(1..HOSTS));
        let other = (host + apart - 1) % HOSTS + 1;
        let lasts = w.mul_f64(rng.random_range(0.05..2.5));
        let is_early = fault == Fault::EmptyDisk && now < emptied + EMPTYING_PAUSE;
        if !is_early && may_begin(fault, host, &going) {
            next = now + w.mul_f64(rng.random_range(0.1..1.5));
            if fault == Fault::EmptyDisk {
                emptied = now;
            }
            eprintln!(
                "{:7.2} s  {fault:?} on host {host} for {:.2} s",
                started.elapsed().as_secs_f64(),
                lasts.as_secs_f64()
            );
            let spinners = begin(cluster, fault, host, other)?;
            going.push(Going { fault, host, other, until: now + lasts, spinners });
            *counts.entry(fault).or_default() += 1;
        }
    }
    Ok(counts)
}
