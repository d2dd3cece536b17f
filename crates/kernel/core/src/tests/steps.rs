//! The commands that a leader would propose for the steps of a random history.

use fleet_types::{
    AgentClass, AgentId, AgentName, Day, Epoch, Generation, Labels, RequestId, Revision,
    SecretName, Timestamp, TokenId,
};

use super::{
    fixed_hosts::{next_commands, steer_latest},
    random_steps::Step,
};
use crate::{
    commands::{
        CreateGrant, CreateNotifier, DeleteNotifier, EndCertificates, NoteBackupRun, RecordAccess,
        RecordTold, RecordUsage, RequestBackup, RevokeGrant, SetBackupTarget,
    },
    model::{
        AuditNote, BackupRun, BackupTarget, Grant, GrantRole, Notifier, TokenCounts, ToldProblem,
        Usage,
    },
    scheduler::{change::Report, failover, pending, planner::Planner, rebalance},
    tests::fixtures::{NOW, address, command, drains, fleet, report, spec},
    *,
};

pub(super) fn pick<T: Clone>(items: impl Iterator<Item = T>, number: usize) -> Option<T> {
    let items: Vec<T> = items.collect();
    items.get(number.checked_rem(items.len())?).cloned()
}

pub(super) fn plain_fleet(name: u8) -> CreateFleet {
    CreateFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet(name),
        config: String::new(),
        labels: Labels::default(),
        wants: Wants::default(),
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        models: crate::model::Models::default(),
        adopts: false,
    }
}

pub(super) fn secret_name(name: u8) -> SecretName {
    format!("s{name}").parse().unwrap()
}

/// Returns a change that gives the first `count` agents of a fleet other needs. `number` selects
/// the needs, so that the change costs nothing, a restart or a move.
pub(super) fn change_of_agents(
    state: &State,
    fleet: &Fleet,
    count: usize,
    number: usize,
) -> ChangeFleet {
    let changed = |agent: &Agent| {
        let mut changed = (*agent.spec).clone();
        changed.wants = spec(0, u8::try_from(number % 30).unwrap()).wants;
        changed.command = vec![format!("program-{}", number % 2)];
        ChangedAgent { name: agent.id.agent.clone(), stated: Some(agent.stated), spec: changed }
    };
    ChangeFleet {
        fleet: fleet.name.clone(),
        config: fleet.config.clone(),
        labels: fleet.labels.clone(),
        wants: fleet.wants.clone(),
        ports: fleet.ports,
        priority: fleet.priority,
        secrets: fleet.secrets.clone(),
        shared: crate::model::Shared {
            files: ["", "1"][number / 7 % 2].into(),
            ..fleet.shared.clone()
        },
        agents: state.fleet_agents(&fleet.name).take(count).map(changed).collect(),
        at_once: 5,
        known: number.is_multiple_of(3).then(|| latest_change(fleet)),
        agents_only: number.is_multiple_of(5),
        trial_ms: 0,
        restart: number.is_multiple_of(7),
        models: crate::model::Models::default(),
    }
}

/// Returns the leader's next command for a change, if all agents are well or every agent `fails`.
fn next_of_change(state: &State, fleet: &Fleet, fails: bool, number: usize) -> Option<Operation> {
    let report = |_: &Agent| if fails { Report::Parked("it ends".into()) } else { Report::Ready };
    let reload = if number.is_multiple_of(2) { Cost::Live } else { Cost::Restart };
    next_commands(state, &fleet.name, report, reload).pop()
}

/// Returns a command that opens a session, or sets or removes a part of the domain's settings.
fn change_of_site(state: &State, change: u8) -> Operation {
    use crate::{
        commands::{SetLoginSession, SetSite},
        model::{LoginSession, SitePart},
    };
    let Some(grant) = state.grants().values().next().filter(|_| change > 1) else {
        let part = SitePart::ALL[usize::from(change % 3)];
        return Operation::SetSite(SetSite { part, sealed: vec![1; change.into()] });
    };
    let session = LoginSession {
        secret_sha256: [change; 32],
        person: "ana".into(),
        expires: Timestamp(u64::MAX),
        provider: state.site(SitePart::Provider).map_or(fleet_types::Revision(0), |it| it.revision),
    };
    let grant_id = grant.id.clone();
    Operation::SetLoginSession(SetLoginSession { grant: grant.name.clone(), grant_id, session })
}

