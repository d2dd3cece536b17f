//! Keeps an older HOME from bringing erased guests back, and from undoing a protection.
//!
//! A note in HOME names the HOME's agent, and the numbers of the erasures that the HOME has. Before
//! each start, the host compares the note with the assignment. If they differ, the host fetches the
//! missing erasures from the leader, and writes the hashes of their guests into a second file. The
//! gateway's tuning erases these guests before it takes a message, and then deletes that file.
//!
//! The note has a second list for protections. Missing blocks and opt-outs go into a third file,
//! and the missing end of a link gives the HOME the mark of a restore.
//!
//! # Guarantees
//! - The note has a number before the log does, so no guest loses a conversation that began after
//!   the erasure.
//! - A start needs no leader unless the HOME lacks an entry, or comes from another agent.
//! - The agent can change these files, and then learns only about the guests of its own fleet.

use std::{collections::BTreeSet, fs::File, io, path::PathBuf, sync::Mutex};

use fleet_definition::launch_plan::Refusal;
use fleet_proto::{
    convert::api::home,
    host::{
        Assignment, GuestProtection, ListErasuresRequest, ListErasuresResponse,
        RecordErasureRequest, RecordProtectionRequest, guest_protection::Kind,
        inbox_service_client::InboxServiceClient,
    },
};
use fleet_runtime::shares::on_thread;
use fleet_supervision::Fault;
use fleet_types::{AgentId, NodeId, limits::ERASED_GUESTS_MAX};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tonic::{Code, Response, Status, transport::Channel};

use crate::{
    agent::context::NodeState,
    homes::{
        arrival::on_disk,
        restored::{MARK, NOTE},
    },
    node::{home_files, leader::ask_leader},
};

/// Name of the second file in HOME.
const DUE: &str = ".fleet-erasures-due.json";
/// Name of the third file.
///
/// A tuning of release 0.7.0 would delete unread blocks with the second.
const PROTECTIONS_DUE: &str = ".fleet-protections-due.json";
const FILE_BYTES_MAX: usize = 4 << 20;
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
    /// The same for protections. Guests can cause any number, which must push no erasure out.
    #[serde(default)]
    protections: Vec<u64>,
}

#[derive(Default, Serialize, Deserialize)]
struct DueProtections {
    /// Ids of guests.
    blocks: BTreeSet<String>,
    /// The gateway's own keys of guests.
    opt_outs: BTreeSet<String>,
}

/// Makes `numbers` the latest entries of a list in the note. 0 stands for no entry.
fn append(list: &mut Vec<u64>, numbers: impl IntoIterator<Item = u64>) {
    let numbers: BTreeSet<u64> = numbers.into_iter().filter(|it| *it != 0).collect();
    list.retain(|it| !numbers.contains(it));
    list.extend(numbers);
    list.drain(..list.len().saturating_sub(ENTRIES_MAX));
}

#[derive(Default, Serialize, Deserialize)]
struct Due {
    /// The key of the hashes.
    key: Vec<u8>,
    /// The hashes in hexadecimal digits, because JavaScript would round such numbers.
    guests: BTreeSet<String>,
}

/// The files of one agent. All methods block.
pub(crate) struct Erasures {
    id: AgentId,
    home: PathBuf,
    uid: u32,
    last: u64,
    last_protection: u64,
    /// Only the gateway of a bot takes protections over.
    is_bot: bool,
}

impl Erasures {
    pub(crate) fn of(id: &AgentId, assignment: &Assignment) -> Self {
        let Assignment { uid, last_erasure: last, last_protection, .. } = *assignment;
        let is_bot: bool = assignment.spec.as_ref().is_some_and(|it| it.bot.is_some());
        Self { id: id.clone(), home: home(id).into(), uid, last, last_protection, is_bot }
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
        let has = |list: &[u64], last: u64| last == 0 || list.contains(&last);
        self.earlier_agent(note).is_none()
            && has(&note.erasures, self.last)
            && (!self.is_bot || has(&note.protections, self.last_protection))
    }

    /// Returns whether the next start has to look for missing entries.
    pub(crate) fn need_start(&self) -> bool {
        !self.covers(&self.read(NOTE).unwrap_or_default())
    }

    /// Returns whether the HOME may still have an erased guest, or lack a protection.
    pub(crate) fn are_open(&self) -> bool {
        let has = |name: &str| self.home.join(name).symlink_metadata().is_ok();
        // A start writes the note last.
        self.need_start() || has(DUE) || (self.is_bot && has(PROTECTIONS_DUE))
    }

    fn write_note(&self, note: Note) -> io::Result<()> {
        self.write(NOTE, &Note { agent: self.id.to_string(), ..note })
    }

