//! The `backup` commands.

#[cfg(feature = "server")]
mod create;
mod credentials;
#[cfg(feature = "server")]
pub mod local;
#[cfg(feature = "server")]
mod rehearsal;
#[cfg(feature = "server")]
pub mod source;
mod stored;
pub mod target;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;

pub use self::{credentials::Credentials, target::summary};
use crate::{
    args::{Global, Wait},
    client::client,
};

/// The `backup` commands.
#[derive(Subcommand)]
pub enum Backup {
    /// Back up the state and all HOMEs to a folder, an SFTP server or S3, from now on
    ///
    /// Checks that every voter reaches the target, prints the password, and makes the first backup.
    /// The target becomes a restic repository, so every voter needs the program restic. A folder
    /// must exist, and all voters must share it. For S3, set AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and AWS_DEFAULT_REGION if the server needs it.
    ///
    /// Repeat the command to change an option. The credentials stay while the location does.
    ///
    /// Example: `fleet-cluster backup to s3:https://s3.example.com/backups/shop`
    To(target::To),
    /// Make a backup to the target now; fails unless the backup has all HOMEs and is sound
    ///
    /// Reads the structure of all backups and a share of their data back, and repairs damage.
    Now {
        /// Read back all data at the target, which proves a restore
        #[arg(long)]
        read_all: bool,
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
    /// Delete backups and their data, also from a full target, and then make a backup
    ///
    /// The latest sound backup cannot be deleted.
    ///
    /// Example: `fleet-cluster backup delete 3f9a61c2`
    #[command(alias = "rm")]
    Delete {
        /// The backups, as `backup list` shows them
        #[arg(value_name = "ID", required_unless_present = "damaged")]
        ids: Vec<String>,
        /// Delete all damaged backups, provided that a sound backup has all HOMEs
        #[arg(long, conflicts_with = "ids")]
        damaged: bool,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// State that you want no backups to a target; the earlier backups stay
    Off,
    /// The commands for files of backups.
    #[cfg(feature = "server")]
    #[command(flatten)]
    Local(local::Local),
}

/// Carries out a `backup` command.
pub async fn run(global: &Global, command: Backup) -> Result<ExitCode> {
    match command {
        Backup::To(args) => target::set(global, &client(global)?, &args).await?,
        Backup::Now { read_all, wait } => target::now(&client(global)?, read_all, wait).await?,
        Backup::Delete { ids, damaged, wait } => {
            Box::pin(stored::delete(&client(global)?, ids, damaged, wait)).await?
        }
        Backup::Status => target::status(global, &client(global)?).await?,
        Backup::List => stored::list(global, &client(global)?).await?,
        Backup::Restore { agent, backup, wait } => {
            Box::pin(stored::restore(&client(global)?, &agent, backup, wait)).await?;
        }
        Backup::Off => target::off(&client(global)?).await?,
        #[cfg(feature = "server")]
        Backup::Local(command) => local::run(global, command).await?,
    }
    Ok(ExitCode::SUCCESS)
}
