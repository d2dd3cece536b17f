//! Examples of apply rules 12: uncopied and lost writes, bans, and tries of parked agents.

use fleet_core::{
    Cause, EvictAgents, HomePlan, MovePolicy, Operation as Op, PlaceAgents, Record, SetMovePolicy,
    commands::{NoteWrites, SetBans, WritesNote},
    model::{AgentKind, Ban, Writes},
};
use fleet_types::{Generation, NodeId, Timestamp};

use super::agent;

fn bans() -> Vec<Ban> {
    let ban = |fleet| Ban {
        kind: AgentKind { runtime: "exec".parse().unwrap(), fleet },
        until: Timestamp(9),
    };
    vec![ban(None), ban(Some(agent().fleet))]
}

pub fn changed_records() -> impl Iterator<Item = Record> {
    let writes = Writes {
        are_uncopied: true,
        loss: Some((NodeId(5), Timestamp(8))),
        accepted: Generation(3),
    };
    super::records().into_iter().filter_map(move |mut record| {
        match &mut record {
            Record::Node(node) => node.health.bans = bans(),
            Record::Cluster(cluster) => cluster.moves.retries_parked = true,
            Record::Agent(agent) => agent.writes = Some(writes.into()),
            _ => return None,
        }
        Some(record)
    })
}

pub fn operations() -> Vec<Op> {
    let note = |note| Op::NoteWrites(NoteWrites { agents: vec![(agent(), Generation(3))], note });
    let homes = HomePlan { losses: [agent()].into(), ..HomePlan::default() };
    vec![
        note(WritesNote::Uncopied),
        note(WritesNote::Copied),
        note(WritesNote::Dismissed),
        Op::SetBans(SetBans { node: NodeId(5), bans: bans() }),
        Op::SetMovePolicy(SetMovePolicy {
            policy: MovePolicy { retries_parked: true, ..MovePolicy::default() },
        }),
        Op::EvictAgents(EvictAgents { agents: Vec::new(), cause: Cause::Failure }),
        Op::PlaceAgents(PlaceAgents { moves: vec![(agent(), NodeId(6))], homes }),
    ]
}
