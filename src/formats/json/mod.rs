//! Parses the pairs of a JSON import: one per line, or in arrays and objects of several lines.

mod dialect;
mod documents;
mod pair;
mod part;

pub use dialect::{Dialect, consul_value};
pub use documents::{Stop, read_documents};
pub use pair::{Content, Expiry, Object, PAIR_BYTES_MAX, Pair, parse_object};
pub use part::{DeferredMetadata, EntryIds, Part};
