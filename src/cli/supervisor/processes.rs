//! Processes and process groups, as `/proc` shows them.

use std::collections::{BTreeSet, HashMap};

use procfs::ProcResult;
use procfs::process::{Process, Stat, all_processes};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};

/// Returns the state of this process. An id is 0 if it belongs to another PID namespace.
pub(super) fn this() -> ProcResult<Stat> {
    Process::myself()?.stat()
}

/// Returns this process, and all processes of its session by id.
fn session() -> Option<(Stat, HashMap<i32, Stat>)> {
    let this = this().ok()?;
    let all = all_processes().ok()?.flatten().flat_map(|process| process.stat());
    let members = all.filter(|process| process.session == this.session);
    let processes = members.map(|process| (process.pid, process)).collect();
    Some((this, processes))
}

/// Returns the other process groups of this session that contain descendants of this process.
///
/// A command's processes are not all in its group: `timeout`, for example, creates its own. A
/// daemon leaves the session and does not count. Zombies count, so the result is not empty even if
/// a child forks and exits during the scan.
pub(super) fn descendant_groups() -> BTreeSet<i32> {
    let Some((this, processes)) = session() else { return BTreeSet::new() };
    let is_descendant = |process: &&Stat| {
        let ancestors = std::iter::successors(Some(*process), |at| processes.get(&at.ppid));
        // Ids that are reused during the scan could form a cycle.
        ancestors.take(processes.len()).any(|ancestor| ancestor.ppid == this.pid)
    };
    let groups = processes.values().filter(is_descendant).map(|process| process.pgrp);
    groups.filter(|group| *group != this.pgrp).collect()
}

/// Whether no member of this process group has a parent in another group of the session.
pub(super) fn is_own_group_orphaned() -> bool {
    let Some((this, processes)) = session() else { return true };
    let members = processes.values().filter(|process| process.pgrp == this.pgrp);
    members.filter_map(|member| processes.get(&member.ppid)).all(|it| it.pgrp == this.pgrp)
}

/// Whether this process ignores a signal.
pub(super) fn is_ignored(signal: i32) -> bool {
    let status = Process::myself().and_then(|this| this.status());
    status.is_ok_and(|status| status.sigign >> (signal - 1) & 1 == 1)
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
