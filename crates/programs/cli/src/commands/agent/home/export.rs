//! The command `agent home export`, whose way to save an archive `fleet export` shares.

use std::{
    fs,
    io::{IsTerminal, Write, stdout},
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use fleet_client::Client;
use fleet_proto::v1::{ExportHomeRequest, home_service_client::HomeServiceClient};
use futures::{Stream, TryStreamExt};
use tempfile::NamedTempFile;
use tonic::{Code, Status};

use super::{archive::Progress, replace::interruptible};
use crate::{
    client::call,
    lookup::{get_agent, parse_agent},
    output::{
        file::{directory_of, save},
        scratch::Remover,
        size,
    },
};

/// Creates the temporary file that becomes `file` once it is complete. Only its owner can read it.
///
/// The temporary file disappears if the command fails.
fn create(file: &Path, force: bool) -> Result<NamedTempFile> {
    let shown = file.display();
    match fs::metadata(file) {
        Ok(about) if !about.is_file() => {
            bail!("{shown} is no file: name a new file, or - for standard output")
        }
        Ok(_) if !force => bail!("{shown} exists: name another file, or replace it with --force"),
        _ => {}
    }
    let new = tempfile::Builder::new().prefix(".fleet-export-").tempfile_in(directory_of(file));
    new.with_context(|| format!("creating {shown}"))
}

/// Writes all parts of an archive, and returns their size in bytes.
async fn write(
    mut parts: impl Stream<Item = Result<Vec<u8>, Status>> + Unpin,
    to: &mut impl Write,
) -> Result<u64> {
    let mut progress = Progress::new("received");
    while let Some(part) = parts.try_next().await? {
        to.write_all(&part)?;
        progress.add(part.len());
    }
    to.flush()?;
    Ok(progress.bytes)
}

/// Saves the archive that `open` asks for. `file` appears only once the archive is complete.
pub async fn download<S: Stream<Item = Result<Vec<u8>, Status>> + Unpin>(
    what: &str,
    file: &Path,
    force: bool,
    open: impl Future<Output = Result<S>>,
) -> Result<()> {
    if file == Path::new("-") {
        ensure!(
            !stdout().is_terminal(),
            "an archive on a terminal helps nobody: name a file, or pipe the output"
        );
        return interruptible(write(open.await?, &mut stdout())).await.map(drop);
    }
    let mut new = create(file, force)?;
    let _remover: Remover = Remover::of(new.path())?;
    let bytes = interruptible(write(open.await?, &mut new)).await?;
    save(new, file, force)?;
    eprintln!("{what} is in {} ({})", file.display(), size(bytes));
    Ok(())
}

/// Says if the archive of an agent's HOME may not be what its reader expects.
async fn warn(client: &Client, agent: &str, name: &str) -> Result<()> {
    match get_agent(client, name).await.map(|answer| answer.agent.unwrap_or_default()) {
        Ok(now) if now.pid > 0 => eprintln!(
            "agent {agent} runs, so the files of the archive may not fit together; stop the agent first \
             if they must"
        ),
        Ok(now) if now.placement.is_some() => {}
        Err(status) if status.code() != Code::NotFound => return Err(status.into()),
        _ => eprintln!(
            "agent {agent} is on no node, so the archive gets the newest state that a live node has"
        ),
    }
    Ok(())
}

/// Writes the HOME of an agent to a tar archive.
pub async fn run(client: &Client, agent: &str, file: &Path, force: bool) -> Result<()> {
    let request = ExportHomeRequest { name: parse_agent(agent)?.1 };
    let open = async {
        warn(client, agent, &request.name).await?;
        let parts = call!(client, HomeServiceClient::export_home, request).await?;
        Ok(parts.map_ok(|part| part.data))
    };
    download(&format!("the HOME of agent {agent}"), file, force, Box::pin(open)).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use futures::stream;

    use super::*;

    fn part(data: &str) -> Result<Vec<u8>, Status> {
        Ok(data.into())
    }

    #[tokio::test]
    async fn only_a_complete_archive_gets_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.tar");
        let broken = stream::iter([part("ab"), Err(Status::unavailable("gone"))]);
        let mut new = create(&file, false).unwrap();
        assert!(write(broken, &mut new).await.is_err());
        drop(new);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "a part is left");
        let mut new = create(&file, false).unwrap();
        assert_eq!(write(stream::iter([part("ab"), part("c")]), &mut new).await.unwrap(), 3);
        save(new, &file, false).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"abc");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn an_existing_file_is_replaced_only_by_force() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.tar");
        let new = create(&file, false).unwrap();
        fs::write(&file, "old").unwrap();
        assert!(save(new, &file, false).is_err(), "somebody else created the file meanwhile");
        assert!(create(&file, false).unwrap_err().to_string().contains("--force"));
        assert_eq!(fs::read(&file).unwrap(), b"old");
        save(create(&file, true).unwrap(), &file, true).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"");
        for other in [directory.path(), Path::new("/dev/null")] {
            assert!(create(other, true).unwrap_err().to_string().contains("is no file"));
        }
    }
}
