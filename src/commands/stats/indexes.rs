//! The figures of the search indexes, for `INFO search` and the metrics.

use xxhash_rust::xxh3::xxh3_64;

/// The most bytes of a name that its label shows.
const NAME_BYTES_MAX: usize = 64;

/// One search index on this node.
#[derive(Clone, Debug)]
pub struct IndexFacts {
    /// The [label](IndexFacts::label_of) of its name.
    pub label: String,
    /// The number of its documents.
    pub documents: u64,
    /// Its estimated memory.
    pub bytes: u64,
    /// The progress of its build, from 0 to 1.
    pub built: f64,
    /// Whether it has paused for lack of memory.
    pub is_paused: bool,
    /// Whether writers of this node wait for the backlog of the indexes.
    pub throttles_writes: bool,
    /// The changed keys that it has yet to read.
    pub pending: u64,
    /// How often a document could not be indexed.
    pub failures: u64,
}

impl IndexFacts {
    /// Percent-encodes a name, so that it has no separator of `INFO` or Prometheus. A long name is
    /// truncated, and ends with `~` and its hash to remain distinct.
    #[must_use]
    pub fn label_of(name: &[u8]) -> String {
        let mut label = String::new();
        for &byte in name.iter().take(NAME_BYTES_MAX) {
            if byte.is_ascii_alphanumeric() || b"_-.:/".contains(&byte) {
                label.push(byte.into());
            } else {
                label += &format!("%{byte:02X}");
            }
        }
        if name.len() > NAME_BYTES_MAX { format!("{label}~{:016x}", xxh3_64(name)) } else { label }
    }
}
