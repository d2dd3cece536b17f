//! The runtimes that a node knows: loads their definitions and checks agents against them.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
};

use fleet_home::Skip;
use fleet_text::{Text, TextError, toml};
use fleet_types::{
    RuntimeName, SecretName,
    limits::{PORT_BLOCK_MAX, TEXT_BYTES_MAX},
};
use serde_json::Value;

use crate::{
    config_format::ConfigFormat,
    config_merge,
    definition::{Definition, PortKey, ProbeKind, SourceFile},
    directives::{self, Directives},
    expand, own_probes, runner,
};

const BUILT_IN: [&str; 9] = [
    include_str!("../runtimes/exec.toml"),
    include_str!("../runtimes/openclaw.toml"),
    include_str!("../runtimes/command.toml"),
    include_str!("../runtimes/claude-code.toml"),
    include_str!("../runtimes/gemini-cli.toml"),
    include_str!("../runtimes/qwen-code.toml"),
    include_str!("../runtimes/kilo.toml"),
    include_str!("../runtimes/codex.toml"),
    include_str!("../runtimes/nanobot.toml"),
];

/// Reason why a runtime definition cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// A directory cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The directory.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// A file cannot be read, is not TOML, lacks a key or has an unknown key.
    #[error(transparent)]
    Text(#[from] TextError),
    /// A value is not allowed.
    #[error("{origin}: {why}")]
    Value {
        /// File with the definition.
        origin: String,
        /// The problem, in words.
        why: String,
    },
}

/// Runtimes that this node knows, by name.
#[derive(Clone, Debug)]
pub struct Runtimes {
    /// Clones share the definitions, because the leader holds clones for each host.
    definitions: Arc<BTreeMap<RuntimeName, Definition>>,
    variables: BTreeMap<String, String>,
}

/// Completes a user's copy of a built-in definition with the keys that the copy omits.
///
/// Stored runtime files from release 0.3.0 lack these keys, and must keep their meaning.
fn inherit(copy: &mut Definition, built_in: &Definition) {
    if let (Some(own), Some(other)) = (&mut copy.secrets.reference, &built_in.secrets.reference) {
        own.inherit(other);
    }
    if let Some(own) = copy.conversation.as_mut().and_then(|it| it.message.as_mut())
        && let Some(other) = built_in.conversation.as_ref().and_then(|it| it.message.as_ref())
        && own.may_be_empty.is_none()
        && own.reply == other.reply
    {
        own.needs_text = other.needs_text;
    }
}

