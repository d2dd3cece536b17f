//! Describes the tuning of a runtime: changes to its program on which the cluster relies.
//!
//! An installation lists the parts that fit its version, which is enough for plans. Each process
//! reports the parts that it has applied, and the host follows that report.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use fleet_proto::host::InstalledTuning;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    Runtimes, config_merge::paths_at, definition::Definition, directives::Directives,
    idle::IdleMode, template::Variables, versions::Installed,
};

/// Names of parts.
pub type PartNames = BTreeSet<String>;

/// The table `tuning` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tuning {
    /// Environment variable that lists the wanted parts.
    pub variable: String,
    /// File on the node that lists the parts that fit the installation.
    installed: String,
    /// Advice for a node that lacks a part.
    pub advice: String,
    /// Ignored. Copies of the definition of OpenClaw from release 0.7.0 have this table.
    #[serde(default, rename = "unreported")]
    _unreported: Option<Value>,
    /// The parts by name.
    pub parts: BTreeMap<String, Part>,
    /// Settings that no part makes safe.
    #[serde(default)]
    gaps: Vec<Gap>,
}

/// A channel, or a setting of it, with which an agent can lose messages, whatever parts it has.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Gap {
    /// Name of the channel.
    pub channel: String,
    /// Dotted keys, of which one must be `true`; empty if the channel always has the gap.
    #[serde(default)]
    keys: Vec<String>,
    /// Says what the agent lacks, the effect, and the way out.
    pub lacks: String,
}

/// One part of a tuning.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// Effect of the part's absence, in words.
    pub without: String,
    /// Channel without which an agent does not need the part. `*` stands for any channel.
    channel: Option<String>,
    /// True if only an agent that names a model needs the part.
    #[serde(default)]
    model: bool,
    /// True if only an agent that may doze or sleep needs the part.
    #[serde(default)]
    rests: bool,
    /// True if only an agent with the key `bot` needs the part.
    #[serde(default)]
    pub bot: bool,
    /// Treatment that the host withholds from an agent without the part.
    pub needed_for: Option<Treatment>,
}

/// A treatment of agents that is safe only with some parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Treatment {
    /// A crowded node freezes the agent until its turn.
    Freeze,
    /// The idle agent sleeps.
    Sleep,
}

impl Part {
    /// Returns whether an agent with this treatment, these channels and this model needs the part.
    pub fn is_needed(&self, idle: IdleMode, channels: &[&str], model: &str) -> bool {
        let is_treated: bool = match self.needed_for {
            None => true,
            Some(Treatment::Freeze) => idle != IdleMode::Stay,
            Some(Treatment::Sleep) => idle == IdleMode::Sleep,
        };
        let has_channel = |wanted: &str| channels.iter().any(|it| wanted == "*" || wanted == *it);
        is_treated
            && !(self.rests && idle == IdleMode::Stay)
            && !(self.model && model.is_empty())
            && self.channel.as_deref().is_none_or(has_channel)
    }
}

impl Tuning {
    /// Returns the known parts in a list with commas or white space.
    pub fn parse(&self, list: &str) -> PartNames {
        let names = list.split(|c: char| c == ',' || c.is_whitespace()).map(str::to_lowercase);
        names.filter(|name| self.parts.contains_key(name)).collect()
    }

    /// Returns the wanted parts. `stated` is the owner's value of the variable.
    pub fn wanted(&self, stated: Option<&str>) -> PartNames {
        stated.map_or_else(|| self.parts.keys().cloned().collect(), |list| self.parse(list))
    }

    /// Returns the gaps of these channels whose loss the configuration does not accept.
    pub fn gaps_in(&self, config: &Value, channels: &[&str]) -> Vec<&Gap> {
        let accepted: Vec<String> =
            Directives::of(config).ok().and_then(|it| it.may_lose_messages).unwrap_or_default();
        let is_on =
            |key: &String| paths_at(config, key).iter().any(|it| it.1.as_bool() == Some(true));
        let applies = |gap: &&Gap| {
            channels.contains(&gap.channel.as_str())
                && !accepted.contains(&gap.channel)
                && (gap.keys.is_empty() || gap.keys.iter().any(is_on))
        };
        self.gaps.iter().filter(applies).collect()
    }

    /// Says why a part is missing that the owner has switched off.
    pub fn switched_off(&self) -> String {
        format!("{} leaves the part out", self.variable)
    }

