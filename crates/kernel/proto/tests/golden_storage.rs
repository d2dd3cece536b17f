//! Stored bytes of every kind of record and command.
//!
//! Every later build must decode these bytes, so the file only ever grows.
//! `UPDATE=1 cargo test -p fleet-proto` adds new bytes.

#![allow(clippy::unwrap_used, clippy::too_many_lines, reason = "a test may")]

#[path = "golden_storage/allowed_hosts.rs"]
mod allowed_hosts;
#[path = "golden_storage/backups.rs"]
mod backups;
#[path = "golden_storage/bills.rs"]
mod bills;
#[path = "golden_storage/bots.rs"]
mod bots;
#[path = "golden_storage/bounds.rs"]
mod bounds;
#[path = "golden_storage/changes.rs"]
mod changes;
#[path = "golden_storage/commands.rs"]
mod commands;
#[path = "golden_storage/compatibility.rs"]
mod compatibility;
#[path = "golden_storage/healing.rs"]
mod healing;
#[path = "golden_storage/hosting.rs"]
mod hosting;
#[path = "golden_storage/lives.rs"]
mod lives;
#[path = "golden_storage/outcomes.rs"]
mod outcomes;
#[path = "golden_storage/protections.rs"]
mod protections;
#[path = "golden_storage/replacements.rs"]
mod replacements;
#[path = "golden_storage/reseal.rs"]
mod reseal;
#[path = "golden_storage/routes.rs"]
mod routes;
#[path = "golden_storage/separation.rs"]
mod separation;
#[path = "golden_storage/setup.rs"]
mod setup;
#[path = "golden_storage/site.rs"]
mod site;
#[path = "golden_storage/tasks.rs"]
mod tasks;
#[path = "golden_storage/team.rs"]
mod team;
#[path = "golden_storage/webhooks.rs"]
mod webhooks;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    fs,
    sync::Arc,
};

use fleet_core as core;
use fleet_core::Operation as Op;
use fleet_proto::convert::storage::{
    Malformed, decode_batch, decode_record, encode_batch, encode_key, encode_record,
};
use fleet_types::{
    AgentClass, AgentId, Epoch, Generation, Labels, LeaseProfile, NodeId, PortBlock, PortRange,
    ResourceLimits, Resources, Revision, SecretName, Timestamp,
};
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};

use self::commands::{
    operations, operations_of_rules_9, operations_with_bundles, operations_with_one_new_field,
};

/// Descriptors of the messages that the voters of the last release know.
const LAST_RELEASE: &[u8] = include_bytes!("../../../../cluster-tests/fixtures/api-2d8ede4.bin");

fn address() -> core::NodeAddress {
    let at = |port| format!("192.0.2.1:{port}");
    core::NodeAddress { api: at(7400), peer: at(7401), lease: at(7402) }
}

fn labels() -> Labels {
    Labels::new([("rack".to_owned(), "r1".to_owned())]).unwrap()
}

fn report() -> core::NodeReport {
    core::NodeReport {
        port_range: PortRange::new(10_240, 32_767).unwrap(),
        runtimes: BTreeMap::from([("exec".parse().unwrap(), "-".to_owned())]),
        older_versions: BTreeMap::new(),
        capacity: Resources { memory_bytes: 1 << 36, cpu_millis: 16_000, resting_memory_bytes: 0 },
        disk_bytes: 1 << 40,
        swap_bytes: 0,
        labels: labels(),
        version: "0.1.0".into(),
        boot: "boot".into(),
        rules: 1,
        degraded: vec!["no Landlock".into()],
        unfit: vec!["its clock".into()],
    }
}

fn bundle() -> core::model::Bundle {
    let (path, content) = ("workspace/SOUL.md".into(), b"Be kind.".to_vec());
    core::model::Bundle {
        fleet: "shop".parse().unwrap(),
        digest: "0f".into(),
        files: [core::model::BundleFile { path, content, once: true, executable: true }].into(),
        compressed: None,
        environment: [("TZ".into(), "UTC".into())].into(),
        stored: Timestamp(17),
    }
}