fn parse(text: &Text) -> Result<(RuntimeName, Definition), RuntimeError> {
    let value = |why: String| RuntimeError::Value { origin: text.name.clone(), why };
    let mut definition: Definition = toml::document(text)?.decode()?;
    runner::complete(&mut definition).map_err(value)?;
    crate::conversation::complete(&mut definition).map_err(value)?;
    definition.version.iter().try_for_each(|source| source.check()).map_err(value)?;
    crate::tuning::complete(&mut definition).map_err(value)?;
    definition.bot.iter().try_for_each(|it| it.check_names(&definition)).map_err(value)?;
    let name =
        definition.name.parse().map_err(|e: fleet_types::InvalidName| value(e.to_string()))?;
    if !definition.ports.is_power_of_two() || definition.ports > PORT_BLOCK_MAX {
        let why =
            format!("ports = {} is not a power of two up to {PORT_BLOCK_MAX}", definition.ports);
        return Err(value(why));
    }
    let is_invalid = |[first, last]: &&[u16; 2]| first > last || *last >= PORT_BLOCK_MAX;
    if let Some(pair) = definition.private_ports.iter().find(is_invalid) {
        let rule: String = format!("write a first and a last number below {PORT_BLOCK_MAX}");
        return Err(value(format!("private_ports has {pair:?}: {rule}")));
    }
    if definition.ports < definition.ports_min {
        let (ports, least) = (definition.ports, definition.ports_min);
        return Err(value(format!("ports = {ports} is less than ports_min = {least}")));
    }
    if let Some(config) = &definition.config {
        config
            .check_ports(definition.ports_min)
            .map_err(|why| value(format!("config.ports: {why}")))?;
    }
    if definition.idle.has_exchanges() && definition.conversation.is_none() {
        return Err(value("idle.next_job, idle.suspend and idle.resume need conversation".into()));
    }
    if definition.liveness.as_ref().is_some_and(|it| it.start_timeout_s > 0) {
        return Err(value("liveness.start_timeout_s has no effect: move the key to policy".into()));
    }
    definition.probe.check("probe").map_err(value)?;
    definition.liveness.iter().try_for_each(|it| it.check("liveness")).map_err(value)?;
    definition.home.skip.push(fleet_proto::convert::setup::FOLDER.into());
    Skip::new(&definition.home.skip).map_err(|e| value(format!("home.skip: {e}")))?;
    let reload = definition.secrets.reload.iter().flatten();
    if reload.count() > 0 && definition.probe.kind != ProbeKind::WebSocket {
        return Err(value("secrets.reload needs a probe of kind \"websocket\"".into()));
    }
    definition.channels.iter().try_for_each(|it| it.check(definition.probe.kind)).map_err(value)?;
    let is_json: bool = definition.config.iter().all(|it| it.format == ConfigFormat::Json);
    if definition.import.is_some() && !is_json {
        return Err(value("import needs config.format = \"json\"".into()));
    }
    let conversation = definition.conversation.as_ref();
    if conversation.is_some_and(|it| it.invoke_tool.is_some() && it.list_tools.is_none()) {
        return Err(value("conversation.invoke_tool needs conversation.list_tools".into()));
    }
    definition.limits.limits().check().map_err(|e| value(format!("limits: {e}")))?;
    definition.requests.requests().check().map_err(|e| value(format!("requests: {e}")))?;
    Ok((name, definition))
}

