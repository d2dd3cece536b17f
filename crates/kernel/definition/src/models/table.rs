//! Writes an agent's model into the settings of its runtime.

use std::collections::BTreeMap;

use fleet_proto::{convert::models::api_name, host::Assignment, providers, v1::ModelProperties};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    entry_key, model,
    properties::{Catalog, Properties},
};
use crate::{config_merge, directives::Directives, launch_plan::overlay, template::Variables};

/// Number of the formats for models.
const FORMATS: usize = 3;
/// The key with which an owner states properties.
const KEY: &str = "fleet-cluster.model";

/// The table `config.model` of a runtime definition, which applies to agents that name a model.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelTable {
    /// The runtime's own names for the formats `openai`, `anthropic` and `gemini`.
    apis: BTreeMap<String, String>,
    /// Values for keys that the agent's config lacks.
    #[serde(default)]
    defaults: Value,
    /// Values that override the agent's config.
    #[serde(default)]
    reserved: Value,
    /// Environment variables, which override those of the agent's spec.
    #[serde(default)]
    pub(crate) environment: BTreeMap<String, String>,
    /// Names of the properties that an owner can state.
    #[serde(default)]
    properties: Vec<String>,
    /// The runtime's treatment of a model without known properties, in words.
    unknown: Option<String>,
    /// The runtime's list of models.
    catalog: Option<Catalog>,
    /// Properties of models that the catalog lacks. A final `*` in a name stands for any ending.
    #[serde(default)]
    unlisted: BTreeMap<String, Properties>,
    /// The runtime's own names for the makers of the formats.
    #[serde(default)]
    makers: BTreeMap<String, String>,
    /// Further values for some agents. A later case wins.
    #[serde(default)]
    cases: Vec<Case>,
}

/// Values for the agents that meet all stated conditions.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Case {
    /// Format of the route.
    api: Option<String>,
    /// True if the route's server has the whole API of the format's maker.
    native: Option<bool>,
    /// True if all properties stem from the catalog.
    listed: Option<bool>,
    /// True if the agent has the key `bot`.
    bot: Option<bool>,
    /// Names of models, of which one must match.
    models: Vec<String>,
    /// Names of providers, of which one must stand behind the route.
    providers: Vec<String>,
    /// Parts of a configuration, of which the owner must have stated none.
    unless: Vec<Value>,
    defaults: Value,
    reserved: Value,
    unknown: Option<String>,
}

/// The settings for the model of one agent.
pub(crate) struct ModelSettings<'a> {
    table: &'a ModelTable,
    cases: Vec<&'a Case>,
    variables: Variables,
    properties: Properties,
    /// Origins of the properties, in words.
    sources: Vec<&'a str>,
}

fn matches(pattern: &str, model: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == model, |prefix| model.starts_with(prefix))
}

/// Returns whether `config` has all keys and values of `part`. An empty table matches any value.
fn contains(config: &Value, part: &Value) -> bool {
    let has = |(key, part): (&String, &Value)| config.get(key).is_some_and(|it| contains(it, part));
    part.as_object().map_or(config == part, |part| part.iter().all(has))
}

/// Fills in keys and values. Leaves out unknown properties, and tables that have nothing else.
fn fill(variables: &Variables, template: &Value) -> Result<Value, String> {
    match template {
        Value::Array(items) => items.iter().map(|item| fill(variables, item)).collect(),
        Value::Object(entries) if !entries.is_empty() => {
            let mut filled: Map<String, Value> = Map::new();
            for (key, value) in entries {
                filled.insert(variables.fill(key)?, fill(variables, value)?);
            }
            filled.retain(|_, value| !value.is_null());
            Ok(if filled.is_empty() { Value::Null } else { filled.into() })
        }
        _ => variables.fill_json(template),
    }
}

impl ModelTable {
    /// Returns the formats of the routes that the runtime can use.
    pub(crate) fn formats(&self) -> Vec<String> {
        self.apis.keys().cloned().collect()
    }

    /// Refuses a stated property for which the runtime with this table has no setting.
    pub(crate) fn check(table: Option<&Self>, stated: Properties) -> Result<(), String> {
        let offered: &[String] = table.map_or(&[], |it| &it.properties);
        match stated.known().into_iter().find(|name| !offered.iter().any(|it| it == name)) {
            Some(name) => Err(format!("{KEY}.{name}: the runtime has no such setting; remove it")),
            None => Ok(()),
        }
    }

    /// Expands the texts of all cases with a sample model of each format. This blocks.
    pub(crate) fn expand(&self, variables: &Variables) -> Result<(), String> {
        let mut sample: Assignment = Assignment::default();
        sample.spec.get_or_insert_default().model = "route/model".into();
        for format in self.apis.keys() {
            let is_known: bool = (1..).take(FORMATS).any(|number: i32| {
                sample.model_api = number;
                api_name(sample.model_api()) == format
            });
            if !is_known {
                return Err(format!("apis: {format:?} is not openai, anthropic or gemini"));
            }
            if let Some(mut settings) = self.settings(variables, &sample, 1)? {
                settings.cases = self.cases.iter().collect();
                settings.write(&mut Map::new().into())?;
                settings.environment()?;
            }
        }
        Ok(())
    }

    pub(super) fn maker<'a>(&'a self, format: &'a str) -> &'a str {
        self.makers.get(format).map_or(format, String::as_str)
    }

