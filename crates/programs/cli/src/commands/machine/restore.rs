//! The command `restore`.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use fleet_client::Context;
use fleet_control::{backup::Backup, data_dir::DataDir};
use fleet_server::{
    restore::{self, Downloaded},
    setup::Place,
};
use fleet_types::AgentId;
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
    exit::UNHEALTHY,
    output::{age, number_of, size},
};

/// Number of lines that report the progress of the download.
const PROGRESS_LINES: usize = 10;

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

/// The facts about HOMEs and backups that the operator reads after a restore.
#[derive(Default)]
struct Report {
    lines: Vec<String>,
    lacks_homes: bool,
}

fn names<'a>(agents: impl IntoIterator<Item = &'a AgentId>) -> String {
    agents.into_iter().map(AgentId::to_string).collect::<Vec<String>>().join(", ")
}

/// Names the agents that do not simply get their HOMEs of the backup `id`.
fn exceptions(restore: &restore::Restore, downloaded: &Downloaded, id: &str) -> Vec<String> {
    let Downloaded { failed, kept, set_aside } = downloaded;
    let command: String = format!("fleet-cluster backup restore AGENT --backup {id}");
    let mut lines: Vec<String> = Vec::new();
    if !kept.is_empty() {
        lines.push(format!(
            "These agents keep a newer HOME that this machine had: {}. To use the backup: {command}",
            names(kept)
        ));
    }
    if !set_aside.is_empty() {
        lines.push(format!(
            "This machine had newer HOMEs of {}. They are set aside for a week: fleet-cluster \
             agent home list AGENT",
            names(set_aside)
        ));
    }
    for (worker, agents) in restore.workers() {
        let agents: String = if agents.is_empty() { "none".into() } else { names(&agents) };
        lines.push(format!(
            "If {worker} returns, its agents ({agents}) and those of which it has copies continue \
             with its newer files. To use the backup: {command}"
        ));
    }
    let warn = |(agent, why)| format!("warning: the HOME of {agent} is NOT restored: {why}");
    lines.extend(failed.iter().map(warn));
    if !failed.is_empty() {
        lines.push(format!(
            "The cluster is restored without {}, and each such agent waits.\n\
             - To try again, or with another ID of `backup list`: {command}\n\
             - To start without the HOME: fleet-cluster agent home accept AGENT",
            number_of(failed.len(), "HOME")
        ));
    }
    lines
}

/// Downloads the HOMEs of a backup.
fn download(restore: &mut restore::Restore, source: Source) -> Result<Report> {
    let Source { id, origin, restic, catalog, .. } = source;
    let all: usize = catalog.homes.len();
    let bytes: u64 = catalog.homes.values().map(|home| home.bytes).sum();
    eprintln!("downloading {} with {}", number_of(all, "HOME"), size(bytes));
    let progress = |here: usize| {
        if here == all || here.is_multiple_of(all.div_ceil(PROGRESS_LINES)) {
            eprintln!("{here} of {all} are here");
        }
    };
    let from: &str = &origin.repository.location;
    let target: String = match restore.kept_target(&origin) {
        Some(kept) => format!("{kept} as before, because {from} lies on this machine's own disk"),
        None => format!("{from} with the credentials that you gave"),
    };
    let mut lines: Vec<String> = vec![format!(
        "New backups go to {target}, and the first one becomes the latest backup. All earlier \
         backups stay for a week."
    )];
    let downloaded: Downloaded = restore
        .download_homes(&restic, &catalog, origin, progress)
        .context("the cluster is not restored; mend the cause, and repeat the command")?;
    lines.extend(exceptions(restore, &downloaded, &id));
    Ok(Report { lines, lacks_homes: !downloaded.failed.is_empty() })
}

/// Carries out `restore`.
pub async fn run(global: &Global, args: Restore) -> Result<ExitCode> {
    let (_, data, place) = place(&args.place, None)?;
    let (backup, source) = match &args.from {
        Some(location) => {
            // The download must not touch the HOMEs of a node.
            data.claim()?;
            let (backup, source) =
                source::fetch(location, args.backup.as_deref(), &args.credentials, None)?;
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
    if let Some(latest) = source.as_ref().and_then(Source::fetch_latest) {
        restore.keep_protections_of(&latest);
    }
    confirm_loss(&restore, &at).await?;
    let report: Option<Report> = source.map(|it| download(&mut restore, it)).transpose()?;
    let Report { lines, lacks_homes } = report.unwrap_or_default();
    ensure!(restore.answering().await.is_empty(), "a voter answers again: nothing was changed");
    finish(restore, &data, &place, &path)?;
    eprintln!(
        "Tasks that were open at the backup do not run again. The cluster knows neither later \
         tasks nor their keys."
    );
    for line in lines {
        eprintln!("{line}");
    }
    start(&args.place).await?;
    eprintln!("next, to add a machine: fleet-cluster token create");
    Ok(if lacks_homes { ExitCode::from(UNHEALTHY) } else { ExitCode::SUCCESS })
}

/// Makes this machine the voter, and says how operators get in.
fn finish(restore: restore::Restore, data: &DataDir, place: &Place, path: &Path) -> Result<()> {
    let grants = restore.grants();
    let are_certificates_ended = restore.are_certificates_ended();
    let context = restore.restore(data, place)?;
    let way_in = if are_certificates_ended {
        "it accepts only confirmed grants, and root on this machine".to_owned()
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
            "These grants are off, because they may have been revoked after the backup: {}. To let \
             a grant work again: fleet-cluster access confirm NAME --own-keys",
            grants.join(", ")
        );
    }
    Ok(())
}