fn spec() -> core::AgentSpec {
    core::AgentSpec {
        runtime: "exec".parse().unwrap(),
        config: "{}".into(),
        description: Default::default(),
        command: vec!["/bin/sleep".into(), "1".into()],
        environment: Box::new([("A".to_owned(), "b".to_owned())]),
        secret_environment: Box::default(),
        secrets: Box::default(),
        files: String::new(),
        shared: core::model::Shared::default(),
        public_paths: Box::default(),
        stored_paths: Box::default(),
        limit_senders: false,
        public_sockets: Box::default(),
        host_names: Box::default(),
        open_ports: Box::default(),
        bot: None,
        setup: None,
        build: None,
        ports: 16,
        labels: labels(),
        limits: ResourceLimits {
            memory_bytes: 1 << 30,
            cpu_millis: 500,
            processes: 64,
            open_files: 1024,
            home_bytes: 1 << 33,
            log_bytes: 1 << 20,
        },
        class: AgentClass::Pinned,
        priority: -7,
        wants: wants(),
        model: String::new(),
        network: core::model::Network::All,
        allowed_hosts: None,
        idle: None,
        idle_after_seconds: 0,
        tokens_per_day: 0,
        quota: core::model::Quota::default(),
    }
}

fn versions(versions: &[&str]) -> core::InstalledRuntimes {
    let versions = versions.iter().map(ToString::to_string).collect();
    BTreeMap::from([("openclaw".parse().unwrap(), versions)])
}

fn wants() -> core::Wants {
    core::Wants {
        requests: Resources { memory_bytes: 1 << 29, cpu_millis: 100, resting_memory_bytes: 0 },
        node_labels: labels(),
        runtime_version: Some("2026.9.6".parse().unwrap()),
        version: None,
        distinct_nodes: true,
        spread_by: Some("zone".into()),
        home: core::HomePolicy { mode: Some(core::HomeMode::Exact), age_max_s: 90 },
    }
}

fn placement_policy() -> core::PlacementPolicy {
    core::PlacementPolicy {
        memory_percent: 120,
        cpu_percent: 400,
        rebalance: false,
        moves_max: 4,
        voters: 5,
        voters_spread_by: Some("rack".into()),
    }
}

fn homes() -> core::HomePlan {
    let source = core::HomeSource {
        node: NodeId(6),
        behind_ms: 3_100,
        number: fleet_types::StateNumber::default(),
    };
    core::HomePlan {
        losses: [].into(),
        sources: [(agent(), source)].into(),
        waiting: [("shop/mail".parse().unwrap(), core::PendingReason::HomeOld)].into(),
    }
}

fn secrets() -> Vec<SecretName> {
    vec!["openai".parse().unwrap()]
}

fn agent() -> AgentId {
    "shop/support".parse().unwrap()
}

fn quarantine(cause: core::QuarantineCause) -> core::Record {
    let (node, block) = (NodeId(5), PortBlock { base: 10_240, size: 16 });
    let (since, revision) = (Timestamp(9), Revision(11));
    core::Record::Quarantine(core::Quarantine { node, block, cause, since, revision })
}

fn event(what: core::EventKind) -> core::Record {
    let (at, revision, node) = (Timestamp(9), Revision(11), Some(NodeId(5)));
    let event = core::Event { serial: 3, at, revision, node, agent: Some(agent()), what };
    core::Record::Event(Box::new(event))
}

fn happenings() -> Vec<core::EventKind> {
    use core::EventKind;
    let evidence = core::Evidence::LeaseExpired { waited_ms: 6_701 };
    vec![
        EventKind::AgentPlaced { generation: Generation(3), evidence: evidence.clone() },
        EventKind::AgentPending { reason: core::PendingReason::NoMemory },
        EventKind::AgentEvicted { cause: core::Cause::Rebalance },
        EventKind::AgentKept,
        EventKind::AgentDeleted,
        EventKind::HomeLeftBehind,
        EventKind::HomeCopyUsed {
            copy: NodeId(6),
            former: NodeId(5),
            behind_ms: 3_100,
            is_whole: false,
        },
        EventKind::HomeAccepted,
        EventKind::NodeAdmitted { role: core::Role::Voter },
        EventKind::NodeRegistered { epoch: Epoch(4) },
        EventKind::NodeFenced { evidence, agents: 7 },
        EventKind::NodeScheduling { schedulable: core::Schedulable::Cordoned },
        EventKind::NodeRemoved { name: "n3".into() },
        EventKind::RoleChanged { role: core::Role::Voter, cause: core::RoleCause::VoterGone },
        EventKind::NodeHeld { lease_ms: 30_000 },
        EventKind::FleetPurged { fleet: agent().fleet },
        EventKind::HoldEnded,
        EventKind::PortsQuarantined {
            block: PortBlock { base: 10_240, size: 16 },
            by: "nginx".into(),
        },
        EventKind::PortsReleased { block: PortBlock { base: 10_240, size: 16 } },
        EventKind::AgentRunsTwice {
            generation: Generation(3),
            start: 2,
            former: Some((NodeId(5), Generation(2))),
            line: "conflict".into(),
        },
        EventKind::AgentParked { start: 2, why: "exit code 78".into() },
        EventKind::AgentRestarted { start: 2, why: "exit code 1".into() },
        EventKind::HomeLost,
        EventKind::NewerStateFound,
        EventKind::Outage { length_ms: 120_000, agents: 204 },
        EventKind::AgentEnded { outage_ms: 120_000 },
        EventKind::NodeNews(core::model::NodeNews::Rebooted),
    ]
}

