//! Reads the commands of an append-only file: RESP arrays of bulk strings, and *annotations*, which
//! are lines that begin with `#`, such as timestamps.

use std::ops::Range;

use kvorum_commands::rdb::Source as _;
use kvorum_protocol::limits::RESP_ARGS_MAX;

use super::error::{FileError, Problem};
use super::input::Input;

/// The most bytes of one command: the longest argument that Redis accepts by default, and some.
const COMMAND_BYTES_MAX: usize = 513 << 20;

/// The most bytes of an annotation or of a line with a length.
const LINE_BYTES_MAX: usize = 4096;

/// A command.
pub struct Command<'r> {
    /// The offset of its first byte.
    pub offset: u64,
    /// The offset after its last byte.
    pub end: u64,
    /// Its name and its arguments. There is always a name.
    pub words: Vec<&'r [u8]>,
}

/// Reads commands.
pub struct AofReader<'i, 'a> {
    input: &'i mut Input<'a>,
    /// The words of the current command, which are ranges of `bytes`.
    words: Vec<Range<usize>>,
    bytes: Vec<u8>,
}

impl<'i, 'a> AofReader<'i, 'a> {
    /// Returns a reader of the rest of an input.
    pub fn new(input: &'i mut Input<'a>) -> Self {
        AofReader { input, words: Vec::new(), bytes: Vec::new() }
    }

    /// Returns the next command, or `None` at the end.
    ///
    /// # Errors
    /// The input is truncated, damaged or unreadable.
    #[expect(clippy::should_implement_trait, reason = "the commands borrow from the reader")]
    pub fn next(&mut self) -> Result<Option<Command<'_>>, FileError> {
        self.words.clear();
        self.bytes.clear();
        let mut offset = 0;
        while self.words.is_empty() {
            offset = self.input.offset();
            if self.input.is_at_end() {
                return Ok(None);
            }
            let read = match self.input.unread().first() {
                Some(b'#') => self.line().map(drop),
                _ => self.command(),
            };
            read.map_err(|problem| FileError::at(offset, self.input.explain(problem)))?;
        }
        let words = self.words.iter().map(|word| &self.bytes[word.clone()]).collect();
        Ok(Some(Command { offset, end: self.input.offset(), words }))
    }

    fn command(&mut self) -> Result<(), Problem> {
        let too_large = || {
            let what = "the command is too large; rewrite the file with BGREWRITEAOF";
            Problem::Unreadable(what.to_owned())
        };
        let count = self.length(b'*', "expected a command")?;
        if count > RESP_ARGS_MAX {
            return Err(too_large());
        }
        for _ in 0..count {
            let (start, len) = (self.bytes.len(), self.length(b'$', "expected an argument")?);
            if len > COMMAND_BYTES_MAX.saturating_sub(start) {
                return Err(too_large());
            }
            let end = start + len + 2;
            while self.bytes.len() < end && !self.input.buffered().is_empty() {
                let count = self.input.unread().len().min(end - self.bytes.len());
                self.bytes.extend_from_slice(self.input.take_buffered(count));
            }
            if self.bytes.get(start + len..) != Some(b"\r\n") {
                return Err(Problem::Damaged("an argument has a wrong length"));
            }
            self.words.push(start..start + len);
        }
        Ok(())
    }

    /// Reads a line with a marker and a number.
    fn length(&mut self, marker: u8, expected: &'static str) -> Result<usize, Problem> {
        if self.input.buffered().first() != Some(&marker) {
            return Err(Problem::Damaged(expected));
        }
        let digits = self.line()?[1..].strip_suffix(b"\r\n");
        let digits = digits.ok_or(Problem::Damaged("a line ends without a carriage return"))?;
        let length = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        length.ok_or(Problem::Damaged(expected))
    }

    /// Reads a line, with its line break.
    fn line(&mut self) -> Result<&[u8], Problem> {
        loop {
            let mut unread = self.input.unread().iter().take(LINE_BYTES_MAX);
            if let Some(at) = unread.position(|byte| *byte == b'\n') {
                return Ok(self.input.take_buffered(at + 1));
            }
            if self.input.unread().len() >= LINE_BYTES_MAX || !self.input.read_more() {
                return Err(Problem::Damaged("a line is too long"));
            }
        }
    }
}
