//! Lists the kinds of records, each with its key. `state/tables.rs` gives each kind a table.

use alloc::{boxed::Box, string::String};

use fleet_types::{
    AgentId, Day, FleetName, GrantName, NodeId, NotifierName, RequestId, SecretName, TaskId,
    TokenId,
};

use crate::model::{
    Agent, AuditEntry, Backups, Bundle, Cluster, Event, Fleet, Grant, Home, JoinToken, Node,
    Notifier, Purge, Quarantine, RequestRecord, Schedule, ScheduleKey, Secret, SitePart, SiteValue,
    Task, TaskText, Tenancy, TextKey, Usage, Webhook, WebhookCounts,
};

/// Makes each row a variant of [`Record`] and of [`Key`].
///
/// After `by`, a row has the type and the value of each part of its key. A row without `by` is a
/// record that exists only once.
macro_rules! records {
    ($(
        $(#[$doc:meta])+
        $kind:ident($($name:tt: $content:ty),+) $(by ($($part:ty = $value:expr),+))?,
    )+) => {
        /// A record of any type, which is the unit of storage and of snapshots.
        ///
        /// A starting node moves hundreds of thousands of records, so the large ones are boxed.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[cfg_attr(test, derive(strum::IntoStaticStr, strum::VariantNames))]
        pub enum Record {
            $($(#[$doc])+ $kind($($content),+),)+
        }

        /// Identifies a record.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Key {
            $($(#[$doc])+ $kind $(($($part),+))?,)+
        }

        impl Record {
            /// Returns the key that identifies the record.
            pub fn key(&self) -> Key {
                match self {
                    $(Self::$kind($($name),+) => Key::$kind $(($($value),+))?,)+
                }
            }
        }
    };
}

records! {
    /// The cluster.
    Cluster(_: Cluster),
    /// A node.
    Node(it: Box<Node>) by (NodeId = it.id),
    /// A fleet.
    Fleet(it: Box<Fleet>) by (FleetName = it.name.clone()),
    /// An agent.
    Agent(it: Box<Agent>) by (AgentId = it.id.clone()),
    /// A join token.
    Token(it: JoinToken) by (TokenId = it.id.clone()),
    /// A remembered request.
    Request(it: RequestRecord) by (RequestId = it.id.clone()),
    /// A block of ports that agents cannot have, by its node and its first port.
    Quarantine(it: Quarantine) by (NodeId = it.node, u16 = it.block.base),
    /// An event, by its serial number.
    Event(it: Box<Event>) by (u64 = it.serial),
    /// The location of a deleted agent's HOME, by the agent's name.
    Home(it: Home) by (AgentId = it.agent.clone()),
    /// A secret, by its fleet and its name.
    Secret(it: Secret) by (FleetName = it.fleet.clone(), SecretName = it.name.clone()),
    /// Files or variables that agents get, by their fleet and their digest.
    Bundle(it: Bundle) by (FleetName = it.fleet.clone(), String = it.digest.clone()),
    /// An order to erase the files of a name.
    Purge(it: Purge) by (AgentId = it.agent.clone()),
    /// The target of the backups, and their latest results.
    Backups(_: Box<Backups>),
    /// A grant.
    Grant(it: Box<Grant>) by (GrantName = it.name.clone()),
    /// An entry of the audit, by its serial number.
    Audit(it: Box<AuditEntry>) by (u64 = it.serial),
    /// The tokens that an agent used on one day.
    Usage(it: Usage) by (Day = it.day, AgentId = it.agent.clone()),
    /// The sums of an agent's old days of one month, as one run on the first day of the month.
    MonthlyUsage(it: Usage) by (Day = it.day, AgentId = it.agent.clone()),
    /// A notifier.
    Notifier(it: Notifier) by (NotifierName = it.name.clone()),
    /// A task.
    Task(it: Box<Task>) by (TaskId = it.id),
    /// A prompt or a result.
    TaskText(it: TaskText) by (TextKey = it.key),
    /// A schedule.
    Schedule(it: Box<Schedule>) by (ScheduleKey = it.key()),
    /// A stored webhook, by its agent and its serial number.
    Webhook(it: Webhook) by (AgentId = it.agent.clone(), u64 = it.serial),
    /// The counts of an agent's webhooks.
    WebhookCounts(agent: AgentId, _: Box<WebhookCounts>) by (AgentId = agent.clone()),
    /// The facts about the name of a fleet.
    Tenancy(it: Box<Tenancy>) by (FleetName = it.fleet.clone()),
    /// A part of the domain's settings.
    Site(it: SiteValue) by (SitePart = it.part),
}
