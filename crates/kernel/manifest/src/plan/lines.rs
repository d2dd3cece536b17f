//! The lines of a plan: what `apply` would create, change and delete, and what it cannot do.

use fleet_client::lookup::display_agent;
use fleet_proto::{
    resource::shortened,
    v1::{
        Agent, ChangeEffect, ManifestStep, agent::DesiredState, change::State, change_effect::Cost,
        manifest_step::Kind,
    },
};
use fleet_text::words::{amount, cores, short};

use super::diff::{Compared, Fixed};
use crate::{
    format::choices::idle_words,
    keys::key_of,
    words::{
        change::{progress, what},
        effect::{keys, words},
        limits::Limits,
        placement::home_left_behind,
    },
};

/// Most characters of an agent's command that `plan` shows.
const COMMAND_CHARS_MAX: usize = 60;

/// A line of the plan.
#[derive(Default)]
pub struct Line {
    /// The kind of the step.
    pub kind: Kind,
    /// The fleet, the agent or the schedule.
    pub name: String,
    /// Details for people.
    pub detail: String,
    /// The agent as `apply` would create it.
    pub agent: Option<Agent>,
    /// Effect on an existing agent.
    pub effect: Option<ChangeEffect>,
}

impl Line {
    pub(crate) fn new(kind: Kind, name: String, detail: String) -> Self {
        Self { kind, name, detail, ..Self::default() }
    }

    /// Returns the kind in words, like `create agent`.
    pub fn what(&self) -> String {
        short(self.kind.as_str_name()).replace('-', " ")
    }

    /// Returns the line's place among lines of its kind, with `a-2` before `a-10`.
    pub(crate) fn order(&self) -> impl Ord + '_ {
        let (fleet, agent) = self.name.split_once('/').unwrap_or((&self.name, ""));
        let stem = agent.trim_end_matches(|letter: char| letter.is_ascii_digit());
        (fleet, stem, agent.len(), agent)
    }

    pub(crate) fn is_write(&self) -> bool {
        !matches!(self.kind, Kind::NotStated | Kind::WaitFor | Kind::StaysStopped)
    }

    /// Returns whether `apply` would do something, or refuse to.
    pub fn is_change(&self) -> bool {
        self.kind != Kind::NotStated
    }
}

impl From<Line> for ManifestStep {
    fn from(line: Line) -> Self {
        let placement = line.agent.and_then(|agent| agent.placement).unwrap_or_default();
        let effect = line.effect.unwrap_or_default();
        Self {
            kind: line.kind.into(),
            subject: line.name,
            detail: line.detail,
            node_display_name: placement.node_display_name,
            keys: keys(&effect),
            restarts: matches!(effect.cost(), Cost::Restart | Cost::Move),
        }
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
        parts.push(format!("idle: {}", idle_words(&spec)));
    }
    if requests.cpu_millis > 0 {
        parts.push(format!("{} cores", cores(requests.cpu_millis)));
    }
    let budget = Limits::of_agent(&spec).line();
    if !budget.is_empty() {
        parts.push(format!("budget {budget}"));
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
pub(crate) fn placed(agent: Agent) -> Line {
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
    Line { agent: Some(agent), ..Line::new(Kind::CreateAgent, name, detail) }
}

/// Returns the line for an agent that would have to be created anew.
fn refused(fleet: &str, Fixed { id, fields, node }: &Fixed) -> Line {
    let name = format!("{fleet}/{id}");
    let home = match node.as_str() {
        "" => String::new(),
        node => format!(
            ". Its HOME stays on {node}, and the new agent goes there if {node} has room; \
             elsewhere it starts with an empty HOME"
        ),
    };
    let changes: Vec<String> = fields
        .iter()
        .map(|(field, [present, stated])| format!("{field} {stated} instead of {present}"))
        .collect();
    let detail = format!(
        "the file states {}, but an agent keeps its {} for life. Correct the file, or delete the \
         agent and apply again: `fleet-cluster agent delete {name}`{home}",
        changes.join(", "),
        Vec::from_iter(fields.iter().map(|(field, _)| *field)).join(", its ")
    );
    Line::new(Kind::CannotChangeAgent, name, detail)
}

impl Compared {
    /// Returns a line for each thing that the manifest states and the cluster cannot do.
    pub(crate) fn refused(&self) -> impl Iterator<Item = Line> + '_ {
        let agents = self.fixed.iter().map(|fixed| refused(&self.name, fixed));
        let deleting = self.deleting.iter().map(|id| {
            let detail = "the agent of this name is being deleted; apply again once it is gone";
            Line::new(Kind::CannotCreateAgent, format!("{}/{id}", self.name), detail.into())
        });
        agents.chain(deleting)
    }

    /// Returns a line for each change of the fleet and its existing agents.
    pub(crate) fn updates(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        if !self.update.fleet_fields.is_empty() {
            let keys: Vec<String> = self.update.fleet_fields.iter().map(|it| key_of(it)).collect();
            lines.push(Line::new(Kind::UpdateFleet, self.name.clone(), keys.join(", ")));
        }
        lines.extend(self.update.effects.values().map(|effect| {
            let line = Line::new(Kind::UpdateAgent, display_agent(&effect.agent), words(effect));
            Line { effect: Some(effect.clone()), ..line }
        }));
        lines.extend(self.update.unfinished.iter().map(|change| {
            let (number, what) = (change.number, what(change));
            let (kind, detail) = match change.state() {
                State::Stopped if self.options.retry => {
                    (Kind::ResumeChange, format!("change {number} ({what}): {}", change.message))
                }
                State::Stopped => (
                    Kind::StaysStopped,
                    format!(
                        "change {number} ({what}): {}; correct, resume or undo it",
                        change.message
                    ),
                ),
                _ => (Kind::WaitFor, format!("change {number} ({what}): {}", progress(change))),
            };
            Line::new(kind, self.name.clone(), detail)
        }));
        lines.extend(
            self.retried.iter().map(|name| {
                Line::new(Kind::RestartAgent, display_agent(name), "it is parked".into())
            }),
        );
        lines.extend(self.switched.iter().map(|(name, desired)| {
            let what = match desired {
                DesiredState::Stopped => Kind::StopAgent,
                _ => Kind::StartAgent,
            };
            let is_reset = self.options.reset && what == Kind::StartAgent;
            let why = if is_reset { "the file does not stop it" } else { "as the file states" };
            Line::new(what, display_agent(name), why.into())
        }));
        lines
    }

    /// Returns a line for each agent and schedule that the manifest does not name. `is_pruned` says
    /// whether these are deleted, and `all` is their number in all fleets.
    pub(crate) fn unstated(&self, is_pruned: bool, all: usize) -> impl Iterator<Item = Line> + '_ {
        let agents = self.unstated.iter().map(move |name| match is_pruned {
            true => Line::new(
                Kind::DeleteAgent,
                display_agent(name),
                format!("its HOME stays on the disk{}", self.at_stake.of(name)),
            ),
            false => {
                let detail = format!(
                    "stays; `apply --prune {all}` deletes all such agents{}",
                    self.at_stake.of(name)
                );
                Line::new(Kind::NotStated, display_agent(name), detail)
            }
        });
        agents.chain(self.schedules.unstated.iter().map(move |name| match is_pruned {
            true => Line::new(Kind::DeleteSchedule, shortened(name), "its tasks go on".into()),
            false => {
                let detail = format!("the schedule stays; `apply --prune {all}` deletes it");
                Line::new(Kind::NotStated, shortened(name), detail)
            }
        }))
    }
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