    pub(super) fn api(&self, format: &str, url: &str) -> Result<&String, String> {
        self.apis.get(format).ok_or_else(|| match format {
            "" => format!("model: its fleet has no route for {url}: add the route to `models`"),
            _ => format!(
                "model: its runtime cannot use routes of the format {format}: name a route of the \
                 format {}",
                self.apis.keys().cloned().collect::<Vec<_>>().join(" or ")
            ),
        })
    }

    /// Returns the settings for an agent; none if the agent names no model. This blocks.
    pub(crate) fn settings(
        &self,
        variables: &Variables,
        assignment: &Assignment,
        entry_port: u16,
    ) -> Result<Option<ModelSettings<'_>>, String> {
        let Some((url, name)) = model(assignment, entry_port) else { return Ok(None) };
        let format: &str = api_name(assignment.model_api());
        let config: Value = overlay(assignment);
        let stated: Properties = Directives::of(&config)?.model;
        // Resellers put the maker before the name, as in `openai/gpt-5`.
        let bare: &str = name.rsplit('/').next().unwrap_or(&name);
        let catalog: Option<&Catalog> = self.catalog.as_ref();
        let listed: Option<Properties> = catalog.and_then(|it| it.find(variables, bare));
        let unlisted = self.unlisted.iter().rfind(|(pattern, _)| matches(pattern, bare));
        let own = catalog.and_then(|it| Some((it.find_own(&config, &name)?, &*it.own_list)));
        let found: Vec<(Properties, &str)> = own.map_or_else(
            || {
                let known = listed.map(|it| (it, "the runtime's catalog"));
                let known = known.or(unlisted.map(|it| (*it.1, "the runtime's definition")));
                [(stated, KEY)].into_iter().chain(known).collect()
            },
            |own| vec![own],
        );
        let properties: Properties = found.iter().fold(Properties::default(), |a, b| a.or(b.0));
        let provider = providers::at(&assignment.model_provider_url);
        let provider = provider.filter(|_| stated.native != Some(false)).unwrap_or_default();
        let variables: Variables = properties
            .add_to(variables.clone())
            .with("model_api", self.api(format, &url)?)
            .with("model_maker", self.maker(format))
            .with("model_url", url)
            .with("model_provider", provider)
            .with("model_url_reference", "${FLEET_MODEL_URL}")
            .with("model_key", entry_key(assignment))
            .with("model", &name);
        let is_native: bool = stated.native.unwrap_or(provider == format);
        let is_listed: bool = listed == Some(properties) && bare == name;
        let is_bot = assignment.spec.as_ref().is_some_and(|spec| spec.bot.is_some());
        let mut cases: Vec<&Case> = Vec::new();
        for case in &self.cases {
            let unless: Vec<Value> =
                case.unless.iter().map(|it| fill(&variables, it)).collect::<Result<_, _>>()?;
            let applies: bool = case.api.as_ref().is_none_or(|it| it == format)
                && case.native.is_none_or(|it| it == is_native)
                && case.listed.is_none_or(|it| it == is_listed)
                && case.bot.is_none_or(|it| it == is_bot)
                && (case.providers.is_empty() || case.providers.iter().any(|it| it == provider))
                && (case.models.is_empty() || case.models.iter().any(|it| matches(it, bare)))
                && !unless.iter().any(|part| contains(&config, part));
            cases.extend(applies.then_some(case));
        }
        let sources: Vec<&str> =
            found.iter().filter(|it| !it.0.known().is_empty()).map(|it| it.1).collect();
        Ok(Some(ModelSettings { table: self, cases, variables, properties, sources }))
    }
}

impl ModelSettings<'_> {
    /// Writes the model into the agent's configuration.
    pub(crate) fn write(&self, config: &mut Value) -> Result<(), String> {
        let add = |config: &mut Value, template: &Value| -> Result<(), String> {
            let filled: Value = fill(&self.variables, template)?;
            if filled.is_object() {
                config_merge::merge(config, &filled);
            }
            Ok(())
        };
        let stated: Value = config.take();
        add(config, &self.table.defaults)?;
        self.cases.iter().try_for_each(|case| add(config, &case.defaults))?;
        config_merge::merge(config, &stated);
        add(config, &self.table.reserved)?;
        self.cases.iter().try_for_each(|case| add(config, &case.reserved))
    }

    /// Returns the runtime's own environment variables about the model.
    pub(crate) fn environment(&self) -> Result<Vec<(String, String)>, String> {
        let mut all: Vec<(String, String)> = Vec::new();
        for (key, template) in &self.table.environment {
            match self.variables.fill_json(&template.as_str().into())? {
                Value::Null => {}
                Value::String(text) => all.push((key.clone(), text)),
                value => all.push((key.clone(), value.to_string())),
            }
        }
        Ok(all)
    }

    /// Returns the properties for the API.
    pub(crate) fn shown(&self) -> ModelProperties {
        let unknown: Option<&String> = self.cases.iter().rev().find_map(|it| it.unknown.as_ref());
        self.properties.shown(if self.sources.is_empty() {
            unknown.or(self.table.unknown.as_ref()).map_or("left to the runtime", |it| it).into()
        } else {
            format!("from {}", self.sources.join(" and "))
        })
    }
}
