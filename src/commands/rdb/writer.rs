//! Writes lengths and strings, in the formats that [`reader`](super::reader) describes. Strings are
//! never compressed.

use super::dialect::{Dialect, Loss};
use super::payload::{self, Version};
use super::{Result, check_limit};

/// Appends a length.
#[inline]
pub fn put_length(number: u64, out: &mut Vec<u8>) {
    let (first, width) = match number {
        ..0x40 => return out.push(number.to_le_bytes()[0]),
        0x40..0x4000 => (0x40 | number >> 8, 1),
        0x4000..=0xffff_ffff => (0x80, 4),
        _ => (0x81, 8),
    };
    out.push(first.to_le_bytes()[0]);
    out.extend_from_slice(&number.to_be_bytes()[8 - width..]);
}

/// Builds a payload.
pub(super) struct Writer {
    out: Vec<u8>,
    bytes_max: usize,
    /// The oldest version that can read the content so far.
    version: Version,
    /// The oldest server that must be able to read the content.
    pub(super) dialect: Dialect,
    pub(super) loss: Option<Loss>,
}

impl Writer {
    /// Returns a writer that fails once its output exceeds `bytes_max`.
    pub(super) fn new(bytes_max: usize, dialect: Dialect) -> Writer {
        Writer { out: Vec::new(), bytes_max, version: Version::REDIS_5, dialect, loss: None }
    }

    /// Records that servers before `version` cannot read the content.
    pub(super) fn require(&mut self, version: Version) {
        self.version = self.version.max(version);
    }

    /// Makes space for this many more bytes, or fails if they exceed the limit.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result {
        check_limit("payload", self.out.len() + bytes, self.bytes_max)?;
        self.out.reserve(bytes);
        Ok(())
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result {
        self.reserve(bytes.len())?;
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn length(&mut self, number: u64) {
        put_length(number, &mut self.out);
    }

    pub(super) fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    pub(super) fn string(&mut self, bytes: &[u8]) -> Result {
        self.count(bytes.len());
        self.raw(bytes)
    }

    pub(super) fn finish(self) -> Vec<u8> {
        payload::seal(self.out, self.version)
    }
}
