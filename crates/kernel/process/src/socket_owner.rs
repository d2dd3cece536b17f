//! Asks the kernel for the user at the other end of a connection on loopback.
//!
//! One request of `sock_diag(7)` finds one socket, whereas `/proc/net/tcp` would list them all.

use std::{io, net::SocketAddrV4};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;
/// The two states of a socket that has ended its own direction.
const TCP_FIN_WAIT: [u8; 2] = [4, 5];
const REQUEST_BYTES: u32 = 72;

/// Offsets in the answer, which is a `nlmsghdr` with an `inet_diag_msg` or an error number.
const KIND: usize = 4;
const ERROR: usize = 16;
const STATE: usize = 17;
const UID: usize = 80;
const INODE: usize = 84;

/// Returns a `nlmsghdr` with an `inet_diag_req_v2`.
fn request(client: SocketAddrV4, server: SocketAddrV4) -> Vec<u8> {
    let parts: [&[u8]; 14] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // sequence number and sender
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4], // any state
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &client.ip().octets(),
        &[0; 12],
        &server.ip().octets(),
        &[0; 12],
        &[0; 4],    // no interface
        &[0xff; 8], // no cookie
    ];
    parts.concat()
}

/// Returns the uid of the socket that is connected from `client` to `server`.
///
/// # Errors
/// When the client has closed its socket, or the kernel lacks `CONFIG_INET_DIAG`.
pub fn socket_owner(client: SocketAddrV4, server: SocketAddrV4) -> io::Result<u32> {
    let protocol = Some(netlink::SOCK_DIAG);
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?;
    send(&kernel, &request(client, server), SendFlags::empty())?;
    let mut answer = [0_u8; 128];
    // The kernel has answered before `send` returns.
    recv(&kernel, &mut answer[..], RecvFlags::DONTWAIT)?;
    let word = |at: usize| -> [u8; 4] { std::array::from_fn(|index| answer[at + index]) };
    if answer[KIND..KIND + 2] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(word(ERROR))));
    }
    // A socket that no process has any more lacks an inode, and may show the uid of root.
    let is_half_closed: bool = TCP_FIN_WAIT.contains(&answer[STATE]) && word(INODE) != [0; 4];
    // Without such a connection, the kernel describes whoever listens on the client's port.
    if answer[STATE] != TCP_ESTABLISHED && !is_half_closed {
        return Err(io::ErrorKind::NotConnected.into());
    }
    Ok(u32::from_ne_bytes(word(UID)))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_an_owner() {
        let at = |port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        let listener = TcpListener::bind(at(0)).unwrap();
        let server = at(listener.local_addr().unwrap().port());
        let stream = TcpStream::connect(server).unwrap();
        let client = at(stream.local_addr().unwrap().port());
        assert_eq!(socket_owner(client, server).unwrap(), nix::unistd::geteuid().as_raw());
        assert!(socket_owner(server, at(1)).is_err(), "a listener is no client");
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(socket_owner(client, server).is_ok(), "the client still reads");
        drop(stream);
        assert!(socket_owner(client, server).is_err());
    }
}
