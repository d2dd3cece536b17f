//! Writes and reads the files of the log.
//!
//! `logs/FLEET/AGENT.actions` has a line of JSON for each action. A full file becomes
//! `AGENT.actions.1`. The files lie beside the agent's output, so the host erases them with a
//! purged fleet, and a month after the agent has left. They are not synced, because the log of Raft
//! shares their disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use fleet_proto::{
    convert::api::timestamp,
    host::{ReadActionsRequest, ReadActionsResponse},
    resource,
    v1::{Action, action::Kind},
};
use fleet_types::{AgentId, Timestamp};
use serde::{Deserialize, Serialize};

/// Size from which a file takes no further lines.
const FILE_BYTES_MAX: u64 = 512 << 10;

/// Bytes that a reader takes at a time. Every valid line is shorter.
const BLOCK_BYTES: u64 = 8 << 10;

/// The endings of an agent's files, the newer first.
const ENDINGS: [&str; 2] = [".actions", ".actions.1"];

/// The outcome of a line that marks a gap. Release 0.7.0 shows it as the outcome of a call.
const DROPPED: &str = "dropped";

/// One line of a file.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Line {
    /// Rises with each line of the node, also across restarts and if the clock goes back. It is at
    /// least 1,000 times `ms`.
    pub(super) number: u64,
    pub(super) ms: u64,
    /// Tells the agent from earlier agents of its name.
    pub(super) uid: u32,
    pub(super) tool: String,
    pub(super) digest: String,
    /// Empty if a model has asked for the tool, and set if the node has called it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) outcome: String,
}

impl Line {
    /// Returns the line that stands for an agent's lost lines from the time `ms` on.
    pub(super) fn gap(uid: u32, ms: u64) -> Self {
        Self { ms, uid, tool: "...".into(), outcome: DROPPED.into(), ..Self::default() }
    }

    pub(super) fn is_gap(&self) -> bool {
        self.outcome == DROPPED
    }

    fn into_action(self, agent: &AgentId) -> Action {
        let kind: Kind = match self.outcome.as_str() {
            "" => Kind::Asked,
            DROPPED => Kind::Dropped,
            _ => Kind::Called,
        };
        Action {
            agent: resource::agent(agent),
            time: Some(timestamp(Timestamp(self.ms))),
            kind: kind.into(),
            tool: self.tool,
            arguments_digest: self.digest,
            outcome: self.outcome,
            node_display_name: String::new(),
        }
    }
}

/// Passes the lines of a file to `visit`, the last first, while it returns true. Returns whether it
/// always did. Skips damaged lines, which a power cut or a full disk leaves.
fn read_backwards(path: &Path, visit: &mut impl FnMut(Line) -> bool) -> io::Result<bool> {
    let file: File = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        opened => opened?,
    };
    let mut end: u64 = file.metadata()?.len();
    while end > 0 {
        let start: u64 = end.saturating_sub(BLOCK_BYTES);
        let mut block: Vec<u8> = vec![0; usize::try_from(end - start).expect("a small number")];
        file.read_exact_at(&mut block, start)?;
        // The first line of a block may begin earlier, so the next block ends with that line.
        let first_end: Option<usize> = memchr::memchr(b'\n', &block[..block.len() - 1]);
        let skipped: usize = first_end.filter(|_| start > 0).map_or(0, |at| at + 1);
        let lines = block[skipped..].rsplit(|byte| *byte == b'\n');
        if !lines.filter_map(|line| serde_json::from_slice(line).ok()).all(&mut *visit) {
            return Ok(false);
        }
        end = start + skipped as u64;
    }
    Ok(true)
}

fn names_in(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|it| it.file_name().into_string().ok())
}

/// The files of all agents of a node. All methods block.
pub(super) struct Store {
    directory: PathBuf,
    /// The number of each agent's last line, so that a follower causes no reads while nothing is new.
    last_numbers: BTreeMap<AgentId, u64>,
    last_number: u64,
}

