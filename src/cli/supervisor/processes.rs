//! Processes and process groups, as `/proc` shows them.

use std::collections::{BTreeSet, HashMap};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};

/// The start of `/proc/PID/stat`. An id is 0 if it belongs to another PID namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    id: i32,
    parent: i32,
    pub(super) group: i32,
    session: i32,
}

impl Process {
    pub(super) fn this() -> io::Result<Process> {
        let process = Process::parse(&fs::read("/proc/self/stat")?);
        process.ok_or_else(|| io::Error::other("cannot parse /proc/self/stat"))
    }

    fn parse(stat: &[u8]) -> Option<Process> {
        let stat = String::from_utf8_lossy(stat);
        // The name between the id and the state may contain spaces and parentheses.
        let (id, rest) = (stat.split_once(' ')?.0, stat.rsplit_once(") ")?.1);
        let mut numbers = rest.split(' ').skip(1).map(|word| word.parse().ok());
        let (parent, group, session) = (numbers.next()??, numbers.next()??, numbers.next()??);
        Some(Process { id: id.parse().ok()?, parent, group, session })
    }
}

/// Returns this process, and all processes of its session by id.
fn session() -> Option<(Process, HashMap<i32, Process>)> {
    let this = Process::this().ok()?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let processes = entries
        .filter(|entry| entry.file_name().as_encoded_bytes()[0].is_ascii_digit())
        .filter_map(|entry| Process::parse(&fs::read(entry.path().join("stat")).ok()?))
        .filter(|process| process.session == this.session);
    Some((this, processes.map(|process| (process.id, process)).collect()))
}

/// Returns the other process groups of this session that contain descendants of this process.
///
/// A command's processes are not all in its group: `timeout`, for example, creates its own. A
/// daemon leaves the session and does not count. Zombies count, so the result is not empty even if
/// a child forks and exits during the scan.
pub(super) fn descendant_groups() -> BTreeSet<i32> {
    let Some((this, processes)) = session() else { return BTreeSet::new() };
    let is_descendant = |process: &&Process| {
        let ancestors = std::iter::successors(Some(*process), |at| processes.get(&at.parent));
        // Ids that are reused during the scan could form a cycle.
        ancestors.take(processes.len()).any(|ancestor| ancestor.parent == this.id)
    };
    let groups = processes.values().filter(is_descendant).map(|process| process.group);
    groups.filter(|group| *group != this.group).collect()
}

/// Whether no member of this process group has a parent in another group of the session.
pub(super) fn is_own_group_orphaned() -> bool {
    let Some((this, processes)) = session() else { return true };
    let members = processes.values().filter(|process| process.group == this.group);
    members.filter_map(|member| processes.get(&member.parent)).all(|it| it.group == this.group)
}

/// Whether this process ignores a signal.
pub(super) fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

/// Sends a signal to a process group, which may be empty by now.
pub(super) fn signal_group(group: i32, signal: Signal) {
    let _ = match Pid::from_raw(group) {
        None => return,
        // kill(2) takes group 1 for all processes. In a container, the owner can be process 1.
        Some(Pid::INIT) => kill_process(Pid::INIT, signal),
        Some(group) => kill_process_group(group, signal),
    };
}

pub(super) fn is_group_empty(group: i32) -> bool {
    Pid::from_raw(group).is_none_or(|group| test_kill_process_group(group) == Err(Errno::SRCH))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_may_contain_anything() {
        let expected = Process { id: 12, parent: 3, group: 4, session: 5 };
        assert_eq!(Process::parse(b"12 (a) S 1 \xff) R 3 4 5 0 -1"), Some(expected));
        assert_eq!(Process::parse(b""), None);
    }
}
