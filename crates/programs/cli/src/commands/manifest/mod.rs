//! Fleets and agents in files: `plan`, `apply`, `delete` and `export`.
//!
//! The crate `fleet-manifest` does the work, as it does for the calls of `ManifestService`. The
//! commands run it in their own process, so that they show their progress, take larger manifests
//! than a leader should hold, and work with a leader of the previous release.
//!
//! This file reads the manifests that a command names: one file, several, or all of a directory.

pub mod apply;
pub mod delete;
pub mod disk;
pub mod export;
mod gitignore;
pub mod plan;
mod waits;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_manifest::{
    Session,
    format::{self, Contents, Limits, Stated},
    plan::Options,
};
use fleet_text::Text;
use fleet_types::limits::MANIFEST_BYTES_MAX;

use crate::output::note;

/// The manifests that a command names.
#[derive(Parser)]
pub struct Manifests {
    /// YAML or JSON file with fleets and agents; may be repeated
    ///
    /// A directory stands for all .yaml, .yml and .json files in it, and - for standard input.
    #[arg(short, long = "file", value_name = "FILE", required_unless_present = "more")]
    pub files: Vec<PathBuf>,
    /// File or directory, as with --file
    #[arg(value_name = "FILE")]
    pub more: Vec<PathBuf>,
}

impl Manifests {
    /// Returns all files and directories that the command names.
    pub fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.files.iter().chain(&self.more)
    }
}

/// Arguments of `plan` and `apply`.
#[derive(Parser)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct Manifest {
    /// The manifests.
    #[command(flatten)]
    pub manifests: Manifests,
    /// Create agents even if not all would fit after the loss of the largest node
    #[arg(long)]
    pub allow_overcommit: bool,
    /// Delete the agents of these fleets that the file does not name, if their number is this one
    ///
    /// Another number is refused. `apply` deletes them last, and only if all changes have succeeded
    /// and the agents of all fleets serve, also with --no-wait. The HOME directories
    /// stay on disk. If a fleet has the key `schedules`, its other schedules count and go, too.
    #[arg(long, value_name = "COUNT")]
    pub prune: Option<usize>,
    /// Remove the values of fleets that the file does not state, and start what it does not stop
    #[arg(long)]
    pub reset: bool,
    /// Resume the stopped changes with values of the file, and restart its parked agents
    #[arg(long)]
    pub retry: bool,
    /// Give new fleets the HOMEs, secrets and tasks of deleted fleets of their names
    #[arg(long)]
    pub adopt: bool,
    /// Fail if one of the fleets exists, unless an apply with the same --key has created it
    #[arg(long)]
    pub if_absent: bool,
}

/// Endings of manifests in a directory. Other files are ignored.
const ENDINGS: [&str; 3] = ["yaml", "yml", "json"];

/// Returns the manifests of a directory, sorted by name.
fn of_directory(directory: &Path) -> Result<Vec<PathBuf>> {
    let reading = || format!("reading {}", directory.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(reading)? {
        let path = entry.with_context(reading)?.path();
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
        let ending = path.extension().and_then(|ending| ending.to_str()).unwrap_or_default();
        if !is_hidden && ENDINGS.contains(&ending) && path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    ensure!(
        !files.is_empty(),
        "{} has no manifest: no file in it ends with .yaml, .yml or .json",
        directory.display()
    );
    Ok(files)
}

/// Replaces each directory by its manifests.
fn expand<'a>(named: impl Iterator<Item = &'a PathBuf>) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for path in named {
        if path.is_dir() {
            paths.extend(of_directory(path)?);
        } else {
            paths.push(path.clone());
        }
    }
    Ok(paths)
}

/// Reads manifests, and returns their fleets sorted by name.
fn load(paths: &[PathBuf]) -> Result<Vec<Stated>> {
    let texts = paths.iter().map(|path| Text::read(path, MANIFEST_BYTES_MAX));
    Ok(format::load(texts, Limits::OF_COMMAND, &note)?.fleets)
}

/// Returns a session that prints to standard error.
fn session(client: &Client) -> Session<'_> {
    Session::new(client, &note, &note)
}

impl Manifest {
    /// Reads the manifests with their files.
    fn read(&self) -> Result<(Vec<Contents>, Options)> {
        let paths = expand(self.manifests.paths())?;
        let mut fleets = Vec::new();
        for stated in load(&paths)? {
            let directory = paths[stated.source].parent().unwrap_or(Path::new(""));
            fleets.push(stated.with_files(&mut disk::Directory(directory))?);
        }
        let options = Options {
            allow_overcommit: self.allow_overcommit,
            prune: self.prune,
            reset: self.reset,
            retry: self.retry,
            adopt: self.adopt,
            if_absent: self.if_absent,
        };
        Ok((fleets, options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_all(paths: &[&Path]) -> Result<Vec<String>> {
        let paths: Vec<PathBuf> = paths.iter().map(|path| path.to_path_buf()).collect();
        let stated = load(&expand(paths.iter())?)?;
        Ok(stated.into_iter().map(|it| it.name).collect())
    }

    #[test]
    fn a_directory_stands_for_its_manifests() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        assert!(load_all(&[dir.path()]).unwrap_err().to_string().contains("has no manifest"));
        write("b.yaml", "fleets: {b: {agents: {}}}");
        write("a.json", r#"{"fleets": {"a": {"agents": {}}, "c": {"agents": {}}}}"#);
        write("notes.txt", "no manifest");
        write(".b.yaml", "an editor's copy");
        assert_eq!(load_all(&[dir.path()]).unwrap(), ["a", "b", "c"]);
        let other = write("more.txt", "fleets: {d: {agents: {}}}");
        assert_eq!(load_all(&[&other, dir.path()]).unwrap(), ["a", "b", "c", "d"]);
    }

    #[test]
    fn all_files_at_fault_are_named() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.yaml", "fleets: {a: {agents: {}}}"),
            ("b.yaml", "fleets: {a: {agents: {}}}"),
            ("c.yaml", "fleets: {c: {agent: {}}}"),
            ("d.yaml", "fleets: ["),
            ("e.yaml", "fleets:\n  cron: */5 * * * *"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let refused = load_all(&[dir.path()]).unwrap_err().to_string();
        for expected in
            ["fleet a is in", "a.yaml", "b.yaml", "c.yaml, line 1", "d.yaml", "in quotes"]
        {
            assert!(refused.contains(expected), "{expected}: {refused}");
        }
    }
}
