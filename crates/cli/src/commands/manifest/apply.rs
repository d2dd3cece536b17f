//! The command `apply`: creates and changes fleets and agents, so that they are as a manifest says.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use fleet_manifest::apply::{Rollout, Unfinished, carry_out};

use super::{Manifest, plan::show, session, waits::Printing};
use crate::{
    args::{Format, Global},
    client::client,
    commands::{
        agent::ready::first_trial,
        change::follow::{Follow, Trial},
    },
    exit::{Refused, code_of, describe},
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
    /// The time of trial.
    #[command(flatten)]
    pub trial: Trial,
    /// Waiting for the result.
    #[command(flatten)]
    pub follow: Follow,
}

/// Adds to an error which steps were left out because of it.
fn with_rest(Unfinished { cause, left_out }: Unfinished) -> anyhow::Error {
    if left_out.is_empty() {
        return cause;
    }
    Refused { text: describe(&cause) + &left_out, exit: code_of(&cause) }.into()
}

/// Carries out `apply`.
pub async fn apply(global: &Global, args: Apply) -> Result<ExitCode> {
    let client = client(global)?;
    let session = session(&client);
    let rehearsal = args.manifest.rehearse(&session).await?;
    let rollout = Rollout {
        at_once: args.at_once.unwrap_or_default(),
        trial_seconds: args.trial.trial,
        no_wait: args.follow.no_wait,
    };
    let waits =
        Printing { client: &client, timeout: args.follow.timeout, first_trial: first_trial()? };
    let done =
        Box::pin(carry_out(&session, rehearsal, rollout, &waits)).await.map_err(with_rest)?;
    // People have read the progress on standard error.
    if matches!(global.output, Format::Json | Format::Yaml) {
        show(global, &done)?;
    }
    Ok(ExitCode::SUCCESS)
}
