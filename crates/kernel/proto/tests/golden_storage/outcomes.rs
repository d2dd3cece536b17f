//! Examples of apply rules 12: uncopied and lost writes, bans, and tries of parked agents.
//! The claims with parts, the lists of keepers, the troubles and shrinking groups are of rules 13.
//! The crashes, the lengths of runs and the witnesses of bans are of rules 14.

use fleet_core::{
    Cause, ConfirmStopped, DeleteAgents, EvictAgents, HomePlan, HomeSource, MovePolicy,
    Operation as Op, PlaceAgents, Record, ReportRestarted, SetMovePolicy,
    commands::{
        ClaimFleets, NewList, NewerState, NoteNewerStates, NoteTroubles, NoteWrites, RecordNews,
        RevokeLease, SetBans, SetCompatibility, SetCopyLists, TroubleNote, WantedClaim, WritesNote,
    },
    model::{
        AgentKind, Ban, BanCount, Bounds, Claim, ClaimedPart, CopyList, Crashes, Failure,
        KeeperSetback, NodeNews, Search, Symptom, Tenancy, Troubles, Writes,
    },
};
use fleet_types::{Epoch, Generation, NodeId, Revision, StateNumber, Timestamp};

use super::agent;

fn bans() -> Vec<Ban> {
    let ban = |fleet| Ban {
        kind: AgentKind { runtime: "exec".parse().unwrap(), fleet },
        until: Timestamp(9),
        witness: None,
    };
    vec![ban(None), ban(Some(agent().fleet))]
}

pub fn changed_records() -> impl Iterator<Item = Record> {
    let writes = Writes {
        are_uncopied: true,
        loss: Some((NodeId(5), Timestamp(8))),
        accepted: Generation(3),
        ..Writes::default()
    };
    let claim =
        Claim { digest: 7, since: Revision(8), written: Revision(9), group: 6, ..Claim::default() };
    let parts = [(1, ClaimedPart { value: 2, since: Revision(5), stated: Revision(8) })].into();
    let with_parts = Tenancy {
        claim: Claim { parts, whole_since: Revision(4), ..claim.clone() },
        ..Tenancy::new(agent().fleet)
    };
    let tenancy = Tenancy {
        claim,
        absent_nodes: [(NodeId(5), Epoch(2))].into(),
        ..Tenancy::new(agent().fleet)
    };
    let changed = super::records().into_iter().filter_map(move |mut record| {
        match &mut record {
            Record::Node(node) => node.health.bans = bans(),
            Record::Cluster(cluster) => cluster.moves.retries_parked = true,
            Record::Agent(agent) => agent.writes = Some(writes.clone().into()),
            Record::Fleet(fleet) => {
                fleet.models.bounds = Some(Bounds { shares: 2, ..Bounds::default() })
            }
            _ => return None,
        }
        Some(record)
    });
    changed
        .chain([Record::Tenancy(Box::new(tenancy)), Record::Tenancy(Box::new(with_parts))])
        .chain(records_with_lists(StateNumber::default()))
        .chain(records_with_lists(NUMBER).filter(|it| matches!(it, Record::Agent(_))))
        .chain(records_with_troubles())
        .chain([super::event(fleet_core::EventKind::AgentKilled { why: "it still ran".into() })])
        .chain(records_of_shrinking())
}

fn records_of_shrinking() -> impl Iterator<Item = Record> {
    super::records().into_iter().filter_map(|mut record| {
        match &mut record {
            Record::Agent(agent) => agent.placement.as_mut()?.finish_by = Timestamp(9),
            Record::Task(task) => std::sync::Arc::make_mut(&mut task.terms).is_released = true,
            _ => return None,
        }
        Some(record)
    })
}

fn ban_counts() -> Vec<BanCount> {
    bans().into_iter().map(|latest| BanCount { latest, count: 2 }).collect()
}

fn troubles() -> Troubles {
    let tried = vec![NodeId(5), NodeId(6)];
    let search = Search { began: Timestamp(7), tried, blamed: vec![NodeId(6)], follows_move: true };
    let failure = Failure {
        definition: Revision(4),
        node: NodeId(7),
        since: Some(Timestamp(8)),
        symptom: Symptom::Messages,
        awaits_reply: Some(0),
        moves: 2,
        search: Some(search),
        ran_ms: 0,
    };
    let setback = KeeperSetback { node: NodeId(6), until: Timestamp(9), count: 3 };
    Troubles { failure: Some(failure), setbacks: vec![setback], crashes: None }
}

/// Returns one command for each field of rules 14.
fn operations_on_crashes() -> [Op; 3] {
    let crashes = Crashes {
        definition: Revision(4),
        restarts: 2,
        count: 3,
        first: Timestamp(7),
        last: Timestamp(20),
        longest_gap_ms: 9,
        is_cured: true,
    };
    let failure: Option<Failure> = troubles().failure.map(|it| Failure { ran_ms: 70, ..it });
    let note = |troubles: Troubles| {
        let note = TroubleNote { agent: agent(), uid: 9, passed: None, troubles };
        Op::NoteTroubles(NoteTroubles { notes: vec![note] })
    };
    let bans: Vec<Ban> = bans().into_iter().map(|it| Ban { witness: Some(9), ..it }).collect();
    [
        note(Troubles { crashes: Some(crashes), ..Troubles::default() }),
        note(Troubles { failure, ..Troubles::default() }),
        Op::SetBans(SetBans { node: NodeId(5), bans, counts: Vec::new() }),
    ]
}

