//! The receive buffer.

use kvorum_protocol::Response;
use kvorum_protocol::binary::{CONNECTION_ID, ResponseFrame, decode_response, frame_bytes};

use super::failure::Failure;

/// The default minimum of free space for each read.
const SPACE_BYTES_MIN: usize = 8 << 10;

/// A buffer that has grown beyond this size is freed once it is empty.
const KEEP_BYTES_MAX: usize = 1 << 20;

/// A receive buffer. It grows with the bytes received, never with an announced length alone.
#[derive(Debug)]
pub(super) struct Input {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    space_bytes_min: usize,
}

impl Default for Input {
    fn default() -> Input {
        Input::with_space(SPACE_BYTES_MIN)
    }
}

impl Input {
    /// Creates a buffer that offers at least this much free space for each read.
    pub(super) fn with_space(space_bytes_min: usize) -> Input {
        Input { buffer: Vec::new(), start: 0, end: 0, space_bytes_min }
    }

    /// Returns the next complete reply, if any. A connection-level frame is a fatal error.
    #[inline]
    pub(super) fn next_answer(&mut self) -> Result<Option<ResponseFrame<'_>>, Failure> {
        let decoded = decode_response(&self.buffer[self.start..self.end]);
        let Some((frame, length)) = decoded.map_err(Failure::Frame)? else { return Ok(None) };
        self.start += length;
        match frame.response {
            _ if frame.id != CONNECTION_ID => Ok(Some(frame)),
            Response::Error { code, message } => {
                Err(Failure::Refused { code: Some(code), message: message.to_owned() })
            }
            _ => Err(Failure::Unasked),
        }
    }

    /// Discards the buffered bytes.
    pub(super) fn clear(&mut self) {
        self.start = self.end;
    }

    /// Whether the last read filled the buffer, so that more bytes may be pending.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.end == self.buffer.len()
    }

    /// Returns the unconsumed bytes.
    pub(super) fn unread(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Consumes the first `count` bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.end, "consumed more bytes than were received");
    }

    /// Returns free space for the next read.
    pub(super) fn space(&mut self) -> &mut [u8] {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
            if self.buffer.len() > KEEP_BYTES_MAX {
                self.buffer = Vec::new();
            }
        }
        if self.buffer.len() - self.end < self.space_bytes_min {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            // Doubling keeps the work for a large answer in proportion to its size.
            let wanted = frame_bytes(self.unread()).min(2 * self.end);
            let space = self.space_bytes_min;
            let length = (self.end + space).max(2 * space).max(wanted);
            if self.buffer.len() < length {
                self.buffer.resize(length, 0);
            }
        }
        &mut self.buffer[self.end..]
    }

    /// Records that `count` bytes were read into the free space.
    pub(super) fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.buffer.len(), "filled more bytes than the buffer holds");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(input: &mut Input, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let space = input.space();
            let count = space.len().min(rest.len());
            space[..count].copy_from_slice(&rest[..count]);
            input.filled(count);
            rest = &rest[count..];
        }
    }

    #[test]
    fn fragmented_input_is_reassembled() {
        let mut input = Input::default();
        let bytes: Vec<u8> = (0..300_000_u32).map(|n| n.to_le_bytes()[0]).collect();
        put(&mut input, &bytes[..5]);
        input.consume(3);
        put(&mut input, &bytes[5..]);
        assert_eq!(input.unread(), &bytes[3..]);
    }

    #[test]
    fn a_large_answer_does_not_hold_its_memory() {
        let mut input = Input::default();
        let bytes = vec![7; 3 * KEEP_BYTES_MAX];
        put(&mut input, &bytes);
        input.consume(bytes.len());
        assert!(input.space().len() <= KEEP_BYTES_MAX);
    }

    #[test]
    fn a_length_that_is_only_claimed_takes_no_memory() {
        let mut input = Input::default();
        put(&mut input, &(100_u32 << 20).to_le_bytes());
        assert!(input.space().len() <= 2 * SPACE_BYTES_MIN);
    }

    #[test]
    fn many_small_replies_use_one_small_buffer() {
        let mut input = Input::default();
        for _ in 0..10_000 {
            put(&mut input, &[1; 100]);
            input.consume(99);
            input.consume(1);
        }
        assert_eq!(input.buffer.len(), 2 * SPACE_BYTES_MIN);
    }
}