    /// Makes the protections in `listed` due whose numbers are not `noted`.
    fn protect_again(&self, noted: &[u64], listed: &[GuestProtection]) -> io::Result<()> {
        let known: BTreeSet<&u64> = noted.iter().collect();
        let mut due: Option<DueProtections> = None;
        let open = || self.read(PROTECTIONS_DUE).unwrap_or_default();
        for missing in listed.iter().filter(|it| !known.contains(&it.number)) {
            let guests: &mut BTreeSet<String> = match missing.kind() {
                Kind::Block => &mut due.get_or_insert_with(open).blocks,
                Kind::OptOut => &mut due.get_or_insert_with(open).opt_outs,
                Kind::Unlink => {
                    self.write(MARK, &())?;
                    continue;
                }
                Kind::Unspecified => {
                    return Err(io::Error::other("a protection has no known kind"));
                }
            };
            guests.insert(missing.guest.clone());
        }
        due.map_or(Ok(()), |due| self.write(PROTECTIONS_DUE, &due))
    }

    /// Makes the entries in `listed` due that the note lacks.
    fn catch_up(&self, mut note: Note, listed: ListErasuresResponse) -> io::Result<()> {
        let known: BTreeSet<&u64> = note.erasures.iter().collect();
        let missing = listed.erased.iter().filter(|it| !known.contains(&it.erasure));
        let mut guests: BTreeSet<String> = missing.map(|it| format!("{:016x}", it.guest)).collect();
        if !guests.is_empty() {
            let open: Due = self.read(DUE).unwrap_or_default();
            guests.extend(open.guests.into_iter().take(ENTRIES_MAX));
            self.write(DUE, &Due { key: listed.key, guests })?;
        }
        // The list may have dropped the assignment's number meanwhile.
        append(&mut note.erasures, listed.erased.iter().map(|it| it.erasure).chain([self.last]));
        if self.is_bot {
            self.protect_again(&note.protections, &listed.protections)?;
            let numbers = listed.protections.iter().map(|it| it.number);
            append(&mut note.protections, numbers.chain([self.last_protection]));
        }
        self.write_note(note)
    }
}

/// Returns the leader's answer.
async fn ask<T, F: Future<Output = Result<Response<T>, Status>>>(
    node: &NodeState,
    call: impl Fn(InboxServiceClient<Channel>) -> F,
) -> Result<T, Status> {
    let voters = node.members.borrow().clone();
    let link = |voter: NodeId, address: &str| node.homes.link(voter, address);
    let answer: Option<T> = ask_leader(voters, node.context.node, link, call).await?;
    answer.ok_or_else(|| Status::unavailable("no leader answers"))
}

fn unchecked(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(Fault::Node, format!("cannot check its HOME for erased or blocked guests: {why}"))
}

/// A HOME that lacks entries which only the leader can list.
pub(super) struct Question {
    erasures: Erasures,
    note: Note,
}

impl Question {
    /// Asks the leader, and brings the files up to date.
    pub(super) async fn settle(self, node: &NodeState) -> Result<(), Refusal> {
        let Self { erasures, note } = self;
        let earlier_agent = erasures.earlier_agent(&note).map(|it| it.agent.to_string());
        let earlier_agent: String = earlier_agent.unwrap_or_default();
        let request = &ListErasuresRequest { agent: erasures.id.to_string(), earlier_agent };
        let asking = ask(node, |mut it| async move { it.list_erasures(request.clone()).await });
        let listed: ListErasuresResponse = asking.await.map_err(|it| unchecked(it.message()))?;
        on_disk(move || erasures.catch_up(note, listed).map_err(unchecked)).await
    }
}

/// Brings the files up to date before a start, once the agent owns its HOME, unless that needs the
/// leader. This blocks.
pub(super) fn prepare(
    node: &NodeState,
    id: &AgentId,
    assignment: &Assignment,
) -> Result<Option<Question>, Refusal> {
    if node.context.definition(assignment)?.history.is_none() {
        return Ok(None);
    }
    let erasures: Erasures = Erasures::of(id, assignment);
    let note: Note = erasures.read(NOTE).unwrap_or_default();
    if !erasures.covers(&note) {
        return Ok(Some(Question { erasures, note }));
    }
    if erasures.is_bot && note.agent != id.to_string() {
        erasures.catch_up(note, ListErasuresResponse::default()).map_err(unchecked)?;
    }
    Ok(None)
}

/// Returns the number for a new erasure or protection.
pub(crate) fn new_number() -> u64 {
    rand::random::<u64>().max(1)
}

