//! Checks stated titles, and makes a title from the prompt of each other task.
//!
//! The cluster never stores a title from a prompt, because prompts are encrypted and viewers must
//! not read them.

use fleet_control::auth::{caller::Caller, sealing::open_text};
use fleet_core::model::{TaskText, TextKey};
use fleet_proto::{error::invalid_field, v1::Task};
use fleet_types::{TaskId, letters::steers_terminal, limits::TASK_TITLE_BYTES_MAX};
use tonic::Status;

use super::{parse_name, view::reads_texts};
use crate::Tasks;

/// Most characters of a prompt that become a title.
const EXCERPT_CHARS: usize = 60;

/// Returns a stated title as one line.
pub(super) fn parse(stated: &str) -> Result<Box<str>, Status> {
    if stated.len() > TASK_TITLE_BYTES_MAX {
        let bytes: String = stated.len().to_string();
        let why: String = format!("has {bytes} bytes: write at most {TASK_TITLE_BYTES_MAX}");
        return Err(invalid_field("TOO_LONG", "title", &bytes, why));
    }
    Ok(one_line(stated).into())
}

fn one_line(text: &str) -> String {
    let words = text.split(|letter: char| letter.is_whitespace() || steers_terminal(letter));
    words.filter(|word| !word.is_empty()).collect::<Vec<&str>>().join(" ")
}

/// Returns the beginning of the first line of a prompt.
pub(super) fn of_prompt(prompt: &str) -> String {
    let line: &str = prompt.trim_start().lines().next().unwrap_or_default();
    match line.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => one_line(&line[..end]) + "…",
        None => one_line(line),
    }
}

impl Tasks {
    /// Gives each task without a title the beginning of its prompt, if the caller may read prompts.
    ///
    /// Decrypts outside the lock of the state, because the prompts of a page may have 64 MiB.
    pub(super) fn add_titles(&self, caller: &Caller, tasks: &mut [Task]) {
        if !reads_texts(caller) {
            return;
        }
        let submission = |task: &Task| -> Option<TaskId> {
            parse_name(&task.name).ok().map(|(_, id)| id.submission())
        };
        // The tasks of a batch are neighbours, and share their prompt and their title.
        for batch in tasks.chunk_by_mut(|a, b| !a.batch.is_empty() && a.batch == b.batch) {
            let prompt: Option<TaskText> = submission(&batch[0])
                .filter(|_| batch[0].title.is_empty())
                .and_then(|id| self.raft.read(|it| it.task_text(TextKey::Prompt(id)).cloned()));
            let open = |it: TaskText| open_text(&self.secrets.sealing, &it.fleet, &it.sealed);
            let Some(title) = prompt.and_then(open).as_deref().map(of_prompt) else { continue };
            for task in batch {
                task.title.clone_from(&title);
            }
        }
    }
}
