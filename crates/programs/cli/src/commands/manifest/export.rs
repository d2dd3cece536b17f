//! The command `export`: writes the existing fleets and agents as a manifest.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use fleet_manifest::export::{read, write};

use super::session;
use crate::{
    args::{Format, Global},
    client::client,
};

/// Arguments of `export`.
#[derive(Parser)]
pub struct Export {
    /// Export only this fleet; may be repeated
    #[arg(long = "fleet", value_name = "FLEET")]
    pub fleets: Vec<String>,
    /// The same without --fleet
    #[arg(value_name = "FLEET")]
    pub more: Vec<String>,
    /// Write the definitions that the agents run with, without the changes that they do not have
    ///
    /// The default is the definitions that are asked for.
    #[arg(long)]
    pub in_force: bool,
}

/// Carries out `export`.
pub async fn run(global: &Global, export: Export) -> Result<ExitCode> {
    let names: Vec<String> = export.fleets.into_iter().chain(export.more).collect();
    let file = read(&session(&client(global)?), &names, export.in_force).await?;
    print!("{}", write(&file, matches!(global.output, Format::Json))?);
    Ok(ExitCode::SUCCESS)
}
