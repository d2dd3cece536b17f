//! Conversions of the replacements of HOMEs to and from their stored form.

use fleet_core::{
    commands::{AdvanceReplacement, ReplaceHome},
    model::{NewHome, Replacement, ReplacementProgress, ReplacementStage as Stage},
};

use super::{
    Malformed, Result,
    commands::{get_agent_ref, put_agent_ref},
    need, some_node,
};
use crate::storage as wire;

fn put_source(source: &NewHome) -> wire::NewHome {
    let none = wire::NewHome::default();
    match source.clone() {
        NewHome::State(node, state) => wire::NewHome { node: node.0, state, ..none },
        NewHome::Backup(backup) => wire::NewHome { backup, ..none },
        NewHome::Upload => none,
    }
}

fn get_source(source: Option<wire::NewHome>) -> Result<NewHome> {
    let wire::NewHome { node, state, backup } = need("new HOME", source)?;
    Ok(match some_node(node) {
        Some(node) => NewHome::State(node, state),
        None if backup.is_empty() => NewHome::Upload,
        None => NewHome::Backup(backup),
    })
}

fn put_progress(progress: &ReplacementProgress) -> wire::ReplacementProgress {
    let ReplacementProgress { stage, node, replaced, code, reason, message } = progress.clone();
    let stage = match stage {
        Stage::Installing => 1,
        Stage::Copying => 2,
        Stage::Done => 3,
        Stage::Uncopied => 4,
        Stage::Failed => 5,
    };
    let node = node.map_or(0, |node| node.0);
    wire::ReplacementProgress { stage, node, replaced, code, reason, message }
}

fn get_progress(progress: Option<wire::ReplacementProgress>) -> Result<ReplacementProgress> {
    let wire::ReplacementProgress { stage, node, replaced, code, reason, message } =
        need("progress of a replacement", progress)?;
    let stage = match stage {
        1 => Stage::Installing,
        2 => Stage::Copying,
        3 => Stage::Done,
        4 => Stage::Uncopied,
        5 => Stage::Failed,
        _ => return Err(Malformed::Field("stage of a replacement")),
    };
    Ok(ReplacementProgress { stage, node: some_node(node), replaced, code, reason, message })
}

pub(super) fn put(replacement: &Replacement) -> wire::Replacement {
    wire::Replacement {
        id: replacement.id,
        source: Some(put_source(&replacement.source)),
        progress: Some(put_progress(&replacement.progress)),
        runs_after_success: replacement.runs_after_success,
        runs_after_failure: replacement.runs_after_failure,
    }
}

pub(super) fn get(replacement: wire::Replacement) -> Result<Box<Replacement>> {
    Ok(Box::new(Replacement {
        id: replacement.id,
        source: get_source(replacement.source)?,
        progress: get_progress(replacement.progress)?,
        runs_after_success: replacement.runs_after_success,
        runs_after_failure: replacement.runs_after_failure,
    }))
}

pub(super) fn put_begin(begin: &ReplaceHome) -> wire::ReplaceHome {
    wire::ReplaceHome {
        agent: Some(put_agent_ref(&begin.agent)),
        id: begin.id,
        source: Some(put_source(&begin.source)),
        starts: begin.starts,
    }
}

pub(super) fn get_begin(begin: wire::ReplaceHome) -> Result<ReplaceHome> {
    Ok(ReplaceHome {
        agent: get_agent_ref(need("agent", begin.agent)?)?,
        id: begin.id,
        source: get_source(begin.source)?,
        starts: begin.starts,
    })
}

pub(super) fn put_advance(advance: &AdvanceReplacement) -> wire::AdvanceReplacement {
    wire::AdvanceReplacement {
        agent: Some(put_agent_ref(&advance.agent)),
        id: advance.id,
        progress: Some(put_progress(&advance.progress)),
    }
}

pub(super) fn get_advance(advance: wire::AdvanceReplacement) -> Result<AdvanceReplacement> {
    Ok(AdvanceReplacement {
        agent: get_agent_ref(need("agent", advance.agent)?)?,
        id: advance.id,
        progress: get_progress(advance.progress)?,
    })
}
