//! Parts of an archive on their way between the network and a file.

use std::{
    io::{self, IsTerminal, Write, stderr},
    time::{Duration, Instant},
};

use tokio::sync::mpsc;

use crate::output::size;

/// Pause between two progress messages on a terminal.
const ON_TERMINAL: Duration = Duration::from_millis(200);
/// Pause between two progress messages in a log.
const IN_LOG: Duration = Duration::from_secs(30);
/// Size of the parts in which an archive travels, in bytes.
const PART_BYTES: usize = 256 << 10;

/// Prints to standard error how much has travelled.
pub struct Progress {
    /// Words before the amount, like `received`.
    what: &'static str,
    pub bytes: u64,
    printed: Instant,
    is_terminal: bool,
    /// True while the cursor stands behind a message.
    is_line_open: bool,
}

impl Progress {
    pub fn new(what: &'static str) -> Self {
        let is_terminal = stderr().is_terminal();
        Self { what, bytes: 0, printed: Instant::now(), is_terminal, is_line_open: false }
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let pause = if self.is_terminal { ON_TERMINAL } else { IN_LOG };
        if self.printed.elapsed() < pause {
            return;
        }
        self.printed = Instant::now();
        let amount = size(self.bytes);
        if self.is_terminal {
            // The code after the amount clears the rest of the line.
            std::eprint!("\r{} {amount}\u{1b}[K", self.what);
            self.is_line_open = true;
        } else {
            eprintln!("{} {amount}", self.what);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_line_open {
            std::eprint!("\r\u{1b}[K");
        }
    }
}

/// A part of an archive, or the reason why the rest is missing.
pub type Part = io::Result<Vec<u8>>;

/// Sends what is written to a channel, in parts. Writing blocks while the channel is full.
pub struct Parts {
    waiting: Vec<u8>,
    channel: mpsc::Sender<Part>,
    progress: Progress,
}

impl Parts {
    pub fn new(channel: mpsc::Sender<Part>) -> Self {
        Self { waiting: Vec::new(), channel, progress: Progress::new("sent") }
    }
}

impl Write for Parts {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.waiting.extend_from_slice(data);
        if self.waiting.len() >= PART_BYTES {
            self.flush()?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let data = std::mem::take(&mut self.waiting);
        if data.is_empty() {
            return Ok(());
        }
        self.progress.add(data.len());
        self.channel.blocking_send(Ok(data)).map_err(io::Error::other)
    }
}
