//! The command `run`: the daemon.

use std::{
    ffi::CString,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result};
use clap::Parser;
use fleet_runtime::{Config, telemetry};
use fleet_server::Ended;
use nix::unistd::execv;

use crate::args::CONFIG;

/// Arguments of `run`.
#[derive(Parser)]
pub struct Run {
    /// The daemon's configuration file
    #[arg(long, default_value = CONFIG, value_name = "FILE")]
    pub config: PathBuf,
    /// Check the configuration and exit
    #[arg(long)]
    pub check_config: bool,
    /// Print the configuration with all default values and exit
    #[arg(long)]
    pub print_config: bool,
}

/// Runs the daemon until it receives a signal to end.
pub async fn run(args: Run) -> Result<ExitCode> {
    let config = Config::load(&args.config, args.config != Path::new(CONFIG))?;
    if args.print_config {
        print!("{}", config.to_toml());
        return Ok(ExitCode::SUCCESS);
    }
    if args.check_config {
        fleet_server::check(&config)?;
        eprintln!("{} is valid", args.config.display());
        return Ok(ExitCode::SUCCESS);
    }
    config.port_range()?;
    config.labels()?;
    config.timers.check()?;
    telemetry::start(&config.log, config.log_format);
    // `start_anew` leaves the process with the name `exe`. Only `ps` and `pgrep` mind a failure.
    let _ = std::fs::write("/proc/self/comm", "fleet-cluster");
    match fleet_server::run(config, crate::VERSION).await? {
        Ended::Stopped => Ok(ExitCode::SUCCESS),
        Ended::RoleChanged | Ended::Recovered | Ended::Removed | Ended::Renewed => start_anew(),
    }
}

/// Starts the daemon again in the same process, so that systemd does not notice the restart.
fn start_anew() -> Result<ExitCode> {
    let arguments = std::env::args_os().map(|argument| CString::new(argument.into_vec()));
    let arguments = arguments.collect::<Result<Vec<CString>, _>>()?;
    // This path leads to the running program even if its file was replaced or removed.
    //
    // The standard library's `exec` restores the default action of SIGPIPE before the call. Another
    // thread that writes to a closed connection at that moment would end the process.
    let Err(error) = execv(c"/proc/self/exe", &arguments);
    Err(error).context("starting anew failed")
}
