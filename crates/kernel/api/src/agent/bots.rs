//! Refuses bots that their runtime cannot carry out, and raw settings that conflict with a bot.

use std::collections::BTreeSet;

use fleet_control::time_zones::zone_name;
use fleet_core::{
    AgentSpec,
    model::{BotTools, BundleFile, ModelApi, Models, Provider, allows_model},
    rules::{RULES_OF_GROUPS, RULES_OF_SANDBOXES},
};
use fleet_definition::{config_merge, directives::Directives};
use fleet_proto::{
    convert::{bot_tools::server_path, bots},
    error::invalid_field,
    request_rule::RequestRule,
    v1,
};
use serde_json::Value;
use tonic::Status;

use crate::{Api, fleet::FleetDefaults};

fn conflict(field: &str, why: &str) -> Status {
    let owner = if field.starts_with("fleet.") { "fleet" } else { "agent" };
    invalid_field("BOT_CONFLICT", field, "", format!("{why}: remove it from the {owner}"))
}

/// Demands the official spelling, because nanobot does not start with another one.
fn check_zone(stated: &str) -> Result<(), String> {
    match zone_name(stated) {
        Some(name) if name != stated => Err(format!("{stated:?} is misspelt: write {name}")),
        None if !stated.is_empty() => {
            Err(format!("{stated:?} is no time zone: write one such as Europe/Madrid or UTC"))
        }
        _ => Ok(()),
    }
}

/// Checks a model that a bot uses beside that of its chats.
fn check_model(stated: &str, models: &Models, example: &str) -> Result<(), String> {
    let (name, model) = stated.split_once('/').unwrap_or_default();
    let route = name.parse::<fleet_types::RouteName>().ok().and_then(|it| models.routes.get(&it));
    let why = match route.filter(|it| it.api == ModelApi::OpenAi) {
        _ if stated.is_empty() => return Ok(()),
        _ if model.is_empty() => &format!("names no model: write ROUTE/MODEL, like {example}"),
        None => "names no route with `api: openai`: add such a route to `models`",
        Some(route) if allows_model(&route.options.allowed_models, model) => return Ok(()),
        Some(_) => "is not allowed on its route: extend `allowed_models`",
    };
    Err(format!("{stated:?} {why}"))
}

fn check_server(BotTools { route: name, .. }: &BotTools, models: &Models) -> Result<(), String> {
    let route = models.routes.get(name).filter(|it| it.api == ModelApi::Http);
    let route =
        route.ok_or_else(|| format!("{name} is no route with `api: http`: add it to `models`"))?;
    let path = server_path(matches!(route.provider, Provider::Agent(_)));
    let path = if path.is_empty() { "/" } else { path };
    let mut rules = route.options.allow.iter().filter_map(|it| RequestRule::parse(it));
    if rules.any(|it| it.allows("POST", path)) {
        return Ok(());
    }
    Err(format!("route {name} does not let MCP pass: add \"POST {path}\" to its `allow`"))
}

impl Api {
    /// Merges the configurations of a fleet, of an agent and of its bot. A text that is no JSON
    /// counts as empty, because another check refuses that text.
    pub(crate) fn merged_config(&self, fleet_config: &str, spec: &AgentSpec) -> Value {
        let raw = config_merge::combine([fleet_config, &spec.config]).unwrap_or_default();
        let bot = spec.bot.as_deref().map(bots::bot);
        self.runtimes.with_bot(raw, spec.runtime.as_str(), bot.as_ref())
    }

    /// Checks the bot of an agent against its runtime, and against raw keys and variables.
    pub(crate) fn check_bot(&self, spec: &AgentSpec, fleet: &FleetDefaults) -> Result<(), Status> {
        let Some(bot) = &spec.bot else { return Ok(()) };
        if bot.has_groups() {
            self.check_node_rules(RULES_OF_GROUPS)?;
        }
        if spec.has_sandbox() {
            self.check_node_rules(RULES_OF_SANDBOXES)?;
        }
        check_zone(&bot.time_zone).map_err(|why| bots::invalid("time_zone", why))?;
        check_model(&bot.transcription, &fleet.models, "main/gpt-transcribe")
            .map_err(|why| bots::invalid("transcription", why))?;
        check_model(&bot.embeddings, &fleet.models, "main/text-embedding-3-small")
            .map_err(|why| bots::invalid("embeddings", why))?;
        if !bot.embeddings.is_empty() && !bot.knowledge {
            let why = format!("{:?} has no files to search: add `knowledge: true`", bot.embeddings);
            return Err(bots::invalid("embeddings", why));
        }
        for (name, server) in &bot.tools {
            check_server(server, &fleet.models)
                .map_err(|why| bots::invalid(&format!("tools.{name}.route"), why))?;
        }
        if spec.model.is_empty() && !(bot.tools.is_empty() && bot.tests.is_empty()) {
            return Err(bots::invalid(
                "",
                "has tools or tests, whose trial needs a route: state `model`",
            ));
        }
        let bot = bots::bot(bot);
        let settings = self.runtimes.bot_settings(spec.runtime.as_str(), &bot);
        let settings = settings.map_err(|it| bots::invalid(&it.key, it.why))?;
        let check = |own: &str| {
            settings.check_config(&config_merge::combine([&*fleet.config, own]).unwrap_or_default())
        };
        check(&spec.config).map_err(|why| match check("") {
            Err(of_fleet) if of_fleet == why => conflict("fleet.config_json", &why),
            _ => conflict("agent.spec.config_json", &why),
        })?;
        let check = |field, name: &str, value: &str| {
            settings.check_variable(name, value).map_err(|why| conflict(field, &why))
        };
        for (name, value) in &spec.environment {
            check("agent.spec.environment", name, value)?;
        }
        for (name, _) in &spec.secret_environment {
            check("agent.spec.secret_environment", name, "")?;
        }
        let merged = config_merge::combine([&*fleet.config, &spec.config]).unwrap_or_default();
        for name in Directives::of(&merged).unwrap_or_default().expand.keys() {
            check("agent.spec.config_json", name, "")?;
        }
        for (name, value) in &fleet.environment {
            if spec.environment.iter().all(|(own, _)| own != name) {
                check("fleet.environment", name, value)?;
            }
        }
        Ok(())
    }

    /// Checks the skills of a bot, and the files of its fleet and its agent.
    pub(crate) fn check_bot_files(
        &self,
        spec: &v1::AgentSpec,
        [of_fleet, own, skills]: [&[BundleFile]; 3],
    ) -> Result<(), Status> {
        // Later checks refuse an invalid bot, with its place in the call.
        let Some(Ok(bot)) = spec.bot.clone().map(bots::parse) else { return Ok(()) };
        let bot = bots::bot(&bot);
        let Ok(settings) = self.runtimes.bot_settings(&spec.runtime, &bot) else { return Ok(()) };
        for (field, files) in [("agent.spec.files", own), ("fleet.files", of_fleet)] {
            let checked = files.iter().try_for_each(|file| settings.check_file(&file.path));
            checked.map_err(|why| conflict(field, &why))?;
        }
        let paths: BTreeSet<&str> = skills.iter().map(|file| file.path.as_str()).collect();
        settings.check_skills(&paths).map_err(|why| bots::invalid("skills", why))
    }
}
