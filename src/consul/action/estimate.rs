//! The size of a listing, from the lengths of its keys and values. It needs no cold value.

use kvorum_protocol::LogIndex;

use super::Context;
use super::elements::NAME_BYTES;
use crate::response::{Checked, Sequence};

/// The shortest JSON of an entry, without its key and its value.
const ENTRY_BYTES_MIN: usize =
    r#"{"LockIndex":0,"Key":"","Flags":0,"Value":"","CreateIndex":1,"ModifyIndex":1}"#.len();

/// Lower bounds for the listing at one version.
///
/// Keys that were written later do not count, because a moved key would count twice.
#[derive(Default)]
pub struct Estimate {
    version: LogIndex,
    json_bytes: usize,
    bytes: usize,
    /// The memory for the keys that were written later.
    newer_bytes: usize,
}

impl Estimate {
    pub fn new(version: LogIndex) -> Estimate {
        Estimate { version, ..Estimate::default() }
    }

    /// Adds an element, with the length of its value if the listing has values.
    pub fn add(&mut self, name: &str, value_len: Option<usize>, modified: LogIndex) {
        let entry_bytes = value_len.map_or(0, |len| ENTRY_BYTES_MIN + len.div_ceil(3) * 4);
        let json_bytes = name.len() + entry_bytes;
        let bytes = json_bytes + name.len() + NAME_BYTES;
        if modified > self.version {
            self.newer_bytes += bytes;
        } else {
            self.json_bytes += json_bytes;
            self.bytes += bytes;
        }
    }

    /// Refuses a listing that certainly exceeds a limit.
    pub fn check(&self, context: &Context<'_>) -> Checked<()> {
        Sequence::check_size(self.json_bytes)?;
        context.check_memory(self.bytes)
    }

    /// Whether keys are added so fast that the scan may never end.
    pub fn is_outrun(&self, context: &Context<'_>) -> bool {
        self.newer_bytes > context.response_bytes_max
    }

    /// Returns the likely memory of the listing.
    pub fn expected_bytes(&self) -> usize {
        self.bytes + self.newer_bytes
    }
}
