//! Stored forms of HOMEs, of their copies, replacements and backups, and of their commands.

use fleet_core::{
    commands::{
        AcceptHome, AdvanceReplacement, ConfirmPurged, LostHome, NewList, NewerState, NoteBackup,
        NoteBackupRun, NoteNewerStates, NoteWrites, PurgeHome, ReplaceHome, ReportHomesLost,
        RequestBackup, SetBackupTarget, SetCopyLists,
    },
    model::{
        BackupChecks, BackupRun, BackupTarget, Backups, CopyList, Home, HomePlan, HomeSource,
        NewHome, PendingReason, Predecessor, Purge, Replacement, ReplacementProgress, Retention,
        Writes,
    },
};
use fleet_types::{AgentId, Generation, NodeId, StateNumber, Timestamp};

use super::{
    Result,
    agents::{get_id, put_id},
    pair::{Stored, get},
};
use crate::storage as wire;

pair!(Home => wire::HomeRecord {
    node,
    left => left_ms,
    last,
    revision,
    (agent) => (fleet, agent) by (put_id, get_id),
});
pair!(Predecessor => wire::Predecessor { uid, generation });

/// Stores no message for an unknown predecessor, whose uid is 0.
impl Stored<Option<wire::Predecessor>> for Predecessor {
    fn put(&self) -> Option<wire::Predecessor> {
        (self.uid != 0).then(|| <Self as Stored<wire::Predecessor>>::put(self))
    }

    fn get(stored: Option<wire::Predecessor>) -> Result<Self> {
        get(stored.unwrap_or_default())
    }
}

transparent!(AcceptHome { agent } => wire::AgentRef);
pair!(ReportHomesLost => wire::ReportHomesLost { node, epoch, agents });
pair!(LostHome => wire::LostHome { agent, generation, left => left_ms });

pair!(Purge => wire::PurgeRecord {
    below_uid,
    nodes,
    revision,
    (agent) => (fleet, agent) by (put_id, get_id),
});
transparent!(PurgeHome { agent } => wire::AgentRef);
pair!(ConfirmPurged => wire::ConfirmPurged { node, epoch, purged });
tuple!((AgentId, u32) => wire::PurgedName { agent, below_uid });

/// Encodes moves, and the HOMEs of agents that move or wait.
pub(super) fn put_moves(
    moves: &[(AgentId, NodeId)],
    homes: &HomePlan,
) -> (Vec<wire::Move>, Vec<wire::AwaitedHome>) {
    let one = |(id, node): &(AgentId, NodeId)| {
        let source = homes.sources.get(id);
        wire::Move {
            agent: id.put(),
            node: node.0,
            home_node: source.map_or(0, |source| source.node.0),
            may_lose: homes.losses.contains(id),
            home_behind_ms: source.map_or(0, |source| source.behind_ms),
            home_number: source.and_then(|source| source.number.put()),
        }
    };
    (moves.iter().map(one).collect(), homes.waiting.put())
}

/// Decodes moves, and the HOMEs of agents that move or wait.
pub(super) fn get_moves(
    moves: Vec<wire::Move>,
    awaited: Vec<wire::AwaitedHome>,
) -> Result<(Vec<(AgentId, NodeId)>, HomePlan)> {
    let (mut nodes, mut homes) = (Vec::with_capacity(moves.len()), HomePlan::default());
    for moved in moves {
        let agent: AgentId = get(moved.agent)?;
        if moved.home_node != 0 {
            let (node, number) = (NodeId(moved.home_node), get(moved.home_number)?);
            let source = HomeSource { node, behind_ms: moved.home_behind_ms, number };
            homes.sources.insert(agent.clone(), source);
        }
        homes.losses.extend(moved.may_lose.then(|| agent.clone()));
        nodes.push((agent, NodeId(moved.node)));
    }
    homes.waiting = get(awaited)?;
    Ok((nodes, homes))
}

tuple!((AgentId, PendingReason) => wire::AwaitedHome { agent, pending });

pair!(StateNumber => wire::StateNumber { generation, epoch, round });
omitted_if_default!(StateNumber => wire::StateNumber);

