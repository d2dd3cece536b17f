//! The command `restore`.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use fleet_client::Context;
use fleet_control::{backup::Backup, data_dir::DataDir};
use fleet_server::{restore, setup::Place};
use prost_types::Timestamp;

use crate::{
    args::Global,
    client::context_path,
    commands::{
        backup::{
            Credentials,
            local::{content, read_code, taken},
            source::{self, Source},
        },
        machine::recover::{confirm, confirm_unknown, list},
        machine::setup::{Address, place, start, warn},
    },
    output::{age, number_of, size},
};

/// Arguments of `restore`.
#[derive(Parser)]
pub struct Restore {
    /// A file of `backup export-state`, which has no HOMEs
    #[arg(required_unless_present = "from", conflicts_with_all = ["from", "backup", "Credentials"])]
    pub file: Option<PathBuf>,
    /// The target of `backup to`, which has the HOMEs, too
    #[arg(long, value_name = "LOCATION")]
    pub from: Option<String>,
    /// The backup at that target [default: the latest one]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// The secrets of that target.
    #[command(flatten)]
    pub credentials: Credentials,
    /// Name and addresses.
    #[command(flatten)]
    pub place: Address,
}

/// Returns the path for the operator's context. An existing file may only be of the same cluster.
fn context_file(global: &Global, cluster: &str) -> Result<PathBuf> {
    let path = context_path(global)?;
    let is_other = path.exists() && Context::load(&path).map_or(true, |it| it.cluster != cluster);
    ensure!(
        !is_other,
        "{} is for another cluster: move it away, or choose another file with --context",
        path.display()
    );
    Ok(path)
}

/// Makes sure that no voter of the backup, whose time is `at`, still runs.
async fn confirm_loss(restore: &restore::Restore, at: &Timestamp) -> Result<()> {
    let answering = restore.answering().await;
    if !answering.is_empty() {
        let names: Vec<&str> = answering.iter().map(String::as_str).collect();
        bail!(
            "{} still answers and knows more than the backup: start the other voters or, if they are \
             lost, run `fleet-cluster recover` there",
            list(&names)
        );
    }
    let voters = restore.voters();
    let names = list(&voters.iter().map(|voter| voter.name.as_str()).collect::<Vec<_>>());
    eprintln!(
        "\nEverything that changed since then is lost. If {names} can still be started with the old data, \
         do that instead.\n\
         No agent may run there any more, or it would run TWICE. For each of them, make sure of \
         one of these:\n\
         - the machine is off, and never starts with its old data again\n\
         - you have run there: systemctl disable --now fleet-cluster fleet-guard@{{strict,sticky,pinned}}\n"
    );
    confirm(&voters)?;
    confirm_unknown("The backup", at)
}

/// Carries out `restore`.
pub async fn run(global: &Global, args: Restore) -> Result<ExitCode> {
    let (_, data, place) = place(&args.place, None)?;
    let (backup, source) = match &args.from {
        Some(location) => {
            // The download must not touch the HOMEs of a node.
            data.claim()?;
            let (backup, source) =
                source::fetch(location, args.backup.as_deref(), &args.credentials)?;
            (backup, Some(source))
        }
        None => {
            let file = args.file.unwrap_or_default();
            let shown = file.display();
            anyhow::ensure!(
                !file.is_dir(),
                "{shown} is a folder: for a repository, write `--from {shown}`"
            );
            (Backup::read(&file)?, None)
        }
    };
    let path = context_file(global, &backup.description.cluster)?;
    warn(&place);
    let at = taken(&backup);
    eprintln!("the backup has {}, as of {at}, {} ago", content(&backup), age(Some(&at)));
    let code = match &source {
        Some(source) => Some(source.code.clone()),
        None => read_code()?,
    };
    let Some(code) = code else {
        bail!("nobody can restore a backup without its recovery code: nothing was changed");
    };
    let secrets = backup.keys(&code)?;
    let mut restore = restore::Restore::new(backup, secrets)?;
    confirm_loss(&restore, &at).await?;
    if let Some(Source { restic, catalog, .. }) = source {
        let all = catalog.homes.len();
        let bytes = catalog.homes.values().map(|home| home.bytes).sum();
        eprintln!("downloading {} with {}", number_of(all, "HOME"), size(bytes));
        let progress = |finished| eprintln!("{finished} of {all} are here");
        let downloaded = restore.download_homes(&restic, catalog, progress);
        downloaded
            .context("the cluster is not restored; mend the cause, and repeat the command")?;
    }
    ensure!(restore.answering().await.is_empty(), "a voter answers again: nothing was changed");
    finish(restore, &data, &place, &path)?;
    start(&args.place).await?;
    eprintln!("next, to add a machine: fleet-cluster token create");
    Ok(ExitCode::SUCCESS)
}

/// Makes this machine the voter, and says how operators get in.
fn finish(restore: restore::Restore, data: &DataDir, place: &Place, path: &Path) -> Result<()> {
    let grants = restore.grants();
    let are_certificates_ended = restore.are_certificates_ended();
    let context = restore.restore(data, place)?;
    let way_in = if are_certificates_ended {
        "it accepts only grants, and root on this machine".to_owned()
    } else {
        context.save(path).with_context(|| format!("writing {}", path.display()))?;
        format!("your certificate is in {}", path.display())
    };
    eprintln!(
        "this machine continues cluster {}; {way_in}\n\
         The other nodes come back by themselves. To watch: fleet-cluster status",
        context.cluster
    );
    if !grants.is_empty() {
        eprintln!(
            "These grants of the backup work, even if they were revoked later: {}. To end a \
             grant: fleet-cluster access revoke NAME",
            grants.join(", ")
        );
    }
    Ok(())
}
