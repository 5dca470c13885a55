//! The dirty flag: a member's durable note that it may have confirmed entries which it has not
//! synced. A member that starts with the flag is [uncertain](super::uncertainty), unless its page
//! cache has provably survived.
//!
//! The flag is stored before the first such confirmation, and is lowered only after a sync of all
//! confirmed entries. It is never lower than the member's uncertainty, so that survives clean
//! stops.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::Lsn;
use kvorum_protocol::peer::Level;

use crate::raft::Raft;
use crate::raft::local::Local;
use crate::raft::unsynced::SyncState;
use crate::time::Instant;

/// The flag stays for this long after its last use, so that an election does not rewrite it. A flag
/// that could not be stored is tried again after the same time.
const LINGER: Duration = Duration::from_secs(1);

/// The stored form of the flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirtyFlag {
    /// The fastest level at which the member may have confirmed an unsynced entry.
    pub level: Level,
    /// Whether the member still has all those entries, as long as the page cache survives.
    pub is_certain: bool,
}

impl Default for DirtyFlag {
    fn default() -> DirtyFlag {
        DirtyFlag { level: Level::Always, is_certain: true }
    }
}

/// The state of the flag. At most one change is being stored.
#[derive(Debug, Default)]
pub(super) struct FlagState {
    /// The flag on the disk. During a change, the lower of the two levels.
    stored: DirtyFlag,
    /// The next change, and whether the shell is storing the last one.
    request: Option<DirtyFlag>,
    is_storing: bool,
    /// The last record that may have been confirmed.
    confirmed: Lsn,
    lingers_until: Instant,
    retry_at: Instant,
}

impl FlagState {
    /// Creates the state from the flag that a start has found. Reading it has removed the stored
    /// certainty, so a certain member stores the flag again.
    pub fn new(found: DirtyFlag) -> FlagState {
        let is_certain = found.level == Level::Always;
        FlagState { stored: DirtyFlag { is_certain, ..found }, ..FlagState::default() }
    }

    #[inline]
    pub fn level(&self) -> Level {
        self.stored.level
    }

    /// Returns the next time after `now` at which the flag may change without an event.
    pub fn deadline(&self, wanted: Level, now: Instant) -> Instant {
        let at = if wanted < self.stored.level { self.lingers_until } else { self.retry_at };
        if at > now { at } else { Instant::NEVER }
    }
}

impl Local {
    /// Requests a change of the flag, if one is due.
    pub(super) fn update_flag(&mut self) {
        let (wanted, uncertain, now) = (self.wanted_level(), self.uncertainty.level(), self.now);
        let is_synced = self.log.synced_lsn() >= self.flag.confirmed;
        let floor = uncertain;
        inject_bug!(self, UncertaintyForgotten, floor = Level::Always);
        let flag = &mut self.flag;
        if wanted > Level::Always {
            flag.confirmed = self.log.last_lsn();
        }
        if wanted >= flag.stored.level {
            flag.lingers_until = now.after(LINGER);
        }
        let may_lower = now >= flag.lingers_until && is_synced;
        let level = wanted.max(if may_lower { floor } else { flag.stored.level });
        let next = DirtyFlag { level, is_certain: uncertain == Level::Always };
        if next != flag.stored && !flag.is_storing && now >= flag.retry_at {
            flag.request = Some(next);
            flag.is_storing = true;
            flag.stored = DirtyFlag { level: level.min(flag.stored.level), ..next };
        }
    }
}

impl SyncState<&mut Raft> {
    /// Takes the flag that the shell must store. It then calls [`flag_stored`](Self::flag_stored).
    #[inline]
    pub fn take_flag_request(&mut self) -> Option<DirtyFlag> {
        self.0.local.flag.request.take()
    }

    /// Reports the level that is now durable, or `None` after a failure.
    pub fn flag_stored(&mut self, level: Option<Level>) {
        let flag = &mut self.0.local.flag;
        flag.is_storing = false;
        match level {
            Some(level) => flag.stored.level = level,
            None => flag.retry_at = self.0.local.now.after(LINGER),
        }
    }
}
