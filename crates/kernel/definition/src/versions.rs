//! Finds the installed versions of runtimes.
//!
//! A variable in the node's configuration may contain `{version}`, like
//! `/opt/openclaw-{version}/node`. Each directory that fits the path is then a version of its own.
//! A runtime whose variables do not contain `{version}` has one version.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use fleet_home::VERSION_FILE;
use fleet_process::LaunchFile;
use fleet_proto::host::InstalledChannels;
use fleet_types::{ExactVersion, RuntimeName};

use crate::{Runtimes, definition::Definition, runner, template::Variables};

/// Part of a path that stands for the version.
const PLACEHOLDER: &str = "{version}";
/// Version of a runtime without versions.
pub const NONE: &str = "-";
/// Beginning of the reason why a runtime cannot run on a node whose settings do not mention it.
const NOT_INSTALLED: &str = "it is not installed";

/// An installed version of a runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installed {
    /// The version, or [`NONE`].
    pub version: String,
    /// Variables of the node with the paths of this version.
    pub variables: BTreeMap<String, String>,
}

impl Installed {
    /// Returns the file in HOME that says which version has used it, if the runtime has versions.
    pub(crate) fn note(&self) -> Option<LaunchFile> {
        let content = format!("{}\n", self.version);
        (self.version != NONE).then(|| LaunchFile { path: VERSION_FILE.into(), content })
    }
}

/// Returns the names of directories that fit a path with `{version}`, as versions.
fn versions_of(pattern: &str) -> Vec<String> {
    let Some((before, after)) = pattern.split_once(PLACEHOLDER) else { return Vec::new() };
    let (parent, prefix) = before.rsplit_once('/').unwrap_or(("", before));
    let suffix = after.split('/').next().unwrap_or_default();
    let parent = if parent.is_empty() { "/" } else { parent };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let versions = names.filter_map(|name| {
        let version = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
        version.parse::<ExactVersion>().ok().map(|version| version.to_string())
    });
    versions.collect()
}

/// Returns whether a definition uses a variable to find out whether the runtime is installed.
fn uses(definition: &Definition, variable: &str) -> bool {
    let variable = format!("{{{variable}}}");
    let mut texts = definition.requires.iter().chain(&definition.command);
    texts.any(|text| text.contains(&variable))
        || definition.version.as_ref().is_some_and(|source| source.file.contains(&variable))
}

impl Runtimes {
    /// Returns the installed versions of a runtime, the newest first, and the reasons why others
    /// cannot run.
    pub fn installed(&self, definition: &Definition) -> (Vec<Installed>, Vec<String>) {
        let used = self.variables().iter().filter(|(name, _)| uses(definition, name));
        let pattern = used.map(|(_, path)| path).find(|path| path.contains(PLACEHOLDER));
        let variables = |version: &str| {
            let filled = |(name, path): (&String, &String)| {
                (name.clone(), path.replace(PLACEHOLDER, version))
            };
            self.variables().iter().map(filled).collect::<BTreeMap<_, _>>()
        };
        let candidates = match pattern {
            None => vec![(NONE.to_owned(), self.variables().clone())],
            Some(pattern) => {
                let versions = versions_of(pattern).into_iter();
                versions.map(|version| (version.clone(), variables(&version))).collect()
            }
        };
        let (mut found, mut missing) = (Vec::<Installed>::new(), Vec::new());
        if let Some(pattern) = pattern.filter(|_| candidates.is_empty()) {
            missing.push(format!("no directory fits {pattern}"));
        }
        for (name, variables) in candidates {
            match check(definition, &name, &variables) {
                Ok(version) if found.iter().any(|other| other.version == version) => {}
                Ok(version) => found.push(Installed { version, variables }),
                Err(why) => missing.push(why),
            }
        }
        found.sort_by_key(|it| std::cmp::Reverse(it.version.parse::<ExactVersion>().ok()));
        (found, missing)
    }

