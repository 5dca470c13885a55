//! The replies of pops, which a session keeps in the replicated state.
//!
//! A popped element exists only in its reply, so the [cache](crate::replies) of other
//! replies, which evicts and is not in snapshots, could lose it. From cluster version 6 on, a
//! session with a window of 1 keeps the reply of a pop until its next write, which acknowledges the
//! reply. A pop whose reply does not fit is refused before it removes anything.
//!
//! Other replies stay in the cache for two reasons. Some differ between nodes, as a page of `SCAN`
//! in a transaction does. And most commands write before they reply, so they could not be refused.

use kvorum_collections::ELEMENT_BYTES_MAX;
use kvorum_protocol::LogIndex;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::KEY_BYTES_MAX;

use super::{Known, Session};
use crate::digest;
use crate::outcome::{Applied, ApplyResult};

/// A reply of this size always fits. The number of sessions bounds their sum.
const SHORT_BYTES_MAX: usize = 4096;

/// The limit of one reply, and the error for a longer one. The largest element fits, with its key.
const ONE: (usize, &[u8]) = (
    65 << 20,
    b"-ERR the reply is over the limit of 65 MiB for a pop in a session; \
    pop fewer elements at once\r\n",
);
const _: () = assert!(ELEMENT_BYTES_MAX + KEY_BYTES_MAX + 1024 <= ONE.0);

/// The same before cluster version 11.
const OLD_ONE: (usize, &[u8]) = (
    17 << 20,
    b"-ERR the reply is over the limit of 17 MiB for a pop in a session; \
    pop fewer elements at once\r\n",
);

fn one(cluster_version: u16) -> (usize, &'static [u8]) {
    if Rules::of(cluster_version).has_large_elements { ONE } else { OLD_ONE }
}

/// A longer reply fits only while all replies together stay within this size.
const ALL_BYTES_MAX: usize = 256 << 20;

/// Returns the size of all replies above which a reply within its own limit may not fit.
#[inline]
pub(super) fn crowded_bytes(cluster_version: u16) -> usize {
    ALL_BYTES_MAX - one(cluster_version).0
}

/// The longest stored reply. The framing and the score of the last element can exceed the limit.
pub(super) const STORED_BYTES_MAX: usize = ONE.0 + 1024;

const NO_SPACE: &[u8] =
    b"-TRYAGAIN the unacknowledged replies of pops have reached their limit of \
    256 MiB; try again later\r\n";

impl Session {
    /// Whether the session keeps the replies of its pops under a cluster version.
    #[must_use]
    pub fn keeps_pops(&self, cluster_version: u16) -> bool {
        self.window == 1 && Rules::of(cluster_version).sessions_keep_pops
    }
}

/// Returns the state hash term of the reply that the session `id` keeps.
pub(super) fn term(id: LogIndex, reply: &[u8]) -> u64 {
    digest::item(digest::key(&[]), id, reply)
}

impl Known<'_> {
    /// Returns the reply of a pop that was applied before.
    #[must_use]
    pub fn kept_reply(&self) -> Option<&[u8]> {
        self.session.reply.as_deref()
    }

    /// Whether the session [keeps the replies of pops](Session::keeps_pops).
    #[inline]
    #[must_use]
    pub fn keeps_pops(&self, cluster_version: u16) -> bool {
        self.session.keeps_pops(cluster_version)
    }

    /// Returns the bytes that the reply of a pop may take, and the error for a longer one.
    #[must_use]
    pub fn reply_limit(&self, cluster_version: u16) -> (usize, &'static [u8]) {
        let one = one(cluster_version);
        match ALL_BYTES_MAX.saturating_sub(self.sums.reply_bytes) {
            left if left >= one.0 => one,
            left => (left.max(SHORT_BYTES_MAX), NO_SPACE),
        }
    }

    /// Records the outcome and the reply of a pop. A refusal is final too, or a delayed duplicate
    /// could pop an element for a client that has moved on.
    pub fn note_pop(self, outcome: ApplyResult, reply: &[u8]) {
        if outcome.applied == Applied::Replied {
            self.sums.reply_bytes += reply.len();
            self.sums.digest.add(term(LogIndex(self.name.session), reply));
            self.session.reply = Some(reply.into());
        }
        self.note(outcome);
    }
}

#[cfg(test)]
mod tests;
