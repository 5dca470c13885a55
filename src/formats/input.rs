//! A buffered input that counts and checksums its bytes.

use std::io::{self, BufRead, ErrorKind, Read};

use kvorum_commands::rdb::{Checksum, Source};

use super::error::Problem;

/// The first size of the buffer, which suffices for most `DUMP` payloads.
const BUFFER_BYTES_MIN: usize = 1 << 10;

/// The buffer doubles up to this size whenever a read fills it.
pub(super) const BUFFER_BYTES_MAX: usize = 1 << 20;

/// The input of the readers. It reads only when it needs more bytes, so it does not wait for
/// anything after the end of an RDB file. Whatever follows is available through [`BufRead`].
pub struct Input<'a> {
    source: Box<dyn Read + 'a>,
    buffer: Vec<u8>,
    /// The unread bytes are `buffer[start..end]`.
    start: usize,
    end: usize,
    /// The offset of the buffer's first byte.
    base: u64,
    /// The checksum of the bytes before `buffer[summed]`, while one is computed.
    checksum: Option<Checksum>,
    summed: usize,
    /// Set when a read has returned nothing, to its error if there was one.
    stop: Option<io::Result<()>>,
}

impl<'a> Input<'a> {
    /// Returns an input at offset 0.
    pub fn new(source: impl Read + 'a) -> Input<'a> {
        Input {
            source: Box::new(source),
            buffer: vec![0; BUFFER_BYTES_MIN],
            start: 0,
            end: 0,
            base: 0,
            checksum: None,
            summed: 0,
            stop: None,
        }
    }

    /// Returns the number of bytes consumed.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.base + self.start as u64
    }

    /// Returns the next bytes without consuming them: at least `len`, unless the input ends first.
    ///
    /// # Errors
    /// The input cannot be read.
    pub fn peek(&mut self, len: usize) -> io::Result<&[u8]> {
        self.look_ahead(len);
        self.stop.take().transpose()?;
        Ok(self.unread())
    }

    /// Like `peek`, but keeps a failure until a reader gets to it.
    pub fn look_ahead(&mut self, len: usize) -> &[u8] {
        while self.unread().len() < len && self.read_more() {}
        self.forget_end();
        self.unread()
    }

    pub(super) fn unread(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Consumes buffered bytes, and returns them.
    pub fn take_buffered(&mut self, len: usize) -> &[u8] {
        self.start += len;
        &self.buffer[..self.end][self.start - len..self.start]
    }

    /// Reads once, keeping the unread bytes. Returns false at the end or after a failure.
    pub(super) fn read_more(&mut self) -> bool {
        if self.stop.is_some() {
            return false;
        }
        if self.end == self.buffer.len() {
            self.update_checksum();
            self.buffer.copy_within(self.start..self.end, 0);
            self.base += self.start as u64;
            self.end -= self.start;
            self.start = 0;
            self.summed = 0;
            self.buffer.resize(BUFFER_BYTES_MAX.min(2 * self.buffer.len()), 0);
            assert!(self.end < self.buffer.len(), "no reader looks ahead by a whole buffer");
        }
        let read = loop {
            match self.source.read(&mut self.buffer[self.end..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        match read {
            Ok(len @ 1..) => self.end += len,
            stop => self.stop = Some(stop.map(drop)),
        }
        self.stop.is_none()
    }

    /// Returns the cause of a reader's failure, which is `problem` unless the bytes ran out.
    pub(super) fn explain(&mut self, problem: impl Into<Problem>) -> Problem {
        let end = self.base + self.end as u64;
        match self.stop.take() {
            None => problem.into(),
            Some(Ok(())) => Problem::Truncated(end),
            // That is how a decompressor reports the end.
            Some(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Problem::Truncated(end),
            Some(Err(error)) => Problem::Io(error),
        }
    }

    /// Forgets that looking ahead has reached the end, which no reader has yet.
    pub(super) fn forget_end(&mut self) {
        self.stop.take_if(|stop| stop.is_ok());
    }

    /// Returns whether the input has ended without a failure.
    pub(super) fn is_at_end(&mut self) -> bool {
        self.buffered().is_empty() && self.stop.take_if(|stop| stop.is_ok()).is_some()
    }

    /// Starts a checksum at the current offset.
    pub(super) fn start_checksum(&mut self) {
        self.checksum = Some(Checksum::default());
        self.summed = self.start;
    }

    /// Ends the checksum at the current offset.
    pub(super) fn finish_checksum(&mut self) -> [u8; 8] {
        self.update_checksum();
        self.checksum.take().unwrap_or_default().bytes()
    }

    fn update_checksum(&mut self) {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&self.buffer[self.summed..self.start]);
        }
        self.summed = self.start;
    }
}

impl Source for Input<'_> {
    #[inline]
    fn buffered(&mut self) -> &[u8] {
        if self.start == self.end {
            self.read_more();
        }
        self.unread()
    }

    #[inline]
    fn advance(&mut self, len: usize) {
        self.take_buffered(len);
    }
}

impl Read for Input<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(out)?;
        self.advance(len);
        Ok(len)
    }
}

impl BufRead for Input<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.start == self.end { self.peek(1) } else { Ok(self.unread()) }
    }

    fn consume(&mut self, len: usize) {
        self.advance(len);
    }
}
