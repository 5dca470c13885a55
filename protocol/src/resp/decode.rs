//! From bytes to the arguments of one command, incrementally.
//!
//! A command is an array of bulk strings, `*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`, or a line of words
//! (an *inline command*). See the RESP specification, "Sending commands to a Redis server", at
//! <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

use std::fmt;

use super::args::Args;
use super::inline;
use crate::limits::{Limits, RESP_ARGS_MAX, RESP_BULK_BYTES_MIN, RESP_INLINE_BYTES_MAX};

/// An incremental decoder of one connection's commands.
///
/// Call [`decode`](Decoder::decode) with the unconsumed input, which must start at the same byte as
/// in the last call and may only have grown. After `Command` or `Skip`, drop `consumed` bytes from
/// its front before the next call. After an error, send [`ProtocolError::encode`] and close the
/// connection. Only [`ProtocolError::RequestTooLarge`] is recoverable: call [`skip`](Decoder::skip)
/// until it returns `None`.
///
/// Most commands arrive whole, and take one pass. The decoder validates an incomplete command as
/// its bytes arrive, and collects the arguments when the last one is there. Each framing byte is
/// thus scanned at most three times, however the input is fragmented.
#[derive(Clone, Copy, Debug, Default)]
pub struct Decoder {
    /// Bytes that hold whole arguments, or an inline command's bytes without a line end;
    /// 0 at a command's start.
    scanned: usize,
    /// The command's total number of arguments.
    args_total: usize,
    /// The number of arguments after `scanned`.
    args_left: usize,
    /// Whether the command is over the limit and is being discarded.
    skips: bool,
    /// Whether `scanned` is the end of a discarded argument, which may lie beyond the input.
    is_in_argument: bool,
}

/// The result of decoding the front of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// An incomplete command. Call again when the input has `at_least` bytes. The client controls
    /// this number, so allocate only for bytes that have arrived.
    NeedMore {
        /// Bytes of input, from the command's start.
        at_least: usize,
    },
    /// A complete command. [`Args`] holds its arguments, including at least the name.
    Command {
        /// Its length in bytes.
        consumed: usize,
    },
    /// An empty array or line, which asks for nothing and gets no reply.
    Skip {
        /// Its length in bytes.
        consumed: usize,
    },
}

/// Input that is not valid RESP. The stream cannot be resynchronised after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// The number of arguments is not a number, or over [`RESP_ARGS_MAX`].
    MultibulkLength,
    /// The length of an argument is not a number of at most nine digits.
    BulkLength,
    /// An argument starts with this byte instead of `$`.
    ExpectedBulk(u8),
    /// The content of an argument is not followed by `\r\n`, so its length was wrong.
    MissingLineEnd,
    /// The command, or one of its arguments, is over this many bytes.
    RequestTooLarge {
        /// The most that is accepted, in bytes.
        limit: usize,
    },
    /// An inline command is over [`RESP_INLINE_BYTES_MAX`].
    InlineTooLarge,
    /// A quote of an inline command is not closed, or is not followed by a space.
    UnbalancedQuotes,
    /// A line of an HTTP request: sent by mistake, or through a browser by an attacker.
    Http,
}

impl ProtocolError {
    /// Appends the reply after which the connection closes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(format!("-ERR Protocol error: {self}\r\n").as_bytes());
    }
}

impl fmt::Display for ProtocolError {
    /// Uses Redis's texts where they exist.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProtocolError::MultibulkLength => f.write_str("invalid multibulk length"),
            ProtocolError::BulkLength => f.write_str("invalid bulk length"),
            ProtocolError::ExpectedBulk(b'\r' | b'\n') => f.write_str("expected '$', got ' '"),
            ProtocolError::ExpectedBulk(byte) => {
                write!(f, "expected '$', got '{}'", byte.escape_ascii())
            }
            ProtocolError::MissingLineEnd => {
                f.write_str("expected a line end after the bulk string, its length is wrong")
            }
            ProtocolError::RequestTooLarge { limit } => {
                write!(f, "the request is over the limit of {limit} bytes")
            }
            ProtocolError::InlineTooLarge => f.write_str("too big inline request"),
            ProtocolError::UnbalancedQuotes => f.write_str("unbalanced quotes in request"),
            ProtocolError::Http => f.write_str("HTTP is not spoken here"),
        }
    }
}

impl std::error::Error for ProtocolError {}

impl Decoder {
    /// Returns whether the decoder is between two commands.
    #[inline]
    #[must_use]
    pub fn is_at_start(&self) -> bool {
        self.scanned == 0 && !self.skips
    }

    /// Decodes the command at the front of `input`.
    ///
    /// # Errors
    /// The input is malformed, or declares a length over `limits`. Lengths are rejected before
    /// their bytes arrive.
    #[inline(always)]
    pub fn decode(
        &mut self,
        input: &[u8],
        limits: &Limits,
        args: &mut Args,
    ) -> Result<Decoded, ProtocolError> {
        match input.first() {
            None => Ok(Decoded::NeedMore { at_least: 1 }),
            Some(b'*') => {
                match self.is_at_start().then(|| collect(input, limits, args)).flatten() {
                    Some(consumed) => Ok(Decoded::Command { consumed }),
                    None => self.validate_array(input, limits, args),
                }
            }
            Some(_) => self.decode_inline(input, args),
        }
    }

