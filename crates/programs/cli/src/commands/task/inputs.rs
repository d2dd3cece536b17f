//! Finds the files of `task submit --file`, and sends them to the cluster.

use std::{
    collections::BTreeMap,
    fs::{File, Metadata},
    io::Read,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use fleet_client::{
    Client,
    task_files::{Upload, check_size},
};
use fleet_proto::v1::SubmitTaskRequest;
use fleet_types::limits::TASK_FILES_MAX;
use walkdir::{DirEntry, WalkDir};

/// Bytes of one read from a file.
const BLOCK_BYTES: usize = 256 << 10;
/// Advice for folders that a task cannot take as single files.
const PACK: &str = "pack the folder with `tar`, or a repository with `git bundle create`";

/// The files of a task.
#[derive(Default)]
pub(super) struct Inputs {
    /// Local path and size in bytes, by the name that the agent sees.
    files: BTreeMap<String, (PathBuf, u64)>,
    bytes: u64,
}

/// Returns the last part of a path, also of a path like `.`.
fn base_name(path: &Path) -> Result<PathBuf> {
    match path.file_name() {
        Some(name) => Ok(name.into()),
        None => Ok(path.canonicalize()?.file_name().context("name a folder below /")?.into()),
    }
}

impl Inputs {
    /// Lists files and folders, and checks the limits before any byte is sent.
    pub(super) fn find(paths: &[PathBuf]) -> Result<Self> {
        let mut inputs: Self = Self::default();
        for path in paths {
            inputs.add_all(path).with_context(|| format!("--file {}", path.display()))?;
        }
        Ok(inputs)
    }

    fn add_all(&mut self, path: &Path) -> Result<()> {
        let metadata: Metadata = path.metadata()?;
        let base: PathBuf = base_name(path)?;
        if !metadata.is_dir() {
            return self.add(&base, path, &metadata);
        }
        let count_before: usize = self.files.len();
        for entry in WalkDir::new(path).min_depth(1) {
            let entry: DirEntry = entry?;
            if !entry.file_type().is_dir() {
                let name: PathBuf = base.join(entry.path().strip_prefix(path)?);
                self.add(&name, entry.path(), &entry.path().symlink_metadata()?)?;
            } else if entry.path().ends_with(".git/refs") {
                // Git knows no repository without this folder, which `git gc` empties.
                let has_files: bool =
                    WalkDir::new(entry.path()).into_iter().flatten().any(|it| it.path().is_file());
                ensure!(
                    has_files,
                    "{} has no files, and would be lost: {PACK}",
                    entry.path().display()
                );
            }
        }
        ensure!(self.files.len() > count_before, "the folder has no files");
        Ok(())
    }

    fn add(&mut self, name: &Path, path: &Path, metadata: &Metadata) -> Result<()> {
        let shown: String = path.display().to_string();
        // A link in somebody else's repository could name any private file of the user.
        ensure!(!metadata.is_symlink(), "{shown} is a symbolic link: {PACK}");
        ensure!(metadata.is_file(), "{shown} is no regular file: save its content to a file");
        ensure!(self.files.len() < TASK_FILES_MAX, "a task takes {TASK_FILES_MAX} files: {PACK}");
        let name: &str = name.to_str().with_context(|| format!("{shown} is not UTF-8: {PACK}"))?;
        if let Some((other, _)) = self.files.insert(name.into(), (path.into(), metadata.len())) {
            bail!("{} has the name {name}, too: rename a file, or send a folder", other.display());
        }
        self.bytes = self.bytes.saturating_add(metadata.len());
        Ok(check_size(self.bytes)?)
    }

    /// Uploads the files, and names them in the request.
    pub(super) async fn send(self, client: &Client, request: &mut SubmitTaskRequest) -> Result<()> {
        let mut upload: Upload = Upload::new(client, &request.parent);
        let mut block: Vec<u8> = vec![0; BLOCK_BYTES];
        for (name, (path, size)) in self.files {
            let reading = || format!("reading {}", path.display());
            let mut file: File = File::open(&path).with_context(reading)?;
            upload.begin_file(&name)?;
            upload.set_executable(file.metadata().with_context(reading)?.mode() & 0o100 != 0);
            let mut sent: u64 = 0;
            while let count @ 1.. = file.read(&mut block).with_context(reading)? {
                upload.write(&block[..count]).await?;
                sent += count as u64;
            }
            ensure!(sent == size, "{} has changed during the upload: try again", path.display());
        }
        Ok(upload.attach(request).await?)
    }
}
