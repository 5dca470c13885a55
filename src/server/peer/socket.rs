//! Socket options for peer connections.

use std::io;
use std::time::Duration;

use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

/// `TCP_USER_TIMEOUT`: how long sent bytes may stay unacknowledged. Without it, a connection would
/// wait after a partition for TCP's retransmission backoff, which grows to minutes, while a new
/// connection works at once.
///
/// It also overrides the keepalive probe count: an idle connection ends once this time has passed
/// and one probe is unanswered (tcp(7)). So it must leave time for several probes.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(4);

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// Unanswered probes after which an idle connection is dropped.
const PROBES: u32 = 3;

const _: () = assert!(UNACKNOWLEDGED_MAX.as_secs() >= KEEPALIVE.as_secs() * (1 + PROBES as u64));

/// Configures a peer socket to send small messages at once, and to detect a dead connection.
///
/// # Errors
/// setsockopt(2) fails.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    let probes = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    socket.set_tcp_keepalive(&probes.with_retries(PROBES))
}
