//! Converts the reports of hosts to the facts of a condition, and a condition to its message.

use fleet_core::scheduler::condition::{
    Channel, Condition, Connection, Facts, Failing, Overdue, Phase, Process, Reason,
};
use fleet_types::Timestamp;

use super::api::timestamp;
use crate::{
    host::{FailingMessages, Observation},
    v1::{
        AgentCondition, ChannelStatus, agent::State, agent_condition::Reason as ApiReason,
        channel_delivery::Cause, channel_status::State as ChannelState,
    },
};

/// Returns a condition as an API message.
pub fn condition(condition: &Condition) -> AgentCondition {
    AgentCondition {
        serving: condition.is_serving(),
        reason: reason(condition.reason()).into(),
        since: condition.since.map(timestamp),
        message: condition.message().into(),
        model_trial: None,
    }
}

fn reason(reason: Reason) -> ApiReason {
    match reason {
        Reason::Serving => ApiReason::Serving,
        Reason::Stopped => ApiReason::Stopped,
        Reason::Pending => ApiReason::Pending,
        Reason::Unknown => ApiReason::Unknown,
        Reason::NodeSilent => ApiReason::NodeSilent,
        Reason::Starting => ApiReason::Starting,
        Reason::Restarting => ApiReason::Restarting,
        Reason::Exited => ApiReason::Exited,
        Reason::StartHindered => ApiReason::StartHindered,
        Reason::Parked => ApiReason::Parked,
        Reason::Stopping => ApiReason::Stopping,
        Reason::Moving => ApiReason::Moving,
        Reason::Unready => ApiReason::Unready,
        Reason::Unresponsive => ApiReason::Unresponsive,
        Reason::WaitsToWake => ApiReason::WaitsToWake,
        Reason::BudgetSpent => ApiReason::BudgetSpent,
        Reason::PriceMissing => ApiReason::PriceMissing,
        Reason::ProgramFailing => ApiReason::ProgramFailing,
        Reason::MessagesFailing => ApiReason::MessagesFailing,
        Reason::ModelFailing => ApiReason::ModelFailing,
        Reason::ChannelFailing => ApiReason::ChannelFailing,
        Reason::MessageUnanswered => ApiReason::MessageUnanswered,
        Reason::ChannelNotLinked => ApiReason::ChannelNotLinked,
        Reason::ChannelConnecting => ApiReason::ChannelConnecting,
        Reason::TasksFailing => ApiReason::TasksFailing,
    }
}

/// Returns the phase for a state of the API.
pub fn phase(state: State) -> Phase {
    match state {
        State::Unknown | State::Unspecified => Phase::Unknown,
        State::Pending | State::Fenced => Phase::Pending,
        State::CrashLooping => Phase::Parked,
        State::Stopped => Phase::Stopped,
        State::Provisioning => Phase::Provisioning,
        State::Starting => Phase::Starting,
        State::Ready => Phase::Ready,
        State::Unready => Phase::Unready,
        State::BackingOff => Phase::BackingOff,
        State::Stopping => Phase::Stopping,
    }
}

/// Returns failing messages as a part of a host's report.
pub fn failing(failing: Failing) -> FailingMessages {
    FailingMessages {
        count: failing.count,
        at_ms: failing.at.0,
        reason: reason(failing.reason).into(),
    }
}

/// Says why a message waits.
pub fn cause_words(cause: Cause) -> &'static str {
    match cause {
        Cause::Turn => "its turn has not ended",
        Cause::Send => "the chat service has not accepted the answer",
        Cause::Unreadable => "the gateway cannot read it",
        Cause::Unspecified => "the gateway has not answered it",
    }
}

fn channel(status: &ChannelStatus) -> Channel<'_> {
    let connection = match status.state() {
        ChannelState::Connected => Some(Connection::Connected),
        ChannelState::Connecting => Some(Connection::Connecting),
        ChannelState::NotLinked => Some(Connection::NotLinked),
        ChannelState::Failing => Some(Connection::Failing),
        ChannelState::Off | ChannelState::NotWatched | ChannelState::Unspecified => None,
    };
    let overdue = status.delivery.as_ref().filter(|it| it.overdue).map(|it| {
        let seconds = u64::try_from(it.progress_time.unwrap_or_default().seconds).unwrap_or(0);
        Overdue {
            count: it.unanswered,
            since: Timestamp(seconds.saturating_mul(1_000)),
            cause: cause_words(it.cause()),
            detail: &it.detail,
        }
    });
    Channel { name: &status.name, connection, message: &status.message, overdue }
}

/// Returns the facts in a host's report.
pub fn facts(report: &Observation) -> Facts<'_> {
    let exit = report.restarted.as_ref();
    let failing = report.failing.map(|it| Failing {
        count: it.count,
        at: Timestamp(it.at_ms),
        reason: match it.reason() {
            ApiReason::ProgramFailing => Reason::ProgramFailing,
            ApiReason::ModelFailing => Reason::ModelFailing,
            _ => Reason::MessagesFailing,
        },
    });
    Facts {
        phase: phase(report.state()),
        message: &report.message,
        process: Process { start: report.starts, last_exit: exit.map(|it| it.start) },
        crash: exit.filter(|it| !it.is_for_repair).map(|it| it.why.as_str()),
        // The channels of a resting agent are those of a process that has ended.
        channels: report.channels.iter().filter(|_| !report.is_resting).map(channel).collect(),
        failing,
        has_replied: report.has_replied,
        is_unresponsive: report.is_unresponsive,
        changed: Some(Timestamp(report.since_ms)),
        ..Facts::default()
    }
}

/// Returns whether two reports show the same process in the same state.
pub fn is_same_state(one: &Observation, other: &Observation) -> bool {
    let key = |it: &Observation| (it.uid, it.generation, it.starts, it.pid, it.state);
    key(one) == key(other)
}

/// Returns `since_ms` for a report that follows the report `earlier`.
pub fn since_ms(earlier: Option<&Observation>, report: &Observation, now: Timestamp) -> u64 {
    let of_agent = |it: &Observation| (it.is_unresponsive, it.failing.map(|it| it.reason));
    let of_channel = |it: &ChannelStatus| (it.state, channel(it).overdue.is_some());
    let same = earlier.filter(|earlier| {
        is_same_state(earlier, report)
            && of_agent(earlier) == of_agent(report)
            && earlier.channels.iter().map(of_channel).eq(report.channels.iter().map(of_channel))
    });
    same.map_or(now.0, |it| it.since_ms)
}
