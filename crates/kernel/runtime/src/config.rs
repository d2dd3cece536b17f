//! The daemon's configuration file.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    path::{Component, Path, PathBuf},
};

use fleet_text::{Text, TextError, amount, toml};
use fleet_types::{
    AgentId, FleetName, InvalidLabel, InvalidPortRange, Labels, PortRange, limits::TEXT_BYTES_MAX,
};
use serde::{Deserialize, Serialize};

use crate::{Timers, telemetry};

/// Treatment of the node's agents when the daemon shuts down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnShutdown {
    /// The agents keep running. A daemon that returns before the node's lease is over adopts them.
    /// Otherwise they end with the lease and are placed elsewhere. When the whole system shuts
    /// down, this works like `stop`.
    #[default]
    Keep,
    /// The agents are stopped first, each with its runtime's drain time.
    Stop,
    /// The agents are killed at once, for machines that must shut down quickly.
    Kill,
}

/// Format of the daemon's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for a terminal and for systemd's journal, and JSON elsewhere.
    #[default]
    Auto,
    /// Text. In the journal, each line has its priority.
    Text,
    /// One JSON object in each line.
    Json,
}

/// The swap to which a node may move the memory of idle agents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SwapUse {
    /// Only swap that dm-crypt encrypts, because memory holds keys and conversations.
    #[default]
    Encrypted,
    /// Unencrypted swap, too.
    Any,
    /// No swap.
    Off,
}

/// The entry for requests from outside the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhooks {
    /// Address and port on which this node receives HTTPS requests.
    pub address: SocketAddr,
    /// File with the certificate of the public name, and those between it and its authority (PEM).
    /// Empty if the node has only the certificate of the cluster's domain.
    #[serde(default)]
    pub certificate: PathBuf,
    /// File with the private key of the certificate (PEM).
    #[serde(default)]
    pub key: PathBuf,
    /// If true, the holders of grants can also use chat, tasks and MCP at this address.
    #[serde(default)]
    pub api: bool,
    /// If true, they can also make the calls of the API as JSON. Includes `api`.
    #[serde(default)]
    pub management: bool,
    /// Reverse proxies before this listener, whose `X-Forwarded-For` names a webhook's sender.
    #[serde(default)]
    pub proxies: Vec<IpAddr>,
}

impl Webhooks {
    /// Returns whether the settings name a certificate or a key of the node's own.
    pub fn has_files(&self) -> bool {
        !self.certificate.as_os_str().is_empty() || !self.key.as_os_str().is_empty()
    }
}

