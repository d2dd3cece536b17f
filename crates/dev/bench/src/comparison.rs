//! Compares two builds in alternating turns, because the speed of a machine changes over minutes.

use std::{
    env,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use tokio::runtime::Runtime;

use crate::{
    Args, builds::Build, chats, etcd, fleet, hosting, load, median, nanobots, scale::Scale,
};

/// The name of a figure, and its value.
pub(crate) type Row = (String, f64);

/// Rows that share a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Group {
    Creates,
    Hosting,
    Chats,
    Nanobot,
    Openclaw,
}

async fn creates(binary: &Path, seconds: u64, scale: Scale) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for clients in scale.pick(vec![64, 256], vec![2]) {
        let cluster = fleet::Cluster::start(binary).await?;
        let api = cluster.leader().await?;
        let rate = load::rate(clients, seconds, |client| api.writer(client)).await?;
        drop(cluster);
        let of_etcd = etcd::puts_a_second(clients, seconds).await?;
        rows.push((format!("{clients} clients: creates a second"), rate));
        rows.push((format!("{clients} clients: times etcd with TLS"), rate / of_etcd));
    }
    Ok(rows)
}

/// Measures one group with one build, and prints the rows as JSON.
pub(crate) fn print_turn(group: Group, binary: &Path, args: &Args) -> Result<()> {
    cluster_tests::use_binary(binary);
    let scale = args.scale();
    let rows = match group {
        Group::Creates => Runtime::new()?.block_on(creates(binary, args.seconds, scale)),
        Group::Hosting => hosting::measure(scale, scale.pick(4, 30)),
        Group::Chats => chats::measure(args.seconds, scale),
        Group::Nanobot => nanobots::measure_failover("nanobot", scale.pick(2, 1)),
        Group::Openclaw => nanobots::measure_failover("openclaw", 1),
    };
    println!("\n{}", serde_json::to_string(&rows?)?);
    Ok(())
}

/// Runs a turn in a process of its own, because a process of the harness knows only one build.
fn take_turn(build: &Build, group: Group, args: &Args) -> Result<Vec<Row>> {
    let output = Command::new(env::current_exe()?)
        .arg(format!("--one-turn={group:?}").to_lowercase())
        .arg(format!("--seconds={}", args.seconds))
        .args(args.tiny.then_some("--tiny"))
        .envs(build.variables.iter().cloned())
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "a turn of {group:?} has failed; the reason stands above");
    let text = String::from_utf8(output.stdout)?;
    Ok(serde_json::from_str(text.lines().last().unwrap_or_default())?)
}

/// Prints the medians, and the ratios of turns that followed each other.
fn print_rows(turns: &[[Vec<Row>; 2]]) {
    for (index, (name, _)) in turns[0][0].iter().enumerate() {
        let [new, old] =
            [0, 1].map(|side| median(turns.iter().map(|it| it[side][index].1).collect()));
        let mut ratios: Vec<f64> =
            turns.iter().map(|[new, old]| new[index].1 / old[index].1).collect();
        ratios.sort_by(f64::total_cmp);
        let spread = format!("{:.2} to {:.2}", ratios[0], ratios[ratios.len() - 1]);
        println!("| {name} | {new:.2} | {old:.2} | {:.2} | {spread} |", median(ratios));
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    ensure!(args.turns > 0, "--turns 0: state at least one turn");
    let earlier = args.earlier.as_ref().or(args.tiny.then_some(&args.programs));
    let earlier = earlier.context("compare needs --earlier FOLDER, with the other packages")?;
    let mut gateways = Vec::new();
    gateways.extend(args.rows.contains(&Group::Nanobot).then_some("nanobot"));
    gateways.extend(args.rows.contains(&Group::Openclaw).then_some("openclaw"));
    let old = Build::open(earlier, &gateways).context("--earlier")?;
    let builds = [Build::open(&args.programs, &gateways)?, old];
    println!("\nmedians of {} turns; a ratio is this build to the earlier one\n", args.turns);
    println!("| figure | this build | earlier | ratio | all ratios |\n|---|---|---|---|---|");
    for group in &args.rows {
        let mut turns: Vec<[Vec<Row>; 2]> = vec![Default::default(); args.turns];
        for (number, turn) in turns.iter_mut().enumerate() {
            eprintln!("{group:?}: turn {} of {}", number + 1, args.turns);
            // The second build of a turn may inherit the first one's writes to the disk.
            for side in [number % 2, 1 - number % 2] {
                turn[side] = take_turn(&builds[side], *group, args)
                    .context(["this build", "the earlier build"][side])?;
            }
        }
        print_rows(&turns);
    }
    Ok(())
}
