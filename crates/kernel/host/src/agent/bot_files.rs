//! Gives a running bot its new persona and skills, without a restart.
//!
//! The host writes the same files as before a start, and then a note. A gateway whose tuning has
//! the part `bot.live` reads them for its next turn. The trial of the change begins after that.
//!
//! # Guarantees
//! - No start and no move overlaps a write, so that a late write cannot replace newer files.
//! - A failed write refuses the change. The host tries again until HOME has the assigned files.
//! - A process without that part is restarted, also if the leader has expected no restart.

use std::{path::Path, sync::Arc, time::Duration};

use fleet_definition::launch_plan::Refusal;
use fleet_proto::{
    convert::api::home,
    host::{Assignment, observation::Update},
    v1::{Bot, BotTest},
};
use fleet_supervision::{Event, Fault, State};
use fleet_types::AgentId;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    agent::{
        Pending, Task,
        context::NodeState,
        start::{stated_files, until_lease_ends},
    },
    node::home_files,
};

/// Name of the note in HOME.
const NOTE: &str = ".fleet-bot.json";
/// Time that a gateway gets to notice new skills. OpenClaw collects changes for 250 ms.
const NOTICE_PAUSE: Duration = Duration::from_secs(1);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Persona and skills of the present process.
#[derive(Default)]
pub(super) struct BotFiles {
    /// Assignment whose files the process has; none if that is unknown.
    given: Option<Arc<Assignment>>,
    /// Definition of the last write while the process ran, with its result.
    written: Option<(u64, Result<(), String>)>,
    /// A write, or the pause after a failed one.
    pub(super) work: Pending<Step>,
    is_writing: bool,
}

/// Result of a piece of work.
pub(super) enum Step {
    Written(Arc<Assignment>, Result<(), String>),
    Paused,
}

fn bot_of(assignment: &Assignment) -> Option<&Bot> {
    assignment.spec.as_ref()?.bot.as_ref()
}

fn skills_of(bot: &Bot) -> &str {
    bot.skills.as_ref().map_or("", |set| &set.digest)
}

/// Returns the keys of a bot that can change while it runs.
fn live_keys(assignment: &Assignment) -> Option<(&str, &str, &[BotTest])> {
    bot_of(assignment).map(|bot| (bot.persona.as_str(), skills_of(bot), bot.tests.as_slice()))
}

fn note_of(bot: &Bot) -> String {
    json!({"persona": bot.persona, "skills": skills_of(bot)}).to_string()
}

/// Tells the gateway that the files of a bot are complete. The note has a copy of the persona,
/// because nanobot's dreams rewrite the original. This blocks.
pub(super) fn write_note(
    node: &NodeState,
    assignment: &Assignment,
    home: &Path,
) -> std::io::Result<()> {
    let Some(bot) = bot_of(assignment).filter(|_| node.context.live_part(assignment).is_some())
    else {
        return Ok(());
    };
    let note: String = note_of(bot);
    if home_files::read_record(home, assignment.uid, NOTE, note.len())
        .is_some_and(|present| present == note.as_bytes())
    {
        return Ok(());
    }
    home_files::write_record(home, assignment.uid, NOTE, note.as_bytes())
        .map_err(|error| std::io::Error::new(error.kind(), format!("{NOTE}: {error}")))
}

/// Writes persona and skills, and leaves the other stated files to the process. This blocks.
fn write(node: &NodeState, id: &AgentId, assignment: &Assignment) -> Result<(), Refusal> {
    let Some(table) = &node.context.definition(assignment)?.bot else { return Ok(()) };
    let files = stated_files(node, assignment)?;
    let home: String = home(id);
    let home: &Path = Path::new(&home);
    home_files::write_some(home, assignment.uid, &files, |path| table.is_live_path(path))
        .and_then(|()| write_note(node, assignment, home))
        .map_err(|error| Refusal::new(Fault::Node, format!("cannot write its file {error}")))
}

