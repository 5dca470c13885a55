//! Input that a connection buffers while its client does not read its replies.

use std::collections::VecDeque;

/// The chunk size limit, which keeps copies small when the queue grows or drains.
const CHUNK_BYTES_MAX: usize = 128 << 10;

/// A byte queue whose memory is proportional to its length.
#[derive(Debug, Default)]
pub struct InputQueue {
    /// No chunk is empty.
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl InputQueue {
    /// Appends bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() + bytes.len() <= CHUNK_BYTES_MAX => {
                last.extend_from_slice(bytes);
            }
            _ if bytes.is_empty() => {}
            _ => self.chunks.push_back(bytes.to_vec()),
        }
    }

    /// Moves the oldest chunks to `inbox` until it holds `at_least` bytes. Moves at least one.
    pub fn take(&mut self, inbox: &mut Vec<u8>, at_least: usize) {
        while let Some(chunk) = self.chunks.pop_front() {
            self.bytes -= chunk.len();
            inbox.extend_from_slice(&chunk);
            if inbox.len() >= at_least {
                break;
            }
        }
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
    }

    /// Returns the number of bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// Whether the queue is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_arrival_order() {
        let mut queue = InputQueue::default();
        let mut expected = Vec::new();
        for n in 0..10_000_u32 {
            queue.push(&n.to_le_bytes());
            expected.extend(n.to_le_bytes());
        }
        queue.push(&[7; CHUNK_BYTES_MAX]);
        expected.extend([7; CHUNK_BYTES_MAX]);
        queue.push(&[]);
        assert_eq!((queue.len(), queue.chunks.len()), (expected.len(), 2));
        let mut inbox = Vec::new();
        queue.take(&mut inbox, 1);
        assert_eq!(inbox.len(), 40_000);
        queue.take(&mut inbox, usize::MAX);
        assert!(inbox == expected && queue.is_empty());
    }
}
