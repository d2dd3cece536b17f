//! Expands all texts of a definition with sample values, for `run --check-config`.
//!
//! The daemon starts in spite of these mistakes, so that one bad file does not stop other runtimes.

use std::path::{Component, Path};

use crate::{
    Runtimes,
    conversation::{Conversation, Exchange, Transport},
    definition::{Definition, Probe, ProbeKind, Step},
    models,
    registry::RuntimeError,
    template::Variables,
};

/// Variables with a text that every agent has.
const OF_AGENT: [&str; 8] =
    ["home", "fleet", "agent", "token", "entry_url", "entry_key", "secrets", "node_name"];

fn with<'a>(variables: &Variables, names: impl IntoIterator<Item = &'a str>) -> Variables {
    names.into_iter().fold(variables.clone(), |all, name| all.with(name, "sample"))
}

/// Puts the key of the definition in front of a mistake.
fn at<T>(key: &str, result: Result<T, String>) -> Result<T, String> {
    result.map_err(|why| format!("{key}: {why}"))
}

fn fill<'a>(
    key: &str,
    texts: impl IntoIterator<Item = &'a String>,
    variables: &Variables,
) -> Result<(), String> {
    texts.into_iter().try_for_each(|text| at(key, variables.fill(text)).map(drop))
}

fn check_url(url: &str, scheme: &str) -> Result<(), String> {
    let why = || format!("url {url:?} does not fit `kind`: begin with {scheme}, or change `kind`");
    url.starts_with(scheme).then_some(()).ok_or_else(why)
}

fn check_probe(probe: &Probe, variables: &Variables) -> Result<(), String> {
    let filled: Probe = probe.filled(variables)?;
    match probe.kind {
        ProbeKind::WebSocket => check_url(&filled.url, "ws://"),
        ProbeKind::Http if !probe.path.starts_with('/') => Err("path must begin with /".into()),
        _ => Ok(()),
    }
}

fn check_exchange(
    conversation: &Conversation,
    exchange: &Exchange,
    variables: &Variables,
) -> Result<(), String> {
    let scheme: &str = if conversation.kind == Transport::WebSocket { "ws://" } else { "http://" };
    check_url(&variables.fill(conversation.url_of(exchange))?, scheme)?;
    at("headers", variables.fill_headers(&conversation.headers))?;
    at("login", Step::filled(&conversation.login, variables))?;
    let mut parts = exchange.reply.iter().chain(&exchange.delta).chain(&exchange.failed);
    if let Some(part) = parts.find(|it| !it.value.is_empty() && !it.value.starts_with('/')) {
        return Err(format!("value {:?} is no pointer: begin with /", part.value));
    }
    exchange.filled(variables).map(drop)
}

impl Definition {
    /// Returns the node's variables, with samples for the paths of a runtime that is not installed.
    fn sample_installation(&self, node: &Variables) -> Variables {
        let signs = || self.requires.iter().chain(self.version.iter().map(|it| &it.file));
        if signs().all(|text| node.fill(text).is_ok()) {
            return node.clone();
        }
        let texts = signs().chain(&self.command).chain(self.environment.values());
        let names = texts.flat_map(|text| text.split('{').filter_map(|it| it.split_once('}')));
        with(node, names.map(|(name, _)| name).filter(|name| !name.starts_with("model")))
    }

    fn expand_exchanges(&self, agent: &Variables) -> Result<(), String> {
        let Some(conversation) = &self.conversation else { return Ok(()) };
        let request: Variables = with(agent, ["to", "request"]).with_session("sample");
        let typed = |names: [&str; 2], text: &str| -> Variables {
            names.iter().fold(with(&request, [text]), |all, it| all.with_json(it, 1.into()))
        };
        let Conversation { message, cancel, list_tools, invoke_tool, .. } = conversation;
        let account: &Variables = &with(agent, ["channel", "account"]);
        let link: &Variables = &account.clone().with_json("relink", false.into());
        for (key, exchange, variables) in [
            ("conversation.message", message, &typed(["log", "seconds_max"], "text")),
            ("conversation.cancel", cancel, &request),
            ("conversation.list_tools", list_tools, &with(agent, ["to"])),
            ("conversation.invoke_tool", invoke_tool, &typed(["arguments", "seconds_max"], "tool")),
            ("idle.next_job", &self.idle.next_job, agent),
            ("idle.suspend", &self.idle.suspend, agent),
            ("idle.resume", &self.idle.resume, &with(agent, ["suspension"])),
            ("link.start", &self.link.clone().map(|it| it.start), link),
            ("link.wait", &self.link.clone().map(|it| it.wait), &with(link, ["code"])),
            ("persons.list", &self.persons.clone().map(|it| it.list), agent),
            ("persons.admit", &self.persons.clone().map(|it| it.admit), &with(account, ["id"])),
        ] {
            exchange
                .iter()
                .try_for_each(|it| at(key, check_exchange(conversation, it, variables)))?;
        }
        Ok(())
    }

    fn expand_attachments(&self) -> Result<(), String> {
        let file: &Variables = &with(&Variables::default(), ["name", "path"]);
        fill("attachments.mention", &self.attachments.mention, file)?;
        let Some(image) = &self.attachments.image else { return Ok(()) };
        if self.turn.is_some() && !image.is_string() {
            return Err("attachments.image: write a text, which becomes an argument".into());
        }
        at("attachments.image", with(file, ["media_type", "base64"]).fill_json(image)).map(drop)
    }

