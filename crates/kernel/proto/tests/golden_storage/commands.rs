//! Examples of commands.

use fleet_core as core;
use fleet_core::Operation as Op;
use fleet_types::{
    AgentClass, Epoch, Generation, LeaseProfile, NodeId, PortBlock, Revision, Timestamp,
};

use super::{
    address, agent, backups, bundle, homes, labels, placement_policy, report, secrets, spec,
    versions, wants,
};

/// Returns commands that store bundles or refer to them, and one with an agent's own secret.
pub fn operations_with_bundles() -> Vec<Op> {
    let shared = core::model::Shared { files: "0f".into(), environment: "1e".into() };
    let specs = [
        core::AgentSpec { files: "2d".into(), ..spec() },
        core::AgentSpec { shared: shared.clone(), ..spec() },
        core::AgentSpec { secrets: secrets().into(), ..spec() },
    ];
    let create_agent = |spec| {
        let name = "support".parse().unwrap();
        let draft = core::AgentDraft { name, spec, desired: core::Desired::Running, node: None };
        let (fleet, admission) = (agent().fleet, core::Admission::SurviveLoss);
        Op::CreateAgents(core::CreateAgents { fleet, agents: vec![draft], admission })
    };
    let create_fleet = Op::CreateFleet(core::CreateFleet {
        fleet: agent().fleet,
        config: String::new(),
        labels: labels(),
        wants: wants(),
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        shared,
        models: core::model::Models::default(),
        adopts: false,
    });
    let store = Op::StoreBundles(core::commands::StoreBundles { bundles: vec![bundle()] });
    specs.map(create_agent).into_iter().chain([create_fleet, store, store_compressed()]).collect()
}

/// Returns a command whose bytes come from Python's `gzip`, because compressors differ by version.
fn store_compressed() -> Op {
    let gzip: Vec<u8> = crate::unhex(
        "1f8b08000000000002031352e4122ccf2fca2e2e484c4ed50ff60ff5d1cb\
         4d11e2704a55c8cecc4bd1936054600400a74a479823000000",
    );
    let bundle = core::model::Bundle { compressed: Some(gzip.into()), ..bundle() };
    Op::StoreBundles(core::commands::StoreBundles { bundles: vec![bundle] })
}

