//! Customers write while a machine is sick: `cargo xtask chaos --customers --sick`.
//!
//! `cases` lists the expectations, `sickness` injects the faults, and `round` and `spread` judge.
//! Each case gets a new cluster, because a cluster remembers the earlier faults of a node.

mod cases;
mod round;
mod sickness;
mod spread;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use cluster_tests::Cluster;
use rand_chacha::ChaCha8Rng;
use serde_json::json;

pub use self::cases::{Case, Role};
use super::{
    NODES, report,
    run::{API_PAUSE, Run},
    shop::{self, Runtime, operate},
};
use crate::Args;

/// The node with XFS, which cannot turn read-only. This node is never the first to fall sick.
pub const BYSTANDER: u32 = 2;
/// Messages a minute on each channel. More would only pile up while the bots cannot serve.
const RATE_MAX: u32 = 20;

/// The outcome of a case.
#[derive(Default)]
struct Row {
    served_after: Option<Duration>,
    /// The reason with which `status` named the node, and the time until then.
    named: Option<(&'static str, Duration)>,
    repaired: Option<Instant>,
    messages: usize,
    longest_wait: Duration,
    spread: String,
    broken: Vec<String>,
}

impl Row {
    const HEAD: &str = "| case | served again | named | messages | longest wait | agents, copies | \
                        verdict |\n|---|---|---|---|---|---|---|";

    fn print(&self, title: &str) {
        let seconds = |time: Duration| format!("{:.0} s", time.as_secs_f64());
        let named = self.named.map(|(reason, after)| format!("{reason}, {}", seconds(after)));
        println!(
            "| {title} | {} | {} | {} | {} | {} | {} |",
            self.served_after.map_or("never".into(), seconds),
            named.unwrap_or_default(),
            self.messages,
            seconds(self.longest_wait),
            self.spread,
            if self.broken.is_empty() { "passed".into() } else { self.broken.join("; ") }
        );
    }
}

pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

/// Runs the chosen cases, or all cases, also after a failure. Prints a row for each.
pub fn run(
    args: &Args,
    chosen: &[Case],
    rng: &mut ChaCha8Rng,
    mutant: Option<&'static str>,
) -> Result<()> {
    let is_cheap = matches!(args.shop.runtime, Runtime::Cheap);
    ensure!(
        is_cheap || !chosen.contains(&Case::RuntimeGone),
        "--sick runtime-gone needs --runtime cheap, because all nodes share a gateway's files"
    );
    // Only the case may make a disk slow.
    cluster_tests::keep_files_in_memory();
    let cases = if chosen.is_empty() { Case::value_variants() } else { chosen };
    let mut failed = Vec::new();
    println!("\n{}", Row::HEAD);
    for &case in cases.iter().filter(|case| is_cheap || **case != Case::RuntimeGone) {
        let roles = if case.hits_all() { &args.shop.roles[..1] } else { &args.shop.roles };
        for &role in roles {
            let title = format!("{}.{}", name(&case), name(&role));
            let mut row = Row::default();
            // The harness panics when one of its waits fails.
            let outcome = catch_unwind(AssertUnwindSafe(|| {
                let (mut run, node) = open(args, case, role, mutant)?;
                judge(&mut run, case, role, node, rng, &mut row);
                if !row.broken.is_empty() || args.shop.logs.is_some() {
                    let folder = report::log_folder(args.shop.logs.clone())?;
                    report::save_logs(&run, Some(folder.join(&title)))?;
                }
                Ok(())
            }));
            let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("the harness has panicked")));
            row.broken.extend(outcome.err().map(|error| format!("{error:#}")));
            row.print(&title);
            failed.extend((!row.broken.is_empty()).then_some(title));
        }
    }
    ensure!(failed.is_empty(), "these cases have failed: {}", failed.join(", "));
    println!("\nno promise is broken");
    Ok(())
}

/// Makes a node of a running cluster sick, repairs the node, and returns the times as a text.
pub fn afflict(run: &mut Run, case: Case, node: u32) -> Result<String> {
    ensure!(case.cables().is_none(), "{} needs a cluster of its own: use --sick", name(&case));
    let mut row = Row::default();
    run.world.configure(&json!({"closesConnections": case == Case::DnsFails}))?;
    let outcome = round::perform(run, case, node, &mut row);
    run.world.configure(&json!({"closesConnections": false}))?;
    row.broken.extend(outcome.err().map(|error| format!("{error:#}")));
    ensure!(row.broken.is_empty(), "{}", row.broken.join("; "));
    let named = row.named.map(|(reason, after)| format!("{reason} after {after:.0?}, "));
    let served = row.served_after.unwrap_or_default();
    Ok(format!("{}all bots served after {served:.0?}", named.unwrap_or_default()))
}

