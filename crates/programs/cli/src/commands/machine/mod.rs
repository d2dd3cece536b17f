//! The commands that work on the machine itself: setting up, running and examining its node.
//!
//! They need the server, so a build without the feature `server` lacks them.

mod daemon;
mod doctor;
mod first_bot;
mod recover;
mod restore;
mod set_address;
mod setup;
pub mod wait_ready;

use std::{path::PathBuf, process::ExitCode};

use anyhow::Result;
use clap::Subcommand;

use self::{
    daemon::Run,
    doctor::Doctor,
    first_bot::Setup,
    recover::Recover,
    restore::Restore,
    set_address::SetAddress,
    setup::{Init, Join},
};
use crate::args::{CONFIG, Global};

/// Replaces the C library's allocator, which took a tenth of the processor time of creating an
/// agent. RocksDB uses jemalloc, too. `.cargo/config.toml` has its settings.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

// No doc comment, because clap would show it as the description of the whole program.
#[derive(Subcommand)]
pub enum Machine {
    /// Set up a bot in seven questions, and a cluster if there is none
    ///
    /// Checks each answer at once, writes a manifest without secrets, and applies it. An option
    /// replaces its question. A repeated run goes on with the manifest, and overwrites nothing.
    ///
    /// Example: `fleet-cluster setup cafe/host`
    Setup(Box<Setup>),
    /// Create a cluster with this machine as its first node
    ///
    /// Checks the machine as `doctor` does, writes your certificate to the context file, and starts
    /// the daemon through systemd. Other machines then join with a token.
    ///
    /// Example: `fleet-cluster init --advertise 10.0.0.1`
    Init(Init),
    /// Add this machine to an existing cluster
    ///
    /// `fleet-cluster token create` prints this command with a join token, ready to paste. Before
    /// the machine joins, the command checks it as `doctor` does.
    ///
    /// Example: `fleet-cluster join 10.0.0.1 --token-file token`
    Join(Join),
    /// Check this machine, as root: kernel, control groups, disks, clock and ports
    ///
    /// On a node, the command also checks the daemon, and the ports to and from each voter. Before
    /// joining, give it the arguments of `join` for the same check of the ports; this spends no use
    /// of the token. Exits with 6 when a finding blocks the machine, and with 0 after mere
    /// warnings.
    ///
    /// Example: `fleet-cluster doctor 10.0.0.1 --token-file token`
    Doctor(Doctor),
    /// Create another operator certificate, on a voter as root
    ///
    /// Writes a context file with the certificate. Copy this file to the machine from which you
    /// want to operate the cluster. The certificate allows everything and cannot be revoked alone,
    /// so prefer `access grant`.
    Context {
        /// The daemon's configuration file
        #[arg(long, default_value = CONFIG, value_name = "FILE")]
        config: PathBuf,
    },
    /// Give this machine another address in the cluster
    ///
    /// Run this command as root on the machine, once the machine has its new address. The daemon
    /// starts again, and the agents go on. If all machines get new addresses, let each keep its old
    /// one until every node has had its turn.
    ///
    /// Example: `fleet-cluster set-address 10.0.0.9`
    SetAddress(SetAddress),
    /// Continue the cluster on this voter, after the loss of most voters
    ///
    /// Run this command as root on the voter that is left, while its daemon is stopped. The command
    /// says what this voter knows, and asks you to confirm that each lost voter is off. The agents
    /// then start again, and the other machines come back by themselves. Changes that only the lost
    /// voters knew are lost.
    Recover(Recover),
    /// Continue the cluster from a backup, after the loss of all voters
    ///
    /// Run this command as root on a machine that is no node. The machine becomes the only voter,
    /// and the other nodes come back by themselves. Asks for the recovery code, and to confirm that
    /// each voter of the backup is off.
    ///
    /// With --from, the command asks for the password instead, and downloads all HOMEs to this
    /// machine. For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    ///
    /// Example: `fleet-cluster restore --from /mnt/backups --advertise 10.0.0.9`
    Restore(Restore),
    /// Run the daemon of this machine; systemd does this
    Run(Run),
}

/// Carries out a command that works on the machine itself.
pub async fn run(global: &Global, command: Machine) -> Result<ExitCode> {
    match command {
        Machine::Setup(args) => Box::pin(first_bot::run(global, *args)).await,
        Machine::Init(init) => setup::init(global, init).await,
        Machine::Join(join) => setup::join(global, join).await,
        Machine::Doctor(doctor) => doctor::run(global, doctor).await,
        Machine::Context { config } => setup::context(global, &config),
        Machine::SetAddress(address) => set_address::run(address).await,
        Machine::Recover(recover) => recover::run(recover).await,
        Machine::Restore(restore) => restore::run(global, restore).await,
        Machine::Run(run) => daemon::run(run).await,
    }
}
