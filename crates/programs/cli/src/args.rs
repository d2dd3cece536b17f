//! Options that several commands have, and the parsers of option values.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
};

use anyhow::{Result, anyhow, bail};
use clap::{Parser, ValueEnum};
use fleet_text::Text;
use fleet_types::{
    limits::TEXT_BYTES_MAX,
    units::{self, InvalidAmount},
};

/// Heading of the options that every command has. The help of each command lists them last.
pub const GLOBAL: &str = "Options of every command";

/// Options that every command has.
#[derive(Clone, Parser)]
pub struct Global {
    /// File with the cluster's addresses and your grant or certificate [default:
    /// ~/.config/fleet-cluster/context.json; root on a voter needs none]
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        env = "FLEET_CLUSTER_CONTEXT",
        value_name = "FILE"
    )]
    pub context: Option<PathBuf>,
    /// Format of results: table, wide (a table with more columns), json or yaml (the API's answer)
    #[arg(
        short,
        long,
        global = true,
        help_heading = GLOBAL,
        value_enum,
        // Their descriptions would make each command's help three times as long.
        hide_possible_values = true,
        value_name = "FORMAT",
        default_value_t = Format::Table
    )]
    pub output: Format,
    /// Longest time to look for a node that answers, like 10 (seconds) or 1m
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL,
        default_value = "10",
        value_parser = seconds,
        value_name = "TIME"
    )]
    pub connect_timeout: u64,
    /// Act only on the fleet, agent or grant with this unique id, and not on its successor
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "ID")]
    pub if_id: Vec<String>,
}

/// Formats of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Columns for people
    Table,
    /// More columns
    Wide,
    /// The API's answer in the canonical JSON form of proto3
    Json,
    /// The same answer as YAML
    Yaml,
    /// Lines for a spreadsheet; only `usage` and `conversation export` have them
    Csv,
}

/// The daemon's configuration file, unless `--config` names another.
pub const CONFIG: &str = "/etc/fleet-cluster/config.toml";

/// Options of commands that wait for their result.
#[derive(Parser, Clone, Copy)]
pub struct Wait {
    /// Return as soon as the cluster has accepted the command
    #[arg(long)]
    pub no_wait: bool,
    /// Longest time to wait for the result, like 90s or 5m
    #[arg(long, default_value = "5m", value_parser = seconds, value_name = "TIME")]
    pub timeout: u64,
}

pub fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses an IP address, with or without brackets.
pub fn ip(text: &str) -> Result<IpAddr, String> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let expected = "expected an IP address without a port, like 0.0.0.0 or ::";
    bare.parse().map_err(|_| expected.to_owned())
}

/// Parses an amount of bytes, like `1048576`, `512M` or `1.5G`.
pub fn size(text: &str) -> Result<u64, InvalidAmount> {
    units::size(text)
}

/// Parses a number of cores, like `0.5`, `2` or `500m`, and returns thousandths of a core.
pub fn cores(text: &str) -> Result<u32, InvalidAmount> {
    units::cores(text)
}

/// Parses a duration, like `90`, `90s`, `1m30s`, `2h` or `7d`, and returns seconds.
pub fn seconds(text: &str) -> Result<u64, InvalidAmount> {
    units::duration_s(text)
}

/// Returns the pairs of a repeated `KEY=VALUE` option as a map.
///
/// # Errors
/// When a key has two values, because one of them would be lost.
pub fn unique<V>(option: &str, pairs: Vec<(String, V)>) -> Result<BTreeMap<String, V>> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        // The message leaves out the values, because they may be secrets.
        if map.contains_key(&key) {
            bail!("{option} sets {key:?} twice: set it once");
        }
        map.insert(key, value);
    }
    Ok(map)
}

/// Options that state the configuration of an agent or a fleet.
#[derive(Parser)]
pub struct Configuration {
    /// The configuration as a JSON object, like '{"models": {}}'
    ///
    /// The configuration of an agent is merged over that of its fleet.
    #[arg(long, value_name = "JSON", conflicts_with = "config_file")]
    pub config: Option<String>,
    /// File with the configuration; - for standard input
    #[arg(long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
}

impl Configuration {
    /// Returns the configuration as plain JSON, or nothing if the options state none.
    ///
    /// # Errors
    /// When the file cannot be read, is empty or has no keys with values. A text that is no
    /// configuration has the reason that the API gives, because scripts look for it.
    pub fn read(&self) -> Result<Option<String>> {
        let text: Text = match (&self.config, &self.config_file) {
            (Some(typed), _) => Text::from_bytes("--config".into(), typed.clone().into_bytes())?,
            (None, Some(path)) => Text::read(path, TEXT_BYTES_MAX)?,
            (None, None) => return Ok(None),
        };
        fleet_text::config(&text).map(Some).map_err(|error| match &self.config {
            Some(typed) if Path::new(typed).is_file() => {
                anyhow!("--config takes the configuration itself: use --config-file {typed}")
            }
            _ => anyhow!("{error} [CONFIG_INVALID]"),
        })
    }
}

/// Returns the text of a small file, such as a join token.
///
/// # Errors
/// When the file cannot be read.
pub fn read_text(path: &Path) -> Result<String> {
    Ok(Text::read(path, TEXT_BYTES_MAX)?.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_addresses() {
        assert_eq!(ip("::"), ip("[::]"));
        assert!(ip(" 10.0.0.1").is_ok());
        assert!(ip("10.0.0.1:7400").is_err() && ip("node1").is_err() && ip("[::").is_err());
    }

    #[test]
    fn amounts_have_their_usual_units() {
        assert_eq!(size("64M"), Ok(64 << 20));
        assert_eq!(cores("0.25"), Ok(250));
        assert_eq!(seconds("5m"), Ok(300));
    }

    #[test]
    fn a_configuration_is_typed_or_in_a_file() {
        let read = |options: &[&str]| {
            let options = [&["test"], options].concat();
            Configuration::try_parse_from(options).unwrap().read().map_err(|it| it.to_string())
        };
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&["--config", "{models: {}}"]), Ok(Some(r#"{"models":{}}"#.into())));
        assert!(read(&["--config", "5"]).unwrap_err().contains("CONFIG_INVALID"));
        assert!(read(&["--config", "Cargo.toml"]).unwrap_err().contains("--config-file Cargo"));
        assert!(
            Configuration::try_parse_from(["", "--config", "{}", "--config-file", "f"]).is_err()
        );
    }

    #[test]
    fn a_key_has_one_value() {
        let pairs = |keys: [&str; 2]| keys.map(|key| (key.to_owned(), "v".to_owned())).to_vec();
        assert_eq!(unique("--node-label", pairs(["a", "b"])).unwrap().len(), 2);
        let refused = unique("--node-label", pairs(["a", "a"])).unwrap_err();
        assert!(refused.to_string().contains("--node-label"), "{refused}");
    }
}