pair!(CopyList => wire::CopyList { generation, epoch, stamp, nodes, is_home_lost, chosen });
pair!(Writes => wire::Writes {
    are_uncopied,
    accepted,
    list,
    newer_on => newer_node,
    given_up,
    (loss) => (loss_node, loss_ms) by (put_loss, get_loss),
});

fn put_loss(loss: &Option<(NodeId, Timestamp)>) -> (Option<u64>, u64) {
    loss.map_or((None, 0), |(node, at)| (Some(node.0), at.0))
}

fn get_loss(node: Option<u64>, at_ms: u64) -> Result<Option<(NodeId, Timestamp)>> {
    Ok(node.map(|node| (NodeId(node), Timestamp(at_ms))))
}

pair!(NoteWrites => wire::NoteWrites { agents, note });
tuple!((AgentId, Generation) => wire::note_writes::Run { agent, generation });
pair!(SetCopyLists => wire::SetCopyLists { node, epoch, stamp, lists });
pair!(NewList => wire::set_copy_lists::List { agent, generation, nodes });
pair!(NoteNewerStates => wire::NoteNewerStates { states });
pair!(NewerState => wire::note_newer_states::State { agent, generation, node, number, is_loss });

pair!(Replacement => wire::Replacement {
    id,
    source,
    progress,
    runs_after_success,
    runs_after_failure,
});
pair!(ReplacementProgress => wire::ReplacementProgress {
    stage,
    node,
    replaced,
    code,
    reason,
    message,
});
required!(ReplacementProgress => wire::ReplacementProgress, "progress of a replacement");
required!(NewHome => wire::NewHome, "new HOME");

impl Stored<wire::NewHome> for NewHome {
    fn put(&self) -> wire::NewHome {
        let none = wire::NewHome::default();
        match self.clone() {
            Self::State(node, state) => wire::NewHome { node: node.0, state, ..none },
            Self::Backup(backup) => wire::NewHome { backup, ..none },
            Self::Upload => none,
        }
    }

    fn get(wire::NewHome { node, state, backup }: wire::NewHome) -> Result<Self> {
        Ok(match node {
            0 if backup.is_empty() => Self::Upload,
            0 => Self::Backup(backup),
            _ => Self::State(NodeId(node), state),
        })
    }
}

pair!(ReplaceHome => wire::ReplaceHome { agent, id, source, starts });
pair!(AdvanceReplacement => wire::AdvanceReplacement { agent, id, progress });

pair!(Backups => wire::BackupsRecord {
    purged,
    target,
    is_on,
    configured,
    since => since_ms,
    requested,
    last,
    complete => complete_ms,
    pruned => pruned_ms,
    revision,
    checks,
    reads_all,
    unwanted,
    restored => restored_ms,
    restored_from,
});

pair!(BackupTarget => wire::BackupTargetRecord {
    location,
    interval_s,
    salt,
    sealed,
    (retention) => (keep_last, keep_hourly, keep_daily, keep_weekly) by (put_kept, get_kept),
});
required!(BackupTarget => wire::BackupTargetRecord, "target");

fn put_kept(&Retention { last, hourly, daily, weekly }: &Retention) -> (u32, u32, u32, u32) {
    (last, hourly, daily, weekly)
}

fn get_kept(last: u32, hourly: u32, daily: u32, weekly: u32) -> Result<Retention> {
    Ok(Retention { last, hourly, daily, weekly })
}

pair!(BackupRun => wire::BackupRunRecord {
    ticket,
    began => began_ms,
    ended => ended_ms,
    id,
    homes,
    is_complete,
    has_pruned,
    problem,
    left_out,
    checks,
});

pair!(BackupChecks => wire::BackupChecksRecord {
    checked => checked_ms,
    repaired => repaired_ms,
    proved => proved_ms,
    round_began => round_began_ms,
    serial,
    shares,
    shares_read,
    damaged,
    corrupt,
    damage,
});
omitted_if_default!(BackupChecks => wire::BackupChecksRecord);

pair!(SetBackupTarget => wire::SetBackupTarget { target });
pair!(RequestBackup => wire::RequestBackup { reads_all, unwanted });
transparent!(NoteBackup { taken } => u64);
transparent!(NoteBackupRun { run } => wire::BackupRunRecord);
