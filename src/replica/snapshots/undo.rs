//! Notices a mass deletion since the start of the last snapshot.
//!
//! Without an archive, only the older snapshot and the log can undo a mistaken one. Full snapshots
//! are rare enough for that. Incremental ones are frequent, and the deletion itself would cause the
//! next one by freeing value files.

use kvorum_core::Node;
use kvorum_protocol::limits::DATABASES;

/// A mass deletion removes an eighth of a database, within these bounds.
const DELETED_PART: u64 = 8;
const DELETED_BYTES_MIN: u64 = 64 << 10;
const DELETED_BYTES_MAX: u64 = 32 << 20;

#[derive(Default)]
pub(super) struct Undo {
    /// The largest size of each database.
    peaks: [u64; DATABASES as usize],
    /// It stays set if clients fill the database again.
    has_deletion: bool,
}

fn sizes(node: &Node) -> impl Iterator<Item = u64> {
    (0..DATABASES).map(|database| node.store().databases.data_bytes_in(database))
}

impl Undo {
    /// Starts from the present state.
    pub fn new(node: &Node) -> Undo {
        let mut undo = Undo::default();
        undo.update(node, 0);
        undo
    }

    /// `surplus_bytes` is by how much the newest snapshot exceeds the data, which shows a deletion
    /// from before a restart.
    pub fn update(&mut self, node: &Node, surplus_bytes: u64) {
        self.has_deletion = self.has_deletion(node) || surplus_bytes >= DELETED_BYTES_MAX;
        self.peaks.iter_mut().zip(sizes(node)).for_each(|(peak, bytes)| *peak = bytes.max(*peak));
    }

    pub fn has_deletion(&self, node: &Node) -> bool {
        let is_mass = |(peak, bytes): (&u64, u64)| {
            let least = (peak / DELETED_PART).clamp(DELETED_BYTES_MIN, DELETED_BYTES_MAX);
            peak.saturating_sub(bytes) >= least
        };
        self.has_deletion || self.peaks.iter().zip(sizes(node)).any(is_mass)
    }
}
