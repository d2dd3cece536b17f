//! Takes one turn: continues the session, runs the program, and puts the answer together.

use std::io;

use fleet_runner::{ReplyDetails, Turn, Usage};
use fleet_types::SessionName;

use crate::{
    board::{Job, Outcome},
    ending::is_stopping,
    output::Output,
    process::Program,
    sessions::Sessions,
};

/// Runs the program for a message, in the session that the message names.
pub fn take(program: &Program, job: &Job) -> Outcome {
    let turn: &Turn = &program.turn;
    let name: &str = &job.message.session;
    let sessions: Sessions = Sessions(program);
    let is_kept: bool = turn.session.is_some() && !SessionName::of_message(name).is_once();
    if is_kept && job.message.task.clean_workspace {
        return Outcome::failed(format!(
            "the session {name} cannot go on in a clean workspace, because programs keep their \
             sessions by folder: leave out one of the two"
        ));
    }
    let mut resumed: Option<String> = is_kept.then(|| sessions.id(name)).flatten();
    let further: Vec<String> = match &resumed {
        Some(id) => turn.resume.iter().chain([id]).cloned().collect(),
        None if is_kept => Vec::new(),
        None => turn.once.clone(),
    };
    let lost: String =
        format!("[The session {name} was lost, so this reply begins a new one.]\n\n");
    let mut output: Output = Output::new(program, job);
    if is_kept && resumed.is_none() && sessions.is_forgotten(name) {
        output.add_to_reply(lost.as_bytes());
    }
    let mut ended: Result<(), String> = program.run(job, &further, &mut output);
    let may_go_on: bool = !job.is_cancelled() && !is_stopping();
    if resumed.is_some() && ended.is_err() && output.has_lost_session() && may_go_on {
        (resumed, output) = (None, Output::new(program, job));
        output.add_to_reply(lost.as_bytes());
        ended = program.run(job, &[], &mut output);
    }
    let is_cumulative: bool = turn.usage.iter().any(|source| source.cumulative);
    let total: Option<Usage> = output.events.usage.filter(|_| is_cumulative);
    let usage: Option<Usage> = match total.zip(resumed) {
        // The share of this turn is unknown in a session that has no noted total yet.
        Some((total, id)) => sessions.total(&id).map(|earlier| total.since(earlier)),
        None => output.events.usage,
    };
    let noted: io::Result<()> = match &output.events.session {
        // A program that fails may report zeros instead of its total.
        Some(id) if is_kept => sessions.remember(name, id, total.filter(|it| it.input_tokens > 0)),
        Some(id) => sessions.remove_files(id),
        None => Ok(()),
    };
    if let Err(error) = noted {
        crate::log(&format!("cannot update the sessions in {}: {error}", program.home.display()));
    }
    let mut details: ReplyDetails =
        ReplyDetails { usage, is_unread: output.is_unread, ..ReplyDetails::default() };
    Outcome { text: ended.and_then(|()| output.finish(&mut details)), details }
}