    /// Returns the runtimes that this machine can start, each with its versions, the newest first,
    /// and the reasons why it cannot start others.
    pub fn available(&self) -> (BTreeMap<RuntimeName, Vec<String>>, Vec<String>) {
        let (mut found, mut missing) = (BTreeMap::new(), Vec::new());
        for name in self.names() {
            let Some(definition) = self.get(name) else { continue };
            let (versions, problems) = self.installed(definition);
            let problem = |why: String| format!("runtime {name} cannot run here: {why}");
            missing.extend(problems.into_iter().map(problem));
            if !versions.is_empty() {
                let versions = versions.into_iter().map(|it| it.version).collect();
                found.insert(name.clone(), versions);
            }
        }
        (found, missing)
    }

    /// Returns the runtimes that nobody has installed on this machine, and the reasons why
    /// installed ones cannot run.
    pub fn lacking(&self) -> (Vec<&RuntimeName>, Vec<String>) {
        let is_absent = |name: &&RuntimeName| {
            let reasons = self.get(name).map(|it| self.installed(it).1).unwrap_or_default();
            reasons.iter().any(|why| why.starts_with(NOT_INSTALLED))
        };
        let (_, mut faults) = self.available();
        faults.retain(|why| !why.contains(NOT_INSTALLED));
        (self.names().filter(is_absent).collect(), faults)
    }

    /// Returns the channels of each installed version of the runtimes that have channels.
    pub fn installed_channels(&self) -> Vec<InstalledChannels> {
        let mut found = Vec::new();
        for definition in self.names().filter_map(|name| self.get(name)) {
            let Some(channels) = &definition.channels else { continue };
            for Installed { version, variables } in self.installed(definition).0 {
                let Some(names) = channels.find_installed(&variables) else { continue };
                found.push(InstalledChannels { runtime: definition.name.clone(), version, names });
            }
        }
        found
    }

    /// Returns the version of its runtime that a process runs; none if that is unclear.
    ///
    /// The memory map of a process names its program and libraries. The command line names scripts,
    /// but a process may overwrite it.
    pub(crate) fn running(&self, definition: &Definition, process: u32) -> Option<String> {
        let (installed, _) = self.installed(definition);
        if installed.iter().all(|it| it.version == NONE) {
            return None;
        }
        let process = PathBuf::from(format!("/proc/{process}"));
        let maps = fs::read_to_string(process.join("maps")).unwrap_or_default();
        let words = fs::read(process.join("cmdline")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words);
        let mapped = maps.lines().filter_map(|line| Some(&line[line.find('/')?..]));
        let paths: Vec<&Path> = mapped.chain(words.split('\0')).map(Path::new).collect();
        let is_used = |place: &Path| paths.iter().any(|path| path.starts_with(place));
        // Versions may share a variable, such as the path of Node.js. Only the others tell them
        // apart.
        let is_shared = |name: &String, path: &String| {
            installed.len() > 1 && installed.iter().all(|it| it.variables.get(name) == Some(path))
        };
        let runs = |it: &&Installed| {
            let own = it.variables.iter();
            let mut own =
                own.filter(|(name, path)| uses(definition, name) && !is_shared(name, path));
            own.any(|(_, path)| {
                is_used(Path::new(path)) || fs::canonicalize(path).is_ok_and(|path| is_used(&path))
            })
        };
        installed.iter().find(runs).map(|it| it.version.clone())
    }
}

