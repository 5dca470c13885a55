//! A growing buffer whose start is aligned for direct I/O.

use super::BLOCK_BYTES;

/// The capacity retained by `clear`, so that one large record does not pin its memory. Twice the
/// size of the log's largest group.
const KEEP_BYTES: usize = 16 << 20;

/// Bytes that start at a multiple of [`BLOCK_BYTES`] in memory, as `O_DIRECT` asks (`open(2)`).
#[derive(Default)]
pub struct AlignedBuffer {
    /// Must never reallocate implicitly, which would break the alignment.
    storage: Vec<u8>,
    /// Where in `storage` the aligned bytes start.
    start: usize,
}

impl AlignedBuffer {
    /// An empty buffer; it allocates on first use.
    #[must_use]
    pub fn new() -> AlignedBuffer {
        AlignedBuffer::default()
    }

    /// The bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.storage[self.start..]
    }

    /// Returns the bytes as a mutable slice.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.storage[self.start..]
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.storage.len() - self.start
    }

    /// Returns whether the buffer is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.storage.extend_from_slice(bytes);
    }

    /// Appends zeros until the length is a multiple of `unit`.
    pub fn pad_to(&mut self, unit: usize) {
        let missing = self.len().next_multiple_of(unit) - self.len();
        self.extend_zeros(missing);
    }

    /// Appends `count` zeros.
    pub fn extend_zeros(&mut self, count: usize) {
        self.reserve(count);
        self.storage.resize(self.storage.len() + count, 0);
    }

    /// Keeps the first `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        self.storage.truncate(self.start + len);
    }

    /// Drops the first `count` bytes, and moves the rest to the start.
    pub fn drop_front(&mut self, count: usize) {
        self.storage.drain(self.start..self.start + count);
    }

    /// Empties the buffer, and frees its memory if the capacity exceeds `KEEP_BYTES`.
    pub fn clear(&mut self) {
        self.truncate(0);
        if self.storage.capacity() > KEEP_BYTES + BLOCK_BYTES {
            *self = AlignedBuffer::new();
        }
    }

    /// Reserves capacity for `more` bytes.
    fn reserve(&mut self, more: usize) {
        if self.storage.capacity() - self.storage.len() >= more {
            return;
        }
        let capacity = (self.len() + more).next_power_of_two().max(16 * BLOCK_BYTES);
        let mut storage: Vec<u8> = Vec::with_capacity(capacity + BLOCK_BYTES);
        let start = storage.as_ptr().align_offset(BLOCK_BYTES);
        storage.resize(start, 0);
        storage.extend_from_slice(self.as_slice());
        self.storage = storage;
        self.start = start;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_stay_aligned_and_in_order_through_growth() {
        let mut buffer = AlignedBuffer::new();
        let mut expected = Vec::new();
        for round in 1..200u8 {
            let piece = vec![round; usize::from(round) * 37];
            buffer.extend_from_slice(&piece);
            expected.extend_from_slice(&piece);
            assert_eq!(buffer.as_slice().as_ptr().align_offset(BLOCK_BYTES), 0);
        }
        assert_eq!(buffer.as_slice(), expected);
        buffer.truncate(1001);
        buffer.pad_to(BLOCK_BYTES);
        expected.truncate(1001);
        expected.resize(expected.len().next_multiple_of(BLOCK_BYTES), 0);
        assert_eq!(buffer.as_slice(), expected);
        buffer.drop_front(1000);
        assert_eq!(buffer.as_slice(), &expected[1000..]);
        assert_eq!(buffer.as_slice().as_ptr().align_offset(BLOCK_BYTES), 0);
    }

    #[test]
    fn padding_over_old_bytes_is_zero_and_a_large_buffer_is_freed() {
        let mut buffer = AlignedBuffer::new();
        buffer.extend_from_slice(&vec![0xff; KEEP_BYTES + 1]);
        buffer.clear();
        assert_eq!(buffer.storage.capacity(), 0);
        buffer.extend_from_slice(&[0xff; BLOCK_BYTES]);
        buffer.clear();
        buffer.extend_from_slice(&[1]);
        buffer.pad_to(8);
        assert_eq!(buffer.as_slice(), [1, 0, 0, 0, 0, 0, 0, 0]);
    }
}
