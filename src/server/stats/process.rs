//! Process statistics from `/proc`.

use std::fs::File;
use std::os::unix::fs::FileExt;

use procfs::FromRead as _;
use procfs::process::{Stat, StatM};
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
        let stat = Stat::from_file("/proc/self/stat");
        let (cpu_user_us, cpu_system_us) = stat.as_ref().map(cpu_micros).unwrap_or_default();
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
    let statm = StatM::from_file("/proc/self/statm").ok()?;
    let bytes = |pages| usize::try_from(pages * procfs::page_size()).ok();
    bytes(statm.resident).zip(bytes(statm.shared))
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
        let Ok(stat) = Stat::from_read(&buffer[..read.unwrap_or(0)]) else { return true };
        let now = cpu_micros(&stat);
        std::mem::replace(&mut self.cpu_micros, now) != now || stat.state == 'R'
    }
}

/// Returns the user and the system time.
fn cpu_micros(stat: &Stat) -> (u64, u64) {
    let micros = |ticks| ticks * 1_000_000 / procfs::ticks_per_second();
    (micros(stat.utime), micros(stat.stime))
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
