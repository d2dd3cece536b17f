//! Asks where the backups go, because a lone node has no copy of the bot's HOME.

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::problems::reasons;

use super::terminal::{self, Question};
use crate::{
    args::Global,
    commands::backup::target::{self, To},
    lookup::cluster_status,
};

const QUESTION: Question<'static> = Question {
    text: "Backups (a folder on another disk, an s3: location, none, or later)",
    option: "--backup",
    is_secret: false,
};

/// Carries out the `stated` choice. Without one, asks if `status` misses a backup.
pub async fn choose(global: &Global, client: &Client, stated: Option<&str>) -> Result<()> {
    if stated.is_none() {
        let problems = cluster_status(client).await?.status.unwrap_or_default().problems;
        if problems.iter().all(|it| it.reason != reasons::BACKUP_OLD) {
            return Ok(());
        }
    }
    let carry_out = async |answer: &str| match answer {
        "" | "later" => {
            eprintln!("  `fleet-cluster backup to LOCATION` sets a target, and `backup off` none");
            Ok(())
        }
        "none" => target::off(client).await,
        _ => {
            Box::pin(target::set(global, client, &To::try_parse_from(["to", "--", answer])?)).await
        }
    };
    QUESTION.ask(stated.or((!terminal::is_present()).then_some("later")), carry_out).await
}
