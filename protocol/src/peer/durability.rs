//! The DURABILITY frame, with which members confirm entries before they have synced them.

use super::frame::kind;
use super::wire::{fields, leader_term, put};
use crate::error::DecodeError;
use crate::types::{LogIndex, Term};

/// The condition under which an entry is committed, from the safest to the fastest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// A majority of the voters has synced it.
    #[default]
    Always,
    /// Or all voters have written it to their kernel.
    Replicated,
    /// Or a majority has written it to its kernel.
    Relaxed,
}

impl Level {
    /// All levels, in the order of their numbers.
    pub const ALL: [Level; 3] = [Level::Always, Level::Replicated, Level::Relaxed];

    /// Returns the name in STATUS and in the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["always", "replicated", "relaxed"][self as usize]
    }
}

/// A DURABILITY frame. Losing one costs only time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durability {
    /// The sender's term, or the term of a pre-vote.
    pub term: Term,
    /// The level that the notice refers to.
    pub level: Level,
    /// The purpose of the frame.
    pub notice: Notice,
}

/// The purpose of a [`Durability`] frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Follows a member's ACK, and confirms entries at the level.
    Progress {
        /// The level of the member's `--fsync`.
        setting: Level,
        /// The level at which it may have lost entries.
        uncertainty: Level,
        /// The last entry that it confirms.
        written: LogIndex,
        /// Its clients wait until the members have synced this entry.
        wanted: LogIndex,
        /// A random ID of its process while it is uncertain, and otherwise 0.
        start: u64,
    },
    /// The leader commits entries at the level.
    Policy {
        /// The member should sync this entry at once.
        wanted: LogIndex,
        /// The member's `start`, or 0.
        start: u64,
        /// That process is certain once it has synced this entry.
        target: LogIndex,
    },
    /// A granted vote of a voter that may have lost entries which it has confirmed at the level.
    Vote {
        /// The end of its log before a repair, if the candidate lacks that entry. Otherwise 0.
        claim: LogIndex,
    },
    /// Such a pre-vote.
    PreVote {
        /// As in a vote.
        claim: LogIndex,
    },
}

impl Durability {
    /// Appends the frame to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (purpose, levels, [index, wanted, start]) = match self.notice {
            Notice::Progress { setting, uncertainty, written, wanted, start } => {
                (0, setting as u8 | (uncertainty as u8) << 2, [written.0, wanted.0, start])
            }
            Notice::Policy { wanted, start, target } => (1, 0, [target.0, wanted.0, start]),
            Notice::Vote { claim } => (2, 0, [claim.0, 0, 0]),
            Notice::PreVote { claim } => (3, 0, [claim.0, 0, 0]),
        };
        let flags = purpose | (self.level as u8) << 2 | levels << 4;
        put(out, kind::DURABILITY, flags, &[self.term.0, index, wanted, start], 0);
    }

    /// Decodes the flags and the body of a frame.
    #[inline]
    pub(super) fn decode(flags: u8, body: &[u8]) -> Result<Durability, DecodeError> {
        let level = |bits: u8| {
            Level::ALL.get(usize::from(bits)).copied().ok_or(DecodeError::Invalid("frame flags"))
        };
        let (setting, uncertainty) = (level(flags >> 4 & 3)?, level(flags >> 6)?);
        let level = level(flags >> 2 & 3)?;
        let [term, index, wanted, start] = fields(body)?;
        let (index, wanted) = (LogIndex(index), LogIndex(wanted));
        let notice = match (flags & 3, flags >> 4, wanted.0, start) {
            (0, ..) => Notice::Progress { setting, uncertainty, written: index, wanted, start },
            (1, 0, ..) => Notice::Policy { wanted, start, target: index },
            (2, 0, 0, 0) => Notice::Vote { claim: index },
            (3, 0, 0, 0) => Notice::PreVote { claim: index },
            _ => return Err(DecodeError::Invalid("unused field")),
        };
        Ok(Durability { term: leader_term(term)?, level, notice })
    }
}
