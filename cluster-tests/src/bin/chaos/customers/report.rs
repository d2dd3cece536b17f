//! Prints the figures of a run, and saves its logs.

use std::{fs, path::PathBuf, process};

use anyhow::Result;
use cluster_tests::binary;

use super::{nodes::NODES, run::Run, verdict::Verdict};
use crate::common::print_counts;

/// Most different error texts that a run prints.
const TEXTS_MAX: usize = 30;

/// Prints a table, and turns the table if it has more columns than rows.
fn print_table(mut rows: Vec<Vec<String>>) {
    if rows[0].len() > rows.len() {
        let column = |index: usize| rows.iter().map(|row| row[index].clone()).collect();
        rows = (0..rows[0].len()).map(column).collect();
    }
    rows.insert(1, vec!["---".to_owned(); rows[0].len()]);
    rows.iter().for_each(|row| println!("| {} |", row.join(" | ")));
}

/// Prints the figures of all channels, and returns the broken promises.
pub fn print_verdicts(run: &Run) -> Vec<String> {
    let verdicts: Vec<Verdict> = run.verdicts();
    print_counts(&run.faults);
    println!();
    let mut titles = vec![String::new(), "faults of the agent's node".to_owned()];
    titles.extend(Verdict::default().figures().into_iter().map(|it| it.0.to_owned()));
    let mut table = vec![titles];
    for (channel, verdict) in run.channels.iter().zip(&verdicts) {
        let hits = run.hits.get(channel).unwrap_or(&0);
        let mut row = vec![channel.name().to_owned(), hits.to_string()];
        row.extend(verdict.figures().into_iter().map(|it| it.1));
        table.push(row);
    }
    print_table(table);
    println!();
    for ((channel, text), times) in run.world.record().error_texts.iter().take(TEXTS_MAX) {
        println!("{}, {times} times: {text:.200}", channel.name());
    }
    broken_promises(run, &verdicts)
}

/// Returns the broken promises of all channels.
pub fn broken_promises(run: &Run, verdicts: &[Verdict]) -> Vec<String> {
    let mut broken: Vec<String> = Vec::new();
    for (channel, verdict) in run.channels.iter().zip(verdicts) {
        let name: &str = channel.name();
        broken.extend(
            verdict
                .broken_promises(run.traits.unnamed_max)
                .iter()
                .map(|it| format!("{name}: {it}")),
        );
    }
    broken
}

/// Creates the folder for logs, and returns its path.
pub fn log_folder(folder: Option<PathBuf>) -> Result<PathBuf> {
    let folder: PathBuf = folder
        .unwrap_or_else(|| binary().with_file_name(format!("failed/customers-{}", process::id())));
    fs::create_dir_all(&folder)?;
    Ok(folder)
}

/// Saves the timeline, the events, and the logs of daemons and agents.
pub fn save_logs(run: &Run, folder: Option<PathBuf>) -> Result<()> {
    let folder: PathBuf = log_folder(folder)?;
    run.world.save_timeline(&folder.join("timeline.log"))?;
    for node in 1..=NODES {
        fs::write(folder.join(format!("h{node}.log")), run.cluster.log(node))?;
    }
    fs::write(folder.join("events.log"), run.cluster.cli(&["events", "--since", "30d"]).out)?;
    // Without a cluster, each command would wait for its timeout.
    for channel in run.channels.iter().take_while(|_| run.cluster.nodes().is_some()) {
        let agent: String = channel.agent();
        let sheet: String = run.cluster.cli(&["agent", "get", &agent]).out;
        let log: String = run.cluster.cli(&["agent", "logs", &agent, "--lines", "2000"]).out;
        fs::write(folder.join(format!("{}.log", channel.name())), sheet + &log)?;
    }
    eprintln!("the timeline and the logs are in {}", folder.display());
    Ok(())
}
