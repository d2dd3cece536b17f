//! The command `node wait-ready`.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Result;
use clap::Parser;
use fleet_server::doctor::readiness;
use serde_json::json;

use crate::{
    args::{CONFIG, Format, Global, seconds},
    client::wait_for,
    commands::backup::local::data_dir,
    output::{number_of, print_json},
};

/// Arguments of `node wait-ready`.
#[derive(Parser)]
pub struct WaitReady {
    /// Longest time to wait, like 90s or 5m; 0 to look once
    #[arg(long, default_value = "5m", value_parser = seconds, value_name = "TIME")]
    pub timeout: u64,
    /// The daemon's configuration file
    #[arg(long, default_value = CONFIG, value_name = "FILE")]
    pub config: PathBuf,
}

/// Carries out `node wait-ready`.
pub async fn run(global: &Global, args: &WaitReady) -> Result<ExitCode> {
    let data = data_dir(&args.config)?;
    let name = data.load()?.name;
    let look = || async { Ok(readiness(&data, crate::VERSION).await?) };
    let answer = wait_for(args.timeout, &format!("node {name} is not ready"), look).await?;
    let (version, parked) = (answer.version, answer.agents_parked as usize);
    let ready = answer.agents as usize - parked;
    if parked > 0 {
        eprintln!(
            "warning: the previous daemon had parked {} already; see `fleet-cluster status`",
            number_of(parked, "agent")
        );
    }
    eprintln!("node {name} is ready with version {version} and {}", number_of(ready, "agent"));
    if matches!(global.output, Format::Json | Format::Yaml) {
        let node = name.to_string();
        let json = json!({
            "node": node,
            "version": version,
            "agentsReady": ready,
            "agentsParked": parked,
        });
        print_json(global.output, || json, String::new)?;
    }
    Ok(ExitCode::SUCCESS)
}
