//! Streams a compressed tar archive, and holds only the file that is being added.
//!
//! A plain tar archive that ends between two files looks whole. Gzip has a checksum at its end,
//! which only [`Archive::finish`] sends, so every reader refuses an archive that has broken off.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use fleet_proto::error::status;
use fleet_runtime::clock;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::admission::Share;

/// Size of the parts in which the archive travels, in bytes. A smaller rest waits for more, so a
/// small export that fails has sent nothing, and HTTP can still answer with the reason.
const PART_BYTES: usize = 1 << 20;
/// Longest time for which the caller may leave a part unread.
const READER_PATIENCE: Duration = Duration::from_secs(120);

/// An archive on its way to a caller.
pub(super) struct Archive {
    /// Shared with the thread that compresses a file.
    tar: Arc<Mutex<tar::Builder<GzEncoder<Vec<u8>>>>>,
    parts: mpsc::Sender<Vec<u8>>,
    pub(super) share: Share,
}

fn internal(error: io::Error) -> Status {
    Status::internal(format!("writing the archive: {error}"))
}

impl Archive {
    pub(super) fn new(parts: mpsc::Sender<Vec<u8>>, share: Share) -> Self {
        let tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        Self { tar: Arc::new(Mutex::new(tar)), parts, share }
    }

    /// Adds a file. `content` runs beside the threads of the API.
    pub(super) async fn add(
        &self,
        path: String,
        content: impl FnOnce() -> Result<String, Status> + Send + 'static,
    ) -> Result<(), Status> {
        let tar = self.tar.clone();
        let compress = move || {
            let content: String = content()?;
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(clock::cluster_now().0 / 1_000);
            let mut tar = tar.lock().expect("no holder panics");
            tar.append_data(&mut header, path, content.as_bytes()).map_err(internal)?;
            let packed: &mut Vec<u8> = tar.get_mut().get_mut();
            Ok(if packed.len() < PART_BYTES { Vec::new() } else { std::mem::take(packed) })
        };
        // The turn ends before the sending, so that a slow reader holds up no other call.
        let packed: Vec<u8> = self.share.turn().await.compute(compress).await?;
        self.send(&packed).await
    }

    /// Sends the end, with which the archive becomes valid.
    pub(super) async fn finish(self) -> Result<(), Status> {
        let rest: Vec<u8> = {
            let mut tar = self.tar.lock().expect("no holder panics");
            tar.finish().and_then(|()| tar.get_mut().try_finish()).map_err(internal)?;
            std::mem::take(tar.get_mut().get_mut())
        };
        self.send(&rest).await
    }

    async fn send(&self, packed: &[u8]) -> Result<(), Status> {
        for part in packed.chunks(PART_BYTES) {
            self.parts.send_timeout(part.to_vec(), READER_PATIENCE).await.map_err(|_| {
                let why = "the caller has stopped reading the archive: export again";
                status(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", why, &[])
            })?;
        }
        Ok(())
    }
}
