//! Finds references to variables that nothing fills.
//!
//! They are only warnings, because a program may want these very letters.

use std::collections::BTreeSet;

use fleet_definition::{
    directives::{self, Directives},
    expand::{Mention, mentions},
};
use serde_json::Value;

use super::Stated;
use crate::Api;

/// Collects the keys and the texts of a configuration.
fn collect<'a>(value: &'a Value, keys: &mut BTreeSet<&'a str>, texts: &mut Vec<&'a str>) {
    match value {
        Value::Object(entries) => {
            keys.extend(entries.keys().map(String::as_str));
            entries.values().for_each(|it| collect(it, keys, texts));
        }
        Value::Array(items) => items.iter().for_each(|it| collect(it, keys, texts)),
        Value::String(text) => texts.push(text),
        _ => {}
    }
}

/// Returns the warnings about the configuration of a gateway, which fills `${NAME}` by itself.
fn in_config(config: &Value, has: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    let mut texts = Vec::new();
    collect(config, &mut keys, &mut texts);
    let warning = |text: &str, Mention { name, is_evident }: Mention<'_>| {
        // A gateway can also take variables from its own configuration.
        if is_evident && !has(name) && !keys.contains(name) {
            return Some(format!(
                "its config has ${{{name:.128}}}, but the agent has no such variable: add \
                 {name:.128} to `environment` or `secret_environment`"
            ));
        }
        // A longer text may be meant for a shell.
        (text.strip_prefix('$') == Some(name) && has(name))
            .then(|| format!("its config has ${name}, which nothing fills: write ${{{name}}}"))
    };
    let warning = &warning;
    let in_text = |text| mentions(text).into_iter().filter_map(move |it| warning(text, it));
    texts.into_iter().flat_map(in_text).collect()
}

/// Returns the warning about a probe's command with a word that is only a reference.
fn in_probe(config: &Value, key: &str, has: impl Fn(&str) -> bool) -> Option<String> {
    let words = config[key]["command"].as_array()?.iter().filter_map(Value::as_str);
    let mut names = words.filter_map(|word| word.strip_prefix('$'));
    let name: &str = names.find(|name| has(name.trim_matches(['{', '}'])))?;
    Some(format!(
        "{key}.command refers to ${name}, but the program gets its words as they are: write \
         [sh, -c, 'COMMAND']"
    ))
}

impl Api {
    /// Returns one warning for each variable with a reference, and those about the configuration.
    pub(super) fn unfilled_references(&self, agent: &Stated<'_>, config: &Value) -> Vec<String> {
        let Stated { spec, fleet, .. } = agent;
        let expanded = Directives::of(config).unwrap_or_default().expand;
        let has = |name: &str| {
            expanded.contains_key(name) || self.has_variable(spec, &fleet.variables, name)
        };
        let is_own = |name: &String| spec.environment.iter().any(|(own, _)| own == name);
        let of_fleet = fleet.environment.iter().filter(|(name, _)| !is_own(name));
        let warning = |(variable, value): &(String, String)| {
            let found = mentions(value).into_iter().find(|it| it.is_evident || has(it.name))?;
            Some(format!(
                "the variable {variable} refers to {:.128}, but the program gets `environment` as \
                 it is: move {variable} to `{}.expand` in `config`",
                found.name,
                directives::KEY
            ))
        };
        let mut warnings: Vec<String> =
            spec.environment.iter().chain(of_fleet).filter_map(warning).collect();
        warnings.extend(["probe", "liveness"].iter().filter_map(|key| in_probe(config, key, has)));
        let is_gateway = self.runtimes.get(&spec.runtime).is_some_and(|it| it.schema.is_some());
        let has_dotenv =
            || self.raft.read(|state| agent.paths(state).iter().any(|path| path.ends_with(".env")));
        if is_gateway && !has_dotenv() {
            warnings.extend(in_config(&directives::stripped(config), has));
        }
        warnings
    }
}
