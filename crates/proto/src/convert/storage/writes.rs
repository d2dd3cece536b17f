//! Conversions of lists of keepers, and of uncopied and lost writes, to and from their stored form.

use fleet_core::{
    commands::{NewList, NewerState, NoteNewerStates, NoteWrites, SetCopyLists},
    model::{CopyList, Writes},
};
use fleet_types::{Epoch, Generation, NodeId, StateNumber, Timestamp};

use super::{
    Result,
    commands::{get_agent_ref, put_agent_ref},
    get_writes_note, need, put_writes_note,
};
use crate::storage::{self as wire, note_writes::Run};

pub(super) fn put_number(number: StateNumber) -> Option<wire::StateNumber> {
    let StateNumber { generation, epoch, round } = number;
    (number != StateNumber::default()).then_some(wire::StateNumber { generation, epoch, round })
}

pub(super) fn get_number(number: Option<wire::StateNumber>) -> StateNumber {
    let wire::StateNumber { generation, epoch, round } = number.unwrap_or_default();
    StateNumber { generation, epoch, round }
}

pub(super) fn put(writes: &Writes) -> wire::Writes {
    wire::Writes {
        are_uncopied: writes.are_uncopied,
        loss_node: writes.loss.map(|(node, _)| node.0),
        loss_ms: writes.loss.map_or(0, |(_, at)| at.0),
        accepted: writes.accepted.0,
        list: writes.list.as_ref().map(|list| wire::CopyList {
            generation: list.generation.0,
            epoch: list.epoch.0,
            stamp: list.stamp,
            nodes: list.nodes.iter().map(|node| node.0).collect(),
            is_home_lost: list.is_home_lost,
            chosen: put_number(list.chosen),
        }),
        newer_node: writes.newer_on.map(|node| node.0),
        given_up: put_number(writes.given_up),
    }
}

pub(super) fn get(writes: wire::Writes) -> Writes {
    Writes {
        are_uncopied: writes.are_uncopied,
        loss: writes.loss_node.map(|node| (NodeId(node), Timestamp(writes.loss_ms))),
        accepted: Generation(writes.accepted),
        list: writes.list.map(|list| CopyList {
            generation: Generation(list.generation),
            epoch: Epoch(list.epoch),
            stamp: list.stamp,
            nodes: list.nodes.into_iter().map(NodeId).collect(),
            is_home_lost: list.is_home_lost,
            chosen: get_number(list.chosen),
        }),
        newer_on: writes.newer_node.map(NodeId),
        given_up: get_number(writes.given_up),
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

pub(super) fn put_lists(command: &SetCopyLists) -> wire::SetCopyLists {
    let lists = command.lists.iter().map(|list| wire::set_copy_lists::List {
        agent: Some(put_agent_ref(&list.agent)),
        generation: list.generation.0,
        nodes: list.nodes.iter().map(|node| node.0).collect(),
    });
    let SetCopyLists { node, epoch, stamp, .. } = *command;
    wire::SetCopyLists { node: node.0, epoch: epoch.0, stamp, lists: lists.collect() }
}

pub(super) fn get_lists(command: wire::SetCopyLists) -> Result<SetCopyLists> {
    let get = |list: wire::set_copy_lists::List| {
        Ok(NewList {
            agent: get_agent_ref(need("agent", list.agent)?)?,
            generation: Generation(list.generation),
            nodes: list.nodes.into_iter().map(NodeId).collect(),
        })
    };
    Ok(SetCopyLists {
        node: NodeId(command.node),
        epoch: Epoch(command.epoch),
        stamp: command.stamp,
        lists: command.lists.into_iter().map(get).collect::<Result<_>>()?,
    })
}

pub(super) fn put_newer(command: &NoteNewerStates) -> wire::NoteNewerStates {
    let states = command.states.iter().map(|state| wire::note_newer_states::State {
        agent: Some(put_agent_ref(&state.agent)),
        generation: state.generation.0,
        node: state.node.0,
        number: put_number(state.number),
        is_loss: state.is_loss,
    });
    wire::NoteNewerStates { states: states.collect() }
}

pub(super) fn get_newer(command: wire::NoteNewerStates) -> Result<NoteNewerStates> {
    let get = |state: wire::note_newer_states::State| {
        Ok(NewerState {
            agent: get_agent_ref(need("agent", state.agent)?)?,
            generation: Generation(state.generation),
            node: NodeId(state.node),
            number: get_number(state.number),
            is_loss: state.is_loss,
        })
    };
    Ok(NoteNewerStates { states: command.states.into_iter().map(get).collect::<Result<_>>()? })
}
