//! The command `apply`: creates and changes fleets and agents, so that they are as a manifest says.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Result;
use clap::{Parser, builder::NonEmptyStringValueParser};
use fleet_manifest::apply::{Applied, Rollout, carry_out};
use fleet_proto::v1::FleetResult;
use fleet_text::{
    Text,
    words::{last, short},
};
use fleet_types::limits::MANIFEST_BYTES_MAX;
use serde_json::{Value, json};

use super::{
    Manifest,
    plan::{as_json, show},
    session,
    waits::Printing,
};
use crate::{
    args::{Format, Global},
    client::client,
    commands::{
        agent::ready::first_trial,
        change::follow::{Follow, Trial},
    },
    output::{columns, print_json},
};

/// Arguments of `apply`.
#[derive(Parser)]
pub struct Apply {
    /// The manifests.
    #[command(flatten)]
    pub manifest: Manifest,
    /// Largest number of agents of a fleet that may be down at the same time [default: a tenth]
    #[arg(long, value_name = "COUNT")]
    pub at_once: Option<u32>,
    /// Take only the steps that `plan --save` has written to this file, or fail
    #[arg(long, value_name = "FILE")]
    pub plan: Option<PathBuf>,
    /// Idempotency key: a repeat with this key does what is left, but undoes no later apply
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub key: Option<String>,
    /// Prune each fleet that works, even if another fleet fails
    #[arg(long, requires = "prune")]
    pub prune_each_fleet: bool,
    /// Print the verdict for each fleet, also after a failure
    #[arg(long)]
    pub results: bool,
    /// The time of trial.
    #[command(flatten)]
    pub trial: Trial,
    /// Waiting for the result.
    #[command(flatten)]
    pub follow: Follow,
}

fn show_results(global: &Global, applied: &Applied) -> Result<()> {
    let results = applied.results();
    let verdict = |it: &FleetResult| short(it.verdict().as_str_name());
    let of_fleet = |it: &FleetResult| {
        json!({
            "name": last(&it.fleet),
            "unique_id": it.unique_id,
            "verdict": verdict(it),
            "reason": it.reason,
            "message": it.message,
            "metadata": it.metadata,
        })
    };
    let json = || {
        let fleets: Vec<Value> = results.iter().map(of_fleet).collect();
        let steps: Vec<Value> = applied.lines.iter().map(as_json).collect();
        json!({"fleets": fleets, "steps": steps})
    };
    print_json(global.output, json, || {
        let rows =
            results.iter().map(|it| vec![last(&it.fleet).into(), verdict(it), it.reason.clone()]);
        columns(&["FLEET", "VERDICT", "REASON"], rows)
    })
}

/// Carries out `apply`.
pub async fn apply(global: &Global, args: Apply) -> Result<ExitCode> {
    let client = client(global)?;
    let session = session(&client);
    let (fleets, options) = args.manifest.read()?;
    let plan = args.plan.map(|path| Text::read(&path, MANIFEST_BYTES_MAX)).transpose()?;
    let rollout = Rollout {
        at_once: args.at_once.unwrap_or_default(),
        trial_seconds: args.trial.trial,
        no_wait: args.follow.no_wait,
        prune_each_fleet: args.prune_each_fleet,
        request_id: args.key.unwrap_or_default(),
        reviewed: plan.map(|it| it.text.parse()).transpose()?,
    };
    let waits = Printing::new(&client, args.follow.timeout, first_trial()?);
    let applied = tokio::select! {
        error = waits.interrupted() => return Err(error),
        done = carry_out(&session, fleets, options, &rollout, &waits) => done,
    };
    let applied = applied?;
    let failure = applied.failure();
    if args.results {
        show_results(global, &applied)?;
    } else if failure.is_none() && matches!(global.output, Format::Json | Format::Yaml) {
        // People have read the progress on standard error.
        show(global, &applied.lines)?;
    }
    failure.map_or(Ok(ExitCode::SUCCESS), |it| Err(it.into()))
}
