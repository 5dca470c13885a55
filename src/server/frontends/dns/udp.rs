//! DNS over UDP. A client accepts a reply only from the address that it has queried, so a wildcard
//! socket passes the destination of each query on as the source of its reply.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};

use kvorum_consul::dns::{QUERY_BYTES_MAX, Transport};
use mio::net::UdpSocket;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, MultiHeaders, RecvMsg, SockaddrStorage,
    recvmmsg, sendmsg, setsockopt, sockopt,
};
use socket2::{Domain, Socket, Type};

use super::worker::Answers;

/// The most queries that one system call receives.
const BATCH: usize = 16;

/// Holds a burst of queries, as far as `net.core.rmem_max` allows.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
    let is_wildcard = address.ip().is_unspecified();
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &is_wildcard)?;
    } else {
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &is_wildcard)?;
    }
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    Ok(UdpSocket::from_std(socket.into()))
}

/// A socket with its buffers.
pub struct Datagrams {
    socket: UdpSocket,
    /// Each socket needs its own: they keep the lengths of the last address and control message.
    headers: MultiHeaders<SockaddrStorage>,
    buffers: [Vec<u8>; BATCH],
}

impl Datagrams {
    pub fn new(socket: UdpSocket) -> Datagrams {
        let headers = MultiHeaders::preallocate(BATCH, Some(nix::cmsg_space!(libc::in6_pktinfo)));
        Datagrams {
            socket,
            headers,
            buffers: std::array::from_fn(|_| vec![0; QUERY_BYTES_MAX.into()]),
        }
    }

    /// Answers a batch of queries, and returns whether more may be waiting.
    pub fn serve(&mut self, answers: &mut Answers) -> bool {
        let (socket, mut count) = (self.socket.as_raw_fd(), 0);
        let mut slices = self.buffers.each_mut().map(|it| [IoSliceMut::new(it)]);
        let batch = recvmmsg(socket, &mut self.headers, &mut slices, MsgFlags::empty(), None);
        for query in batch.into_iter().flatten() {
            answer(socket, &query, answers);
            count += 1;
        }
        count == BATCH
    }
}

/// Returns `None` if no reply is sent. The client repeats its query then.
fn answer(
    socket: RawFd,
    query: &RecvMsg<'_, '_, SockaddrStorage>,
    answers: &mut Answers,
) -> Option<usize> {
    let client = query.address.as_ref()?;
    let source = match client.as_sockaddr_in() {
        Some(client) => client.ip().into(),
        None => client.as_sockaddr_in6()?.ip().into(),
    };
    let reply = answers.reply(query.iovs().next()?, source, Transport::Udp(source))?;
    let mut destination = query.cmsgs().ok()?.next();
    // The routing table chooses the interface.
    let control = match &mut destination {
        Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
            info.ipi_ifindex = 0;
            Some(ControlMessage::Ipv4PacketInfo(info))
        }
        Some(ControlMessageOwned::Ipv6PacketInfo(info)) => {
            info.ipi6_ifindex = 0;
            Some(ControlMessage::Ipv6PacketInfo(info))
        }
        _ => None,
    };
    sendmsg(socket, &[IoSlice::new(reply)], control.as_slice(), MsgFlags::empty(), Some(client))
        .ok()
}
