//! The command `plan`: shows what `apply` would change.

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_manifest::{
    Session,
    plan::{self, Line, Plan, ReviewedPlan},
    words::effect::{cost, keys},
};
use serde_json::{Value, json};

use super::{Manifest, session};
use crate::{
    args::Global,
    client::client,
    exit,
    output::{columns, print_json},
};

/// Arguments of `plan`.
#[derive(Parser)]
pub struct Planning {
    /// The manifests.
    #[command(flatten)]
    pub manifest: Manifest,
    /// Write a file with which `apply --plan` takes no other steps than these
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
}

async fn make(session: &Session<'_>, manifest: &Manifest) -> Result<Plan> {
    let (fleets, options) = manifest.read()?;
    plan::plan(session, &fleets, options).await
}

pub(super) fn as_json(line: &Line) -> Value {
    let mut shown = json!({"change": line.what(), "name": line.name, "detail": line.detail});
    if let Some(agent) = &line.agent {
        let spec = agent.spec.clone().unwrap_or_default();
        let requests = spec.requests.unwrap_or_default();
        let node = agent.placement.as_ref().map(|it| it.node_display_name.clone());
        shown["node"] = json!(node);
        shown["memory_bytes"] = json!(requests.memory_bytes);
        shown["cpu_millis"] = json!(requests.cpu_millis);
        shown["runtime"] = json!(spec.runtime);
        shown["command"] = json!(spec.command);
    }
    if let Some(effect) = &line.effect {
        shown["fields"] = json!(keys(effect));
        shown["cost"] = json!(cost(effect));
    }
    shown
}

/// Prints the plan.
pub(super) fn show(global: &Global, lines: &[Line]) -> Result<()> {
    let json = || Value::Array(lines.iter().map(as_json).collect());
    print_json(global.output, json, || {
        let rows = lines.iter().map(|it| vec![it.what(), it.name.clone(), it.detail.clone()]);
        let table = || columns(&["CHANGE", "NAME", "DETAIL"], rows);
        match (lines, lines.iter().any(Line::is_change)) {
            ([], _) => "nothing would change".into(),
            (_, false) => format!("{}\n\nnothing would change", table()),
            (_, true) => table(),
        }
    })
}

/// Returns the plan, and prints no warnings.
pub async fn quiet_plan(client: &Client, manifest: &Manifest) -> Result<Vec<Line>> {
    let session = Session::new(client, &|_| {}, &|_| {});
    Ok(make(&session, manifest).await?.lines)
}

fn write(path: &Path, plan: &ReviewedPlan) -> Result<()> {
    // `plan --save *.yaml` must not overwrite the first manifest.
    let is_plan = || {
        fs::read_to_string(path).is_ok_and(|it| it.is_empty() || it.parse::<ReviewedPlan>().is_ok())
    };
    ensure!(
        !path.is_file() || is_plan(),
        "--save: {} exists, and is no plan: name another file",
        path.display()
    );
    fs::write(path, plan.to_string()).with_context(|| format!("writing {}", path.display()))
}

/// Carries out `plan`.
pub async fn plan(global: &Global, Planning { manifest, save }: Planning) -> Result<ExitCode> {
    let planned = async {
        let client = client(global)?;
        let session = session(&client);
        let Plan { lines, reviewed, .. } = make(&session, &manifest).await?;
        if let Some(path) = save {
            write(&path, &reviewed)?;
        }
        show(global, &lines)?;
        Ok(ExitCode::from(u8::from(lines.iter().any(Line::is_change))))
    };
    Ok(match planned.await {
        // `plan` uses 1 to report changes, so that a failure needs another code.
        Err(error) if exit::code_of(&error) == 1 => {
            let _ = exit::code(Err(error));
            ExitCode::from(2)
        }
        other => exit::code(other),
    })
}