/// Returns a command that creates or deletes a notifier, or records a told problem.
fn change_of_notifier(name: u8, change: u8) -> Operation {
    let name = format!("n{name}").parse().unwrap();
    let salt = vec![1];
    let (reason, subject, title) = ("R".into(), "nodes/1".into(), "n1 is lost".into());
    let told = vec![ToldProblem { reason, subject, title, since: NOW, told: NOW }];
    match change {
        0 => Operation::DeleteNotifier(DeleteNotifier { name }),
        1 => Operation::RecordTold(RecordTold { name, salt, told, delivered: Vec::new() }),
        _ => {
            let notifier = Notifier {
                name,
                fleet: None,
                salt,
                sealed: vec![2],
                created: NOW,
                told: Vec::new(),
                feed: None,
            };
            Operation::CreateNotifier(CreateNotifier { notifier })
        }
    }
}

/// Returns a command that removes, counts, steers or stores a webhook.
fn change_of_webhooks(state: &State, agent: AgentId, change: u8) -> Operation {
    match change {
        0 => {
            let agent = state.agents_with_webhooks().next().cloned().unwrap_or(agent);
            let serial = state.webhooks_of(&agent).next().map_or(0, |it| it.serial);
            let fate = model::WebhookFate::Expired;
            Operation::RemoveWebhook(commands::RemoveWebhook {
                agent,
                serial,
                fate,
                why: "old".into(),
            })
        }
        1 => {
            let failures = model::WebhookFailures { refused: 1, ..Default::default() };
            Operation::CountWebhooks(commands::CountWebhooks { agents: [(agent, failures)].into() })
        }
        2 | 3 => {
            use commands::WebhookStep::{Defer, Discard, Keep, Replay};
            let agent = state.agents_with_webhooks().next().cloned().unwrap_or(agent);
            let serials: Vec<u64> = state.webhooks_of(&agent).map(|it| it.serial).collect();
            let step =
                [[Defer, Keep], [Replay, Discard]][usize::from(change - 2)][serials.len() % 2];
            let why = String::new();
            Operation::SteerWebhooks(commands::SteerWebhooks { agent, serials, step, why })
        }
        _ => Operation::StoreWebhook(commands::StoreWebhook {
            agent,
            sealed: vec![change],
            sender: None,
        }),
    }
}

