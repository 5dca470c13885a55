//! Process statistics from `/proc`.

use std::fs::File;
use std::os::unix::fs::FileExt;

use rustix::process::{Resource, getrlimit};

/// Resource usage of this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUse {
    /// Resident set size.
    pub resident_bytes: u64,
    /// CPU time in user mode, in microseconds.
    pub cpu_user_us: u64,
    /// CPU time in the kernel, in microseconds.
    pub cpu_system_us: u64,
}

impl ProcessUse {
    /// Reads the current usage from two files in `/proc`.
    pub fn read() -> ProcessUse {
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        let (cpu_user_us, cpu_system_us) = cpu_micros(&stat).unwrap_or_default();
        let resident_bytes = resident_bytes().unwrap_or_default();
        ProcessUse { resident_bytes, cpu_user_us, cpu_system_us }
    }
}

/// Returns the number of open file descriptors and their limit. Lists every descriptor, which is
/// too slow for the reactor.
pub fn descriptors() -> (u64, u64) {
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    (open as u64, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
}

/// Returns the resident set size.
pub fn resident_bytes() -> Option<u64> {
    resident_and_shared_bytes().map(|(resident, _)| resident as u64)
}

/// Returns the resident and the file-backed bytes; see proc_pid_statm(5).
pub fn resident_and_shared_bytes() -> Option<(usize, usize)> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let bytes =
        |at| Some(statm.split(' ').nth(at)?.parse::<usize>().ok()? * rustix::param::page_size());
    bytes(1).zip(bytes(2))
}

/// Lets another thread check whether a thread makes progress.
pub struct ThreadProbe {
    /// `None` without `/proc`.
    stat: Option<File>,
    /// User and system time at the last check.
    cpu_micros: (u64, u64),
}

impl ThreadProbe {
    /// Returns a probe of the calling thread.
    pub fn current() -> ThreadProbe {
        ThreadProbe { stat: File::open("/proc/thread-self/stat").ok(), cpu_micros: (0, 0) }
    }

    /// Whether the thread is runnable, or has used CPU time since the last call. True if the
    /// kernel does not report it.
    pub fn is_running(&mut self) -> bool {
        let mut buffer = [0; 1024];
        let read = self.stat.as_ref().and_then(|file| file.read_at(&mut buffer, 0).ok());
        let stat = String::from_utf8_lossy(&buffer[..read.unwrap_or(0)]);
        let Some(cpu_micros) = cpu_micros(&stat) else { return true };
        std::mem::replace(&mut self.cpu_micros, cpu_micros) != cpu_micros || stat.contains(") R ")
    }
}

/// Returns the user and system time in a stat file; see proc_pid_stat(5), fields 14 and 15.
fn cpu_micros(stat: &str) -> Option<(u64, u64)> {
    // The process name may contain any character, but ends at the last parenthesis.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(11);
    let mut micros = || {
        let ticks: u64 = fields.next()?.parse().ok()?;
        Some(ticks * 1_000_000 / rustix::param::clock_ticks_per_second())
    };
    Some((micros()?, micros()?))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_blocked_thread_is_not_running() {
        assert!(ThreadProbe::current().is_running());
        let ((sender, probes), (release, blocked)) = (channel(), channel::<()>());
        let thread = std::thread::spawn(move || {
            sender.send(ThreadProbe::current()).unwrap();
            blocked.recv().unwrap_err();
        });
        let (mut probe, start) = (probes.recv().unwrap(), std::time::Instant::now());
        while probe.is_running() {
            assert!(start.elapsed().as_secs() < 60, "the thread never counts as blocked");
            std::thread::yield_now();
        }
        drop(release);
        thread.join().unwrap();
    }
}