/// The daemon's settings: `/etc/fleet-cluster/config.toml`, every key optional.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Directory of the node's identity, log and state.
    pub data_dir: PathBuf,
    /// If true, the node refuses to start unless dm-crypt encrypts `data_dir` and the HOMEs.
    pub encrypted_disks: bool,
    /// Directories with further runtime definitions (`*.toml`). Later directories take precedence.
    pub runtime_dirs: Vec<PathBuf>,
    /// First port that agents can get.
    pub port_first: u16,
    /// Last port that agents can get.
    pub port_last: u16,
    /// Labels of this node.
    pub labels: BTreeMap<String, String>,
    /// Variables for runtime definitions, e.g. where `node` and `openclaw` are installed.
    pub runtime_variables: BTreeMap<String, String>,
    /// Control group of the node's agents, below the host's cgroup v2 root.
    pub cgroup: PathBuf,
    /// Directory of the guards' sockets, `CLASS/socket` for each class. The daemon does not run
    /// without guards.
    pub guard_dir: PathBuf,
    /// Directories that every agent may write to, beside its HOME.
    pub writable_paths: Vec<PathBuf>,
    /// Fleets and agents that are members of a group of the machine, by the group's name.
    pub device_groups: BTreeMap<String, Vec<String>>,
    /// Addresses that agents cannot reach by TCP, except for DNS. The addresses at which clouds
    /// give out the machine's credentials are always blocked.
    pub blocked_addresses: Vec<IpAddr>,
    /// Maximum number of agents that start at the same time; 0 for one per processor core.
    pub starts_at_once: usize,
    /// Memory that the agents may use together, in bytes; 0 for the machine's memory.
    #[serde(deserialize_with = "amount::size")]
    pub memory_bytes: u64,
    /// The swap to which the node may move the memory of idle agents.
    pub swap: SwapUse,
    /// Bytes that the node may write to swap in a day; 0 for 5 GiB for each agent that may rest.
    #[serde(deserialize_with = "amount::size")]
    pub swap_bytes_per_day: u64,
    /// Treatment of the node's agents when the daemon shuts down.
    pub on_shutdown: OnShutdown,
    /// Maximum size of one agent's log file, in bytes. One older file is kept beside it.
    #[serde(deserialize_with = "amount::size")]
    pub log_bytes_max: u64,
    /// Log filter, e.g. `info`.
    pub log: String,
    /// Format of the log.
    pub log_format: LogFormat,
    /// Times for which this node waits before it acts.
    pub timers: Timers,
    /// Where this node receives webhooks; none if it receives none.
    pub webhooks: Option<Webhooks>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: "/var/lib/fleet-cluster".into(),
            encrypted_disks: false,
            runtime_dirs: vec!["/etc/fleet-cluster/runtimes".into()],
            port_first: 10_240,
            port_last: 32_767,
            labels: BTreeMap::new(),
            runtime_variables: BTreeMap::new(),
            cgroup: "fleet-cluster".into(),
            guard_dir: "/run/fleet-guard".into(),
            writable_paths: Vec::new(),
            device_groups: BTreeMap::new(),
            blocked_addresses: Vec::new(),
            starts_at_once: 0,
            memory_bytes: 0,
            swap: SwapUse::Encrypted,
            swap_bytes_per_day: 0,
            on_shutdown: OnShutdown::Keep,
            log_bytes_max: 16 << 20,
            log: "info,openraft=error".into(),
            log_format: LogFormat::Auto,
            timers: Timers::default(),
            webhooks: None,
        }
    }
}

/// Error for a configuration that cannot be used.
///
/// Each message includes its cause, so that no cause is printed twice.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read, is not TOML, or has a key or value that does not exist.
    #[error(transparent)]
    Text(#[from] TextError),
    /// The port range is not usable.
    #[error("port_first = {first}, port_last = {last}: {why}")]
    Ports {
        /// First port given.
        first: u16,
        /// Last port given.
        last: u16,
        /// The cause.
        why: InvalidPortRange,
    },
    /// A label is not valid.
    #[error("labels: {0}")]
    Labels(InvalidLabel),
    /// A directory is in a place where the daemon or its agents cannot use it.
    #[error("{key} = {path:?}: {why}")]
    Path {
        /// The key.
        key: &'static str,
        /// The directory.
        path: PathBuf,
        /// The value to write instead.
        why: &'static str,
    },
    /// A member of a group is no name.
    #[error("device_groups.{group} has {member:?}: write a fleet, or an agent as FLEET/AGENT")]
    Member {
        /// Name of the group.
        group: String,
        /// The entry.
        member: String,
    },
    /// A timer is outside its range.
    #[error("timers.{key} = {value}: write a number from {} to {}", range.start(), range.end())]
    Timer {
        /// The key.
        key: &'static str,
        /// The value, in the unit of the key.
        value: u64,
        /// The allowed values.
        range: RangeInclusive<u64>,
    },
    /// The log filter cannot be read.
    #[error(
        "log = {filter:?}: {why}; write a level, like info, or levels of parts, like info,fleet_host=debug"
    )]
    Log {
        /// The filter.
        filter: String,
        /// The cause.
        why: String,
    },
}