/// Returns the command for a step, as a leader with this state would propose it.
#[expect(clippy::too_many_lines, reason = "one arm a kind of step")]
pub(super) fn propose(state: &State, number: usize, step: &Step) -> Option<Command> {
    let node = |n: usize| pick(state.nodes().values().cloned(), n);
    let agent = |n: usize| pick(state.agents().keys().cloned(), n);
    let known_fleet = |n: usize| pick(state.fleets().values(), n);
    let operation = match *step {
        Step::Token { uses } => Operation::CreateToken(CreateToken {
            token: format!("{number:012x}").parse().unwrap(),
            secret_sha256: [7; 32],
            role: if uses == 1 { Role::Worker } else { Role::Voter },
            ttl_ms: 10_000,
            uses,
        }),
        Step::Admit { token, name } => Operation::AdmitNode(AdmitNode {
            token: pick(state.tokens().keys().cloned(), token)
                .unwrap_or_else(|| "ffffffffffff".parse::<TokenId>().unwrap()),
            secret_sha256: [7; 32],
            name: format!("node-{name}").parse().unwrap(),
            address: address(u64::from(name)),
            storage: format!("storage-{name}"),
        }),
        Step::Register { node: n, ports } => {
            let node = node(n)?;
            // One registration in three says that agents still run under the present epoch.
            let held = (ports % 3 == 0).then_some(node.epoch);
            let (report, storage) = (report(ports), node.storage);
            Operation::RegisterNode(RegisterNode { node: node.id, storage, held, report })
        }
        Step::Fence { node: n, stale } => {
            let node = node(n)?;
            let epoch = if stale { Epoch(0) } else { node.epoch };
            let evidence = Evidence::LeaseExpired { waited_ms: 6_700 };
            let reach = AgentClass::ALL[number % 3];
            Operation::FenceNode(failover::fence(
                state,
                node.id,
                epoch,
                evidence,
                reach,
                number % 3,
                None,
            ))
        }
        Step::Schedule { node: n, schedulable } => Operation::SetSchedulable(SetSchedulable {
            node: node(n)?.id,
            schedulable: match schedulable {
                0 => Schedulable::Open,
                1 => Schedulable::Cordoned,
                _ => Schedulable::Draining,
            },
            drain: number.is_multiple_of(2).then_some(Drain { moves_max: 1, deadline: None }),
        }),
        Step::Moves { rule, percent } => Operation::SetMovePolicy(SetMovePolicy {
            policy: MovePolicy {
                rule: match rule {
                    0 => MoveRule::Automatic,
                    1 => MoveRule::Always,
                    _ => MoveRule::Never,
                },
                lost_percent_max: percent,
                heals: true,
                retries_parked: false,
            },
        }),
        Step::Hold { node: n, change } => {
            let node = node(n)?;
            let change = match change {
                0 => HoldChange::Set { lease_ms: 60_000 },
                1 => HoldChange::Release,
                _ => HoldChange::End { since: node.hold.map_or(Revision(1), |hold| hold.since) },
            };
            Operation::HoldNode(HoldNode { node: node.id, change })
        }
        Step::RemoveNode { node: n } => Operation::RemoveNode(RemoveNode { node: node(n)?.id }),
        Step::Troubles { node: n, agent: a } => {
            let agent = state.agent(&agent(a)?)?;
            let setbacks = vec![model::KeeperSetback { node: node(n)?.id, until: NOW, count: 1 }];
            let note = commands::TroubleNote {
                agent: agent.id.clone(),
                uid: agent.uid,
                passed: Some(agent.generation),
                troubles: model::Troubles { setbacks, ..Default::default() },
            };
            Operation::NoteTroubles(commands::NoteTroubles { notes: vec![note] })
        }
        Step::Ban { node: n, agent: a } => {
            let agent = state.agent(&agent(a)?)?;
            let ban = model::Ban {
                kind: model::AgentKind::of(&agent.id.fleet, &agent.spec),
                until: NOW,
                witness: None,
            };
            let set = commands::SetBans { node: node(n)?.id, bans: vec![ban], counts: Vec::new() };
            Operation::SetBans(set)
        }
        Step::Erasure { agent: n } => Operation::RecordErasure(commands::RecordErasure {
            agent: agent(n)?,
            erasure: 1 + number as u64,
            guests: vec![n as u64 % 3],
        }),
        Step::Protection { agent: n, is_lifted } => {
            let kind = model::ProtectionKind::Block;
            super::protections::record(&agent(n)?, kind, n as u64 % 3, is_lifted)
        }
        Step::Claim { agent: n } => {
            let claim = commands::WantedClaim {
                fleet: agent(n)?.fleet,
                digest: 1 + n as u64 % 3,
                compared_at: fleet_types::Revision(u64::MAX),
                parts: (0..n as u64 % 4).map(|subject| (subject, n as u64 % 3)).collect(),
            };
            Operation::ClaimFleets(commands::ClaimFleets { claims: vec![claim] })
        }
        Step::Writes { agent: n } => {
            let agent = state.agent(&agent(n)?)?;
            let note = if agent.writes().are_uncopied {
                commands::WritesNote::Copied
            } else {
                commands::WritesNote::Uncopied
            };
            Operation::NoteWrites(commands::NoteWrites {
                agents: vec![(agent.id.clone(), agent.generation)],
                note,
            })
        }
        Step::List { agent: n, keeper, stamp } => {
            let agent = state.agent(&agent(n)?)?;
            let own = state.nodes().get(&agent.placement.as_ref()?.node)?;
            let nodes = keeper.and_then(node).map(|it| it.id).into_iter().collect();
            let list =
                commands::NewList { agent: agent.id.clone(), generation: agent.generation, nodes };
            Operation::SetCopyLists(commands::SetCopyLists {
                node: own.id,
                epoch: own.epoch,
                stamp: stamp.into(),
                lists: vec![list],
            })
        }
        Step::NewerState { agent: n, node: holder, is_loss } => {
            let agent = state.agent(&agent(n)?)?;
            let newer = commands::NewerState {
                agent: agent.id.clone(),
                generation: agent.generation,
                node: node(holder)?.id,
                number: fleet_types::StateNumber::start_of(agent.generation.0, 1),
                is_loss,
            };
            Operation::NoteNewerStates(commands::NoteNewerStates { states: vec![newer] })
        }
        Step::RevokeLease { node: n } => Operation::RevokeLease(commands::RevokeLease {
            node: node(n)?.id,
            epoch: node(n)?.epoch,
        }),
        Step::Health { node: n, is_closed } => {
            let standing =
                if is_closed { model::Standing::Closed } else { model::Standing::Trusted };
            let health = model::Health { standing, ..model::Health::default() };
            Operation::SetHealth(commands::SetHealth { node: node(n)?.id, health })
        }
        Step::News { node: n } => {
            let news = model::NodeNews::DaemonStarted;
            Operation::RecordNews(commands::RecordNews { node: node(n)?.id, news })
        }
        Step::Outage { length_ms } => {
            let ended = NOW.plus_ms(1);
            Operation::RecordOutage(commands::RecordOutage { ended, length_ms, lease_ms: 6_000 })
        }
        Step::Fleet { name } => Operation::CreateFleet(plain_fleet(name)),
        Step::DeleteFleet { name } => Operation::DeleteFleet(DeleteFleet { fleet: fleet(name) }),
        Step::Agents { fleet: name, first, count, order, .. } => {
            let mut planner = Planner::beside_moves(state);
            let draft = |n: u8| AgentDraft {
                name: format!("a{n}").parse::<AgentName>().unwrap(),
                spec: spec(order, n),
                desired: Desired::Running,
                node: planner.choose(&fleet(name), &spec(order, n)),
            };
            let agents = (first..first + count).map(draft).collect();
            let admission =
                if count % 2 == 0 { Admission::Overcommit } else { Admission::SurviveLoss };
            Operation::CreateAgents(CreateAgents { fleet: fleet(name), agents, admission })
        }
        Step::Desired { agent: n, run } => Operation::SetAgentDesired(SetAgentDesired {
            agent: agent(n)?,
            desired: if run { Desired::Running } else { Desired::Stopped },
        }),
        Step::Restart { agent: n } => Operation::RestartAgent(RestartAgent { agent: agent(n)? }),
        Step::Delete { agent: n } => Operation::DeleteAgent(DeleteAgent { agent: agent(n)? }),
        Step::DeleteSome { first, count } => {
            let mut agents: Vec<AgentId> = (0..count).filter_map(|n| agent(first ^ n)).collect();
            agents.push("f9/gone".parse().unwrap());
            Operation::DeleteAgents(DeleteAgents { agents, finish_ms: (first % 2) as u64 * 60_000 })
        }
        Step::All { new, old, count, order } => {
            let mut planner = Planner::beside_moves(state);
            let mut drafts = |name: u8| {
                let draft = |n: u8| AgentDraft {
                    name: format!("b{n}").parse().unwrap(),
                    spec: spec(order, n),
                    desired: Desired::Running,
                    node: planner.choose(&fleet(name), &spec(order, n)),
                };
                (fleet(name), (0..count).map(draft).collect())
            };
            let agents = vec![drafts(new), drafts(old)];
            let admission = Admission::Overcommit;
            Operation::CreateAll(CreateAll { fleets: vec![plain_fleet(new)], agents, admission })
        }
        Step::Place => {
            Operation::PlaceAgents(pending::place(state, None, 1_000, !number.is_multiple_of(3)))
        }
        Step::Confirm { agent: n, stale } => {
            let id = agent(n)?;
            let agent = &state.agents()[&id];
            let node = agent.placement.as_ref()?.node;
            let generation = if stale { Generation(0) } else { agent.generation };
            let next = Planner::beside_moves(state).arrive(agent);
            let epoch = state.nodes()[&node].epoch;
            Operation::ConfirmStopped(ConfirmStopped {
                agent: id,
                generation,
                node,
                epoch,
                next,
                has_not_arrived: generation.0 % 3 == 0,
                home_number: fleet_types::StateNumber::default(),
            })
        }
        Step::Leave { agent: n, to } => {
            let agent = agent(n)?;
            let generation = state.agents()[&agent].generation;
            let to = node(to).map(|node| node.id);
            let agents = vec![Eviction { agent, generation, to }];
            let cause = [Cause::Operator, Cause::Choice][state.events().len() % 2];
            Operation::EvictAgents(EvictAgents { agents, cause })
        }
        Step::Drains => {
            Operation::EvictAgents(drains(state, NOW, &rebalance::Arriving::new()).pop()?)
        }
        Step::Rebalance => Operation::EvictAgents(rebalance::automatic(
            state,
            &rebalance::Arriving::new(),
            &rebalance::Progress::default(),
        )?),
        Step::Quarantine { agent: n } => {
            let agent = agent(n)?;
            let (generation, placement) =
                (state.agents()[&agent].generation, state.agents()[&agent].placement.clone()?);
            let (node, by) = (placement.node, "pid 7 (nginx) on port 10240".into());
            let epoch = state.nodes()[&node].epoch;
            Operation::QuarantinePorts(QuarantinePorts { agent, generation, node, epoch, by })
        }
        Step::Release { node: n } => {
            let Node { id: node, epoch, .. } = node(n)?;
            let blocks = state.quarantined(node).map(|kept| kept.block).collect();
            Operation::ReleasePorts(ReleasePorts { node, epoch, blocks })
        }
        Step::ComeAgain { agent: n, ended } => {
            let agent = &state.agents()[&agent(n)?];
            let (node, generation) = (agent.placement.as_ref()?.node, agent.generation);
            let epoch = state.nodes()[&node].epoch;
            let (agent, ended, why) = (agent.id.clone(), Timestamp(ended), "it ends".into());
            let agents = vec![Restarted { agent, generation, start: 1, ended, why }];
            Operation::ReportRestarted(ReportRestarted { node, epoch, agents, killed: n % 2 == 0 })
        }
        Step::Park { agent: n } => {
            let id = agent(n)?;
            let agent = &state.agents()[&id];
            let (node, revision) = (agent.placement.as_ref()?.node, agent.revision);
            let epoch = state.nodes()[&node].epoch;
            let agents = vec![Parked { agent: id, revision, start: 1, why: "it ends".into() }];
            Operation::ReportParked(ReportParked { node, epoch, agents })
        }
        Step::Policy { memory: memory_percent, voters } => {
            let policy = PlacementPolicy { memory_percent, voters, ..PlacementPolicy::default() };
            Operation::SetPlacementPolicy(SetPlacementPolicy { policy })
        }
        Step::SetRole { node: n, voter } => {
            let (node, cause) = (node(n)?.id, RoleCause::Operator);
            let role = if voter { Role::Voter } else { Role::Worker };
            Operation::SetRole(SetRole { node, role, cause })
        }
        Step::Versions { agent: n, newest } => {
            let agent = &state.agents()[&agent(n)?];
            let (node, generation) = (agent.placement.as_ref()?.node, agent.generation);
            let (epoch, agent) = (state.nodes()[&node].epoch, agent.id.clone());
            let versions: Vec<String> = (0..=newest).rev().map(|it| format!("{it}.0")).collect();
            let version = versions[0].parse().unwrap();
            let installed = [("exec".parse().unwrap(), versions)].into();
            let running = vec![RunningVersion { agent, generation, version }];
            Operation::ReportVersions(ReportVersions { node, epoch, installed, running })
        }
        Step::Revoke { token } => Operation::RevokeToken(RevokeToken {
            token: pick(state.tokens().keys(), token)?.clone(),
        }),
        Step::Address { node: n, to } => {
            Operation::SetNodeAddress(SetNodeAddress { node: node(n)?.id, address: address(to) })
        }
        Step::Backup { taken } => Operation::NoteBackup(NoteBackup { taken: Timestamp(taken) }),
        Step::BackupTarget { is_on } => Operation::SetBackupTarget(SetBackupTarget {
            target: is_on.then(BackupTarget::default),
        }),
        Step::BackupRequest => Operation::RequestBackup(RequestBackup::default()),
        Step::BackupRun { is_complete } => {
            let ticket = state.backups()?.revision;
            let run = BackupRun { ticket, is_complete, ..BackupRun::default() };
            Operation::NoteBackupRun(NoteBackupRun { run })
        }
        Step::RunsTwice { agent: n, start } => {
            let agent = &state.agents()[&agent(n)?];
            let node = agent.placement.as_ref()?.node;
            Operation::ReportDoubleRun(ReportDoubleRun {
                agent: agent.id.clone(),
                generation: agent.generation,
                start,
                node,
                epoch: state.nodes()[&node].epoch,
                line: "conflict".into(),
            })
        }
        Step::AcceptHome { agent: n } => Operation::AcceptHome(AcceptHome { agent: agent(n)? }),
        Step::ReplaceHome { agent: n } => replacement_step(state, agent(n)?),
        Step::LoseHome { agent: n } => {
            let agent = state.agent(&agent(n)?)?;
            let node = agent.placement.as_ref()?.node;
            let lost =
                LostHome { agent: agent.id.clone(), generation: agent.generation, left: NOW };
            let epoch = state.nodes()[&node].epoch;
            Operation::ReportHomesLost(ReportHomesLost { node, epoch, agents: vec![lost] })
        }
        Step::ShutDown { agent: n } => {
            let node = state.agent(&agent(n)?)?.placement.as_ref()?.node;
            let agents = scheduler::shutdown::hand_over(state, node, &Default::default()).0;
            let epoch = state.nodes()[&node].epoch;
            Operation::ShutDownNode(commands::ShutDownNode { node, epoch, agents })
        }
        Step::Purge { agent: n } => Operation::PurgeHome(PurgeHome { agent: agent(n)? }),
        Step::Purged { purge } => {
            let purge = pick(state.purges().values(), purge)?;
            let node = *purge.nodes.first()?;
            let purged = vec![(purge.agent.clone(), purge.below_uid)];
            Operation::ConfirmPurged(ConfirmPurged {
                node,
                epoch: state.nodes()[&node].epoch,
                purged,
            })
        }
        Step::AwaitHome { agent: n } => {
            let waiting = [(agent(n)?, PendingReason::HomeAway)].into();
            let homes = HomePlan { waiting, ..HomePlan::default() };
            Operation::PlaceAgents(PlaceAgents { moves: Vec::new(), homes })
        }
        Step::PlaceWithHome { agent: n, source } => {
            let agent = state.agent(pick(state.unplaced(), n)?)?;
            let to = Planner::beside_moves(state).choose(&agent.id.fleet, &agent.spec)?;
            let source = HomeSource {
                node: node(source)?.id,
                behind_ms: number as u64 % 2,
                number: fleet_types::StateNumber::default(),
            };
            let sources = [(agent.id.clone(), source)].into();
            let homes = HomePlan { sources, ..HomePlan::default() };
            Operation::PlaceAgents(PlaceAgents { moves: vec![(agent.id.clone(), to)], homes })
        }
        Step::Secret { fleet: n, name, stale } => {
            let fleet = known_fleet(n).map_or_else(|| fleet(0), |known| known.name.clone());
            let name = secret_name(name);
            let present = state.secret(&fleet, &name).map_or(0, |secret| secret.version);
            let version = if stale { present } else { present + 1 };
            let sealed = number.to_le_bytes().to_vec();
            Operation::SetSecret(SetSecret {
                fleet,
                name,
                version,
                salt: vec![5],
                sealed,
                is_stored: false,
                at_once: 0,
                trial_ms: 0,
            })
        }
        Step::Bundle { fleet: name, content } => {
            let bundle = crate::model::Bundle {
                fleet: fleet(name),
                digest: format!("{content}"),
                files: [].into(),
                compressed: None,
                environment: [("A".into(), format!("{content}"))].into(),
                stored: Timestamp(0),
            };
            Operation::StoreBundles(crate::commands::StoreBundles { bundles: vec![bundle] })
        }
        Step::Grant { name, ttl_ms } => {
            let grant = Grant {
                provisioning: None,
                name: format!("g{name}").parse().unwrap(),
                id: format!("{number:012x}").parse().unwrap(),
                secret_sha256: [7; 32],
                role: GrantRole::Viewer,
                login: Some(crate::model::GrantLogin {
                    subject: crate::model::LoginSubject::Group("staff".into()),
                    sessions: Vec::new(),
                }),
                may: Vec::new(),
                invitation_sha256: None,
                fleets: vec![fleet(name)],
                expires: None,
                created: Timestamp(0),
                space: None,
                is_unconfirmed: false,
            };
            Operation::CreateGrant(CreateGrant { grant, ttl_ms, renews: false })
        }
        Step::RevokeGrant { name } => {
            Operation::RevokeGrant(RevokeGrant { name: format!("g{name}").parse().unwrap() })
        }
        Step::ConfirmGrant { name } => {
            let name = format!("g{name}").parse().unwrap();
            Operation::ConfirmGrant(commands::ConfirmGrant { name })
        }
        Step::Site(change) => change_of_site(state, change),
        Step::Notifier { name, change } => change_of_notifier(name, change),
        Step::Webhook { agent: n, change } => change_of_webhooks(state, agent(n)?, change),
        Step::Task { kind, which } => return super::tasks::propose(state, number, kind, which),
        Step::PurgeFleet { name } => return Some(super::bounds::next_of_purge(state, name)),
        Step::Hosting { kind, which } => super::hosting::propose(state, kind, which)?,
        Step::EndCertificates => Operation::EndCertificates(EndCertificates),
        Step::Compatibility(chats_run_once) => {
            Operation::SetCompatibility(crate::commands::SetCompatibility {
                chats_run_once,
                ..Default::default()
            })
        }
        Step::SeparateFleets { is_on } => {
            Operation::SeparateFleets(crate::commands::SeparateFleets { is_on })
        }
        Step::Access { agent: n } => {
            let subjects = [format!("fleets/{}", agent(n)?.fleet)].into();
            let note = AuditNote::new("g0", "Exec", &subjects, &[].into());
            let command = command(Operation::RecordAccess(RecordAccess));
            return Some(Command { audit: Some(Box::new(note)), ..command });
        }
        Step::Usage { agent: n, run, input } => {
            let runs = vec![(run, TokenCounts { input, ..TokenCounts::default() }.into())];
            let first = Usage { day: Day::of(NOW), agent: agent(n)?, runs };
            let days = 0..if input < 50 { 1 } else { 37 };
            let usage =
                days.map(|it| Usage { day: Day(first.day.0 + it), ..first.clone() }).collect();
            Operation::RecordUsage(RecordUsage { usage, keeps_months: input % 4 > 0 })
        }
        Step::Reseal => Operation::Reseal(commands::Reseal::of_all(state)),
        Step::DeleteSecret { secret } => {
            let (fleet, name) = pick(state.secrets().keys(), secret)?.clone();
            Operation::DeleteSecret(DeleteSecret { fleet, name })
        }
        Step::Change { fleet: n, config, secrets, agents } => Operation::ChangeFleet(ChangeFleet {
            config: format!(r#"{{"model":{config}}}"#),
            secrets: (0..secrets).map(secret_name).collect(),
            ..change_of_agents(state, known_fleet(n)?, agents, number)
        }),
        Step::Roll { fleet: n, fails } => next_of_change(state, known_fleet(n)?, fails, number)?,
        Step::Steer { fleet: n, step } => {
            let step = match step {
                0 => ChangeStep::Stop { why: "an operator".into(), put_back: None, goes_on: true },
                1 => ChangeStep::Resume,
                _ => ChangeStep::Undo,
            };
            steer_latest(state, &known_fleet(n)?.name, step)?
        }
    };
    let mut command = command(operation);
    if let Step::Agents { key: Some(key), .. } = step {
        let id: RequestId = format!("key-{key}").parse().unwrap();
        command.request = Some(Request { id, fingerprint: u64::from(*key) });
    }
    Some(command)
}

/// Ends the installation of a HOME, or else begins to replace the HOME of `agent`.
fn replacement_step(state: &State, agent: AgentId) -> Operation {
    use crate::{
        commands::{AdvanceReplacement, ReplaceHome},
        model::{NewHome, ReplacementProgress, ReplacementStage},
    };
    let Some(held) = state.agents().values().find(|it| it.is_getting_home()) else {
        let source = NewHome::Upload;
        return Operation::ReplaceHome(ReplaceHome { agent, id: 1, source, starts: false });
    };
    let progress = ReplacementProgress { stage: ReplacementStage::Copying, ..Default::default() };
    Operation::AdvanceReplacement(AdvanceReplacement { agent: held.id.clone(), id: 1, progress })
}