impl Store {
    /// Opens the files below `directory`, and reads the last line of each agent.
    pub(super) fn open(directory: PathBuf) -> Self {
        let mut store: Self = Self { directory, last_numbers: BTreeMap::new(), last_number: 0 };
        for fleet in names_in(&store.directory) {
            for file in names_in(&store.directory.join(&fleet)) {
                let name: Option<&str> = ENDINGS.iter().find_map(|end| file.strip_suffix(end));
                let Some(Ok(agent)) = name.map(|it| format!("{fleet}/{it}").parse::<AgentId>())
                else {
                    continue;
                };
                // An unreadable file stays in the list, so that readers get its error.
                let mut last: u64 = 1;
                let _ = store.read_agent(&agent, |line| {
                    last = line.number;
                    false
                });
                store.last_number = store.last_number.max(last);
                store.last_numbers.insert(agent, last);
            }
        }
        store
    }

    fn paths(&self, agent: &AgentId) -> [PathBuf; 2] {
        ENDINGS.map(|end| self.directory.join(format!("{agent}{end}")))
    }

    fn read_agent(&self, agent: &AgentId, mut visit: impl FnMut(Line) -> bool) -> io::Result<()> {
        let [newer, older] = self.paths(agent);
        if read_backwards(&newer, &mut visit)? {
            read_backwards(&older, &mut visit)?;
        }
        Ok(())
    }

    /// Numbers a line, and appends it to its agent's file.
    pub(super) fn append(&mut self, agent: &AgentId, mut line: Line) -> io::Result<()> {
        // The clock keeps numbers from being used again after a power cut has taken the last lines.
        self.last_number = self.last_number.saturating_add(1).max(line.ms.saturating_mul(1_000));
        line.number = self.last_number;
        let [newer, older] = self.paths(agent);
        match fs::metadata(&newer) {
            Ok(about) if about.len() >= FILE_BYTES_MAX => fs::rename(&newer, older)?,
            Ok(_) => {}
            Err(_) => fs::create_dir_all(self.directory.join(agent.fleet.as_str()))?,
        }
        let mut file: File =
            OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(newer)?;
        let mut last_byte: [u8; 1] = *b"\n";
        if let Some(end) = file.metadata()?.len().checked_sub(1) {
            file.read_exact_at(&mut last_byte, end)?;
        }
        // A torn line must not take the new line with it.
        let start: &str = if last_byte == *b"\n" { "" } else { "\n" };
        self.last_numbers.insert(agent.clone(), line.number);
        file.write_all(format!("{start}{}\n", serde_json::to_string(&line)?).as_bytes())
    }