    /// Continues with an array that is incomplete, invalid or empty, or was so at the last call.
    #[inline(never)]
    fn validate_array(
        &mut self,
        input: &[u8],
        limits: &Limits,
        args: &mut Args,
    ) -> Result<Decoded, ProtocolError> {
        if self.scanned == 0 {
            if input.get(1) == Some(&b'-') {
                return decode_negative_count(input);
            }
            let Number::Line { number, end } = take_number(input, 1) else {
                return need_more_or(input, 1, ProtocolError::MultibulkLength);
            };
            if number == 0 {
                return Ok(Decoded::Skip { consumed: end });
            }
            if number > RESP_ARGS_MAX {
                return Err(ProtocolError::MultibulkLength);
            }
            *self = Decoder { scanned: end, args_total: number, args_left: number, ..*self };
        }
        let request_bytes_max = limits.resp_command_bytes_max(self.args_total);
        while self.args_left > 0 {
            let (length, end) = match take_length(input, self.scanned)? {
                Length::Line { start, length } => (length, start + length),
                Length::Incomplete => return Ok(Decoded::NeedMore { at_least: input.len() + 1 }),
            };
            for (bytes, limit) in [(length, bulk_bytes_max(limits)), (end + 2, request_bytes_max)] {
                if bytes > limit {
                    self.skips = true;
                    return Err(ProtocolError::RequestTooLarge { limit });
                }
            }
            if let Some(at_least) = check_line_end(input, end)? {
                return Ok(Decoded::NeedMore { at_least });
            }
            self.scanned = end + 2;
            self.args_left -= 1;
        }
        *self = Decoder::default();
        // This fails only if a limit was lowered while the command arrived.
        let consumed = collect(input, limits, args).ok_or(ProtocolError::BulkLength)?;
        Ok(Decoded::Command { consumed })
    }

    /// Discards an incomplete command, as if it were too large. Returns false if no array has
    /// begun.
    pub fn abandon(&mut self) -> bool {
        self.skips |= self.args_left > 0;
        self.skips
    }

    /// Discards the rest of a command for which [`decode`](Decoder::decode) returned
    /// [`ProtocolError::RequestTooLarge`]. Returns `None` if nothing is left to discard. Consumes
    /// the arguments as they arrive, so they need no memory.
    ///
    /// # Errors
    /// As `decode`. The connection must be closed.
    #[inline]
    pub fn skip(&mut self, input: &[u8], _: &Limits) -> Result<Option<Decoded>, ProtocolError> {
        self.skips.then(|| self.skip_arguments(input)).transpose()
    }

    #[cold]
    fn skip_arguments(&mut self, input: &[u8]) -> Result<Decoded, ProtocolError> {
        while self.args_left > 0 {
            if !self.is_in_argument {
                let Length::Line { start, length } = take_length(input, self.scanned)? else {
                    break;
                };
                self.scanned = start + length;
                self.is_in_argument = true;
            }
            if check_line_end(input, self.scanned)?.is_some() {
                break;
            }
            self.scanned += 2;
            self.is_in_argument = false;
            self.args_left -= 1;
        }
        let consumed = self.scanned.min(input.len());
        self.scanned -= consumed;
        if self.args_left == 0 {
            *self = Decoder::default();
        }
        Ok(match consumed {
            0 => Decoded::NeedMore { at_least: input.len() + 1 },
            _ => Decoded::Skip { consumed },
        })
    }

    #[inline(never)]
    fn decode_inline(&mut self, input: &[u8], args: &mut Args) -> Result<Decoded, ProtocolError> {
        let Some(line_end) = input[self.scanned..].iter().position(|byte| *byte == b'\n') else {
            self.scanned = input.len();
            if input.len() > RESP_INLINE_BYTES_MAX {
                return Err(ProtocolError::InlineTooLarge);
            }
            return Ok(Decoded::NeedMore { at_least: input.len() + 1 });
        };
        let line_end = self.scanned + line_end;
        *self = Decoder::default();
        if line_end > RESP_INLINE_BYTES_MAX {
            return Err(ProtocolError::InlineTooLarge);
        }
        args.clear();
        inline::split(&input[..line_end], args)?;
        let consumed = line_end + 1;
        let words = args.of(&[]);
        if words.is_empty() {
            return Ok(Decoded::Skip { consumed });
        }
        let name = words.get(0);
        if name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:") {
            return Err(ProtocolError::Http);
        }
        Ok(Decoded::Command { consumed })
    }
}

