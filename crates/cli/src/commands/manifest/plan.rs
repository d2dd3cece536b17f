//! The command `plan`: shows what `apply` would change.

use std::process::ExitCode;

use anyhow::Result;
use fleet_client::Client;
use fleet_manifest::{
    Session,
    plan::{Line, lines},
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

fn as_json(line: &Line) -> Value {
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
    lines(&session, manifest.rehearse(&session).await?).await
}

/// Carries out `plan`.
pub async fn plan(global: &Global, manifest: Manifest) -> Result<ExitCode> {
    let planned = async {
        let client = client(global)?;
        let session = session(&client);
        let lines = lines(&session, manifest.rehearse(&session).await?).await?;
        show(global, &lines)?;
        Ok(ExitCode::from(u8::from(lines.iter().any(Line::is_change))))
    };
    Ok(match planned.await {
        // `plan` uses 1 to report changes, so that a failure needs another code.
        Err(error) if exit::code_of(&error) == 1 => {
            exit::code(Err(error));
            ExitCode::from(2)
        }
        other => exit::code(other),
    })
}
