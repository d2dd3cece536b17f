//! Conversions of uncopied and lost writes to and from their stored form.

use fleet_core::{commands::NoteWrites, model::Writes};
use fleet_types::{Generation, NodeId, Timestamp};

use super::{
    Result,
    commands::{get_agent_ref, put_agent_ref},
    get_writes_note, need, put_writes_note,
};
use crate::storage::{self as wire, note_writes::Run};

pub(super) fn put(writes: &Writes) -> wire::Writes {
    wire::Writes {
        are_uncopied: writes.are_uncopied,
        loss_node: writes.loss.map(|(node, _)| node.0),
        loss_ms: writes.loss.map_or(0, |(_, at)| at.0),
        accepted: writes.accepted.0,
    }
}

pub(super) fn get(writes: wire::Writes) -> Writes {
    Writes {
        are_uncopied: writes.are_uncopied,
        loss: writes.loss_node.map(|node| (NodeId(node), Timestamp(writes.loss_ms))),
        accepted: Generation(writes.accepted),
    }
}

pub(super) fn put_command(command: &NoteWrites) -> wire::NoteWrites {
    let runs = command
        .agents
        .iter()
        .map(|(id, it)| Run { agent: Some(put_agent_ref(id)), generation: it.0 });
    wire::NoteWrites { agents: runs.collect(), note: put_writes_note(command.note) }
}

pub(super) fn get_command(command: wire::NoteWrites) -> Result<NoteWrites> {
    let get =
        |run: Run| Ok((get_agent_ref(need("agent", run.agent)?)?, Generation(run.generation)));
    Ok(NoteWrites {
        agents: command.agents.into_iter().map(get).collect::<Result<_>>()?,
        note: get_writes_note(command.note)?,
    })
}
