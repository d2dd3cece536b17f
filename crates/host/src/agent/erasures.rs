//! Keeps an older HOME from bringing erased guests back.
//!
//! A note in HOME names the HOME's agent, and the numbers of the erasures that the HOME has. Before
//! each start, the host compares the note with the assignment. If they differ, the host fetches the
//! missing erasures from the leader, and writes the hashes of their guests into a second file. The
//! gateway's tuning erases these guests before it takes a message, and then deletes that file.
//!
//! # Guarantees
//! - The note has a number before the log does, so no guest loses a conversation that began after
//!   the erasure.
//! - A start needs no leader unless the HOME lacks an erasure, or comes from another agent.
//! - The agent can change both files, and then learns only about the erasures of its own fleet.

use std::{collections::BTreeSet, fs::File, io, path::PathBuf, sync::Mutex};

use fleet_definition::launch_plan::Refusal;
use fleet_proto::{
    convert::api::home,
    host::{
        Assignment, ListErasuresRequest, ListErasuresResponse, RecordErasureRequest,
        inbox_service_client::InboxServiceClient,
    },
};
use fleet_supervision::Fault;
use fleet_types::{AgentId, NodeId, limits::ERASED_GUESTS_MAX};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{runtime::Handle, task::spawn_blocking};
use tonic::{Response, Status, transport::Channel};

use crate::{
    agent::context::NodeState,
    homes::restored::NOTE,
    node::{home_files, leader::ask_leader},
};

/// Name of the second file in HOME.
const DUE: &str = ".fleet-erasures-due.json";
const FILE_BYTES_MAX: usize = 1 << 20;
/// Most entries of a file. The margin is for erasures that the log has not got.
const ENTRIES_MAX: usize = 2 * ERASED_GUESTS_MAX;

/// Keeps two erasures from overwriting each other's number.
static NOTING: Mutex<()> = Mutex::new(());

#[derive(Default, Serialize, Deserialize)]
struct Note {
    /// The agent that has started in the HOME last, as FLEET/AGENT.
    agent: String,
    /// Numbers of the erasures that are done or due, the oldest first.
    erasures: Vec<u64>,
}

#[derive(Default, Serialize, Deserialize)]
struct Due {
    /// The key of the hashes.
    key: Vec<u8>,
    /// The hashes in hexadecimal digits, because JavaScript would round such numbers.
    guests: BTreeSet<String>,
}

/// The two files of one agent. All methods block.
pub(crate) struct Erasures {
    id: AgentId,
    home: PathBuf,
    uid: u32,
    last: u64,
}

impl Erasures {
    pub(crate) fn of(id: &AgentId, assignment: &Assignment) -> Self {
        let Assignment { uid, last_erasure: last, .. } = *assignment;
        Self { id: id.clone(), home: home(id).into(), uid, last }
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let bytes: Vec<u8> = home_files::read_record(&self.home, self.uid, name, FILE_BYTES_MAX)?;
        serde_json::from_slice(&bytes).ok()
    }

    fn write(&self, name: &str, content: &impl Serialize) -> io::Result<()> {
        home_files::write_record(&self.home, self.uid, name, &serde_json::to_vec(content)?)?;
        // A power cut must not keep the next step, which is the note or the log, without this one.
        File::open(&self.home)?.sync_all()
    }

    /// Returns the other agent of the fleet from which the HOME has come.
    fn earlier_agent(&self, note: &Note) -> Option<AgentId> {
        note.agent.parse().ok().filter(|it: &AgentId| it.fleet == self.id.fleet && *it != self.id)
    }

    fn covers(&self, note: &Note) -> bool {
        self.earlier_agent(note).is_none() && (self.last == 0 || note.erasures.contains(&self.last))
    }

    /// Returns whether the next start has to look for missing erasures.
    pub(crate) fn need_start(&self) -> bool {
        !self.covers(&self.read(NOTE).unwrap_or_default())
    }

    /// Returns whether the HOME may still have the conversations of an erased guest.
    pub(crate) fn are_open(&self) -> bool {
        // A start writes the note last.
        self.need_start() || self.home.join(DUE).symlink_metadata().is_ok()
    }

    fn extend_note(&self, mut note: Note, numbers: BTreeSet<u64>) -> io::Result<()> {
        note.agent = self.id.to_string();
        note.erasures.retain(|it| !numbers.contains(it));
        note.erasures.extend(numbers);
        note.erasures.drain(..note.erasures.len().saturating_sub(ENTRIES_MAX));
        self.write(NOTE, &note)
    }

    /// Makes the erasures in `listed` due that the note lacks.
    fn catch_up(&self, note: Note, listed: ListErasuresResponse) -> io::Result<()> {
        let known: BTreeSet<&u64> = note.erasures.iter().collect();
        let missing = listed.erased.iter().filter(|it| !known.contains(&it.erasure));
        let mut guests: BTreeSet<String> = missing.map(|it| format!("{:016x}", it.guest)).collect();
        if !guests.is_empty() {
            let open: Due = self.read(DUE).unwrap_or_default();
            guests.extend(open.guests.into_iter().take(ENTRIES_MAX));
            self.write(DUE, &Due { key: listed.key, guests })?;
        }
        // The list may have dropped the assignment's number meanwhile.
        let numbers = listed.erased.iter().map(|it| it.erasure).chain([self.last]);
        self.extend_note(note, numbers.filter(|it| *it != 0).collect())
    }
}

