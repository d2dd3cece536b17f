//! Asks the kernel whether a socket of this process is about to wake a task.
#![allow(unsafe_code, reason = "neither nix nor rustix offers TCP_INFO")]

use std::{
    fs,
    os::fd::RawFd,
    sync::{
        OnceLock,
        atomic::{AtomicI32, Ordering},
    },
};

use nix::{errno::Errno, libc};

/// File descriptors that a search tries beyond the highest known one. The kernel assigns the lowest
/// free number, so gaps are short.
const GAP_MAX: RawFd = 64;
/// The states `TCP_CLOSE` and `TCP_LISTEN`, in which a socket sends nothing.
const SILENT_STATES: [u8; 2] = [7, 10];

/// The sockets of this process.
#[derive(Default)]
pub(super) struct Sockets {
    /// The runtime's queue of events.
    epoll: OnceLock<RawFd>,
    /// The highest file descriptor that was ever seen open.
    highest: AtomicI32,
}

impl Sockets {
    /// Returns whether all sent bytes have arrived, and the runtime knows of their arrival.
    pub(super) fn are_quiet(&self) -> bool {
        // Bytes may arrive during the search, so the cheap check also comes last.
        !self.has_events() && !self.is_any_sending() && !self.has_events()
    }

    fn has_events(&self) -> bool {
        let fd: RawFd = *self.epoll.get_or_init(find_epoll);
        let mut asked: libc::pollfd = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer leads to exactly one `pollfd`.
        unsafe { libc::poll(&raw mut asked, 1, 0) != 0 }
    }

    /// Returns the open file descriptors. One `poll` replaces a system call for each number.
    fn open_descriptors(&self) -> Vec<RawFd> {
        loop {
            let known = self.highest.load(Ordering::Relaxed);
            let question = |fd: RawFd| libc::pollfd { fd, events: 0, revents: 0 };
            let mut asked = Vec::from_iter((0..=known + GAP_MAX).map(question));
            // SAFETY: the pointer and the length are those of one vector. After a failure, all
            // descriptors count as open.
            let result = unsafe { libc::poll(asked.as_mut_ptr(), asked.len() as libc::nfds_t, 0) };
            asked.retain(|it| it.revents & libc::POLLNVAL == 0);
            match asked.last() {
                Some(last) if result >= 0 && last.fd > known => {
                    self.highest.store(last.fd, Ordering::Relaxed);
                }
                _ => return asked.iter().map(|it| it.fd).collect(),
            }
        }
    }

    fn is_any_sending(&self) -> bool {
        let mut all: Vec<RawFd> = Vec::new();
        let mut is_any: bool = false;
        for fd in self.open_descriptors() {
            if let Ok(info) = tcp_info(fd) {
                all.push(fd);
                is_any |= is_sending(&info);
            }
        }
        if is_any {
            all.into_iter().for_each(acknowledge);
        }
        is_any
    }
}

fn find_epoll() -> RawFd {
    let is_epoll = |entry: &fs::DirEntry| {
        fs::read_link(entry.path()).is_ok_and(|it| it.as_os_str() == "anon_inode:[eventpoll]")
    };
    let open: fs::ReadDir = fs::read_dir("/proc/self/fd").expect("/proc is mounted");
    let entry: fs::DirEntry = open.flatten().find(is_epoll).expect("the runtime uses epoll");
    entry.file_name().to_string_lossy().parse().expect("a number")
}

/// Returns whether a socket has bytes on their way. Bytes that wait for a stalled reader do not
/// count, because that reader may wait for the clock.
fn is_sending(info: &libc::tcp_info) -> bool {
    let can_send: bool = info.tcpi_notsent_bytes > 0 && info.tcpi_snd_wnd > 0;
    !SILENT_STATES.contains(&info.tcpi_state) && (info.tcpi_unacked > 0 || can_send)
}

fn length_of<T>() -> libc::socklen_t {
    size_of::<T>().try_into().expect("a small type")
}

fn tcp_info(fd: RawFd) -> Result<libc::tcp_info, Errno> {
    let mut length: libc::socklen_t = length_of::<libc::tcp_info>();
    // SAFETY: `tcp_info` consists of integers, and the kernel writes at most `length` bytes.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let into: *mut libc::c_void = (&raw mut info).cast();
        Errno::result(libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, into, &raw mut length))?;
        Ok(info)
    }
}

/// Sends the acknowledgement that the kernel would delay for 40 ms. A failure only costs that time.
fn acknowledge(fd: RawFd) {
    let on: libc::c_int = 1;
    let length: libc::socklen_t = length_of::<libc::c_int>();
    // SAFETY: the kernel reads `length` bytes, which is the size of `on`.
    unsafe {
        libc::setsockopt(fd, libc::SOL_TCP, libc::TCP_QUICKACK, (&raw const on).cast(), length)
    };
}
