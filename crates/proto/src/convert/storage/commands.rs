//! Conversions of commands to and from their stored form.

use fleet_core as core;
use fleet_types::{AgentId, Epoch, FleetName, Generation, NodeId, PortBlock, Revision, Timestamp};

use super::old_settings;
use super::{
    backups,
    moves::{get_moves, put_awaited, put_moves},
    records::*,
    secret_commands::*,
    *,
};
use crate::storage as wire;

pub(super) fn put_agent_ref(id: &AgentId) -> wire::AgentRef {
    wire::AgentRef { fleet: id.fleet.to_string(), agent: id.agent.to_string() }
}

pub(super) fn get_agent_ref(r: wire::AgentRef) -> Result<AgentId> {
    Ok(AgentId { fleet: parse("fleet", &r.fleet)?, agent: parse("agent", &r.agent)? })
}

#[expect(clippy::too_many_lines, reason = "one arm an operation")]
pub(super) fn put_operation(operation: &core::Operation) -> wire::command::Operation {
    use core::Operation as Op;
    use wire::command::Operation as Wire;
    match operation {
        Op::InitCluster(o) => Wire::InitCluster(wire::InitCluster {
            cluster: o.cluster.to_string(),
            profile: o.profile.to_string(),
            node: o.node.0,
            name: o.name.to_string(),
            address: Some(put_address(&o.address)),
            storage: o.storage.clone(),
        }),
        Op::CreateToken(o) => Wire::CreateToken(wire::CreateToken {
            token: o.token.to_string(),
            secret_sha256: o.secret_sha256.to_vec(),
            role: put_role(o.role),
            ttl_ms: o.ttl_ms,
            uses: o.uses,
        }),
        Op::RevokeToken(o) => Wire::RevokeToken(o.token.to_string()),
        Op::AdmitNode(o) => Wire::AdmitNode(wire::AdmitNode {
            token: o.token.to_string(),
            secret_sha256: o.secret_sha256.to_vec(),
            name: o.name.to_string(),
            address: Some(put_address(&o.address)),
            storage: o.storage.clone(),
        }),
        Op::RegisterNode(o) => Wire::RegisterNode(wire::RegisterNode {
            node: o.node.0,
            storage: o.storage.clone(),
            held_epoch: o.held.map_or(0, |epoch| epoch.0),
            report: Some(put_report(&o.report)),
        }),
        Op::FenceNode(o) => Wire::FenceNode(wire::FenceNode {
            node: o.node.0,
            epoch: o.epoch.0,
            evidence: Some(put_evidence(&o.evidence)),
            moves: put_moves(&o.moves, &o.homes),
            paused: o.paused,
            reach: put_class(o.reach),
            awaited: put_awaited(&o.homes),
            left_ms: o.left.0,
        }),
        Op::ShutDownNode(o) => Wire::ShutDownNode(homes::put_shutdown(o)),
        Op::PurgeHome(o) => Wire::PurgeHome(put_agent_ref(&o.agent)),
        Op::ConfirmPurged(o) => Wire::ConfirmPurged(homes::put_purged(o)),
        Op::ReportHomesLost(o) => Wire::ReportHomesLost(homes::put_lost(o)),
        Op::HoldNode(o) => Wire::HoldNode(put_hold(o)),
        Op::SetMovePolicy(o) => Wire::SetMovePolicy(put_move_policy(o.policy)),
        Op::SetSchedulable(o) => Wire::SetSchedulable(wire::SetSchedulable {
            node: o.node.0,
            schedulable: put_schedulable(o.schedulable),
            drain: o.drain.map(put_drain),
        }),
        Op::RemoveNode(o) => Wire::RemoveNode(o.node.0),
        Op::CreateFleet(o) => Wire::CreateFleet(put_create_fleet(o)),
        Op::DeleteFleet(o) => Wire::DeleteFleet(o.fleet.to_string()),
        Op::CreateAgents(o) => Wire::CreateAgents(put_create_agents(o)),
        Op::SetAgentDesired(o) => Wire::SetAgentDesired(wire::SetAgentDesired {
            agent: Some(put_agent_ref(&o.agent)),
            desired: put_desired(o.desired),
        }),
        Op::RestartAgent(o) => Wire::RestartAgent(put_agent_ref(&o.agent)),
        Op::DeleteAgent(o) => Wire::DeleteAgent(put_agent_ref(&o.agent)),
        Op::PlaceAgents(o) => Wire::PlaceAgents(wire::PlaceAgents {
            moves: put_moves(&o.moves, &o.homes),
            awaited: put_awaited(&o.homes),
        }),
        Op::ConfirmStopped(o) => Wire::ConfirmStopped(wire::ConfirmStopped {
            agent: Some(put_agent_ref(&o.agent)),
            generation: o.generation.0,
            node: o.node.0,
            epoch: o.epoch.0,
            next: o.next.map_or(0, |node| node.0),
            has_not_arrived: o.has_not_arrived,
            home_number: writes::put_number(o.home_number),
        }),
        Op::SetPlacementPolicy(o) => Wire::SetPlacementPolicy(put_placement_policy(&o.policy)),
        Op::EvictAgents(o) => Wire::EvictAgents(put_evict_agents(o)),
        Op::QuarantinePorts(o) => Wire::QuarantinePorts(wire::QuarantinePorts {
            agent: Some(put_agent_ref(&o.agent)),
            generation: o.generation.0,
            node: o.node.0,
            epoch: o.epoch.0,
            by: o.by.clone(),
        }),
        Op::ReleasePorts(o) => Wire::ReleasePorts(put_release_ports(o)),
        Op::ReportDoubleRun(o) => Wire::ReportDoubleRun(wire::ReportDoubleRun {
            agent: Some(put_agent_ref(&o.agent)),
            generation: o.generation.0,
            start: o.start,
            node: o.node.0,
            epoch: o.epoch.0,
            line: o.line.clone(),
        }),
        Op::ReportParked(o) => Wire::ReportParked(put_report_parked(o)),
        Op::ReportRestarted(o) => Wire::ReportRestarted(put_report_restarted(o)),
        Op::SetRole(o) => Wire::SetRole(wire::SetRole {
            node: o.node.0,
            role: put_role(o.role),
            cause: put_role_cause(o.cause),
            automatic: o.cause != core::RoleCause::Operator,
        }),
        Op::CreateAll(o) => Wire::CreateAll(put_create_all(o)),
        Op::AcceptHome(o) => Wire::AcceptHome(put_agent_ref(&o.agent)),
        Op::ChangeFleet(o) => Wire::ChangeFleet(put_change_fleet(o)),
        Op::RollAgents(o) => Wire::RollAgents(put_roll_agents(o)),
        Op::SteerChange(o) => Wire::SteerChange(put_steer_change(o)),
        Op::SetSecret(o) => Wire::SetSecret(put_set_secret(o)),
        Op::DeleteSecret(o) => Wire::DeleteSecret(put_secret_ref(&o.fleet, &o.name)),
        Op::StoreBundles(o) => Wire::StoreBundles(wire::StoreBundles {
            bundles: o.bundles.iter().map(bundles::put_bundle).collect(),
        }),
        Op::NoteBackup(o) => Wire::NoteBackupMs(o.taken.0),
        Op::SetBackupTarget(o) => Wire::SetBackupTarget(wire::SetBackupTarget {
            target: o.target.as_ref().map(backups::put_target),
        }),
        Op::CreateNotifier(o) => Wire::CreateNotifier(notifiers::put_notifier(&o.notifier)),
        Op::DeleteNotifier(o) => Wire::DeleteNotifier(o.name.to_string()),
        Op::Reseal(o) => Wire::Reseal(super::reseal::put(o)),
        Op::ReplaceHome(o) => Wire::ReplaceHome(super::replacements::put_begin(o)),
        Op::AdvanceReplacement(o) => Wire::AdvanceReplacement(super::replacements::put_advance(o)),
        Op::EndTelling(o) => Wire::EndTelling(super::tell::put_command(o)),
        Op::DecideTasks(o) => Wire::DecideTasks(super::approvals::put_decide(o)),
        Op::AdvanceCall(o) => Wire::AdvanceCall(super::approvals::put_advance(o)),
        Op::WithdrawCalls(o) => Wire::WithdrawCalls(super::approvals::put_withdraw(o)),
        Op::NoteWrites(o) => Wire::NoteWrites(super::writes::put_command(o)),
        Op::RecordErasure(o) => Wire::RecordErasure(super::bounds::put_erasure(o)),
        Op::RecordProtection(o) => Wire::RecordProtection(super::bounds::put_protecting(o)),
        Op::ClaimFleets(o) => Wire::ClaimFleets(super::bounds::put_claims(o)),
        Op::SetCopyLists(o) => Wire::SetCopyLists(super::writes::put_lists(o)),
        Op::NoteNewerStates(o) => Wire::NoteNewerStates(super::writes::put_newer(o)),
        Op::RevokeLease(o) => {
            Wire::RevokeLease(wire::RevokeLease { node: o.node.0, epoch: o.epoch.0 })
        }
        Op::SetBans(o) => Wire::SetBans(health::put_bans(o)),
        Op::NoteTroubles(o) => Wire::NoteTroubles(super::troubles::put_command(o)),
        Op::SetHealth(o) => Wire::SetHealth(health::put_command(o)),
        Op::RecordOutage(o) => Wire::RecordOutage(super::events::put_outage(o)),
        Op::RecordNews(o) => Wire::RecordNews(super::events::put_record_news(o)),
        Op::SetSite(o) => Wire::SetSite(site::put_set(o)),
        Op::SetLoginSession(o) => Wire::SetLoginSession(site::put_set_session(o)),
        Op::RecordTold(o) => Wire::RecordTold(notifiers::put_record_told(o)),
        Op::SubmitTasks(o) => Wire::SubmitTasks(tasks::put_submit(o)),
        Op::StartAttempt(o) => Wire::StartAttempt(tasks::put_start(o)),
        Op::EndAttempt(o) => Wire::EndAttempt(tasks::put_end(o)),
        Op::CancelTasks(o) => Wire::CancelTasks(tasks::put_ref(&o.fleet, o.id)),
        Op::RetryTasks(o) => Wire::RetryTasks(tasks::put_ref(&o.fleet, o.id)),
        Op::SweepTasks(_) => Wire::SweepTasks(wire::SweepTasks {}),
        Op::SetSchedule(o) => Wire::SetSchedule(tasks::put_set(o)),
        Op::PauseSchedule(o) => Wire::PauseSchedule(tasks::put_pause(o)),
        Op::DeleteSchedule(o) => Wire::DeleteSchedule(tasks::put_key(&o.schedule)),
        Op::FireSchedule(o) => Wire::FireSchedule(tasks::put_fire(o)),
        Op::StoreWebhook(o) => Wire::StoreWebhook(super::webhooks::put_store(o)),
        Op::SteerWebhooks(o) => Wire::SteerWebhooks(super::webhooks::put_steer(o)),
        Op::RemoveWebhook(o) => Wire::RemoveWebhook(super::webhooks::put_remove(o)),
        Op::PurgeFleet(o) => Wire::PurgeFleet(super::bounds::put_purge(o)),
        Op::AcceptInvitation(o) => Wire::AcceptInvitation(super::access::put_accept(o)),
        Op::EditBot(o) => Wire::EditBot(put_edit_bot(o)),
        Op::SetSuspension(o) => Wire::SetSuspension(wire::SetSuspension {
            fleet: o.fleet.to_string(),
            message: o.message.clone(),
        }),
        Op::ContinuePurge(o) => Wire::ContinuePurge(o.fleet.to_string()),
        Op::ConfirmFleetPurged(o) => Wire::ConfirmFleetPurged(super::bounds::put_confirm(o)),
        Op::CountWebhooks(o) => Wire::CountWebhooks(super::webhooks::put_failures(o)),
        Op::CreateGrant(o) => Wire::CreateGrant(access::put_create_grant(o)),
        Op::RevokeGrant(o) => Wire::RevokeGrant(o.name.to_string()),
        Op::ConfirmGrant(o) => Wire::ConfirmGrant(o.name.to_string()),
        Op::EndCertificates(_) => Wire::EndCertificates(wire::EndCertificates {}),
        Op::SeparateFleets(o) => Wire::SeparateFleets(o.is_on),
        Op::SetCompatibility(o) => Wire::SetCompatibility(old_settings::put_command(o)),
        Op::RecordAccess(_) => Wire::RecordAccess(wire::RecordAccess {}),
        Op::RecordUsage(o) => Wire::RecordUsage(super::usage::put_record_usage(o)),
        Op::RequestBackup(o) => Wire::RequestBackup(backups::put_request(o)),
        Op::NoteBackupRun(o) => Wire::NoteBackupRun(backups::put_run(&o.run)),
        Op::SetNodeAddress(o) => Wire::SetNodeAddress(wire::SetNodeAddress {
            node: o.node.0,
            address: Some(put_address(&o.address)),
        }),
        Op::ReportVersions(o) => Wire::ReportVersions(put_report_versions(o)),
        Op::DeleteAgents(o) => Wire::DeleteAgents(wire::DeleteAgents {
            finish_ms: o.finish_ms,
            agents: o.agents.iter().map(put_agent_ref).collect(),
        }),
    }
}

