//! The command `agent get`: shows one agent, with a line for each fact.

use std::collections::BTreeMap;

use fleet_proto::{
    convert::files::reference,
    v1::{
        Agent, AgentSpec, HomePolicy, ResourceLimits, UncopiedAnswers, WebhookStatus,
        home_policy::Mode,
    },
};

use super::{
    condition::{self, message},
    home::{all_copies, left_out},
    ready::state,
};
use crate::{
    commands::allowed_hosts,
    commands::change::words::field,
    commands::idle,
    commands::placement::home_rule,
    commands::{budgets::Limits, models::network_name},
    lookup::display_agent,
    output::{self, age, amount, cores, labels, masked, requests, short},
};

/// Note on an agent that an operator has moved.
const CHOSEN: &str = "an operator chose this node; `agent move --release` allows rebalancing again";

/// Describes the acknowledgements that have left without a copy.
fn uncopied(answers: &UncopiedAnswers) -> String {
    let UncopiedAnswers { count, age_ms, cause } = answers;
    let noun: &str = if *count == 1 { "answer" } else { "answers" };
    format!("{count} {noun}, the latest {} s ago, because {cause}", age_ms / 1_000)
}

/// Says how to get the writes with which a node has returned; nothing if no node has.
fn newer_home(node: &str, agent: &str) -> String {
    if node.is_empty() {
        return String::new();
    }
    format!(
        "{node} has writes that this HOME lacks: `fleet-cluster agent home list {agent}` shows that \
         state, `agent home restore` takes it in place of all later writes, and \
         `agent home dismiss` ends this note"
    )
}

