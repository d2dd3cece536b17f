//! An ordinary bad day: `cargo xtask chaos --customers --bad-day`.
//!
//! Guests write to many real bots, while the mishaps of the `plan` hit one cluster. The harness
//! repairs machines, but gives the cluster no command that would help. No failure ends the day.

use std::{
    collections::BTreeMap,
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    process::Command,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, anyhow, ensure};
use cluster_tests::Cluster;
use fleet_proto::v1::{Node, node_condition::Kind};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use super::{
    backups, changes,
    crowd::{self, Chats},
    desk::{Desk, insist_for},
    edits,
    pairs::{self, COMPANIONS, Companion},
    refunds, rows,
    samples::{self, Samples},
    schedule, tasks, wear,
    work::{Soak, revive},
};
use crate::{
    args::Args,
    common::print_counts,
    customers::{
        cases::Case,
        guests::Guests,
        nodes::{API_PAUSE, NODES},
        options::Options,
        plan::{Machine, Mishap, Plan},
        report,
        run::Run,
        runtime::Runtime,
        shop, sick,
    },
};

/// Guests of each bot. Each costs a round of recalls at the end.
const GUESTS: u64 = 8;
/// Messages a minute for each bot, besides those around a mishap.
const RATE: u32 = 1;
/// Longest time until all bots serve again.
const HEALING: Duration = Duration::from_secs(300);
/// Time before the end of the day in which no mishap begins.
const CLOSING: Duration = Duration::from_secs(30);
/// Time after the end of the day from which on the judge waits only briefly.
const OVERTIME: Duration = Duration::from_secs(420);
/// Longest time until the last agents are ready, once nothing moves any more.
const LAST_STARTS: Duration = Duration::from_secs(30);
/// Number of backups in a long day.
const BACKUPS: u32 = 12;

/// Turns a panic into an error, because the harness panics when one of its waits fails.
fn guarded(work: impl FnOnce() -> Result<()>) -> Result<()> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(anyhow!("the harness panicked")))
}

/// Runs the day, prints the figures, and fails if a promise is broken.
pub fn run_bad_day(args: &Args, options: &Options, rng: &mut ChaCha8Rng) -> Result<()> {
    let is_cheap = matches!(options.runtime, Runtime::Cheap);
    ensure!(!is_cheap, "--bad-day needs real gateways: choose --runtime openclaw or nanobot");
    let folder = report::log_folder(options.logs.clone())?;
    // Only a sickness may make a disk slow.
    cluster_tests::keep_files_in_memory();
    let hosts =
        Cluster::hosts(NODES).plant(args.mutant()).timers(wear::TIMERS).with_machine_faults();
    (1..=NODES).for_each(|node| hosts.set_names_resolve(node, true));
    let mut run =
        Run::new(shop::form(hosts, options, args.profile.of_cluster().0)?, args, options)?;
    run.world.save_timeline(&folder.join("timeline.log"))?;
    run.world.rotate(GUESTS);
    run.traits.rate = RATE;
    run.await_safety(Instant::now())?;
    let mut soak = Soak::open(&run)?;

    let mut repaired = Instant::now();
    let outcome = guarded(|| {
        run.perform(rng, |run, rng| {
            repaired = live(&mut soak, run, &folder, rng)?;
            Ok(())
        })
    });
    soak.desk.check("the day", outcome);
    let mut broken = report::print_verdicts(&run);
    println!("in all: {}", run.totals());
    broken.extend(Guests::judge(&run));
    broken.extend(judge_errands(&run));
    broken.extend(judge_losses(&run));
    let spread = sick::await_spread(&run, repaired);
    if spread.is_err() {
        println!("status says:\n{}", run.cluster.cli(&["status"]).out);
    }
    soak.desk.check("agents and copies", spread.map(|it| println!("agents and copies: {it}")));
    soak.desk.check("agents", insist_for(LAST_STARTS, || check_readiness(&run)));
    soak.desk.check("logs", copy_logs(&run, &folder).and(report::save_logs(&run, Some(folder))));
    // Growth fails no day, because conversations grow and every daemon restarts.
    soak.samples.print_verdict(soak.length);
    broken.extend(soak.desk.print_verdict());
    println!("\nbroken promises before the restore of the last backup: {broken:#?}");
    soak.desk.deadline.take();
    let restored = guarded(|| soak.restore(&mut run.cluster));
    broken.extend(restored.err().map(|error| format!("the restore: {error:#}")));
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    println!("\nno promise is broken");
    Ok(())
}