/// Returns the leader's answer.
async fn ask<T, F: Future<Output = Result<Response<T>, Status>>>(
    node: &NodeState,
    call: impl Fn(InboxServiceClient<Channel>) -> F,
) -> Result<T, String> {
    let voters = node.members.borrow().clone();
    let link = |voter: NodeId, address: &str| node.homes.link(voter, address);
    match ask_leader(voters, node.context.node, link, call).await {
        Ok(answer) => answer.ok_or_else(|| "no leader answers".into()),
        Err(it) => Err(it.message().into()),
    }
}

/// Brings both files up to date before a start, once the agent owns its HOME. This blocks.
pub(super) fn prepare(
    node: &NodeState,
    id: &AgentId,
    assignment: &Assignment,
) -> Result<(), Refusal> {
    if node.context.definition(assignment)?.history.is_none() {
        return Ok(());
    }
    let failed = |why: String| {
        Refusal::new(Fault::Node, format!("cannot check its HOME for erased guests: {why}"))
    };
    let erasures: Erasures = Erasures::of(id, assignment);
    let note: Note = erasures.read(NOTE).unwrap_or_default();
    let is_bot: bool = assignment.spec.as_ref().is_some_and(|it| it.bot.is_some());
    let mut listed: ListErasuresResponse = ListErasuresResponse::default();
    if !erasures.covers(&note) {
        let earlier_agent = erasures.earlier_agent(&note).map(|it| it.agent.to_string());
        let earlier_agent: String = earlier_agent.unwrap_or_default();
        let request = &ListErasuresRequest { agent: id.to_string(), earlier_agent };
        let asking = ask(node, |mut it| async move { it.list_erasures(request.clone()).await });
        listed = Handle::current().block_on(asking).map_err(failed)?;
    } else if !is_bot || note.agent == id.to_string() {
        return Ok(());
    }
    erasures.catch_up(note, listed).map_err(|error| failed(error.to_string()))
}

/// Gives a finished erasure its number, and writes that into the HOME.
pub(crate) async fn note(erasures: Erasures) -> io::Result<u64> {
    let number: u64 = rand::random::<u64>().max(1);
    let noting = move || {
        let _alone = NOTING.lock().expect("no holder panics");
        erasures.extend_note(erasures.read(NOTE).unwrap_or_default(), [number].into())
    };
    spawn_blocking(noting).await?.map(|()| number)
}

/// Stores an erasure in the log.
pub(crate) async fn record(node: &NodeState, request: &RecordErasureRequest) -> Result<(), String> {
    let asking = ask(node, |mut it| async move { it.record_erasure(request.clone()).await });
    asking.await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::MetadataExt};

    use fleet_proto::storage::ErasedGuest;

    use super::*;

    // Backups hold both files, so every later release must read them.
    const STORED_NOTE: &str =
        include_str!("../../../../cluster-tests/fixtures/erasures-1/.fleet-erasures.json");
    const STORED_DUE: &str =
        include_str!("../../../../cluster-tests/fixtures/erasures-1/.fleet-erasures-due.json");

    #[test]
    #[ignore = "needs root"]
    fn only_the_erasures_that_a_home_lacks_become_due() {
        let home = tempfile::tempdir().unwrap();
        let uid: u32 = home.path().metadata().unwrap().uid();
        let of = |id: &str, last: u64| Erasures {
            id: id.parse().unwrap(),
            home: home.path().into(),
            uid,
            last,
        };
        let start = |files: &Erasures, numbers: &[u64]| {
            let entry = |&it: &u64| ErasedGuest { bot: String::new(), erasure: it, guest: it };
            let listed =
                ListErasuresResponse { key: vec![9], erased: numbers.iter().map(entry).collect() };
            files.catch_up(files.read(NOTE).unwrap_or_default(), listed).unwrap();
            fs::read_to_string(home.path().join(DUE)).unwrap_or_default()
        };
        assert!(!of("cafe/host", 0).are_open() && of("cafe/host", 1).are_open());
        fs::write(home.path().join(NOTE), STORED_NOTE).unwrap();
        assert!(!of("cafe/host", 1).are_open() && !of("shop/host", 0).are_open());
        assert!(of("cafe/host", 2).need_start() && of("cafe/bar", 0).need_start());

        assert_eq!(
            start(&of("cafe/host", 2), &[1, 2]),
            r#"{"key":[9],"guests":["0000000000000002"]}"#
        );
        // The gateway has not run in between.
        let bar: Erasures = of("cafe/bar", 3);
        assert!(start(&bar, &[1, 2, 3]).contains(r#"["0000000000000002","0000000000000003"]"#));
        assert!(bar.are_open() && !bar.need_start());
        fs::remove_file(home.path().join(DUE)).unwrap();
        assert!(!bar.are_open());

        fs::write(home.path().join(DUE), STORED_DUE).unwrap();
        let due: String = start(&of("cafe/bar", 4), &[4]);
        assert!(due.contains("0000000000000004") && due.contains("e1f751e1520909e7"), "{due}");
    }
}
