//! A sliding read buffer over a segment that may be written concurrently.

use std::io;

use crate::disk::{AlignedBuffer, BLOCK_BYTES, ReadFile};

/// The maximum read size, unless one record is longer. Large enough for sequential throughput.
pub(super) const READ_BYTES_MAX: usize = 256 << 10;

/// Whole blocks of a file, from `start` on.
pub(super) struct Window {
    file: Box<dyn ReadFile>,
    /// How much is read at once.
    read_bytes: usize,
    buffer: AlignedBuffer,
    /// Where in the file the buffer starts; a multiple of the block.
    start: u64,
}

impl Window {
    /// Creates an empty buffer. `read_bytes` estimates the total to read, and limits read-ahead.
    pub fn new(file: Box<dyn ReadFile>, read_bytes: usize) -> Window {
        let read_bytes = read_bytes.clamp(BLOCK_BYTES, READ_BYTES_MAX);
        let read_bytes = read_bytes.next_multiple_of(BLOCK_BYTES);
        Window { file, read_bytes, buffer: AlignedBuffer::new(), start: 0 }
    }

    /// Returns at least `len` bytes from `offset`, or fewer at the end of the file. Buffered blocks
    /// are not read again.
    ///
    /// # Errors
    /// The read fails.
    pub fn bytes(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let is_here = self.position_of(offset).is_some_and(|at| at + len <= self.buffer.len());
        if !is_here {
            self.read(offset, len)?;
        }
        let at = self.position_of(offset).unwrap_or(self.buffer.len());
        Ok(&self.buffer.as_slice()[at..])
    }

    /// Discards the buffer, because the file may have changed.
    pub fn forget(&mut self) {
        self.buffer.clear();
    }

    /// Returns the buffer position of the file offset `offset`.
    fn position_of(&self, offset: u64) -> Option<usize> {
        let at = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        (at <= self.buffer.len()).then_some(at)
    }

    fn read(&mut self, offset: u64, len: usize) -> io::Result<()> {
        let start = offset - offset % BLOCK_BYTES as u64;
        match self.position_of(start) {
            // Keep the buffered tail that overlaps the requested range.
            Some(at) => self.buffer.drop_front(at),
            None => self.buffer.clear(),
        }
        self.start = start;
        let here = self.buffer.len();
        let wanted = usize::try_from(offset - start).unwrap_or(0) + len;
        let missing = wanted.saturating_sub(here).next_multiple_of(BLOCK_BYTES);
        self.buffer.extend_zeros(missing.max(self.read_bytes));
        let space = &mut self.buffer.as_mut_slice()[here..];
        let read = self.file.read_at(start + here as u64, space);
        // Keep only whole blocks that were read, and none after an error.
        let whole = read.as_ref().map_or(0, |count| count - count % BLOCK_BYTES);
        self.buffer.truncate(here + whole);
        read.map(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Where reads began, and how many bytes they gave.
    type Reads = Arc<Mutex<Vec<(u64, usize)>>>;

    /// A file in which each byte is the number of its block. It records all reads.
    struct Numbers {
        bytes: usize,
        reads: Reads,
    }

    fn number(offset: usize) -> u8 {
        u8::try_from(offset / BLOCK_BYTES % 251).unwrap()
    }

    impl ReadFile for Numbers {
        fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
            assert!(offset.is_multiple_of(BLOCK_BYTES as u64));
            assert!(bytes.len().is_multiple_of(BLOCK_BYTES));
            assert_eq!(bytes.as_ptr().align_offset(BLOCK_BYTES), 0);
            let offset = usize::try_from(offset).unwrap();
            let count = bytes.len().min(self.bytes.saturating_sub(offset));
            for (at, byte) in bytes[..count].iter_mut().enumerate() {
                *byte = number(offset + at);
            }
            self.reads.lock().unwrap().push((offset as u64, count));
            Ok(count)
        }

        fn bytes(&self) -> io::Result<u64> {
            Ok(self.bytes as u64)
        }
    }

    fn window(bytes: usize) -> (Window, Reads) {
        let reads = Reads::default();
        let file = Box::new(Numbers { bytes, reads: Arc::clone(&reads) });
        (Window::new(file, 100_000), reads)
    }

    #[test]
    fn no_block_is_read_twice_on_the_way_through_a_file() {
        const BYTES: usize = 3 << 20;
        let (mut window, reads) = window(BYTES);
        let lengths = [64, 5000, 64, 700_000, 12, 300_000];
        let mut offset = 0;
        for len in lengths.iter().cycle() {
            if offset + len > BYTES {
                break;
            }
            let bytes = window.bytes(offset as u64, *len).unwrap();
            assert!(bytes.len() >= *len);
            assert_eq!((bytes[0], bytes[len - 1]), (number(offset), number(offset + len - 1)));
            offset += len;
        }
        let mut end = 0;
        for (start, count) in reads.lock().unwrap().iter() {
            assert_eq!(*start, end, "neither twice nor left out");
            end = start + *count as u64;
        }
        assert!(offset > BYTES / 2);
    }

    #[test]
    fn a_seek_skips_earlier_blocks_and_stops_at_the_end_of_the_file() {
        let (mut window, reads) = window(2 << 20);
        window.bytes(100, 64).unwrap();
        assert_eq!(window.bytes((1 << 20) + 70, 64).unwrap()[0], number(1 << 20));
        assert_eq!(window.bytes(200, 64).unwrap()[0], number(0));
        let reads: Vec<u64> = reads.lock().unwrap().iter().map(|(start, _)| *start).collect();
        assert_eq!(reads, [0, 1 << 20, 0]);
        assert_eq!(window.bytes((2 << 20) - 10, 64).unwrap().len(), 10);
        assert!(window.bytes(2 << 20, 64).unwrap().is_empty());
        assert!(window.bytes(3 << 20, 64).unwrap().is_empty());
    }

    #[test]
    fn discarded_blocks_are_read_again() {
        let (mut window, reads) = window(1 << 20);
        for _ in 0..2 {
            window.bytes(8192, 64).unwrap();
            window.bytes(8200, 64).unwrap();
            window.forget();
        }
        assert_eq!(reads.lock().unwrap().len(), 2);
    }
}