fn records() -> Vec<core::Record> {
    let placement = core::Placement {
        node: NodeId(5),
        block: PortBlock { base: 10_240, size: 16 },
        evicting: true,
        next: Some(NodeId(6)),
        taken_by: Some("nginx".into()),
        parked: Some(Box::new((Revision(8), Epoch(4)))),
        restarted: Timestamp(10),
        evidence: core::Evidence::LeaseExpired { waited_ms: 6_701 },
        placed: Timestamp(9),
        home: Some(NodeId(4)),
        expects_home: false,
        home_number: fleet_types::StateNumber::default(),
        chosen: None,
        home_lost: Timestamp(0),
        is_trial_over: false,
        finish_by: Timestamp(0),
    };
    let placed = core::Agent {
        id: agent(),
        spec: Arc::new(spec()),
        desired: core::Desired::Running,
        lifecycle: core::Lifecycle::Live,
        restarts: 2,
        uid: 2_000_000,
        generation: Generation(3),
        placement: Some(placement),
        pending: None,
        evidence: core::Evidence::First,
        streak: None,
        writes: None,
        troubles: None,
        former: Some((NodeId(4), Generation(2))),
        left: Timestamp(7),
        takes_any_home: true,
        replacement: None,
        inherits: None,
        asked: Some(Arc::new(spec())),
        before: Some(Arc::new(spec())),
        edits: None,
        stated: Revision(6),
        rolled: Revision(5),
        base: Revision(4),
        base_before: Revision(3),
        upgraded: Timestamp(0),
        created: Timestamp(8),
        revision: Revision(10),
    };
    let lost = core::Placement { home_lost: Timestamp(11), ..placed.placement.clone().unwrap() };
    let last = core::model::Predecessor { uid: 1_999_999, generation: Generation(2) };
    let heir = core::Agent { placement: Some(lost), inherits: Some(last), ..placed.clone() };
    let home = core::Home::on(agent(), NodeId(5), Revision(12));
    let pending = core::Agent {
        desired: core::Desired::Stopped,
        lifecycle: core::Lifecycle::Deleting,
        placement: None,
        pending: Some(core::PendingReason::NoPorts),
        evidence: core::Evidence::Asserted { by: "ops@desk".into() },
        former: None,
        ..placed.clone()
    };
    let of_version = core::AgentSpec {
        wants: core::Wants { version: Some("2026.9.6".parse().unwrap()), ..wants() },
        secret_environment: Box::new([("S".to_owned(), "openai".parse().unwrap())]),
        public_paths: Box::new([("/hooks/*".to_owned(), 1)]),
        ..spec()
    };
    let without_version = core::Agent {
        spec: Arc::new(of_version),
        pending: Some(core::PendingReason::NoVersion),
        upgraded: Timestamp(9),
        ..pending.clone()
    };
    vec![
        core::Record::Cluster(core::Cluster {
            id: "0123456789abcdef".parse().unwrap(),
            profile: LeaseProfile::Fast,
            next_uid: 2_000_001,
            moves: core::MovePolicy {
                rule: core::MoveRule::Never,
                lost_percent_max: 40,
                heals: true,
                retries_parked: false,
            },
            placement: placement_policy(),
            created: Timestamp(1),
            backed_up: Timestamp(9),
            recovery: core::Recovery {
                number: 2,
                awaited: [NodeId(5), NodeId(7)].into(),
                lapsed: [NodeId(6)].into(),
            },
            revision: Revision(2),
            certificates_ended: None,
            separates_fleets: false,
            compatibility: fleet_core::model::Compatibility::default(),
        }),
        core::Record::Node(Box::new(core::Node {
            id: NodeId(5),
            name: "n2".parse().unwrap(),
            address: address(),
            role: core::Role::Worker,
            may_vote: true,
            is_shut_down: false,
            is_revoked: false,
            health: core::model::Health::default(),
            storage: "s".into(),
            token: Some("0123456789ab".parse().unwrap()),
            status: core::NodeStatus::Fenced,
            schedulable: core::Schedulable::Draining,
            epoch: Epoch(4),
            hold: Some(core::Hold { lease_ms: 600_000, since: Revision(8), ending: true }),
            drain: Some(core::Drain { moves_max: 4, deadline: Some(Timestamp(77)) }),
            report: Some(report()),
            joined: Timestamp(3),
            revision: Revision(6),
        })),
        core::Record::Fleet(Box::new(core::Fleet {
            shared: core::model::Shared::default(),
            name: "shop".parse().unwrap(),
            config: "{}".into(),
            labels: labels(),
            wants: wants(),
            ports: 32,
            priority: 4,
            config_revision: Revision(6),
            rollouts: None,
            old_configs: [(Revision(0), "{}".into())].into(),
            old_secrets: [(Revision(0), vec!["hook".parse().unwrap()])].into(),
            change: Some(Box::new(core::Change {
                since: Revision(6),
                begun: Timestamp(9),
                at_once: 2,
                state: core::ChangeState::Stopped,
                why: "exit code 1".into(),
                before: core::FleetDefinition {
                    shared: core::model::Shared::default(),
                    config_revision: Revision(0),
                    labels: labels(),
                    wants: wants(),
                    ports: 32,
                    priority: 4,
                    secrets: secrets(),
                    models: core::model::Models::default(),
                },
            })),
            secrets: secrets(),
            created: Timestamp(4),
            revision: Revision(7),
            models: core::model::Models::default(),
            born: Revision(0),
        })),
        core::Record::Agent(Box::new(placed)),
        core::Record::Agent(Box::new(pending)),
        core::Record::Agent(Box::new(without_version)),
        core::Record::Token(core::JoinToken {
            id: "0123456789ab".parse().unwrap(),
            secret_sha256: [7; 32],
            role: core::Role::Voter,
            expires: Timestamp(99),
            uses_left: 2,
            created: Timestamp(5),
            revision: Revision(8),
        }),
        core::Record::Request(core::RequestRecord {
            id: "key".parse().unwrap(),
            fingerprint: 12,
            serial: 13,
            revision: Revision(14),
            at: Timestamp(15),
        }),
        core::Record::Agent(Box::new(heir)),
        core::Record::Home(core::Home { left: Timestamp(11), last, ..home.clone() }),
        core::Record::Home(home),
        core::Record::Purge(core::model::Purge {
            agent: agent(),
            below_uid: 2_000_001,
            nodes: [NodeId(5), NodeId(6)].into(),
            revision: Revision(12),
        }),
        core::Record::Bundle(bundle()),
        core::Record::Secret(core::Secret {
            fleet: "shop".parse().unwrap(),
            name: "openai".parse().unwrap(),
            version: 3,
            salt: vec![5; 32],
            sealed: vec![6; 20],
            set: Timestamp(16),
            revision: Revision(17),
            earlier: Vec::new(),
        }),
        backups::record(),
        backups::checked_record(),
        quarantine(core::QuarantineCause::Freed),
        quarantine(core::QuarantineCause::Foreign("nginx".into())),
    ]
    .into_iter()
    .chain(happenings().into_iter().map(event))
    .chain(healing::events().map(event))
    .chain(team::records())
    .chain([core::Record::MonthlyUsage(bills::usage())])
    .chain(tasks::records())
    .chain(webhooks::records())
    .chain([site::record()])
    .chain([bounds::record()])
    .collect()
}

