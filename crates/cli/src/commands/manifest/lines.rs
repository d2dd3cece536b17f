//! The lines of a plan: what `apply` would create, change and delete, and what it cannot do.

use anyhow::Result;
use fleet_proto::{
    resource::shortened,
    v1::{Agent, ChangeEffect, agent::DesiredState, change::State},
};
use serde_json::{Value, json};

use super::diff::{Compared, Fixed};
use crate::{
    args::Global,
    commands::{
        agent::home_left_behind,
        change::{
            effect::{cost, keys, words},
            words::{progress, what},
        },
    },
    keys::key_of,
    lookup::display_agent,
    output::{amount, columns, cores, print_json},
};

/// Most characters of an agent's command that `plan` shows.
const COMMAND_CHARS_MAX: usize = 60;
/// Begins a line about an agent that the manifest does not name.
const NOT_STATED: &str = "not stated";

/// A line of the plan.
#[derive(Default)]
pub(super) struct Line {
    pub(super) what: String,
    pub(super) name: String,
    pub(super) detail: String,
    /// The agent as `apply` would create it.
    agent: Option<Agent>,
    /// Effect on an existing agent.
    effect: Option<ChangeEffect>,
}

impl Line {
    pub(super) fn new(what: &str, name: String, detail: String) -> Self {
        Self { what: what.into(), name, detail, ..Self::default() }
    }

    /// Returns the line's place among lines of its kind, with `a-2` before `a-10`.
    pub(super) fn order(&self) -> impl Ord + '_ {
        let (fleet, agent) = self.name.split_once('/').unwrap_or((&self.name, ""));
        let stem = agent.trim_end_matches(|letter: char| letter.is_ascii_digit());
        (fleet, stem, agent.len(), agent)
    }

    /// Returns whether `apply` would do something, or refuse to.
    pub(super) fn is_change(&self) -> bool {
        self.what != NOT_STATED
    }

    fn json(&self) -> Value {
        let mut shown = json!({"change": self.what, "name": self.name, "detail": self.detail});
        if let Some(agent) = &self.agent {
            let spec = agent.spec.clone().unwrap_or_default();
            let requests = spec.requests.unwrap_or_default();
            let node = agent.placement.as_ref().map(|it| it.node_display_name.clone());
            shown["node"] = json!(node);
            shown["memory_bytes"] = json!(requests.memory_bytes);
            shown["cpu_millis"] = json!(requests.cpu_millis);
            shown["runtime"] = json!(spec.runtime);
            shown["command"] = json!(spec.command);
        }
        if let Some(effect) = &self.effect {
            shown["fields"] = json!(keys(effect));
            shown["cost"] = json!(cost(effect));
        }
        shown
    }
}

/// Returns the reserved memory and cores of an agent and its command, in words.
fn gets(agent: &Agent) -> String {
    let spec = agent.spec.clone().unwrap_or_default();
    let requests = spec.requests.unwrap_or_default();
    let mut parts = Vec::new();
    if requests.memory_bytes > 0 {
        parts.push(format!("{} memory", amount(requests.memory_bytes)));
    }
    if requests.resting_memory_bytes > 0 {
        parts.push(format!("{} at rest", amount(requests.resting_memory_bytes)));
    }
    if spec.idle != 0 {
        parts.push(format!("idle: {}", crate::commands::idle::idle_name(spec.idle())));
    }
    if requests.cpu_millis > 0 {
        parts.push(format!("{} cores", cores(requests.cpu_millis)));
    }
    if spec.command.is_empty() {
        parts.push(format!("runtime {}", spec.runtime));
    } else {
        let command = spec.command.join(" ").replace(char::is_control, " ");
        let mut shown: String = command.chars().take(COMMAND_CHARS_MAX).collect();
        if shown.len() < command.len() {
            shown.push('…');
        }
        parts.push(format!("runs {shown}"));
    }
    parts.join(", ")
}

/// Returns the line for a new agent with its node.
pub(super) fn placed(agent: Agent) -> Line {
    let place = match &agent.placement {
        Some(placement) => match home_left_behind(&agent) {
            Some(home) => {
                format!("on {}; its earlier HOME stays on {home}", placement.node_display_name)
            }
            None => format!("on {}", placement.node_display_name),
        },
        None => format!("waits: {}", agent.state_message),
    };
    let detail = format!("{place}; {}", gets(&agent));
    let name = display_agent(&agent.name);
    Line { agent: Some(agent), ..Line::new("create agent", name, detail) }
}