impl Runtimes {
    /// Loads the built-in definitions and those in `directories`. A later definition replaces an
    /// earlier one with the same name. A missing directory counts as empty.
    ///
    /// # Errors
    /// If a definition is not valid.
    pub fn load(
        directories: &[PathBuf],
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, RuntimeError> {
        // A daemon loads the definitions several times while it starts.
        static PARSED: LazyLock<BTreeMap<RuntimeName, Definition>> = LazyLock::new(|| {
            let texts = BUILT_IN.map(|text| Text { name: "(built in)".into(), text: text.into() });
            texts.map(|text| parse(&text).expect("tests load the built-in definitions")).into()
        });
        let mut definitions: BTreeMap<RuntimeName, Definition> = PARSED.clone();
        for directory in directories {
            for path in files(directory)? {
                let text: Text = Text::read(&path, TEXT_BYTES_MAX)?;
                let (name, mut definition) = parse(&text)?;
                for other in PARSED.values() {
                    inherit(&mut definition, other);
                }
                let content: String = toml::document(&text)?.root.into_json().to_string();
                let digest: String = fleet_proto::convert::files::digest([content.as_bytes()]);
                definition.file = Some(SourceFile { path, digest });
                definitions.insert(name, definition);
            }
        }
        let mut variables = variables.clone();
        variables.entry(runner::VARIABLE.into()).or_insert_with(runner::usual_path);
        Ok(Self { definitions: Arc::new(definitions), variables })
    }

    /// Returns the definition of a runtime.
    pub fn get(&self, name: &RuntimeName) -> Option<&Definition> {
        self.definitions.get(name)
    }

    /// Returns the names of all runtimes.
    pub fn names(&self) -> impl Iterator<Item = &RuntimeName> {
        self.definitions.keys()
    }

    /// Returns the variables that the operator set for definitions on this node.
    pub(crate) fn variables(&self) -> &BTreeMap<String, String> {
        &self.variables
    }

    /// Returns whether running agents of a runtime take the differences between two merged configs.
    pub fn takes_live(&self, name: &RuntimeName, old: &Value, new: &Value) -> bool {
        let config = self.get(name).and_then(|definition| definition.config.as_ref());
        // The lock, the model's properties and `expand` are part of the agent's environment.
        let fixed = |config| Directives::of(config).map(|it| (it.locked, it.model, it.expand));
        let is_same: bool = fixed(old).unwrap_or_default() == fixed(new).unwrap_or_default();
        let (old, new) = (directives::stripped(old), directives::stripped(new));
        is_same && (old == new || config.is_some_and(|config| config.takes_live(&old, &new)))
    }

    /// Returns whether running agents of a runtime read new secrets.
    pub fn reloads_secrets(&self, name: &RuntimeName) -> bool {
        self.get(name).is_some_and(|definition| definition.secrets.reload.is_some())
    }

    /// Returns whether an agent counts as ready as soon as its process runs. `configs` are the
    /// configurations of its fleet and of the agent.
    pub fn lacks_probe(&self, name: &RuntimeName, configs: [&str; 2]) -> bool {
        let Some(definition) = self.get(name) else { return false };
        // Lists ask this for each agent, so only a text that may state a probe is parsed.
        let may_state = definition.agent_probe && configs.iter().any(|it| it.contains("probe"));
        let merged = may_state.then(|| super::config_merge::combine(configs).unwrap_or_default());
        match merged.as_ref().and_then(|config| config.pointer("/probe/kind")) {
            Some(kind) => kind == "none",
            None => definition.probe.kind == ProbeKind::None,
        }
    }

    /// Checks an agent's merged config against its runtime, before the agent is created.
    ///
    /// # Errors
    /// If a key is reserved, unknown or has an invalid value; the text names the key.
    pub fn check_overlay(&self, name: &RuntimeName, overlay: &Value) -> Result<(), String> {
        let Some(definition) = self.get(name) else { return Ok(()) };
        let stated: Directives = Directives::of(overlay)?;
        expand::check(definition, &stated.expand)?;
        if let Some(config) = &definition.config {
            if let Some(key) = config_merge::first_conflict(overlay, &config.reserved) {
                return Err(format!("{key} is set by fleet-cluster and cannot be overridden"));
            }
            for (key, advice) in &config.forbidden {
                let mut tree = Value::Null;
                config_merge::set(&mut tree, &Vec::from_iter(key.split('.')), true.into());
                match config_merge::first_conflict(overlay, &tree) {
                    Some(found) if found == *key => {
                        return Err(format!("{name} ignores {key}, so it has no effect: {advice}"));
                    }
                    Some(parent) => return Err(format!("{parent} must be an object with keys")),
                    None => {}
                }
            }
            config.format.check(overlay)?;
            crate::models::ModelTable::check(definition.model(), stated.model)?;
            let has_test: bool = stated.test.is_some();
            if has_test && definition.conversation.as_ref().is_none_or(|it| it.message.is_none()) {
                let key = directives::KEY;
                return Err(format!(
                    "{key}.test: runtime {name} takes no messages; remove the key"
                ));
            }
            for port_key @ PortKey { key, first, last, .. } in &config.ports {
                let (named, most) = (port_key.paths(overlay).len(), last - first + 1);
                if named > usize::from(most) {
                    return Err(format!("{key} names {named} ports; an agent has {most} for them"));
                }
            }
            return Ok(());
        }
        let keys = overlay.as_object().into_iter().flat_map(|object| object.iter());
        for (key, value) in keys {
            if key == directives::KEY {
                let mut below = value.as_object().into_iter().flat_map(|it| it.keys());
                if let Some(unfit) = below.find(|it| !directives::OF_PROCESS.contains(&it.as_str()))
                {
                    return Err(format!("runtime {name} takes no config key \"{key}.{unfit}\""));
                }
            } else if definition.agent_probe && own_probes::KEYS.contains(&key.as_str()) {
                definition.stated_probe(overlay, key)?;
            } else {
                return Err(format!("runtime {name} takes no config key {key:?}"));
            }
        }
        Ok(())
    }

    /// Checks that an agent can serve its customers with a new merged config and these `secrets`.
    ///
    /// Hosts do not repeat this check, so that an agent with an older definition still starts.
    ///
    /// # Errors
    /// If a reference to a secret is wrong, or two webhooks share a path; the text names the key.
    pub fn check_new_overlay(
        &self,
        name: &RuntimeName,
        overlay: &Value,
        secrets: &[SecretName],
    ) -> Result<(), String> {
        let Some(definition) = self.get(name) else { return Ok(()) };
        if let Some(reference) = &definition.secrets.reference {
            reference.check(overlay, secrets)?;
        }
        definition.config.as_ref().map_or(Ok(()), |config| config.check_public_paths(overlay))
    }
}

fn files(directory: &Path) -> Result<Vec<PathBuf>, RuntimeError> {
    let read = |source| RuntimeError::Read { path: directory.to_owned(), source };
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(read(e)),
    };
    let paths: Result<Vec<_>, _> = entries.map(|e| e.map(|e| e.path())).collect();
    let mut paths = paths.map_err(read)?;
    paths.retain(|path| path.extension().is_some_and(|e| e == "toml"));
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn clones_share_the_definitions() {
        let (runtimes, name) = (built_in(), "openclaw".parse().unwrap());
        assert!(std::ptr::eq(runtimes.get(&name).unwrap(), runtimes.clone().get(&name).unwrap()));
    }