    fn expand_config(&self, agent: &Variables) -> Result<(), String> {
        let Some(config) = &self.config else { return Ok(()) };
        at("config.path", check_place(&config.path))?;
        at("config.defaults", agent.fill_json(&config.defaults))?;
        at("config.reserved", agent.fill_json(&config.reserved))?;
        at("config.secrets", agent.fill_json(&config.secrets))?;
        at("config.delegation", agent.fill_json(&config.delegation))?;
        config.model.iter().try_for_each(|model| at("config.model", model.expand(agent)))
    }

    /// Returns the first text that no agent could use, with its key.
    fn expand(&self, node: &Variables) -> Result<(), String> {
        let node: &Variables = &self.sample_installation(node);
        let agent: &Variables =
            &with(node, OF_AGENT).with_number("port", 1).with_number("port_last", 1);
        let launch: &Variables = &with(agent, ["script"]);
        self.expand_attachments()?;
        fill("requires", &self.requires, node)?;
        fill("forbids", self.forbids.keys().chain(self.forbids.values()), node)?;
        fill("version.file", self.version.iter().map(|it| &it.file), node)?;
        fill("command", &self.command, &with(launch, models::IN_COMMAND))?;
        fill("environment", self.environment.values(), launch)?;
        fill("reserved_environment", self.reserved_environment.values(), launch)?;
        fill("repair.command", self.repair.iter().flat_map(|it| &it.command), launch)?;
        fill("preflight.command", self.preflight.iter().flat_map(|it| &it.command), launch)?;
        fill("page", [&self.page], agent)?;
        self.directories.iter().try_for_each(|path| at("directories", check_place(path)))?;
        if let Some(channels) = &self.channels {
            fill("channels.installed", [&channels.installed], node)?;
            fill("channels.login", &channels.login, &with(agent, ["channel", "account"]))?;
        }
        if let Some(history) = &self.history {
            at("history.command", history.command.first().ok_or("name a program".to_owned()))?;
            fill("history.command", &history.command, agent)?;
            fill("history.requires", &history.requires, node)?;
            fill("history.environment", history.environment.values(), agent)?;
        }
        at("probe", check_probe(&self.probe, agent))?;
        self.liveness.iter().try_for_each(|it| at("liveness", check_probe(it, agent)))?;
        self.reload().iter().try_for_each(|it| at("secrets.reload", check_probe(it, agent)))?;
        self.expand_config(launch)?;
        self.expand_exchanges(agent)
    }
}

fn check_place(path: &Path) -> Result<(), String> {
    let leaves = |part: Component| matches!(part, Component::RootDir | Component::ParentDir);
    if path.components().any(leaves) || path.starts_with("{home}") {
        return Err(format!("{path:?} is no place in HOME: write a relative path"));
    }
    Ok(())
}

impl Runtimes {
    /// Checks that agents could use all texts in the node's own runtime files.
    ///
    /// # Errors
    /// The first mistake, with its file and its key.
    pub fn check_texts(&self) -> Result<(), RuntimeError> {
        let node: Variables = Variables::node(self.variables());
        for definition in self.names().filter_map(|name| self.get(name)) {
            let Some(file) = &definition.file else { continue };
            let origin: String = file.path.display().to_string();
            definition.expand(&node).map_err(|why| RuntimeError::Value { origin, why })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_definitions_and_the_examples_expand() {
        let runtimes = Runtimes::load(&["../../../examples/runtimes".into()], &[].into()).unwrap();
        for name in runtimes.names() {
            let expanded =
                runtimes.get(name).unwrap().expand(&Variables::node(runtimes.variables()));
            assert_eq!(expanded, Ok(()), "{name}");
        }
    }

    #[test]
    fn files_that_cannot_work_are_refused_with_their_key() {
        let check = |word: &str, more: &str| {
            let folder = tempfile::tempdir().unwrap();
            let head = "name = 'r'\ndescription = ''\nports = 1\nprobe.kind = 'tcp'";
            let text = format!("{head}\ncommand = ['{word}']\n{more}");
            std::fs::write(folder.path().join("r.toml"), text).unwrap();
            let loaded = Runtimes::load(&[folder.path().into()], &[].into());
            loaded.and_then(|it| it.check_texts()).map_err(|error| error.to_string())
        };
        assert_eq!(check("{model_url}", ""), Ok(()));
        assert_eq!(check("{bot}/run", "requires = ['{bot}/run']"), Ok(()), "not installed here");
        assert!(check("{model_key}", "").unwrap_err().contains("[config.model]"));
        let talk = "[conversation]\nurl = 'http://127.0.0.1:{port}/'\n";
        let model = "[config]\npath = 'c'\n[config.model]\napis.openai = 'x'\n";
        let message = "message = {send = {}, reply = {when = {}, value = '/a'}}";
        for (more, expected) in [
            ("environment.A = '{hom}'".to_owned(), "r.toml: environment: {hom} has no value"),
            (format!("{talk}{message}"), "begin with ws://"),
            (format!("{talk}message.send = {{}}"), "needs reply"),
            (format!("{talk}kind = 'openai'\nheaders.A = '{{sesion}}'"), "headers: {sesion}"),
            (format!("{talk}kind = 'openai'\nheaders.'A B' = 'c'"), "no valid header"),
            (format!("{model}cases = [{{native = true, reserved.a = '{{x}}'}}]"), "model: {x}"),
            (model.replace("openai", "opnai"), "opnai"),
            ("directories = ['../x']".into(), "relative path"),
        ] {
            let why = check("x", &more).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
