//! Holds the exact bytes of a reply: a short text in memory, and any other reply in a file.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use fleet_runner::ReplyDetails;
use fleet_types::limits::{TASK_FILES_BYTES_MAX, TASK_TEXT_BYTES_MAX};

/// Longest reply that stays in memory, in bytes.
pub const REPLY_BYTES_MAX: usize = 3 << 20;
/// File in a task's folder whose bytes the host takes for the result.
const RESULT: &str = "result";
/// File in a task's folder with the reply so far.
const UNFINISHED: &str = "result.part";
/// Ending of a message's reply in which bytes were replaced.
const ALTERED: &str =
    "\n[Bytes of this reply that are not UTF-8 were replaced. The result of a task keeps them.]\n";

/// The bytes of a reply.
pub struct Spool {
    /// Folder for the file; none if the caller takes only text.
    folder: Option<PathBuf>,
    /// The whole reply, or its beginning once there is a file.
    head: Vec<u8>,
    file: Option<File>,
    bytes: u64,
}

/// Refuses a reply that is too long for memory.
pub fn check_length(bytes: usize) -> Result<(), String> {
    if bytes <= REPLY_BYTES_MAX {
        return Ok(());
    }
    Err(format!("its reply is longer than {} MiB: let it write to a file", REPLY_BYTES_MAX >> 20))
}

fn not_stored(folder: &Path, error: &io::Error) -> String {
    format!("cannot store its result in {}: {error}", folder.display())
}

impl Spool {
    pub fn new(folder: Option<PathBuf>) -> Self {
        Self { folder, head: Vec::new(), file: None, bytes: 0 }
    }

    /// Returns the file, which begins with the head.
    fn file(&mut self, folder: &Path) -> io::Result<&mut File> {
        let file: File = match self.file.take() {
            Some(file) => file,
            None => {
                fs::create_dir_all(folder)?;
                let mut file: File = File::create(folder.join(UNFINISHED))?;
                file.write_all(&self.head)?;
                file
            }
        };
        Ok(self.file.insert(file))
    }

    /// Adds bytes, or says why they have no room.
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), String> {
        let Some(folder) = self.folder.clone() else {
            check_length(self.head.len() + bytes.len())?;
            self.head.extend_from_slice(bytes);
            return Ok(());
        };
        self.bytes += bytes.len() as u64;
        if self.bytes > TASK_FILES_BYTES_MAX {
            let mib: u64 = TASK_FILES_BYTES_MAX >> 20;
            return Err(format!("its result is larger than {mib} MiB: split the task"));
        }
        let room: usize = TASK_TEXT_BYTES_MAX - self.head.len();
        let (head, rest): (&[u8], &[u8]) = bytes.split_at(room.min(bytes.len()));
        self.head.extend_from_slice(head);
        if rest.is_empty() {
            return Ok(());
        }
        let written: io::Result<()> = self.file(&folder).and_then(|file| file.write_all(rest));
        written.map_err(|error| not_stored(&folder, &error))
    }

    /// Returns the text for the caller, and notes in `details` if the text is not the exact reply.
    pub fn finish(&mut self, details: &mut ReplyDetails) -> Result<String, String> {
        if let (None, Ok(text)) = (&self.file, str::from_utf8(&self.head)) {
            return Ok(text.into());
        }
        let Some(folder) = self.folder.clone() else {
            details.is_altered = true;
            let text: String = String::from_utf8_lossy(&self.head).into_owned() + ALTERED;
            return check_length(text.len()).map(|()| text);
        };
        // A result that the program itself has written takes precedence over its output.
        if folder.join(RESULT).symlink_metadata().is_err() {
            let publish = |_| fs::rename(folder.join(UNFINISHED), folder.join(RESULT));
            self.file(&folder).and_then(publish).map_err(|error| not_stored(&folder, &error))?;
        }
        details.is_in_file = true;
        Ok(format!("[{} bytes of output]", self.bytes))
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        if let Some(folder) = &self.folder {
            // Only a failed turn leaves the file, and the host removes the whole folder later.
            let _ = fs::remove_file(folder.join(UNFINISHED));
        }
    }
}
