//! Replicated metadata of the state: the cluster version, the database mapping and the history ID.

use kvorum_protocol::cluster_version::{self, Rules};
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{DecodeError, LogTimeMs};

/// Encoded size in a snapshot: `u16` version, a `u8` for each database, `u48` history ID.
pub const METADATA_BYTES: usize = 24;

const HISTORY_ID_BYTES: usize = 6;

/// The history ID of a restored state, until its first term begins.
pub const RESTORED: u64 = 1;

/// The metadata of the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateMetadata {
    /// The cluster version in effect: see [`cluster_version`]. It never decreases.
    pub version: u16,
    /// Maps each client-visible database number to its index in the store. `SWAPDB` swaps two
    /// entries.
    pub places: [u8; DATABASES as usize],
    /// Distinguishes clusters that were created with the same member list, and so have the same
    /// cluster ID. It is the log time at which the first term with a history ID began. Before that,
    /// it is 0 or [`RESTORED`].
    pub history_id: u64,
}

impl Default for StateMetadata {
    fn default() -> StateMetadata {
        let places = std::array::from_fn(db_index);
        StateMetadata { version: cluster_version::OLDEST, places, history_id: 0 }
    }
}

#[inline]
fn db_index(number: usize) -> u8 {
    u8::try_from(number).expect("below DATABASES")
}

impl StateMetadata {
    /// Returns the rules of the cluster version in effect.
    #[inline(always)]
    #[must_use]
    pub const fn rules(&self) -> Rules {
        Rules::of(self.version)
    }

    /// Sets the history ID at the start of a term, unless the state has one.
    pub(crate) fn begin_history(&mut self, time: LogTimeMs) {
        if self.history_id <= RESTORED {
            let id = time.0 % (1 << (8 * HISTORY_ID_BYTES));
            self.history_id = if self.rules().has_history_id { id } else { 0 };
        }
    }

    /// Whether the state comes from a restore, and no term has begun since.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.history_id == RESTORED
    }

    /// Returns the store index of a database. Internal databases map to themselves.
    #[inline]
    #[must_use]
    pub fn db_index(&self, database: u8) -> u8 {
        self.places.get(usize::from(database)).copied().unwrap_or(database)
    }

    /// Returns the client-visible number of the database at a store index, or `None` for an
    /// internal one.
    #[inline]
    #[must_use]
    pub fn database_at(&self, db_index: u8) -> Option<u8> {
        (0..).zip(self.places).find_map(|(number, at)| (at == db_index).then_some(number))
    }

    /// Returns the state hash, given the hash of the keys and sessions. The version and the
    /// database mapping are included from cluster version 2 on.
    #[must_use]
    pub fn hash(&self, contents: u64) -> u64 {
        if !self.rules().has_commands {
            return contents;
        }
        let order = self.places.iter().fold(0, |order, db_index| order << 4 | u64::from(*db_index));
        mix(contents ^ order, u64::from(self.version) << 32 | 1)
    }

    /// Appends the encoded metadata.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.version.to_le_bytes());
        out.extend_from_slice(&self.places);
        out.extend_from_slice(&self.history_id.to_le_bytes()[..HISTORY_ID_BYTES]);
    }

    /// Reads what [`encode`](StateMetadata::encode) has written.
    ///
    /// # Errors
    /// Invalid input, or the oldest cluster version, whose snapshots have no metadata.
    pub fn decode(bytes: &[u8; METADATA_BYTES]) -> Result<StateMetadata, DecodeError> {
        let (version, rest) = bytes.split_first_chunk::<2>().expect("it is longer");
        let (places, history_id) = rest.split_first_chunk().expect("it is longer");
        let version = u16::from_le_bytes(*version);
        if !Rules::of(version).has_commands || !cluster_version::is_supported(version) {
            return Err(DecodeError::Invalid("cluster version"));
        }
        let mut sorted = *places;
        sorted.sort_unstable();
        if sorted != StateMetadata::default().places {
            return Err(DecodeError::Invalid("database mapping"));
        }
        let history_id = history_id.iter().rfold(0, |id, byte| id << 8 | u64::from(*byte));
        if history_id > RESTORED && !Rules::of(version).has_history_id {
            return Err(DecodeError::Invalid("history ID"));
        }
        Ok(StateMetadata { version, places: *places, history_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_round_trips_and_invalid_bytes_are_rejected() {
        let mut metadata = StateMetadata { version: 2, ..StateMetadata::default() };
        metadata.places.swap(0, 7);
        let mut bytes = Vec::new();
        metadata.encode(&mut bytes);
        let bytes: [u8; METADATA_BYTES] = bytes.try_into().unwrap();
        assert_eq!(StateMetadata::decode(&bytes), Ok(metadata));
        for (at, byte) in [(0, 1), (0, u8::MAX), (2, 0), (3, 16), (METADATA_BYTES - 1, 1)] {
            let mut wrong = bytes;
            wrong[at] = byte;
            assert!(StateMetadata::decode(&wrong).is_err(), "byte {at}");
        }
    }

    /// Nodes of the released version compute the same.
    #[test]
    fn version_1_adds_nothing_to_the_hash() {
        assert_eq!(StateMetadata::default().hash(7), 7);
        let second = StateMetadata { version: 2, ..StateMetadata::default() };
        let mut swapped = second;
        swapped.places.swap(1, 2);
        assert_ne!(second.hash(7), 7);
        assert_ne!(second.hash(7), swapped.hash(7));
    }
}