/// Returns the version of a runtime that lies at the paths in `variables`, or why it cannot run.
/// `name` is the version in these paths.
fn check(
    definition: &Definition,
    name: &str,
    variables: &BTreeMap<String, String>,
) -> Result<String, String> {
    let variables = Variables::node(variables);
    for required in &definition.requires {
        let path = variables.fill(required).map_err(|why| format!("{NOT_INSTALLED}: {why}"))?;
        if !Path::new(&path).is_file() {
            return Err(format!("{path} does not exist"));
        }
    }
    if definition.turn.is_some() {
        runner::check(&variables)?;
    }
    for (file, mend) in &definition.forbids {
        let path = variables.fill(file)?;
        if Path::new(&path).exists() {
            return Err(format!("{path} exists: {}", variables.fill(mend)?));
        }
    }
    definition.version.as_ref().map_or_else(|| Ok(name.into()), |source| source.read(&variables))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns runtimes with one definition, whose program lies below `{fake}`.
    fn runtimes(root: &Path, fake: &str) -> Runtimes {
        let definition = "name = 'fake'\ndescription = ''\nports = 1\ncommand = ['{fake}/run']\n\
                          requires = ['{fake}/run']\nprobe = {kind = 'none'}\n\
                          version = {file = '{fake}/about.json', pointer = '/version'}\n";
        fs::create_dir_all(root.join("runtimes")).unwrap();
        fs::write(root.join("runtimes/fake.toml"), definition).unwrap();
        let path = format!("{}/{fake}", root.display());
        let variables = BTreeMap::from([("fake".to_owned(), path)]);
        Runtimes::load(&[root.join("runtimes")], &variables).unwrap()
    }

    fn install(root: &Path, directory: &str, version: &str) {
        let directory = root.join(directory);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("run"), "#!/bin/sh\nexec sleep 60\n").unwrap();
        let about = format!("{{\"version\": \"{version}\"}}");
        fs::write(directory.join("about.json"), about).unwrap();
    }

    fn versions(runtimes: &Runtimes) -> Vec<String> {
        let name = "fake".parse().unwrap();
        runtimes.available().0.remove(&name).unwrap_or_default()
    }

    #[test]
    fn each_directory_that_fits_is_a_version() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let runtimes = runtimes(root, "fake-{version}");
        let missing = runtimes.available().1.join("\n");
        assert!(missing.contains("no directory fits"), "{missing}");
        for version in ["1.9", "1.10", "1.10-beta.1"] {
            install(root, &format!("fake-{version}"), version);
        }
        fs::create_dir(root.join("fake-2.0")).unwrap();
        install(root, "other-3.0", "3.0");
        install(root, ".fake-4.0", "4.0");
        assert_eq!(versions(&runtimes), ["1.10", "1.10-beta.1", "1.9"]);
        let missing = runtimes.available().1.join("\n");
        assert!(missing.contains("fake-2.0/run does not exist"), "{missing}");
    }

    #[test]
    fn a_path_without_a_placeholder_has_one_version() {
        let root = tempfile::tempdir().unwrap();
        let runtimes = runtimes(root.path(), "fake");
        install(root.path(), "fake", "1.9");
        assert_eq!(versions(&runtimes), ["1.9"]);
        let exec = "exec".parse().unwrap();
        assert_eq!(runtimes.available().0[&exec], [NONE]);
    }

    #[test]
    fn a_process_reveals_its_version() {
        let root = tempfile::tempdir().unwrap();
        let runtimes = runtimes(root.path(), "fake-{version}");
        for version in ["1", "2"] {
            install(root.path(), &format!("fake-{version}"), version);
            let sleep = root.path().join(format!("fake-{version}/sleep"));
            fs::copy("/bin/sleep", &sleep).unwrap();
        }
        let definition = runtimes.get(&"fake".parse().unwrap()).unwrap();
        for (program, expected) in [("fake-1/sleep", Some("1")), ("fake-2/sleep", Some("2"))] {
            let mut child =
                std::process::Command::new(root.path().join(program)).arg("60").spawn().unwrap();
            // The new program runs a moment before the kernel shows its memory map and arguments.
            let arguments = format!("/proc/{}/cmdline", child.id());
            while fs::read(&arguments).unwrap().is_empty() {
                std::thread::yield_now();
            }
            let running = runtimes.running(definition, child.id());
            child.kill().unwrap();
            child.wait().unwrap();
            assert_eq!(running.as_deref(), expected);
        }
        assert_eq!(runtimes.running(definition, std::process::id()), None);
    }
}
