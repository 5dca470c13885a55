//! What the kernel knows of this process.

use rustix::process::{Resource, getrlimit};

/// What it uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUse {
    /// Bytes in memory.
    pub resident_bytes: u64,
    /// CPU time in user mode, in microseconds.
    pub cpu_user_us: u64,
    /// CPU time in the kernel, in microseconds.
    pub cpu_system_us: u64,
}

impl ProcessUse {
    /// As it is now: two files to read.
    pub fn read() -> ProcessUse {
        let (cpu_user_us, cpu_system_us) = cpu_micros().unwrap_or_default();
        let resident_bytes = resident_bytes().unwrap_or_default();
        ProcessUse { resident_bytes, cpu_user_us, cpu_system_us }
    }
}

/// Descriptors that are open, and how many may be. Takes a look at each: not for the reactor.
pub fn descriptors() -> (u64, u64) {
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    (open as u64, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
}

/// See proc_pid_statm(5).
fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// User and system time of the process; see proc_pid_stat(5), fields 14 and 15.
fn cpu_micros() -> Option<(u64, u64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the process may hold anything, but the last parenthesis closes it.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(11);
    let mut micros = || {
        let ticks: u64 = fields.next()?.parse().ok()?;
        Some(ticks * 1_000_000 / rustix::param::clock_ticks_per_second())
    };
    Some((micros()?, micros()?))
}
