//! The records of the state machine: plain data, with nothing derived from it.
//!
//! Each record carries the revision of its last change. Read `cluster/node.rs` and
//! `agents/agent.rs` first.
//!
//! May import: `rules`.

mod agents;
mod cluster;
mod homes;
mod hosting;
mod rollouts;
mod tasks;

pub use agents::{
    agent::{
        Agent, AgentSpec, Desired, Evidence, Home, Idle, Lifecycle, Network, PendingReason,
        Placement, Predecessor,
    },
    fleet::{Fleet, Wants},
    setup::{Build, Setup},
    troubles::{Crashes, Failure, KeeperSetback, Search, Symptom, Troubles},
};
pub(crate) use cluster::event::EventGroup;
pub use cluster::{
    audit::{AuditEntry, AuditNote, fleet_in},
    event::{AgentOrder, Cause, Event, EventKind, NodeNews, Outage, RoleCause},
    grant::{Grant, GrantRole, Right},
    health::{AgentKind, Ban, BanCount, Condition, ConditionKind, Health, Phase, Standing},
    node::{
        Drain, Hold, Node, NodeAddress, NodeReport, NodeStatus, Quarantine, QuarantineCause, Role,
        Schedulable, accepts_agents, is_trusted,
    },
    notifier::{Feed, FleetNews, LifeStep, Notifier, ToldProblem},
    record::{Cluster, Compatibility, MovePolicy, MoveRule, PlacementPolicy, Recovery},
    request::RequestRecord,
    token::JoinToken,
    unique_id::{Named, UniqueId},
};
pub use homes::{
    backups::{BackupChecks, BackupRun, BackupTarget, Backups, Retention},
    home::{CopyList, HomeMode, HomePlan, HomePolicy, HomeSource, Purge, Writes},
    replacement::{NewHome, Replacement, ReplacementProgress, ReplacementStage},
};
pub use hosting::{
    bot::{Audience, Bot, BotChannel, BotTest, BotTools},
    bounds::{AgentDefaults, Bounds, Summed},
    models::{ModelApi, ModelRoute, Models, Provider},
    prices::{Price, Prices},
    provisioning::{FleetPrefix, Provisioning},
    quota::{Budget, Quota, Spent},
    route_options::{RouteOptions, allows_model, split_fallback},
    site::{GrantLogin, LoginSession, LoginSubject, SitePart, SiteValue},
    tally::{Tally, UsageLine},
    tenancy::{
        Claim, ClaimedPart, Ending, ErasedGuest, Protection, ProtectionKind, PurgeStage,
        Suspension, Tenancy,
    },
    usage::{TokenCounts, Usage},
};
pub(crate) use rollouts::parts::{may_fail, secret_of};
pub(crate) use rollouts::spec_fields::FieldCost;
pub use rollouts::{
    bundle::{Bundle, BundleFile, Shared},
    change::{Change, ChangeState, Cost, FleetDefinition},
    parts::{
        Chooser, FleetSpec, Parts, RESTART_PART, Settings, field_of, is_secret_value,
        secret_value_part,
    },
    rollout::{Edits, Rollout, Rollouts},
    secret::{Secret, SecretValue},
};
pub use tasks::{
    schedule::{Schedule, ScheduleKey, ScheduleTerms},
    streak::Streak,
    task::{
        Approval, Attempt, AttemptEnd, Delegation, Question, Task, TaskArchive, TaskReason,
        TaskState, TaskTerms, TaskText, Tell, TextKey, Told,
    },
    webhook::{Webhook, WebhookCounts, WebhookFailures, WebhookFate, WebhookStage},
};

use alloc::{boxed::Box, string::String};
use fleet_types::{
    AgentId, Day, FleetName, GrantName, NodeId, NotifierName, RequestId, SecretName, TaskId,
    TokenId,
};

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The cluster.
    Cluster,
    /// A node.
    Node(NodeId),
    /// A fleet.
    Fleet(FleetName),
    /// An agent.
    Agent(AgentId),
    /// A join token.
    Token(TokenId),
    /// A remembered request.
    Request(RequestId),
    /// A block of ports that agents cannot have: its node and its first port.
    Quarantine(NodeId, u16),
    /// An event, by its serial number.
    Event(u64),
    /// The HOME of a deleted agent, by the agent's name.
    Home(AgentId),
    /// A secret, by its fleet and its name.
    Secret(FleetName, SecretName),
    /// A bundle, by its fleet and its digest.
    Bundle(FleetName, String),
    /// An order to erase the files of a name.
    Purge(AgentId),
    /// The backups.
    Backups,
    /// A grant.
    Grant(GrantName),
    /// An entry of the audit, by its serial number.
    Audit(u64),
    /// The usage of an agent on a day.
    Usage(Day, AgentId),
    /// The usage of an agent in the month that begins on this day.
    MonthlyUsage(Day, AgentId),
    /// A notifier.
    Notifier(NotifierName),
    /// A task.
    Task(TaskId),
    /// A prompt or a result.
    TaskText(TextKey),
    /// A schedule.
    Schedule(ScheduleKey),
    /// A stored webhook, by its agent and its serial number.
    Webhook(AgentId, u64),
    /// The counts of an agent's webhooks.
    WebhookCounts(AgentId),
    /// The facts about the name of a fleet.
    Tenancy(FleetName),
    /// A part of the domain's settings.
    Site(SitePart),
}