    fn built_in() -> Runtimes {
        Runtimes::load(&[], &BTreeMap::new()).unwrap()
    }

    #[test]
    fn built_in_definitions_are_valid() {
        let openclaw: RuntimeName = "openclaw".parse().unwrap();
        let runtimes = built_in();
        let openclaw = runtimes.get(&openclaw).unwrap();
        assert_eq!(
            (openclaw.ports, openclaw.config.as_ref().unwrap().full_block_size()),
            (16, 128)
        );
        let repair = openclaw.repair.as_ref().unwrap();
        assert!(repair.exit_codes == [78] && repair.command.contains(&"doctor".to_owned()));
    }

    #[test]
    fn an_agent_that_never_gets_ready_is_parked() {
        for definition in built_in().definitions.values() {
            let policy = definition.policy.policy(None);
            let in_vain = u64::from(policy.crashes_max) * policy.start_timeout_ms;
            assert!(policy.crash_window_ms > in_vain, "{}", definition.name);
        }
    }

    fn parse(text: &str) -> Result<Definition, RuntimeError> {
        let text = Text { name: "x".into(), text: text.into() };
        super::parse(&text).map(|(_, definition)| definition)
    }

    const SMALL: &str = "name = 'r'\ndescription = ''\nports = 1\ncommand = ['/bin/true']\n\
                         probe = {kind = 'none'}\n";

    #[test]
    fn amounts_may_have_units() {
        let text = format!(
            "{SMALL}[policy]\nstart_timeout_s = '1m30s'\nbackoff_min_ms = '2s'\n\
             [limits]\nmemory_bytes = '512M'\ncpu_millis = 0.5\nprocesses = '100'\n\
             [requests]\nmemory_bytes = 1048576\ncpu_millis = '250m'\n"
        );
        let definition = parse(&text).unwrap();
        let policy = definition.policy.policy(None);
        assert_eq!((policy.start_timeout_ms, policy.backoff_min_ms), (90_000, 2_000));
        let limits = definition.limits.limits();
        assert_eq!(
            (limits.memory_bytes, limits.cpu_millis, limits.processes),
            (512 << 20, 500, 100)
        );
        let requests = definition.requests.requests();
        assert_eq!((requests.memory_bytes, requests.cpu_millis), (1 << 20, 250));
        let said = parse(&format!("{SMALL}[policy]\nstop_timeout = 5\n")).unwrap_err().to_string();
        assert!(said.starts_with("x, line 7: policy: there is no key \"stop_timeout\""), "{said}");
    }

    #[test]
    fn unknown_keys_are_an_error() {
        let text = BUILT_IN[0].replace("ports = 16", "ports = 16\nprots = 3");
        assert!(parse(&text).unwrap_err().to_string().contains("prots"));
        let text = BUILT_IN[0].replace("ports = 16", "ports = 17");
        assert!(parse(&text).unwrap_err().to_string().contains("power of two"));
        let text = BUILT_IN.iter().find(|text| text.contains("last = 110")).unwrap();
        let refusal = |old, new| parse(&text.replace(old, new)).unwrap_err().to_string();
        assert!(refusal("last = 110", "last = 1024").contains("12 to 1024 are no ports"));
        assert!(refusal("small = [8, 10]", "small = [8, 16]").contains("8 to 16 are no ports"));
    }

