//! Reads a skill from a repository, with the user's `git` and its credentials.
//!
//! The files come straight from Git's objects. A checkout would run filters, follow
//! `.gitattributes` and change line ends, so that the digest would depend on the machine.

use std::{path::Path, process::Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use fleet_manifest::format::Revision;
use fleet_proto::v1::File;
use fleet_types::limits::{FILE_PATH_BYTES_MAX, FLEET_FILES_MAX, FLEET_FILES_UNPACKED_BYTES_MAX};
use tokio::{io::AsyncReadExt as _, process::Command};

use super::{
    Fetched,
    folder::{Announced, Folder},
};

/// Most bytes of the list of a skill's files and folders.
const LIST_BYTES_MAX: usize = 2 * FLEET_FILES_MAX * (FILE_PATH_BYTES_MAX + 64);
/// Most bytes of Git's messages that an error repeats.
const MESSAGE_BYTES_MAX: u64 = 2_048;
/// Git has no limit for a download, so the shell limits its files to 1 GiB, in blocks of 512 bytes.
const LIMITED_GIT: &str = "ulimit -f 2097152 2>/dev/null; exec git \"$@\"";
/// Variables with which a hook of the user's own repository would lead Git there.
const OF_OTHER_REPOSITORY: [&str; 6] = [
    "GIT_WORK_TREE",
    "GIT_COMMON_DIR",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_QUARANTINE_PATH",
    "GIT_DEFAULT_HASH",
];
/// Exit code of a shell that does not find a program.
const NOT_FOUND: i32 = 127;
/// Beginning of the file that stands in a repository for a file in Git LFS.
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";

/// Runs Git in the repository below `scratch`, and returns an output of at most `bytes_max` bytes.
async fn git(scratch: &Path, arguments: &[&str], bytes_max: usize) -> Result<Vec<u8>> {
    let messages = scratch.join("messages");
    let mut command = Command::new("/bin/sh");
    // With `unpackLimit`, a download stays one file, so that the limit counts all of it.
    command.args(["-c", LIMITED_GIT, "sh", "-c", "fetch.unpackLimit=1"]).args(arguments);
    for name in OF_OTHER_REPOSITORY {
        command.env_remove(name);
    }
    command.env("GIT_DIR", scratch.join("repository"));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(std::fs::File::create(&messages)?);
    let mut child = command.kill_on_drop(true).spawn().context("starting git")?;
    let mut output: Vec<u8> = Vec::new();
    let stdout = child.stdout.take().context("git has no output")?;
    stdout.take(bytes_max as u64 + 1).read_to_end(&mut output).await?;
    ensure!(output.len() <= bytes_max, "the folder is too large for a skill: name a smaller one");
    let status = child.wait().await?;
    ensure!(status.code() != Some(NOT_FOUND), "the program git is missing: install it");
    if status.success() {
        return Ok(output);
    }
    let mut said: Vec<u8> = Vec::new();
    tokio::fs::File::open(&messages).await?.take(MESSAGE_BYTES_MAX).read_to_end(&mut said).await?;
    bail!("git ended with {status}: {}", String::from_utf8_lossy(&said).trim())
}

/// Returns the files in the output of `ls-tree` without contents, each with the id of its object.
fn listed(list: &str) -> Result<Vec<(&str, File)>> {
    let mut announced = Announced::default();
    let mut files: Vec<(&str, File)> = Vec::new();
    for line in list.split_terminator('\0') {
        let (about, path) = line.split_once('\t').unwrap_or_default();
        match about.split_whitespace().collect::<Vec<&str>>()[..] {
            [_, "tree", ..] => {}
            [mode @ ("100644" | "100755"), "blob", id, size] => {
                announced.add(path, size.parse()?)?;
                let executable: bool = mode == "100755";
                files.push((id, File { path: path.into(), executable, ..File::default() }));
            }
            _ => bail!(
                "the skill has the link or submodule {path:.100}: ask its author to put a copy in \
                 its place"
            ),
        }
    }
    Ok(files)
}

/// Fetches the folder `path` at a branch, a tag or a commit.
pub(super) async fn fetch(url: &str, path: &str, at: &str) -> Result<Fetched> {
    ensure!(
        !at.is_empty() && !at.starts_with(['-', '+', '^']) && !at.contains([':', '*']),
        "--at: \"{at:.80}\" is no branch, tag or commit: write one like main"
    );
    let scratch = tempfile::tempdir()?;
    let scratch: &Path = scratch.path();
    let run = async |arguments: &[&str]| git(scratch, arguments, LIST_BYTES_MAX).await;
    run(&["init", "--quiet", "--bare", "--template=", "--object-format=sha1"]).await?;
    run(&["fetch", "--quiet", "--depth=1", "--no-tags", "--no-auto-gc", "--", url, at])
        .await
        .with_context(|| format!("fetching {at:.80} from {url}"))?;
    let commit = String::from_utf8(run(&["rev-parse", "--verify", "FETCH_HEAD^{commit}"]).await?)?;
    let commit: &str = commit.trim();
    // With `-t`, each folder has a line, so that the limit also ends a tree of empty folders.
    let list: Vec<u8> = run(&["ls-tree", "-r", "-t", "-l", "-z", &format!("{commit}:{path}")])
        .await
        .with_context(|| format!("path: reading the folder {path:?} of commit {commit}"))?;
    let list = String::from_utf8(list).ok().context("the skill has a path that is not UTF-8")?;
    let mut files: Vec<File> = Vec::new();
    for (id, file) in listed(&list)? {
        let content: Vec<u8> =
            git(scratch, &["cat-file", "blob", id], FLEET_FILES_UNPACKED_BYTES_MAX).await?;
        ensure!(
            !content.starts_with(LFS_POINTER),
            "the skill keeps {} in Git LFS: clone the repository, and name the folder with `from`",
            file.path
        );
        files.push(File { content, ..file });
    }
    Ok(Fetched { revision: Revision::commit(commit)?, folder: Folder::new(files)?, verdict: None })
}
