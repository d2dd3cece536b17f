//! The command `backup check --from`, which rehearses a restore.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use fleet_control::backup::{Backup, catalog::Catalog};
use fleet_server::restore::rehearse;
use serde_json::{Value, json};

use super::{
    Credentials,
    local::{content, taken},
    source::{self, Source},
};
use crate::{
    args::Global,
    output::{age, columns, number_of, print_json, scratch::Scratch, size},
};

/// Number of lines that report the progress of a large download.
const PROGRESS_LINES: usize = 10;

/// Arguments of `backup check`.
#[derive(Parser)]
pub struct Check {
    /// A file of `backup export-state`
    #[arg(required_unless_present = "from")]
    #[arg(conflicts_with_all = ["from", "backup", "scratch", "Credentials"])]
    pub file: Option<PathBuf>,
    /// The target of `backup to`
    #[arg(long, value_name = "LOCATION")]
    pub from: Option<String>,
    /// The backup at that target [default: the latest one]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Folder for the downloads, with room for the largest HOME
    #[arg(long, value_name = "FOLDER", default_value = "/var/tmp")]
    pub scratch: PathBuf,
    /// The secrets of that target.
    #[command(flatten)]
    pub credentials: Credentials,
}

/// Downloads all HOMEs, and returns those that a restore would lack, each with the reason.
fn lacking(source: &Source, scratch: &Path) -> Result<BTreeMap<String, String>> {
    let Catalog { homes, failed, .. } = &source.catalog;
    let all: usize = homes.len();
    eprintln!("downloading {}", size(homes.values().map(|home| home.bytes).sum()));
    let progress = |finished: usize| {
        if finished.is_multiple_of((all / PROGRESS_LINES).max(PROGRESS_LINES)) {
            eprintln!("{finished} of {all} are checked");
        }
    };
    let mut lacking: BTreeMap<String, String> =
        rehearse(&source.restic, &source.catalog, scratch, progress)?;
    for (name, why) in failed.iter().filter(|(name, _)| !homes.contains_key(*name)) {
        lacking.insert(name.clone(), format!("the HOME was never stored: {why}"));
    }
    Ok(lacking)
}

/// Restores a backup into a temporary folder, and fails unless the state and all HOMEs arrive.
pub fn run(global: &Global, location: &str, args: &Check) -> Result<()> {
    let scratch: Scratch =
        Scratch::new(&args.scratch, "fleet-cluster-check-").with_context(|| {
            format!("--scratch: cannot write to {}; name another folder", args.scratch.display())
        })?;
    let (backup, source): (Backup, Source) =
        source::fetch(location, args.backup.as_deref(), &args.credentials, Some(scratch.path()))?;
    backup.keys(&source.code)?;
    let at: prost_types::Timestamp = taken(&backup);
    eprintln!("the state restores: {}, of {at} ({} ago)", content(&backup), age(Some(&at)));
    let lacking: BTreeMap<String, String> = lacking(&source, &scratch.path().join("homes"))?;
    let names: BTreeSet<&String> = source.catalog.homes.keys().chain(lacking.keys()).collect();
    let all: String = number_of(names.len(), "HOME");
    let home = |name: &&String| -> Value {
        let problem: Option<&String> = lacking.get(*name);
        let why: &str = problem.map_or("", String::as_str);
        json!({"agent": name, "restored": problem.is_none(), "problem": why})
    };
    let answer = || -> Value {
        json!({
            "backupId": source.id,
            "cluster": backup.description.cluster,
            "createTime": at.to_string(),
            "restorable": lacking.is_empty(),
            "homes": names.iter().map(home).collect::<Vec<Value>>(),
        })
    };
    print_json(global.output, answer, || match lacking.is_empty() {
        true => format!("backup {} restores the state and {all}", source.id),
        false => {
            columns(&["AGENT", "PROBLEM"], lacking.clone().into_iter().map(|it| vec![it.0, it.1]))
        }
    })?;
    ensure!(
        lacking.is_empty(),
        "backup {} does not restore {} of {all}. While the cluster runs, `fleet-cluster backup now \
         --read-all` stores lost data again; otherwise try another --backup",
        source.id,
        lacking.len()
    );
    Ok(())
}
