//! Selects the protocol of a connection by its first byte, and that of a line by its command.

use kvorum_commands::memcached::Item;
use kvorum_protocol::ErrorCode;
use kvorum_protocol::limits::{
    MEMCACHED_GET_LINE_BYTES_MAX, MEMCACHED_KEY_BYTES_MAX, MEMCACHED_LINE_BYTES_MAX,
};

use crate::binary::{self, Packet, REQUEST_MAGIC};
use crate::line::{Line, Stop, put};
use crate::outcome::{Failure, RequestResult};
use crate::request::{Context, Decoded, Form, Keys, Style, first_word};
use crate::statistics::Statistics;
use crate::{meta, text};

const TEXT: Style = Style::new(Form::Word("OK"));

/// Decodes the requests of one connection.
#[derive(Debug, Default)]
pub struct Decoder {
    /// `None` before the first byte.
    is_binary: Option<bool>,
    /// The bytes of an incomplete line that are known to hold no line end.
    scanned: usize,
}

impl Decoder {
    /// Decodes the request at the start of `input`. `scratch` receives a base64 key. A request may
    /// be decoded again. After [`Decoded::NeedMore`], the next input must begin with this one.
    #[inline]
    pub fn decode<'a>(
        &mut self,
        input: &'a [u8],
        context: Context,
        scratch: &'a mut Vec<u8>,
    ) -> Decoded<'a> {
        let Some(first) = input.first() else { return Decoded::NeedMore(1) };
        if *self.is_binary.get_or_insert(*first == REQUEST_MAGIC) {
            return binary::decode(input, context);
        }
        let scanned = std::mem::take(&mut self.scanned);
        let searched = &input[..input.len().min(MEMCACHED_GET_LINE_BYTES_MAX)];
        let Some(end) = memchr::memchr(b'\n', &searched[scanned..]).map(|at| scanned + at) else {
            self.scanned = searched.len();
            return if may_grow(input) {
                Decoded::NeedMore(input.len() + 1)
            } else {
                Decoded::Foreign
            };
        };
        let words = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        let (name, rest) = first_word(words).unwrap_or_default();
        let mut line = Line { input, length: end + 1, style: TEXT, echo: b"", context };
        let action = match *name {
            _ if context.needs_login => text::decode_login(&mut line, name, rest),
            [b'm', command @ (b'g' | b's' | b'd' | b'a' | b'n' | b'e')] => {
                meta::decode(&mut line, command, rest, scratch)
            }
            _ => text::decode(&mut line, name, rest),
        };
        // The body of a browser's request could hold commands.
        if let Err(Stop::Failed(Failure::UnknownCommand | Failure::Unauthenticated)) = action
            && Keys::Words(rest).last().is_some_and(|word| word.starts_with(b"HTTP/"))
        {
            return Decoded::Foreign;
        }
        line.finish(action)
    }

    /// Encodes an error that concerns the whole connection. `first` is its undecoded input.
    pub fn encode_fatal(&self, out: &mut Vec<u8>, first: &[u8], code: ErrorCode, message: &str) {
        let is_binary = self.is_binary.unwrap_or(first.starts_with(&[REQUEST_MAGIC]));
        let style = if is_binary { binary::style_of(first) } else { TEXT };
        Encoder { style, echo: b"", out }
            .finish(RequestResult::Failed(Failure::Refused(code, message)));
    }
}

/// Whether an incomplete line is within its limit.
fn may_grow(line: &[u8]) -> bool {
    let Some(start) = line.get(..=MEMCACHED_LINE_BYTES_MAX) else { return true };
    matches!(first_word(start), Some((b"get" | b"gets" | b"gat" | b"gats", _)))
        && line.len() < MEMCACHED_GET_LINE_BYTES_MAX
}

/// Encodes the reply to one request: any number of items or statistics, and then its outcome.
#[derive(Debug)]
pub struct Encoder<'a> {
    /// The request's style.
    pub style: Style,
    /// The request's echo.
    pub echo: &'a [u8],
    /// The output.
    pub out: &'a mut Vec<u8>,
}

impl Encoder<'_> {
    /// Appends an item, and records its read.
    #[inline]
    pub fn item(&mut self, item: &Item<'_>, statistics: &Statistics) {
        let Style { form, is_quiet, .. } = self.style;
        let is_read = match form {
            Form::Meta(b'a') if is_quiet => return,
            Form::Meta(command) => {
                return meta::encode_item(self.out, command, self.echo, item, statistics);
            }
            Form::Binary { opcode, opaque } => {
                Packet { opcode, opaque, is_quiet }.encode_item(self.out, item)
            }
            _ => {
                if !is_quiet {
                    text::encode_item(self.out, form, item);
                }
                form != Form::Counter
            }
        };
        if is_read {
            statistics.note_read(item);
        }
    }

    /// Appends a statistic.
    pub fn statistic(&mut self, name: &str, value: impl ToString) {
        let value = value.to_string();
        let (name, value) = (name.as_bytes(), value.as_bytes());
        match self.style.form {
            Form::Binary { opcode, opaque } => {
                Packet { opcode, opaque, is_quiet: false }.encode(
                    self.out,
                    0,
                    0,
                    [b"", name, value],
                );
            }
            _ => put(self.out, [b"STAT ", name, b" ", value, b"\r\n"]),
        }
    }

    /// Appends a line of `stats cachedump`, unless the protocol cannot represent the key.
    pub fn listed_key(&mut self, key: &[u8], value_bytes: usize, expiry_s: u64) {
        let is_word = (1..=MEMCACHED_KEY_BYTES_MAX).contains(&key.len())
            && key.iter().all(|byte| *byte > b' ');
        if is_word && !matches!(self.style.form, Form::Binary { .. }) {
            put(
                self.out,
                [b"ITEM ", key, format!(" [{value_bytes} b; {expiry_s} s]\r\n").as_bytes()],
            );
        }
    }

    /// Ends the reply.
    #[inline]
    pub fn finish(self, mut outcome: RequestResult<'_>) {
        let Encoder { style: Style { form, is_quiet, is_oversized }, echo, out } = self;
        if is_oversized && !outcome.is_refused() {
            outcome = RequestResult::Failed(Failure::TooLarge);
        }
        match form {
            Form::Meta(command) => meta::encode_outcome(out, command, is_quiet, echo, outcome),
            Form::Binary { opcode, opaque } => {
                Packet { opcode, opaque, is_quiet }.encode_outcome(out, echo, outcome)
            }
            _ if is_quiet => {}
            _ => text::encode_outcome(out, form, echo, outcome),
        }
    }
}