fn put_report_restarted(o: &core::ReportRestarted) -> wire::ReportRestarted {
    let agents = o.agents.iter().map(|ended| wire::Restarted {
        agent: Some(put_agent_ref(&ended.agent)),
        generation: ended.generation.0,
        start: ended.start,
        ended_ms: ended.ended.0,
        why: ended.why.clone(),
    });
    let agents: Vec<wire::Restarted> = agents.collect();
    wire::ReportRestarted { node: o.node.0, epoch: o.epoch.0, agents, killed: o.killed }
}

fn get_report_restarted(o: wire::ReportRestarted) -> Result<core::ReportRestarted> {
    let agents = o.agents.into_iter().map(|ended| {
        Ok(core::Restarted {
            agent: get_agent_ref(need("agent", ended.agent)?)?,
            generation: Generation(ended.generation),
            start: ended.start,
            ended: Timestamp(ended.ended_ms),
            why: ended.why,
        })
    });
    let agents = agents.collect::<Result<_>>()?;
    let killed: bool = o.killed;
    Ok(core::ReportRestarted { node: NodeId(o.node), epoch: Epoch(o.epoch), agents, killed })
}

fn put_report_versions(o: &core::ReportVersions) -> wire::ReportVersions {
    let running = o.running.iter().map(|it| wire::RunningVersion {
        agent: Some(put_agent_ref(&it.agent)),
        generation: it.generation.0,
        version: it.version.to_string(),
    });
    wire::ReportVersions {
        node: o.node.0,
        epoch: o.epoch.0,
        installed: put_versions(&o.installed),
        running: running.collect(),
    }
}