/// Returns the records of a node that was shut down, and of an agent that expects its HOME.
fn records_with_flags() -> impl Iterator<Item = core::Record> {
    records().into_iter().filter_map(|mut record| {
        match &mut record {
            core::Record::Node(node) => node.is_shut_down = true,
            core::Record::Agent(agent) => agent.placement.as_mut()?.expects_home = true,
            _ => return None,
        }
        Some(record)
    })
}

fn agent_on_chosen_node() -> Option<core::Record> {
    records().into_iter().find_map(|record| {
        let core::Record::Agent(mut agent) = record else { return None };
        agent.placement.as_mut()?.chosen = Some(NodeId(1));
        Some(core::Record::Agent(agent))
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn decoded(bytes: &[u8]) -> Result<Vec<core::Command>, Malformed> {
    decode_batch(bytes)?.1.collect()
}

/// Returns the examples of operations. Those with an even number get a request id.
fn numbered_operations() -> Vec<(usize, Op)> {
    let all = operations().into_iter().chain(operations_of_rules_9()).enumerate();
    let all = all.chain(changes::operations().into_iter().enumerate());
    let all = all.chain(team::operations().into_iter().enumerate());
    let all = all.chain(tasks::operations().into_iter().enumerate());
    let all = all.chain(webhooks::operations().into_iter().enumerate());
    let all = all.chain(separation::operations().into_iter().enumerate());
    let all = all.chain(allowed_hosts::operations().into_iter().enumerate());
    let all = all.chain([(0, routes::operation()), (1, routes::plain_operation())]);
    let all = all.chain([(0, bots::operation()), (1, bots::forgetting())]);
    let all = all.chain([(2, bots::listening()), (2, routes::with_provider())]);
    let all = all.chain([(0, setup::operation()), (1, bounds::erasing().1)]);
    let all = all.chain((3..).zip(tasks::telling().1));
    let all = all.chain(tasks::approving().1.into_iter().enumerate());
    let all = all.chain(outcomes::operations().into_iter().enumerate());
    let all = all.chain(healing::operations().into_iter().enumerate());
    let all = all.chain(hosting::operations().into_iter().enumerate());
    let all = all.chain(replacements::operations().into_iter().enumerate());
    let all = all.chain(compatibility::operations().into_iter().enumerate());
    let all = all.chain(site::operations().into_iter().enumerate());
    let all = all.chain(reseal::operations().into_iter().enumerate());
    let all = all.chain(bills::operations().into_iter().enumerate());
    let all = all.chain(bounds::operations().into_iter().enumerate());
    let all = all.chain(tasks::with_details().1.into_iter().enumerate());
    let all = all.chain([(0, tasks::limited_schedule().1)]);
    let all = all.chain(tasks::with_queues().1.into_iter().enumerate());
    let choice = core::EvictAgents { agents: Vec::new(), cause: core::Cause::Choice };
    let all = all.chain([(0, Op::EvictAgents(choice)), (1, bots::embedding())]);
    let all = all
        .chain([(1, bots::greeting()), (1, bots::texting()), (1, bots::linking())])
        .chain((0..).zip(routes::of_rules_13()));
    let all = all.chain((0..).zip(bots::resting())).chain((0..).zip(webhooks::limited().1));
    let all = all.chain([(1, webhooks::with_sockets())]).chain((0..).zip(site::host_names().1));
    let all = all.chain([(1, bots::in_groups())]);
    let all = all.chain([(1, setup::building())]);
    let all = all.chain(compatibility::operations_with_keys().into_iter().enumerate());
    let all = all.chain(lives::operations().into_iter().enumerate());
    let all = all.chain(protections::operations().into_iter().enumerate());
    all.chain(operations_with_bundles().into_iter().enumerate()).collect()
}

fn orders() -> [core::Record; 3] {
    use core::model::AgentOrder::{Restart, Start, Stop};
    [Start, Stop, Restart].map(|order| event(core::EventKind::AgentOrdered(order)))
}

fn all_records() -> impl Iterator<Item = core::Record> {
    records()
        .into_iter()
        .chain(changes::records())
        .chain(records_with_flags())
        .chain(agent_on_chosen_node())
        .chain(team::changed_records())
        .chain(team::resting_records())
        .chain(bills::changed_record())
        .chain(separation::changed_record())
        .chain(healing::changed_records())
        .chain(outcomes::changed_records())
        .chain(replacements::changed_record())
        .chain(team::fleet_without_repeats())
        .chain(compatibility::changed_record())
        .chain(compatibility::migrated_records())
        .chain(orders())
        .chain(tasks::changed_records())
        .chain(tasks::with_queues().0)
        .chain([tasks::limited_schedule().0])
        .chain(hosting::records())
        .chain([tasks::with_details().0, tasks::telling().0, bounds::erasing().0])
        .chain([tasks::approving().0, webhooks::limited().0, site::host_names().0])
        .chain(webhooks::set_aside())
        .chain(lives::records())
        .chain(protections::records())
        .chain(bots::without_sandbox())
}

#[test]
fn stored_bytes_stay_what_they_are() {
    let mut lines = Vec::new();
    for record in all_records() {
        let bytes = encode_record(&record);
        assert_eq!(decode_record(&bytes).unwrap(), record);
        lines.push(format!("record {}", hex(&bytes)));
    }
    let file = std::env::var("CARGO_MANIFEST_DIR").unwrap() + "/tests/golden_storage.txt";
    let mut stored = fs::read_to_string(&file).unwrap_or_default();
    for (number, operation) in numbered_operations() {
        let request =
            (number % 2 == 0).then(|| core::Request { id: "key".parse().unwrap(), fingerprint: 1 });
        let newest = operation.min_rules();
        let audit = matches!(operation, Op::RecordAccess(_)).then(|| Box::new(team::note()));
        let by_admin = matches!(operation, Op::PurgeFleet(_));
        let if_ids = lives::ids_of(&operation);
        let commands = vec![core::Command {
            at: Timestamp(7),
            request,
            operation,
            audit,
            by_admin,
            planned_at: None,
            if_ids,
        }];
        // An older command keeps the version of its golden bytes.
        let is_golden = |rules: &u32| stored.contains(&hex(&encode_batch(*rules, &commands)));
        let rules = (8..newest).find(is_golden).unwrap_or(newest);
        let bytes = encode_batch(rules, &commands);
        assert_eq!(decode_batch(&bytes).unwrap().0, rules);
        assert_eq!(decoded(&bytes).unwrap(), commands);
        lines.push(format!("batch {}", hex(&bytes)));
    }
    for line in &lines {
        if !stored.lines().any(|old| old == line) {
            assert!(std::env::var_os("UPDATE").is_some(), "not in {file}: {line}");
            stored.push_str(line);
            stored.push('\n');
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&file, &stored).unwrap();
    }
    for line in stored.lines() {
        let (kind, bytes) = line.split_once(' ').unwrap();
        let bytes = unhex(bytes);
        match kind {
            "record" => drop(decode_record(&bytes).unwrap()),
            _ => drop(decoded(&bytes).unwrap()),
        }
    }
}

#[test]
fn foreign_bytes_are_refused() {
    assert!(decode_record(&[]).is_err());
    assert!(decode_record(&[0xff; 8]).is_err());
    assert!(decoded(&[0x0a, 0x02, 0x08, 0x01]).is_err(), "a command without operation");
    assert!(decoded(&[0x0a, 0x7f]).is_err(), "a command cut short");
    assert!(decoded(&[0x12, 0x00]).is_err(), "another field");
}

/// Decodes stored bytes as a build with these descriptors does.
fn dynamic(pool: &DescriptorPool, message: &str, bytes: &[u8]) -> DynamicMessage {
    let name = format!("fleet.internal.storage.v1.{message}");
    DynamicMessage::decode(pool.get_message_by_name(&name).unwrap(), bytes).unwrap()
}

/// Returns the stored message of a command, as a build with these descriptors reads it.
fn stored_command(pool: &DescriptorPool, operation: Op) -> DynamicMessage {
    let command = core::Command {
        at: Timestamp(7),
        request: None,
        operation,
        audit: None,
        by_admin: false,
        planned_at: None,
        if_ids: Vec::new(),
    };
    let batch = dynamic(pool, "Batch", &encode_batch(core::RULES, &[command]));
    let commands = batch.get_field_by_name("commands").unwrap();
    commands.as_list().unwrap()[0].as_message().unwrap().clone()
}

/// Asserts that each choice of the `oneof` in these messages is used by one of the messages.
fn assert_every_choice(messages: &[DynamicMessage]) {
    let oneof = messages[0].descriptor().oneofs().next().unwrap();
    for field in oneof.fields() {
        let is_used = messages.iter().any(|message| message.has_field(&field));
        assert!(is_used, "{} has no example in this file", field.full_name());
    }
}

#[test]
fn every_kind_and_every_command_has_golden_bytes() {
    let pool = DescriptorPool::decode(fleet_proto::DESCRIPTORS).unwrap();
    let record = |record| dynamic(&pool, "Record", &encode_record(&record));
    assert_every_choice(&records().into_iter().map(record).collect::<Vec<_>>());
    let command = |operation| stored_command(&pool, operation);
    let operations = operations().into_iter().chain(operations_of_rules_9());
    let operations = operations.chain(operations_with_bundles()).chain(team::operations());
    let operations = operations
        .chain(tasks::operations())
        .chain(webhooks::operations())
        .chain(site::operations())
        .chain(hosting::operations())
        .chain(separation::operations())
        .chain(healing::operations())
        .chain(outcomes::operations())
        .chain(tasks::telling().1)
        .chain(tasks::approving().1)
        .chain(replacements::operations())
        .chain(compatibility::operations())
        .chain(bounds::operations())
        .chain([bounds::erasing().1])
        .chain(protections::operations())
        .chain(reseal::operations());
    assert_every_choice(&operations.map(command).collect::<Vec<_>>());
}

#[test]
fn every_kind_survives_a_restart_a_snapshot_and_a_recovery() {
    let how = core::Circumstances {
        lost: BTreeMap::new(),
        at: Timestamp(100),
        revision: Revision(100),
        new_voter: None,
    };
    for record in records() {
        let key = record.key();
        let state = core::State::restore([record.clone()]);
        assert_eq!(state.record(&key).as_ref(), Some(&record));
        assert!(state.records().eq([record.clone()]), "a snapshot lacks {key:?}");
        assert_ne!(state.digest(), core::State::default().digest(), "the digest ignores {key:?}");
        let is_deleted =
            matches!(&record, core::Record::Agent(it) if it.lifecycle == core::Lifecycle::Deleting);
        let is_kept = core::recovered(&state, &how).record(&key).is_some();
        assert_eq!(is_kept, !is_deleted, "{key:?} after a recovery");
    }
}

/// With another key, a later change would leave the record of an earlier release on the disk.
#[test]
fn stored_keys_stay_what_they_are_and_each_kind_has_its_own_letter() {
    let keys: BTreeSet<core::Key> = records().iter().map(core::Record::key).collect();
    let stored: Vec<String> =
        keys.iter().map(|key| String::from_utf8(encode_key(key)).unwrap()).collect();
    let expected = [
        "c",
        "n00000000000000000005",
        "fshop",
        "ashop/support",
        "t0123456789ab",
        "rkey",
        "q00000000000000000005/10240",
        "e00000000000000000003",
        "hshop/support",
        "sshop/openai",
        "ushop/0f",
        "pshop/support",
        "b",
        "gapp",
        "d00000000000000000003",
        "m0000020000/shop/support",
        "y0000019997/shop/support",
        "ophone",
        "k0000000000000401",
        "x0000000000000401/result",
        "lshop/digest",
        "wshop/support/00000000000000001024",
        "ishop/support",
        "zshop",
        "vdomain",
    ];
    assert_eq!(stored, expected);
    let letters: BTreeSet<&str> = stored.iter().map(|key| &key[..1]).collect();
    assert_eq!(letters.len(), stored.len());
}

fn has_unknown_fields(value: &Value) -> bool {
    match value {
        Value::Message(message) => {
            message.unknown_fields().next().is_some()
                || message.fields().any(|(_, value)| has_unknown_fields(value))
        }
        Value::List(values) => values.iter().any(has_unknown_fields),
        Value::Map(values) => values.values().any(has_unknown_fields),
        _ => false,
    }
}

#[test]
fn a_command_needs_newer_rules_exactly_if_the_last_release_cannot_read_it() {
    let pool = DescriptorPool::decode(LAST_RELEASE).unwrap();
    let examples = numbered_operations().into_iter().map(|(_, operation)| operation);
    for operation in examples.chain(operations_with_one_new_field()) {
        let read = Value::Message(stored_command(&pool, operation.clone()));
        let is_refused = operation.min_rules() > core::rules::OLDEST_PEER;
        assert_eq!(is_refused, has_unknown_fields(&read), "{operation:?}");
    }
}
