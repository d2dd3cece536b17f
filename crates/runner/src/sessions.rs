//! Continues the sessions of a program.
//!
//! Callers choose the names of sessions, and programs choose their own ids. The list of both lies
//! in HOME, so that it moves together with the program's files.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

use crate::{
    board::{Job, Outcome},
    output::Output,
    process::Program,
};

/// Folder of the runner in HOME.
const FOLDER: &str = ".fleet-runner";
/// File in that folder with the name and the id of each session, the last used one last.
const FILE: &str = "sessions.json";
/// Most sessions that are remembered.
const SESSIONS_MAX: usize = 10_000;
/// Ending of the names of sessions that nobody will continue.
const ONCE: &str = ".once";

fn read(folder: &Path) -> Vec<(String, String)> {
    serde_json::from_slice(&fs::read(folder.join(FILE)).unwrap_or_default()).unwrap_or_default()
}

fn remember(folder: &Path, name: &str, id: String) -> io::Result<()> {
    let mut sessions = read(folder);
    let session = (name.to_owned(), id);
    if sessions.last() == Some(&session) {
        return Ok(());
    }
    sessions.retain(|(other, _)| other != name);
    sessions.push(session);
    sessions.drain(..sessions.len().saturating_sub(SESSIONS_MAX));
    fs::create_dir_all(folder)?;
    let new = folder.join(FILE).with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(&serde_json::to_vec(&sessions)?)?;
    file.sync_data()?;
    fs::rename(new, folder.join(FILE))
}

/// Runs the program for a message, in the session that the message names.
pub fn take_turn(program: &Program, job: &Job) -> Outcome {
    let (turn, name) = (&program.turn, &job.message.session);
    let folder = program.home.join(FOLDER);
    let is_kept = turn.session.is_some() && !name.ends_with(ONCE);
    let sessions = if is_kept { read(&folder) } else { Vec::new() };
    let id = sessions.into_iter().find(|(other, _)| other == name).map(|(_, id)| id);
    let further = match &id {
        Some(id) => turn.resume.iter().chain([id]).cloned().collect(),
        None if is_kept => Vec::new(),
        None => turn.once.clone(),
    };
    let mut output = Output::new(turn, job);
    let mut ended = program.run(job, &further, &mut output);
    let mut notice = String::new();
    if id.is_some() && ended.is_err() && output.has_lost_session() && !job.is_cancelled() {
        notice = format!("[The session {name} was lost, so this reply begins a new one.]\n\n");
        output = Output::new(turn, job);
        ended = program.run(job, &[], &mut output);
    }
    if let Some(id) = output.session.filter(|_| is_kept)
        && let Err(error) = remember(&folder, name, id)
    {
        crate::log(&format!("cannot note a session in {}: {error}", folder.display()));
    }
    ended.map(|()| notice + &output.reply.unwrap_or_default())
}
