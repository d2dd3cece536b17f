//! Examples of grants, the audit, model routes, usage and notifiers.

use std::sync::Arc;

use fleet_core::{
    Operation as Op, Record,
    commands::{
        CreateGrant, CreateNotifier, DeleteNotifier, EndCertificates, RecordAccess, RecordTold,
        RecordUsage, RevokeGrant,
    },
    model::{
        AuditEntry, AuditNote, Grant, GrantRole, ModelApi, ModelRoute, Models, Network, Notifier,
        Provider, TokenCounts, ToldProblem, Usage,
    },
};
use fleet_types::{Day, Timestamp};

use super::{agent, spec};

pub fn grant() -> Grant {
    Grant {
        space: None,
        is_unconfirmed: false,
        name: "app".parse().unwrap(),
        id: "0123456789ab".parse().unwrap(),
        secret_sha256: [7; 32],
        login: None,
        role: GrantRole::Deployer,
        may: Vec::new(),
        invitation_sha256: None,
        fleets: vec!["shop".parse().unwrap()],
        provisioning: None,
        expires: Some(Timestamp(99)),
        created: Timestamp(5),
    }
}

pub fn note() -> AuditNote {
    let subjects = ["fleets/shop/agents/support".to_owned()].into();
    AuditNote::new("app", "UpdateAgent", &subjects, &["spec.model".to_owned()].into())
}

fn usage() -> Usage {
    let counts = TokenCounts {
        input: 1,
        cached_input: 2,
        output: 3,
        estimated: 4,
        calls: 7,
        calls_without_figures: 5,
        failed_calls: 1,
        ..TokenCounts::default()
    };
    Usage { day: Day(20_000), agent: agent(), runs: vec![(9, counts.into())] }
}

fn models() -> Models {
    let url = Provider::Url("https://models.example.com".into());
    let route =
        |api, provider, secret| ModelRoute { api, provider, secret, options: Default::default() };
    let routes = [
        ("main", route(ModelApi::Anthropic, url.clone(), Some("openai".parse().unwrap()))),
        ("cheap", route(ModelApi::OpenAi, Provider::Agent(agent()), None)),
        ("other", route(ModelApi::Gemini, url, None)),
    ];
    let routes = routes.map(|(name, route)| (name.parse().unwrap(), route));
    Models { routes: routes.into(), tokens_per_day: 9_000, ..Models::default() }
}

pub fn notifier() -> Notifier {
    let (reason, subject, title) = ("NODE_FENCED".into(), "nodes/5".into(), "n2 is lost".into());
    Notifier {
        name: "phone".parse().unwrap(),
        fleet: None,
        feed: None,
        salt: vec![5; 32],
        sealed: vec![6; 20],
        created: Timestamp(7),
        told: vec![ToldProblem { reason, subject, title, since: Timestamp(8), told: Timestamp(9) }],
    }
}

pub fn records() -> [Record; 4] {
    [
        Record::Notifier(notifier()),
        Record::Grant(Box::new(grant())),
        Record::Audit(Box::new(AuditEntry { serial: 3, at: Timestamp(9), note: note() })),
        Record::Usage(usage()),
    ]
}

/// Returns records of the older kinds with the new fields.
pub fn changed_records() -> impl Iterator<Item = Record> {
    super::records().into_iter().filter_map(|mut record| {
        match &mut record {
            Record::Cluster(cluster) => cluster.certificates_ended = Some(Timestamp(8)),
            Record::Fleet(fleet) => {
                fleet.models = models();
                fleet.change.as_mut()?.before.models = models();
            }
            Record::Agent(agent) if agent.inherits.is_some() => {
                let mut spec = spec();
                spec.model = "main/small".into();
                spec.network = Network::Internet;
                spec.tokens_per_day = 5_000;
                agent.spec = Arc::new(spec);
            }
            _ => return None,
        }
        Some(record)
    })
}

/// Returns a node with swap, and an agent that sleeps.
pub fn resting_records() -> impl Iterator<Item = Record> {
    super::records().into_iter().filter_map(|mut record| {
        match &mut record {
            Record::Node(node) => node.report.as_mut()?.swap_bytes = 1 << 38,
            Record::Agent(agent) if agent.inherits.is_some() => {
                let mut spec = spec();
                spec.idle = Some(fleet_core::model::Idle::Sleep);
                spec.wants.requests.resting_memory_bytes = 1 << 27;
                agent.spec = Arc::new(spec);
            }
            _ => return None,
        }
        Some(record)
    })
}

pub fn operations() -> Vec<Op> {
    let with_models = super::operations().into_iter().filter_map(|mut operation| {
        match &mut operation {
            Op::CreateFleet(create) => create.models = models(),
            Op::ChangeFleet(change) => change.models = models(),
            _ => return None,
        }
        Some(operation)
    });
    let new = [
        Op::CreateGrant(CreateGrant { grant: grant(), ttl_ms: 94, renews: false }),
        Op::RevokeGrant(RevokeGrant { name: grant().name }),
        Op::EndCertificates(EndCertificates),
        Op::RecordAccess(RecordAccess),
        Op::RecordUsage(RecordUsage { usage: vec![usage()], keeps_months: false }),
    ];
    let Notifier { name, salt, told, .. } = notifier();
    let of_notifiers = [
        Op::CreateNotifier(CreateNotifier { notifier: notifier() }),
        Op::DeleteNotifier(DeleteNotifier { name: name.clone() }),
        Op::RecordTold(RecordTold { name, salt, told, delivered: Vec::new() }),
        Op::RecordOutage(fleet_core::commands::RecordOutage {
            ended: Timestamp(200_000),
            length_ms: 120_000,
            lease_ms: 6_000,
        }),
    ];
    new.into_iter().chain(with_models).chain(of_notifiers).chain([owner()]).collect()
}

fn owner() -> Op {
    Op::CreateGrant(CreateGrant {
        grant: Grant { role: GrantRole::Owner, ..grant() },
        ttl_ms: 0,
        renews: false,
    })
}

pub fn fleet_without_repeats() -> Option<Record> {
    super::records().into_iter().find_map(|record| {
        let Record::Fleet(mut fleet) = record else { return None };
        fleet.models.repeats_chats = Some(false);
        Some(Record::Fleet(fleet))
    })
}
