//! Holds one table for each kind of record, and converts between tables and [`Record`]s.
//!
//! Every function here names every kind, without `..` and without a catch-all arm, so that the
//! compiler shows each place that a new kind needs.

use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};

use fleet_types::{
    AgentId, Day, FleetName, GrantName, NodeId, NotifierName, RequestId, SecretName, TaskId,
    TokenId,
};

use crate::{
    model::{
        Agent, AuditEntry, Backups, Bundle, Cluster, Event, Fleet, Grant, Home, JoinToken, Key,
        Node, Notifier, Purge, Quarantine, Record, RequestRecord, Schedule, ScheduleKey, Secret,
        SitePart, SiteValue, Task, TaskText, Tenancy, TextKey, Usage, Webhook, WebhookCounts,
    },
    state::table::Table,
};

/// Everything that a voter stores of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tables {
    pub(super) cluster: Table<(), Cluster>,
    pub(super) backups: Table<(), Box<Backups>>,
    pub(super) nodes: Table<NodeId, Node>,
    pub(super) fleets: Table<FleetName, Fleet>,
    // Boxed, because a map that only grows at its end leaves half of each leaf empty.
    pub(super) agents: Table<AgentId, Box<Agent>>,
    pub(super) tokens: Table<TokenId, JoinToken>,
    pub(super) requests: Table<RequestId, RequestRecord>,
    pub(super) quarantine: Table<(NodeId, u16), Quarantine>,
    pub(super) events: Table<u64, Box<Event>>,
    pub(super) homes: Table<AgentId, Home>,
    pub(super) bundles: Table<(FleetName, String), Bundle>,
    pub(super) secrets: Table<(FleetName, SecretName), Secret>,
    pub(super) purges: Table<AgentId, Purge>,
    pub(super) grants: Table<GrantName, Box<Grant>>,
    pub(super) audit: Table<u64, Box<AuditEntry>>,
    pub(super) usage: Table<(Day, AgentId), Usage>,
    pub(super) monthly_usage: Table<(Day, AgentId), Usage>,
    pub(super) notifiers: Table<NotifierName, Notifier>,
    pub(super) site: Table<SitePart, SiteValue>,
    pub(super) tasks: Table<TaskId, Box<Task>>,
    pub(super) texts: Table<TextKey, TaskText>,
    pub(super) schedules: Table<ScheduleKey, Box<Schedule>>,
    pub(super) webhooks: Table<(AgentId, u64), Webhook>,
    pub(super) tenancies: Table<FleetName, Tenancy>,
    pub(super) webhook_counts: Table<AgentId, Box<WebhookCounts>>,
}

impl Tables {
    /// Sorts stored records, which may come in any order, into their tables.
    #[expect(clippy::too_many_lines, reason = "three lines a kind of record")]
    pub(super) fn restore(records: impl IntoIterator<Item = Record>) -> Self {
        let mut cluster = Vec::new();
        let mut backups = Vec::new();
        let mut nodes = Vec::new();
        let mut fleets = Vec::new();
        let mut agents: Vec<(AgentId, Box<Agent>)> = Vec::new();
        let mut tokens = Vec::new();
        let mut requests = Vec::new();
        let mut quarantine = Vec::new();
        let mut events = Vec::new();
        let mut homes = Vec::new();
        let mut bundles = Vec::new();
        let mut secrets = Vec::new();
        let mut purges = Vec::new();
        let mut grants = Vec::new();
        let mut audit = Vec::new();
        let mut usage = Vec::new();
        let mut monthly_usage: Vec<((Day, AgentId), Usage)> = Vec::new();
        let mut notifiers = Vec::new();
        let mut site = Vec::new();
        let mut tasks = Vec::new();
        let mut texts = Vec::new();
        let mut schedules = Vec::new();
        let mut webhooks: Vec<((AgentId, u64), Webhook)> = Vec::new();
        let mut webhook_counts: Vec<(AgentId, Box<WebhookCounts>)> = Vec::new();
        let mut tenancies: Vec<(FleetName, Tenancy)> = Vec::new();
        for record in records {
            match record {
                Record::Cluster(it) => cluster.push(((), it)),
                Record::Backups(it) => backups.push(((), it)),
                Record::Node(it) => nodes.push((it.id, *it)),
                Record::Fleet(it) => fleets.push((it.name.clone(), *it)),
                Record::Agent(mut it) => {
                    // Equal neighbours share their specification, which saves memory.
                    if let Some((_, last)) = agents.last().filter(|(_, last)| last.spec == it.spec)
                    {
                        it.spec = last.spec.clone();
                    }
                    agents.push((it.id.clone(), it));
                }
                Record::Token(it) => tokens.push((it.id.clone(), it)),
                Record::Request(it) => requests.push((it.id.clone(), it)),
                Record::Quarantine(it) => quarantine.push(((it.node, it.block.base), it)),
                Record::Event(it) => events.push((it.serial, it)),
                Record::Home(it) => homes.push((it.agent.clone(), it)),
                Record::Bundle(it) => bundles.push(((it.fleet.clone(), it.digest.clone()), it)),
                Record::Secret(it) => secrets.push(((it.fleet.clone(), it.name.clone()), it)),
                Record::Tenancy(it) => tenancies.push((it.fleet.clone(), *it)),
                Record::Purge(it) => purges.push((it.agent.clone(), it)),
                Record::Grant(it) => grants.push((it.name.clone(), it)),
                Record::Audit(it) => audit.push((it.serial, it)),
                Record::Notifier(it) => notifiers.push((it.name.clone(), it)),
                Record::Site(it) => site.push((it.part, it)),
                Record::Task(it) => tasks.push((it.id, it)),
                Record::TaskText(it) => texts.push((it.key, it)),
                Record::Schedule(it) => schedules.push((it.key(), it)),
                Record::Webhook(it) => webhooks.push(((it.agent.clone(), it.serial), it)),
                Record::WebhookCounts(agent, it) => webhook_counts.push((agent, it)),
                Record::Usage(it) => usage.push(((it.day, it.agent.clone()), it)),
                Record::MonthlyUsage(it) => monthly_usage.push(((it.day, it.agent.clone()), it)),
            }
        }
        Self {
            cluster: Table::restore(cluster),
            backups: Table::restore(backups),
            nodes: Table::restore(nodes),
            fleets: Table::restore(fleets),
            agents: Table::restore(agents),
            tokens: Table::restore(tokens),
            requests: Table::restore(requests),
            quarantine: Table::restore(quarantine),
            events: Table::restore(events),
            homes: Table::restore(homes),
            bundles: Table::restore(bundles),
            secrets: Table::restore(secrets),
            purges: Table::restore(purges),
            grants: Table::restore(grants),
            audit: Table::restore(audit),
            usage: Table::restore(usage),
            monthly_usage: Table::restore(monthly_usage),
            notifiers: Table::restore(notifiers),
            site: Table::restore(site),
            tasks: Table::restore(tasks),
            texts: Table::restore(texts),
            schedules: Table::restore(schedules),
            webhooks: Table::restore(webhooks),
            tenancies: Table::restore(tenancies),
            webhook_counts: Table::restore(webhook_counts),
        }
    }

