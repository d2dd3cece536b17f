//! Starts the node of a trial in the present namespaces, and runs commands as its operator.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use fleet_proto::convert::{api::HOMES, host::SECRETS};
use fleet_runtime::{Config, SwapUse};
use fleet_types::AgentClass;
use nix::mount::{MsFlags, mount};
use tokio::{
    process::{Child, Command},
    time::{sleep, timeout},
};

/// Longest time until the node holds a lease.
const START_MAX: Duration = Duration::from_secs(60);
/// Pause between two looks at a starting node.
const PAUSE: Duration = Duration::from_millis(200);

/// A cluster of one node, whose processes end with the process namespace.
pub(super) struct Node {
    program: PathBuf,
    folder: PathBuf,
}

/// Returns the control group of the trial with this folder.
pub(super) fn group(folder: &Path) -> Result<&Path> {
    folder.file_name().map(Path::new).context("the folder of the trial has no name")
}

/// Runs a program to its end, and returns its output. An error has the program's own words.
async fn output(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } =
        command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    let words: String = String::from_utf8_lossy(&stderr).trim().replace('\n', " ");
    ensure!(status.success(), "{}", words.replace("error: ", ""));
    Ok(String::from_utf8_lossy(&stdout).trim().into())
}

/// Hides the HOMEs and the secrets of a real node on this machine behind empty folders.
fn mount_folders(folder: &Path) -> Result<()> {
    let homes: PathBuf = folder.join("homes");
    [&homes, Path::new(HOMES), Path::new(SECRETS)].iter().try_for_each(fs::create_dir_all)?;
    fs::set_permissions(&homes, Permissions::from_mode(0o711))?;
    mount(Some(&homes), HOMES, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(mount(Some("tmpfs"), SECRETS, Some("tmpfs"), MsFlags::empty(), Some("mode=711"))?)
}

impl Node {
    /// Starts a node with the runtimes of the settings `real`.
    pub(super) async fn start(real: Config, folder: &Path) -> Result<Self> {
        mount_folders(folder).context("mounting its folders")?;
        output(Command::new("ip").args(["link", "set", "lo", "up"]))
            .await
            .context("running `ip` of iproute2")?;
        let config: Config = Config {
            data_dir: folder.join("data"),
            guard_dir: folder.join("guards"),
            cgroup: group(folder)?.into(),
            swap: SwapUse::Off,
            log: "warn,openraft=error".into(),
            runtime_dirs: real.runtime_dirs,
            runtime_variables: real.runtime_variables,
            ..Config::default()
        };
        let file: String = folder.join("config.toml").display().to_string();
        fs::write(&file, config.to_toml())?;
        let node: Self = Self { program: std::env::current_exe()?, folder: folder.into() };
        let init: &str =
            "init --advertise 127.0.0.1 --name trial --no-start --skip-checks --config";
        node.run(init, &[&file]).await?;
        match timeout(START_MAX, node.start_programs(&config, &file)).await {
            Ok(started) => started.map(|()| node),
            Err(_) => bail!("no lease within {} s: {}", START_MAX.as_secs(), node.log()),
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    fn spawn(&self, command: &mut Command) -> Result<Child> {
        let log: File = File::options().create(true).append(true).open(self.folder.join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("running {:?}", command.as_std().get_program()))
    }

    async fn start_programs(&self, config: &Config, file: &str) -> Result<()> {
        let groups: PathBuf = fleet_server::Group::root()?.path().join(&config.cgroup);
        for class in AgentClass::ALL.map(AgentClass::as_str) {
            let socket: PathBuf = config.guard_dir.join(class).join("socket");
            let mut guard: Command = Command::new(self.program.with_file_name("fleet-guard"));
            let mut guard: Child =
                self.spawn(guard.arg(&socket).arg(groups.join(class)).arg(class))?;
            while !socket.exists() {
                ensure!(guard.try_wait()?.is_none(), "a guard has ended: {}", self.log());
                sleep(PAUSE).await;
            }
        }
        let mut daemon: Child =
            self.spawn(Command::new(&self.program).args(["run", "--config", file]))?;
        while !self.run("node list -o json", &[]).await.is_ok_and(|it| it.contains("STATE_ACTIVE"))
        {
            ensure!(daemon.try_wait()?.is_none(), "the daemon has ended: {}", self.log());
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Runs `fleet-cluster` with the `words`, and with `more` arguments that may contain spaces.
    pub(super) async fn run(&self, words: &str, more: &[&str]) -> Result<String> {
        let mut command: Command = Command::new(&self.program);
        command.arg("--context").arg(self.folder.join("context.json"));
        output(command.args(words.split(' ')).args(more)).await
    }
}
