//! Puts together the text that an agent gets: the prompt, and the results of earlier tasks.

use std::sync::Arc;

use fleet_core::{
    State,
    model::{Task, TaskState, TextKey},
};
use fleet_proto::convert::tasks::task_reason;
use fleet_types::FleetName;

use crate::auth::{keyring::Keyring, sealing::open_text};

/// Most bytes of all results in one prompt. The results share this room evenly.
const RESULTS_BYTES_MAX: usize = 256 << 10;

type Sealed = Option<(FleetName, Arc<[u8]>)>;

/// The encrypted parts of a text. They are opened later, because reading the state blocks apply.
pub(super) struct Prompt {
    prompt: Sealed,
    /// The heading and the result of each earlier task.
    results: Vec<(String, Sealed)>,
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

impl Prompt {
    pub(super) fn of(state: &State, task: &Task) -> Self {
        let earlier = task.terms.after.iter().filter_map(|id| state.task(*id));
        let results = earlier.map(|it| (heading(it), sealed(state, TextKey::Result(it.id))));
        let prompt = sealed(state, TextKey::Prompt(task.id.submission()));
        Self { prompt, results: results.collect() }
    }

    /// Returns the text; none if the prompt does not open.
    pub(super) fn open(self, key: &Keyring) -> Option<String> {
        let open =
            |sealed: Sealed| sealed.and_then(|(fleet, bytes)| open_text(key, &fleet, &bytes));
        let mut text = open(self.prompt)?;
        let share = RESULTS_BYTES_MAX / self.results.len().max(1);
        for (heading, result) in self.results {
            let result = open(result).unwrap_or_default();
            text.push_str(&heading);
            text.push_str(&result[..result.floor_char_boundary(share)]);
            if result.len() > share {
                text.push_str("\n[the rest of this result is left out]");
            }
        }
        Some(text)
    }
}
