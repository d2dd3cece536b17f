//! Prints the whole result of a task, and saves its files.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind, IsTerminal, Read, Seek, Stdout, Write},
    os::unix::fs::PermissionsExt,
    path::{Component, Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum};
use digest_io::IoWrapper;
use fleet_client::{
    Client,
    task_files::{Download, list_files},
};
use fleet_proto::{
    resource::shortened,
    v1::{Task, TaskFile},
};
use sha2::{Digest, Sha256};
use tempfile::{Builder, NamedTempFile, TempDir};

use super::wait::Silence;
use crate::output::{escape::TextFilter, file::directory_of, number_of};

/// Most bytes of large results in one output as JSON or YAML, which is built in memory.
pub(super) const EMBEDDED_BYTES_MAX: usize = 16 << 20;

/// Forms of a result in a file or a pipe.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Form {
    /// The exact bytes
    Bytes,
    /// Whole lines of UTF-8, with visible control characters
    Text,
}

/// Options for a result and its files.
#[derive(Parser, Default)]
pub struct Saving {
    /// Save the files of the result in this folder; each task of a batch gets a subfolder
    #[arg(long, value_name = "FOLDER", value_parser = folder)]
    pub(super) save: Option<PathBuf>,
    /// Replace files that exist in the folder of --save
    #[arg(long, requires = "save")]
    pub(super) overwrite: bool,
    /// Form of the result in a file or a pipe [default: bytes]
    #[arg(long, value_name = "FORM")]
    pub(super) print: Option<Form>,
}

/// Refuses a file as the folder, so that no task runs before the mistake shows.
fn folder(text: &str) -> Result<PathBuf, &'static str> {
    let is_file: bool = Path::new(text).ancestors().any(Path::is_file);
    (!is_file && !text.is_empty()).then(|| text.into()).ok_or("expected a folder, or a new name")
}

/// Returns whether `path` is a regular file with the content of `file`.
fn is_saved(path: &Path, file: &TaskFile) -> bool {
    let mut digest: IoWrapper<Sha256> = IoWrapper(Sha256::new());
    path.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() == file.size_bytes)
        && File::open(path).and_then(|mut it| io::copy(&mut it, &mut digest)).is_ok()
        && const_hex::encode(digest.0.finalize()) == file.sha256
}

/// Returns the next block. Waits for a node that is away, because the HOME may be moving.
async fn next_block(download: &mut Download) -> Result<Option<Vec<u8>>> {
    let mut silence: Silence = Silence::default();
    loop {
        if let Some(block) = silence.bear(download.next().await.map_err(Into::into)).await? {
            return Ok(block);
        }
    }
}

/// Prints a result: in `form` into a file or a pipe, and as harmless lines to a terminal.
///
/// With `ends_line`, the output always ends with a line break.
pub(super) async fn print(
    client: &Client,
    task: &Task,
    form: Option<Form>,
    ends_line: bool,
) -> Result<()> {
    let mut out: Stdout = io::stdout();
    let is_text: bool = form == Some(Form::Text);
    let mut filter: Option<TextFilter> = (is_text || out.is_terminal()).then(TextFilter::default);
    let ends_line: bool = ends_line || filter.is_some();
    let mut write = |block: &[u8]| match &mut filter {
        Some(filter) => out.write_all(filter.pass(block).as_bytes()),
        None => out.write_all(block),
    };
    let mut download: Download = Download::result(client, task);
    let mut last: u8 = b'\n';
    while let Some(block) = next_block(&mut download).await? {
        last = block.last().copied().unwrap_or(last);
        write(&block)?;
    }
    if ends_line && last != b'\n' {
        write(b"\n")?;
    }
    Ok(out.flush()?)
}

/// Puts the whole result into `task.result`, and takes the added bytes from `room`.
pub(super) async fn embed(client: &Client, task: &mut Task, room: &mut usize) -> Result<()> {
    let advice: String = format!(
        "`fleet-cluster task wait {} --print bytes >FILE` saves the result",
        shortened(&task.name)
    );
    let mut download: Download = Download::result(client, task);
    let mut whole: Vec<u8> = Vec::new();
    while let Some(block) = next_block(&mut download).await? {
        whole.extend(block);
        ensure!(whole.len() <= task.result.len() + *room, "it is too large for -o; {advice}");
    }
    *room -= whole.len().saturating_sub(task.result.len());
    task.result = String::from_utf8_lossy(&whole).into_owned();
    task.result_inexact = task.result.as_bytes() != whole;
    task.result_cut = false;
    if task.result_inexact {
        eprintln!("note: U+FFFD stands for bytes that are not UTF-8; {advice}");
    }
    Ok(())
}

