//! Memory admission at the leader (`--memory-max`).
//!
//! The leader counts each write that is not applied yet with its encoded size, and lets only a
//! margin of such writes into the log at a time. With eviction, writers wait while the memory is
//! over the limit by that margin. Without it, they are refused at the limit.
//!
//! A command may store much more than its encoded size. That is caught where it is applied
//! (`state/apply/mod.rs`), with the limit that the leader records in each batch.

use kvorum_commands::MemoryNeed;
use kvorum_protocol::Command;
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_state::store::tier::{Pressure, Tier};

use crate::conditions::Condition;
use crate::config::{Evict, MemoryPool};
use crate::machine::Machine;
use crate::refusal::Refusal;

/// The margin is this fraction of the limit, and at least `MARGIN_BYTES_MIN`.
const MARGIN_PART: u64 = 16;
const MARGIN_BYTES_MIN: u64 = 256 << 10;

/// Returns the margin for a memory limit.
pub(crate) fn margin(memory_max: u64) -> u64 {
    (memory_max / MARGIN_PART).max(MARGIN_BYTES_MIN)
}

impl Machine {
    /// Sets the memory limit; see [`NodeConfig::memory_max`](crate::NodeConfig::memory_max).
    pub fn set_memory_max(&mut self, bytes: Option<u64>) {
        if bytes.is_none() || bytes > self.config.memory_max {
            self.refused = None;
        }
        self.config.memory_max = bytes;
        self.state.history.set_bytes_max(self.config.history_bytes_max());
    }

    /// Sets a shared memory limit, and the part of it that this node may use now.
    pub fn set_memory_pool(&mut self, pool: Option<MemoryPool>, bytes: Option<u64>) {
        self.config.memory_pool = pool;
        self.set_memory_max(bytes);
    }

    /// Returns whether eviction is expected to free memory for further writes.
    pub(crate) fn can_evict(&self) -> bool {
        let is_full = || self.config.memory_max.is_some_and(|max| self.state.bytes() as u64 > max);
        self.config.evict != Evict::None && !(self.exhausted_until.is_some() && is_full())
    }

    /// Whether the state has reached the memory limit, and eviction cannot help.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        let is_full = self.config.memory_max.is_some_and(|max| self.state.bytes() as u64 >= max);
        is_full && !self.can_evict()
    }

    /// Returns whether there is memory for a write now. If not, it has to wait or is refused.
    pub(crate) fn has_memory(
        &mut self,
        max: u64,
        may_wait: bool,
        command: &Command<'_>,
    ) -> Result<bool, Refusal> {
        // All writes share the margin, or a flood of deletes or messages would starve the others.
        if self.memory_headroom(max) == 0 && may_wait {
            return Ok(false);
        }
        let (can_evict, projected) = (self.can_evict(), self.projected_memory());
        let fits = match can_evict {
            true => projected < max.saturating_add(margin(max)),
            false => projected + command.encoded_len() as u64 <= max,
        };
        if fits {
            return Ok(true);
        }
        match MemoryNeed::of(&command.op, NEWEST) {
            MemoryNeed::None => Ok(true),
            _ if can_evict => Ok(false),
            MemoryNeed::Script if self.records_memory_limit() => Ok(true),
            // No deletion would make such a write fit.
            _ if command.encoded_len() as u64 > max => Err(Refusal::MemoryLimit),
            MemoryNeed::Script | MemoryNeed::Always => {
                self.refused = Some((self.raft.now(), self.state.bytes()));
                self.raft.health_mut().set_cause(Condition::MemoryFull, true);
                Err(Refusal::MemoryLimit)
            }
        }
    }

    /// Returns the state of tiering, for a change of its limits.
    pub fn tier_mut(&mut self) -> Option<&mut Tier> {
        self.state.store.tier.as_deref_mut()
    }

    /// Returns the pressure on `--resident-max`, as of the last tick.
    #[inline]
    #[must_use]
    pub fn tier_pressure(&self) -> Option<Pressure> {
        self.state.store.tier.as_ref()?.pressure
    }

    /// Like `has_memory`, for `--resident-max`.
    #[inline]
    pub(crate) fn has_resident_memory(
        &self,
        may_wait: bool,
        command: &Command<'_>,
    ) -> Result<bool, Refusal> {
        match self.tier_pressure() {
            None => Ok(true),
            Some(Pressure::Lag) => Ok(!may_wait),
            Some(Pressure::DiskFull) if self.needs_no_memory(command) => Ok(true),
            Some(Pressure::DiskFull) => Err(Refusal::DiskFull),
            Some(Pressure::MemoryFull) => match MemoryNeed::of(&command.op, NEWEST) {
                MemoryNeed::None => Ok(true),
                MemoryNeed::Script if self.records_memory_limit() => Ok(true),
                MemoryNeed::Script | MemoryNeed::Always => Err(Refusal::ResidentLimit),
            },
        }
    }

    /// Whether a write does not grow the data, and any cold value that it changes still fits.
    #[cold]
    pub(crate) fn needs_no_memory(&self, command: &Command<'_>) -> bool {
        let mut has_cold = false;
        self.state.needed_items(&kvorum_protocol::Request::Write(*command), &mut |item| {
            has_cold |= item.is_cold()
        });
        let store = &self.state.store;
        (!has_cold || store.tier.as_ref().is_none_or(|tier| tier.has_reserve(store)))
            && MemoryNeed::of(&command.op, NEWEST) == MemoryNeed::None
    }

    /// Returns how many more bytes of writes the margin takes.
    pub(crate) fn memory_headroom(&self, max: u64) -> u64 {
        margin(max).saturating_sub(self.pending_bytes())
    }

    /// Returns the size of the state if all admitted writes were new to it.
    pub(crate) fn projected_memory(&self) -> u64 {
        self.state.bytes() as u64 + self.pending_bytes()
    }

    /// Returns the bytes of the log that are not yet applied or not yet durable.
    fn pending_bytes(&self) -> u64 {
        let sealed = self.raft.log().uncommitted_bytes().max(self.raft.log().staged_bytes());
        (sealed + self.raft.log().unapplied_bytes() + self.raft.log().open_bytes()) as u64
    }

    fn records_memory_limit(&self) -> bool {
        Rules::of(self.proposed_version()).checks_memory_on_apply
    }

    /// Returns the limit for the batch that is sealed next. It is in terms of the data size that
    /// all nodes agree on: the present size plus the leader's headroom.
    pub(crate) fn batch_memory_limit(&self) -> MemoryLimit {
        if self.tier_pressure() == Some(Pressure::MemoryFull) && self.records_memory_limit() {
            return MemoryLimit::new(0, WhenFull::Refuse);
        }
        let Some(max) = self.config.memory_max.filter(|_| self.records_memory_limit()) else {
            return MemoryLimit::default();
        };
        let used = self.state.bytes() as u64;
        // The second margin is for what writes store beyond their encoded size.
        let with_eviction = max.saturating_add(margin(max)).max(used).saturating_add(margin(max));
        let (when_full, bound) = match self.config.evict {
            _ if !self.can_evict() => (WhenFull::Refuse, max),
            Evict::Ttl => (WhenFull::EvictVolatile, with_eviction),
            _ => (WhenFull::EvictAny, with_eviction),
        };
        let limit =
            self.state.store.databases.data_bytes().saturating_add(bound).saturating_sub(used);
        MemoryLimit::new(limit, when_full)
    }
}
