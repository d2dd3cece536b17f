//! Decides whether an agent serves.
//!
//! # Problem
//! A ready process may still answer nobody. If status, groups, changes and waits each had a rule of
//! their own, a false success would be mended for one of them only.
//!
//! # Choice
//! [`condition`] turns all facts into typed findings. It keeps every finding, because an unlinked
//! channel must not hide failing messages from a reader that does not care about channels.
//!
//! # Guarantees
//! - No finding depends on the words of a message.
//! - A fact that a host of an earlier release does not report yields no finding.
//! - Supervision does not read the condition, so an outage restarts nothing.

mod comparison;
mod facts;
mod outcomes;
mod reason;

use alloc::{format, string::String, vec::Vec};

pub use comparison::Comparison;
pub use facts::{Channel, Connection, Facts, Overdue, Phase, Process};
use fleet_types::Timestamp;
pub use outcomes::{Failing, Outcome, Outcomes};
pub use reason::Reason;

use crate::{
    model::{Agent, Desired, Lifecycle, TaskReason},
    state::State,
};

/// Longest ordinary silence of a node or an agent, in milliseconds. The rest of a minute is left
/// for the delay of reports.
pub const SILENCE_MAX_MS: u64 = 45_000;

/// One obstacle between an agent and its customers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of the obstacle.
    pub reason: Reason,
    /// The obstacle in words.
    pub message: String,
}

/// Says whether an agent serves, and why not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// All findings, the most urgent first.
    pub findings: Vec<Finding>,
    /// Beginning of the condition; none for a stopped agent without a report.
    pub since: Option<Timestamp>,
    phase: Phase,
    is_retry_due: bool,
    /// True if only the log knows that the agent's messages kept failing.
    pub(super) awaits_reply: bool,
}

impl Condition {
    /// Returns the kind of the most urgent finding.
    pub fn reason(&self) -> Reason {
        self.findings.first().map_or(Reason::Serving, |it| it.reason)
    }

    /// Returns the most urgent finding in words.
    pub fn message(&self) -> &str {
        self.findings.first().map_or("", |it| &it.message)
    }

    /// Returns the most urgent finding of some kinds.
    pub fn find(&self, reasons: &[Reason]) -> Option<&Finding> {
        self.findings.iter().find(|it| reasons.contains(&it.reason))
    }

    /// Returns whether any finding is of this kind.
    pub fn has(&self, reason: Reason) -> bool {
        self.find(&[reason]).is_some()
    }

    /// Returns whether nothing is known that keeps any customer from an answer.
    pub fn is_serving(&self) -> bool {
        matches!(self.reason(), Reason::Serving | Reason::TasksFailing)
    }

    /// Returns whether the host reports a ready process, under the agent's latest orders.
    pub fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }

    /// Returns whether a group should give the agent new chats, which need no channel.
    pub fn takes_chats(&self) -> bool {
        self.findings.iter().all(|it| match it.reason {
            Reason::ProgramFailing | Reason::MessagesFailing | Reason::ModelFailing => {
                self.is_retry_due
            }
            Reason::ChannelFailing
            | Reason::MessageUnanswered
            | Reason::ChannelNotLinked
            | Reason::ChannelConnecting
            | Reason::TasksFailing => true,
            _ => false,
        })
    }
}