fn get_report_versions(o: wire::ReportVersions) -> Result<core::ReportVersions> {
    let running = o.running.into_iter().map(|it| {
        Ok(core::RunningVersion {
            agent: get_agent_ref(need("agent", it.agent)?)?,
            generation: Generation(it.generation),
            version: parse("version", &it.version)?,
        })
    });
    Ok(core::ReportVersions {
        node: NodeId(o.node),
        epoch: Epoch(o.epoch),
        installed: get_versions(o.installed)?,
        running: running.collect::<Result<_>>()?,
    })
}

fn put_report_parked(o: &core::ReportParked) -> wire::ReportParked {
    let agents = o.agents.iter().map(|parked| wire::Parked {
        agent: Some(put_agent_ref(&parked.agent)),
        revision: parked.revision.0,
        start: parked.start,
        why: parked.why.clone(),
    });
    wire::ReportParked { node: o.node.0, epoch: o.epoch.0, agents: agents.collect() }
}

fn get_report_parked(o: wire::ReportParked) -> Result<core::ReportParked> {
    let agents = o.agents.into_iter().map(|parked| {
        Ok(core::Parked {
            agent: get_agent_ref(need("agent", parked.agent)?)?,
            revision: Revision(parked.revision),
            start: parked.start,
            why: parked.why,
        })
    });
    let agents = agents.collect::<Result<_>>()?;
    Ok(core::ReportParked { node: NodeId(o.node), epoch: Epoch(o.epoch), agents })
}

