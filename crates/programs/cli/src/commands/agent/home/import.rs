//! The command `agent home import`.

use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write, stdin},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use fleet_client::Client;
use fleet_proto::v1::{UploadHomeRequest, home_service_client::HomeServiceClient};
use futures::{future::pending, stream};
use tar::Header;
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_blocking,
};

use super::{
    archive::{Part, Parts},
    directory::{Directory, is_directory},
    replace::{check_placed, replace},
};
use crate::{args::Wait, lookup::parse_agent};

/// Size of a block of a tar archive, in bytes.
const BLOCK_BYTES: u64 = 512;
/// Place of the checksum in the first block of an entry. The sum counts spaces there.
const CHECKSUM: std::ops::Range<usize> = 148..156;
/// Parts of an archive that wait for the network.
const PARTS_WAITING: usize = 8;

/// Files that become a HOME.
enum Source {
    Archive(Box<dyn Read + Send>),
    Directory(Directory),
}

/// Returns whether a tar archive with files may begin with this block.
fn begins_archive(block: &[u8]) -> bool {
    let sum = (0..).zip(block).map(|(at, byte)| match CHECKSUM.contains(&at) {
        true => u32::from(b' '),
        false => u32::from(*byte),
    });
    block.len() as u64 == BLOCK_BYTES
        && Header::from_byte_slice(block).cksum().is_ok_and(|known| known == sum.sum::<u32>())
}

/// Checks the beginning of an archive, and returns the whole archive.
fn archive(name: &str, mut from: impl Read + Send + 'static) -> Result<Source> {
    let mut start = Vec::new();
    from.by_ref()
        .take(BLOCK_BYTES)
        .read_to_end(&mut start)
        .with_context(|| format!("reading {name}"))?;
    ensure!(
        begins_archive(&start),
        "{name} is no tar archive with files. Decompress an archive first, like `zcat a1.tar.gz | \
         fleet-cluster agent home import demo/a1 -`"
    );
    Ok(Source::Archive(Box::new(io::Cursor::new(start).chain(from))))
}

impl Source {
    /// Opens an archive or a directory, and checks what can be checked before the agent stops.
    fn open(path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            ensure!(
                !stdin().is_terminal(),
                "standard input is a terminal: pipe an archive into it"
            );
            return archive("standard input", stdin());
        }
        if is_directory(path)? {
            return Directory::open(path).map(Self::Directory);
        }
        let shown = path.display().to_string();
        let file = File::open(path).with_context(|| format!("reading {shown}"))?;
        archive(&shown, file)
    }

    /// Writes the archive. This blocks.
    fn pack(self, to: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Archive(mut archive) => io::copy(&mut archive, to).and_then(|_| to.flush()),
            Self::Directory(directory) => directory.pack(to),
        }
    }
}

/// An archive on its way to the cluster.
struct Upload {
    /// Resource name of the agent, which only the first message has.
    name: String,
    /// True if a stopped agent is to start with its new HOME.
    start: bool,
    parts: mpsc::Receiver<Part>,
    /// Signals that the archive cannot be read to its end.
    failed: oneshot::Sender<io::Error>,
}

impl Upload {
    /// Returns the next message, and nothing at the archive's end.
    ///
    /// A failure gives the messages no end, so that the cluster does not take a part of the archive
    /// for the whole.
    async fn next(mut self) -> Option<(UploadHomeRequest, Self)> {
        match self.parts.recv().await? {
            Ok(data) => {
                let name = std::mem::take(&mut self.name);
                Some((UploadHomeRequest { name, data, start: self.start }, self))
            }
            Err(error) => {
                // This fails if the call has ended, which then has an error of its own.
                let _ = self.failed.send(error);
                pending().await
            }
        }
    }
}

/// Sends the archive that `pack` writes to an agent, which begins the replacement of its HOME.
/// Returns the number of files and directories.
pub async fn upload(
    client: &Client,
    UploadHomeRequest { name, start, .. }: UploadHomeRequest,
    pack: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Result<u64> {
    let (channel, parts) = mpsc::channel(PARTS_WAITING);
    let (failed, failure) = oneshot::channel();
    let requests = stream::unfold(Upload { name, start, parts, failed }, Upload::next);
    spawn_blocking(move || {
        if let Err(error) = pack(&mut Parts::new(channel.clone())) {
            // This fails if the call has ended, which then has an error of its own.
            let _ = channel.blocking_send(Err(error));
        }
    });
    let mut service = HomeServiceClient::new(client.channel()?);

    tokio::select! {
        answer = service.upload_home(requests) => Ok(answer?.into_inner().entries),
        Ok(error) = failure => Err(error.into()),
    }
}

/// Replaces the HOME of an agent by a tar archive or a directory.
pub async fn run(client: &Client, agent: &str, from: &Path, wait: Wait) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let mut source: Source = Source::open(from)?;
    if let Source::Directory(directory) = &mut source {
        directory.keep_name(from, &crate::commands::runtimes::list(client).await?);
    }
    check_placed(client, &name).await?;
    let target = UploadHomeRequest { name: name.clone(), ..Default::default() };
    let import = async {
        let entries = upload(client, target, |to| source.pack(to)).await?;
        Ok(format!("a new HOME with {entries} files and directories"))
    };
    replace(client, &name, wait, import).await
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};

    use super::*;

    fn open(path: &Path) -> Result<Source, String> {
        Source::open(path).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_file_that_is_no_archive_is_refused_before_the_agent_stops() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_data(&mut Header::new_gnu(), "a", io::empty()).unwrap();
        let archive = archive.into_inner().unwrap();
        std::fs::write(&file, &archive).unwrap();
        assert!(open(&file).is_ok());
        for wrong in [Vec::new(), vec![0; 1_024], b"\x1f\x8b".repeat(512), archive[1..].to_vec()] {
            std::fs::write(&file, wrong).unwrap();
            assert!(open(&file).err().unwrap().contains("is no tar archive"));
        }
        assert!(open(&directory.path().join("none")).err().unwrap().contains("No such file"));
    }

    #[tokio::test]
    async fn a_broken_archive_has_no_end() {
        let (channel, parts) = mpsc::channel(3);
        channel.send(Ok(b"a".to_vec())).await.unwrap();
        channel.send(Ok(b"b".to_vec())).await.unwrap();
        channel.send(Err(io::Error::other("unreadable"))).await.unwrap();
        drop(channel);
        let (failed, failure) = oneshot::channel();
        let upload = Upload { name: "f/a".into(), start: false, parts, failed };
        let mut requests = Box::pin(stream::unfold(upload, Upload::next));
        let names = [requests.next().await, requests.next().await].map(|it| it.unwrap().name);
        assert_eq!(names, ["f/a", ""], "only the first message names the agent");
        assert!(requests.next().now_or_never().is_none(), "the stream ended");
        assert_eq!(failure.await.unwrap().to_string(), "unreadable");
    }
}
