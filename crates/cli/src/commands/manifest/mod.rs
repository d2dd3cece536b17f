//! Fleets and agents in files: `plan`, `apply`, `delete` and `export`.
//!
//! This file reads the manifests that a command names: one file, several, or all of a directory.

pub mod apply;
mod count;
pub mod delete;
mod diff;
mod documents;
pub mod export;
mod file;
mod files;
#[cfg(test)]
mod flow_tests;
mod home;
mod limits;
mod lines;
mod numbers;
mod parts;
pub mod plan;
mod prune;
mod schedules;
pub(super) mod sets;
mod update;

pub(super) use parts::is_default;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;

use file::{File, FleetEntry};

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
    /// and the other agents of their fleets are ready, also with --no-wait. The HOME directories
    /// stay on disk. If a fleet has the key `schedules`, its other schedules count and go, too.
    #[arg(long, value_name = "COUNT")]
    pub prune: Option<usize>,
}

/// Endings of manifests in a directory. Other files are ignored.
const ENDINGS: [&str; 3] = ["yaml", "yml", "json"];

/// A fleet of a manifest, with its agents.
pub struct Stated {
    /// Name of the manifest's file, as the user typed it.
    pub file: String,
    /// The fleet's name.
    pub name: String,
    /// Settings and agents of the fleet.
    pub entry: FleetEntry,
    /// Directory in which the paths of the manifest's files begin.
    pub directory: PathBuf,
}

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

/// Removes the variables that the host sets for each agent, and says which variables have no
/// effect.
///
/// An export of an earlier version may have such variables, and must open all the same.
fn remove_variables_of_the_host(file: &str, fleets: &mut BTreeMap<String, FleetEntry>) {
    let mut removed: BTreeMap<String, usize> = BTreeMap::new();
    for agent in fleets.values_mut().flat_map(|fleet| fleet.agents.values_mut()) {
        for variable in agent.remove_variables_of_the_host() {
            *removed.entry(variable).or_default() += 1;
        }
    }
    for (variable, agents) in removed {
        eprintln!(
            "{file}: {variable} in the environment of {agents} agents has no effect, because each \
             agent gets a value of its own"
        );
    }
}

/// Adds the way out to the fault for a value like `*/5 * * * *`, which YAML takes for an alias.
fn with_tip(fault: String) -> String {
    match fault.contains("unknown anchor") {
        true => format!("{fault}; put a text that begins with *, like a cron line, in quotes"),
        false => fault,
    }
}

/// Reads all manifests of a command, and returns their fleets sorted by name.
///
/// # Errors
/// When a manifest cannot be read, or two manifests state the same fleet. The error lists
/// all faults.
pub fn load<'a>(named: impl Iterator<Item = &'a PathBuf>) -> Result<Vec<Stated>> {
    let mut paths = Vec::new();
    for path in named {
        if path.is_dir() {
            paths.extend(of_directory(path)?);
        } else {
            paths.push(path.clone());
        }
    }
    let mut fleets: BTreeMap<String, Stated> = BTreeMap::new();
    let mut faults = Vec::new();
    let mut totals = limits::Totals::default();
    for path in paths {
        let mut stated = match File::read(&path, &mut totals) {
            Ok(file) => file.fleets,
            Err(error) => {
                faults.push(with_tip(error.to_string()));
                continue;
            }
        };
        let is_piped = path == Path::new("-");
        let file = if is_piped { "standard input".into() } else { path.display().to_string() };
        remove_variables_of_the_host(&file, &mut stated);
        for (name, entry) in stated {
            if let Some(other) = fleets.get(&name) {
                faults.push(format!(
                    "fleet {name} is in {} and in {file}: write the fleet with all its agents into one file",
                    other.file
                ));
                continue;
            }
            fleets.insert(
                name.clone(),
                Stated {
                    file: file.clone(),
                    name,
                    entry,
                    directory: path.parent().map(Path::to_owned).unwrap_or_default(),
                },
            );
        }
    }
    if !faults.is_empty() {
        bail!("{}", faults.join("\n"));
    }
    Ok(fleets.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_all(paths: &[&Path]) -> Result<Vec<String>> {
        let paths: Vec<PathBuf> = paths.iter().map(|path| path.to_path_buf()).collect();
        let stated = load(paths.iter())?;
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
