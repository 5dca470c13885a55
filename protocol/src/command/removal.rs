//! The log entry with which the leader expires or evicts keys.
//!
//! ```text
//! u8 reason, u32 count, then for each    u8 database, u16 key_length, u64 version, key
//! ```
//!
//! A key is kept if it was rewritten after the leader selected it, since its version then differs.
//! An expiry also skips a key that has not expired by the entry's log time.
//!
//! From cluster version 4 on, the empty key of the lease database records a pause of the leader.
//! Its `version` field holds the log time at which the pause began.

use crate::error::DecodeError;
use crate::limits::{DATABASES, LEASES};
use crate::types::{LogIndex, LogTimeMs};

const KEY_HEAD_BYTES: usize = 11;

/// Why the keys are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The keys expired. Without keys, the entry only advances log time.
    Ended,
    /// The keys are evicted to free memory (`--evict`).
    Evicted,
}

/// One key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removed<'a> {
    /// The key's database. [`LEASES`] denotes a lease, which is removed with its keys.
    pub database: u8,
    /// The entry that last changed it.
    pub version: LogIndex,
    /// The key, or a lease's id.
    pub key: &'a [u8],
}

/// The names of orders, which no lease has.
const REWIND: &[u8] = b"\xffrewind";
const SKIP: &[u8] = b"\xffskip";

impl Removed<'_> {
    /// Returns the record of a pause that began at `since` and lasted until this entry.
    #[must_use]
    pub fn pause(since: LogTimeMs) -> Removed<'static> {
        Removed { database: LEASES, version: LogIndex(since.0), key: b"" }
    }

    /// Returns when the pause began, if this is the record of one.
    #[must_use]
    pub fn paused_since(&self) -> Option<LogTimeMs> {
        (self.database == LEASES && self.key.is_empty()).then_some(LogTimeMs(self.version.0))
    }

    /// Returns the order to set log time back to `time`.
    #[must_use]
    pub fn rewind(time: LogTimeMs) -> Removed<'static> {
        Removed { database: LEASES, version: LogIndex(time.0), key: REWIND }
    }

    /// Returns the order to advance the etcd revision by `count`, after a restore.
    #[must_use]
    pub fn skip_revisions(count: u64) -> Removed<'static> {
        Removed { database: LEASES, version: LogIndex(count), key: SKIP }
    }

    /// Returns the number of revisions, if this is such an order.
    #[must_use]
    pub fn skipped_revisions(&self) -> Option<u64> {
        (self.database == LEASES && self.key == SKIP).then_some(self.version.0)
    }

    /// Returns the new log time, if this is the order to [rewind](Removed::rewind) it.
    #[must_use]
    pub fn rewinds_to(&self) -> Option<LogTimeMs> {
        (self.database == LEASES && self.key == REWIND).then_some(LogTimeMs(self.version.0))
    }
}

/// A validated, encoded list of keys to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal<'a> {
    bytes: &'a [u8],
}

impl<'a> Removal<'a> {
    /// Checks that `bytes` is exactly one list.
    ///
    /// # Errors
    /// Inconsistent lengths, an unknown reason, or a database that does not exist.
    pub fn decode(bytes: &'a [u8]) -> Result<Removal<'a>, DecodeError> {
        let (&[reason, c0, c1, c2, c3], mut rest) =
            bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
        if reason > 1 {
            return Err(DecodeError::Invalid("reason of a removal"));
        }
        for _ in 0..u32::from_le_bytes([c0, c1, c2, c3]) {
            let removed;
            (removed, rest) = take(rest).ok_or(DecodeError::Truncated)?;
            if removed.database >= DATABASES && removed.database != LEASES {
                return Err(DecodeError::Invalid("database"));
            }
        }
        if rest.is_empty() { Ok(Removal { bytes }) } else { Err(DecodeError::TrailingBytes) }
    }

    /// Encodes a list into `out`, which must be empty.
    ///
    /// # Panics
    /// If a key's length exceeds `u16`. Keys are bounded by `KEY_BYTES_MAX`.
    pub fn encode<'k>(
        reason: Reason,
        keys: impl Iterator<Item = Removed<'k>>,
        out: &'a mut Vec<u8>,
    ) -> Removal<'a> {
        out.extend_from_slice(&[u8::from(reason == Reason::Evicted), 0, 0, 0, 0]);
        let mut count = 0_u32;
        for Removed { database, version, key } in keys {
            let length = u16::try_from(key.len()).expect("keys are bounded by KEY_BYTES_MAX");
            out.push(database);
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(&version.0.to_le_bytes());
            out.extend_from_slice(key);
            count += 1;
        }
        out[1..5].copy_from_slice(&count.to_le_bytes());
        Removal { bytes: out }
    }

    /// Returns why the keys are removed.
    #[must_use]
    pub fn reason(&self) -> Reason {
        if self.bytes[0] == 0 { Reason::Ended } else { Reason::Evicted }
    }

    /// The encoded list.
    #[must_use]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = Removed<'a>> + use<'a> {
        let mut rest = &self.bytes[5..];
        std::iter::from_fn(move || {
            let removed;
            (removed, rest) = take(rest)?;
            Some(removed)
        })
    }
}

fn take(bytes: &[u8]) -> Option<(Removed<'_>, &[u8])> {
    let (&[database, low, high, version @ ..], rest) =
        bytes.split_first_chunk::<KEY_HEAD_BYTES>()?;
    let (key, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes([low, high])))?;
    Some((Removed { database, version: LogIndex(u64::from_le_bytes(version)), key }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_round_trips_and_truncations_are_rejected() {
        for (reason, count) in [(Reason::Ended, 0), (Reason::Evicted, 2)] {
            let keys = [
                Removed { database: 0, version: LogIndex(7), key: b"" },
                Removed { database: 15, version: LogIndex(1 << 40), key: b"key" },
            ];
            let mut bytes = Vec::new();
            let removal = Removal::encode(reason, keys[..count].iter().copied(), &mut bytes);
            assert_eq!(removal.reason(), reason);
            assert_eq!(removal.iter().collect::<Vec<_>>(), keys[..count]);
            assert_eq!(Removal::decode(removal.as_bytes()), Ok(removal));
            for length in 0..bytes.len() {
                assert!(Removal::decode(&bytes[..length]).is_err(), "length {length}");
            }
        }
    }
}
