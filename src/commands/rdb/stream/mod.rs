//! Streams. Unless stated otherwise a number is a length, and an id is two of them. A *raw* id is
//! 16 big-endian bytes, and a time is a little-endian `i64`.
//!
//! | part | contents | since |
//! |---|---|---|
//! | nodes | a count; for each, its raw master id and a listpack, both as strings | |
//! | metadata | the number of entries, the last id | |
//! | | the first id, the greatest deleted id, the entries added | 7.0 |
//! | groups | a count; for each, its name, its last delivered id | |
//! | | its entries read, or -1 | 7.0 |
//! | | its pending entries: a count; for each, a raw id, a time, the deliveries | |
//! | | its consumers: a count; for each, its name, its seen time | |
//! | | the consumer's active time, or -1 | 7.2 |
//! | | the consumer's pending entries: a count, raw ids | |
//! | | after all consumers, the entries that `XNACK` released: a count, raw ids | 8.8 |
//! | producers | two settings, the ids of idempotent producers, two counters | 8.6 |

mod decode;
mod encode;
mod node;

pub(super) use decode::read;
pub(super) use encode::write;
pub use node::Fields;

/// The layout of a stream, by the release of Redis that introduced it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layout {
    Redis5,
    Redis7_0,
    Redis7_2,
    Redis8_6,
    Redis8_8,
}
