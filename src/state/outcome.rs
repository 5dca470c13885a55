//! The result of applying an entry.

use kvorum_protocol::LogIndex;

/// The result of a write, and the entry that produced it. A retried write takes effect at its first
/// applied entry, whose outcome answers all attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    /// The entry that took effect.
    pub version: LogIndex,
    /// The result.
    pub applied: Applied,
}

/// The result of applying an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// No result: a no-op or a membership change.
    Nothing,
    /// Values were stored, or a session was opened.
    Written,
    /// This many keys were removed.
    Deleted(u32),
    /// A command or transaction replied `OK`. Every reply stays in
    /// [`State::reply`](super::State::reply) until the next entry is applied.
    RepliedOk,
    /// A command or transaction replied null.
    RepliedNull,
    /// A command or transaction replied with a 32-bit integer.
    RepliedNumber(i32),
    /// Any other reply. It is stored separately if a retry may need it.
    Replied,
    /// Not applied: the session has expired or is unknown.
    SessionExpired,
    /// Not applied: the sequence number is below the session's window, so it may be a retry.
    SequenceTooOld,
    /// Not applied: the memory is full. A session does not record this outcome.
    MemoryFull,
    /// Not applied: a move has fenced a slot. A session does not record this outcome.
    Fenced,
    /// Not applied: an import follows a Redis. A session does not record this outcome.
    ReadOnly,
    /// Not applied: another group owns this slot.
    Moved(u16),
}
