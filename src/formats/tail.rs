//! The end of a file that a crash has cut off, and the evidence that an error is not at the end.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, BufRead as _, ErrorKind, Read};
use std::rc::Rc;

use super::rdb::opcode;
use super::{FileError, Input};

/// The most zeros that end an intact file: an empty gzip file has nine.
const ZEROS_MAX: u64 = 9;

/// The longest start of a command, up to the end of its name.
const HEAD_BYTES: usize = 64;

/// The place from which a file cannot be read.
pub struct Cut {
    /// Everything before its offset is whole.
    pub error: FileError,
    /// The offset of the unreadable record or command, which may be within a transaction.
    pub at: u64,
    /// Whether the cut is in an RDB section.
    pub is_in_rdb: bool,
}

/// Treats a run of zeros at the end as a truncation. A crash leaves them in place of unwritten
/// blocks, and they would pass for the rest of a value.
pub(super) struct WithoutZeros<'a> {
    input: Input<'a>,
    /// The zeros that are consumed but not returned.
    held: u64,
}

impl<'a> WithoutZeros<'a> {
    pub fn new(input: Input<'a>) -> Self {
        WithoutZeros { input, held: 0 }
    }
}

impl Read for WithoutZeros<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let bytes = self.input.fill_buf()?;
            let len = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
            if len == 0 && !bytes.is_empty() {
                let zeros = bytes.len();
                self.held += zeros as u64;
                self.input.consume(zeros);
            } else if bytes.is_empty() && self.held > ZEROS_MAX {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "the input ends with zeros"));
            } else if self.held > 0 {
                let count = io::repeat(0).take(self.held).read(out)?;
                self.held -= count as u64;
                return Ok(count);
            } else {
                let count = (&bytes[..len]).read(out)?;
                self.input.consume(count);
                return Ok(count);
            }
        }
    }
}

/// A summary of the bytes that were read, including those that a damaged length has swallowed.
#[derive(Default)]
pub struct Seen {
    /// The number of bytes read so far.
    pub bytes: u64,
    last: Vec<u8>,
    /// The offset of the last start of a command.
    command: Option<u64>,
}

impl Seen {
    fn add(&mut self, bytes: &[u8]) {
        let start = self.bytes - self.last.len() as u64;
        self.bytes += bytes.len() as u64;
        self.last.extend_from_slice(bytes);
        let mut stars = memchr::memrchr_iter(b'*', &self.last);
        let found = stars.find(|at| is_command(&self.last[*at..]));
        self.command = found.map(|at| start + at as u64).or(self.command);
        self.last.drain(..self.last.len().saturating_sub(HEAD_BYTES));
    }

    /// Returns whether a command, or the end of an RDB file, follows the cut.
    pub fn has_data_after(&self, cut: &Cut) -> bool {
        let is_ended = self.last.last_chunk().is_some_and(is_end) && self.bytes > cut.at + 9;
        self.command.is_some_and(|at| at > cut.at) || cut.is_in_rdb && is_ended
    }
}

/// Returns whether these can be the last bytes of an RDB file. A checksum is zero or random, and
/// fewer than one in a million has as few different bytes as a dense bitmap.
fn is_end([opcode, checksum @ ..]: &[u8; 9]) -> bool {
    let different = BTreeSet::from(*checksum).len();
    *opcode == opcode::END && (*checksum == [0; 8] || different > 4)
}

fn is_command(bytes: &[u8]) -> bool {
    fn line(bytes: &[u8], is_valid: fn(&u8) -> bool) -> Option<&[u8]> {
        let len = bytes.iter().take(20).take_while(|byte| is_valid(byte)).count();
        bytes[len..].strip_prefix(b"\r\n").filter(|_| len > 0)
    }
    line(&bytes[1..], u8::is_ascii_digit)
        .and_then(|rest| line(rest.strip_prefix(b"$")?, u8::is_ascii_digit))
        .is_some_and(|name| line(name, u8::is_ascii_graphic).is_some())
}

/// Records what is read from a source.
pub struct Watched<R>(pub R, pub Rc<RefCell<Seen>>);

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(out)?;
        self.1.borrow_mut().add(&out[..len]);
        Ok(len)
    }
}
