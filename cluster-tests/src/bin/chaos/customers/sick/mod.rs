//! Customers write while a machine is sick: `cargo xtask chaos --customers --sick`.
//!
//! `sickness` injects the faults of a case, and `round` and `spread` judge and fill its `row`.
//! Each case gets a new cluster, because a cluster remembers the earlier faults of a node.

mod round;
mod row;
mod sickness;
mod spread;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Instant,
};

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use cluster_tests::Cluster;
use rand_chacha::ChaCha8Rng;
use serde_json::json;

use self::row::Row;
use super::{
    cases::{BYSTANDER, Case, Role, name},
    nodes::{API_PAUSE, NODES, command_other_nodes, operate},
    options::Options,
    report,
    run::Run,
    runtime::Runtime,
    shop,
};
use crate::args::Args;

/// Messages a minute on each channel. More would only pile up while the bots cannot serve.
const RATE_MAX: u32 = 20;

/// Runs the chosen cases, or all cases, also after a failure. Prints a row for each.
pub fn run(args: &Args, options: &Options, chosen: &[Case], rng: &mut ChaCha8Rng) -> Result<()> {
    let is_cheap = matches!(options.runtime, Runtime::Cheap);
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
        let roles = if case.hits_all() { &options.roles[..1] } else { &options.roles };
        for &role in roles {
            let title = format!("{}.{}", name(&case), name(&role));
            let mut row = Row::default();
            // The harness panics when one of its waits fails.
            let outcome = catch_unwind(AssertUnwindSafe(|| {
                let (mut run, node) = open(args, options, case, role)?;
                judge(&mut run, case, role, node, rng, &mut row);
                if !row.broken.is_empty() || options.logs.is_some() {
                    let folder = report::log_folder(options.logs.clone())?;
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

/// Sets up a cluster whose bots all run on one node, and returns the run and that node.
fn open<'a>(
    args: &'a Args,
    options: &'a Options,
    case: Case,
    role: Role,
) -> Result<(Run<'a>, u32)> {
    let hosts = Cluster::wired(NODES, case.cables()).plant(args.mutant()).with_machine_faults();
    (1..=NODES).for_each(|node| hosts.set_names_resolve(node, true));
    let cluster = shop::form(hosts, options, args.profile.of_cluster().0)?;
    let node = if role == Role::Leader { 1 } else { NODES };
    operate(&cluster, &["placement", "set", "--rebalance", "false"], "")?;
    command_other_nodes(&cluster, node, "cordon")?;
    let mut run = Run::new(cluster, args, options)?;
    run.wait("placements", API_PAUSE, || run.placements())?;
    command_other_nodes(&run.cluster, node, "uncordon")?;
    if case == Case::Witness {
        operate(&run.cluster, &["node", "drain", &format!("n{BYSTANDER}")], "")?;
    }
    operate(&run.cluster, &["fleet", "create", "idle"], "")?;
    if options.idle_agents > 0 {
        let agent = json!({
            "runtime": "exec",
            "command": ["/bin/sleep", "infinity"],
            "count": options.idle_agents,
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
    let verdicts = run.verdicts();
    row.messages = verdicts.iter().map(|it| it.sent).sum();
    row.longest_wait = verdicts.iter().map(|it| it.longest_wait).max().unwrap_or_default();
    // A run that has ended early leaves messages open, which would count as lost.
    if outcome.is_ok() {
        row.broken.extend(report::broken_promises(run, &verdicts));
        if run.options.idle_agents > 0 {
            outcome = spread::check(run, (case == Case::Witness).then_some(BYSTANDER), row);
        }
    }
    row.broken.extend(outcome.err().map(|error| format!("{error:#}")));
}
