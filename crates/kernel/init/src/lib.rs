//! The messages between the daemon and `fleet-init`, which starts the agents and outlives the
//! daemon.
//!
//! They use a Unix socket of type `SEQPACKET`. Each packet is one message, whose words are
//! separated by spaces. File descriptors travel with the packet. The daemon sends a [`Request`],
//! and `fleet-init` answers with a [`Report`]. It also reports exits without a request.
//!
//! `fleet-init` and its launcher use the same messages.
#![forbid(unsafe_code)]

pub mod delegation;
pub mod journal;

use std::{
    fmt, io,
    io::{IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    str::FromStr,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// Largest size of a packet, in bytes.
pub const PACKET_BYTES_MAX: usize = 1_024;
/// Exit code of a process that failed before it became the agent.
pub const LAUNCH_FAILED: u8 = 125;
/// Exit code of a process that did not become the agent because the node holds no lease or its disk
/// is full.
pub const LAUNCH_HINDERED: u8 = 122;
/// Most file descriptors that travel with one packet. A guard gets one for each port of TCP routes.
const DESCRIPTORS_MAX: usize = 8;

/// A request from the daemon. The key names one start of one agent and has no spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Starts a process. `fleet-init` answers with `Launched` or `Failed`.
    ///
    /// Four descriptors travel with the request:
    ///
    /// 1. the program file of the launcher,
    /// 2. the standard input of the new process,
    /// 3. its standard output and standard error, or a socket to the daemon for a command beside an
    ///    agent,
    /// 4. the directory of its control group.
    ///
    /// `fleet-init` starts the launcher for the first request and keeps it running. The launcher's
    /// standard input is a socket. It receives the request with the last three descriptors, creates
    /// the process as a child of `fleet-init`, and answers with `Born` or `Failed`.
    Launch(String),
    /// Asks for all processes. `fleet-init` sends `Running` or `Exited` for each known key, then
    /// `Listed`.
    List,
    /// Forgets a key whose process has exited. There is no answer.
    Forget(String),
}

/// A report from `fleet-init` or its launcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The launcher has created the process. Carries its pid in the namespace, and a pidfd.
    ///
    /// Only the launcher sends this.
    Born(String, i32),
    /// The process has started. A pidfd travels with the report.
    Launched(String),
    /// The process could not be started, for the given reason.
    Failed(String, String),
    /// The process is running. A pidfd travels with the report.
    Running(String),
    /// The process has ended, with the status that `wait` returns.
    Exited(String, i32),
    /// All processes have been listed.
    Listed,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Launch(key) => write!(f, "launch {key}"),
            Self::List => f.write_str("list"),
            Self::Forget(key) => write!(f, "forget {key}"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Born(key, pid) => write!(f, "born {key} {pid}"),
            Self::Launched(key) => write!(f, "launched {key}"),
            Self::Failed(key, why) => write!(f, "failed {key} {why}"),
            Self::Running(key) => write!(f, "running {key}"),
            Self::Exited(key, status) => write!(f, "exited {key} {status}"),
            Self::Listed => f.write_str("listed"),
        }
    }
}

/// The error for a text that is not a message.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

impl FromStr for Request {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        match text.split(' ').collect::<Vec<_>>().as_slice() {
            ["launch", key] => Ok(Self::Launch((*key).into())),
            ["list"] => Ok(Self::List),
            ["forget", key] => Ok(Self::Forget((*key).into())),
            _ => Err(Malformed),
        }
    }
}

impl FromStr for Report {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        match text.splitn(3, ' ').collect::<Vec<_>>().as_slice() {
            ["born", key, pid] => {
                Ok(Self::Born((*key).into(), pid.parse().map_err(|_| Malformed)?))
            }
            ["launched", key] => Ok(Self::Launched((*key).into())),
            ["failed", key, why] => Ok(Self::Failed((*key).into(), (*why).into())),
            ["running", key] => Ok(Self::Running((*key).into())),
            ["exited", key, status] => {
                Ok(Self::Exited((*key).into(), status.parse().map_err(|_| Malformed)?))
            }
            ["listed"] => Ok(Self::Listed),
            _ => Err(Malformed),
        }
    }
}

/// Sends one message.
///
/// # Errors
/// When the message is too long, or the other side has closed the socket or does not read.
pub fn send(
    socket: impl AsFd,
    message: &impl fmt::Display,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let text = message.to_string();
    if text.len() > PACKET_BYTES_MAX || descriptors.len() > DESCRIPTORS_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut beside = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        beside.push(SendAncillaryMessage::ScmRights(descriptors));
    }
    sendmsg(socket, &[IoSlice::new(text.as_bytes())], &mut beside, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives one message with its file descriptors.
///
/// Returns nothing when the other side has closed the socket.
///
/// # Errors
/// When reading fails, or the packet is not a message.
pub fn receive<T: FromStr>(socket: impl AsFd) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut bytes = [0; PACKET_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut beside = RecvAncillaryBuffer::new(&mut space);
    let mut into = [IoSliceMut::new(&mut bytes)];
    let received = recvmsg(socket, &mut into, &mut beside, RecvFlags::CMSG_CLOEXEC)?;
    let mut descriptors = Vec::new();
    for message in beside.drain() {
        if let RecvAncillaryMessage::ScmRights(given) = message {
            descriptors.extend(given);
        }
    }
    if received.bytes == 0 {
        return Ok(None);
    }
    let text = std::str::from_utf8(&bytes[..received.bytes]).ok();
    let message = text.and_then(|text| text.parse().ok());
    message.map(|message| Some((message, descriptors))).ok_or(io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_the_socket() {
        let (a, b) = rustix::net::socketpair(
            rustix::net::AddressFamily::UNIX,
            rustix::net::SocketType::SEQPACKET,
            rustix::net::SocketFlags::CLOEXEC,
            None,
        )
        .unwrap();
        let key = "demo/a1:3:0:1".to_owned();
        for request in [Request::Launch(key.clone()), Request::List, Request::Forget(key.clone())] {
            send(&a, &request, &[a.as_fd(); 4]).unwrap();
            let (received, descriptors) = receive::<Request>(&b).unwrap().unwrap();
            assert_eq!((received, descriptors.len()), (request, 4));
        }
        for report in [
            Report::Born(key.clone(), 7),
            Report::Launched(key.clone()),
            Report::Failed(key.clone(), "no such file".into()),
            Report::Running(key.clone()),
            Report::Exited(key, 256),
            Report::Listed,
        ] {
            send(&a, &report, &[]).unwrap();
            assert_eq!(receive::<Report>(&b).unwrap().unwrap().0, report);
        }
        send(&a, &"exited x not-a-number", &[]).unwrap();
        assert!(receive::<Report>(&b).is_err());
        drop(a);
        assert!(receive::<Report>(&b).unwrap().is_none());
    }
}
