//! The commands `init`, `join` and `context`.

use std::{
    cell::RefCell,
    net::IpAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use clap::Parser;
use fleet_client::{JoinError, Token};
use fleet_control::data_dir::DataDir;
use fleet_runtime::Config;
use fleet_server::{
    advertise::own_address,
    doctor::{self, OwnPorts},
    setup::{self, Place, SetupError},
};
use fleet_types::{HostPort, LeaseProfile, NodeName};

use crate::{
    args::{CONFIG, Global, ip, read_text, seconds},
    client::{context_path, wait_for},
    commands::{backup::local::data_dir, machine::doctor::accept},
    exit::{self, Refused, is_unanswered},
};

/// Options of `init` and `join`: the name and the addresses of this machine.
#[derive(Parser)]
pub struct Address {
    /// Address at which other machines reach this one, like 10.0.0.1, fd00::1 or node1:7400
    ///
    /// An IP address or a DNS name. The daemon also uses the two ports after the given one. Without
    /// this option, the node takes the address of --listen, or else the address from which `join`
    /// reaches the cluster, or else the machine's only address. [default port: 7400]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub advertise: Option<String>,
    /// Name of this node [default: the host name]
    #[arg(long)]
    pub name: Option<NodeName>,
    /// IP address on which the daemon listens [default: all addresses of the machine]
    #[arg(long, value_name = "IP", value_parser = ip)]
    pub listen: Option<IpAddr>,
    /// The daemon's configuration file
    #[arg(long, default_value = CONFIG, value_name = "FILE")]
    pub config: PathBuf,
    /// Do not start the daemon through systemd
    #[arg(long)]
    pub no_start: bool,
    /// Longest time to wait until the daemon holds a lease, like 90s or 5m
    #[arg(long, default_value_t = START_SECONDS, value_parser = seconds, value_name = "TIME")]
    pub timeout: u64,
}

/// Arguments of `init`.
#[derive(Parser)]
pub struct Init {
    /// Name and addresses.
    #[command(flatten)]
    pub place: Address,
    /// Speed at which agents of a silent node are restarted elsewhere: default, fast or aggressive
    #[arg(long, default_value = "default")]
    pub profile: LeaseProfile,
    /// Do not check the machine first
    #[arg(long)]
    pub skip_checks: bool,
}

/// Arguments of `join`.
#[derive(Parser)]
pub struct Join {
    /// Addresses of one or more nodes of the cluster; one of them must answer [default port: 7400]
    #[arg(required = true, value_name = "ADDRESS", value_delimiter = ',')]
    pub addresses: Vec<String>,
    /// Name and addresses.
    #[command(flatten)]
    pub place: Address,
    /// File with the join token; - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The join token itself; prefer --token-file, because other users can see this option
    #[arg(
        long,
        env = "FLEET_CLUSTER_TOKEN",
        hide_env_values = true,
        conflicts_with = "token_file"
    )]
    pub token: Option<String>,
    /// Do not check the machine and its ports first
    #[arg(long)]
    pub skip_checks: bool,
}

/// Usual limit for the wait until a daemon holds a lease, in seconds.
pub const START_SECONDS: u64 = 120;

/// Pause between attempts to join a cluster that cannot answer now.
const AGAIN: Duration = Duration::from_secs(1);

/// Returns the host name as the name of the node.
fn host_name() -> Result<NodeName> {
    let host = nix::unistd::gethostname().context("reading the host name")?;
    let host = host.to_string_lossy().split('.').next().unwrap_or_default().to_lowercase();
    host.parse()
        .with_context(|| "the host name is not a valid node name; choose a name with --name")
}

