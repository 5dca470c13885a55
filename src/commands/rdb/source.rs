//! Input that does not fit in memory, such as a file.

use super::{Error, Result};

/// A buffered sequence of bytes. It reports a failure as its end, and keeps the cause.
pub trait Source {
    /// Returns the next bytes without consuming them: at least one, or none at the end.
    fn buffered(&mut self) -> &[u8];

    /// Consumes `len` of the buffered bytes.
    fn advance(&mut self, len: usize);
}

/// Consumes `len` bytes, and passes them to `take` in chunks.
pub(super) fn pull(source: &mut dyn Source, mut len: usize, mut take: impl FnMut(&[u8])) -> Result {
    while len > 0 {
        let buffered = source.buffered();
        let count = buffered.len().min(len);
        if count == 0 {
            return Err(Error::Malformed);
        }
        take(&buffered[..count]);
        source.advance(count);
        len -= count;
    }
    Ok(())
}