    /// Returns the parts that an installation has and that fit its version. This blocks.
    pub fn find_installed(&self, installed: &Installed) -> PartNames {
        let file: Option<String> = Variables::node(&installed.variables).fill(&self.installed).ok();
        let list: Option<String> = file.and_then(|file| fs::read_to_string(file).ok());
        self.parse(&list.unwrap_or_default())
    }
}

/// Makes all parts the default of the tuning's variable.
pub(crate) fn complete(definition: &mut Definition) -> Result<(), String> {
    let Some(tuning) = &definition.tuning else { return Ok(()) };
    if let Some(name) = tuning.parts.keys().find(|name| !tuning.parse(name).contains(*name)) {
        return Err(format!("tuning.parts: write {name:?} as one word in lower case"));
    }
    let all: String = Vec::from_iter(tuning.wanted(None)).join(",");
    match definition.environment.insert(tuning.variable.clone(), all) {
        None => Ok(()),
        Some(_) => Err(format!("remove environment.{}, because tuning sets it", tuning.variable)),
    }
}

impl Runtimes {
    /// Returns the parts of each installed version of the runtimes with a tuning. This blocks.
    pub fn installed_tuning(&self) -> Vec<InstalledTuning> {
        let mut found: Vec<InstalledTuning> = Vec::new();
        for definition in self.names().filter_map(|name| self.get(name)) {
            let Some(tuning) = &definition.tuning else { continue };
            found.extend(self.installed(definition).0.into_iter().map(|it| InstalledTuning {
                runtime: definition.name.clone(),
                parts: tuning.find_installed(&it).into_iter().collect(),
                version: it.version,
            }));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_openclaw() -> Tuning {
        let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
        runtimes.get(&"openclaw".parse().unwrap()).unwrap().tuning.clone().unwrap()
    }

    #[test]
    fn an_installation_has_the_parts_of_its_list() {
        let folder = tempfile::tempdir().unwrap();
        let package = folder.path().join("node_modules/openclaw");
        fs::create_dir_all(&package).unwrap();
        let parts = |version: &str| {
            let variables = [("openclaw".into(), package.display().to_string())].into();
            let installed = Installed { version: version.into(), variables };
            Vec::from_iter(of_openclaw().find_installed(&installed)).join(" ")
        };
        assert_eq!(parts("2026.9.6"), "");
        fs::create_dir(folder.path().join("tuning")).unwrap();
        fs::write(folder.path().join("tuning/fitting"), "telegram,unknown,wake\n").unwrap();
        assert_eq!(parts("2026.9.6"), "telegram wake");
    }

    #[test]
    fn an_agent_needs_the_parts_of_its_channels_and_of_its_rest() {
        let parts = of_openclaw().parts;
        let needed = |idle, channels: &[&str]| {
            ["stall", "wake", "whatsapp"].map(|name| parts[name].is_needed(idle, channels, ""))
        };
        assert_eq!(needed(IdleMode::Stay, &["whatsapp"]), [false, false, true]);
        assert_eq!(needed(IdleMode::Doze, &["telegram"]), [true, false, false]);
        assert_eq!(needed(IdleMode::Sleep, &[]), [true, true, false]);
        let needs_threads = |idle| parts["threads"].is_needed(idle, &[], "");
        assert_eq!([IdleMode::Stay, IdleMode::Doze].map(needs_threads), [false, true]);
        let needs_route = |model| parts["route"].is_needed(IdleMode::Stay, &[], model);
        assert_eq!(["", "main/large"].map(needs_route), [false, true]);
        assert!(parts["delivery"].is_needed(IdleMode::Stay, &["line"], ""));
        assert!(!parts["delivery"].is_needed(IdleMode::Stay, &[], ""));
    }

    #[test]
    fn encryption_is_a_further_gap_of_matrix() {
        let tuning = of_openclaw();
        let gaps = |matrix: &str, channels: &[&str]| {
            let config = format!(r#"{{"channels": {{"matrix": {matrix}}}}}"#);
            tuning.gaps_in(&config.parse().unwrap(), channels).len()
        };
        assert_eq!(gaps(r#"{"encryption": true}"#, &["matrix"]), 2);
        assert_eq!(gaps(r#"{"accounts": {"shop": {"encryption": true}}}"#, &["matrix"]), 2);
        assert_eq!(gaps(r#"{"encryption": false}"#, &["matrix"]), 1);
        assert_eq!(gaps(r#"{"encryption": true, "enabled": false}"#, &[]), 0);
    }
}
