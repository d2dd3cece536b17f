//! The command `recover`.

use std::{
    io::{BufRead, Write, stderr, stdin},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Result, ensure};
use clap::Parser;
use fleet_control::recovery::{OtherVoter, Survivor};
use fleet_runtime::clock;
use prost_types::Timestamp;

use crate::{
    args::CONFIG,
    commands::{
        backup::local::data_dir,
        machine::setup::{START_SECONDS, start_daemon},
    },
    output::passed,
};

/// Arguments of `recover`.
#[derive(Parser)]
pub struct Recover {
    /// The daemon's configuration file
    #[arg(long, default_value = CONFIG, value_name = "FILE")]
    pub config: PathBuf,
    /// Do not start the daemon through systemd
    #[arg(long)]
    pub no_start: bool,
}

/// Returns names as a part of a sentence, like `n2, n3 and n4`.
pub fn list(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [name] => (*name).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Returns what this voter knows, and what the operator must decide.
fn situation(survivor: &Survivor, others: &[OtherVoter]) -> String {
    let (name, saved) = (survivor.name(), &survivor.saved);
    let age = clock::now().0.saturating_sub(saved.changed.0) / 1_000;
    let lost = list(&others.iter().map(|other| other.name.as_str()).collect::<Vec<_>>());
    let (agents, nodes) = (saved.state.agents().len(), saved.state.nodes().len());
    format!(
        "{name} knows {agents} agents and {nodes} nodes. Its last change, number {}, is {} old.\n\
         No other voter answers ({lost}).\n\n\
         If one of them can still be started with its data, do that instead. Then nothing is \
         lost.\n\n\
         Otherwise {name} continues alone, and changes that only the others knew are lost. No \
         agent may run on the others any more, or it would run TWICE. For each of them, make sure \
         of one of these:\n\
         - the machine is off, and never starts with its old data again\n\
         - you have run there: systemctl disable --now fleet-cluster \
         fleet-guard@{{strict,sticky,pinned}}\n",
        saved.position().index,
        passed(age),
    )
}

/// Asks the operator to type the name of each lost voter.
///
/// # Errors
/// When the operator types something else.
pub fn confirm(others: &[OtherVoter]) -> Result<()> {
    let mut lines = stdin().lock().lines();
    for other in others {
        eprint!("Type {} to confirm this for {}: ", other.name, other.name);
        stderr().flush()?;
        let typed = lines.next().transpose()?.unwrap_or_default();
        ensure!(
            typed.trim() == other.name,
            "{:?} is not {}: nothing was changed",
            typed.trim(),
            other.name
        );
    }
    eprintln!();
    Ok(())
}

/// Asks the operator about machines that joined after `source` was last changed, at `at`.
///
/// # Errors
/// When the operator types something other than `done`.
pub fn confirm_unknown(source: &str, at: &Timestamp) -> Result<()> {
    eprintln!(
        "{source} does not know machines that joined after {at}. If there are any, run there: \
         systemctl disable --now fleet-cluster fleet-guard@{{strict,sticky,pinned}}"
    );
    eprint!("Type done to confirm that no agent runs on such a machine: ");
    stderr().flush()?;
    let mut typed = String::new();
    stdin().read_line(&mut typed)?;
    ensure!(typed.trim() == "done", "{:?} is not done: nothing was changed", typed.trim());
    eprintln!();
    Ok(())
}

/// Returns what the operator does next.
fn next_steps(name: &str, old: &Path, lost: &[OtherVoter]) -> String {
    let lost = list(&lost.iter().map(|other| other.name.as_str()).collect::<Vec<_>>());
    format!(
        "{name} continues the cluster alone. Its old data is in {}\n\n\
         Agents start as soon as every other node has come back, usually within seconds. To watch: \
         fleet-cluster status\n\n\
         To use {lost} again, or new machines in their place:\n\
         1. here:  fleet-cluster token create\n\
         2. there: systemctl disable --now fleet-cluster; rm -rf /var/lib/fleet-cluster\n   \
         Keep /var/lib/fleets, which has the HOMEs\n\
         3. there: systemctl enable --now fleet-guard@{{strict,sticky,pinned}}\n\
         4. there: fleet-cluster join, as the first step says\n",
        old.display()
    )
}

/// Carries out `recover`.
pub async fn run(args: Recover) -> Result<ExitCode> {
    let survivor = Survivor::open(&data_dir(&args.config)?)?;
    survivor.check_others().await?;
    let (name, others) = (survivor.name().to_owned(), survivor.others());
    eprintln!("{}", situation(&survivor, &others));
    confirm(&others)?;
    let seconds = i64::try_from(survivor.saved.changed.0 / 1_000).unwrap_or(i64::MAX);
    confirm_unknown(&name, &Timestamp { seconds, nanos: 0 })?;
    // A machine may have started while the operator typed.
    survivor.check_others().await?;
    let old = survivor.recover()?;
    eprintln!("{}", next_steps(&name, &old, &others));
    start_daemon(&args.config, args.no_start, START_SECONDS).await?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_make_up_a_sentence() {
        assert_eq!(list(&["n2"]), "n2");
        assert_eq!(list(&["n2", "n3", "n4"]), "n2, n3 and n4");
    }
}
