//! Hands out ports of the loopback interface. No two tests of a process get the same one.
//!
//! All are below the ports that the kernel gives to outgoing connections, so a port stays free
//! until its server starts, and while that server restarts.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

/// Returns a free address.
pub fn free_address() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("127.0.0.1:{}", take(&NEXT, 22_000, |at| 10_000 + at, is_free))
}

/// Returns the first port for a `kvorum demo` of up to nine nodes, which also listens 1000, 2000
/// and 3000 ports higher. These ports are below those of a demo without `--port`.
pub fn free_demo_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let are_free = |first| (0..36).all(|at| is_free(first + at % 9 + at / 9 * 1000));
    take(&NEXT, 100, |at| 2000 + 9 * at, are_free)
}

/// Returns the next usable one of `count` ports.
fn take(next: &AtomicU32, count: u32, nth: fn(u32) -> u32, is_usable: fn(u16) -> bool) -> u16 {
    // The tests of another process start elsewhere.
    let start = std::process::id().wrapping_mul(97) % count;
    let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
    let ports = taken.take_while(|at| *at < count).map(|at| nth((start + at) % count));
    let mut ports = ports.map(|port| u16::try_from(port).expect("it is a port"));
    ports.find(|port| is_usable(*port)).expect("there is a free port")
}

/// Binds without listening. A process that another thread is starting briefly holds a copy of the
/// socket, and a listening copy would keep the port from its server.
fn is_free(port: u16) -> bool {
    let probe = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
        .expect("a socket");
    sockopt::set_socket_reuseaddr(&probe, true).expect("a socket option");
    bind(&probe, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).is_ok()
}