/// Refuses a name that would lead out of `folder`, or that would replace a file unasked.
fn check_place(folder: &Path, name: &Path, overwrites: bool) -> Result<()> {
    let target: PathBuf = folder.join(name);
    let mut path: PathBuf = folder.into();
    for part in name.components() {
        ensure!(matches!(part, Component::Normal(_)), "{} leaves the folder", name.display());
        // Git would run the agent's hooks and settings where the user works.
        let is_git: bool = part.as_os_str().eq_ignore_ascii_case(".git");
        if is_git && path.read_dir().is_ok_and(|mut it| it.next().is_some()) {
            bail!("the result has {}: name an empty folder with --save", name.display());
        }
        path.push(part);
        let found: fs::Metadata = match path.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            found => found.with_context(|| format!("examining {}", path.display()))?,
        };
        let shown: String = path.display().to_string();
        let fits: bool = if path == target { found.is_file() } else { found.is_dir() };
        ensure!(fits, "{shown} is in the way: name an empty folder with --save");
        ensure!(path != target || overwrites, "{shown} exists: --overwrite replaces the file");
    }
    Ok(())
}

/// Saves the files of a result in `folder/below`. No file appears before all have arrived.
pub(super) async fn save(
    client: &Client,
    task: &Task,
    (folder, below): (&Path, &Path),
    overwrites: bool,
) -> Result<()> {
    let mut silence: Silence = Silence::default();
    let mut files: Vec<TaskFile> = loop {
        let answer: Result<Vec<TaskFile>> = list_files(client, task).await.map_err(Into::into);
        if let Some(files) = silence.bear(answer).await? {
            break files;
        }
    };
    let count: usize = files.len();
    files.retain(|file| overwrites || !is_saved(&folder.join(below).join(&file.name), file));
    for file in &files {
        check_place(folder, &below.join(&file.name), overwrites)?;
    }
    let writing = || format!("writing into {}", folder.display());
    fs::create_dir_all(folder).with_context(writing)?;
    // The spool has no name, so that an interrupted download leaves nothing behind.
    let mut spool: File = tempfile::tempfile_in(folder).with_context(writing)?;
    let mut end: u64 = 0;
    for file in &files {
        let mut download: Download = Download::file(client, &task.name, &file.name);
        while let Some(block) = next_block(&mut download).await? {
            spool.write_all(&block).with_context(writing)?;
        }
        end += file.size_bytes;
        ensure!(spool.stream_position()? == end, "{} arrived with another size", file.name);
    }
    spool.rewind()?;
    let staging: TempDir =
        Builder::new().prefix(".incomplete-").tempdir_in(folder).with_context(writing)?;
    let mut arrived: Vec<tempfile::TempPath> = Vec::new();
    for file in &files {
        let mode: u32 = if file.executable { 0o777 } else { 0o666 };
        let mut new: NamedTempFile =
            Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(&staging)?;
        io::copy(&mut (&spool).take(file.size_bytes), &mut new).with_context(writing)?;
        new.as_file().sync_all().with_context(writing)?;
        arrived.push(new.into_temp_path());
    }
    let folder: PathBuf = folder.join(below);
    for (file, new) in files.iter().zip(arrived) {
        let path: PathBuf = folder.join(&file.name);
        let writing = || format!("writing {}", path.display());
        fs::create_dir_all(directory_of(&path)).with_context(writing)?;
        if overwrites { new.persist(&path) } else { new.persist_noclobber(&path) }
            .with_context(writing)?;
    }
    eprintln!("saved {} in {}", number_of(count, "file"), folder.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leads_out_of_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join(".git")).unwrap();
        std::os::unix::fs::symlink("..", folder.path().join("up")).unwrap();
        for name in ["../a", "/a", "new/../../a", "up", "up/a", ".git/config"] {
            assert!(check_place(folder.path(), Path::new(name), true).is_err(), "{name}");
        }
        fs::remove_dir(folder.path().join(".git")).unwrap();
        assert!(check_place(folder.path(), Path::new(".git/config"), true).is_err());
        check_place(folder.path(), Path::new("new/.git/config"), false).unwrap();
    }
}
