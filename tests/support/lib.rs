//! Internal crate, no stable API. Shared test helpers: server processes in their own directories,
//! clients, system call fault injection and small disks.
//!
//! Helpers wait for an event or a condition, never for a fixed time, and panic after [`PATIENCE`].

#![allow(
    missing_docs,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "only tests use this crate"
)]

pub mod browser;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod disk;
pub mod history;
pub mod http;
pub mod linearizable;
pub mod log_workload;
pub mod memory_disk;
pub mod mirror;
pub mod mock;
pub mod package;
pub mod ports;
pub mod process;
pub mod production;
#[path = "../../src/commands/tests/beside_redis/programs.rs"]
mod programs;
#[path = "../../src/commands/tests/beside_redis/server.rs"]
pub mod redis;
pub mod register;
pub mod replica;
pub mod resources;
pub mod resp;
pub mod server;
pub mod snapshot_workload;
pub mod store;
pub mod strace;
pub mod terminal;
pub mod witnesses;

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::process::Run as _;
pub use self::programs::program;

/// How long anything may take before the test gives up. Far above what it takes on a busy machine:
/// no test is about speed.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The end of the patience that begins now.
pub fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

/// Looks again and again until there is something to see: what other processes do among themselves
/// they announce to nobody here.
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = deadline();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "in vain: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Raises a flag when it is dropped, also in a panic: for threads that run until it is raised.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Says that something was not tested because this machine does not allow it. `tests/run` counts
/// these lines, so the test harness must not swallow them.
pub fn skipped(what: &str, reason: &str) {
    let line = format!("SKIPPED {what}: this machine does not allow it: {reason}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Whether the machine allows what the test needs that asks, as an attempt has shown. Where it does
/// not, says that the test is skipped: it should end.
fn is_allowed(attempt: Result<(), String>) -> bool {
    let Err(reason) = attempt else { return true };
    skipped(std::thread::current().name().unwrap_or("a test"), &reason);
    false
}

/// Runs a tool of the system to its end, and panics with what it said when it fails.
pub fn tool(program: &str, arguments: &[&str]) {
    try_tool(program, arguments).unwrap_or_else(|reason| panic!("{reason}"));
}

/// Runs a tool of the system to its end.
///
/// # Errors
/// What it said when it failed.
pub fn try_tool(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).run();
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(format!("{program} {arguments:?} ({}): {}", output.status, said.trim()))
}

/// Whether the searches that have a short form run in full, as they do in `.ci/run --full`.
pub fn is_exhaustive() -> bool {
    std::env::var_os("TEST_EXHAUSTIVE").is_some()
}
