//! An outside checker finds the API of five voters linearizable, under partitions.
//!
//! `FLEET_HISTORY_ROUNDS` sets the number of faults. `clients.rs` makes the calls.
#![expect(clippy::print_stdout, reason = "a failed test shows its faults")]

mod clients;
mod history;

use std::{
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use cluster_tests::{Cluster, binary, until};
use fleet_client::Context;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rand::seq::SliceRandom;
use serde_json::Value;

use self::{
    clients::{REVOCATION_US, Round},
    history::History,
};
use crate::grants::grant;

const HOSTS: u32 = 5;

/// A fault after which a majority can still go on.
#[derive(Debug)]
enum Fault {
    /// These pairs of hosts cannot call each other. The clients reach all hosts.
    Partition(Vec<(u32, u32)>),
    /// The leader's daemon stands still, and then wakes up as a former leader.
    Pause(Pid),
}

impl Fault {
    fn of_round(cluster: &mut Cluster, number: u32) -> Self {
        let leader: u32 = cluster.leader();
        let mut others: Vec<u32> = (1..=HOSTS).filter(|host| *host != leader).collect();
        others.shuffle(&mut rand::rng());
        let between = |one: &[u32], other: &[u32]| {
            Self::Partition(one.iter().flat_map(|a| other.iter().map(|b| (*a, *b))).collect())
        };
        match number % 5 {
            0 => between(&[leader, others[0]], &others[1..]),
            // One voter reaches both sides.
            1 => between(&[leader], &others[1..]),
            2 => Self::Pause(Pid::from_raw(cluster.daemon_pid(leader).cast_signed())),
            3 => between(&[leader], &others),
            _ => between(&others[..2], &[leader, others[2], others[3]]),
        }
    }

    fn set(&self, cluster: &Cluster, is_on: bool) {
        match self {
            Self::Partition(pairs) if is_on => pairs.iter().for_each(|it| cluster.part(it.0, it.1)),
            Self::Partition(pairs) => pairs.iter().for_each(|it| cluster.unpart(it.0, it.1)),
            Self::Pause(pid) if is_on => kill(*pid, Signal::SIGSTOP).unwrap(),
            Self::Pause(pid) => kill(*pid, Signal::SIGCONT).unwrap(),
        }
    }
}

/// Ends the clients when it is dropped, so that a failed wait ends the test.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Waits for `count` answers about a register that `fits`, to calls that begin after `delay_us`.
fn await_answers(round: &Round, register: &str, delay_us: i64, count: usize, fits: Fits) {
    let from_us: i64 = round.history.now_us() + delay_us;
    let is_counted = |it: &Value| {
        it["register"] == register
            && it["began_us"].as_i64() > Some(from_us)
            && !it["ended_us"].is_null()
            && fits(&it["action"])
    };
    let what = format!("{count} answers about {register}");
    until(30, &what, || (round.history.count(is_counted) >= count).then_some(()));
}

type Fits = fn(&Value) -> bool;

fn disturb(cluster: &Cluster, round: &Round, fault: &Fault) {
    let _ending = Ending(&round.has_ended);
    let has_swapped: Fits = |action| action["swap"]["took"] == true;
    await_answers(round, &round.swaps, 0, 3, has_swapped);
    fault.set(cluster, true);
    await_answers(round, &round.swaps, 0, 1, has_swapped);
    round.may_revoke.store(true, Relaxed);
    await_answers(round, &round.grant, 0, 1, |action| action["read"] == 1);
    await_answers(round, &round.swaps, REVOCATION_US, 3, has_swapped);
    fault.set(cluster, false);
    await_answers(round, &round.swaps, 0, 8, has_swapped);
}

fn play(cluster: &mut Cluster, history: &History, number: u32) {
    let round = &Round::new(history, number);
    let fault = Fault::of_round(cluster, number);
    println!("round {number} begins at {} us: {fault:?}", history.now_us());
    let cluster: &Cluster = cluster;
    cluster.ok(&["fleet", "create", &round.swaps]);
    cluster.ok(&["fleet", "create", &round.repeats]);
    let holder = &Context::load(&grant(cluster, &round.grant, &["--role", "viewer"])).unwrap();
    let admin = &cluster.context();
    thread::scope(|scope| {
        for host in 1..=HOSTS {
            scope.spawn(move || cluster.beside(round.call(host, admin, holder)));
        }
        disturb(cluster, round, &fault);
    });
}

/// Returns the verdicts against the history of some rounds, and the folder with its pictures.
fn failures(mutant: Option<&'static str>, rounds: u32) -> (Vec<String>, PathBuf) {
    let hosts = Cluster::hosts(HOSTS).timers("voter_steady_leases = 1").plant(mutant);
    let mut cluster = hosts.form(HOSTS, "default");
    cluster.ok(&["placement", "set", "--voters", "5"]);
    until(60, "five voters", || cluster.nodes()?.iter().all(|it| it.votes).then_some(()));
    let history = History::new();
    (0..rounds).for_each(|number| play(&mut cluster, &history, number));
    drop(cluster);
    let unknown: usize = history.count(|it| it["ended_us"].is_null());
    println!("{} calls, {unknown} with an unknown outcome", history.count(|_| true));
    let folder = binary().with_file_name("histories").join(mutant.unwrap_or("sound"));
    (history.failures(&folder), folder)
}

#[test]
fn updates_reads_and_revocations_are_linearizable() {
    let rounds = std::env::var("FLEET_HISTORY_ROUNDS").map_or(3, |it| it.parse().unwrap());
    let (failures, folder) = failures(None, rounds);
    assert!(failures.is_empty(), "{failures:?}: see the pictures in {}", folder.display());
}

#[test]
fn mutant_reads_without_quorum_is_noticed() {
    let (failures, _) = failures(Some("reads-without-quorum"), 1);
    for register in ["swaps-0", "grant-0"] {
        assert!(failures.contains(&format!("{register} Illegal")), "{failures:?}");
    }
}