/// Returns the line for an agent that would have to be created anew.
fn refused(fleet: &str, Fixed { id, fields, node }: &Fixed) -> Line {
    let name = format!("{fleet}/{id}");
    let home = match node.as_str() {
        "" => String::new(),
        node => format!(
            ". Its HOME stays on {node}, and the new agent goes there if {node} has room; elsewhere it \
             starts with an empty HOME"
        ),
    };
    let detail = format!(
        "an agent keeps its {} for life. Leave the file as the agent is, or delete the agent and \
         apply again: `fleet-cluster agent delete {name}`{home}",
        fields.join(", its ")
    );
    Line::new("cannot change agent", name, detail)
}

impl Compared {
    /// Returns a line for each thing that the manifest states and the cluster cannot do.
    pub(super) fn refused(&self) -> impl Iterator<Item = Line> + '_ {
        let agents = self.fixed.iter().map(|fixed| refused(&self.name, fixed));
        let deleting = self.deleting.iter().map(|id| {
            let detail = "the agent of this name is being deleted; apply again once it is gone";
            Line::new("cannot create agent", format!("{}/{id}", self.name), detail.into())
        });
        agents.chain(deleting)
    }

    /// Returns a line for each change of the fleet and its existing agents.
    pub(super) fn updates(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        if !self.update.fleet_fields.is_empty() {
            let keys: Vec<String> = self.update.fleet_fields.iter().map(|it| key_of(it)).collect();
            lines.push(Line::new("update fleet", self.name.clone(), keys.join(", ")));
        }
        lines.extend(self.update.effects.values().map(|effect| {
            let line = Line::new("update agent", display_agent(&effect.agent), words(effect));
            Line { effect: Some(effect.clone()), ..line }
        }));
        lines.extend(self.update.unfinished.iter().map(|change| {
            let (number, what) = (change.number, what(change));
            let (kind, detail) = match change.state() {
                State::Stopped => (
                    "stays stopped",
                    format!(
                        "change {number} ({what}): {}; correct, resume or undo it",
                        change.message
                    ),
                ),
                _ => ("wait for", format!("change {number} ({what}): {}", progress(change))),
            };
            Line::new(kind, self.name.clone(), detail)
        }));
        lines.extend(self.switched.iter().map(|(name, desired)| {
            let what = match desired {
                DesiredState::Stopped => "stop agent",
                _ => "start agent",
            };
            Line::new(what, display_agent(name), "as the file states".into())
        }));
        lines
    }

    /// Returns a line for each agent and schedule that the manifest does not name. `is_pruned` says
    /// whether these are deleted, and `all` is their number in all fleets.
    pub(super) fn unstated(&self, is_pruned: bool, all: usize) -> impl Iterator<Item = Line> + '_ {
        let agents = self.unstated.iter().map(move |name| match is_pruned {
            true => {
                Line::new("delete agent", display_agent(name), "its HOME stays on the disk".into())
            }
            false => {
                let detail = format!("stays; `apply --prune {all}` deletes all such agents");
                Line::new(NOT_STATED, display_agent(name), detail)
            }
        });
        agents.chain(self.schedules.unstated.iter().map(move |name| match is_pruned {
            true => Line::new("delete schedule", shortened(name), "its tasks go on".into()),
            false => {
                let detail = format!("the schedule stays; `apply --prune {all}` deletes it");
                Line::new(NOT_STATED, shortened(name), detail)
            }
        }))
    }
}

/// Prints the plan.
pub(super) fn show(global: &Global, lines: &[Line]) -> Result<()> {
    let json = || Value::Array(lines.iter().map(Line::json).collect());
    print_json(global.output, json, || {
        let rows = lines.iter().map(|it| vec![it.what.clone(), it.name.clone(), it.detail.clone()]);
        let table = || columns(&["CHANGE", "NAME", "DETAIL"], rows);
        match (lines, lines.iter().any(Line::is_change)) {
            ([], _) => "nothing would change".into(),
            (_, false) => format!("{}\n\nnothing would change", table()),
            (_, true) => table(),
        }
    })
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::{AgentSpec, Resources};

    use super::*;

    #[test]
    fn the_effect_on_an_agent_is_shown() {
        let requests =
            Resources { memory_bytes: 800 << 20, cpu_millis: 500, resting_memory_bytes: 0 };
        let spec = AgentSpec {
            runtime: "exec".into(),
            command: ["sh", "-c", "a\nb"].map(str::to_owned).to_vec(),
            requests: Some(requests),
            ..AgentSpec::default()
        };
        let agent = |spec| Agent { spec: Some(spec), ..Agent::default() };
        assert_eq!(gets(&agent(spec.clone())), "800M memory, 0.5 cores, runs sh -c a b");
        let spec = AgentSpec { command: Vec::new(), requests: None, ..spec };
        assert_eq!(gets(&agent(spec)), "runtime exec");
    }
}