/// Prints and returns the possible losses and missing copies that `status` has named.
///
/// No mishap leaves a node alone, so nothing excuses an acknowledgement without a copy.
fn judge_losses(run: &Run) -> Vec<String> {
    let record = run.world.record();
    println!(
        "{} answers of status named {} possible losses or acknowledgements without a copy",
        record.samples.len(),
        record.losses.len()
    );
    record.losses.iter().map(|it| format!("status named a loss: {it}")).collect()
}

/// Fails if an agent is left for an operator. A resting agent counts as ready.
fn check_readiness(run: &Run) -> Result<()> {
    let agents: Vec<Value> = run.cluster.agents().context("no node lists the agents")?;
    let unready = agents.iter().filter(|it| it["state"] != "STATE_READY");
    let unready: Vec<String> =
        unready.map(|it| format!("{} {}", it["name"], it["state"])).collect();
    ensure!(unready.is_empty(), "not ready: {}", unready.join(", "));
    println!("all {} agents are ready", agents.len());
    Ok(())
}

/// Prints the photos and the bookings. A fault may fail some downloads, but it may lose no booking.
fn judge_errands(run: &Run) -> Vec<String> {
    let count = |event: &str| run.world.record().tallies.get(event).map_or(0, |it| it.len());
    let judge = |(wish, result, percent_min): (&str, &str, usize)| {
        let line = format!("{} {wish}, {} {result}", count(wish), count(result));
        println!("{line}");
        (count(result) == 0 || count(result) * 100 < count(wish) * percent_min).then_some(line)
    };
    [("photos sent", "photos seen", 75), ("bookings wanted", "bookings made", 100)]
        .into_iter()
        .filter_map(judge)
        .collect()
}

/// Lets mishaps happen while all kinds of work go on. Returns the time at which both had ended.
fn live(soak: &mut Soak, run: &mut Run, folder: &Path, rng: &mut ChaCha8Rng) -> Result<Instant> {
    let Soak { ref desk, ref mut backups, ref mut samples, length } = *soak;
    let first_minute = schedule::start(desk)?;
    let began = Instant::now();
    let end = began + length;
    run.traits.healing = HEALING;
    run.deadline = Some(*desk.deadline.get_or_init(|| end + OVERTIME));
    let bots = run.channels.clone();
    let unix_time = UNIX_EPOCH.elapsed()?.as_secs();
    desk.say(&format!("the day of {} bots begins at Unix time {unix_time}", bots.len()));
    let mut day = Day {
        plan: Plan::new(length, run.options.bad_day.as_deref().unwrap_or_default()),
        machines: (1..=NODES).map(|node| Machine { node, ..Machine::default() }).collect(),
        sicknesses: BTreeMap::new(),
        mishaps: 0,
        uncopied: BTreeMap::new(),
        run,
        desk,
        began,
    };
    let is_worse: bool = day.run.options.worse;
    let mut chats: [Chats; 2] = Chats::of_fleets();
    let ended = thread::scope(|scope| {
        if is_worse {
            day.plan.worsen();
            scope.spawn(|| refunds::work(desk, end));
            scope.spawn(|| desk.check("noise", crowd::make_noise(desk, end)));
            for fleet in &mut chats {
                scope.spawn(move || fleet.work(desk, end));
            }
        }
        scope.spawn(|| tasks::work(desk, end));
        // After a failover, idle agents start behind all bots.
        scope.spawn(|| changes::work(desk, HEALING, end));
        scope.spawn(|| edits::work(desk, &bots, end));
        scope.spawn(|| backups.work(desk, backups::PERIOD.max(length / BACKUPS), end));
        while Instant::now() + CLOSING < end {
            desk.check("the next mishap", guarded(|| day.strike(rng)));
            desk.check("the machines", guarded(|| day.tidy(samples, folder)));
            desk.check("copies", day.note_uncopied());
            thread::sleep(day.plan.pause().min(end.saturating_duration_since(Instant::now())));
        }
        end.max(Instant::now())
    });
    desk.say("the day is over; each conversation must now recall its messages");
    print_counts(&day.sicknesses);
    desk.check("schedule", schedule::judge(desk, first_minute));
    desk.check("tasks", tasks::judge(desk, &desk.finished_tasks()));
    if is_worse {
        desk.check("refunds", refunds::judge(desk));
        desk.check("rows", rows::judge(desk));
        chats.iter_mut().for_each(|fleet| fleet.judge(desk));
    }
    desk.check("copies", day.judge_uncopied());
    Ok(ended)
}