    #[test]
    fn a_turn_takes_the_place_of_probe_and_conversation() {
        let bare = SMALL.replace("probe = {kind = 'none'}", "");
        let conversation = parse(&format!("{bare}[turn]")).unwrap().conversation.unwrap();
        assert!(conversation.message.is_some() && conversation.cancel.is_some());
        let refusal = |text: String| parse(&text).unwrap_err().to_string();
        assert!(refusal(format!("{SMALL}[turn]")).contains("its own probe"));
        assert!(refusal(format!("{bare}[turn]\nresume = ['-r']")).contains("need each other"));
        assert!(refusal(bare).contains("probe is missing"));
    }

    #[test]
    fn a_missing_binary_is_named() {
        let variables = BTreeMap::from([
            ("node".to_owned(), "/nonexistent/node".to_owned()),
            ("openclaw".to_owned(), "/nonexistent".to_owned()),
        ]);
        let (found, missing) = Runtimes::load(&[], &variables).unwrap().available();
        assert!(found.contains_key(&"exec".parse().unwrap()));
        let missing = missing.join("\n");
        assert!(missing.contains("/nonexistent/node does not exist"), "{missing}");
        assert!(missing.contains("runtime kilo cannot run here: it is not installed"), "{missing}");
    }

    #[test]
    fn reserved_keys_cannot_be_overridden() {
        let openclaw = "openclaw".parse().unwrap();
        let check = |overlay| built_in().check_overlay(&openclaw, &overlay);
        for key in ["port", "bind", "mode"] {
            let why = check(json!({"gateway": {key: 1}})).unwrap_err();
            assert!(why.contains(&format!("gateway.{key}")), "{why}");
        }
        assert!(check(json!({"gateway": {"auth": {"token": "x"}}})).is_err());
        assert!(check(json!({"gateway": "x"})).is_err(), "replacing a parent overrides too");
        assert!(check(json!({"logging": {"file": "/x"}})).is_err());
        assert!(check(json!({"logging": {"level": "debug"}})).is_ok());
    }

    #[test]
    fn too_many_ports_in_a_config_are_rejected() {
        let check = |profiles: u16| {
            let named = (0..profiles).map(|n| (format!("p{n}"), json!({"cdpPort": 18_801})));
            let named: serde_json::Map<_, _> = named.collect();
            let overlay = json!({"browser": {"profiles": named}});
            built_in().check_overlay(&"openclaw".parse().unwrap(), &overlay)
        };
        assert_eq!(check(99), Ok(()));
        assert!(check(100).unwrap_err().contains("browser.profiles.*.cdpPort names 100 ports"));
    }

    #[test]
    fn a_new_config_needs_its_secrets_and_a_path_for_each_webhook() {
        let check = |overlay: Value| {
            let secrets = ["model".parse().unwrap()];
            built_in().check_new_overlay(&"openclaw".parse().unwrap(), &overlay, &secrets)
        };
        let key = |provider, id| json!({"a": [{"source": "file", "provider": provider, "id": id}]});
        assert_eq!(check(key("fleet", "/model")), Ok(()));
        let why = check(key("fleet", "/modle")).unwrap_err();
        assert!(why.starts_with("a.0 refers to the secret \"modle\""), "{why}");
        let bots = |second| {
            let accounts = json!({"a": {"webhookUrl": "x"}, "b": second});
            check(json!({"channels": {"telegram": {"accounts": accounts}}}))
        };
        assert_eq!(bots(json!({"webhookUrl": "y", "webhookPath": "/b"})), Ok(()));
        let why = bots(json!({"webhookUrl": "y"})).unwrap_err();
        assert!(why.contains("accounts.b.webhookPath are both \"/telegram-webhook\""), "{why}");
    }

