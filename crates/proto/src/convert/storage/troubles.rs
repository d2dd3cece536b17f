//! Conversions of the troubles of agents to and from their stored form.

use fleet_core::{
    commands::{NoteTroubles, TroubleNote},
    model::{Crashes, Failure, KeeperSetback, Search, Troubles},
};
use fleet_types::{Generation, NodeId, Revision, Timestamp};

use super::{
    Result,
    commands::{get_agent_ref, put_agent_ref},
    get_symptom, need, put_symptom,
};
use crate::storage as wire;

fn put_failure(failure: &Failure) -> wire::AgentFailure {
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    wire::AgentFailure {
        definition: failure.definition.0,
        node: failure.node.0,
        since_ms: failure.since.map(|at| at.0),
        symptom: put_symptom(failure.symptom),
        awaits_reply: failure.awaits_reply,
        moves: failure.moves,
        ran_ms: failure.ran_ms,
        search: failure.search.as_ref().map(|search| wire::NodeSearch {
            began_ms: search.began.0,
            tried: numbers(&search.tried),
            blamed: numbers(&search.blamed),
            follows_move: search.follows_move,
        }),
    }
}

fn get_failure(failure: wire::AgentFailure) -> Result<Failure> {
    let nodes = |numbers: Vec<u64>| numbers.into_iter().map(NodeId).collect();
    Ok(Failure {
        definition: Revision(failure.definition),
        node: NodeId(failure.node),
        since: failure.since_ms.map(Timestamp),
        symptom: get_symptom(failure.symptom)?,
        awaits_reply: failure.awaits_reply,
        moves: failure.moves,
        ran_ms: failure.ran_ms,
        search: failure.search.map(|search| Search {
            began: Timestamp(search.began_ms),
            tried: nodes(search.tried),
            blamed: nodes(search.blamed),
            follows_move: search.follows_move,
        }),
    })
}

pub(super) fn put(troubles: &Troubles) -> wire::Troubles {
    let setback = |it: &KeeperSetback| wire::KeeperSetback {
        node: it.node.0,
        until_ms: it.until.0,
        count: it.count,
    };
    wire::Troubles {
        failure: troubles.failure.as_ref().map(put_failure),
        setbacks: troubles.setbacks.iter().map(setback).collect(),
        crashes: troubles.crashes.map(|it| wire::AgentCrashes {
            definition: it.definition.0,
            restarts: it.restarts,
            count: it.count,
            first_ms: it.first.0,
            last_ms: it.last.0,
            longest_gap_ms: it.longest_gap_ms,
            is_cured: it.is_cured,
        }),
    }
}

pub(super) fn get(troubles: wire::Troubles) -> Result<Troubles> {
    let setback = |it: wire::KeeperSetback| KeeperSetback {
        node: NodeId(it.node),
        until: Timestamp(it.until_ms),
        count: it.count,
    };
    Ok(Troubles {
        failure: troubles.failure.map(get_failure).transpose()?,
        setbacks: troubles.setbacks.into_iter().map(setback).collect(),
        crashes: troubles.crashes.map(|it| Crashes {
            definition: Revision(it.definition),
            restarts: it.restarts,
            count: it.count,
            first: Timestamp(it.first_ms),
            last: Timestamp(it.last_ms),
            longest_gap_ms: it.longest_gap_ms,
            is_cured: it.is_cured,
        }),
    })
}

pub(super) fn put_command(command: &NoteTroubles) -> wire::NoteTroubles {
    let notes = command.notes.iter().map(|note| wire::note_troubles::Note {
        agent: Some(put_agent_ref(&note.agent)),
        uid: note.uid,
        passed: note.passed.map(|generation| generation.0),
        troubles: Some(put(&note.troubles)),
    });
    wire::NoteTroubles { notes: notes.collect() }
}

pub(super) fn get_command(command: wire::NoteTroubles) -> Result<NoteTroubles> {
    let note = |note: wire::note_troubles::Note| {
        Ok(TroubleNote {
            agent: get_agent_ref(need("agent", note.agent)?)?,
            uid: note.uid,
            passed: note.passed.map(Generation),
            troubles: get(need("troubles", note.troubles)?)?,
        })
    };
    Ok(NoteTroubles { notes: command.notes.into_iter().map(note).collect::<Result<_>>()? })
}
