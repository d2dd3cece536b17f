//! Wakes a task when a file or a folder changes, so that the task need not poll a quiet file.
//!
//! Each watch ends with its first event, so a flood of writes costs one event. All watches share
//! one queue of inotify. A task that gets no watch has to poll.

use std::{
    collections::HashMap,
    io,
    mem::MaybeUninit,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    sync::{Arc, Mutex},
};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::sync::oneshot;

/// Size of the buffer for events, in bytes.
const BUFFER_BYTES: usize = 4 << 10;

struct Queue {
    events: OwnedFd,
    /// The waiting tasks, by the kernel's number of the watch. Dropping a sender wakes its task.
    waiting: Mutex<HashMap<i32, Vec<oneshot::Sender<()>>>>,
}

impl Queue {
    fn start() -> io::Result<Arc<Self>> {
        let events = inotify::init(CreateFlags::CLOEXEC)?;
        let queue = Arc::new(Self { events, waiting: Mutex::default() });
        let shared = queue.clone();
        std::thread::Builder::new().name("file-events".into()).spawn(move || shared.listen())?;
        Ok(queue)
    }

    fn listen(&self) {
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut events = inotify::Reader::new(&self.events, &mut buffer);
        loop {
            let event = events.next();
            let mut waiting = self.waiting.lock().expect("no holder panics");
            match event {
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    waiting.remove(&event.wd());
                }
                _ => waiting.clear(),
            }
        }
    }
}

/// Handle to the thread that reads the kernel's events.
#[derive(Clone)]
pub(crate) struct FileEvents(Option<Arc<Queue>>);

impl FileEvents {
    /// Starts the thread, which runs for as long as the daemon.
    pub(crate) fn start() -> Self {
        let queue = Queue::start().inspect_err(|error| {
            tracing::warn!(%error, "inotify is not available, so the node polls all logs");
        });
        Self(queue.ok())
    }

    /// Returns a future that ends with the next change of an open file, or of the files in an open
    /// folder; none if the kernel refuses the watch. Look at the file only after this call.
    pub(crate) fn next_change(
        &self,
        file: &dyn AsFd,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let queue = self.0.as_ref()?;
        let reads = WatchFlags::ACCESS | WatchFlags::OPEN | WatchFlags::CLOSE_NOWRITE;
        let flags = WatchFlags::ALL_EVENTS.difference(reads) | WatchFlags::ONESHOT;
        let path = format!("/proc/self/fd/{}", file.as_fd().as_raw_fd());
        let (wake, woken) = oneshot::channel();
        // The lock comes first, so that the event cannot overtake its entry.
        let mut waiting = queue.waiting.lock().expect("no holder panics");
        let number = inotify::add_watch(&queue.events, path, flags).ok()?;
        let tasks = waiting.entry(number).or_default();
        tasks.retain(|task| !task.is_closed());
        tasks.push(wake);
        Some(async { woken.await.unwrap_or(()) })
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use futures::{FutureExt, future::join_all};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn each_write_wakes_the_tasks_of_its_file_and_folder_only() {
        let folder = tempfile::tempdir().unwrap();
        let events = FileEvents::start();
        let write = |name| fs::write(folder.path().join(name), "line").unwrap();
        let watch =
            |name| events.next_change(&fs::File::open(folder.path().join(name)).unwrap()).unwrap();
        ["quiet", "log"].into_iter().for_each(write);
        let quiet = watch("quiet");
        fs::read(folder.path().join("quiet")).unwrap();
        for _ in 0..2 {
            let changes = join_all(["log", "log", "."].map(watch));
            write("log");
            timeout(Duration::from_secs(30), changes).await.unwrap();
        }
        assert_eq!(quiet.now_or_never(), None);
    }
}