/// Returns the condition of an agent.
pub fn condition(state: &State, agent: &Agent, facts: &Facts<'_>, now: Timestamp) -> Condition {
    let mut findings = Vec::new();
    let awaits_reply: bool = awaits_reply(agent, facts);
    if agent.desired == Desired::Stopped || agent.lifecycle != Lifecycle::Live {
        let why: &str = match state.suspension(&agent.id.fleet) {
            Some(_) => "its fleet is suspended",
            None => "its owner has stopped it",
        };
        findings.push(finding(Reason::Stopped, why));
    } else {
        findings.extend(of_process(agent, facts));
        findings.extend(of_resources(state, agent, facts));
        findings.extend(of_tasks(state, agent, now));
        if facts.phase == Phase::Ready {
            findings.extend(facts.failing.filter(|it| !it.has_lapsed(now)).map(of_messages));
            let earlier = "its messages kept failing, and it has not replied since";
            findings.extend(awaits_reply.then(|| finding(Reason::MessagesFailing, earlier)));
            findings.extend(facts.channels.iter().filter_map(of_connection));
            findings.extend(of_oldest_message(facts));
        }
        findings.sort_by_key(|it| it.reason);
    }
    Condition {
        since: since(findings.first().map_or(Reason::Serving, |it| it.reason), facts, now),
        findings,
        phase: facts.phase,
        is_retry_due: facts.failing.is_none_or(|it| it.is_retry_due(now)),
        awaits_reply,
    }
}

/// Returns whether a move, or a restart of the daemon, hides that the agent's messages kept failing.
fn awaits_reply(agent: &Agent, facts: &Facts<'_>) -> bool {
    facts.failing.is_none()
        && facts.has_replied == Some(false)
        && agent.failure().is_some_and(|it| it.awaits_reply == Some(agent.restarts))
}

fn finding(reason: Reason, message: impl Into<String>) -> Finding {
    Finding { reason, message: message.into() }
}

fn with_detail(what: &str, detail: &str) -> String {
    if detail.is_empty() { what.into() } else { format!("{what} ({detail})") }
}

fn of_process(agent: &Agent, facts: &Facts<'_>) -> Option<Finding> {
    let Facts { phase, message, process, .. } = *facts;
    let ended = process.start.saturating_sub(u32::from(phase == Phase::Starting));
    let has_exited = process.last_exit == Some(ended);
    // A crash loop must not look like one slow start.
    if matches!(phase, Phase::Starting | Phase::Provisioning)
        && let Some(why) = facts.crash.filter(|_| has_exited)
    {
        let message = format!("run {ended} has ended ({why}), and it starts again");
        return Some(finding(Reason::Restarting, message));
    }
    let is_moving = agent.placement.as_ref().is_some_and(|it| it.evicting);
    let detailed = |reason, what| finding(reason, with_detail(what, message));
    Some(match phase {
        Phase::Ready if facts.is_unresponsive => finding(
            Reason::Unresponsive,
            "it no longer answers its node, probably for lack of processor time or memory",
        ),
        Phase::Ready => return None,
        Phase::Unknown => finding(Reason::Unknown, "its node does not report"),
        Phase::Pending => detailed(Reason::Pending, "it has no node"),
        Phase::Stopping | Phase::Stopped if is_moving => {
            detailed(Reason::Moving, "it is still stopping for a move")
        }
        Phase::Stopping => detailed(Reason::Stopping, "it is still stopping"),
        Phase::Starting => detailed(Reason::Starting, "it is still starting"),
        Phase::Provisioning | Phase::Stopped => {
            detailed(Reason::Starting, "it still waits for its start")
        }
        Phase::Unready => finding(Reason::Unready, message),
        Phase::BackingOff if has_exited => finding(Reason::Exited, message),
        Phase::BackingOff => finding(Reason::StartHindered, message),
        Phase::Parked => finding(Reason::Parked, message),
    })
}

/// Returns the findings about the things that an agent needs: its node, and its model.
fn of_resources(state: &State, agent: &Agent, facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let is_silent = facts.node_silent_ms >= SILENCE_MAX_MS;
    let waits = facts.wake_wait_ms >= SILENCE_MAX_MS;
    let all = [
        (is_silent, Reason::NodeSilent, "its node is silent, so no call reaches the agent"),
        (waits, Reason::WaitsToWake, "it has work, and still waits to be woken"),
        (facts.is_budget_spent, Reason::BudgetSpent, "its budget for models is spent"),
        (lacks_price(state, agent), Reason::PriceMissing, "its budget needs a price for its model"),
        (lacks_key(state, agent), Reason::ModelFailing, "the route of its model has no key"),
        (facts.are_model_calls_failing, Reason::ModelFailing, "its calls to a model keep failing"),
    ];
    all.into_iter().filter(|it| it.0).map(|(_, reason, message)| finding(reason, message))
}

