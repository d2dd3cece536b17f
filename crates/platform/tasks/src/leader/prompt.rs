//! Puts together the prompt of a task, its files, and the results of earlier tasks.

use std::sync::Arc;

use fleet_control::auth::{keyring::Keyring, sealing::open_text};
use fleet_core::{
    State,
    model::{Task, TaskState, TextKey},
};
use fleet_home::task_folder::DIRECTORY;
use fleet_proto::convert::{api::home, tasks::task_reason};
use fleet_types::{
    FleetName,
    limits::{TASK_FILES_BYTES_MAX, TASK_TEXT_BYTES_MAX},
};

use super::files::{Source, folder::Content};

/// Most bytes of all results in one prompt. The results share this room evenly.
const RESULTS_BYTES_MAX: usize = 256 << 10;

type Sealed = Option<(FleetName, Arc<[u8]>)>;

/// The encrypted parts of a text. They are opened later, because reading the state blocks apply.
pub(super) struct Prompt {
    prompt: Sealed,
    inputs: Option<Source>,
    /// Each earlier task with its result.
    results: Vec<(Task, Sealed)>,
    /// Path of the task's folder.
    folder: String,
}

fn sealed(state: &State, key: TextKey) -> Sealed {
    state.task_text(key).map(|text| (text.fleet.clone(), text.sealed.clone()))
}

fn heading(task: &Task) -> String {
    let Task { id, agent, .. } = task;
    let end = match task.reason.filter(|_| task.state != TaskState::Succeeded) {
        Some(reason) => format!(", which has not succeeded: {}", task_reason(reason).1),
        None => String::new(),
    };
    format!("\n\n--- Result of task {}/{id} by agent {agent}{end} ---\n", agent.fleet)
}

/// Returns the content for the directory of an earlier task. `whole` is its uncut reply.
fn content_of(task: &Task, directory: String, whole: Option<String>) -> Content {
    match whole.filter(|_| task.count_result_files() == 0) {
        Some(text) => Content::Text(directory, text),
        None => match Source::of_held_result(task) {
            Ok(source) => Content::Result(directory, source),
            Err(gone) => Content::Missing(gone.message().to_owned()),
        },
    }
}

impl Prompt {
    pub(super) fn of(state: &State, task: &Task) -> Self {
        let earlier = task.terms.after.iter().filter_map(|id| state.task(*id));
        let results = earlier.map(|it| (it.clone(), sealed(state, TextKey::Result(it.id))));
        let prompt = sealed(state, TextKey::Prompt(task.id.submission()));
        let folder: String = format!("{}/{DIRECTORY}/{}", home(&task.agent), task.id);
        Self { prompt, inputs: Source::of_inputs(task), results: results.collect(), folder }
    }

    /// Returns the text and the content of the task's folder; none if the prompt does not open.
    pub(super) fn open(self, key: &Keyring) -> Option<(String, Vec<Content>)> {
        let open =
            |sealed: Sealed| sealed.and_then(|(fleet, bytes)| open_text(key, &fleet, &bytes));
        let mut parts: Vec<String> = vec![open(self.prompt)?];
        let mut content: Vec<Content> = Vec::new();
        let size: u64 = self.results.iter().filter_map(|it| Some(it.0.result.as_ref()?.size)).sum();
        if size > TASK_FILES_BYTES_MAX {
            content.push(Content::Missing(format!(
                "the earlier results have {size} bytes, and {TASK_FILES_BYTES_MAX} are allowed; \
                 follow fewer tasks"
            )));
        }
        content.extend(self.inputs.map(Content::Inputs));
        let share = RESULTS_BYTES_MAX / self.results.len().max(1);
        for (number, (task, result)) in (1_u32..).zip(self.results) {
            let has_succeeded: bool = task.state == TaskState::Succeeded;
            let result: Option<String> = open(result);
            let is_whole: bool = !task.is_cut && (result.is_some() || !has_succeeded);
            let result: String = result.unwrap_or_default();
            parts.extend([heading(&task), result[..result.floor_char_boundary(share)].to_owned()]);
            let is_partial: bool = !is_whole || result.len() > share;
            let has_files: bool = task.count_result_files() > 0;
            // An earlier release kept only a full-sized beginning, and its chains must go on.
            let is_legacy: bool =
                task.is_cut && task.result.is_none() && result.len() + 4 > TASK_TEXT_BYTES_MAX;
            if !has_succeeded || is_legacy {
                if is_partial || has_files {
                    parts.push("\n[the rest of this result is left out]".into());
                }
                continue;
            }
            let folder: &str = &self.folder;
            let directory: String = format!("after/{number}");
            if is_partial {
                parts.push(format!("\n[read the whole result in {folder}/{directory}/result]"));
            }
            if has_files {
                parts.push(format!("\n[this result has files in {folder}/{directory}/out]"));
            }
            content.push(content_of(&task, directory, is_whole.then_some(result)));
        }
        Some((parts.concat(), content))
    }
}
