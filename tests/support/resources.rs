//! A process's resource usage, read from proc(5).

use std::time::Duration;

/// Resident memory in bytes.
pub fn resident_bytes(pid: u32) -> usize {
    status(pid, "VmRSS:")
}

/// Peak resident memory in bytes.
pub fn resident_bytes_max(pid: u32) -> usize {
    status(pid, "VmHWM:")
}

fn status(pid: u32, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("it has the line");
    line.trim().trim_end_matches(" kB").parse::<usize>().expect("a number") << 10
}

/// Total user and system CPU time of all threads.
pub fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    // The name of the program may hold anything, but the last parenthesis closes it.
    let (_, fields) = stat.rsplit_once(") ").expect("it has a name");
    let ticks: u64 = fields.split(' ').skip(11).take(2).map(|n| n.parse::<u64>().unwrap()).sum();
    Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
}

/// Counts the open descriptors, including sockets.
pub fn open_files(pid: u32) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").count()
}

/// Counts the open sockets, which unlike files do not vary with the log's segments.
pub fn open_sockets(pid: u32) -> usize {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").flatten();
    // Skips descriptors that were closed after the listing.
    let targets = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

/// Whether a signal has stopped every thread of it.
pub fn is_stopped(pid: u32) -> bool {
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
    threads.all(|thread| {
        // A thread may have ended by now.
        let stat = std::fs::read_to_string(thread.expect("it runs").path().join("stat"));
        let state = stat.ok().and_then(|stat| Some(stat.rsplit_once(") ")?.1.as_bytes()[0]));
        matches!(state, None | Some(b'T' | b't'))
    })
}