    /// Returns every record except for events, which the digest treats separately.
    pub(super) fn records_but_events(&self) -> impl Iterator<Item = Record> {
        let Self {
            cluster,
            backups,
            nodes,
            fleets,
            agents,
            tokens,
            requests,
            quarantine,
            events: _,
            homes,
            bundles,
            secrets,
            purges,
            grants,
            audit,
            usage,
            monthly_usage,
            notifiers,
            site,
            tasks,
            texts,
            schedules,
            webhooks,
            tenancies,
            webhook_counts,
        } = self;
        core::iter::empty()
            .chain(cluster.values().cloned().map(Record::Cluster))
            .chain(nodes.values().cloned().map(Box::new).map(Record::Node))
            .chain(fleets.values().cloned().map(Box::new).map(Record::Fleet))
            .chain(agents.values().cloned().map(Record::Agent))
            .chain(tokens.values().cloned().map(Record::Token))
            .chain(requests.values().cloned().map(Record::Request))
            .chain(quarantine.values().cloned().map(Record::Quarantine))
            .chain(homes.values().cloned().map(Record::Home))
            .chain(bundles.values().cloned().map(Record::Bundle))
            .chain(secrets.values().cloned().map(Record::Secret))
            .chain(purges.values().cloned().map(Record::Purge))
            .chain(backups.values().cloned().map(Record::Backups))
            .chain(grants.values().cloned().map(Record::Grant))
            .chain(audit.values().cloned().map(Record::Audit))
            .chain(usage.values().cloned().map(Record::Usage))
            .chain(monthly_usage.values().cloned().map(Record::MonthlyUsage))
            .chain(notifiers.values().cloned().map(Record::Notifier))
            .chain(site.values().cloned().map(Record::Site))
            .chain(tasks.values().cloned().map(Record::Task))
            .chain(texts.values().cloned().map(Record::TaskText))
            .chain(schedules.values().cloned().map(Record::Schedule))
            .chain(webhooks.values().cloned().map(Record::Webhook))
            .chain(tenancies.values().cloned().map(Box::new).map(Record::Tenancy))
            .chain(
                webhook_counts.iter().map(|(id, it)| Record::WebhookCounts(id.clone(), it.clone())),
            )
    }