/// Reads the settings, and the name and addresses of this node. `cluster` is the node to join by.
pub fn place(args: &Address, cluster: Option<&HostPort>) -> Result<(Config, DataDir, Place)> {
    let config = Config::load(&args.config, args.config != Path::new(CONFIG))?;
    config.port_range()?;
    config.labels()?;
    // Not even `--skip-checks` may put the keys of a node on a plain disk.
    fleet_server::check_encryption(&config)?;
    let data = DataDir::new(&config.data_dir);
    let name = match &args.name {
        Some(name) => name.clone(),
        None => host_name()?,
    };
    let advertise = match &args.advertise {
        Some(advertise) => advertise.clone(),
        None => {
            let own = own_address(args.listen, cluster);
            let own = own.map_err(|why| Refused { text: why.to_string(), exit: exit::USAGE })?;
            eprintln!(
                "other machines will reach this one at {own}; --advertise sets another address"
            );
            own.to_string()
        }
    };
    let place = Place::new(name, &advertise, args.listen)?;
    Ok((config, data, place))
}

/// Prints doubts about the addresses of this node.
pub fn warn(place: &Place) {
    for doubt in place.doubts() {
        eprintln!("warning: {doubt}");
    }
}

/// Starts the daemon through systemd. Without systemd, prints how to start the daemon.
pub async fn start(args: &Address) -> Result<()> {
    start_daemon(&args.config, args.no_start, args.timeout).await
}

/// Returns whether systemd knows no unit for the daemon.
async fn lacks_unit() -> bool {
    let mut systemctl = tokio::process::Command::new("systemctl");
    systemctl.args(["show", "--value", "--property=LoadState", "fleet-cluster.service"]);
    systemctl.kill_on_drop(true).output().await.is_ok_and(|it| it.stdout == b"not-found\n")
}

/// Starts the daemon through systemd, and waits for up to `seconds` until it holds a lease. Without
/// systemd, or with `no_start`, prints how to start the daemon.
pub async fn start_daemon(config: &Path, no_start: bool, seconds: u64) -> Result<()> {
    if no_start || !Path::new("/run/systemd/system").exists() {
        let config = config.display();
        eprintln!("start the daemon with: fleet-cluster run --config {config}");
        return Ok(());
    }
    eprintln!("starting the daemon: this takes until the cluster grants a lease");
    let data = data_dir(config)?;
    // The end of `systemctl` does not cancel the start.
    let mut systemctl = tokio::process::Command::new("systemctl");
    systemctl.args(["enable", "--now", "fleet-cluster.service"]).kill_on_drop(true);
    let systemctl = RefCell::new(systemctl.spawn().context("running systemctl")?);
    let look = || async {
        let ended = systemctl.borrow_mut().try_wait()?;
        match ended {
            Some(status) if status.success() => Ok(Ok(())),
            Some(_) if lacks_unit().await => bail!(
                "the node is set up, but this machine lacks the systemd units, as after `cargo \
                 install`: run `FLEET_BIN_DIR={} scripts/install --runtime nanobot` in a clone of \
                 the sources, and then `systemctl enable --now fleet-cluster`",
                std::env::current_exe()?.with_file_name("").display()
            ),
            Some(_) => {
                bail!("systemd did not start fleet-cluster; see `journalctl -u fleet-cluster`")
            }
            None => {
                let why = doctor::readiness(&data, crate::VERSION).await?.err();
                Ok(Err(why.unwrap_or_else(|| "systemd has not finished".into())))
            }
        }
    };
    let waited = wait_for(seconds, "the daemon has not started", look).await;
    if waited.as_ref().is_err_and(anyhow::Error::is::<exit::TimedOut>) {
        eprintln!(
            "the node is set up and its daemon keeps trying, so do not repeat this command: \
             `fleet-cluster doctor` looks for the cause, and `fleet-cluster node wait-ready` waits again"
        );
    }
    waited?;
    eprintln!("the daemon runs (systemctl status fleet-cluster)");
    Ok(())
}

/// Returns the path for a new context file. Fails if the file exists.
fn new_context(global: &Global) -> Result<PathBuf> {
    let path = context_path(global)?;
    if path.exists() {
        let shown = path.display();
        bail!("{shown} exists already: move it away, or choose another file with --context");
    }
    Ok(path)
}

