//! Names the agents that keep crashing, although each of their runs may look well.

use fleet_control::leader::Observed;
use fleet_core::{
    Agent,
    model::Crashes,
    scheduler::condition::{Condition, Reason},
};
use fleet_proto::{problems::reasons, v1::Problem};
use fleet_runtime::clock;
use fleet_types::Timestamp;

use super::problems::problem;

fn minutes(ms: u64) -> String {
    match ms.div_ceil(60_000).max(1) {
        count @ ..120 => format!("{count} min"),
        count => format!("{} hours", count.div_ceil(60)),
    }
}

/// Describes the crashes of an agent. A parked agent has a more urgent problem.
pub(super) fn of_agent(
    observed: &Observed,
    agent: &Agent,
    condition: &Condition,
) -> Option<Problem> {
    let now: Timestamp = clock::cluster_now();
    let is_over: bool = condition.has(Reason::Stopped) || condition.has(Reason::Parked);
    let crashes: Crashes = agent.lasting_crashes(now).filter(|_| !is_over)?;
    let exit = observed.report_on(agent, |it| it.restarted.clone()).flatten();
    let message: String = format!(
        "agent {} has crashed at least {} times within {}{}",
        agent.id,
        crashes.count,
        minutes(crashes.last.0.saturating_sub(crashes.first.0)),
        exit.map_or_else(String::new, |it| format!("; the last time: {}", it.why)),
    );
    let action: String = format!(
        "read `fleet-cluster agent logs`, and fix the agent; a change, a restart or {} without a \
         crash ends this",
        minutes(crashes.calm_ms())
    );
    Some(problem(reasons::AGENT_CRASHING, message, &action))
}