/// Waits for an even spread over all nodes, and returns the counts as a text.
pub fn await_spread(run: &Run, repaired: Instant) -> Result<String> {
    let mut row = Row { repaired: Some(repaired), ..Row::default() };
    spread::check(run, None, &mut row).with_context(|| row.spread.clone())?;
    Ok(row.spread)
}

/// Runs `node cordon` or `node uncordon` for all other nodes than `node`.
fn command_other_nodes(cluster: &Cluster, node: u32, verb: &str) -> Result<()> {
    for other in (1..=NODES).filter(|other| *other != node) {
        operate(cluster, &["node", verb, &format!("n{other}")], "")?;
    }
    Ok(())
}

/// Sets up a cluster whose bots all run on one node, and returns the run and that node.
fn open<'a>(
    args: &'a Args,
    case: Case,
    role: Role,
    mutant: Option<&'static str>,
) -> Result<(Run<'a>, u32)> {
    let hosts = Cluster::wired(NODES, case.cables()).plant(mutant).with_machine_faults();
    (1..=NODES).for_each(|node| hosts.set_names_resolve(node, true));
    let cluster = shop::form(hosts, &args.shop, args.profile.of_cluster().0)?;
    let node = if role == Role::Leader { 1 } else { NODES };
    operate(&cluster, &["placement", "set", "--rebalance", "false"], "")?;
    command_other_nodes(&cluster, node, "cordon")?;
    let mut run = Run::new(cluster, args)?;
    run.wait("placements", API_PAUSE, || run.placements())?;
    command_other_nodes(&run.cluster, node, "uncordon")?;
    if case == Case::Witness {
        operate(&run.cluster, &["node", "drain", &format!("n{BYSTANDER}")], "")?;
    }
    operate(&run.cluster, &["fleet", "create", "idle"], "")?;
    if args.shop.idle_agents > 0 {
        let agent = json!({
            "runtime": "exec",
            "command": ["/bin/sleep", "infinity"],
            "count": args.shop.idle_agents,
            "wants": {"memory_bytes": "130M"},
        });
        let manifest = json!({"fleets": {"idle": {"agents": {"a": agent}}}});
        operate(&run.cluster, &["apply", "-"], &manifest.to_string())?;
        run.wait("a copy of each HOME", API_PAUSE, || {
            run.cluster.agents()?.iter().all(|it| it["homeCopies"][0].is_object()).then_some(())
        })?;
    }
    // An open connection needs no name, and would hide the failure of the name server.
    run.world
        .configure(&json!({"isPatient": true, "closesConnections": case == Case::DnsFails}))?;
    run.traits.rate = run.traits.rate.min(RATE_MAX);
    // A case that fails takes this long, which is still well beyond the bar.
    run.traits.healing /= 2;
    Ok((run, node))
}

/// Restarts leaders until a node has its role. Only a busy machine has held an election by now.
fn assign_role(run: &mut Run, node: u32, role: Role) -> Result<()> {
    let began = Instant::now();
    loop {
        let leader = run.cluster.leader();
        if (leader == node) == (role == Role::Leader) {
            return Ok(());
        }
        ensure!(began.elapsed() < run.traits.healing, "n{node} did not become {}", name(&role));
        run.cluster.end(leader, "TERM");
        run.cluster.start(leader);
        run.await_safety(Instant::now())?;
    }
}

fn judge(
    run: &mut Run,
    case: Case,
    role: Role,
    mut node: u32,
    rng: &mut ChaCha8Rng,
    row: &mut Row,
) {
    let mut outcome = run.perform(rng, |run, _| {
        assign_role(run, node, role)?;
        for _ in 0..case.rounds() {
            if case == Case::TwoLosses {
                node = run.wait("placements", API_PAUSE, || run.placements())?[&run.channels[0]];
            }
            round::perform(run, case, node, row)?;
            // Any earlier, a move for balance could pass for healing.
            operate(&run.cluster, &["placement", "set", "--rebalance", "true"], "")?;
        }
        Ok(())
    });
    let verdicts = report::verdicts(run);
    row.messages = verdicts.iter().map(|it| it.sent).sum();
    row.longest_wait = verdicts.iter().map(|it| it.longest_wait).max().unwrap_or_default();
    // A run that has ended early leaves messages open, which would count as lost.
    if outcome.is_ok() {
        row.broken.extend(report::broken_promises(run, &verdicts));
        if run.args.shop.idle_agents > 0 {
            outcome = spread::check(run, (case == Case::Witness).then_some(BYSTANDER), row);
        }
    }
    row.broken.extend(outcome.err().map(|error| format!("{error:#}")));
}
