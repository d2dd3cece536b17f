//! Files of a replacement that the leader carries through. They lie in the folder `uploads`.
//!
//! - `upload-ID` is an unpacked archive that waits until the agent has stopped.
//! - `receipt-ID` says that the replacement is installed, and has the name of the replaced state.
//!
//! The folder has its own lock, so that a slow upload delays no copy of the present HOME.

use std::{
    fs,
    io::Read,
    path::Path,
    time::{Duration, SystemTime},
};

use super::{
    HomeLabel, HomeStore, StoreError,
    install::IMPORTED,
    work::{NEW, Work},
};
use crate::{archive, error::At};

const UPLOADS: &str = "uploads";
/// Time for which the files wait for a leader.
const RETAINED: Duration = Duration::from_secs(3_600);

impl HomeStore {
    fn uploads(&self) -> Self {
        Self { store: self.path(UPLOADS), ..self.clone() }
    }

    /// Unpacks a tar archive for a replacement, and discards earlier uploads. The agent may run.
    ///
    /// Returns the number of entries. Fails if the files have more than `bytes_max` bytes.
    pub fn unpack_upload(
        &self,
        replacement: u64,
        archive: &mut dyn Read,
        bytes_max: u64,
        uid: u32,
    ) -> Result<u64, StoreError> {
        let uploads = self.uploads();
        let mut work = match uploads.store.exists() {
            true => Work::try_start(&uploads)?.ok_or(StoreError::UploadRunning)?,
            false => Work::start_unrecovered(&uploads)?,
        };
        for entry in fs::read_dir(&uploads.store).at(&uploads.store)?.flatten() {
            if entry.file_name() != Path::new("trash") {
                work.discard(&entry.path())?;
            }
        }
        work.empty_trash()?;
        let new = work.path(NEW);
        fs::create_dir(&new).at(&new)?;
        let entries = archive::import(&mut work, &new, archive, bytes_max, uid)?;
        work.rename(&new, &work.path(&format!("upload-{replacement}")))?;
        Ok(entries)
    }

    /// Makes an upload the HOME of a stopped agent. Returns the name of the replaced state.
    pub fn install_upload(
        &self,
        replacement: u64,
        label: HomeLabel,
    ) -> Result<Option<String>, StoreError> {
        let mut work = Work::start(self)?;
        // The lock keeps a further upload from discarding this one between the two renames.
        let uploads = Work::try_start(&self.uploads())?;
        let upload = uploads.as_ref().map(|it| it.path(&format!("upload-{replacement}")));
        let upload = upload.filter(|path| path.exists()).ok_or(StoreError::UploadLost)?;
        let mark = self.path(IMPORTED);
        fs::write(&mark, "").at(&mark)?;
        work.replace_home(&upload, label, 0)
    }

    /// Returns the name of the state that a replacement has replaced; none if it is not installed.
    pub fn receipt(&self, replacement: u64) -> Option<String> {
        fs::read_to_string(self.uploads().path(&format!("receipt-{replacement}"))).ok()
    }

    /// Notes that a replacement is installed.
    pub fn write_receipt(&self, replacement: u64, replaced: &str) -> Result<(), StoreError> {
        let folder = self.path(UPLOADS);
        let path = folder.join(format!("receipt-{replacement}"));
        let write = || {
            fs::create_dir_all(&folder)?;
            fs::write(&path, replaced)?;
            fs::File::open(&path)?.sync_all()
        };
        Ok(write().at(&path)?)
    }
}

impl Work {
    /// Discards all uploads and receipts. An upload that still runs then fails.
    pub(super) fn discard_uploads(&mut self) -> Result<(), StoreError> {
        self.discard(&self.path(UPLOADS))
    }

    /// Discards the uploads and receipts that no leader has asked for in time.
    pub(super) fn expire_uploads(&mut self, now: SystemTime) -> Result<(), StoreError> {
        let changed = fs::metadata(self.path(UPLOADS)).and_then(|about| about.modified());
        if changed.is_ok_and(|at| at + RETAINED < now)
            && let Some(_idle) = Self::try_start(&self.store.uploads())?
        {
            self.discard_uploads()?;
        }
        Ok(())
    }
}
