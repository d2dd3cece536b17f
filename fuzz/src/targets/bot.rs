//! An agent of a manifest with `bot` and `setup`, the files of a call, and the check of `config`.

use std::{collections::BTreeMap, sync::LazyLock};

use fleet_core::model::AgentSpec;
use fleet_definition::{Runtimes, schema::Schema};
use fleet_manifest::format::{Attached, FleetEntry, Folder, Limits, load};
use fleet_proto::{
    convert::api::{agent_spec, parse_agent_spec},
    v1::{Agent, Bot, ManifestFile},
};
use fleet_text::{Text, yaml_writer};
use fleet_types::limits::SHARED_VALUES_MAX;
use serde_json::{Value, json};

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[
    agent_survives_export,
    persona_stays_out_of_the_configuration,
    attached_files_keep_their_paths,
    findings_quote_no_value,
];

pub static RUNTIMES: LazyLock<Runtimes> =
    LazyLock::new(|| Runtimes::load(&[], &BTreeMap::new()).expect("valid built-in runtimes"));

/// Returns what the cluster stores for the YAML of one agent.
fn stored(yaml: &str) -> Option<AgentSpec> {
    if yaml.contains('*') || yaml.contains("count") {
        crate::resources::allow(SHARED_VALUES_MAX * 500);
    }
    let manifest = format!("fleets:\n f:\n  agents:\n   a:\n    {}", yaml.replace('\n', "\n    "));
    let text = Text::from_bytes("f".into(), manifest.trim_end_matches(' ').into());
    let fleet = load([text], Limits::OF_CALL, &drop).ok()?.fleets.pop()?;
    let agent = fleet.entry.agents.get("a")?.agent().ok()?;
    let has_skills = agent.spec.as_ref()?.skills().is_some();
    // This step also refuses a persona that looks like a path.
    fleet.with_files(&mut Attached::new(Vec::new()).ok()?).ok().filter(|_| !has_skills)?;
    parse_agent_spec(agent.spec, |_| Some(1)).ok()
}

fn agent_survives_export(input: &Input) -> Option<()> {
    let spec = stored(input.text()?)?;
    let agent = Agent { spec: Some(agent_spec(&spec)), ..Default::default() };
    let mut fleet = FleetEntry::default();
    let entry = fleet.agents.entry("a".into()).or_insert(agent.into());
    let exported = yaml_writer::to_string(entry).expect("YAML has every value");
    assert_eq!(stored(&exported), Some(spec), "{exported}");
    Some(())
}

fn persona_stays_out_of_the_configuration(input: &Input) -> Option<()> {
    let spec = agent_spec(&stored(input.text()?)?);
    let raw: Value = serde_json::from_str(&spec.config_json).unwrap_or(json!({}));
    let config = |bot: &Bot| RUNTIMES.with_bot(raw.clone(), &spec.runtime, Some(bot));
    let bot = spec.bot.clone().filter(|it| !it.persona.is_empty())?;
    assert_eq!(config(&bot), config(&Bot { persona: "a".into(), apology: "b".into(), ..bot }));
    Some(())
}

fn names(path: &str) -> Vec<&str> {
    path.split('/').filter(|it| !["", "."].contains(it)).collect()
}

/// The input has a line with the value of `from`, and a line with the path of each file.
fn attached_files_keep_their_paths(input: &Input) -> Option<()> {
    let (from, paths) = input.text()?.split_once('\n')?;
    let file =
        |path: &str| ManifestFile { path: path.into(), content: path.into(), ..Default::default() };
    let mut attached = Attached::new(paths.lines().map(file).collect()).ok()?;
    let mut check = |file: ManifestFile| {
        let sent = String::from_utf8_lossy(&file.content);
        assert_eq!([names(from), names(&file.path)].concat(), names(&sent));
        assert_eq!(from.starts_with('/'), sent.starts_with('/'));
        assert!(!names(&file.path).contains(&".git"));
        Ok(())
    };
    attached.read(from, &mut check).ok()
}

fn findings_quote_no_value(input: &Input) -> Option<()> {
    const SCHEMA: &str = r##"{"$ref": "#/$defs/a", "$defs": {"a": {
        "type": "object", "additionalProperties": false, "properties": {
            "mode": {"enum": ["on", "off"]},
            "port": {"type": "integer", "minimum": 1, "maximum": 9},
            "list": {"type": "array", "items": {"$ref": "#/$defs/a"}},
            "map": {"additionalProperties": {"anyOf": [{"type": "null"}, {"$ref": "#/$defs/a"}]}}
    }}}}"##;
    let mut config: Value = serde_json::from_slice(&input.bytes).ok()?;
    (!config.to_string().contains('§')).then_some(())?;
    super::json::plant(&mut config, "§");
    for finding in Schema::parse(SCHEMA).expect("a schema").check(&config) {
        assert!(!finding.contains(|it: char| it == '§' || it.is_control()), "{finding:?}");
    }
    Some(())
}
