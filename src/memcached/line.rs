//! The parts that the text and the meta protocol share.

use kvorum_commands::memcached::Options;
use kvorum_protocol::ErrorCode;
use kvorum_protocol::limits::MEMCACHED_KEY_BYTES_MAX;

use crate::outcome::{Failure, RequestResult};
use crate::request::{Action, Context, Decoded, Request, Style};

pub(crate) const BAD_FORMAT: Failure<'_> = Failure::Invalid("bad command line format");

/// The reason why a line has no action of its own.
pub(crate) enum Stop {
    Failed(Failure<'static>),
    /// The data block is incomplete.
    NeedMore,
}

impl From<Failure<'static>> for Stop {
    fn from(failure: Failure<'static>) -> Stop {
        Stop::Failed(failure)
    }
}

/// A request while it is decoded.
pub(crate) struct Line<'a> {
    /// All input, from the start of the line.
    pub input: &'a [u8],
    /// The length of the line, and of its data block once that is announced.
    pub length: usize,
    pub style: Style,
    pub echo: &'a [u8],
    pub context: Context,
}

impl<'a> Line<'a> {
    /// Adds the data block whose size is `word` to the request, and returns that size.
    #[inline(always)]
    pub fn announce(&mut self, word: &[u8]) -> Result<usize, Failure<'static>> {
        let size = number::<usize>(word)
            .filter(|size| *size <= i32::MAX as usize - 2)
            .ok_or(BAD_FORMAT)?;
        self.length += size + 2;
        Ok(size)
    }

    /// Returns the announced data block.
    #[inline(always)]
    pub fn block(&self, size: usize, error: &'static str) -> Result<&'a [u8], Stop> {
        let block = self.input.get(self.length - size - 2..self.length).ok_or(Stop::NeedMore)?;
        Ok(block.strip_suffix(b"\r\n").ok_or(Failure::Invalid(error))?)
    }

    /// Returns the action that stores the announced data block.
    #[inline(always)]
    pub fn store(
        &mut self,
        key: &'a [u8],
        size: usize,
        options: Options,
    ) -> Result<Action<'a>, Stop> {
        if size > self.context.value_bytes_max {
            return Ok(Action::refuse_value(key, &options, &mut self.style));
        }
        Ok(Action::store(key, self.block(size, "bad data chunk")?, options, self.context))
    }

    #[inline(always)]
    pub fn finish(self, action: Result<Action<'a>, Stop>) -> Decoded<'a> {
        let action = match action {
            Ok(action) => action,
            Err(Stop::Failed(failure)) => Action::Reply(RequestResult::Failed(failure)),
            Err(Stop::NeedMore) => return Decoded::NeedMore(self.length),
        };
        Decoded::Request(Request {
            action,
            style: self.style,
            echo: self.echo,
            length: self.length,
        })
    }
}

#[inline(always)]
pub(crate) fn number<T: TryFrom<i128>>(word: &[u8]) -> Option<T> {
    let push = |sum: u64, byte: &u8| {
        byte.is_ascii_digit().then(|| sum.wrapping_mul(10).wrapping_add((byte & 15).into()))
    };
    let short = (1..20).contains(&word.len()).then(|| word.iter().try_fold(0, push)).flatten();
    short.map(i128::from).or_else(|| unusual_number(word))?.try_into().ok()
}

/// Parses a number that has a sign, white space or many digits.
#[cold]
fn unusual_number(word: &[u8]) -> Option<i128> {
    str::from_utf8(word.trim_ascii()).ok()?.parse().ok()
}

#[inline(always)]
pub(crate) fn checked_key(key: &[u8]) -> Result<&[u8], Failure<'static>> {
    if key.len() <= MEMCACHED_KEY_BYTES_MAX { Ok(key) } else { Err(BAD_FORMAT) }
}

#[inline(always)]
pub(crate) fn put<const N: usize>(out: &mut Vec<u8>, parts: [&[u8]; N]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

#[inline(always)]
pub(crate) fn put_number(out: &mut Vec<u8>, prefix: &[u8], number: impl itoa::Integer) {
    put(out, [prefix, itoa::Buffer::new().format(number).as_bytes()]);
}

#[cold]
pub(crate) fn put_failure(out: &mut Vec<u8>, failure: Failure<'_>) {
    let (prefix, message) = match failure {
        Failure::UnknownCommand | Failure::ShortBody => ("ERROR", ""),
        Failure::Invalid(message) => ("CLIENT_ERROR ", message),
        Failure::NotANumber => ("CLIENT_ERROR ", "cannot increment or decrement non-numeric value"),
        Failure::TooLarge => ("SERVER_ERROR ", "object too large for cache"),
        Failure::Unauthenticated => ("CLIENT_ERROR ", "unauthenticated"),
        Failure::WrongPassword => ("CLIENT_ERROR ", "authentication failure"),
        Failure::Refused(ErrorCode::Denied, message) => ("CLIENT_ERROR ", message),
        // Clients recognize full memory by these words.
        Failure::Refused(ErrorCode::MemoryLimit, message) => {
            ("SERVER_ERROR out of memory storing object: ", message)
        }
        Failure::Refused(_, message) => ("SERVER_ERROR ", message),
    };
    // A message may name a key with line breaks.
    put(out, [prefix.as_bytes(), message.replace(char::is_control, " ").as_bytes(), b"\r\n"]);
}
