//! The command `doctor --runtime`, which tries a runtime with a real agent.
//!
//! The agent runs in a cluster of one node that exists only for the trial, so the trial uses the
//! same code and confinement as a real node. The command runs itself again in new network, mount
//! and process namespaces. All processes of the trial therefore end with the command.
//!
//! `node.rs` starts the node, `model.rs` stands in for a provider, and `steps.rs` has the checks.

mod model;
mod node;
mod steps;

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use fleet_proto::v1::Runtime;
use fleet_runtime::Config;
use fleet_server::doctor::Finding;
use fleet_text::{Text, toml};
use fleet_types::{RuntimeName, limits::TEXT_BYTES_MAX};
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    signal::unix::{Signal, SignalKind, signal},
};
use walkdir::WalkDir;

use super::{blocking, lines, to_json};
use crate::{args::Global, exit, output::print_json};

/// Variable that gives the command in the namespaces the folder of the trial.
const FOLDER_VARIABLE: &str = "FLEET_CLUSTER_TRIAL_FOLDER";
/// Place of the hierarchies of control groups.
const GROUPS: &str = "/sys/fs/cgroup";
/// Attempts to remove control groups whose processes are still ending, 100 ms apart.
const REMOVALS_MAX: usize = 100;

/// Makes `config` load the runtime in `source`, which is a file or a name, and checks the runtime.
fn load(source: &str, config: &mut Config, folder: &Path) -> Result<Runtime> {
    if source.parse::<RuntimeName>().is_ok() && !Path::new(source).is_file() {
        return fleet_server::check_runtime(config, source);
    }
    let text: Text = Text::read(Path::new(source), TEXT_BYTES_MAX)?;
    let keys: serde_json::Value = toml::document(&text)?.root.into_json();
    let directory: PathBuf = folder.join("runtimes");
    let copy: PathBuf = directory.join("tried.toml");
    fs::create_dir(&directory)?;
    fs::write(&copy, &text.text)?;
    config.runtime_dirs = vec![directory];
    fleet_server::check_runtime(config, keys["name"].as_str().unwrap_or_default())
        .map_err(|error| anyhow!(format!("{error:#}").replace(&*copy.to_string_lossy(), source)))
}

async fn examine(source: &str, mut config: Config, folder: &Path) -> Result<Vec<Finding>> {
    let runtime: Runtime = match load(source, &mut config, folder) {
        Ok(runtime) => runtime,
        Err(error) => return Ok(vec![Finding::blocks("file", format!("{error:#}"), "")]),
    };
    let node: node::Node = node::Node::start(config, folder).await.context(
        "the node for the trial does not start; `fleet-cluster doctor` checks this machine",
    )?;
    let valid: Finding = Finding::ok("file", format!("{} is valid and installed", runtime.name));
    Ok([vec![valid], steps::run(&node, &runtime).await?].concat())
}

/// Removes the control group `name` from all hierarchies.
async fn remove_groups(name: &Path) {
    let hierarchies = fs::read_dir(GROUPS).into_iter().flatten().flatten().map(|it| it.path());
    let mut left: Vec<PathBuf> =
        hierarchies.chain([GROUPS.into()]).map(|root| root.join(name)).collect();
    for _ in 0..REMOVALS_MAX {
        let entries = left.iter().flat_map(|top| WalkDir::new(top).contents_first(true)).flatten();
        // The next attempt finds a group that is still busy.
        entries.filter(|it| it.file_type().is_dir()).for_each(|it| drop(fs::remove_dir(it.path())));
        left.retain(|group| group.exists());
        if left.is_empty() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    eprintln!("warning: the control groups {left:?} are left; remove them with rmdir");
}

/// Runs this command again in new namespaces, and removes its files and control groups afterwards.
async fn run_apart() -> Result<ExitCode> {
    let mut interrupt: Signal = signal(SignalKind::interrupt())?;
    let mut terminate: Signal = signal(SignalKind::terminate())?;
    let mut hangup: Signal = signal(SignalKind::hangup())?;
    let folder: TempDir = tempfile::Builder::new()
        .prefix("fleet-trial-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in("/var/tmp")?;
    let mut child: Child = Command::new("unshare")
        .args(["--net", "--pid", "--mount-proc", "--kill-child"])
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(FOLDER_VARIABLE, folder.path())
        .kill_on_drop(true)
        .spawn()
        .context("cannot run `unshare`: install util-linux")?;
    let code: u8 = tokio::select! {
        status = child.wait() => status?.code().and_then(|code| code.try_into().ok()).unwrap_or(1),
        _ = interrupt.recv() => exit::INTERRUPTED,
        _ = terminate.recv() => exit::INTERRUPTED,
        _ = hangup.recv() => exit::INTERRUPTED,
    };
    drop(child);
    remove_groups(node::group(folder.path())?).await;
    folder.close()?;
    Ok(code.into())
}

/// Carries out `doctor --runtime`.
pub async fn run(global: &Global, source: &str, config: Config) -> Result<ExitCode> {
    // Only the first process of the new namespaces may mount over the folders of a real node.
    let Some(folder) = std::env::var_os(FOLDER_VARIABLE).filter(|_| std::process::id() == 1) else {
        return run_apart().await;
    };
    let found: Vec<Finding> = Box::pin(examine(source, config, Path::new(&folder))).await?;
    let (code, verb): (u8, &str) =
        if blocking(&found) == 0 { (0, "passed") } else { (exit::UNHEALTHY, "failed") };
    let table = || format!("{}\n{source} has {verb} the trial", lines(&found));
    print_json(global.output, || to_json(&found), table)?;
    Ok(code.into())
}