fn lacks_key(state: &State, agent: &Agent) -> bool {
    let Some(fleet) = state.fleets().get(&agent.id.fleet) else { return false };
    let Some(route) = fleet.models.route_of(&agent.spec) else { return false };
    route.options.fallback.is_empty() && route.secrets().any(|it| !state.has_value(fleet, it))
}

fn lacks_price(state: &State, agent: &Agent) -> bool {
    let Some((route, model)) = agent.spec.model.split_once('/') else { return false };
    state.fleets().get(&agent.id.fleet).is_some_and(|fleet| {
        (agent.wanted().quota.limits_cost() || fleet.models.quota.limits_cost())
            && fleet.models.route_of(&agent.spec).is_some()
            && fleet.models.prices.of(route, model).is_none()
    })
}

fn of_tasks(state: &State, agent: &Agent, now: Timestamp) -> Option<Finding> {
    // A timeout shows nothing, because the submitter chooses the limit.
    state.failing(agent, now).filter(|streak| streak.reason != TaskReason::TimedOut)?;
    Some(finding(Reason::TasksFailing, "its tasks keep failing"))
}

/// Leaves the agent's error out, because the error may quote a customer.
fn of_messages(Failing { count, reason, .. }: Failing) -> Finding {
    let cause = match reason {
        Reason::ProgramFailing => ", because its program fails before it reads a message",
        Reason::ModelFailing => ", because its calls to a model fail",
        _ => "",
    };
    finding(reason, format!("its last {count} messages have failed{cause}"))
}

fn of_connection(channel: &Channel<'_>) -> Option<Finding> {
    let Channel { name, message, .. } = channel;
    Some(match channel.connection? {
        Connection::Connected => return None,
        Connection::Failing => {
            finding(Reason::ChannelFailing, format!("channel {name} is failing: {message}"))
        }
        Connection::NotLinked => {
            finding(Reason::ChannelNotLinked, format!("channel {name} is not linked"))
        }
        Connection::Connecting => {
            finding(Reason::ChannelConnecting, format!("its channel {name} is not connected"))
        }
    })
}

fn oldest_message<'a>(facts: &Facts<'a>) -> Option<(&'a str, Overdue<'a>)> {
    let overdue = facts.channels.iter().filter_map(|it| Some((it.name, it.overdue?)));
    overdue.min_by_key(|(_, it)| it.since)
}

fn of_oldest_message(facts: &Facts<'_>) -> Option<Finding> {
    let (channel, Overdue { count, cause, detail, .. }) = oldest_message(facts)?;
    let message = format!(
        "a message on {channel} has waited for over a minute, because {}; {count} unanswered",
        with_detail(cause, detail)
    );
    Some(finding(Reason::MessageUnanswered, message))
}

/// Prefers the host's times, because they survive a change of the leader.
fn since(reason: Reason, facts: &Facts<'_>, now: Timestamp) -> Option<Timestamp> {
    let unchanged = facts.previous.filter(|it| it.0 == reason).map(|it| it.1);
    // A missing report does not show that the agent's condition was another one.
    let has_ended = |earlier: Reason| earlier.is_found_by_leader() && earlier != Reason::Unknown;
    match reason {
        Reason::Stopped => facts.changed,
        Reason::MessageUnanswered => oldest_message(facts).map(|(_, it)| it.since),
        _ if reason.is_found_by_leader() => unchanged.or(Some(now)),
        _ if facts.previous.is_some_and(|it| has_ended(it.0)) => Some(now),
        _ => unchanged.max(facts.changed),
    }
}
