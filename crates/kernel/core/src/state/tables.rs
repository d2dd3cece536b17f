//! Holds one table for each kind of record, and converts between tables and [`Record`]s.

use alloc::{boxed::Box, collections::BTreeSet, string::String, sync::Arc, vec::Vec};

use fleet_types::{
    AgentId, Day, FleetName, GrantName, NodeId, NotifierName, RequestId, SecretName, TaskId,
    TokenId,
};

use crate::{
    model::{
        Agent, AgentSpec, AuditEntry, Backups, Bundle, Cluster, Event, Fleet, Grant, Home,
        JoinToken, Key, Node, Notifier, Purge, Quarantine, Record, RequestRecord, Schedule,
        ScheduleKey, Secret, SitePart, SiteValue, Task, TaskText, Tenancy, TextKey, Usage, Webhook,
        WebhookCounts,
    },
    state::table::Table,
};

/// Makes each row a field of [`Tables`]. A kind of record does not compile until it has a row.
///
/// After `for`, a row has the pattern of its [`Key`]. `with` names a part of the key that the
/// [`Record`] has in front of the table's value.
macro_rules! tables {
    ($(
        $table:ident: Table<$key:ty, $value:ty>
            for $kind:ident $(($($part:ident),+))? $(with $extra:ident)?,
    )+) => {
        /// Everything that a voter stores of the state.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(super) struct Tables {
            $(pub(super) $table: Table<$key, $value>,)+
        }

        #[allow(unused_parens, reason = "a key of one part is no tuple")]
        impl Tables {
            /// Sorts stored records, which may come in any order, into their tables.
            pub(super) fn restore(records: impl IntoIterator<Item = Record>) -> Self {
                $(let mut $table: Vec<($key, $value)> = Vec::new();)+
                for record in with_shared_specs(records) {
                    match (record.key(), record) {
                        $((Key::$kind $(($($part),+))?, Record::$kind(.., value)) => {
                            $table.push((($($($part),+)?), value.into_row()));
                        })+
                        _ => unreachable!("a key has the kind of its record"),
                    }
                }
                Self { $($table: Table::restore($table),)+ }
            }

            /// Returns every record except for events, which the digest treats separately.
            #[allow(unused_variables, reason = "most values contain their key")]
            pub(super) fn records_but_events(&self) -> impl Iterator<Item = Record> {
                let records = core::iter::empty();
                $(
                    let of_table = self.$table.iter().map(|(($($($part),+)?), value)| {
                        Record::$kind($($extra.clone(),)? value.clone().into())
                    });
                    // Unlike a filter, this leaves the table of events after its first record.
                    let of_table = of_table.take_while(|it| !matches!(it, Record::Event(_)));
                    let records = records.chain(of_table);
                )+
                records
            }

            /// Returns the record with this key.
            pub(super) fn record(&self, key: &Key) -> Option<Record> {
                match key {
                    $(Key::$kind $(($($part),+))? => {
                        let value: &$value = self.$table.get(&($($($part.clone()),+)?))?;
                        Some(Record::$kind($($extra.clone(),)? value.clone().into()))
                    })+
                }
            }

            /// Returns the keys of all records that changed since the last call.
            pub(super) fn take_changed(&mut self) -> BTreeSet<Key> {
                let mut keys = Vec::new();
                $(for ($($($part),+)?) in self.$table.take_changed() {
                    keys.push(Key::$kind $(($($part),+))?);
                })+
                keys.into_iter().collect()
            }
        }
    };
}

// The digest of the state depends on the order of these rows.
tables! {
    cluster: Table<(), Cluster> for Cluster,
    nodes: Table<NodeId, Node> for Node(id),
    fleets: Table<FleetName, Fleet> for Fleet(name),
    // Boxed, because a map that only grows at its end leaves half of each leaf empty.
    agents: Table<AgentId, Box<Agent>> for Agent(id),
    tokens: Table<TokenId, JoinToken> for Token(id),
    requests: Table<RequestId, RequestRecord> for Request(id),
    quarantine: Table<(NodeId, u16), Quarantine> for Quarantine(node, first_port),
    events: Table<u64, Box<Event>> for Event(serial),
    homes: Table<AgentId, Home> for Home(agent),
    bundles: Table<(FleetName, String), Bundle> for Bundle(fleet, digest),
    secrets: Table<(FleetName, SecretName), Secret> for Secret(fleet, name),
    purges: Table<AgentId, Purge> for Purge(agent),
    backups: Table<(), Box<Backups>> for Backups,
    grants: Table<GrantName, Box<Grant>> for Grant(name),
    audit: Table<u64, Box<AuditEntry>> for Audit(serial),
    usage: Table<(Day, AgentId), Usage> for Usage(day, agent),
    monthly_usage: Table<(Day, AgentId), Usage> for MonthlyUsage(day, agent),
    notifiers: Table<NotifierName, Notifier> for Notifier(name),
    site: Table<SitePart, SiteValue> for Site(part),
    tasks: Table<TaskId, Box<Task>> for Task(id),
    texts: Table<TextKey, TaskText> for TaskText(key),
    schedules: Table<ScheduleKey, Box<Schedule>> for Schedule(key),
    webhooks: Table<(AgentId, u64), Webhook> for Webhook(agent, serial),
    tenancies: Table<FleetName, Tenancy> for Tenancy(fleet),
    webhook_counts: Table<AgentId, Box<WebhookCounts>> for WebhookCounts(agent) with agent,
}

/// Lets consecutive agents with equal specifications share one, which saves memory.
fn with_shared_specs(records: impl IntoIterator<Item = Record>) -> impl Iterator<Item = Record> {
    let mut last: Option<Arc<AgentSpec>> = None;
    records.into_iter().map(move |mut record| {
        if let Record::Agent(agent) = &mut record {
            match &last {
                Some(spec) if *spec == agent.spec => agent.spec = spec.clone(),
                _ => last = Some(agent.spec.clone()),
            }
        }
        record
    })
}

/// Turns the content of a [`Record`] into the value of its table, which may lack the record's box.
trait IntoRow<Row> {
    fn into_row(self) -> Row;
}

impl<Row> IntoRow<Row> for Row {
    fn into_row(self) -> Row {
        self
    }
}

impl<Row> IntoRow<Row> for Box<Row> {
    fn into_row(self) -> Row {
        *self
    }
}
