//! Decides whether a ready bot is done. This module reads no clock.
//!
//! Problem: a gateway is ready with a wrong key, a wrong model or a dead channel.
//!
//! Choice: a bot's model must have answered a trial call, and the bot must serve.
//!
//! Guarantees: an obstacle that only a person can remove ends the wait with advice. The model comes
//! before the link of an account, so that the advice to link hides no other fault.

use std::time::Duration;

use fleet_proto::v1::{
    Agent, WaitForAgentsRequest, agent_condition::Reason, channel_status::State as Channel,
    model_trial::State as Trial,
};

use super::{Goal, goal::Standing};
use crate::lookup::display_agent;

/// Time for which a provider or a chat service may fail before the wait does.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Time in which the condition follows a new key or a raised budget. The leader sends it within a
/// second, and reads the node's report a second later. The rest is for a busy node.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// Returns whether a wait asks bots for more than a ready process.
pub fn proves_bots(request: &WaitForAgentsRequest) -> bool {
    !request.ignore_logins
        && matches!(request.goal(), Goal::Unspecified | Goal::Ready | Goal::Serving)
}

/// Returns whether a wait also covers what the cluster owes a ready agent, such as certificates.
pub fn proves_access(request: &WaitForAgentsRequest) -> bool {
    request.must_serve || proves_bots(request)
}

/// Describes the step that the trial of a bot has reached; none unless a trial goes on.
pub(super) fn open_trial(agent: &Agent) -> Option<String> {
    let trial = agent.condition.as_ref()?.model_trial.as_ref()?;
    let model: &str = &agent.spec.as_ref()?.model;
    (trial.state() == Trial::Pending).then(|| format!("its trial with {model}: {}", trial.message))
}

/// Judges a bot that has been ready for some time; none if it is done, and for other agents.
pub(super) fn obstacle(
    agent: &Agent,
    request: &WaitForAgentsRequest,
    ready_for: Duration,
) -> Option<Standing> {
    let spec = agent.spec.as_ref().filter(|it| it.bot.is_some() && proves_bots(request))?;
    let condition = agent.condition.as_ref()?;
    let name = display_agent(&agent.name);
    let fails_after = |time: Duration, why: String| {
        Some(if ready_for >= time { Standing::Failed(why) } else { Standing::Waits(why) })
    };
    let with_status = || format!("{}; `fleet-cluster status` names the remedy", condition.message);
    if matches!(condition.reason(), Reason::BudgetSpent | Reason::PriceMissing) {
        return fails_after(REPORT_DELAY, with_status());
    }
    if let Some(trial) = condition.model_trial.as_ref().filter(|it| it.state() != Trial::Answered) {
        let why = format!("no answer from its model {}: {}", spec.model, trial.message);
        return match trial.state() {
            Trial::BotFailed => Some(Standing::Failed(trial.message.clone())),
            Trial::KeyRefused | Trial::ModelRefused => Some(Standing::Failed(why)),
            Trial::Unavailable => fails_after(OUTAGE_MAX, why),
            _ => Some(Standing::Waits(open_trial(agent).unwrap_or(why))),
        };
    }
    let channel = |state| agent.channels.iter().find(|it| it.state() == state).map(|it| &it.name);
    match condition.reason() {
        _ if condition.serving => None,
        Reason::ChannelNotLinked if channel(Channel::Connecting).is_none() => {
            let channel = channel(Channel::NotLinked).map_or("CHANNEL", String::as_str);
            Some(Standing::Failed(format!(
                "it runs, and its channel {channel} awaits its link: run `fleet-cluster agent \
                 login {name} {channel}`, and scan the code with the phone"
            )))
        }
        Reason::ModelFailing | Reason::MessagesFailing => {
            let advice = format!("a reply to `fleet-cluster agent send {name} hello` ends this");
            fails_after(OUTAGE_MAX, format!("{}; {advice}", condition.message))
        }
        Reason::ChannelFailing => fails_after(OUTAGE_MAX, with_status()),
        _ => Some(Standing::Waits(condition.message.clone())),
    }
}

/// Judges any ready agent by its condition; none if the agent serves.
pub(super) fn lack_of_service(agent: &Agent, ready_for: Duration) -> Option<Standing> {
    let condition = agent.condition.as_ref().filter(|it| !it.serving)?;
    let status = || "`fleet-cluster status` names the remedy".to_owned();
    let (patience, advice) = match condition.reason() {
        // An account can be linked only after the agent has started.
        Reason::ChannelNotLinked => return None,
        Reason::ProgramFailing | Reason::MessagesFailing => {
            let name = display_agent(&agent.name);
            (REPORT_DELAY, format!("a reply to `fleet-cluster agent send {name} TEXT` ends this"))
        }
        Reason::BudgetSpent | Reason::PriceMissing | Reason::ModelFailing => {
            (REPORT_DELAY, status())
        }
        _ => (OUTAGE_MAX, status()),
    };
    let why = format!("{}; {advice}", condition.message);
    Some(if ready_for >= patience { Standing::Failed(why) } else { Standing::Waits(why) })
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::AgentCondition;

    use super::*;

    #[test]
    fn a_wait_outlasts_the_report_about_a_replaced_key_or_budget() {
        for reason in [Reason::ModelFailing, Reason::BudgetSpent] {
            let condition = AgentCondition { reason: reason.into(), ..Default::default() };
            let agent: Agent = Agent { condition: Some(condition), ..Agent::default() };
            let after = |seconds: u64| lack_of_service(&agent, Duration::from_secs(seconds));
            assert!(matches!(after(3), Some(Standing::Waits(_))));
            assert!(matches!(after(5), Some(Standing::Failed(_))));
        }
    }
}
