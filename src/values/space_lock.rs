//! Keeps the value files from taking the space that the reserve file releases.
//!
//! A job that takes reserved space for a snapshot or a log segment holds the write lock until its
//! file is allocated. A job that returns such space holds it until the reserve is refilled. Both
//! must wait for nothing but the disk meanwhile. Value writes and the periodic resize of the
//! reserve hold the read lock.

use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};

/// The lock of the node in this process. It does not protect against other processes.
pub static FREE_SPACE: SpaceLock = SpaceLock { turnstile: Mutex::new(()), lock: RwLock::new(()) };

/// A lock on the free disk space.
#[derive(Debug, Default)]
pub struct SpaceLock {
    /// Held by a writer that waits. The spill thread reacquires the read lock immediately, which
    /// would otherwise starve that writer.
    turnstile: Mutex<()>,
    lock: RwLock<()>,
}

/// Exists from the release of space until a snapshot, a segment or the reserve has allocated it.
pub type PendingAllocation<'a> = RwLockWriteGuard<'a, ()>;

impl SpaceLock {
    /// Waits for any pending allocation, and blocks new ones until the guard is dropped.
    pub fn share(&self) -> RwLockReadGuard<'_, ()> {
        drop(self.turnstile.lock());
        self.lock.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for running value writes, and blocks new ones until the guard is dropped.
    pub fn begin_allocation(&self) -> PendingAllocation<'_> {
        let _turnstile = self.turnstile.lock();
        self.lock.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether an allocation is pending, or waits for the lock. Mock disks check this.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        matches!(self.lock.try_read(), Err(TryLockError::WouldBlock))
    }

    /// Whether a new allocation would have to wait. Mock disks check this.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        matches!(self.lock.try_write(), Err(TryLockError::WouldBlock))
    }
}