struct Day<'a, 'b> {
    run: &'a mut Run<'b>,
    desk: &'a Desk,
    began: Instant,
    plan: Plan,
    machines: Vec<Machine>,
    sicknesses: BTreeMap<Case, u32>,
    /// Number of mishaps so far.
    mishaps: usize,
    /// Each agent's highest count of acknowledgements without a copy.
    uncopied: BTreeMap<String, u64>,
}

impl Day<'_, '_> {
    /// Waits until the cluster has noticed the last repair, and updates the machines.
    fn survey(&mut self) -> Result<()> {
        let run = &*self.run;
        let is_sound = |node: &Node| node.conditions.iter().all(|it| it.kind() == Kind::DiskSlow);
        let nodes = run.wait("the end of all sicknesses", API_PAUSE, || {
            run.cluster.nodes().filter(|nodes| nodes.iter().all(is_sound))
        })?;
        let leader = run.wait("a leader", API_PAUSE, || samples::leader(&run.cluster.status()?))?;
        let placements = run.wait("placements", API_PAUSE, || run.placements())?;
        for machine in &mut self.machines {
            let node = machine.node;
            machine.leads = node == leader;
            machine.bots = placements.iter().filter(|it| *it.1 == node).map(|it| *it.0).collect();
            let listed = nodes.iter().find(|it| it.display_name == format!("n{node}"));
            if let Some(end) = listed.and_then(|it| it.probation_end_time) {
                let rest = SystemTime::try_from(end)?.duration_since(SystemTime::now());
                machine.note_probation(rest.unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Lets the next mishap happen, waits for the answers, and prints the totals.
    fn strike(&mut self, rng: &mut ChaCha8Rng) -> Result<()> {
        self.survey()?;
        let Some((mishap, node)) = self.plan.choose(self.began.elapsed(), &self.machines) else {
            return Ok(());
        };
        let counts: Vec<usize> = self.machines.iter().map(|it| it.bots.len()).collect();
        let machine = &mut self.machines[node as usize - 1];
        let mut title = format!("minute {}, {mishap}", self.began.elapsed().as_secs() / 60);
        if mishap.hits_a_node() {
            title += &format!(" of n{node}{}", if machine.leads { " (leader)" } else { "" });
        }
        if mishap.is_failure() {
            machine.failures += 1;
            self.desk.count("failures of machines", 1);
            self.desk.count("failures of the leader's machine", machine.leads.into());
        }
        let companion = COMPANIONS[self.mishaps % COMPANIONS.len()];
        let companion = companion.filter(|_| self.run.options.worse);
        let neighbour: u32 = (node + rng.random_range(0..NODES - 1)) % NODES + 1;
        self.mishaps += 1;
        if let Some(companion) = companion {
            title += &format!(", with {companion:?} of n{neighbour},");
            self.desk.count("mishaps with a second fault", 1);
            companion.begin(&mut self.run.cluster, neighbour);
        }
        self.desk.say(&format!("{title} begins; the nodes have {counts:?} bots"));
        self.desk.mishap_marks.fetch_add(1, Ordering::Relaxed);
        let outcome = guarded(|| match mishap {
            Mishap::Fault(fault) => self.run.strike(fault, Some(node), rng),
            Mishap::BrokenLink => wear::break_link(self.run, node),
            Mishap::DamagedCopy => wear::damage_copy(self.run, machine.bots[0]),
            Mishap::OldDisk => pairs::put_old_disk_in(self.run, node, rng),
            Mishap::LostHeir => pairs::lose_the_heir(self.run, node),
            Mishap::SlowKeepers => wear::slow_keepers(self.run, node),
            Mishap::Sickness(case) => {
                *self.sicknesses.entry(case).or_default() += 1;
                sick::afflict(self.run, case, node).map(|times| self.desk.say(&times))
            }
        });
        Companion::end(&self.run.cluster, neighbour);
        self.desk.mishap_marks.fetch_add(1, Ordering::Relaxed);
        self.desk.check(&title, outcome);
        self.run.settle();
        let overdue = self.run.world.record().messages.iter().filter(|it| it.is_overdue).count();
        self.desk.say(&format!(
            "so far: {}, {overdue} overdue, {} tasks, {} failed checks",
            self.run.totals(),
            self.desk.finished_tasks().len(),
            self.desk.failure_count()
        ));
        Ok(())
    }

    /// Reads the agents' counts of acknowledgements without a copy, which each move resets.
    fn note_uncopied(&mut self) -> Result<()> {
        for agent in self.run.wait("the agents", API_PAUSE, || self.run.cluster.agents())? {
            if let Some(count) = agent["uncopiedAnswers"]["count"].as_str() {
                let name: &str = agent["name"].as_str().unwrap_or_default();
                let highest: &mut u64 = self.uncopied.entry(name.to_owned()).or_default();
                *highest = count.parse::<u64>()?.max(*highest);
            }
        }
        Ok(())
    }

    fn judge_uncopied(&mut self) -> Result<()> {
        self.note_uncopied()?;
        self.desk.count("acknowledgements without a copy", self.uncopied.values().sum());
        ensure!(self.uncopied.is_empty(), "acknowledgements lacked a copy: {:?}", self.uncopied);
        Ok(())
    }

    /// Starts the machines that a failed repair has left off, and saves samples and logs.
    fn tidy(&mut self, samples: &mut Samples, folder: &Path) -> Result<()> {
        let cluster = &mut self.run.cluster;
        for node in 1..=NODES {
            if !cluster.has_daemon(node) {
                cluster.power_on(node);
            }
            cluster.trim_disks(node);
        }
        revive(cluster, self.desk);
        samples.take(cluster, self.began.elapsed()).and(copy_logs(self.run, folder))
    }
}

/// Saves the logs from each node's disk, because `agent logs` reads only an agent's present node.
fn copy_logs(run: &Run, folder: &Path) -> Result<()> {
    for node in 1..=NODES {
        fs::write(folder.join(format!("h{node}.log")), run.cluster.log(node))?;
        let logs = run.cluster.folder(node, "data").join("logs");
        // The exit code does not count, because logs may vanish meanwhile.
        Command::new("cp").arg("-ruT").arg(logs).arg(folder.join(format!("h{node}"))).output()?;
    }
    let events = run.cluster.cli(&["events", "--since", "30d"]);
    if events.code == 0 {
        fs::write(folder.join("events.log"), events.out)?;
    }
    Ok(())
}