impl BotFiles {
    /// Returns the state of a process that has the files of `given`, or unknown files.
    pub(super) fn of(given: Option<Arc<Assignment>>) -> Self {
        Self { given, ..Self::default() }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Returns a wait for the end of the present write, whose result no longer matters.
    pub(super) fn finish(&mut self) -> impl Future<Output = ()> + use<> {
        let Self { work, is_writing, .. } = std::mem::take(self);
        async move {
            if let Some(work) = work.filter(|_| is_writing) {
                work.await;
            }
        }
    }

    /// Stores the result of a piece of work.
    pub(super) fn conclude(&mut self, step: Step) {
        self.is_writing = false;
        let Step::Written(from, result) = step else { return };
        if result.is_err() {
            self.work = Some(Box::pin(async {
                sleep(RETRY_PAUSE).await;
                Step::Paused
            }));
        }
        // A failed write may have replaced some files.
        self.given = result.is_ok().then(|| from.clone());
        self.written = Some((from.definition, result));
    }

    /// Returns the result of the write for the definition of an assignment.
    fn result_for(&self, assignment: &Assignment) -> Option<&Result<(), String>> {
        let (definition, result) = self.written.as_ref()?;
        (*definition == assignment.definition).then_some(result)
    }
}

impl Task {
    /// Returns whether the process reads new files; none until the host has read its report.
    fn reads_bot_files(&self) -> Option<bool> {
        self.node.context.live_part(&self.assignment).map_or(Some(false), |it| self.has_part(it))
    }

    fn is_up(&self) -> bool {
        matches!(self.life.state(), State::Ready | State::Unready)
    }

    /// Returns whether the leader can give the bot an edit without a restart.
    pub(super) fn takes_bot_edits(&self) -> bool {
        // A resting bot gets its files at its next start.
        self.node.context.live_part(&self.assignment).is_some()
            && (self.is_resting() || self.is_up() && self.reads_bot_files() != Some(false))
    }

    /// Returns whether a process runs that may lack the persona or the skills of its assignment.
    pub(super) fn lacks_bot_files(&self) -> bool {
        let given: Option<&Assignment> = self.bot_files.given.as_deref();
        self.child.is_some()
            && self.node.context.live_part(&self.assignment).is_some()
            && (self.bot_files.is_writing
                || given.is_none_or(|it| live_keys(it) != live_keys(&self.assignment)))
    }

    /// Begins to give the running bot the files of its assignment, if it has others.
    pub(super) fn write_bot_files_next(&mut self) {
        let is_pausing: bool =
            self.bot_files.work.is_some() && self.bot_files.result_for(&self.assignment).is_some();
        if self.bot_files.is_writing || is_pausing || !self.is_up() || !self.lacks_bot_files() {
            return;
        }
        match self.reads_bot_files() {
            None => {}
            Some(true) => self.begin_write(),
            // The previous daemon may have missed an edit, but each edit is on trial.
            Some(false) if self.bot_files.given.is_none() && self.assignment.may_stay_resting => {
                self.bot_files.given = Some(self.assignment.clone());
            }
            Some(false) => self.handle(Event::Restart),
        }
    }

    fn begin_write(&mut self) {
        let (node, class, id) = (self.node.clone(), self.class.clone(), self.id.clone());
        let from: Arc<Assignment> = self.assignment.clone();
        let has_same_skills: bool = self.bot_files.given.as_deref().and_then(bot_of).map(skills_of)
            == bot_of(&from).map(skills_of);
        self.bot_files.is_writing = true;
        self.bot_files.work = Some(Box::pin(async move {
            let (agent, assignment) = (id.clone(), from.clone());
            let written = until_lease_ends(&class, move || write(&node, &id, &assignment)).await;
            let result = written.and_then(|written| written).map_err(|refusal| refusal.why);
            tracing::info!(%agent, ?result, "the running bot got its persona and skills");
            if result.is_ok() && !has_same_skills {
                sleep(NOTICE_PAUSE).await;
            }
            Step::Written(from, result)
        }));
    }

    /// Adds the state of the bot's files to the state of its other settings.
    pub(super) fn with_bot_files(&self, settings: (Update, String)) -> (Update, String) {
        if self.child.is_none() || settings.0 == Update::Refused {
            return settings;
        }
        match (self.bot_files.result_for(&self.assignment), settings.0) {
            (Some(Err(why)), _) => (Update::Refused, why.clone()),
            _ if self.lacks_bot_files() => (Update::Pending, String::new()),
            (Some(Ok(())), Update::Unspecified) => (Update::Taken, String::new()),
            _ => settings,
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::FileSet;

    use super::*;

    #[test]
    fn a_note_keeps_its_format() {
        let skills = Some(FileSet { digest: "0f".into(), ..FileSet::default() });
        let bot = Bot { persona: "Be \"brief\".\n".into(), skills, ..Bot::default() };
        assert_eq!(note_of(&bot), r#"{"persona":"Be \"brief\".\n","skills":"0f"}"#);
    }
}
