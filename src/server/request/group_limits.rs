//! Follows the limits that `CONFIG SET` has stored for all members of a group.
//!
//! A running node takes every such limit. A node that starts takes one only if its own flag is
//! still the one that the limit has replaced, so that a changed flag is never ignored.
//! Otherwise it records the limit as outdated, so that a return to the old flag does not revive it.

use kvorum_commands::{GroupLimit, Record, Setting};
use kvorum_core::{Instant, Node};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::SETTINGS;
use kvorum_state::settings::{group_limit, record};

use super::TurnContext;
use super::context::ServerContext;
use crate::discovery::store_outdated_limits;

/// The limits that a node has examined.
#[derive(Debug, Default)]
pub(super) struct GroupLimits {
    /// Each limit as the node was started with it.
    flags: Vec<Setting>,
    /// For each of them, the entry of the stored limit that replaces it.
    taken: [Option<LogIndex>; GroupLimit::NAMES.len()],
    /// The value for this node's [`Record::OutdatedLimits`], while the store has another.
    unrecorded: Option<String>,
    /// The earliest time to submit that record.
    next_record: Instant,
    /// The fingerprint of the stored settings at the last examination.
    fingerprint: Option<u64>,
    /// The last entry that was committed before the node had started.
    start: Option<LogIndex>,
}

impl ServerContext {
    /// Returns each limit as this node was started with it.
    pub fn limit_flags(&self) -> &[Setting] {
        &self.control.group_limits.flags
    }

    /// Whether this node ignores a limit, and has yet to record that.
    #[inline]
    pub fn has_unrecorded_limits(&self) -> bool {
        self.control.group_limits.unrecorded.is_some()
    }

    /// Returns the limits that have changed since the last call, and that apply to this node.
    #[inline]
    pub(super) fn take_group_limits(&mut self, node: &Node) -> Vec<Setting> {
        let limits = &mut self.control.group_limits;
        if limits.start.is_none() {
            limits.start = node.raft().first_known_commit();
        }
        let fingerprint = node.store().databases.fingerprint(SETTINGS);
        match limits.fingerprint.replace(fingerprint) {
            Some(former) if former == fingerprint => return Vec::new(),
            Some(_) => {}
            None => self.control.group_limits.flags = self.current_limits(node),
        }
        self.examine_group_limits(node)
    }

    #[cold]
    fn examine_group_limits(&mut self, node: &Node) -> Vec<Setting> {
        let GroupLimits { flags, taken, unrecorded, start, .. } = &mut self.control.group_limits;
        // The first term of a restored store removes the limits.
        if node.state().metadata.is_restored() {
            return Vec::new();
        }
        let recorded = record(node.store(), Record::OutdatedLimits(node.config().id));
        let recorded = recorded.and_then(|it| str::from_utf8(it.value()).ok()).unwrap_or_default();
        let is_recorded = |name: &str| recorded.split(' ').any(|it| it == name);
        // The groups of a machine share its limits, and may have stored different ones.
        let is_machine = self.memory_pool.is_some();
        let (mut changed, mut outdated) = (Vec::new(), Vec::new());
        for (flag, taken) in flags.iter().zip(taken) {
            let Some((index, limit)) = group_limit(node.store(), flag) else { continue };
            let name = format!("{}@{}", GroupLimit::key_of(flag), index.0);
            let is_outdated = is_recorded(&name) || limit.flag.is_some_and(|it| it != *flag);
            if start.is_some_and(|start| index > start) || !is_machine && !is_outdated {
                if taken.replace(index) != Some(index) {
                    log::info!(
                        "CONFIG SET {}: in effect for all members of the group",
                        limit.setting
                    );
                    changed.push(limit.setting);
                }
            } else if !is_machine {
                outdated.push(name);
                // The node may have taken a limit from an earlier part of its log.
                changed.extend(taken.take().map(|_| flag.clone()));
            }
        }
        *unrecorded = outdated.iter().any(|it| !is_recorded(it)).then(|| outdated.join(" "));
        changed
    }

    fn current_limits(&self, node: &Node) -> Vec<Setting> {
        vec![
            Setting::ClientOutputMax(self.buffers.output_max),
            Setting::ConnectionsMax(self.admission.connections_max),
            Setting::DatabaseLimits(node.config().database_limits.clone()),
            Setting::EvictionPolicy(node.config().evict),
            Setting::MemoryMax(self.config.memory_bytes_max),
            Setting::TrackedKeysMax(self.control.settings.tracked_keys_max),
        ]
    }
}

impl TurnContext<'_> {
    /// Submits the record of the limits that this node ignores, once it has caught up.
    #[cold]
    pub fn record_outdated_limits(&mut self) {
        let limits = &mut self.server.control.group_limits;
        let has_caught_up = limits.start.is_some_and(|start| self.node.applied() >= start);
        let (Some(value), true) = (limits.unrecorded.clone(), has_caught_up) else { return };
        let next = limits.next_record;
        self.server.control.group_limits.next_record =
            store_outdated_limits(&mut self.recorder().0, &value, next);
    }
}
