//! Stores the [`Numbering`] of a HOME beside that HOME, so that an old image of the disk has both.
//!
//! Each round with changes waits for this file. It is therefore overwritten in place, within one
//! sector, which needs no commit of the file system.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
};

use fleet_types::{Gap, Numbering, StateNumber};
use serde::{Deserialize, Serialize};

use super::{HomeStore, labels};

pub(super) const NUMBERS: &str = "numbers.json";
/// Size of the file, in bytes.
const SECTOR_BYTES: usize = 512;

/// Generation, epoch and round.
type StoredNumber = [u64; 3];

#[derive(Serialize, Deserialize)]
struct NumbersFile {
    uid: u32,
    /// Line of the HOME, see [`fleet_types::Descent`].
    line: u64,
    last: StoredNumber,
    gaps: Vec<[StoredNumber; 2]>,
    #[serde(default)]
    acknowledged: StoredNumber,
}

fn put(StateNumber { generation, epoch, round }: StateNumber) -> StoredNumber {
    [generation, epoch, round]
}

fn get([generation, epoch, round]: StoredNumber) -> StateNumber {
    StateNumber { generation, epoch, round }
}

impl HomeStore {
    /// Returns the numbers that the HOME has handed out; none if there is no labelled HOME.
    pub fn numbering(&self) -> Option<Numbering> {
        let home = self.home_file()?;
        let stored: Option<NumbersFile> = labels::read(&self.path(NUMBERS));
        // A HOME from another node starts a new numbering. A restored HOME goes on with the numbers
        // of its generation, so that it may replace the copies.
        let own = stored.filter(|it| {
            it.uid == home.label.uid
                && (it.line == home.origin.line || get(it.last).generation == home.label.generation)
        });
        let Some(own) = own else { return Some(Numbering::new(home.label.generation)) };
        let gaps =
            own.gaps.iter().map(|[after, before]| Gap { after: get(*after), before: get(*before) });
        Some(Numbering {
            last: get(own.last),
            gaps: gaps.collect(),
            acknowledged: get(own.acknowledged),
        })
    }

    /// Writes the numbering. The caller must sync the data of the returned file before another node
    /// learns the last number.
    pub fn write_numbering(&self, numbering: &Numbering) -> io::Result<File> {
        let home = self.home_file().ok_or(ErrorKind::NotFound)?;
        let gaps = numbering.gaps.iter().map(|gap| [put(gap.after), put(gap.before)]).collect();
        let stored = NumbersFile {
            uid: home.label.uid,
            line: home.origin.line,
            last: put(numbering.last),
            gaps,
            acknowledged: put(numbering.acknowledged),
        };
        let mut bytes: Vec<u8> = serde_json::to_vec(&stored)?;
        bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES), b' ');
        let path = self.path(NUMBERS);
        let is_new = !path.exists();
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all_at(&bytes, 0)?;
        if is_new {
            File::open(&self.store)?.sync_all()?;
        }
        Ok(file)
    }
}
