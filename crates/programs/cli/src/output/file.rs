//! Writes files that appear only when they are complete.

use std::{fs::File, path::Path};

use anyhow::{Context as _, Result};
use tempfile::NamedTempFile;

/// Returns the directory of a file.
pub fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Gives a complete temporary file its name. After a crash, either the whole file is there or the
/// earlier one.
///
/// # Errors
/// When the file cannot be written, or exists already and `replaces` is false.
pub fn save(new: NamedTempFile, file: &Path, replaces: bool) -> Result<()> {
    new.as_file().sync_all()?;
    let saved = if replaces { new.persist(file) } else { new.persist_noclobber(file) };
    saved.with_context(|| format!("writing {}", file.display()))?;
    Ok(File::open(directory_of(file))?.sync_all()?)
}