pub(super) fn put_eviction(e: &core::Eviction) -> wire::Eviction {
    wire::Eviction {
        agent: Some(put_agent_ref(&e.agent)),
        generation: e.generation.0,
        to: e.to.map_or(0, |node| node.0),
    }
}

pub(super) fn get_eviction(e: wire::Eviction) -> Result<core::Eviction> {
    Ok(core::Eviction {
        agent: get_agent_ref(need("agent", e.agent)?)?,
        generation: Generation(e.generation),
        to: some_node(e.to),
    })
}

fn put_evict_agents(o: &core::EvictAgents) -> wire::EvictAgents {
    wire::EvictAgents {
        agents: o.agents.iter().map(put_eviction).collect(),
        cause: put_cause(o.cause),
    }
}

fn get_evict_agents(o: wire::EvictAgents) -> Result<core::EvictAgents> {
    let agents = o.agents.into_iter().map(get_eviction).collect::<Result<_>>()?;
    Ok(core::EvictAgents { agents, cause: get_cause(o.cause)? })
}

fn put_release_ports(o: &core::ReleasePorts) -> wire::ReleasePorts {
    let block = |b: &PortBlock| wire::PortBlock { base: b.base.into(), size: b.size.into() };
    wire::ReleasePorts {
        node: o.node.0,
        epoch: o.epoch.0,
        blocks: o.blocks.iter().map(block).collect(),
    }
}

fn get_release_ports(o: wire::ReleasePorts) -> Result<core::ReleasePorts> {
    let blocks = o.blocks.into_iter().map(|b| block(b.base, b.size));
    let (node, epoch) = (NodeId(o.node), Epoch(o.epoch));
    Ok(core::ReleasePorts { node, epoch, blocks: blocks.collect::<Result<_>>()? })
}

fn put_create_fleet(o: &core::CreateFleet) -> wire::CreateFleet {
    wire::CreateFleet {
        fleet: o.fleet.to_string(),
        config: o.config.clone(),
        labels: pairs(&o.labels),
        wants: put_wants(&o.wants),
        ports: o.ports.into(),
        priority: o.priority,
        secrets: o.secrets.iter().map(ToString::to_string).collect(),
        shared: bundles::put_shared(&o.shared),
        models: models::put_models(&o.models),
        adopts: o.adopts,
    }
}

fn get_create_fleet(o: wire::CreateFleet) -> Result<core::CreateFleet> {
    Ok(core::CreateFleet {
        adopts: o.adopts,
        fleet: parse("fleet", &o.fleet)?,
        config: o.config,
        labels: labels(o.labels)?,
        wants: get_wants(o.wants)?,
        ports: port("ports", o.ports)?,
        priority: o.priority,
        secrets: secret_names(&o.secrets)?,
        shared: bundles::get_shared(o.shared),
        models: models::get_models(o.models)?,
    })
}

fn put_drafts(drafts: &[core::AgentDraft]) -> Vec<wire::AgentDraft> {
    let draft = |d: &core::AgentDraft| wire::AgentDraft {
        name: d.name.to_string(),
        spec: Some(put_spec(&d.spec)),
        desired: put_desired(d.desired),
        node: d.node.map_or(0, |node| node.0),
    };
    drafts.iter().map(draft).collect()
}

fn get_drafts(drafts: Vec<wire::AgentDraft>) -> Result<Vec<core::AgentDraft>> {
    let draft = |d: wire::AgentDraft| {
        Ok(core::AgentDraft {
            name: parse("agent", &d.name)?,
            spec: get_spec(d.spec)?,
            desired: get_desired(d.desired)?,
            node: some_node(d.node),
        })
    };
    drafts.into_iter().map(draft).collect()
}

fn put_create_all(o: &core::CreateAll) -> wire::CreateAll {
    let drafts = |(fleet, drafts): &(FleetName, Vec<core::AgentDraft>)| wire::FleetDrafts {
        fleet: fleet.to_string(),
        agents: put_drafts(drafts),
    };
    wire::CreateAll {
        fleets: o.fleets.iter().map(put_create_fleet).collect(),
        agents: o.agents.iter().map(drafts).collect(),
        admission: put_admission(o.admission),
    }
}