/// Collects the arguments of the array at the front of `input`, and returns its length. Returns
/// `None` unless it is a complete command within the limits.
#[inline(always)]
fn collect(input: &[u8], limits: &Limits, args: &mut Args) -> Option<usize> {
    args.clear();
    let (count, mut rest) = split_header(input, b'*')?;
    if !(1..=RESP_ARGS_MAX).contains(&count) {
        return None;
    }
    let bytes_max = bulk_bytes_max(limits);
    for _ in 0..count {
        let (length, content) = split_header(rest, b'$')?;
        rest = content.get(length..).filter(|_| length <= bytes_max)?.strip_prefix(b"\r\n")?;
        args.push(input.len() - content.len(), length);
    }
    let consumed = input.len() - rest.len();
    (consumed <= RESP_BULK_BYTES_MIN || consumed <= limits.resp_command_bytes_max(count))
        .then_some(consumed)
}

/// Returns the number in the header line of an array or a bulk string, and the bytes after that
/// line. In a complete command, at least six bytes remain at each header.
#[inline(always)]
fn split_header(input: &[u8], kind: u8) -> Option<(usize, &[u8])> {
    let digit = |digit: u8| usize::from(digit & 0xf);
    let (number, end) = match *input.first_chunk::<6>().filter(|[first, ..]| *first == kind)? {
        [_, one @ b'0'..=b'9', b'\r', b'\n', _, _] => (digit(one), 4),
        [_, ten @ b'1'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', _] => {
            (10 * digit(ten) + digit(one), 5)
        }
        [_, hundred @ b'1'..=b'9', ten @ b'0'..=b'9', one @ b'0'..=b'9', b'\r', b'\n'] => {
            (100 * digit(hundred) + 10 * digit(ten) + digit(one), 6)
        }
        _ => match take_number(input, 1) {
            Number::Line { number, end } => (number, end),
            Number::Incomplete | Number::Malformed => return None,
        },
    };
    Some((number, input.get(end..)?))
}

#[inline]
fn bulk_bytes_max(limits: &Limits) -> usize {
    limits.value_bytes_max.max(limits.key_bytes_max).max(RESP_BULK_BYTES_MIN)
}

/// The length of an argument, and where its content starts.
enum Length {
    Line { start: usize, length: usize },
    Incomplete,
}

fn take_length(input: &[u8], at: usize) -> Result<Length, ProtocolError> {
    match input.get(at) {
        None => return Ok(Length::Incomplete),
        Some(b'$') => {}
        Some(other) => return Err(ProtocolError::ExpectedBulk(*other)),
    }
    match take_number(input, at + 1) {
        Number::Line { number: length, end: start } => Ok(Length::Line { start, length }),
        Number::Incomplete => Ok(Length::Incomplete),
        Number::Malformed => Err(ProtocolError::BulkLength),
    }
}

/// Checks the line ending after an argument. Returns the required input length if it is incomplete.
fn check_line_end(input: &[u8], end: usize) -> Result<Option<usize>, ProtocolError> {
    match input.get(end..end + 2) {
        Some(b"\r\n") => Ok(None),
        Some(_) => Err(ProtocolError::MissingLineEnd),
        None if input.get(end).is_some_and(|byte| *byte != b'\r') => {
            Err(ProtocolError::MissingLineEnd)
        }
        None => Ok(Some(end + 2)),
    }
}

/// `*-1\r\n` and the like: a null array, which Redis skips as well.
fn decode_negative_count(input: &[u8]) -> Result<Decoded, ProtocolError> {
    match take_number(input, 2) {
        Number::Line { number: 1.., end } => Ok(Decoded::Skip { consumed: end }),
        Number::Line { .. } => Err(ProtocolError::MultibulkLength),
        _ => need_more_or(input, 2, ProtocolError::MultibulkLength),
    }
}

/// Classifies a number that failed to parse as incomplete or malformed.
#[cold]
fn need_more_or(input: &[u8], at: usize, error: ProtocolError) -> Result<Decoded, ProtocolError> {
    match take_number(input, at) {
        Number::Incomplete => Ok(Decoded::NeedMore { at_least: input.len() + 1 }),
        _ => Err(error),
    }
}

enum Number {
    /// A number and its line ending. `end` is the offset after both.
    Line {
        number: usize,
        end: usize,
    },
    Incomplete,
    Malformed,
}

/// Takes a decimal number of at most nine digits (`limits.rs` asserts that these are enough) and
/// its line end. Like Redis, no sign and no leading zero.
fn take_number(input: &[u8], at: usize) -> Number {
    let mut number = 0;
    let mut digits = 0;
    loop {
        match input.get(at + digits) {
            Some(digit @ b'0'..=b'9') if digits < 9 => {
                number = number * 10 + usize::from(digit - b'0');
                digits += 1;
            }
            Some(b'\r') if digits > 0 => break,
            Some(_) => return Number::Malformed,
            None => return Number::Incomplete,
        }
    }
    if digits > 1 && input[at] == b'0' {
        return Number::Malformed;
    }
    match input.get(at + digits + 1) {
        Some(b'\n') => Number::Line { number, end: at + digits + 2 },
        Some(_) => Number::Malformed,
        None => Number::Incomplete,
    }
}
