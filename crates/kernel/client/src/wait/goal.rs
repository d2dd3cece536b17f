//! Decides whether one agent has reached the goal of a wait, and describes its state.

use std::time::Duration;

use fleet_proto::{
    error::status,
    v1::{
        Agent, WaitForAgentsRequest,
        agent::{DesiredState, State},
        agent_condition::Reason,
        channel_status,
        home_replacement::Stage,
    },
};
use tonic::{Code, Status};

use super::{Goal, Verdict, bot};
use crate::lookup::display_agent;

/// Longest wait for the first login of a channel. An outage of the service must not fail a wait.
const FIRST_LOGIN_MAX: Duration = Duration::from_secs(20);

/// The result of one look at an agent.
pub enum Standing {
    /// The agent has reached the goal.
    Reached,
    /// The agent need not reach the goal.
    Skipped,
    /// The agent is ready, and must stay so.
    OnTrial,
    /// With the obstacle.
    Waits(String),
    /// With the cause.
    Failed(String),
}

/// Returns whether an agent is leaving its node for another one.
pub fn is_moving(agent: &Agent) -> bool {
    agent.placement.as_ref().is_some_and(|it| it.evicting) && !agent.deleting
}

/// Returns whether an agent is ready without a process, because of `idle: stop`.
pub(super) fn is_resting(agent: &Agent) -> bool {
    agent.state() == State::Ready
        && agent.load.is_some_and(|it| it.rest() == fleet_proto::v1::agent_load::Rest::Stopped)
}

/// Returns an agent's state in one word. An agent that stops for a move is `moving`.
pub fn state_name(agent: &Agent) -> String {
    let name = agent.state().as_str_name().trim_start_matches("STATE_");
    if is_moving(agent) { "moving".into() } else { name.to_lowercase().replace('_', "-") }
}

/// Returns an agent's state with its reason.
pub fn state_in_words(agent: &Agent) -> String {
    match agent.state_message.as_str() {
        "" => state_name(agent),
        why => format!("{}: {why}", state_name(agent)),
    }
}

/// Returns whether the message about an agent explains how its last start ended.
pub fn has_exited(agent: &Agent) -> bool {
    let restarts = agent.condition.as_ref().is_some_and(|it| it.reason() == Reason::Restarting);
    restarts || agent.state() == State::BackingOff
}

pub(super) fn stage_of(agent: &Agent) -> Stage {
    agent.home_replacement.as_ref().map_or(Stage::Unspecified, |it| it.stage())
}

/// Returns the obstacle that keeps a replacement from `goal`, or the error of the replacement.
fn home_obstacle(agent: &Agent, goal: Goal) -> Result<Option<String>, Status> {
    let named = [("agent", agent.name.as_str())];
    let Some(replacement) = &agent.home_replacement else {
        let name = display_agent(&agent.name);
        let why = format!("nobody has replaced the HOME of agent {name}: call ReplaceHome first");
        return Err(status(Code::FailedPrecondition, "HOME_NOT_CHANGED", why, &named));
    };
    Ok(match replacement.stage() {
        Stage::Failed => {
            // With the stored code, such as UNAVAILABLE, clients would repeat the wait in vain.
            let code = Code::FailedPrecondition;
            return Err(status(code, &replacement.reason, &replacement.message, &named));
        }
        Stage::Installing | Stage::Unspecified => Some(state_in_words(agent)),
        Stage::Copying if goal != Goal::HomeInstalled => {
            Some("no second node has its new HOME yet".into())
        }
        Stage::Copying | Stage::Done | Stage::Uncopied => None,
    })
}

/// Judges the logins of an agent that has been ready for some time; none if they are no obstacle.
fn logins(agent: &Agent, ready_for: Duration) -> Option<Standing> {
    use channel_status::State::{Connecting, Failing};
    let mut failing = agent.channels.iter().filter(|it| it.state() == Failing);
    if let Some(it) = failing.find(|it| it.delivery.as_ref().is_some_and(|it| it.login_refused)) {
        let why = format!("{} rejects its login ({})", it.name, it.message);
        return Some(Standing::Failed(format!("{why}: correct the token or password")));
    }
    let name = &agent.channels.iter().find(|it| it.state() == Connecting)?.name;
    (ready_for < FIRST_LOGIN_MAX).then(|| Standing::Waits(format!("its channel {name} connects")))
}