pub fn operations() -> Vec<Op> {
    let token: fleet_types::TokenId = "0123456789ab".parse().unwrap();
    let node = NodeId(5);
    let fleet: fleet_types::FleetName = "shop".parse().unwrap();
    vec![
        Op::InitCluster(core::InitCluster {
            cluster: "0123456789abcdef".parse().unwrap(),
            profile: LeaseProfile::Aggressive,
            node: NodeId(1),
            name: "n1".parse().unwrap(),
            address: address(),
            storage: "s".into(),
        }),
        Op::CreateToken(core::CreateToken {
            token: token.clone(),
            secret_sha256: [7; 32],
            role: core::Role::Worker,
            ttl_ms: 1_000,
            uses: 3,
        }),
        Op::RevokeToken(core::RevokeToken { token: token.clone() }),
        Op::AdmitNode(core::AdmitNode {
            token,
            secret_sha256: [7; 32],
            name: "n2".parse().unwrap(),
            address: address(),
            storage: "s".into(),
        }),
        Op::RegisterNode(core::RegisterNode {
            node,
            storage: "s".into(),
            held: Some(Epoch(2)),
            report: report(),
        }),
        Op::FenceNode(core::FenceNode {
            node,
            epoch: Epoch(4),
            evidence: core::Evidence::ConfirmedEmpty,
            moves: vec![(agent(), NodeId(1))],
            paused: true,
            reach: AgentClass::Sticky,
            homes: homes(),
            left: Timestamp(0),
        }),
        Op::HoldNode(core::HoldNode { node, change: core::HoldChange::Set { lease_ms: 60_000 } }),
        Op::HoldNode(core::HoldNode { node, change: core::HoldChange::Release }),
        Op::HoldNode(core::HoldNode { node, change: core::HoldChange::End { since: Revision(8) } }),
        Op::SetMovePolicy(core::SetMovePolicy {
            policy: core::MovePolicy {
                rule: core::MoveRule::Always,
                lost_percent_max: 50,
                heals: true,
                retries_parked: false,
            },
        }),
        Op::SetSchedulable(core::SetSchedulable {
            node,
            schedulable: core::Schedulable::Draining,
            drain: Some(core::Drain { moves_max: 4, deadline: None }),
        }),
        Op::RemoveNode(core::RemoveNode { node }),
        Op::CreateFleet(core::CreateFleet {
            shared: core::model::Shared::default(),
            fleet: fleet.clone(),
            config: "{}".into(),
            labels: labels(),
            wants: wants(),
            ports: 32,
            priority: 4,
            secrets: secrets(),
            models: core::model::Models::default(),
            adopts: false,
        }),
        Op::DeleteFleet(core::DeleteFleet { fleet: fleet.clone() }),
        Op::CreateAgents(core::CreateAgents {
            fleet,
            agents: vec![core::AgentDraft {
                name: "support".parse().unwrap(),
                spec: spec(),
                desired: core::Desired::Running,
                node: Some(node),
            }],
            admission: core::Admission::SurviveLoss,
        }),
        Op::SetSecret(core::SetSecret {
            fleet: "shop".parse().unwrap(),
            name: "openai".parse().unwrap(),
            version: 3,
            salt: vec![5; 32],
            sealed: vec![6; 20],
            is_stored: false,
            at_once: 0,
            trial_ms: 0,
        }),
        Op::DeleteSecret(core::DeleteSecret {
            fleet: "shop".parse().unwrap(),
            name: "openai".parse().unwrap(),
        }),
        Op::NoteBackup(core::NoteBackup { taken: Timestamp(9) }),
        Op::SetNodeAddress(core::SetNodeAddress { node, address: address() }),
        Op::SetAgentDesired(core::SetAgentDesired {
            agent: agent(),
            desired: core::Desired::Stopped,
        }),
        Op::RestartAgent(core::RestartAgent { agent: agent() }),
        Op::DeleteAgent(core::DeleteAgent { agent: agent() }),
        Op::DeleteAgents(core::DeleteAgents { agents: vec![agent(), agent()], finish_ms: 0 }),
        Op::CreateAll(core::CreateAll {
            fleets: vec![core::CreateFleet {
                shared: core::model::Shared::default(),
                fleet: "shop".parse().unwrap(),
                config: "{}".into(),
                labels: labels(),
                wants: wants(),
                ports: 32,
                priority: 4,
                secrets: Vec::new(),
                models: core::model::Models::default(),
                adopts: false,
            }],
            agents: vec![(
                "shop".parse().unwrap(),
                vec![core::AgentDraft {
                    name: "support".parse().unwrap(),
                    spec: spec(),
                    desired: core::Desired::Running,
                    node: Some(node),
                }],
            )],
            admission: core::Admission::SurviveLoss,
        }),
        Op::PlaceAgents(core::PlaceAgents { moves: vec![(agent(), node)], homes: homes() }),
        Op::AcceptHome(core::AcceptHome { agent: agent() }),
        Op::ChangeFleet(core::ChangeFleet {
            shared: core::model::Shared::default(),
            fleet: "shop".parse().unwrap(),
            config: "{}".into(),
            labels: labels(),
            wants: wants(),
            ports: 32,
            priority: 4,
            secrets: secrets(),
            agents: vec![core::ChangedAgent {
                name: "support".parse().unwrap(),
                stated: Some(Revision(0)),
                spec: spec(),
            }],
            at_once: 5,
            known: Some(Revision(7)),
            agents_only: true,
            trial_ms: 0,
            restart: false,
            models: core::model::Models::default(),
        }),
        Op::RollAgents(core::RollAgents {
            agents: vec![core::RolledAgent {
                agent: agent(),
                change: 0,
                skips_trial: false,
                stated: Revision(6),
                cost: core::Cost::Move,
                to: Some(node),
            }],
        }),
        Op::SteerChange(core::SteerChange {
            fleet: "shop".parse().unwrap(),
            since: Revision(6),
            number: 0,
            has_failed: false,
            step: core::ChangeStep::Stop {
                why: "exit code 1".into(),
                put_back: Some(agent()),
                goes_on: false,
            },
        }),
        Op::ConfirmStopped(core::ConfirmStopped {
            agent: agent(),
            generation: Generation(3),
            node,
            epoch: Epoch(4),
            next: Some(NodeId(1)),
            has_not_arrived: false,
            home_number: fleet_types::StateNumber::default(),
        }),
        Op::SetPlacementPolicy(core::SetPlacementPolicy { policy: placement_policy() }),
        Op::EvictAgents(core::EvictAgents {
            agents: vec![core::Eviction {
                agent: agent(),
                generation: Generation(3),
                to: Some(node),
            }],
            cause: core::Cause::Drain,
        }),
        Op::QuarantinePorts(core::QuarantinePorts {
            agent: agent(),
            generation: Generation(3),
            node,
            epoch: Epoch(4),
            by: "nginx".into(),
        }),
        Op::ReleasePorts(core::ReleasePorts {
            node,
            epoch: Epoch(4),
            blocks: vec![PortBlock { base: 10_240, size: 16 }],
        }),
        Op::SetRole(core::SetRole {
            node,
            role: core::Role::Worker,
            cause: core::RoleCause::TooMany,
        }),
        Op::ReportDoubleRun(core::ReportDoubleRun {
            agent: agent(),
            generation: Generation(3),
            start: 2,
            node,
            epoch: Epoch(4),
            line: "conflict".into(),
        }),
        Op::ReportParked(core::ReportParked {
            node,
            epoch: Epoch(4),
            agents: vec![core::Parked {
                agent: agent(),
                revision: Revision(8),
                start: 2,
                why: "exit code 78".into(),
            }],
        }),
        Op::ReportRestarted(core::ReportRestarted {
            node,
            epoch: Epoch(4),
            agents: vec![core::Restarted {
                agent: agent(),
                generation: Generation(3),
                start: 2,
                ended: Timestamp(10),
                why: "exit code 1".into(),
            }],
            killed: false,
        }),
        Op::ReportVersions(core::ReportVersions {
            node,
            epoch: Epoch(4),
            installed: versions(&["2026.10.1", "2026.9.6"]),
            running: vec![core::RunningVersion {
                agent: agent(),
                generation: Generation(3),
                version: "2026.9.6".parse().unwrap(),
            }],
        }),
        Op::RegisterNode(core::RegisterNode {
            node,
            storage: "s".into(),
            held: None,
            report: core::NodeReport { older_versions: versions(&["2026.9.6"]), ..report() },
        }),
    ]
}