fn get_create_all(o: wire::CreateAll) -> Result<core::CreateAll> {
    let drafts = |d: wire::FleetDrafts| Ok((parse("fleet", &d.fleet)?, get_drafts(d.agents)?));
    Ok(core::CreateAll {
        fleets: o.fleets.into_iter().map(get_create_fleet).collect::<Result<_>>()?,
        agents: o.agents.into_iter().map(drafts).collect::<Result<_>>()?,
        admission: get_admission(o.admission)?,
    })
}

fn put_create_agents(o: &core::CreateAgents) -> wire::CreateAgents {
    wire::CreateAgents {
        fleet: o.fleet.to_string(),
        agents: put_drafts(&o.agents),
        admission: put_admission(o.admission),
    }
}

fn get_create_agents(o: wire::CreateAgents) -> Result<core::CreateAgents> {
    let agents = get_drafts(o.agents)?;
    let admission = get_admission(o.admission)?;
    Ok(core::CreateAgents { fleet: parse("fleet", &o.fleet)?, agents, admission })
}

fn put_change_fleet(o: &core::ChangeFleet) -> wire::ChangeFleet {
    let changed = |agent: &core::ChangedAgent| wire::ChangedAgent {
        name: agent.name.to_string(),
        stated: agent.stated.map_or(0, |stated| stated.0 + 1),
        spec: Some(put_spec(&agent.spec)),
    };
    wire::ChangeFleet {
        fleet: o.fleet.to_string(),
        definition: Some(wire::FleetDefinition {
            config_revision: 0,
            labels: pairs(&o.labels),
            wants: put_wants(&o.wants),
            ports: o.ports.into(),
            priority: o.priority,
            secrets: o.secrets.iter().map(ToString::to_string).collect(),
            shared: bundles::put_shared(&o.shared),
            models: models::put_models(&o.models),
        }),
        config: o.config.clone(),
        agents: o.agents.iter().map(changed).collect(),
        at_once: o.at_once.into(),
        known: o.known.map_or(0, |known| known.0 + 1),
        agents_only: o.agents_only,
        trial_ms: o.trial_ms,
        restart: o.restart,
    }
}

fn get_change_fleet(o: wire::ChangeFleet) -> Result<core::ChangeFleet> {
    let changed = |agent: wire::ChangedAgent| -> Result<core::ChangedAgent> {
        Ok(core::ChangedAgent {
            name: parse("agent", &agent.name)?,
            stated: agent.stated.checked_sub(1).map(Revision),
            spec: get_spec(agent.spec)?,
        })
    };
    let definition = get_definition(need("definition", o.definition)?)?;
    Ok(core::ChangeFleet {
        fleet: parse("fleet", &o.fleet)?,
        config: o.config,
        labels: definition.labels,
        wants: definition.wants,
        ports: definition.ports,
        priority: definition.priority,
        secrets: definition.secrets,
        shared: definition.shared,
        models: definition.models,
        agents: o.agents.into_iter().map(changed).collect::<Result<_>>()?,
        at_once: port("agents at once", o.at_once)?,
        known: o.known.checked_sub(1).map(Revision),
        agents_only: o.agents_only,
        trial_ms: o.trial_ms,
        restart: o.restart,
    })
}

fn put_roll_agents(o: &core::RollAgents) -> wire::RollAgents {
    let rolled = |agent: &core::RolledAgent| wire::RolledAgent {
        agent: Some(put_agent_ref(&agent.agent)),
        change: agent.change,
        skips_trial: agent.skips_trial,
        stated: agent.stated.0,
        cost: put_cost(agent.cost),
        to: agent.to.map_or(0, |node| node.0),
    };
    wire::RollAgents { agents: o.agents.iter().map(rolled).collect() }
}

fn get_roll_agents(o: wire::RollAgents) -> Result<core::RollAgents> {
    let rolled = |agent: wire::RolledAgent| -> Result<core::RolledAgent> {
        Ok(core::RolledAgent {
            agent: get_agent_ref(need("agent", agent.agent)?)?,
            change: agent.change,
            skips_trial: agent.skips_trial,
            stated: Revision(agent.stated),
            cost: get_cost(agent.cost)?,
            to: some_node(agent.to),
        })
    };
    Ok(core::RollAgents { agents: o.agents.into_iter().map(rolled).collect::<Result<_>>()? })
}

fn put_steer_change(o: &core::SteerChange) -> wire::SteerChange {
    let step = match &o.step {
        core::ChangeStep::Stop { .. } => 1,
        core::ChangeStep::Resume => 2,
        core::ChangeStep::End => 3,
        core::ChangeStep::Undo => 4,
    };
    let (fleet, since) = (o.fleet.to_string(), o.since.0);
    let (number, has_failed) = (o.number, o.has_failed);
    let steer = wire::SteerChange {
        fleet,
        since,
        number,
        has_failed,
        step,
        ..wire::SteerChange::default()
    };
    let core::ChangeStep::Stop { why, put_back, goes_on } = &o.step else { return steer };
    let (why, put_back) = (why.clone(), put_back.as_ref().map(put_agent_ref));
    wire::SteerChange { why, put_back, goes_on: *goes_on, ..steer }
}

