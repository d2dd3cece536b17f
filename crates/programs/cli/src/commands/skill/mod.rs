//! Skills from Git and ClawHub: `skill search`, `skill pin`, and the fetching for a manifest.
//!
//! Only the command line contacts a source. The cluster gets the files as it gets those of a
//! folder, so no node and no failover needs the source.

mod archive;
mod cache;
mod clawhub;
mod download;
mod folder;
mod git;

use std::{process::ExitCode, time::Duration};

use anyhow::{Result, ensure};
use clap::Subcommand;
use fleet_manifest::format::{Pin, Revision, Source};
use fleet_proto::v1::File;
use serde_json::{Value, json};

use self::folder::Folder;
use crate::{args::Global, exit::TimedOut, output};

/// Longest time for one skill or one search.
const TIME_MAX: Duration = Duration::from_secs(300);
/// Longest part of a summary that the table shows, in characters.
const SUMMARY_CHARS_MAX: usize = 70;

/// The commands for skills.
#[derive(Subcommand)]
pub enum Skill {
    /// Search ClawHub, the marketplace of OpenClaw
    ///
    /// The variable CLAWHUB_REGISTRY names another server than ClawHub's.
    ///
    /// Example: `fleet-cluster skill search table booking`
    Search {
        /// Words to search for
        #[arg(required = true)]
        words: Vec<String>,
    },
    /// Fetch a skill, and print its item for `bot.skills` of a manifest
    ///
    /// The item has the digest of the files, so `apply` refuses a skill that has changed since.
    /// The list of the files and ClawHub's verdict go to standard error.
    ///
    /// Example: `fleet-cluster skill pin https://github.com/anthropics/skills --path skills/docx`
    Pin {
        /// OWNER/NAME at ClawHub, or the address of a Git repository
        source: String,
        /// Folder with SKILL.md in the repository [default: its root]
        #[arg(long, value_name = "FOLDER")]
        path: Option<String>,
        /// Version at ClawHub, or branch, tag or commit of Git [default: the latest]
        #[arg(long, value_name = "VERSION")]
        at: Option<String>,
    },
}

/// A skill as its source has sent it.
struct Fetched {
    revision: Revision,
    folder: Folder,
    /// ClawHub's judgement of the skill; none for Git.
    verdict: Option<String>,
}

async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| TimedOut(format!("the source took more than {} s", TIME_MAX.as_secs()));
    tokio::time::timeout(TIME_MAX, Box::pin(work)).await.map_err(late)?
}

async fn fetch_git(url: &str, path: &str, at: Option<&str>) -> Result<Fetched> {
    in_time(git::fetch(url, path, at.unwrap_or("HEAD"))).await
}

/// Returns the files of a pinned skill, from the cache or else from its source.
///
/// # Errors
/// When the source fails, or its files are refused or have another digest.
pub async fn files_of(pin: &Pin) -> Result<Vec<File>> {
    if let Some(folder) = cache::read(pin) {
        return Ok(folder.into_files());
    }
    let Fetched { mut folder, .. } = match &pin.source {
        Source::Git { url, path } => fetch_git(url, path, Some(pin.revision.as_str())).await?,
        Source::ClawHub { owner, slug } => {
            in_time(clawhub::fetch(owner, slug, Some(&pin.revision))).await?
        }
    };
    // A digest that release 0.7.0 has written into a manifest covers ClawHub's own files, too.
    if matches!(pin.revision, Revision::Version(_)) && folder.sha256() != pin.sha256 {
        folder = folder.without_clawhubs_files();
    }
    let sha256: String = folder.sha256();
    ensure!(
        sha256 == pin.sha256,
        "sha256: the files at the source have the digest {sha256}, and not {}: read them, and run \
         `fleet-cluster skill pin` again if you trust them",
        pin.sha256
    );
    cache::write(pin, &folder)?;
    Ok(folder.into_files())
}

async fn pin(global: &Global, source: &str, path: Option<&str>, at: Option<&str>) -> Result<()> {
    let source: Source = if source.contains(':') {
        Source::git(source, path.unwrap_or_default())?
    } else {
        ensure!(path.is_none(), "--path needs the address of a Git repository, like https://…");
        Source::clawhub(source)?
    };
    let (fetched, name): (Fetched, &str) = match &source {
        Source::Git { url, path } => {
            let place: &str = if path.is_empty() { url.trim_end_matches('/') } else { path };
            let name: &str = place.rsplit(['/', ':']).next().unwrap_or_default();
            (fetch_git(url, path, at).await?, name.trim_end_matches(".git"))
        }
        Source::ClawHub { owner, slug } => {
            let version: Option<Revision> = at.map(Revision::version).transpose()?;
            (in_time(clawhub::fetch(owner, slug, version.as_ref())).await?, slug.as_str())
        }
    };
    let Fetched { revision, mut folder, verdict } = fetched;
    if matches!(revision, Revision::Version(_)) {
        folder = folder.without_clawhubs_files();
    }
    let pin = Pin { source: source.clone(), revision, sha256: folder.sha256() };
    cache::write(&pin, &folder)?;
    let files: Vec<File> = folder.into_files();
    let json = || {
        let file = |File { path, content, executable, .. }: &File| {
            let bytes: usize = content.len();
            json!({"path": path, "bytes": bytes, "executable": executable})
        };
        let files: Vec<Value> = files.iter().map(file).collect();
        json!({"name": name, "entry": pin.to_string(), "files": files, "verdict": verdict})
    };
    output::print_json(global.output, json, || {
        let row = |it: &File| {
            let mark: &str = if it.executable { " (executable)" } else { "" };
            vec![it.content.len().to_string(), format!("{}{mark}", it.path)]
        };
        eprintln!("{}", output::columns(&["BYTES", "FILE"], files.iter().map(row)));
        if let Some(verdict) = &verdict {
            eprintln!("ClawHub's verdict: {verdict}");
        }
        format!("{}: {pin}", Value::from(name))
    })
}

async fn search(global: &Global, words: &[String]) -> Result<()> {
    let found: Vec<Value> = in_time(clawhub::search(&words.join(" "))).await?;
    let row = |it: &Value| {
        let cell = |key: &str| it[key].as_str().unwrap_or("-").replace(char::is_whitespace, " ");
        vec![cell("name"), cell("version"), format!("{:.SUMMARY_CHARS_MAX$}", cell("summary"))]
    };
    output::print_json(
        global.output,
        || json!({"skills": found}),
        || match found.is_empty() {
            true => "no skill found".into(),
            false => output::columns(&["NAME", "VERSION", "SUMMARY"], found.iter().map(row)),
        },
    )
}

/// Carries out `skill`.
pub async fn run(global: &Global, command: Skill) -> Result<ExitCode> {
    match command {
        Skill::Search { words } => search(global, &words).await?,
        Skill::Pin { source, path, at } => {
            pin(global, &source, path.as_deref(), at.as_deref()).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
