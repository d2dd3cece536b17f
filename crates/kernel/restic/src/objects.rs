//! Reads, writes and deletes single objects at the target, without restic.
//!
//! Restic writes a lock before it deletes anything, so restic alone cannot make room on a full
//! target. Restic 0.14 also has no command that removes one lock, or an object with wrong content.
//! Paths are relative to the repository.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, Write},
    path::Path,
    process::{Command, ExitStatus, Stdio},
};

use ring::digest::{SHA256, digest};

use crate::{
    Effort, Location, Restic, ResticError, in_memory, messages, path_of, read_from_start, s3,
};

/// Largest object, in bytes. Restic writes about 16 MiB, and at most 128 MiB and one blob.
pub(crate) const OBJECT_BYTES_MAX: usize = 160 << 20;

/// An action on one object.
#[derive(Clone, Copy)]
pub(crate) enum Action<'a> {
    /// Only finds out whether the object exists.
    Find,
    Read,
    Write(&'a [u8]),
    Remove,
}

fn in_folder(path: &Path, action: Action<'_>) -> io::Result<Vec<u8>> {
    let mut content: Vec<u8> = Vec::new();
    match action {
        Action::Find => _ = fs::metadata(path)?,
        Action::Read => {
            File::open(path)?.take(OBJECT_BYTES_MAX as u64).read_to_end(&mut content)?;
        }
        Action::Write(bytes) => {
            // Others may write to a shared folder, so root follows no link there.
            let mut file: File = File::create_new(path)?;
            file.write_all(bytes)?;
            file.sync_all()?;
        }
        Action::Remove => fs::remove_file(path)?,
    }
    Ok(content)
}

impl Restic {
    fn over_sftp(
        &self,
        host: &str,
        path: &str,
        action: Action<'_>,
    ) -> Result<Option<Vec<u8>>, ResticError> {
        let folder: &str = match self.text.strip_prefix("sftp://") {
            Some(url) => url.split_once('/').unwrap_or_default().1,
            None => self.text.splitn(3, ':').last().unwrap_or_default(),
        };
        let start: &str = if folder.starts_with('/') { "" } else { "./" };
        let remote: String = format!("\"{start}{}/{path}\"", folder.replace('"', "\\\""));
        let mut content: File = in_memory("")?;
        let mut script: File = in_memory(&match action {
            Action::Find => format!("ls {remote}\n"),
            Action::Read => format!("get {remote} {}\n", path_of(&content)),
            Action::Write(bytes) => {
                content.write_all(bytes)?;
                format!("put {} {remote}\n", path_of(&content))
            }
            Action::Remove => format!("rm {remote}\n"),
        })?;
        script.rewind()?;
        let errors: File = in_memory("")?;
        let mut command: Command = crate::bare_command("sftp");
        command.args(["-b", "-"]).args(self.ssh_options().split(' ')).arg(format!("[{host}]"));
        command.stdin(script).stdout(Stdio::null()).stderr(errors.try_clone()?);
        let status: Option<ExitStatus> =
            self.wait(command.spawn()?, Effort::Lookup.limit(), || false)?;
        let errors: String = messages::read(&errors)?;
        if status.is_some_and(|status| status.success()) {
            Ok(Some(read_from_start(&mut content, OBJECT_BYTES_MAX as u64)?))
        } else if errors.contains("\" not found") || errors.contains("No such file") {
            Ok(None)
        } else {
            Err(ResticError::Object(path.into(), messages::summary(&errors, &self.credentials)))
        }
    }

    /// Acts on an object. Returns none if the object does not exist.
    pub(crate) fn object(
        &self,
        path: &str,
        action: Action<'_>,
    ) -> Result<Option<Vec<u8>>, ResticError> {
        let failed = |why: String| -> ResticError { ResticError::Object(path.into(), why) };
        match &self.location {
            _ if self.is_cancelled() => Err(ResticError::Cancelled),
            Location::Folder => match in_folder(&Path::new(&self.text).join(path), action) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                done => done.map(Some).map_err(|error| failed(error.to_string())),
            },
            Location::Sftp { host, .. } => self.over_sftp(host, path, action),
            Location::S3 => s3::act(self, path, action).map_err(|error| failed(error.to_string())),
        }
    }

    /// Creates an object unless the object exists. A write that fails leaves nothing.
    pub(crate) fn create_object(&self, path: &str, content: &[u8]) -> Result<(), ResticError> {
        if self.object(path, Action::Find)?.is_none() {
            let clean_up = |_: &ResticError| drop(self.object(path, Action::Remove));
            self.object(path, Action::Write(content)).inspect_err(clean_up)?;
        }
        Ok(())
    }

    /// Returns the content of an object unless the content has the hash in the object's name.
    pub(crate) fn wrong_content(&self, path: &str) -> Result<Option<Vec<u8>>, ResticError> {
        let content: Option<Vec<u8>> = self.object(path, Action::Read)?;
        Ok(content.filter(|content| !path.ends_with(&const_hex::encode(digest(&SHA256, content)))))
    }

    /// Returns the ids of the objects of one kind, as `restic list` names the kind.
    pub(crate) fn list(&self, kind: &str) -> Result<Vec<String>, ResticError> {
        let ids: Vec<u8> = self.run(Effort::Lookup, &["list", kind, "--no-lock", "--quiet"])?;
        Ok(String::from_utf8_lossy(&ids).lines().map(str::to_owned).collect())
    }
}