fn get_steer_change(o: wire::SteerChange) -> Result<core::SteerChange> {
    let step = match o.step {
        1 => core::ChangeStep::Stop {
            why: o.why,
            put_back: o.put_back.map(get_agent_ref).transpose()?,
            goes_on: o.goes_on,
        },
        2 => core::ChangeStep::Resume,
        3 => core::ChangeStep::End,
        4 => core::ChangeStep::Undo,
        _ => return Err(Malformed::Field("step of a change")),
    };
    Ok(core::SteerChange {
        fleet: parse("fleet", &o.fleet)?,
        since: Revision(o.since),
        number: o.number,
        has_failed: o.has_failed,
        step,
    })
}

fn put_hold(o: &core::HoldNode) -> wire::HoldNode {
    use wire::hold_node::Change;
    let change = match o.change {
        core::HoldChange::Set { lease_ms } => Change::LeaseMs(lease_ms),
        core::HoldChange::Release => Change::Release(true),
        core::HoldChange::End { since } => Change::EndSince(since.0),
    };
    wire::HoldNode { node: o.node.0, change: Some(change) }
}

fn get_hold(o: &wire::HoldNode) -> Result<core::HoldNode> {
    use wire::hold_node::Change;
    let change = match need("hold", o.change)? {
        Change::LeaseMs(lease_ms) => core::HoldChange::Set { lease_ms },
        Change::Release(_) => core::HoldChange::Release,
        Change::EndSince(since) => core::HoldChange::End { since: Revision(since) },
    };
    Ok(core::HoldNode { node: NodeId(o.node), change })
}

fn get_fence(o: wire::FenceNode) -> Result<core::FenceNode> {
    let (moves, homes) = get_moves(o.moves, o.awaited)?;
    Ok(core::FenceNode {
        node: NodeId(o.node),
        epoch: Epoch(o.epoch),
        evidence: get_evidence(o.evidence)?,
        moves,
        homes,
        paused: o.paused,
        reach: get_class(o.reach)?,
        left: Timestamp(o.left_ms),
    })
}

