//! How much CPU time processes use, from `/proc` (proc(5), Linux).

use std::collections::HashMap;
use std::net::SocketAddr;

use procfs::net::{TcpState, tcp, tcp6};
use procfs::process::{FDTarget, Process, Task, all_processes};

/// The CPU time of every thread of some processes at one moment.
#[derive(Clone, Debug, Default)]
pub struct CpuTimes {
    /// Nanoseconds, by thread id.
    threads: HashMap<i32, u64>,
}

/// How much CPU time was used between two moments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuUse {
    /// By all threads together, in nanoseconds.
    pub total_ns: u64,
    /// By the thread that used the most.
    pub busiest_thread_ns: u64,
}

impl CpuTimes {
    /// Reads the times of the processes with these ids. A process that is gone has none.
    #[must_use]
    pub fn read(pids: &[u32]) -> CpuTimes {
        let processes = pids.iter().flat_map(|pid| Process::new(pid.cast_signed()));
        let tasks = processes.flat_map(|process| process.tasks()).flatten().flatten();
        let threads = tasks.filter_map(|task| Some((task.tid, thread_ns(&task)?))).collect();
        CpuTimes { threads }
    }

    /// Returns the CPU time used since `earlier`, or `None` if it cannot be read. Threads that
    /// ended in between are not counted.
    #[must_use]
    pub fn since(&self, earlier: &CpuTimes) -> Option<CpuUse> {
        let used = |(id, ns): (&i32, &u64)| {
            ns.saturating_sub(earlier.threads.get(id).copied().unwrap_or(0))
        };
        let busiest_thread_ns = self.threads.iter().map(used).max()?;
        Some(CpuUse { total_ns: self.threads.iter().map(used).sum(), busiest_thread_ns })
    }
}

/// Nanoseconds on a CPU: from `schedstat` where the kernel keeps it, else in ticks from `stat`.
fn thread_ns(task: &Task) -> Option<u64> {
    let exact = task.schedstat().ok().map(|it| it.sum_exec_runtime);
    exact.filter(|ns| *ns > 0).or_else(|| {
        let stat = task.stat().ok()?;
        Some((stat.utime + stat.stime) * 1_000_000_000 / procfs::ticks_per_second())
    })
}

/// The process that listens on this loopback address; `None` when the address is elsewhere, or
/// the process is another user's.
#[must_use]
pub fn find_listener(address: SocketAddr) -> Option<u32> {
    if !address.ip().is_loopback() {
        return None;
    }
    let mut sockets = [tcp, tcp6].into_iter().flat_map(|table| table()).flatten();
    let listener = sockets
        .find(|it| it.state == TcpState::Listen && it.local_address.port() == address.port())?;
    let owner = all_processes().ok()?.flatten().find(|process| {
        let mut descriptors = process.fd().into_iter().flatten().flatten();
        descriptors.any(|it| it.target == FDTarget::Socket(listener.inode))
    })?;
    Some(owner.pid.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_listener_of_this_process_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(find_listener(listener.local_addr().unwrap()), Some(std::process::id()));
        assert_eq!(find_listener("192.0.2.1:80".parse().unwrap()), None);
    }

    #[test]
    fn cpu_time_grows_with_work() {
        let pid = [std::process::id()];
        let before = CpuTimes::read(&pid);
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        loop {
            let used = CpuTimes::read(&pid).since(&before).expect("this process exists");
            if used.total_ns > 0 && used.busiest_thread_ns > 0 {
                break;
            }
            assert!(std::time::Instant::now() < deadline, "no CPU time in ten seconds of work");
        }
    }

    #[test]
    fn missing_processes_have_no_cpu_times() {
        let none = CpuTimes::read(&[]);
        assert_eq!(none.since(&none), None);
    }
}
