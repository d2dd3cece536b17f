//! Joins the parts of a file in a folder that no copy of HOME has.

use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::fs::FileExt,
    path::Path,
};

use anyhow::Result;
use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Deserialize;

/// Most unfinished uploads. A further one displaces the oldest.
const UPLOADS_MAX: usize = 8;

#[derive(Deserialize)]
pub(crate) struct Part {
    pub(crate) file: String,
    pub(crate) size: u32,
    pub(crate) request_id: String,
    offset: u64,
    data: String,
}

pub(crate) enum Progress {
    Open,
    /// The earlier parts are not here, as after a failover.
    Lost,
    Whole(Vec<u8>),
}

fn remove_abandoned(folder: &Path) -> Result<()> {
    let mut all = Vec::from_iter(fs::read_dir(folder)?.flatten());
    all.sort_by_cached_key(|it| it.metadata().and_then(|it| it.modified()).ok());
    for entry in all.iter().rev().skip(UPLOADS_MAX) {
        // Another process may be faster.
        let _ = fs::remove_file(entry.path());
    }
    Ok(())
}

impl Part {
    pub(crate) fn add_to(&self, scratch: &Path) -> Result<Progress> {
        let folder = scratch.join("uploads");
        fs::create_dir_all(&folder)?;
        let mut hasher = DefaultHasher::new();
        (&self.request_id, &self.file, self.size).hash(&mut hasher);
        let path = folder.join(hasher.finish().to_string());
        if self.offset > path.metadata().map_or(0, |it| it.len()) {
            return Ok(Progress::Lost);
        }
        let file = File::options().write(true).create(true).truncate(false).open(&path)?;
        file.write_all_at(&BASE64_STANDARD.decode(&self.data)?, self.offset)?;
        if file.metadata()?.len() < u64::from(self.size) {
            file.sync_data()?;
            return remove_abandoned(&folder).map(|()| Progress::Open);
        }
        let bytes = fs::read(&path)?;
        fs::remove_file(path)?;
        Ok(Progress::Whole(bytes))
    }
}