#[expect(clippy::too_many_lines, reason = "one arm an operation")]
pub(super) fn get_operation(operation: wire::command::Operation) -> Result<core::Operation> {
    use core::Operation as Op;
    use wire::command::Operation as Wire;
    Ok(match operation {
        Wire::InitCluster(o) => Op::InitCluster(core::InitCluster {
            cluster: parse("cluster id", &o.cluster)?,
            profile: parse("profile", &o.profile)?,
            node: NodeId(o.node),
            name: parse("node name", &o.name)?,
            address: get_address(o.address)?,
            storage: o.storage,
        }),
        Wire::CreateToken(o) => Op::CreateToken(core::CreateToken {
            token: parse("token id", &o.token)?,
            secret_sha256: hash(&o.secret_sha256)?,
            role: get_role(o.role)?,
            ttl_ms: o.ttl_ms,
            uses: o.uses,
        }),
        Wire::CreateNotifier(o) => Op::CreateNotifier(core::commands::CreateNotifier {
            notifier: notifiers::get_notifier(o)?,
        }),
        Wire::DeleteNotifier(name) => {
            Op::DeleteNotifier(core::commands::DeleteNotifier { name: parse("notifier", &name)? })
        }
        Wire::Reseal(o) => Op::Reseal(super::reseal::get(o)?),
        Wire::ReplaceHome(o) => Op::ReplaceHome(super::replacements::get_begin(o)?),
        Wire::AdvanceReplacement(o) => Op::AdvanceReplacement(super::replacements::get_advance(o)?),
        Wire::EndTelling(o) => Op::EndTelling(super::tell::get_command(o)),
        Wire::DecideTasks(o) => Op::DecideTasks(super::approvals::get_decide(o)?),
        Wire::AdvanceCall(o) => Op::AdvanceCall(super::approvals::get_advance(o)?),
        Wire::WithdrawCalls(o) => Op::WithdrawCalls(super::approvals::get_withdraw(o)),
        Wire::NoteWrites(o) => Op::NoteWrites(super::writes::get_command(o)?),
        Wire::RecordErasure(o) => Op::RecordErasure(super::bounds::get_erasure(o)?),
        Wire::RecordProtection(o) => Op::RecordProtection(super::bounds::get_protecting(o)?),
        Wire::ClaimFleets(o) => Op::ClaimFleets(super::bounds::get_claims(&o)?),
        Wire::SetCopyLists(o) => Op::SetCopyLists(super::writes::get_lists(o)?),
        Wire::NoteNewerStates(o) => Op::NoteNewerStates(super::writes::get_newer(o)?),
        Wire::RevokeLease(o) => Op::RevokeLease(core::commands::RevokeLease {
            node: NodeId(o.node),
            epoch: Epoch(o.epoch),
        }),
        Wire::SetBans(o) => Op::SetBans(health::get_bans(o)?),
        Wire::NoteTroubles(o) => Op::NoteTroubles(super::troubles::get_command(o)?),
        Wire::SetHealth(o) => Op::SetHealth(health::get_command(o)?),
        Wire::RecordOutage(o) => Op::RecordOutage(super::events::get_outage(o)),
        Wire::RecordNews(o) => Op::RecordNews(super::events::get_record_news(o)?),
        Wire::SetSite(o) => Op::SetSite(site::get_set(o)?),
        Wire::SetLoginSession(o) => Op::SetLoginSession(site::get_set_session(o)?),
        Wire::RecordTold(o) => Op::RecordTold(notifiers::get_record_told(o)?),
        Wire::SubmitTasks(o) => Op::SubmitTasks(tasks::get_submit(o)?),
        Wire::StartAttempt(o) => Op::StartAttempt(tasks::get_start(&o)?),
        Wire::EndAttempt(o) => Op::EndAttempt(tasks::get_end(o)?),
        Wire::CancelTasks(o) => Op::CancelTasks(core::commands::CancelTasks {
            fleet: parse("fleet", &o.fleet)?,
            id: fleet_types::TaskId(o.id),
        }),
        Wire::RetryTasks(o) => Op::RetryTasks(core::commands::RetryTasks {
            fleet: parse("fleet", &o.fleet)?,
            id: fleet_types::TaskId(o.id),
        }),
        Wire::SweepTasks(_) => Op::SweepTasks(core::commands::SweepTasks),
        Wire::SetSchedule(o) => Op::SetSchedule(tasks::get_set(o)?),
        Wire::PauseSchedule(o) => Op::PauseSchedule(tasks::get_pause(o)?),
        Wire::DeleteSchedule(o) => Op::DeleteSchedule(core::commands::DeleteSchedule {
            schedule: tasks::get_key(Some(o))?,
        }),
        Wire::FireSchedule(o) => Op::FireSchedule(tasks::get_fire(o)?),
        Wire::StoreWebhook(o) => Op::StoreWebhook(super::webhooks::get_store(o)?),
        Wire::SteerWebhooks(o) => Op::SteerWebhooks(super::webhooks::get_steer(o)?),
        Wire::RemoveWebhook(o) => Op::RemoveWebhook(super::webhooks::get_remove(o)?),
        Wire::PurgeFleet(o) => Op::PurgeFleet(super::bounds::get_purge(&o)?),
        Wire::AcceptInvitation(o) => Op::AcceptInvitation(super::access::get_accept(&o)?),
        Wire::EditBot(o) => Op::EditBot(get_edit_bot(o)?),
        Wire::SetSuspension(o) => Op::SetSuspension(core::commands::SetSuspension {
            fleet: parse("fleet", &o.fleet)?,
            message: o.message,
        }),
        Wire::ContinuePurge(o) => Op::ContinuePurge(super::bounds::get_continue(&o)?),
        Wire::ConfirmFleetPurged(o) => Op::ConfirmFleetPurged(super::bounds::get_confirm(&o)?),
        Wire::CountWebhooks(o) => Op::CountWebhooks(super::webhooks::get_failures(o)?),
        Wire::CreateGrant(o) => Op::CreateGrant(access::get_create_grant(o)?),
        Wire::ConfirmGrant(name) => {
            Op::ConfirmGrant(core::commands::ConfirmGrant { name: parse("grant", &name)? })
        }
        Wire::RevokeGrant(name) => {
            Op::RevokeGrant(core::commands::RevokeGrant { name: parse("grant", &name)? })
        }
        Wire::EndCertificates(_) => Op::EndCertificates(core::commands::EndCertificates),
        Wire::SeparateFleets(is_on) => Op::SeparateFleets(core::commands::SeparateFleets { is_on }),
        Wire::SetCompatibility(o) => Op::SetCompatibility(old_settings::get_command(o)),
        Wire::RecordAccess(_) => Op::RecordAccess(core::commands::RecordAccess),
        Wire::RecordUsage(o) => Op::RecordUsage(super::usage::get_record_usage(&o)?),
        Wire::RevokeToken(token) => {
            Op::RevokeToken(core::RevokeToken { token: parse("token id", &token)? })
        }
        Wire::AdmitNode(o) => Op::AdmitNode(core::AdmitNode {
            token: parse("token id", &o.token)?,
            secret_sha256: hash(&o.secret_sha256)?,
            name: parse("node name", &o.name)?,
            address: get_address(o.address)?,
            storage: o.storage,
        }),
        Wire::RegisterNode(o) => Op::RegisterNode(core::RegisterNode {
            node: NodeId(o.node),
            storage: o.storage,
            held: (o.held_epoch > 0).then_some(Epoch(o.held_epoch)),
            report: get_report(need("report", o.report)?)?,
        }),
        Wire::FenceNode(o) => Op::FenceNode(get_fence(o)?),
        Wire::HoldNode(o) => Op::HoldNode(get_hold(&o)?),
        Wire::SetMovePolicy(o) => {
            Op::SetMovePolicy(core::SetMovePolicy { policy: get_move_policy(o)? })
        }
        Wire::SetSchedulable(o) => Op::SetSchedulable(core::SetSchedulable {
            node: NodeId(o.node),
            schedulable: get_schedulable(o.schedulable)?,
            drain: o.drain.map(get_drain),
        }),
        Wire::RemoveNode(node) => Op::RemoveNode(core::RemoveNode { node: NodeId(node) }),
        Wire::CreateFleet(o) => Op::CreateFleet(get_create_fleet(o)?),
        Wire::DeleteFleet(fleet) => {
            Op::DeleteFleet(core::DeleteFleet { fleet: parse("fleet", &fleet)? })
        }
        Wire::CreateAgents(o) => Op::CreateAgents(get_create_agents(o)?),
        Wire::SetAgentDesired(o) => Op::SetAgentDesired(core::SetAgentDesired {
            agent: get_agent_ref(need("agent", o.agent)?)?,
            desired: get_desired(o.desired)?,
        }),
        Wire::RestartAgent(o) => Op::RestartAgent(core::RestartAgent { agent: get_agent_ref(o)? }),
        Wire::DeleteAgent(o) => Op::DeleteAgent(core::DeleteAgent { agent: get_agent_ref(o)? }),
        Wire::PlaceAgents(o) => {
            let (moves, homes) = get_moves(o.moves, o.awaited)?;
            Op::PlaceAgents(core::PlaceAgents { moves, homes })
        }
        Wire::ConfirmStopped(o) => Op::ConfirmStopped(core::ConfirmStopped {
            agent: get_agent_ref(need("agent", o.agent)?)?,
            generation: Generation(o.generation),
            node: NodeId(o.node),
            epoch: Epoch(o.epoch),
            next: some_node(o.next),
            has_not_arrived: o.has_not_arrived,
            home_number: writes::get_number(o.home_number),
        }),
        Wire::SetPlacementPolicy(o) => {
            Op::SetPlacementPolicy(core::SetPlacementPolicy { policy: get_placement_policy(o)? })
        }
        Wire::EvictAgents(o) => Op::EvictAgents(get_evict_agents(o)?),
        Wire::QuarantinePorts(o) => Op::QuarantinePorts(core::QuarantinePorts {
            agent: get_agent_ref(need("agent", o.agent)?)?,
            generation: Generation(o.generation),
            node: NodeId(o.node),
            epoch: Epoch(o.epoch),
            by: o.by,
        }),
        Wire::ReleasePorts(o) => Op::ReleasePorts(get_release_ports(o)?),
        Wire::ReportDoubleRun(o) => Op::ReportDoubleRun(core::ReportDoubleRun {
            agent: get_agent_ref(need("agent", o.agent)?)?,
            generation: Generation(o.generation),
            start: o.start,
            node: NodeId(o.node),
            epoch: Epoch(o.epoch),
            line: o.line,
        }),
        Wire::ShutDownNode(o) => Op::ShutDownNode(homes::get_shutdown(o)?),
        Wire::PurgeHome(o) => Op::PurgeHome(core::PurgeHome { agent: get_agent_ref(o)? }),
        Wire::ConfirmPurged(o) => Op::ConfirmPurged(homes::get_purged(o)?),
        Wire::ReportHomesLost(o) => Op::ReportHomesLost(homes::get_lost(o)?),
        Wire::ReportParked(o) => Op::ReportParked(get_report_parked(o)?),
        Wire::ReportRestarted(o) => Op::ReportRestarted(get_report_restarted(o)?),
        Wire::SetRole(o) => Op::SetRole(core::SetRole {
            node: NodeId(o.node),
            role: get_role(o.role)?,
            cause: role_cause(o.cause, get_role(o.role)?, o.automatic)?,
        }),
        Wire::CreateAll(o) => Op::CreateAll(get_create_all(o)?),
        Wire::DeleteAgents(o) => Op::DeleteAgents(core::DeleteAgents {
            finish_ms: o.finish_ms,
            agents: o.agents.into_iter().map(get_agent_ref).collect::<Result<_>>()?,
        }),
        Wire::ChangeFleet(o) => Op::ChangeFleet(get_change_fleet(o)?),
        Wire::RollAgents(o) => Op::RollAgents(get_roll_agents(o)?),
        Wire::SteerChange(o) => Op::SteerChange(get_steer_change(o)?),
        Wire::AcceptHome(o) => Op::AcceptHome(core::AcceptHome { agent: get_agent_ref(o)? }),
        Wire::SetSecret(o) => Op::SetSecret(get_set_secret(o)?),
        Wire::DeleteSecret(o) => {
            let (fleet, name) = (parse("fleet", &o.fleet)?, parse("secret", &o.name)?);
            Op::DeleteSecret(core::DeleteSecret { fleet, name })
        }
        Wire::StoreBundles(o) => Op::StoreBundles(core::commands::StoreBundles {
            bundles: o.bundles.into_iter().map(bundles::get_bundle).collect::<Result<_>>()?,
        }),
        Wire::NoteBackupMs(taken) => Op::NoteBackup(core::NoteBackup { taken: Timestamp(taken) }),
        Wire::SetBackupTarget(o) => Op::SetBackupTarget(core::commands::SetBackupTarget {
            target: o.target.map(backups::get_target),
        }),
        Wire::RequestBackup(o) => Op::RequestBackup(backups::get_request(o)),
        Wire::NoteBackupRun(o) => {
            Op::NoteBackupRun(core::commands::NoteBackupRun { run: backups::get_run(o) })
        }
        Wire::SetNodeAddress(o) => Op::SetNodeAddress(core::SetNodeAddress {
            node: NodeId(o.node),
            address: get_address(o.address)?,
        }),
        Wire::ReportVersions(o) => Op::ReportVersions(get_report_versions(o)?),
    })
}
