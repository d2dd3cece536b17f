//! Finds the programs that a cluster runs: those of this checkout, or those of a release.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

use crate::Cluster;

/// The programs of a node.
const PROGRAMS: [&str; 4] = ["fleet-cluster", "fleet-guard", "fleet-init", "fleet-launch"];
/// The program that runs command-line agents.
const RUNNER: &str = "fleet-runner";
/// The programs that agents run, and that lie side by side.
const OF_AGENTS: [&str; 2] = [RUNNER, "fleet-knowledge"];

static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Tests another binary than the one that `cargo xtask test` has built.
pub fn use_binary(path: &Path) {
    // A second call has no effect.
    let _ = BINARY.set(path.to_owned());
}

/// Returns the binary under test: the one given to [`use_binary`], or else the one that
/// `cargo xtask test` has built.
///
/// # Panics
/// Under plain `cargo test`, which builds no programs and would test those of an earlier build.
pub fn binary() -> PathBuf {
    if let Some(path) = BINARY.get() {
        return path.clone();
    }
    let Some(folder) = env::var_os("FLEET_BIN_DIR") else {
        panic!("cluster tests need freshly built programs: run `cargo xtask test FILTER`");
    };
    Path::new(&folder).join("fleet-cluster")
}

/// Returns a program of the tests, which the packages lack.
pub fn harness_program(name: &str) -> PathBuf {
    let own: PathBuf = env::current_exe().unwrap();
    // Cargo puts tests into a folder somewhere below the programs.
    own.ancestors().map(|folder| folder.join(name)).find(|path| path.is_file()).unwrap()
}

/// Returns the path of a file of this checkout, given relative to its root.
pub fn checkout(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(path)
}

/// Returns the text of a file of this checkout. An edit of such a file compiles nothing.
pub fn read_checkout(path: &str) -> String {
    fs::read_to_string(checkout(path)).unwrap()
}

/// Returns the `fleet-cluster` of a released commit, and builds the release if necessary.
pub fn release(commit: &str) -> PathBuf {
    let script = checkout("cluster-tests/tools/build-release");
    let built = Command::new(script).arg(commit).stderr(Stdio::inherit()).output().unwrap();
    assert!(built.status.success(), "the release {commit} was not built");
    Path::new(String::from_utf8(built.stdout).unwrap().trim()).join("fleet-cluster")
}

impl Cluster {
    /// Adds a runner that agents can execute to settings, because the build folder may be closed to
    /// their users.
    pub(crate) fn with_runner(&self, settings: &str) -> String {
        for name in OF_AGENTS {
            let built = binary().with_file_name(name);
            let shared = self.dir.path().join(name);
            if built.exists() && !shared.exists() && fs::hard_link(&built, &shared).is_err() {
                fs::copy(&built, &shared).unwrap();
            }
        }
        let runner = self.dir.path().join(RUNNER);
        let entry = format!("runner = {runner:?}");
        let forms = [("[runtime_variables]\n", "\n"), ("runtime_variables = {", ",")];
        match forms.into_iter().find(|(start, _)| settings.contains(start)) {
            Some((start, end)) => settings.replacen(start, &format!("{start}{entry}{end}"), 1),
            None => format!("runtime_variables.{entry}\n{settings}"),
        }
    }

    /// Installs `binary` and the programs beside it on a host, as `scripts/install` does.
    ///
    /// The files replace those of an earlier installation, and processes that run go on.
    pub fn install(&mut self, number: u32, binary: &Path) {
        let folder = self.folder(number, "bin");
        fs::create_dir_all(&folder).unwrap();
        for program in PROGRAMS.into_iter().chain(OF_AGENTS) {
            let new = folder.join(program).with_extension("new");
            fs::copy(binary.with_file_name(program), &new).unwrap();
            fs::rename(new, folder.join(program)).unwrap();
        }
        self.set_program(number, &folder.join("fleet-cluster"));
    }

    /// Starts a program of `agents/provider` beside the hosts.
    pub fn spawn_provider(&self, name: &str, args: &[&str]) -> Child {
        let program: PathBuf = checkout(&format!("cluster-tests/agents/provider/{name}.py"));
        self.spawn_at_switch(
            "/usr/bin/python3",
            &[&["-BS", program.to_str().unwrap()], args].concat(),
        )
    }

    /// Lets a host run the `fleet-cluster` at another path from now on.
    pub fn set_program(&mut self, number: u32, binary: &Path) {
        self.host(number).binary = binary.to_owned();
    }
}