    /// Returns the record with this key.
    pub(super) fn record(&self, key: &Key) -> Option<Record> {
        match key {
            Key::Cluster => self.cluster.get(&()).cloned().map(Record::Cluster),
            Key::Backups => self.backups.get(&()).cloned().map(Record::Backups),
            Key::Node(id) => self.nodes.get(id).cloned().map(Box::new).map(Record::Node),
            Key::Fleet(name) => self.fleets.get(name).cloned().map(Box::new).map(Record::Fleet),
            Key::Agent(id) => self.agents.get(id).cloned().map(Record::Agent),
            Key::Grant(name) => self.grants.get(name).cloned().map(Record::Grant),
            Key::Notifier(name) => self.notifiers.get(name).cloned().map(Record::Notifier),
            Key::Site(part) => self.site.get(part).cloned().map(Record::Site),
            Key::Task(id) => self.tasks.get(id).cloned().map(Record::Task),
            Key::TaskText(key) => self.texts.get(key).cloned().map(Record::TaskText),
            Key::Schedule(key) => self.schedules.get(key).cloned().map(Record::Schedule),
            Key::Webhook(agent, serial) => {
                self.webhooks.get(&(agent.clone(), *serial)).cloned().map(Record::Webhook)
            }
            Key::WebhookCounts(id) => {
                self.webhook_counts.get(id).map(|it| Record::WebhookCounts(id.clone(), it.clone()))
            }
            Key::Audit(serial) => self.audit.get(serial).cloned().map(Record::Audit),
            Key::Usage(day, agent) => {
                self.usage.get(&(*day, agent.clone())).cloned().map(Record::Usage)
            }
            Key::MonthlyUsage(day, agent) => {
                self.monthly_usage.get(&(*day, agent.clone())).cloned().map(Record::MonthlyUsage)
            }
            Key::Token(id) => self.tokens.get(id).cloned().map(Record::Token),
            Key::Request(id) => self.requests.get(id).cloned().map(Record::Request),
            Key::Quarantine(node, base) => {
                self.quarantine.get(&(*node, *base)).cloned().map(Record::Quarantine)
            }
            Key::Event(serial) => self.events.get(serial).cloned().map(Record::Event),
            Key::Home(agent) => self.homes.get(agent).cloned().map(Record::Home),
            Key::Tenancy(fleet) => {
                self.tenancies.get(fleet).cloned().map(Box::new).map(Record::Tenancy)
            }
            Key::Purge(agent) => self.purges.get(agent).cloned().map(Record::Purge),
            Key::Bundle(fleet, digest) => {
                self.bundles.get(&(fleet.clone(), digest.clone())).cloned().map(Record::Bundle)
            }
            Key::Secret(fleet, name) => {
                self.secrets.get(&(fleet.clone(), name.clone())).cloned().map(Record::Secret)
            }
        }
    }

    /// Returns the keys of all records that changed since the last call.
    pub(super) fn take_changed(&mut self) -> BTreeSet<Key> {
        let Self {
            cluster,
            backups,
            nodes,
            fleets,
            agents,
            tokens,
            requests,
            quarantine,
            events,
            homes,
            bundles,
            secrets,
            purges,
            grants,
            audit,
            usage,
            monthly_usage,
            notifiers,
            site,
            tasks,
            texts,
            schedules,
            webhooks,
            tenancies,
            webhook_counts,
        } = self;
        let mut keys = Vec::new();
        keys.extend(cluster.take_changed().map(|()| Key::Cluster));
        keys.extend(backups.take_changed().map(|()| Key::Backups));
        keys.extend(nodes.take_changed().map(Key::Node));
        keys.extend(fleets.take_changed().map(Key::Fleet));
        keys.extend(agents.take_changed().map(Key::Agent));
        keys.extend(tokens.take_changed().map(Key::Token));
        keys.extend(requests.take_changed().map(Key::Request));
        keys.extend(quarantine.take_changed().map(|(node, base)| Key::Quarantine(node, base)));
        keys.extend(events.take_changed().map(Key::Event));
        keys.extend(homes.take_changed().map(Key::Home));
        keys.extend(bundles.take_changed().map(|(fleet, digest)| Key::Bundle(fleet, digest)));
        keys.extend(secrets.take_changed().map(|(fleet, name)| Key::Secret(fleet, name)));
        keys.extend(purges.take_changed().map(Key::Purge));
        keys.extend(grants.take_changed().map(Key::Grant));
        keys.extend(audit.take_changed().map(Key::Audit));
        keys.extend(usage.take_changed().map(|(day, agent)| Key::Usage(day, agent)));
        keys.extend(monthly_usage.take_changed().map(|(day, agent)| Key::MonthlyUsage(day, agent)));
        keys.extend(notifiers.take_changed().map(Key::Notifier));
        keys.extend(site.take_changed().map(Key::Site));
        keys.extend(tasks.take_changed().map(Key::Task));
        keys.extend(texts.take_changed().map(Key::TaskText));
        keys.extend(schedules.take_changed().map(Key::Schedule));
        keys.extend(webhooks.take_changed().map(|(agent, serial)| Key::Webhook(agent, serial)));
        keys.extend(webhook_counts.take_changed().map(Key::WebhookCounts));
        keys.extend(tenancies.take_changed().map(Key::Tenancy));
        keys.into_iter().collect()
    }
}
