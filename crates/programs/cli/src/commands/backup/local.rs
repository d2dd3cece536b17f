//! The `backup` commands that read a backup or a voter's keys on this machine. They need the
//! server.

use std::{
    io::{IsTerminal, stdin},
    path::{Path, PathBuf},
};

use anyhow::Result;
use clap::Subcommand;
use fleet_client::Context;
use fleet_control::{auth::recovery_code::RecoveryCode, backup, data_dir::DataDir};
use fleet_runtime::Config;
use fleet_server::setup::recovery_code;
use prost_types::Timestamp;
use serde_json::json;

use super::{create, rehearsal};
use crate::{
    args::{CONFIG, Global},
    client::context_path,
    commands::secret::ask,
    output::{age, number_of, print_json},
};

// No doc comment, because clap would show it as the description of `backup`.
#[derive(Subcommand)]
pub enum Local {
    /// Write a backup of the state, without HOMEs, to a file
    ///
    /// The file has everything that the cluster knows: nodes, fleets, agents, secrets and the keys
    /// of the voters. The HOMEs of agents are not in the file. Keep the file private, because only
    /// the keys and the secrets are encrypted.
    ///
    /// Example: `fleet-cluster backup export-state shop.backup`
    ExportState {
        /// The new file [default: a file in /var/backups/fleet-cluster, where the latest 14 stay]
        file: Option<PathBuf>,
        /// The daemon's configuration file, for a voter without a context file
        #[arg(long, default_value = CONFIG, value_name = "FILE")]
        config: PathBuf,
    },
    /// Rehearse a restore from a target or from a file, on any machine
    ///
    /// With --from, downloads the state and every HOME into a temporary folder, and names each HOME
    /// that fails. Starts no agent, writes nothing to the target, and needs no cluster. Asks for
    /// the password, or for the recovery code of a file, or reads it from standard input.
    ///
    /// Example: `fleet-cluster backup check --from /mnt/backups`
    Check(rehearsal::Check),
    /// Print the recovery code, on a voter as root
    ///
    /// Nobody can restore a backup without this code. Only `secret replace-key` changes the code.
    /// Write it down, and keep it apart from the backups.
    Code {
        /// The daemon's configuration file
        #[arg(long, default_value = CONFIG, value_name = "FILE")]
        config: PathBuf,
    },
}

/// Returns the data directory that a configuration file names.
pub fn data_dir(config: &Path) -> Result<DataDir> {
    let config = Config::load(config, config != Path::new(CONFIG))?;
    Ok(DataDir::new(&config.data_dir))
}

/// Returns the time of a backup's state.
pub fn taken(backup: &backup::Backup) -> Timestamp {
    let seconds = backup.description.taken_ms / 1_000;
    Timestamp { seconds: i64::try_from(seconds).unwrap_or(i64::MAX), nanos: 0 }
}

/// Returns what a backup contains, in words.
pub fn content(backup: &backup::Backup) -> String {
    let state = &backup.saved.state;
    let counts = [
        (state.agents().len(), "agent"),
        (state.fleets().len(), "fleet"),
        (state.secrets().len(), "secret"),
        (state.nodes().len(), "node"),
    ];
    counts.map(|(count, thing)| number_of(count, thing)).join(", ")
}

/// Reads the recovery code from the terminal, or a line of standard input; none if it is empty.
///
/// # Errors
/// When the text is no recovery code.
pub fn read_code() -> Result<Option<RecoveryCode>> {
    let mut text = String::new();
    if stdin().is_terminal() {
        text = ask("Recovery code (Enter for none): ")?;
    } else {
        stdin().read_line(&mut text)?;
    }
    let text = text.trim();
    if text.is_empty() { Ok(None) } else { Ok(Some(text.parse()?)) }
}

fn check(global: &Global, file: &Path) -> Result<()> {
    let backup = backup::Backup::read(file)?;
    let (cluster, at) = (backup.description.cluster.clone(), taken(&backup));
    eprintln!("complete: {}, of {at} ({} ago)", content(&backup), age(Some(&at)));
    let own = context_path(global).ok().and_then(|path| Context::load(&path).ok());
    if let Some(own) = own.filter(|own| own.cluster != cluster) {
        eprintln!(
            "warning: the backup is of cluster {cluster}, but your context file is for cluster {}",
            own.cluster
        );
    }
    let code = read_code()?;
    if let Some(code) = &code {
        backup.keys(code)?;
    }
    let opens = code.is_some();
    let told = || match opens {
        true => "the recovery code opens the keys: this backup can be restored".to_owned(),
        false => "nobody typed the recovery code, so the keys are not checked".to_owned(),
    };
    let answer = || {
        json!({
            "cluster": cluster,
            "createTime": at.to_string(),
            "version": backup.description.version,
            "agents": backup.saved.state.agents().len(),
            "nodes": backup.saved.state.nodes().len(),
            "keysChecked": opens,
        })
    };
    print_json(global.output, answer, told)
}

/// Carries out one of these commands.
pub async fn run(global: &Global, command: Local) -> Result<()> {
    match command {
        Local::ExportState { file, config } => create::run(global, file, &config).await?,
        Local::Check(args) => match &args.from {
            Some(location) => rehearsal::run(global, location, &args)?,
            None => check(global, &args.file.unwrap_or_default())?,
        },
        Local::Code { config } => {
            println!("{}", recovery_code(&data_dir(&config)?)?.reveal());
            eprintln!("write this down, and keep it apart from the backups");
        }
    }
    Ok(())
}
