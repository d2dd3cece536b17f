//! Marks a bot's HOME that has gone back in time, upon which the gateway ends all links between
//! guests. The HOME lacks each later UNLINK, and a lost link costs only a new code.

use std::{collections::BTreeSet, fs::File, io, path::Path, sync::Mutex};

use fleet_proto::{convert::api::home, error::status};
use fleet_types::AgentId;
use tonic::{Code, Status};

use crate::node::home_files;

/// Name of the note on erasures, which the HOME of each bot has.
pub(crate) const NOTE: &str = ".fleet-erasures.json";
/// Name of the mark.
pub(crate) const MARK: &str = ".fleet-restored";

/// The agents whose HOME still lacks its mark. A disk that has refused the mark may refuse any
/// other record, too, so this list is in memory.
static UNMARKED: Mutex<BTreeSet<AgentId>> = Mutex::new(BTreeSet::new());

fn write_mark(home: &Path, uid: u32) -> io::Result<()> {
    if home.join(NOTE).symlink_metadata().is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
        return Ok(());
    }
    home_files::write_record(home, uid, MARK, b"")?;
    File::open(home)?.sync_all()
}

/// Leaves the HOMEs of other agents unchanged. This blocks.
///
/// # Errors
/// If the mark cannot be written. [`mark_before_start`] then tries again.
pub(crate) fn mark_restored(agent: &AgentId, uid: u32) -> Result<(), Status> {
    let written: io::Result<()> = write_mark(Path::new(&home(agent)), uid);
    let mut unmarked = UNMARKED.lock().expect("no holder panics");
    let Err(error) = written else {
        unmarked.remove(agent);
        return Ok(());
    };
    unmarked.insert(agent.clone());
    let why: String = format!(
        "the restored HOME of agent {agent} keeps the links between its guests, because the node \
         cannot write ~/{MARK} ({error}): mend that, and run `fleet-cluster agent restart {agent}`"
    );
    Err(status(Code::FailedPrecondition, "HOME_NOT_MARKED", why, &[]))
}

/// Writes a mark that has failed before. This blocks.
pub(crate) fn mark_before_start(agent: &AgentId, uid: u32) -> Result<(), Status> {
    let is_due: bool = UNMARKED.lock().expect("no holder panics").contains(agent);
    if is_due { mark_restored(agent, uid) } else { Ok(()) }
}
