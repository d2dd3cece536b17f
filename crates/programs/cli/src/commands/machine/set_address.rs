//! The command `set-address`.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use fleet_control::data_dir::DataDir;
use fleet_proto::v1::Member;
use fleet_runtime::Config;
use fleet_server::setup::{self, Place};
use fleet_types::HostPort;

use crate::{
    args::{CONFIG, ip},
    commands::machine::setup::{START_SECONDS, start_daemon, warn},
};

/// Arguments of `set-address`.
#[derive(Parser)]
pub struct SetAddress {
    /// Address at which other machines reach this one now, like 10.0.0.1, fd00::1 or node1:7400
    #[arg(value_name = "HOST[:PORT]")]
    pub address: String,
    /// IP address on which the daemon listens [default: all addresses of the machine]
    #[arg(long, value_name = "IP", value_parser = ip)]
    pub listen: Option<IpAddr>,
    /// Old and new address of a voter that has moved, too, like 10.0.0.2=10.1.0.2; repeatable
    #[arg(long, value_name = "OLD=NEW")]
    pub peer: Vec<String>,
    /// The daemon's configuration file
    #[arg(long, default_value = CONFIG, value_name = "FILE")]
    pub config: PathBuf,
    /// Do not stop and start the daemon through systemd
    #[arg(long)]
    pub no_start: bool,
}

/// Stops the daemon through systemd. The agents go on.
fn stop_daemon() -> Result<()> {
    let stop = ["stop", "fleet-cluster.service"];
    let status = Command::new("systemctl").args(stop).status().context("running systemctl")?;
    ensure!(status.success(), "systemd did not stop fleet-cluster: nothing was changed");
    Ok(())
}

/// Returns the number and the new address of the voter that a value of `--peer` names.
fn moved_voter(text: &str, voters: &[Member]) -> Result<(u64, HostPort)> {
    let (old, new) = text
        .split_once('=')
        .with_context(|| format!("--peer {text}: write OLD=NEW, like 10.0.0.2=10.1.0.2"))?;
    let new = setup::target(new)?;
    // A repeated command finds the new address.
    let voter = [&setup::target(old)?, &new]
        .into_iter()
        .find_map(|at| voters.iter().find(|it| it.api_address == at.to_string()));
    let known: Vec<&str> = voters.iter().map(|it| it.api_address.as_str()).collect();
    let voter = voter.with_context(|| {
        format!("--peer {text}: no voter was at {old}; they were at {}", known.join(", "))
    })?;
    Ok((voter.node_id, new))
}

/// Carries out `set-address`.
pub async fn run(args: SetAddress) -> Result<ExitCode> {
    let config = Config::load(&args.config, args.config != Path::new(CONFIG))?;
    let data = DataDir::new(&config.data_dir);
    let place = Place::new(data.load()?.name, &args.address, args.listen)?;
    let members = data.load()?.members;
    let voters =
        args.peer.iter().map(|text| moved_voter(text, &members)).collect::<Result<Vec<_>>>()?;
    warn(&place);
    if !args.no_start && Path::new("/run/systemd/system").exists() {
        stop_daemon()?;
    }
    setup::set_address(&data, &place, &voters)?;
    eprintln!("this node is at {} now; the cluster learns it from the daemon", place.address.api);
    start_daemon(&args.config, args.no_start, START_SECONDS).await?;
    Ok(ExitCode::SUCCESS)
}
