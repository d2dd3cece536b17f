//! Conversions of records and commands to and from their stored form.
//!
//! Encoding cannot fail. Decoding fails only on bytes that fleet-cluster did not write. The caller
//! then stops the process, because a replica that skips an entry would differ from the others.

mod access;
mod approvals;
mod backups;
mod batch;
mod bots;
mod bounds;
mod bundles;
mod commands;
mod events;
mod health;
mod homes;
mod keys;
mod models;
mod moves;
mod notifiers;
mod old_settings;
mod records;
mod replacements;
mod reseal;
mod rollouts;
mod route_options;
mod secret_commands;
mod site;
mod tasks;
mod tell;
mod troubles;
mod usage;
mod webhooks;
mod writes;

use fleet_core::{
    self as core,
    model::{
        AttemptEnd, Audience, ConditionKind, Phase, PurgeStage, Standing, TaskReason, TaskState,
        WebhookFate, WebhookStage,
    },
};
use fleet_types::{AgentClass, Labels, NodeId, PortBlock, SecretName};

pub use batch::{decode_batch, encode_batch};
pub use bounds::put_erased;
pub use keys::{encode_key, is_queued_work};
pub use records::{decode_record, encode_record, encode_record_in};
pub use tasks::{get_archive, put_archive};
pub use webhooks::{get_failures, put_failures};

