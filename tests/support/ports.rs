//! Hands out ports of the loopback interface. No two running tests get the same one.
//!
//! All are below the ports that the kernel gives to outgoing connections, so a port stays free
//! until its server starts, and while that server restarts.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::FileExt as _;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use rustix::process::getuid;

/// Returns a free address.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", take("ports", 18_000, |at| 10_000 + at, is_free))
}

/// The length of a machine's port ranges.
pub const RANGE_PORTS: u16 = 8;

/// Returns the first port of three adjacent free ranges.
pub fn free_ranges() -> u16 {
    let are_free = |first| (first..first + 3 * RANGE_PORTS).all(is_free);
    take("port-ranges", 190, |at| 28_000 + 3 * RANGE_PORTS * at, are_free)
}

/// Returns the first port for a `kvorum demo` of up to nine nodes, which also listens 1000, 2000
/// and 3000 ports higher. These ports are below those of a demo without `--port`.
pub fn free_demo_port() -> u16 {
    let are_free = |first| (0..36).all(|at| is_free(first + at % 9 + at / 9 * 1000));
    take("demo-ports", 100, |at| 2000 + 9 * at, are_free)
}

/// Returns the next usable one of `count` ports. All test processes of this user take turns through
/// one counter, in a locked file.
fn take(range: &str, count: u16, nth: fn(u16) -> u16, is_usable: fn(u16) -> bool) -> u16 {
    let path = std::env::temp_dir().join(format!("kvorum-test-{range}-{}", getuid().as_raw()));
    let counter = File::options().read(true).write(true).create(true).truncate(false).open(path);
    let counter = counter.expect("the temporary directory is writable");
    counter.lock().expect("the file can be locked");
    let mut last = [0; 2];
    counter.read_at(&mut last, 0).expect("the file is readable");
    let last = u16::from_le_bytes(last) % count;
    let at = (1..=count).map(|step| (last + step) % count).find(|at| is_usable(nth(*at)));
    let at = at.expect("there is a free port");
    counter.write_all_at(&at.to_le_bytes(), 0).expect("the file is writable");
    // Closing would not unlock it while a process that is being started holds a copy.
    counter.unlock().expect("the file is locked");
    nth(at)
}

/// Binds without listening. A process that another thread is starting briefly holds a copy of the
/// socket, and a listening copy would keep the port from its server.
fn is_free(port: u16) -> bool {
    let probe = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
        .expect("a socket");
    sockopt::set_socket_reuseaddr(&probe, true).expect("a socket option");
    bind(&probe, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).is_ok()
}
