//! Serves the tools and the tests of the bots on this node.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use fleet_proto::{
    convert::api::home,
    v1::{Bot, BotTestResult},
};
use fleet_runtime::shares::on_thread;
use fleet_types::AgentId;
use tonic::{Code, Status};

use super::{open_calls::OpenCalls, refused};
use crate::{agent::bot_tests, host::Host, node::home_files};

/// The file in HOME with the last list of a bot's tools, and its largest size.
const TOOLS_RECORD: &str = ".fleet-tools.json";
const TOOLS_BYTES_MAX: usize = 1 << 20;
/// The file in HOME with a line for each conversation that has had a session with a server of
/// tools, the latest last, and its most lines.
const SESSIONS_RECORD: &str = ".fleet-tool-sessions";
const SESSION_MARKS_MAX: usize = 2_000;

static RUNS: OpenCalls = OpenCalls::new(2, "runs of its tests");

/// Adds a mark to the file of sessions, and returns whether the file has had that mark.
fn note_session(home: &Path, uid: u32, mark: &str) -> io::Result<bool> {
    /// Two conversations of one bot would lose each other's marks.
    static WRITING: Mutex<()> = Mutex::new(());
    let _alone = WRITING.lock().expect("no holder panics");
    let stored = home_files::read_record(home, uid, SESSIONS_RECORD, TOOLS_BYTES_MAX);
    let stored: String = stored.and_then(|it| String::from_utf8(it).ok()).unwrap_or_default();
    let marks = Vec::from_iter(stored.lines().filter(|it| *it != mark).chain([mark]));
    let latest: String = marks[marks.len().saturating_sub(SESSION_MARKS_MAX)..].join("\n") + "\n";
    home_files::write_record(home, uid, SESSIONS_RECORD, latest.as_bytes())?;
    Ok(stored.lines().any(|it| it == mark))
}

impl Host {
    /// Returns the settings of a bot on this node.
    pub fn bot_of(&self, id: &AgentId) -> Option<Bot> {
        self.assigned(id)?.spec.as_ref()?.bot.clone()
    }

    /// Returns the list of tools that a bot has in its HOME.
    pub async fn last_tools(&self, id: &AgentId) -> Option<Vec<u8>> {
        let uid: u32 = self.assigned(id)?.uid;
        let home = PathBuf::from(home(id));
        let read = move || home_files::read_record(&home, uid, TOOLS_RECORD, TOOLS_BYTES_MAX);
        on_thread(&id.fleet, read).await.ok()?
    }

    /// Stores a bot's list of tools in its HOME, so that the list moves with the bot.
    pub async fn keep_tools(&self, id: &AgentId, list: Vec<u8>) {
        /// Two turns of one bot would share a temporary file.
        static WRITING: Mutex<()> = Mutex::new(());
        let Some(assigned) = self.assigned(id).filter(|_| list.len() <= TOOLS_BYTES_MAX) else {
            return;
        };
        let home = PathBuf::from(home(id));
        let write = move || {
            let _alone = WRITING.lock().expect("no holder panics");
            home_files::write_record(&home, assigned.uid, TOOLS_RECORD, &list)
        };
        if let Ok(Err(error)) = on_thread(&id.fleet, write).await {
            tracing::warn!(agent = %id, %error, "the list of a bot's tools is not stored in its HOME");
        }
    }

    /// Notes in a bot's HOME that the conversation with this `mark` has a session with a server of
    /// tools. Returns false only if the conversation has had none before.
    pub async fn note_tool_session(&self, id: &AgentId, mark: &str) -> bool {
        let Some(uid) = self.assigned(id).map(|it| it.uid) else { return true };
        let (home, mark) = (PathBuf::from(home(id)), mark.to_owned());
        let noted = on_thread(&id.fleet, move || note_session(&home, uid, &mark)).await;
        !matches!(noted, Ok(Ok(false)))
    }

    /// Brings an agent's next probe forward, because a guest has begun or ceased to wait.
    pub fn probe_soon(&self, id: &AgentId) {
        if let Some(visit) = self.visit(id) {
            visit.announce_news();
        }
    }

    /// Runs the tests of a bot on this node.
    ///
    /// # Errors
    /// If the bot does not run here, or has no tests.
    pub async fn test_bot(&self, id: &AgentId) -> Result<Vec<BotTestResult>, Status> {
        let target = self.reach(id).await?;
        let _permit = RUNS.permit(id)?;
        let (definition, variables) = self.definition(&target)?;
        let results = bot_tests::run(&target.assignment, definition, &variables).await;
        let why = "has no tests: add `tests` to its key `bot`";
        Some(results)
            .filter(|it| !it.is_empty())
            .ok_or_else(|| refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, why))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::MetadataExt};

    use super::*;

    #[test]
    fn a_home_remembers_the_latest_conversations_that_had_a_session() {
        const FIRST: &str = "0f6b1d3a9c5e47d2b8a1f0e3c4d5a697";
        const SECOND: &str = "7c2e9b4f1a8d4036a5e7d9c0b3f21684";
        let home = tempfile::tempdir().unwrap();
        let file: PathBuf = home.path().join(".fleet-tool-sessions");
        let uid: u32 = home.path().metadata().unwrap().uid();
        let note = |mark: &str| note_session(home.path(), uid, mark).unwrap();
        assert_eq!([FIRST, SECOND, FIRST].map(note), [false, false, true]);
        // Later releases must read these bytes.
        assert_eq!(fs::read_to_string(&file).unwrap(), format!("{SECOND}\n{FIRST}\n"));
        let full = String::from_iter((0..SESSION_MARKS_MAX).map(|it| it.to_string() + "\n"));
        fs::write(&file, full).unwrap();
        assert_eq!([FIRST, "1", "0"].map(note), [false, true, false]);
        assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), SESSION_MARKS_MAX);
    }
}