/// Directories of which every agent has a private copy.
const PRIVATE: [&str; 2] = ["/tmp", "/dev/shm"];

impl Config {
    /// Reads a configuration file. A missing file means default settings, unless it is `required`.
    ///
    /// # Errors
    /// When the file cannot be read, is not TOML or has an unknown key.
    pub fn load(path: &Path, required: bool) -> Result<Self, ConfigError> {
        match Text::read(path, TEXT_BYTES_MAX) {
            Ok(text) => Ok(toml::document(&text)?.decode()?),
            Err(TextError::Read { source, .. })
                if source.kind() == io::ErrorKind::NotFound && !required =>
            {
                Ok(Self::default())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Checks every setting by itself. A daemon starts in spite of some of these errors, and then
    /// works less well than its configuration says.
    ///
    /// # Errors
    /// The first setting that is wrong.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.port_range()?;
        self.labels()?;
        self.timers.check()?;
        let is_name = |it: &str| it.parse::<FleetName>().is_ok() || it.parse::<AgentId>().is_ok();
        for (group, members) in &self.device_groups {
            if let Some(member) = members.iter().find(|it| !is_name(it)) {
                return Err(ConfigError::Member { group: group.clone(), member: member.clone() });
            }
        }
        let directories = [("data_dir", &self.data_dir), ("guard_dir", &self.guard_dir)];
        let directories = directories
            .into_iter()
            .chain(self.runtime_dirs.iter().map(|path| ("runtime_dirs", path)))
            .chain(self.writable_paths.iter().map(|path| ("writable_paths", path)));
        for (key, path) in directories {
            let wrong = |why| ConfigError::Path { key, path: path.clone(), why };
            if !path.is_absolute() {
                return Err(wrong("write the whole path, beginning with /"));
            }
            if key == "guard_dir" && PRIVATE.iter().any(|private| path.starts_with(private)) {
                return Err(wrong("agents have a /tmp and a /dev/shm of their own: use /run"));
            }
        }
        if self.guard_dir == self.data_dir {
            let why = "data_dir is the same directory: use one below /run";
            return Err(ConfigError::Path { key: "guard_dir", path: self.guard_dir.clone(), why });
        }
        let mut names = self.cgroup.components().peekable();
        if names.peek().is_none() || !names.all(|name| matches!(name, Component::Normal(_))) {
            let why = "write the name of a control group without / before it, like fleet-cluster";
            return Err(ConfigError::Path { key: "cgroup", path: self.cgroup.clone(), why });
        }
        telemetry::check(&self.log)
            .map_err(|why| ConfigError::Log { filter: self.log.clone(), why })
    }

    /// Returns the port range after checking it, also against this kernel's ephemeral ports.
    ///
    /// # Errors
    /// When the range is empty, contains privileged ports, or overlaps the ephemeral ports.
    pub fn port_range(&self) -> Result<PortRange, ConfigError> {
        let (first, last) = (self.port_first, self.port_last);
        let ports = |why| ConfigError::Ports { first, last, why };
        let range = PortRange::new(first, last).map_err(ports)?;
        let Some((low, high)) = ephemeral() else { return Ok(range) };
        range.clear_of_ephemeral(low, high).map_err(ports)
    }

    /// Returns the labels after checking them.
    ///
    /// # Errors
    /// When a label is malformed.
    pub fn labels(&self) -> Result<Labels, ConfigError> {
        Labels::new(self.labels.clone()).map_err(ConfigError::Labels)
    }

    /// Returns the settings in the format of the configuration file.
    pub fn to_toml(&self) -> String {
        ::toml::to_string(self).expect("every setting has a TOML form")
    }
}

/// Returns the first and last ephemeral port of this kernel.
fn ephemeral() -> Option<(u16, u16)> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ports = text.split_whitespace().map(str::parse);
    Some((ports.next()?.ok()?, ports.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config, String> {
        let text = Text::from_bytes("config.toml".into(), text.into()).unwrap();
        let read = toml::document(&text).and_then(|read| read.decode());
        read.map_err(|error| error.to_string())
    }

    #[test]
    fn mistakes_are_refused_with_their_line() {
        for (text, said) in [
            (
                "\ndata_dri = \"/x\"",
                "config.toml, line 2: there is no key \"data_dri\"; the keys here are",
            ),
            (
                "log_bytes_max = \"lots\"",
                "config.toml, line 1: log_bytes_max: \"lots\" is not possible",
            ),
            (
                "on_shutdown = \"go\"",
                "config.toml, line 1: on_shutdown: \"go\" is not possible: write keep",
            ),
            (
                "port_first = 70000",
                "config.toml, line 1: port_first: \"70000\" is not between 0 and 65535",
            ),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(said), "{error}");
        }
    }

    #[test]
    fn amounts_and_labels_are_read_as_they_are_typed() {
        let text =
            "log_bytes_max = \"64M\"\nstarts_at_once = \"4\"\nlabels = {rack = 12, v = 1.10}";
        let config = parse(text).unwrap();
        assert_eq!((config.log_bytes_max, config.starts_at_once), (64 << 20, 4));
        assert_eq!((config.labels["rack"].as_str(), config.labels["v"].as_str()), ("12", "1.10"));
    }

    #[test]
    fn a_check_finds_what_a_daemon_would_stumble_over() {
        assert!(Config::default().check().is_ok());
        let config = Config::default;
        for (wrong, said) in [
            (
                Config { data_dir: "data".into(), ..config() },
                "data_dir = \"data\": write the whole path",
            ),
            (
                Config { guard_dir: "/tmp/x".into(), ..config() },
                "guard_dir = \"/tmp/x\": agents have",
            ),
            (Config { runtime_dirs: vec!["r".into()], ..config() }, "runtime_dirs = \"r\""),
            (Config { guard_dir: config().data_dir, ..config() }, "guard_dir = "),
            (Config { cgroup: "/agents".into(), ..config() }, "cgroup = \"/agents\": write"),
            (Config { cgroup: "../agents".into(), ..config() }, "cgroup = "),
            (Config { cgroup: "".into(), ..config() }, "cgroup = "),
            (Config { log: "banana==".into(), ..config() }, "log = \"banana==\""),
            (parse("device_groups.render = ['ml/*']").unwrap(), "device_groups.render has"),
            (Config { log: "inof".into(), ..config() }, "log = \"inof\""),
            (Config { labels: [("a b".into(), "c".into())].into(), ..config() }, "labels: "),
        ] {
            let error = wrong.check().unwrap_err().to_string();
            assert!(error.starts_with(said), "{error}");
        }
    }

    #[test]
    fn timers_have_units_and_ranges() {
        let timers = parse("[timers]\nchange_trial_ms = \"1m30s\"").unwrap().timers;
        assert_eq!(timers, Timers { change_trial_ms: 90_000, ..Timers::default() });
        let error = parse("timers.voter_gone_leases = 0").unwrap().check().unwrap_err();
        let said = "timers.voter_gone_leases = 0: write a number from 1 to 15000";
        assert_eq!(error.to_string(), said);
    }

    #[test]
    fn port_ranges_are_refused_with_the_way_out() {
        let refuse = |first, last| {
            let config = Config { port_first: first, port_last: last, ..Config::default() };
            config.port_range().unwrap_err().to_string()
        };
        assert!(refuse(3000, 2000).contains("before the first"));
        assert!(refuse(80, 2000).contains("belong to the system"));
        assert!(refuse(20_000, 40_000).contains("ip_local_port_range"));
        assert!(Config::default().port_range().is_ok());
    }

    #[test]
    fn defaults_survive_a_round_trip() {
        let config = parse(&Config::default().to_toml()).unwrap();
        assert_eq!(config.port_last, Config::default().port_last);
    }
}