/// Carries out `context`.
pub fn context(global: &Global, config: &Path) -> Result<ExitCode> {
    let path = new_context(global)?;
    let config = Config::load(config, config != Path::new(CONFIG))?;
    let data = DataDir::new(&config.data_dir);
    let context = setup::context(&data)?;
    if data.have_certificates_ended() {
        bail!(
            "this cluster no longer accepts certificates: run `fleet-cluster access grant NAME --role \
             admin --own-keys --save {}`",
            path.display()
        );
    }
    context.save(&path).with_context(|| format!("writing {}", path.display()))?;
    eprintln!("a new certificate for cluster {} is in {}", context.cluster, path.display());
    Ok(ExitCode::SUCCESS)
}

/// Checks the machine for `init` and `join`. Returns its ports, which accept connections.
async fn check_machine(config: &Config, data: &DataDir, place: &Place) -> Result<OwnPorts> {
    // On a node, the daemon has the ports. Report the node, and not the taken ports.
    data.claim()?;
    let (open, of_ports) = OwnPorts::open(place);
    accept(&[doctor::examine_machine(config).await, of_ports].concat())?;
    Ok(open)
}

/// Creates a cluster and its context file, without starting the daemon.
pub async fn create_cluster(global: &Global, args: &Init) -> Result<()> {
    let (config, data, place) = place(&args.place, None)?;
    let path = new_context(global)?;
    warn(&place);
    if !args.skip_checks {
        check_machine(&config, &data, &place).await?;
    }
    let context = setup::init(&data, &place, args.profile)?;
    context.save(&path).with_context(|| format!("writing {}", path.display()))?;
    eprintln!("cluster {} created; your certificate is in {}", context.cluster, path.display());
    Ok(())
}

/// Carries out `init`.
pub async fn init(global: &Global, args: Init) -> Result<ExitCode> {
    create_cluster(global, &args).await?;
    start(&args.place).await?;
    eprintln!("next, to add a machine: fleet-cluster token create");
    Ok(ExitCode::SUCCESS)
}

/// Repeats a call while the node is busy or the cluster has no leader, for up to the time of
/// `--connect-timeout`.
async fn until_answered<T, F>(global: &Global, call: impl Fn() -> F) -> Result<T, SetupError>
where
    F: Future<Output = Result<T, SetupError>>,
{
    let end = Instant::now() + Duration::from_secs(global.connect_timeout);
    loop {
        match call().await {
            Err(SetupError::Join(JoinError::Refused(status)))
                if is_unanswered(&status) && Instant::now() < end =>
            {
                tokio::time::sleep(AGAIN).await;
            }
            done => return done,
        }
    }
}

/// Carries out `join`.
pub async fn join(global: &Global, args: Join) -> Result<ExitCode> {
    let nodes = args.addresses.iter().map(|address| setup::target(address));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    let target = doctor::first_open(&nodes).await.context("no address of a node")?;
    let (config, data, place) = place(&args.place, Some(&target))?;
    let text = match (&args.token_file, args.token) {
        (Some(path), _) => read_text(path)?,
        (None, Some(token)) => token,
        (None, None) => bail!(
            "no join token: name its file with --token-file (- for standard input), or set \
             FLEET_CLUSTER_TOKEN. `fleet-cluster token create` creates a token"
        ),
    };
    let token: Token = text.parse()?;
    warn(&place);
    if !args.skip_checks {
        let open = check_machine(&config, &data, &place).await?;
        let examine = || doctor::examine_cluster(&place, &open, &target, &token);
        match until_answered(global, examine).await {
            // An earlier attempt of this machine may have spent the token, and may be repeated.
            Err(SetupError::Join(error)) if error.reason() == "TOKEN_USED_UP" => {}
            found => accept(&found?)?,
        }
    }
    // Repeating the call is safe, because the cluster recognizes the same join.
    let node =
        until_answered(global, || setup::join_cluster(&data, &place, &target, &token)).await?;
    let role = if node.voter { "voter" } else { "worker" };
    eprintln!("joined cluster {} as node {} ({role})", node.cluster, node.name);
    start(&args.place).await?;
    Ok(ExitCode::SUCCESS)
}