/// Returns a command with quotes where a shell needs them, so that it can be typed again.
fn command_line(words: &[String]) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,".contains(c);
    let quoted = |word: &String| match !word.is_empty() && word.chars().all(plain) {
        true => word.clone(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    words.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Returns the limits that the agent states. The runtime decides the others.
pub fn limits(limits: &ResourceLimits) -> String {
    let stated = [
        ("memory", limits.memory_bytes, amount(limits.memory_bytes)),
        ("cpus", limits.cpu_millis.into(), cores(limits.cpu_millis.into())),
        ("processes", limits.processes.into(), limits.processes.to_string()),
        ("open files", limits.open_files.into(), limits.open_files.to_string()),
        ("HOME", limits.home_bytes, amount(limits.home_bytes)),
        ("log", limits.log_bytes, amount(limits.log_bytes)),
    ];
    let stated = stated.into_iter().filter(|(_, value, _)| *value > 0);
    stated.map(|(what, _, text)| format!("{what} {text}")).collect::<Vec<_>>().join(", ")
}

/// Returns the rule in force for the agent's HOME.
fn rule(policy: Option<HomePolicy>) -> String {
    let mut policy = policy.unwrap_or_default();
    if policy.mode() == Mode::Unspecified {
        policy.set_mode(Mode::Follow);
    }
    home_rule(Some(policy))
}

/// Returns public paths as their options take them.
fn paths_with_ports(paths: &BTreeMap<String, u32>) -> String {
    let words = paths.iter().map(|(path, port)| match port {
        0 => path.clone(),
        port => format!("{path}={port}"),
    });
    words.collect::<Vec<String>>().join(" ")
}

/// Returns the facts that the agent's owner stated.
#[expect(clippy::too_many_lines, reason = "two lines for each field")]
fn stated(spec: &AgentSpec) -> Vec<(&'static str, String)> {
    // The pattern has no `..`, so that the author of a new field decides whether to show it.
    let AgentSpec {
        runtime,
        version,
        command,
        environment,
        secret_environment,
        secrets,
        files,
        public_paths,
        stored_paths,
        limit_senders,
        public_sockets,
        host_names,
        open_ports,
        labels: own_labels,
        node_labels,
        requests: requested,
        limits: own_limits,
        priority,
        config_json,
        class: _,
        ports: _,
        home: _,
        runtime_version: _,
        apart: _,
        spread_by: _,
        model,
        tokens_per_day: _,
        tokens_per_month: _,
        cost_per_day: _,
        cost_per_month: _,
        calls_per_minute: _,
        network: _,
        allowed_hosts: hosts,
        idle: _,
        idle_after_seconds: _,
        description,
        bot,
        setup,
        build,
    } = spec;
    let variables: Vec<&str> = environment.keys().map(String::as_str).collect();
    vec![
        ("description", description.clone()),
        ("runtime", format!("{runtime} {version}").trim_end().to_owned()),
        ("command", command_line(command)),
        ("build", build.as_ref().map(super::setup::build_lines).unwrap_or_default()),
        ("setup", setup.as_ref().map(super::setup::lines).unwrap_or_default()),
        // Only the names, because the values may be secrets.
        ("environment", variables.join(" ")),
        ("secrets", labels(secret_environment)),
        ("own secrets", secrets.join(", ")),
        ("files", output::files(files.as_ref())),
        ("host names", paths_with_ports(host_names)),
        ("public paths", paths_with_ports(public_paths)),
        ("stored paths", stored_paths.join(" ")),
        ("senders", if *limit_senders { "a tenth of the queue each" } else { "" }.into()),
        ("public sockets", paths_with_ports(public_sockets)),
        ("open ports", open_ports.iter().map(u32::to_string).collect::<Vec<_>>().join(" ")),
        ("model", model.clone()),
        ("bot", bot.as_ref().map(super::bot::lines).unwrap_or_default()),
        ("budget", Limits::of_agent(spec).line()),
        ("network", network_name(spec.network()).into()),
        ("hosts", allowed_hosts::line(hosts.as_ref())),
        ("idle", idle::idle_words(spec)),
        ("labels", labels(own_labels)),
        ("only on", labels(node_labels)),
        ("requests", requests(*requested)),
        ("limits", limits(&own_limits.unwrap_or_default())),
        ("class", short(spec.class().as_str_name())),
        ("priority", if *priority == 0 { String::new() } else { priority.to_string() }),
        ("config", masked::yaml(config_json)),
    ]
}

/// Returns a value that is in force, followed by the value that is asked for if that differs.
fn with_asked(in_force: String, asked: &str) -> String {
    let or_none = |text: &str| if text.is_empty() { "none".to_owned() } else { text.to_owned() };
    match in_force == asked {
        true => in_force,
        false => format!("{}\nasked for: {}", or_none(in_force.trim_end()), or_none(asked)),
    }
}

/// Returns the fields that an agent does not have yet, with a line for each change.
fn pending(agent: &Agent) -> String {
    let mut changes: BTreeMap<(u64, bool), Vec<String>> = BTreeMap::new();
    for pending in &agent.pending_fields {
        let fields = changes.entry((pending.change_number, pending.change_stopped)).or_default();
        fields.push(field(&pending.field));
    }
    let line = |((number, has_stopped), fields): ((u64, bool), Vec<String>)| {
        let state = if has_stopped { "has stopped" } else { "runs" };
        format!("{} (change {number} {state})", fields.join(", "))
    };
    changes.into_iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the variables, secrets and files that an agent has from its fleet.
fn from_fleet(agent: &Agent) -> String {
    let Some(shared) = &agent.from_fleet else { return String::new() };
    let files = output::files(reference(&shared.files_digest).as_ref());
    let facts = [
        ("environment", shared.variables.join(" ")),
        ("secrets", shared.secrets.join(", ")),
        ("files", files),
    ];
    let known = facts.into_iter().filter(|(_, fact)| !fact.is_empty());
    known.map(|(name, fact)| format!("\n  {name:<13}{fact}")).collect()
}

/// Returns the state of each channel of an agent.
fn channels(agent: &Agent) -> String {
    let lines = agent.channels.iter().map(|channel| {
        let state = short(channel.state().as_str_name()).replace(['-', '_'], " ");
        match channel.message.as_str() {
            "" => format!("{} {state}", channel.name),
            why => format!("{} {state}: {why}", channel.name),
        }
    });
    lines.collect::<Vec<_>>().join("; ")
}

/// Returns the counts of an agent's webhooks, with the last failure.
fn webhooks(status: &WebhookStatus) -> String {
    let counts: [(u64, &str); 6] = [
        (status.waiting.into(), "waiting"),
        (status.delivered, "delivered late"),
        (status.kept.into(), "kept"),
        (status.dropped, "dropped"),
        (status.refused, "refused"),
        (status.failed, "failed"),
    ];
    let counts: Vec<String> = counts
        .iter()
        .filter(|it| it.0 > 0)
        .map(|(count, name)| format!("{count} {name}"))
        .collect();
    let mut lines: Vec<String> = vec![counts.join(", ")];
    if let Some(time) = &status.oldest_time {
        lines.push(format!("the oldest has waited for {}", age(Some(time))));
    }
    if let Some(time) = &status.last_failure_time {
        lines.push(format!("last failure {} ago: {}", age(Some(time)), status.last_failure));
    }
    if status.copies == 1 {
        lines.push("stored on one machine only, because only one node votes".into());
    }
    lines.join(&format!("\n{:13}", "")).trim_start().to_owned()
}

/// Returns a line for each known fact about an agent.
pub fn sheet(agent: &Agent) -> String {
    let placement = agent.placement.clone().unwrap_or_default();
    let block = placement.port_block.unwrap_or_default();
    let ports = match block.size {
        0 => String::new(),
        size => format!("{}-{}", block.base, block.base + size - 1),
    };
    let mut lines = vec![
        ("agent", display_agent(&agent.name)),
        ("state", state(agent)),
        ("rest", idle::rest(agent)),
        ("message", message(agent)),
        ("channels", channels(agent)),
    ];
    lines.extend(condition::lines(agent));
    lines.extend([
        ("webhooks", agent.webhooks.as_ref().map(webhooks).unwrap_or_default()),
        ("desired", short(agent.desired_state().as_str_name())),
        ("node", placement.node_display_name),
        ("ports", ports),
        ("generation", agent.generation.to_string()),
        ("why here", placement.evidence),
        ("stays", if placement.is_chosen { CHOSEN.into() } else { String::new() }),
        ("pid", agent.pid.to_string()),
        ("starts", agent.starts.to_string()),
        ("uses", agent.load.filter(|_| agent.pid > 0).map(idle::uses).unwrap_or_default()),
        ("id", agent.unique_id.clone()),
        ("uid", agent.uid.to_string()),
        ("home", agent.home.clone()),
        ("home rule", rule(agent.spec.as_ref().and_then(|spec| spec.home))),
        ("home copies", all_copies(&agent.home_copies)),
        ("not copied", left_out(&agent.home_copies)),
        ("uncopied", agent.uncopied_answers.as_ref().map(uncopied).unwrap_or_default()),
        ("newer HOME", newer_home(&agent.newer_home_node, &display_agent(&agent.name))),
        ("age", age(agent.create_time.as_ref())),
    ]);
    let asked = stated(&agent.spec.clone().unwrap_or_default());
    match agent.spec_in_force.as_ref().map(stated) {
        None => lines.extend(asked),
        Some(in_force) => {
            for ((key, in_force), (_, asked)) in in_force.into_iter().zip(asked) {
                lines.push((key, with_asked(in_force, &asked)));
            }
        }
    }
    if let Some(properties) = &agent.model_properties {
        let model: Option<usize> = lines.iter().position(|(key, _)| *key == "model");
        lines.insert(model.map_or(lines.len(), |it| it + 1), ("properties", described(properties)));
    }
    lines.push(("hidden", output::hidden(agent.values_hidden)));
    lines.push(("from fleet", from_fleet(agent)));
    lines.push(("not in force", pending(agent)));
    lines.extend(allowed_hosts::refusals(agent));
    for it in &agent.missing_tuning {
        lines.push(("lacks tuning", format!("{}: {} ({})", it.part, it.consequence, it.cause)));
    }
    lines.extend(agent.home_replacement.iter().map(|it| ("HOME failure", it.message.clone())));
    lines.push(("own config", agent.own_config_keys.join(" ")));
    lines.push(("edit undone", agent.config_notice.clone()));
    output::sheet(&lines)
}

/// Describes the properties of a model, and their origin.
fn described(model: &fleet_proto::v1::ModelProperties) -> String {
    let known: [Option<String>; 4] = [
        model.context_tokens.map(|tokens| format!("context {tokens} tokens")),
        model.output_tokens.map(|tokens| format!("output {tokens} tokens")),
        model.images.map(|has| if has { "images" } else { "no images" }.into()),
        model.thinking.map(|has| if has { "thinking" } else { "no thinking" }.into()),
    ];
    let known: String = known.into_iter().flatten().collect::<Vec<_>>().join(", ");
    if known.is_empty() { model.source.clone() } else { format!("{known} ({})", model.source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_be_typed_again() {
        let words = ["sh", "-c", "echo 'hi' $X", ""].map(String::from);
        assert_eq!(command_line(&words), r"sh -c 'echo '\''hi'\'' $X' ''");
    }

    #[test]
    fn stated_values_are_shown_and_secrets_are_not() {
        let spec = AgentSpec {
            runtime: "exec".into(),
            environment: [("API_KEY".to_owned(), "abc".to_owned())].into(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            limits: Some(ResourceLimits { memory_bytes: 512 << 20, ..ResourceLimits::default() }),
            config_json: r#"{"apiKey": "abc", "model": "large"}"#.into(),
            ..AgentSpec::default()
        };
        let shown = sheet(&Agent { spec: Some(spec), ..Agent::default() });
        for line in ["environment  API_KEY", "labels       team=a", "limits       memory 512M"] {
            assert!(shown.contains(line), "{line}: {shown}");
        }
        assert!(shown.contains("model: large") && !shown.contains("abc"), "{shown}");
        assert!(!shown.contains("requests") && !shown.contains("command"), "{shown}");
    }
}
