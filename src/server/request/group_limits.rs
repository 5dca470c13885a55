//! Follows the limits that `CONFIG SET` has stored for all members of a group.
//!
//! A running node takes every such limit. A node that starts takes one only if its own flag is
//! still the one that the limit has replaced, so that a changed flag is never ignored.

use kvorum_commands::Setting;
use kvorum_core::Node;
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::SETTINGS;
use kvorum_state::settings::group_limit;

use super::context::ServerContext;

/// The limits that a node has examined.
#[derive(Debug, Default)]
pub(super) struct GroupLimits {
    /// Each limit as the node was started with it.
    flags: Vec<Setting>,
    /// The entry of the latest examined limit.
    examined: LogIndex,
    /// The fingerprint of the stored settings at that time.
    fingerprint: Option<u64>,
    /// The last entry that was committed before the node had started.
    start: Option<LogIndex>,
}

impl ServerContext {
    /// Returns each limit as this node was started with it.
    pub fn limit_flags(&self) -> &[Setting] {
        &self.control.group_limits.flags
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
        let GroupLimits { flags, examined, start, .. } = &mut self.control.group_limits;
        let (former, mut taken) = (*examined, Vec::new());
        for flag in flags.iter() {
            let stored = group_limit(node.store(), flag).filter(|(index, _)| *index > former);
            let Some((index, limit)) = stored else { continue };
            *examined = index.max(*examined);
            // The groups of a machine share its limits, and may have stored different ones.
            let is_kept = self.memory_pool.is_none() && limit.flag.is_none_or(|it| it == *flag);
            if is_kept || start.is_some_and(|start| index > start) {
                taken.push(limit.setting);
            }
        }
        taken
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