    /// Returns the latest actions that match a request.
    pub(super) fn read(&self, request: &ReadActionsRequest) -> io::Result<ReadActionsResponse> {
        let uids: BTreeSet<u32> = request.uids.iter().copied().collect();
        let is_meant = |id: &AgentId| {
            id.fleet.as_str() == request.fleet
                && (request.agent.is_empty() || id.agent.as_str() == request.agent)
        };
        let mut found: BTreeMap<u64, Action> = BTreeMap::new();
        let mut position: u64 = request.after;
        // Lines up to this number are known to the caller, too old, or beyond the limit.
        let mut floor: u64 =
            request.after.max(request.since_ms.saturating_mul(1_000).saturating_sub(1));
        for (agent, last) in self.last_numbers.iter().filter(|(id, _)| is_meant(id)) {
            position = position.max(*last);
            if *last <= floor {
                continue;
            }
            self.read_agent(agent, |line| {
                let is_new: bool = line.number > floor;
                if is_new && uids.contains(&line.uid) && line.ms >= request.since_ms {
                    found.insert(line.number, line.into_action(agent));
                }
                if found.len() > request.limit as usize {
                    floor = found.pop_first().map_or(floor, |(number, _)| number);
                }
                is_new
            })?;
        }
        Ok(ReadActionsResponse { actions: found.into_values().collect(), position })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines as release 0.7.0 writes them, the last of them torn.
    const STORED: &str = r#"{"number":5000,"ms":5,"uid":7,"tool":"book","digest":"44136fa3"}
{"number":5001,"ms":5,"uid":7,"tool":"book","digest":"44136fa3","outcome":"ok"}
{"number":5002,"ms":5,"ui"#;

    fn append(store: &mut Store, agent: &str, uid: u32, tool: &str) {
        let line = Line { uid, tool: tool.into(), ms: 1, ..Line::default() };
        store.append(&agent.parse().unwrap(), line).unwrap();
    }

    fn request(uids: &[u32], limit: u32) -> ReadActionsRequest {
        ReadActionsRequest { fleet: "f".into(), uids: uids.into(), limit, ..Default::default() }
    }

    fn tools(store: &Store, request: &ReadActionsRequest) -> Vec<String> {
        store.read(request).unwrap().actions.into_iter().map(|it| it.tool).collect()
    }

    #[test]
    fn the_next_daemon_continues_after_a_torn_line_even_with_an_earlier_clock() {
        for damage in [String::new(), "\0".repeat(20_000)] {
            let folder = tempfile::tempdir().unwrap();
            fs::create_dir(folder.path().join("f")).unwrap();
            fs::write(folder.path().join("f/a.actions"), STORED.to_owned() + &damage).unwrap();
            let mut store = Store::open(folder.path().into());
            let stored = store.read(&request(&[7], 9)).unwrap();
            let kinds: Vec<Kind> = stored.actions.iter().map(Action::kind).collect();
            assert_eq!(kinds, [Kind::Asked, Kind::Called]);
            assert_eq!(stored.actions[1].arguments_digest, "44136fa3");
            append(&mut store, "f/b", 8, "other");
            append(&mut store, "f/a", 7, "next");
            let later = ReadActionsRequest { after: stored.position, ..request(&[7, 8], 9) };
            assert_eq!(tools(&Store::open(folder.path().into()), &later), ["other", "next"]);
            assert_eq!(tools(&store, &request(&[7], 9)), ["book", "book", "next"]);
        }
    }

    #[test]
    fn a_stored_gap_keeps_its_meaning() {
        let stored = r#"{"number":5,"ms":5,"uid":7,"tool":"...","digest":"","outcome":"dropped"}"#;
        let line: Line = serde_json::from_str(stored).unwrap();
        assert_eq!(line.into_action(&"f/a".parse().unwrap()).kind(), Kind::Dropped);
    }

    #[test]
    fn a_reader_gets_the_latest_lines_of_its_own_agents() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = Store::open(folder.path().into());
        for (agent, uid, tool) in [
            ("f/a", 1, "gone"),
            ("f/b", 2, "b1"),
            ("f/a", 3, "a1"),
            ("f/b", 2, "b2"),
            ("g/a", 4, "g"),
        ] {
            append(&mut store, agent, uid, tool);
        }
        assert_eq!(tools(&store, &request(&[2, 3, 4], 9)), ["b1", "a1", "b2"]);
        assert_eq!(tools(&store, &request(&[2, 3], 2)), ["a1", "b2"]);
        assert!(tools(&store, &ReadActionsRequest { since_ms: 2, ..request(&[2], 9) }).is_empty());
    }

    #[test]
    fn the_files_stay_bounded_and_lose_only_their_oldest_lines() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = Store::open(folder.path().into());
        let written: Vec<String> = (0..4_000).map(|it| format!("{it:300}")).collect();
        written.iter().for_each(|tool| append(&mut store, "f/a", 1, tool));
        let files = fs::read_dir(folder.path().join("f")).unwrap();
        let bytes: u64 = files.map(|it| it.unwrap().metadata().unwrap().len()).sum();
        assert!((FILE_BYTES_MAX..2 * FILE_BYTES_MAX).contains(&bytes), "{bytes}");
        let kept = tools(&store, &request(&[1], 10_000));
        assert!((1_400..3_000).contains(&kept.len()) && written.ends_with(&kept));
    }
}