/// Error for stored bytes that cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// The bytes are not a protobuf message of the expected type.
    #[error("stored bytes are not a message")]
    Bytes(#[from] prost::DecodeError),
    /// A field holds an impossible value.
    #[error("stored {0} is not valid")]
    Field(&'static str),
}

type Result<T> = std::result::Result<T, Malformed>;

fn parse<T: std::str::FromStr>(what: &'static str, text: &str) -> Result<T> {
    text.parse().map_err(|_| Malformed::Field(what))
}

fn need<T>(what: &'static str, value: Option<T>) -> Result<T> {
    value.ok_or(Malformed::Field(what))
}

fn port(what: &'static str, value: u32) -> Result<u16> {
    u16::try_from(value).map_err(|_| Malformed::Field(what))
}

fn hash(bytes: &[u8]) -> Result<[u8; 32]> {
    bytes.try_into().map_err(|_| Malformed::Field("hash"))
}

fn pairs(labels: &Labels) -> std::collections::BTreeMap<String, String> {
    labels.iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
}

fn labels(pairs: std::collections::BTreeMap<String, String>) -> Result<Labels> {
    Labels::new(pairs).map_err(|_| Malformed::Field("labels"))
}

fn secret_names(names: &[String]) -> Result<Vec<SecretName>> {
    names.iter().map(|name| parse("secret", name)).collect()
}

fn some_node(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

fn block(base: u32, size: u32) -> Result<PortBlock> {
    Ok(PortBlock { base: port("port", base)?, size: port("block size", size)? })
}

macro_rules! coded {
    ($encode:ident, $decode:ident, $type:ty, $what:literal, $($code:literal => $value:path),+) => {
        fn $encode(value: $type) -> u32 {
            match value { $($value => $code),+ }
        }
        fn $decode(code: u32) -> Result<$type> {
            match code { $($code => Ok($value),)+ _ => Err(Malformed::Field($what)) }
        }
    };
}

coded!(put_audience, get_audience, Audience, "audience",
    0 => Audience::Me, 1 => Audience::Invited, 2 => Audience::Everyone);
coded!(put_right, get_right, core::model::Right, "right",
    1 => core::model::Right::Conversations, 2 => core::model::Right::Edit,
    3 => core::model::Right::Approve);
coded!(put_role, get_role, core::Role, "role", 1 => core::Role::Voter, 2 => core::Role::Worker);
coded!(put_status, get_status, core::NodeStatus, "node status",
    1 => core::NodeStatus::Joining, 2 => core::NodeStatus::Active, 3 => core::NodeStatus::Fenced);
coded!(put_schedulable, get_schedulable, core::Schedulable, "schedulable",
    1 => core::Schedulable::Open, 2 => core::Schedulable::Cordoned,
    3 => core::Schedulable::Draining);
coded!(put_desired, get_desired, core::Desired, "desired state",
    1 => core::Desired::Running, 2 => core::Desired::Stopped);
coded!(put_lifecycle, get_lifecycle, core::Lifecycle, "lifecycle",
    1 => core::Lifecycle::Live, 2 => core::Lifecycle::Deleting);
coded!(put_pending, get_pending, core::PendingReason, "pending reason",
    1 => core::PendingReason::NoNode, 2 => core::PendingReason::NoRuntime,
    3 => core::PendingReason::NoPorts, 4 => core::PendingReason::MovesPaused,
    5 => core::PendingReason::NoFitNode, 6 => core::PendingReason::NoLabels,
    7 => core::PendingReason::NoMemory, 8 => core::PendingReason::NoCpu,
    9 => core::PendingReason::OldRuntime, 10 => core::PendingReason::NotApart,
    11 => core::PendingReason::RoomKept, 12 => core::PendingReason::HomeOld,
    13 => core::PendingReason::HomeAway, 14 => core::PendingReason::NodesAwaited,
    15 => core::PendingReason::NoVersion, 16 => core::PendingReason::NoSandbox);
coded!(put_change_state, get_change_state, core::ChangeState, "state of a change",
    1 => core::ChangeState::Running, 2 => core::ChangeState::Done, 3 => core::ChangeState::Stopped,
    4 => core::ChangeState::Replaced, 5 => core::ChangeState::Undone);
coded!(put_cost, get_cost, core::Cost, "cost of a change",
    1 => core::Cost::None, 2 => core::Cost::Restart, 3 => core::Cost::Move,
    4 => core::Cost::Live);
coded!(put_home_mode, get_home_mode, core::HomeMode, "mode of HOME",
    1 => core::HomeMode::Follow, 2 => core::HomeMode::Exact, 3 => core::HomeMode::Local,
    4 => core::HomeMode::Loose);
coded!(put_symptom, get_symptom, core::model::Symptom, "symptom",
    0 => core::model::Symptom::None, 1 => core::model::Symptom::Connecting,
    2 => core::model::Symptom::Unready, 3 => core::model::Symptom::Other,
    4 => core::model::Symptom::Messages);
coded!(put_writes_note, get_writes_note, core::commands::WritesNote, "note on writes",
    1 => core::commands::WritesNote::Uncopied, 2 => core::commands::WritesNote::Copied,
    3 => core::commands::WritesNote::Dismissed);
coded!(put_cause, get_cause, core::Cause, "cause",
    1 => core::Cause::Operator, 2 => core::Cause::Drain, 3 => core::Cause::Rebalance,
    4 => core::Cause::UnfitNode, 5 => core::Cause::PortsTaken,
    6 => core::Cause::DrainOverdue, 7 => core::Cause::Shutdown, 8 => core::Cause::Choice,
    9 => core::Cause::SickNode, 10 => core::Cause::Failure);
coded!(put_condition_kind, get_condition_kind, ConditionKind, "kind of a condition",
    1 => ConditionKind::DiskFailed, 2 => ConditionKind::Unreachable,
    3 => ConditionKind::PacketsLost, 4 => ConditionKind::DiskFull,
    5 => ConditionKind::ProviderUnreachable, 6 => ConditionKind::RuntimeMissing,
    7 => ConditionKind::DiskSlow);
coded!(put_phase, get_phase, Phase, "phase of a node",
    0 => Phase::Sound, 1 => Phase::Sick, 2 => Phase::Lost, 3 => Phase::Probation);
coded!(put_standing, get_standing, Standing, "standing of a node",
    0 => Standing::Trusted, 1 => Standing::Avoided, 2 => Standing::Closed);
coded!(put_role_cause, get_role_cause, core::RoleCause, "role cause",
    1 => core::RoleCause::Operator, 2 => core::RoleCause::VoterGone, 3 => core::RoleCause::Gone,
    4 => core::RoleCause::TooFew, 5 => core::RoleCause::TooMany, 6 => core::RoleCause::Spread);

/// Decodes the reason for a change of role.
///
/// Earlier releases stored only `automatic`, so `cause` is 0 in their records.
fn role_cause(cause: u32, role: core::Role, automatic: bool) -> Result<core::RoleCause> {
    match (cause, role) {
        (0, core::Role::Voter) if automatic => Ok(core::RoleCause::TooFew),
        (0, core::Role::Worker) if automatic => Ok(core::RoleCause::TooMany),
        (0, _) => Ok(core::RoleCause::Operator),
        _ => get_role_cause(cause),
    }
}

coded!(put_admission, get_admission, core::Admission, "admission",
    0 => core::Admission::Unchecked, 1 => core::Admission::Overcommit,
    2 => core::Admission::SurviveLoss);
coded!(put_class, get_class, AgentClass, "class",
    0 => AgentClass::Strict, 1 => AgentClass::Sticky, 2 => AgentClass::Pinned);
coded!(put_rule, get_rule, core::MoveRule, "move rule",
    1 => core::MoveRule::Automatic, 2 => core::MoveRule::Always, 3 => core::MoveRule::Never);
coded!(put_grant_role, get_grant_role, core::model::GrantRole, "role of a grant",
    1 => core::model::GrantRole::Viewer, 2 => core::model::GrantRole::Caller,
    3 => core::model::GrantRole::Operator, 4 => core::model::GrantRole::Deployer,
    5 => core::model::GrantRole::Admin, 6 => core::model::GrantRole::Owner,
    7 => core::model::GrantRole::Provisioner);
coded!(put_life_step, get_life_step, core::model::LifeStep, "step of a fleet",
    1 => core::model::LifeStep::Ready, 2 => core::model::LifeStep::Suspended,
    3 => core::model::LifeStep::Resumed, 4 => core::model::LifeStep::Purged);
coded!(put_model_api, get_model_api, core::model::ModelApi, "format of a route",
    1 => core::model::ModelApi::OpenAi, 2 => core::model::ModelApi::Anthropic,
    3 => core::model::ModelApi::Gemini, 4 => core::model::ModelApi::Http,
    5 => core::model::ModelApi::Tcp);
coded!(put_network, get_network, core::model::Network, "network",
    0 => core::model::Network::All, 1 => core::model::Network::Internet,
    2 => core::model::Network::Local);
coded!(put_protection_kind, get_protection_kind, core::model::ProtectionKind, "protection",
    1 => core::model::ProtectionKind::Block, 2 => core::model::ProtectionKind::OptOut,
    3 => core::model::ProtectionKind::Unlink);
coded!(put_purge_stage, get_purge_stage, PurgeStage, "stage of a purge",
    0 => PurgeStage::Idle, 1 => PurgeStage::Records, 2 => PurgeStage::Nodes);
coded!(put_idle, get_idle, core::model::Idle, "treatment of an idle agent",
    1 => core::model::Idle::Stay, 2 => core::model::Idle::Doze, 3 => core::model::Idle::Sleep,
    4 => core::model::Idle::Stop);
coded!(put_task_state, get_task_state, TaskState, "state of a task",
    1 => TaskState::Waiting, 2 => TaskState::Running, 3 => TaskState::Succeeded,
    4 => TaskState::Failed, 5 => TaskState::Cancelled);
coded!(put_task_reason, get_task_reason, TaskReason, "reason of a task",
    1 => TaskReason::AgentFailed, 2 => TaskReason::AgentEnded, 3 => TaskReason::NodeLost,
    4 => TaskReason::TimedOut, 5 => TaskReason::Interrupted, 6 => TaskReason::DeadlinePassed,
    7 => TaskReason::PredecessorFailed, 8 => TaskReason::Cancelled, 9 => TaskReason::ParentFailed,
    10 => TaskReason::AgentDeleted, 11 => TaskReason::Recovered, 50 => TaskReason::FilesMissing,
    61 => TaskReason::Declined, 62 => TaskReason::GuestGone, 63 => TaskReason::ToolFailed,
    64 => TaskReason::OutcomeUnknown);
coded!(put_call_step, get_call_step, core::commands::CallStep, "step of a call",
    1 => core::commands::CallStep::Leaving, 2 => core::commands::CallStep::NotSent,
    3 => core::commands::CallStep::Done, 4 => core::commands::CallStep::Failed,
    5 => core::commands::CallStep::Unknown);
coded!(put_attempt_end, get_attempt_end, AttemptEnd, "end of an attempt",
    1 => AttemptEnd::Replied, 2 => AttemptEnd::Failed, 3 => AttemptEnd::ProcessGone,
    4 => AttemptEnd::NodeLost, 5 => AttemptEnd::Stopped, 6 => AttemptEnd::Undelivered,
    50 => AttemptEnd::FilesMissing);
coded!(put_fate, get_fate, WebhookFate, "fate of a webhook",
    1 => WebhookFate::Delivered, 2 => WebhookFate::Dropped, 3 => WebhookFate::Expired);
coded!(put_webhook_stage, get_webhook_stage, WebhookStage, "stage of a webhook",
    0 => WebhookStage::Queued, 1 => WebhookStage::Deferred, 2 => WebhookStage::Kept);
coded!(put_webhook_step, get_webhook_step, core::commands::WebhookStep, "step of a webhook",
    1 => core::commands::WebhookStep::Defer, 2 => core::commands::WebhookStep::Keep,
    3 => core::commands::WebhookStep::Replay, 4 => core::commands::WebhookStep::Discard);
