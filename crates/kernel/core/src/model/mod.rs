//! The records of the state machine: plain data, with nothing derived from it.
//!
//! Each record carries the revision of its last change. Read `cluster/node.rs` and
//! `agents/agent.rs` first. `record.rs` lists all kinds of records.
//!
//! May import: `rules`.

mod agents;
mod cluster;
mod homes;
mod hosting;
mod record;
mod rollouts;
mod tasks;

pub use agents::{
    agent::{Agent, Desired, Evidence, Home, Lifecycle, PendingReason, Placement, Predecessor},
    fleet::{Fleet, Wants},
    setup::{Build, Setup},
    spec::{AgentSpec, Idle, Network},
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
pub use record::{Key, Record};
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
