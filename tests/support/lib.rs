//! Shared test helpers: server processes in their own directories, clients, system call fault
//! injection and small disks.
//!
//! Internal crate, no stable API.
//!
//! Helpers wait for an event or a condition, never for a fixed time, and panic after [`PATIENCE`].

#![allow(
    missing_docs,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "only tests use this crate"
)]

pub mod browser;
pub mod bucket;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod consul;
pub mod counters;
pub mod disk;
pub mod driver;
pub mod history;
pub mod http;
pub mod linearizable;
pub mod log_workload;
pub mod machines;
pub mod memory_disk;
pub mod memory_volume;
pub mod mirror;
pub mod mock;
pub mod namespace;
pub mod package;
pub mod ports;
pub mod process;
pub mod production;
pub mod redis;
pub mod redis_stack;
pub mod register;
pub mod relay;
pub mod replica;
pub mod resources;
pub mod resp;
pub mod server;
pub mod snapshot_workload;
pub mod store;
pub mod strace;
pub mod terminal;
pub mod vault;
pub mod witnesses;

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::process::Run as _;

/// The timeout of every wait. It is generous even for a busy machine, since no test measures speed.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the time at which a wait that starts now times out.
pub fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

/// Polls until `look` returns a value. Panics with `what` after [`PATIENCE`].
pub fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    poll(Duration::from_millis(2), what, look)
}

/// Like [`until`], with `interval` between the attempts.
pub fn poll<T>(interval: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = deadline();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(interval);
    }
}

/// Sets a stop flag on drop, so that a test's threads end even if it panics.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Reports a test that this machine cannot run. The line bypasses the harness's output capture,
/// because `tests/run` counts it.
pub fn skipped(what: &str, reason: &str) {
    let line = format!("SKIPPED {what}: this machine does not allow it: {reason}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Returns whether a probe for a required feature has succeeded. If not, reports the calling test
/// as skipped.
pub fn is_allowed(attempt: Result<(), String>) -> bool {
    let Err(reason) = attempt else { return true };
    skipped(std::thread::current().name().unwrap_or("a test"), &reason);
    false
}

/// Returns the path of the executable `name` in the conda-forge environment `prefix`, such as
/// `program("redis8", "redis-server")`. If it is missing, reports the test as skipped.
pub fn program(prefix: &str, name: &str) -> Option<String> {
    let directory = std::env::var_os("TEST_PROGRAMS");
    let path = directory.map(|it| Path::new(&it).join(prefix).join("bin").join(name));
    let found = path.filter(|path| path.exists()).map(|path| path.display().to_string());
    if found.is_none() {
        is_allowed(Err(format!("it lacks {prefix}, which `tests/install --all` installs")));
    }
    found
}

/// Runs a system tool, and panics with its standard error if it fails.
pub fn tool(program: &str, arguments: &[&str]) {
    try_tool(program, arguments).unwrap_or_else(|reason| panic!("{reason}"));
}

/// Runs a system tool.
///
/// # Errors
/// The tool's exit status and standard error.
pub fn try_tool(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).run();
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    Err(format!("{program} {arguments:?} ({}): {}", output.status, printed.trim()))
}

/// Whether the searches that have a short form run in full, as they do in `.ci/run --full`.
pub fn is_exhaustive() -> bool {
    std::env::var_os("TEST_EXHAUSTIVE").is_some()
}