fn records_with_troubles() -> impl Iterator<Item = Record> {
    super::records().into_iter().filter_map(|mut record| {
        match &mut record {
            Record::Node(node) => node.health.ban_counts = ban_counts(),
            Record::Agent(agent) => {
                agent.troubles = Some(troubles().into());
                agent.placement.iter_mut().for_each(|it| it.is_trial_over = true);
            }
            _ => return None,
        }
        Some(record)
    })
}

const NUMBER: StateNumber = StateNumber { generation: 3, epoch: 2, round: 38 };

fn records_with_lists(chosen: StateNumber) -> impl Iterator<Item = Record> {
    let list = CopyList {
        generation: Generation(3),
        epoch: Epoch(2),
        stamp: 9,
        nodes: vec![NodeId(6)],
        is_home_lost: true,
        chosen,
    };
    let writes = Writes {
        list: Some(list),
        newer_on: Some(NodeId(7)),
        given_up: NUMBER,
        ..Writes::default()
    };
    super::records().into_iter().filter_map(move |mut record| {
        match &mut record {
            Record::Node(node) => node.is_revoked = true,
            Record::Agent(agent) => {
                agent.writes = Some(writes.clone().into());
                agent.placement.iter_mut().for_each(|it| it.home_number = chosen);
            }
            _ => return None,
        }
        Some(record)
    })
}

fn operations_on_writes() -> Vec<Op> {
    let note = |note| Op::NoteWrites(NoteWrites { agents: vec![(agent(), Generation(3))], note });
    let homes = HomePlan { losses: [agent()].into(), ..HomePlan::default() };
    let source = HomeSource { node: NodeId(6), behind_ms: 0, number: NUMBER };
    let numbered = HomePlan { sources: [(agent(), source)].into(), ..HomePlan::default() };
    let claim = |parts| {
        let wanted =
            WantedClaim { fleet: agent().fleet, digest: 7, compared_at: Revision(9), parts };
        Op::ClaimFleets(ClaimFleets { claims: vec![wanted] })
    };
    vec![
        note(WritesNote::Uncopied),
        note(WritesNote::Copied),
        note(WritesNote::Dismissed),
        Op::SetBans(SetBans { node: NodeId(5), bans: bans(), counts: Vec::new() }),
        Op::SetMovePolicy(SetMovePolicy {
            policy: MovePolicy { retries_parked: true, ..MovePolicy::default() },
        }),
        Op::EvictAgents(EvictAgents { agents: Vec::new(), cause: Cause::Failure }),
        Op::PlaceAgents(PlaceAgents { moves: vec![(agent(), NodeId(6))], homes }),
        claim([].into()),
        Op::SetCompatibility(SetCompatibility {
            updates_clear_fields: Some(true),
            webhooks_pass_errors: Some(false),
            retries_run_again: Some(true),
            refusals_skip_fallbacks: Some(false),
            trials_ignore_chats: Some(true),
            ..Default::default()
        }),
        claim([(1, 2), (3, 4)].into()),
        Op::SetCopyLists(SetCopyLists {
            node: NodeId(5),
            epoch: Epoch(2),
            stamp: 9,
            lists: vec![NewList {
                agent: agent(),
                generation: Generation(3),
                nodes: vec![NodeId(6)],
            }],
        }),
        Op::NoteNewerStates(NoteNewerStates {
            states: vec![NewerState {
                agent: agent(),
                generation: Generation(3),
                node: NodeId(7),
                number: NUMBER,
                is_loss: true,
            }],
        }),
        Op::RevokeLease(RevokeLease { node: NodeId(5), epoch: Epoch(2) }),
        Op::PlaceAgents(PlaceAgents { moves: vec![(agent(), NodeId(6))], homes: numbered }),
        Op::ConfirmStopped(ConfirmStopped {
            agent: agent(),
            generation: Generation(3),
            node: NodeId(5),
            epoch: Epoch(2),
            next: Some(NodeId(6)),
            has_not_arrived: false,
            home_number: NUMBER,
        }),
    ]
}

pub fn operations() -> Vec<Op> {
    let passed = Some(Generation(3));
    let note = TroubleNote { agent: agent(), uid: 9, passed, troubles: troubles() };
    let with_troubles = [
        Op::NoteTroubles(NoteTroubles { notes: vec![note] }),
        Op::SetBans(SetBans { node: NodeId(5), bans: Vec::new(), counts: ban_counts() }),
    ];
    let news = [
        NodeNews::Elected { term: 4 },
        NodeNews::DaemonStarted,
        NodeNews::ClockStepped { by_ms: -60_000 },
    ];
    let news = news.map(|news| Op::RecordNews(RecordNews { node: NodeId(5), news }));
    let kills = ReportRestarted { node: NodeId(5), epoch: Epoch(2), agents: vec![], killed: true };
    let kills = [Op::ReportRestarted(kills)];
    let prune = [Op::DeleteAgents(DeleteAgents { agents: vec![agent()], finish_ms: 240_000 })];
    let earlier = operations_on_writes().into_iter().chain(with_troubles).chain(news);
    earlier.chain(kills).chain(prune).chain(operations_on_crashes()).collect()
}