/// Judges an agent that has passed its trial.
fn serving(agent: &Agent, request: &WaitForAgentsRequest) -> Standing {
    let is_connected = |name: &&String| {
        let mut named = agent.channels.iter().filter(|it| it.name == **name);
        named.any(|it| it.state() == channel_status::State::Connected)
    };
    if let Some(channel) =
        request.channels.iter().find(|name| !is_resting(agent) && !is_connected(name))
    {
        return Standing::Waits(format!("its channel {channel:.64} is not connected"));
    }
    match &agent.condition {
        _ if request.goal() != Goal::Serving => Standing::Reached,
        Some(condition) if condition.serving => Standing::Reached,
        Some(condition) => Standing::Waits(condition.message.clone()),
        None => Standing::Waits("the leader is too old to say whether the agent serves".into()),
    }
}

fn working(
    agent: &Agent,
    request: &WaitForAgentsRequest,
    trial: impl FnOnce() -> (Verdict, Duration),
) -> Standing {
    if stage_of(agent) == Stage::Installing {
        return Standing::Waits(state_in_words(agent));
    }
    if agent.desired_state() == DesiredState::Stopped || agent.deleting {
        return match request.skip_stopped {
            true => Standing::Skipped,
            false if agent.deleting => Standing::Failed("it is being deleted".into()),
            false => Standing::Failed(match &agent.condition {
                Some(it) if it.reason() == Reason::Stopped => it.message.clone(),
                _ => "its owner has stopped it".into(),
            }),
        };
    }
    let (verdict, ready_for) = trial();
    match verdict {
        Verdict::Done => logins(agent, ready_for)
            .filter(|_| !request.ignore_logins)
            .or_else(|| bot::obstacle(agent, request, ready_for))
            .or_else(|| bot::lack_of_service(agent, ready_for).filter(|_| request.must_serve))
            .unwrap_or_else(|| serving(agent, request)),
        Verdict::Failed if agent.state_message.is_empty() => {
            Standing::Failed("ended by itself, and was started again".into())
        }
        Verdict::Failed => Standing::Failed(agent.state_message.clone()),
        _ if agent.state() == State::Ready => Standing::OnTrial,
        _ => Standing::Waits(state_in_words(agent)),
    }
}

/// Judges an agent that exists. `trial` says whether its process works, and for how long.
pub(super) fn standing(
    agent: &Agent,
    request: &WaitForAgentsRequest,
    trial: impl FnOnce() -> (Verdict, Duration),
) -> Result<Standing, Status> {
    let goal = request.goal();
    let is_reached = match goal {
        Goal::Unspecified | Goal::Ready | Goal::Serving => {
            return Ok(working(agent, request, trial));
        }
        Goal::Stopped => agent.state() == State::Stopped,
        Goal::Deleted => false,
        Goal::Placed => agent.placement.as_ref().is_some_and(|it| !it.evicting),
        Goal::HomeInstalled | Goal::HomeCopied | Goal::HomeReplaced => {
            if let Some(obstacle) = home_obstacle(agent, goal)? {
                return Ok(Standing::Waits(obstacle));
            }
            if goal == Goal::HomeReplaced && agent.desired_state() != DesiredState::Stopped {
                return Ok(working(agent, request, trial));
            }
            true
        }
    };
    Ok(if is_reached { Standing::Reached } else { Standing::Waits(state_in_words(agent)) })
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::Placement;

    use super::*;

    #[test]
    fn an_agent_that_stops_for_a_move_is_moving() {
        let moving = Agent {
            placement: Some(Placement { evicting: true, ..Placement::default() }),
            state: State::Stopping.into(),
            state_message: "moves to n2".into(),
            ..Agent::default()
        };
        assert_eq!(state_in_words(&moving), "moving: moves to n2");
        assert_eq!(state_name(&Agent { deleting: true, ..moving }), "stopping");
    }
}
