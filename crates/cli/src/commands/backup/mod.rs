//! The `backup` commands.

mod create;
mod credentials;
pub mod source;
mod stored;
mod target;

use std::{
    io::{IsTerminal, stdin},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Result;
use clap::Subcommand;
use fleet_client::Context;
use fleet_runtime::Config;
use fleet_server::{
    auth::recovery_code::RecoveryCode, backup, data_dir::DataDir, setup::recovery_code,
};
use prost_types::Timestamp;
use serde_json::json;

pub use self::{credentials::Credentials, target::latest};
use crate::{
    args::{CONFIG, Global, Wait},
    client::{client, context_path},
    commands::secret::ask,
    output::{age, number_of, print_json},
};

/// The `backup` commands.
#[derive(Subcommand)]
pub enum Backup {
    /// Back up the state and all HOMEs to a folder, an SFTP server or S3, from now on
    ///
    /// Checks that every node reaches the target, prints the password, and makes the first backup.
    /// The target becomes a restic repository, so every node needs the program restic. A folder
    /// must exist, and all nodes must share it. For S3, set AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and AWS_DEFAULT_REGION if the server needs it.
    ///
    /// Repeat the command to change an option. The credentials stay while the location does.
    ///
    /// Example: `fleet-cluster backup to s3:https://s3.example.com/backups/shop`
    To(target::To),
    /// Make a backup to the target now; fails unless the backup has all HOMEs
    Now {
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// Show the target and the result of the latest backup
    Status,
    /// List the backups at the target
    #[command(alias = "ls")]
    List,
    /// Replace the HOME of one agent by its HOME in a backup
    ///
    /// Stops the agent meanwhile, if it runs. The replaced HOME becomes an earlier state. Works for
    /// an agent that waits for its HOME, too. `fleet-cluster restore` restores the whole cluster.
    ///
    /// Example: `fleet-cluster backup restore demo/a1`
    Restore {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// The backup, as `backup list` shows it [default: the latest one of this cluster]
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// Switch backups to the target off; the earlier backups stay
    Off,
    /// Write a backup of the state, without HOMEs, to a file
    ///
    /// The file has everything that the cluster knows: nodes, fleets, agents, secrets and the keys
    /// of the voters. The HOMEs of agents are not in the file. Keep the file private, because only
    /// the keys and the secrets are encrypted.
    ///
    /// Example: `fleet-cluster backup create shop.backup`
    Create {
        /// The new file [default: a file in /var/backups/fleet-cluster, where the latest 14 stay]
        file: Option<PathBuf>,
        /// The daemon's configuration file, for a voter without a context file
        #[arg(long, default_value = CONFIG, value_name = "FILE")]
        config: PathBuf,
    },
    /// Check that a backup is complete, and that the recovery code opens its keys
    ///
    /// Asks for the recovery code, or reads the code from standard input.
    Check {
        /// The backup
        file: PathBuf,
    },
    /// Print the recovery code, on a voter as root
    ///
    /// Nobody can restore a backup without this code. The code stays the same, so write it down
    /// once and keep it apart from the backups.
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

/// Carries out a `backup` command.
pub async fn run(global: &Global, command: Backup) -> Result<ExitCode> {
    match command {
        Backup::To(args) => target::set(global, &client(global)?, &args).await?,
        Backup::Now { wait } => target::now(&client(global)?, wait).await?,
        Backup::Status => target::status(global, &client(global)?).await?,
        Backup::List => stored::list(global, &client(global)?).await?,
        Backup::Restore { agent, backup, wait } => {
            stored::restore(&client(global)?, &agent, backup, wait).await?;
        }
        Backup::Off => target::off(&client(global)?).await?,
        Backup::Create { file, config } => create::run(global, file, &config).await?,
        Backup::Check { file } => check(global, &file)?,
        Backup::Code { config } => {
            println!("{}", recovery_code(&data_dir(&config)?)?.reveal());
            eprintln!("write this down, and keep it apart from the backups");
        }
    }
    Ok(ExitCode::SUCCESS)
}
