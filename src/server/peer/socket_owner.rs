//! Finds the user of a process on this host that is connected to this one.
//!
//! It asks the kernel for one socket, as described in sock_diag(7). `/proc/net/tcp` lists all of
//! them, which takes seconds on a busy host, and skips entries while the table changes.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

const REQUEST_BYTES: u32 = 72;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;

/// The offsets of the message type, the socket's state and its owner in a response.
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const OWNER_AT: usize = 80;

/// Returns the owner of the TCP socket that is connected from `local` to `remote`.
///
/// # Errors
/// This host has no such socket, or the process may not use netlink.
pub(super) fn socket_owner(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    let protocol = Some(netlink::SOCK_DIAG);
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?;
    send(&kernel, &request(local, remote), SendFlags::empty())?;
    let mut response = [0; OWNER_AT + size_of::<u32>()];
    // The kernel has responded during the send.
    recv(&kernel, &mut response, RecvFlags::DONTWAIT)?;
    // Without such a connection, the response is an error, or describes a listener.
    let is_found = response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && response[STATE_AT] == TCP_ESTABLISHED;
    let [.., a, b, c, d] = response;
    is_found.then_some(u32::from_ne_bytes([a, b, c, d])).ok_or(io::ErrorKind::NotConnected.into())
}

/// Encodes a `nlmsghdr` and an `inet_diag_req_v2`.
fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let is_ipv4 = local.ip().to_canonical().is_ipv4();
    let family = if is_ipv4 { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]); // sequence number and sender
    request.extend([family.as_raw().to_le_bytes()[0], IPPROTO_TCP, 0, 0]);
    request.extend([0xff; 4]); // any state
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    for address in [local, remote] {
        match address.ip().to_canonical() {
            IpAddr::V4(ip) => request.extend(ip.octets().into_iter().chain([0; 12])),
            IpAddr::V6(ip) => request.extend(ip.octets()),
        }
    }
    request.extend([0; 4]); // any interface
    request.extend([0xff; 8]); // no cookie
    request
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn both_ends_of_a_connection_have_an_owner_and_a_listener_is_no_connection() {
        let own = rustix::process::geteuid().as_raw();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let dialer = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        assert_eq!(socket_owner(client, server).unwrap(), own);
        assert_eq!(socket_owner(server, client).unwrap(), own);
        // A listener for both families reports its IPv4 clients in this form.
        let mapped = |it: SocketAddr| format!("[::ffff:127.0.0.1]:{}", it.port()).parse().unwrap();
        assert_eq!(socket_owner(mapped(client), mapped(server)).unwrap(), own);
        let stranger = SocketAddr::from(([127, 0, 0, 2], client.port()));
        assert!(socket_owner(server, stranger).is_err());
        assert!(socket_owner(stranger, server).is_err());
        drop(dialer);
    }
}
