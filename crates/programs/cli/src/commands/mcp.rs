//! The command `mcp`, which gives an assistant tools with the rights of the context.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
};

use anyhow::{Context, Result};
use fleet_mcp::Tools;

use crate::{args::Global, client::client};

/// Carries out `mcp`.
pub async fn run(global: &Global) -> Result<ExitCode> {
    let tools = Tools::of_caller(client(global)?).await?;
    if io::stdin().is_terminal() {
        eprintln!("an assistant starts this command and speaks MCP with it; end it with Ctrl+D");
    }
    tools.serve_stdio().await.context("standard input is not from a client of MCP")?;
    Ok(ExitCode::SUCCESS)
}