    #[test]
    fn log_lines_of_openclaw_reveal_another_live_copy() {
        let runtimes = built_in();
        let texts = &runtimes.get(&"openclaw".parse().unwrap()).unwrap().double_run;
        let says = |line: &str| texts.iter().any(|text| line.contains(text));
        let telegram = "409: Conflict: terminated by other getUpdates request; make sure that only \
                        one bot instance is running";
        assert!(says(telegram));
        let closed = "WhatsApp Web connection closed";
        for whatsapp in [
            &format!(
                "{closed} (status 440: session conflict). Resolve conflicting WhatsApp Web sessions"
            ),
            &format!("{closed} during setup (status 440: session conflict). Resolve conflicting"),
            "WhatsApp session logged out. Run `openclaw channels login --channel whatsapp` to relink.",
            "WhatsApp session logged out during setup. Run `openclaw channels login`",
        ] {
            assert!(says(whatsapp), "{whatsapp}");
        }
        assert!(!says(&format!("{closed} (status 428). Retry 1/12 in 2s… (Connection Closed)")));
    }

    #[test]
    fn openclaw_takes_most_of_its_configuration_while_it_runs() {
        let openclaw = "openclaw".parse().unwrap();
        let base = json!({"gateway": {"http": {"maxUrlParts": 1}}, "models": {"mode": "merge"}});
        let takes = |overlay: Value| {
            let mut new = base.clone();
            config_merge::merge(&mut new, &overlay);
            built_in().takes_live(&openclaw, &base, &new)
        };
        for live in [
            json!({}),
            json!({"agents": {"defaults": {"model": {"primary": "a/b"}}}}),
            json!({"models": {"mode": "replace"}, "channels": {"telegram": {"enabled": true}}}),
            json!({"gateway": {"http": {"endpoints": {"chatCompletions": {"enabled": true}}}}}),
            json!({"discovery": {"mdns": {"mode": "off"}}}),
        ] {
            assert!(takes(live.clone()), "{live}");
        }
        for restart in [
            json!({"gateway": {"http": {"maxUrlParts": 2}}}),
            json!({"gateway": {"httpx": 1}}),
            json!({"gateway": {"tools": {"deny": ["x"]}, "tls": {"enabled": true}}}),
            json!({"mcp": {"apps": {"enabled": true}}}),
            json!({"discovery": {"wideArea": {"enabled": true}}}),
            json!({"modelsx": 1}),
        ] {
            assert!(!takes(restart.clone()), "{restart}");
        }
        assert!(!built_in().takes_live(
            &"exec".parse().unwrap(),
            &json!({}),
            &json!({"probe": {}})
        ));
    }

    #[test]
    fn a_configuration_may_reserve_nothing() {
        let text = "name = \"r\"\ndescription = \"\"\nports = 1\ncommand = [\"/bin/true\"]\n\
                    [probe]\nkind = \"none\"\n[config]\npath = \"c.json\"\n";
        let config = parse(text).unwrap().config.unwrap();
        assert_eq!(config_merge::first_conflict(&json!({"a": 1}), &config.reserved), None);
    }

    #[test]
    fn exec_takes_only_probes_and_directives_about_its_process() {
        let exec = "exec".parse().unwrap();
        let check = |overlay| built_in().check_overlay(&exec, &overlay);
        assert!(check(json!({"probe": {"kind": "http", "path": "/up"}})).is_ok());
        assert!(check(json!({"probe": {"kind": "smoke"}})).is_err());
        let hasty = check(json!({"probe": {"kind": "tcp", "starting_interval_ms": 0}}));
        assert!(hasty.unwrap_err().contains("0 ms is too short"));
        assert!(check(json!({"gateway": {}})).is_err());
        assert!(check(json!({"fleet-cluster": {"locked": true}})).unwrap_err().contains(".locked"));
        let stop = json!({"fleet-cluster": {"stop": {"signal": "SIGINT"}}});
        let expand = json!({"fleet-cluster": {"expand": {"PORT": "$PORT_BASE"}}});
        assert_eq!((check(stop.clone()), check(expand.clone())), (Ok(()), Ok(())));
        assert!(built_in().takes_live(&exec, &json!({}), &stop));
        assert!(!built_in().takes_live(&exec, &json!({}), &expand));
    }
}