pub fn operations_of_rules_9() -> Vec<Op> {
    let node = NodeId(5);
    let epoch = Epoch(4);
    let lost = core::LostHome { agent: agent(), generation: Generation(3), left: Timestamp(6) };
    vec![
        Op::ReportHomesLost(core::ReportHomesLost { node, epoch, agents: vec![lost] }),
        Op::ConfirmStopped(core::ConfirmStopped {
            agent: agent(),
            generation: Generation(3),
            node,
            epoch,
            next: None,
            has_not_arrived: true,
            home_number: fleet_types::StateNumber::default(),
        }),
        Op::PurgeHome(core::PurgeHome { agent: agent() }),
        Op::ConfirmPurged(core::ConfirmPurged { node, epoch, purged: vec![(agent(), 2_000_001)] }),
        Op::FenceNode(core::FenceNode {
            node,
            epoch,
            evidence: core::Evidence::LeaseExpired { waited_ms: 6_701 },
            moves: Vec::new(),
            paused: false,
            reach: AgentClass::Strict,
            homes: core::HomePlan::default(),
            left: Timestamp(6),
        }),
        Op::ShutDownNode(core::commands::ShutDownNode {
            node,
            epoch,
            agents: vec![core::Eviction {
                agent: agent(),
                generation: Generation(3),
                to: Some(NodeId(7)),
            }],
        }),
    ]
    .into_iter()
    .chain(backups::operations())
    .chain(backups::operations_with_checks())
    .collect()
}

/// Returns commands that differ from a command of the first release in at most one field.
pub fn operations_with_one_new_field() -> Vec<Op> {
    let old_wants = core::Wants { home: core::HomePolicy::default(), ..wants() };
    let old = core::AgentSpec { wants: old_wants.clone(), ..spec() };
    let version = Some("2026.9.6".parse().unwrap());
    let specs = [
        core::AgentSpec { wants: core::Wants { version, ..old_wants.clone() }, ..old.clone() },
        core::AgentSpec { public_paths: Box::new([("/hook".into(), 1)]), ..old.clone() },
        core::AgentSpec { public_sockets: Box::new([("/".into(), 1)]), ..old.clone() },
        core::AgentSpec {
            secret_environment: Box::new([("S".into(), "openai".parse().unwrap())]),
            ..old.clone()
        },
        old,
    ];
    let create_agent = |spec| {
        let name = "support".parse().unwrap();
        let draft = core::AgentDraft { name, spec, desired: core::Desired::Running, node: None };
        let admission = core::Admission::SurviveLoss;
        Op::CreateAgents(core::CreateAgents {
            fleet: agent().fleet,
            agents: vec![draft],
            admission,
        })
    };
    let create_fleet = |(wants, secrets)| {
        Op::CreateFleet(core::CreateFleet {
            shared: core::model::Shared::default(),
            fleet: agent().fleet,
            config: String::new(),
            labels: labels(),
            wants,
            ports: 0,
            priority: 0,
            secrets,
            models: core::model::Models::default(),
            adopts: false,
        })
    };
    let fleets = [(wants(), Vec::new()), (old_wants.clone(), secrets()), (old_wants, Vec::new())];
    let moves = vec![(agent(), NodeId(1))];
    let place = Op::PlaceAgents(core::PlaceAgents { moves, homes: core::HomePlan::default() });
    specs.map(create_agent).into_iter().chain(fleets.map(create_fleet)).chain([place]).collect()
}
