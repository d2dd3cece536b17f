//! Keeps prompts and results within the limits of the cluster and of each fleet.
//!
//! A text that no open task needs is spare. Spare texts make room for new texts, the oldest first.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{
    FleetName, Timestamp,
    limits::{
        FLEET_TASK_TEXTS_BYTES_MAX, TASK_TEXTS_BYTES_MAX, TASK_TEXTS_KEPT_MS, TASKS_REMEMBERED_MS,
    },
};

use super::index::{count, toggle};
use crate::{
    model::{Task, TaskText, TextKey},
    rejection::TaskRejection,
    state::State,
};

/// Sizes of texts, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sizes {
    needed: usize,
    spare: usize,
}

impl Sizes {
    fn all(self) -> usize {
        self.needed + self.spare
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FleetTexts {
    sizes: Sizes,
    /// The spare texts, by the time since which they are spare.
    spare: BTreeSet<(Timestamp, TextKey)>,
}

/// Indexes of all texts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TextIndex {
    /// Number of open tasks that need each text. A needed result may not exist yet.
    pub(super) needs: BTreeMap<TextKey, u32>,
    sizes: Sizes,
    fleets: BTreeMap<FleetName, FleetTexts>,
}

/// Returns the texts that a task needs for an attempt.
pub(super) fn needed_by(task: &Task) -> impl Iterator<Item = TextKey> {
    let results = task.terms.after.iter().copied().map(TextKey::Result);
    [TextKey::Prompt(task.id.submission())].into_iter().chain(results)
}

impl Task {
    /// Returns whether the texts last as long as the record, so that an owner finds a decided
    /// request again. Calls have a fingerprint only from `RULES_OF_EQUAL_CALLS` on.
    pub(super) fn keeps_texts(&self) -> bool {
        self.is_call() && self.terms.fingerprint != 0
    }

    /// Returns the time from which the texts age, if the task stops needing them at the time `at`.
    pub(crate) fn texts_age_from(&self, at: Timestamp) -> Timestamp {
        at.plus_ms(if self.keeps_texts() { TASKS_REMEMBERED_MS - TASK_TEXTS_KEPT_MS } else { 0 })
    }
}

impl TextIndex {
    /// Adds a text to the indexes, or removes the text.
    pub(super) fn note(&mut self, text: &TaskText, is_added: bool) {
        let is_needed = self.needs.contains_key(&text.key);
        let fleet = self.fleets.entry(text.fleet.clone()).or_default();
        for sizes in [&mut self.sizes, &mut fleet.sizes] {
            let bytes = if is_needed { &mut sizes.needed } else { &mut sizes.spare };
            *bytes = if is_added { *bytes + text.sealed.len() } else { *bytes - text.sealed.len() };
        }
        if !is_needed {
            toggle(&mut fleet.spare, (text.released, text.key), is_added);
        }
        if *fleet == FleetTexts::default() {
            self.fleets.remove(&text.fleet);
        }
    }

    /// Returns the next spare text that must go before a fleet gets `bytes` more.
    fn surplus(&self, fleet: &FleetName, bytes: usize) -> Option<TextKey> {
        let own = self.fleets.get(fleet);
        let giver = match own.filter(|it| it.sizes.all() + bytes > FLEET_TASK_TEXTS_BYTES_MAX) {
            Some(own) => own,
            None if self.sizes.all() + bytes <= TASK_TEXTS_BYTES_MAX => return None,
            None => self.fleets.values().max_by_key(|it| it.sizes.spare)?,
        };
        giver.spare.first().map(|(_, key)| *key)
    }
}

impl State {
    /// Returns an encrypted prompt or result; none if the cluster does not have the text.
    pub fn task_text(&self, key: TextKey) -> Option<&TaskText> {
        self.tables.texts.get(&key)
    }

    /// Returns the tasks that were submitted with files.
    pub fn tasks_with_inputs(&self) -> impl Iterator<Item = &Task> {
        self.tables.tasks.values().map(AsRef::as_ref).filter(|it: &&Task| it.terms.inputs.is_some())
    }

    /// Returns the tasks whose results an open task needs.
    pub fn tasks_with_successors(&self) -> impl Iterator<Item = &Task> {
        self.task_index.texts.needs.keys().filter_map(|key| {
            let TextKey::Result(id) = key else { return None };
            self.task(*id)
        })
    }

    /// Returns how many bytes the result of a task may have without exceeding the limits of texts.
    ///
    /// A result that no open task needs is spare at once, and so has no such limit.
    pub fn room_for_result(&self, task: &Task) -> usize {
        let index = &self.task_index.texts;
        if !index.needs.contains_key(&TextKey::Result(task.id)) {
            return usize::MAX;
        }
        let own = index.fleets.get(&task.agent.fleet).map_or(0, |it| it.sizes.needed);
        let in_cluster = TASK_TEXTS_BYTES_MAX.saturating_sub(index.sizes.needed);
        FLEET_TASK_TEXTS_BYTES_MAX.saturating_sub(own).min(in_cluster)
    }

    /// Refuses a prompt of `bytes` that would not fit even without the spare texts.
    pub(crate) fn check_text_room(
        &self,
        fleet: &FleetName,
        bytes: usize,
    ) -> Result<(), TaskRejection> {
        let index = &self.task_index.texts;
        let own = index.fleets.get(fleet).map_or(0, |it| it.sizes.needed);
        if own + bytes > FLEET_TASK_TEXTS_BYTES_MAX {
            return Err(TaskRejection::FleetFull(fleet.clone()));
        }
        if index.sizes.needed + bytes > TASK_TEXTS_BYTES_MAX {
            return Err(TaskRejection::ClusterFull);
        }
        Ok(())
    }

    /// Stores a text, and forgets spare texts until the limits hold or none is left.
    pub(crate) fn put_text(
        &mut self,
        key: TextKey,
        fleet: &FleetName,
        sealed: &[u8],
        at: Timestamp,
    ) {
        self.remove_text(key);
        while let Some(surplus) = self.task_index.texts.surplus(fleet, sealed.len()) {
            self.remove_text(surplus);
        }
        let text = TaskText { key, fleet: fleet.clone(), sealed: sealed.into(), released: at };
        self.task_index.texts.note(&text, true);
        self.tables.texts.insert(key, text);
    }

    pub(crate) fn remove_text(&mut self, key: TextKey) {
        if let Some(text) = self.tables.texts.remove(&key) {
            self.task_index.texts.note(&text, false);
        }
    }

    /// Notes that a task has begun or stopped to need its texts.
    pub(super) fn note_needs(&mut self, task: &Task, at: Timestamp) {
        let index = &mut self.task_index.texts;
        for key in needed_by(task) {
            self.tables.texts.get(&key).into_iter().for_each(|text| index.note(text, false));
            if count(&mut index.needs, key, task.is_open()) == 0
                && let Some(text) = self.tables.texts.get_mut(&key)
            {
                text.released = task.texts_age_from(at);
            }
            self.tables.texts.get(&key).into_iter().for_each(|text| index.note(text, true));
        }
    }

    /// Returns up to `most` texts that have been spare for too long at the time `now`.
    pub(super) fn old_texts(&self, now: Timestamp, most: usize) -> Vec<TextKey> {
        let is_old = |(since, _): &&(Timestamp, TextKey)| since.plus_ms(TASK_TEXTS_KEPT_MS) <= now;
        let fleets = self.task_index.texts.fleets.values();
        let old = fleets.flat_map(|fleet| fleet.spare.iter().take_while(is_old));
        old.map(|(_, key)| *key).take(most).collect()
    }
}