/// Gives a finished erasure its number, and writes that into the HOME.
pub(crate) async fn note(erasures: Erasures) -> io::Result<u64> {
    let (number, fleet) = (new_number(), erasures.id.fleet.clone());
    let noting = move || {
        let _alone = NOTING.lock().expect("no holder panics");
        let mut note: Note = erasures.read(NOTE).unwrap_or_default();
        append(&mut note.erasures, [number]);
        erasures.write_note(note)
    };
    on_thread(&fleet, noting).await?.map(|()| number)
}

/// Writes the number of a protection into the HOME that has this protection.
pub(crate) async fn note_protection(erasures: Erasures, number: u64) -> io::Result<()> {
    let fleet = erasures.id.fleet.clone();
    let noting = move || {
        let _alone = NOTING.lock().expect("no holder panics");
        let mut note: Note = erasures.read(NOTE).unwrap_or_default();
        // The number would hide the missing entries. Without it, the next start repeats this one.
        if !erasures.covers(&note) {
            return Ok(());
        }
        append(&mut note.protections, [number]);
        erasures.write_note(note)
    };
    on_thread(&fleet, noting).await?
}

/// Stores an erasure in the log.
pub(crate) async fn record(node: &NodeState, request: &RecordErasureRequest) -> Result<(), Status> {
    let asking = ask(node, |mut it| async move { it.record_erasure(request.clone()).await });
    asking.await.map(drop)
}

/// Stores or lifts a protection in the log. Returns false while a voter is too old for that.
pub(crate) async fn record_protection(
    node: &NodeState,
    request: &RecordProtectionRequest,
) -> Result<bool, Status> {
    // A voter of release 0.7.0 lacks the method, or keeps it for operators like any unknown one.
    const TOO_OLD: [Code; 3] =
        [Code::FailedPrecondition, Code::Unimplemented, Code::PermissionDenied];
    match ask(node, |mut it| async move { it.record_protection(request.clone()).await }).await {
        Err(status) if TOO_OLD.contains(&status.code()) => Ok(false),
        answer => answer.map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::MetadataExt};

    use fleet_proto::storage::ErasedGuest;

    use super::*;

    // Backups hold both files, so every later release must read them.
    const STORED_NOTE: &str =
        include_str!("../../../../../cluster-tests/fixtures/erasures-1/.fleet-erasures.json");
    const STORED_DUE: &str =
        include_str!("../../../../../cluster-tests/fixtures/erasures-1/.fleet-erasures-due.json");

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
            last_protection: 0,
            is_bot: true,
        };
        let start = |files: &Erasures, numbers: &[u64]| {
            let entry = |&it: &u64| ErasedGuest { bot: String::new(), erasure: it, guest: it };
            let listed = ListErasuresResponse {
                key: vec![9],
                erased: numbers.iter().map(entry).collect(),
                protections: Vec::new(),
            };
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

    #[test]
    #[ignore = "needs root"]
    fn only_the_protections_that_a_home_lacks_become_due() {
        let home = tempfile::tempdir().unwrap();
        let uid: u32 = home.path().metadata().unwrap().uid();
        let stored = |name: &str| {
            let fixture = "/../../../cluster-tests/fixtures/protections-1/";
            fs::read_to_string([env!("CARGO_MANIFEST_DIR"), fixture, name].concat()).unwrap()
        };
        let of = |last_protection: u64| Erasures {
            id: "cafe/host".parse().unwrap(),
            home: home.path().into(),
            uid,
            last: 0,
            last_protection,
            is_bot: true,
        };
        let log = [
            (Kind::Block, "telegram:1"),
            (Kind::Block, "telegram:2"),
            (Kind::OptOut, "0123456789abcdef0123"),
            (Kind::Unlink, ""),
        ];
        let start = |last: u64| {
            let entry = |(number, (kind, guest)): (u64, (Kind, &str))| GuestProtection {
                kind: kind.into(),
                number,
                guest: guest.into(),
            };
            let protections = (1..=last).zip(log).map(entry).collect();
            let listed = ListErasuresResponse { protections, ..Default::default() };
            of(last).catch_up(of(last).read(NOTE).unwrap(), listed).unwrap();
            fs::read_to_string(home.path().join(PROTECTIONS_DUE)).unwrap()
        };
        fs::write(home.path().join(NOTE), stored(NOTE)).unwrap();
        assert!(!of(1).are_open() && of(2).need_start());
        assert!(!Erasures { is_bot: false, ..of(2) }.are_open());

        assert_eq!(start(2), r#"{"blocks":["telegram:2"],"opt_outs":[]}"#);
        // The gateway has not run in between.
        assert_eq!(start(3), stored(PROTECTIONS_DUE).trim());
        assert!(of(3).are_open() && !of(3).need_start() && !home.path().join(MARK).exists());
        start(4);
        assert!(home.path().join(MARK).exists());
    }
}
