//! The command `compatibility`: behaviours that the following release reversed.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use fleet_proto::v1::{
    self, SetCompatibilityRequest, cluster_service_client::ClusterServiceClient,
};
use tonic::Status;

use crate::{
    args::Global,
    client::{call, client, request_id},
    lookup::cluster_status,
    output::{print, sheet},
};

/// Commands for the settings.
#[derive(Subcommand)]
pub enum Compatibility {
    /// Show the settings
    Show,
    /// Change the named settings
    ///
    /// Example: `fleet-cluster compatibility set --results-as-text false`
    Set(Settings),
}

/// Options of `compatibility set`.
#[derive(Args)]
#[group(required = true)]
pub struct Settings {
    /// Let an interrupted chat fail, unless its fleet or its request allows a second run
    #[arg(long, value_name = "BOOL")]
    chats_run_once: Option<bool>,
    /// Print the results of tasks as lines of text, also into a file or a pipe
    #[arg(long, value_name = "BOOL")]
    results_as_text: Option<bool>,
    /// Let a resting agent have its memory limit once more in swap
    #[arg(long, value_name = "BOOL")]
    swap_beside_limit: Option<bool>,
    /// Keep settings of release 0.4.0 that an earlier command line may not know
    #[arg(long, value_name = "BOOL")]
    cautious_updates: Option<bool>,
    /// An update that states no version counts as 0.4.0, so it clears the fields of that release
    #[arg(long, value_name = "BOOL")]
    updates_clear_fields: Option<bool>,
    /// The sender of a stored webhook gets a running agent's error, and nothing is stored
    #[arg(long, value_name = "BOOL")]
    webhooks_pass_errors: Option<bool>,
    /// The retry of a failed chat runs a new turn at once
    #[arg(long, value_name = "BOOL")]
    retries_run_again: Option<bool>,
    /// A request that a provider refuses as invalid goes to no fallback
    #[arg(long, value_name = "BOOL")]
    refusals_skip_fallbacks: Option<bool>,
    /// Failed chats neither hold a change up nor put it back, and fail no apply
    #[arg(long, value_name = "BOOL")]
    trials_ignore_chats: Option<bool>,
}

fn text(settings: v1::Compatibility) -> String {
    sheet(&[
        ("chats-run-once", settings.chats_run_once().to_string()),
        ("results-as-text", settings.results_as_text().to_string()),
        ("swap-beside-limit", settings.swap_beside_limit().to_string()),
        ("cautious-updates", settings.cautious_updates().to_string()),
        ("updates-clear-fields", settings.updates_clear_fields().to_string()),
        ("webhooks-pass-errors", settings.webhooks_pass_errors().to_string()),
        ("retries-run-again", settings.retries_run_again().to_string()),
        ("refusals-skip-fallbacks", settings.refusals_skip_fallbacks().to_string()),
        ("trials-ignore-chats", settings.trials_ignore_chats().to_string()),
    ])
}

/// Shows or changes the settings.
pub async fn run(global: &Global, command: Compatibility) -> Result<ExitCode> {
    let client = client(global)?;
    let settings: Option<v1::Compatibility> = match command {
        Compatibility::Show => {
            cluster_status(&client).await?.status.and_then(|it| it.compatibility)
        }
        Compatibility::Set(stated) => {
            let compatibility = v1::Compatibility {
                chats_run_once: stated.chats_run_once,
                results_as_text: stated.results_as_text,
                swap_beside_limit: stated.swap_beside_limit,
                cautious_updates: stated.cautious_updates,
                updates_clear_fields: stated.updates_clear_fields,
                webhooks_pass_errors: stated.webhooks_pass_errors,
                retries_run_again: stated.retries_run_again,
                refusals_skip_fallbacks: stated.refusals_skip_fallbacks,
                trials_ignore_chats: stated.trials_ignore_chats,
            };
            let request = SetCompatibilityRequest {
                compatibility: Some(compatibility),
                request_id: request_id(),
            };
            call!(client, ClusterServiceClient::set_compatibility, request).await?.compatibility
        }
    };
    let settings =
        settings.ok_or_else(|| Status::unimplemented("the leader has no such settings"))?;
    print(global.output, "Compatibility", &settings, |_| text(settings))?;
    Ok(ExitCode::SUCCESS)
}