/// A record of any type, which is the unit of storage and of snapshots.
///
/// A starting node moves hundreds of thousands of records, so the large ones are boxed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::IntoStaticStr, strum::VariantNames))]
pub enum Record {
    /// The cluster.
    Cluster(Cluster),
    /// A node.
    Node(Box<Node>),
    /// A fleet.
    Fleet(Box<Fleet>),
    /// An agent.
    Agent(Box<Agent>),
    /// A join token.
    Token(JoinToken),
    /// A remembered request.
    Request(RequestRecord),
    /// A block of ports that agents cannot have.
    Quarantine(Quarantine),
    /// An event.
    Event(Box<Event>),
    /// The location of a deleted agent's HOME.
    Home(Home),
    /// A secret.
    Secret(Secret),
    /// Files or variables that agents get.
    Bundle(Bundle),
    /// An order to erase the files of a name.
    Purge(Purge),
    /// The target of the backups, and their latest results.
    Backups(Box<Backups>),
    /// A grant.
    Grant(Box<Grant>),
    /// An entry of the audit.
    Audit(Box<AuditEntry>),
    /// The tokens that an agent used on one day.
    Usage(Usage),
    /// The sums of an agent's old days of one month, as one run on the first day of the month.
    MonthlyUsage(Usage),
    /// A notifier.
    Notifier(Notifier),
    /// A task.
    Task(Box<Task>),
    /// A prompt or a result.
    TaskText(TaskText),
    /// A schedule.
    Schedule(Box<Schedule>),
    /// A stored webhook.
    Webhook(Webhook),
    /// The counts of an agent's webhooks.
    WebhookCounts(AgentId, Box<WebhookCounts>),
    /// The facts about the name of a fleet.
    Tenancy(Box<Tenancy>),
    /// A part of the domain's settings.
    Site(SiteValue),
}

impl Record {
    /// Returns the key that identifies the record.
    pub fn key(&self) -> Key {
        match self {
            Self::Cluster(_) => Key::Cluster,
            Self::Site(value) => Key::Site(value.part),
            Self::Backups(_) => Key::Backups,
            Self::Notifier(notifier) => Key::Notifier(notifier.name.clone()),
            Self::Task(task) => Key::Task(task.id),
            Self::TaskText(text) => Key::TaskText(text.key),
            Self::Schedule(schedule) => Key::Schedule(schedule.key()),
            Self::Webhook(webhook) => Key::Webhook(webhook.agent.clone(), webhook.serial),
            Self::WebhookCounts(agent, _) => Key::WebhookCounts(agent.clone()),
            Self::Tenancy(tenancy) => Key::Tenancy(tenancy.fleet.clone()),
            Self::Grant(grant) => Key::Grant(grant.name.clone()),
            Self::Audit(entry) => Key::Audit(entry.serial),
            Self::MonthlyUsage(usage) => Key::MonthlyUsage(usage.day, usage.agent.clone()),
            Self::Usage(usage) => Key::Usage(usage.day, usage.agent.clone()),
            Self::Node(node) => Key::Node(node.id),
            Self::Fleet(fleet) => Key::Fleet(fleet.name.clone()),
            Self::Agent(agent) => Key::Agent(agent.id.clone()),
            Self::Token(token) => Key::Token(token.id.clone()),
            Self::Request(request) => Key::Request(request.id.clone()),
            Self::Quarantine(quarantine) => Key::Quarantine(quarantine.node, quarantine.block.base),
            Self::Event(event) => Key::Event(event.serial),
            Self::Purge(purge) => Key::Purge(purge.agent.clone()),
            Self::Bundle(bundle) => Key::Bundle(bundle.fleet.clone(), bundle.digest.clone()),
            Self::Home(home) => Key::Home(home.agent.clone()),
            Self::Secret(secret) => Key::Secret(secret.fleet.clone(), secret.name.clone()),
        }
    }
}
