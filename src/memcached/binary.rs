//! The binary protocol. All numbers are big-endian, and the body is the extras, key and value.
//!
//! ```text
//!  0       1        2            4        5   6        8             12       16      24
//! +-------+--------+------------+--------+---+--------+-------------+--------+-------+------+
//! | magic | opcode | key length | extras | 0 | status | body length | opaque | token | body |
//! +-------+--------+------------+--------+---+--------+-------------+--------+-------+------+
//! ```

use kvorum_commands::memcached::{Expiry, Item, Mode, Options, Step};
use kvorum_protocol::ErrorCode;
use kvorum_protocol::limits::{BYTES_BEFORE_LOGIN_MAX, MEMCACHED_KEY_BYTES_MAX};

use crate::line::{number, put};
use crate::outcome::{Failure, RequestResult, VERSION};
use crate::request::{Action, Context, Decoded, Form, Keys, Request, Style, Verb};

pub(crate) const REQUEST_MAGIC: u8 = 0x80;
const RESPONSE_MAGIC: u8 = 0x81;
const HEADER_BYTES: usize = 24;
/// The expiry time with which a counter is not created.
const NO_CREATION: Expiry = Expiry(0xffff_ffff);
const INVALID: Action<'_> =
    Action::Close(RequestResult::Failed(Failure::Invalid("Invalid arguments")));

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Get { has_key: bool, touches: bool },
    Touch,
    Store(Mode),
    Delete,
    Count { decrements: bool },
    Flush,
    Noop,
    Quit,
    Version,
    Stats,
    Mechanisms,
    Authenticate,
    Unknown,
}

impl Command {
    #[inline]
    fn of(opcode: u8) -> Command {
        match opcode {
            0x00 | 0x09 => Command::Get { has_key: false, touches: false },
            0x0c | 0x0d => Command::Get { has_key: true, touches: false },
            0x1d | 0x1e => Command::Get { has_key: false, touches: true },
            0x23 | 0x24 => Command::Get { has_key: true, touches: true },
            0x01 | 0x11 => Command::Store(Mode::Set),
            0x02 | 0x12 => Command::Store(Mode::Add),
            0x03 | 0x13 => Command::Store(Mode::Replace),
            0x0e | 0x19 => Command::Store(Mode::Append),
            0x0f | 0x1a => Command::Store(Mode::Prepend),
            0x04 | 0x14 => Command::Delete,
            0x05 | 0x15 => Command::Count { decrements: false },
            0x06 | 0x16 => Command::Count { decrements: true },
            0x07 | 0x17 => Command::Quit,
            0x08 | 0x18 => Command::Flush,
            0x0a => Command::Noop,
            0x0b => Command::Version,
            0x10 => Command::Stats,
            0x1c => Command::Touch,
            0x20 => Command::Mechanisms,
            0x21 | 0x22 => Command::Authenticate,
            _ => Command::Unknown,
        }
    }

    /// Whether it takes extras, a key and a value of these lengths.
    fn takes(self, extras: usize, key: usize, value: usize) -> bool {
        use Command::*;
        matches!(
            (self, extras, key, value),
            (Get { touches: false, .. } | Delete, 0, 1.., 0)
                | (Get { touches: true, .. } | Touch, 4, 1.., 0)
                | (Store(Mode::Set | Mode::Add | Mode::Replace), 8, 1.., _)
                | (Store(Mode::Append | Mode::Prepend), 0, 1.., _)
                | (Count { .. }, 20, 1.., 0)
                | (Flush, 0 | 4, 0, 0)
                | (Noop | Quit | Version | Mechanisms, 0, 0, 0)
                | (Stats, 0, _, 0)
                | (Authenticate, 0, 1.., ..=BYTES_BEFORE_LOGIN_MAX)
                | (Unknown, ..)
        ) && key <= MEMCACHED_KEY_BYTES_MAX
    }
}

/// Returns the bytes at an offset, or zeros if there are too few.
#[inline]
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or([0; N], |field| *field)
}

/// Returns the style of the reply to a request, of which any part has arrived.
#[inline]
pub(crate) fn style_of(input: &[u8]) -> Style {
    let [opcode] = field(input, 1);
    let is_quiet = matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24);
    Style { is_quiet, ..Style::new(Form::Binary { opcode, opaque: field(input, 12) }) }
}

pub(crate) fn decode(input: &[u8], context: Context) -> Decoded<'_> {
    let Some((header, body)) = input.split_first_chunk::<HEADER_BYTES>() else {
        return Decoded::NeedMore(HEADER_BYTES);
    };
    if header[0] != REQUEST_MAGIC {
        return Decoded::Foreign;
    }
    let (command, mut style) = (Command::of(header[1]), style_of(header));
    let key_at = usize::from(header[4]);
    let value_at = key_at + usize::from(u16::from_be_bytes(field(header, 2)));
    let end = u32::from_be_bytes(field(header, 8)) as usize;
    let request = |action, style, echo| {
        Decoded::Request(Request { action, style, echo, length: HEADER_BYTES + end })
    };
    let is_open = matches!(command, Command::Mechanisms | Command::Authenticate | Command::Version);
    let refusal = match end.checked_sub(value_at) {
        None => Some(Action::Close(RequestResult::Failed(Failure::ShortBody))),
        _ if context.needs_login && !is_open => {
            Some(Action::Close(RequestResult::Failed(Failure::Unauthenticated)))
        }
        Some(size) => (!command.takes(key_at, value_at - key_at, size)).then_some(INVALID),
    };
    if let Some(action) = refusal {
        return request(action, style, &b""[..]);
    }
    let skips_value = match command {
        Command::Store(_) => end - value_at > context.value_bytes_max,
        other => other == Command::Unknown,
    };
    let needed = if skips_value { value_at } else { end };
    let Some(body) = body.get(..needed) else { return Decoded::NeedMore(HEADER_BYTES + needed) };
    let (extras, key, value) = (&body[..key_at], &body[key_at..value_at], &body[value_at..]);
    let token = Some(u64::from_be_bytes(field(header, 16))).filter(|token| *token != 0);
    let options = options_of(command, extras, token);
    let action = match command {
        Command::Get { touches: false, .. } => Action::on(Verb::Get, Keys::One(key), options),
        Command::Get { .. } | Command::Touch => Action::on(Verb::Fetch, Keys::One(key), options),
        Command::Store(_) if skips_value => Action::refuse_value(key, &options, &mut style),
        Command::Store(_) => Action::store(key, value, options, context),
        Command::Delete => Action::on(Verb::Delete, Keys::One(key), options),
        Command::Count { .. } => Action::on(Verb::Count, Keys::One(key), options),
        Command::Flush => Action::on(Verb::Flush, Keys::Words(b""), options),
        Command::Noop | Command::Version | Command::Mechanisms => {
            Action::Reply(RequestResult::Done(0))
        }
        Command::Quit => Action::Close(RequestResult::Done(0)),
        Command::Stats => Action::Stats(Keys::Words(key)),
        Command::Authenticate => decode_login(key, value),
        Command::Unknown => Action::Reply(RequestResult::Failed(Failure::UnknownCommand)),
    };
    let repeats_key = matches!(command, Command::Get { has_key: true, .. }) && !style.is_quiet;
    request(action, style, if repeats_key { key } else { b"" })
}

#[inline]
fn options_of(command: Command, extras: &[u8], token: Option<u64>) -> Options {
    let expiry = |at| Expiry(u32::from_be_bytes(field(extras, at)).into());
    match command {
        Command::Get { touches: true, .. } | Command::Flush => Options::expiring(expiry(0)),
        Command::Touch => Options { omits_value: true, ..Options::expiring(expiry(0)) },
        Command::Store(mode) => {
            // With a token, `add` is a `cas`.
            let mode = if mode == Mode::Add && token.is_some() { Mode::Set } else { mode };
            let flags = u32::from_be_bytes(field(extras, 0)).into();
            Options { mode, flags, token, ..Options::expiring(expiry(4)) }
        }
        Command::Delete => Options { token, ..Options::default() },
        Command::Count { decrements } => {
            let [delta, initial] = [0, 8].map(|at| u64::from_be_bytes(field(extras, at)));
            let mut options =
                Options { token, delta: Some(delta), initial, decrements, ..Options::default() };
            if expiry(16) != NO_CREATION {
                options.push(Step::Create(expiry(16)));
            }
            options
        }
        _ => Options::default(),
    }
}

/// Decodes a message of SASL PLAIN (RFC 4616), whose first part is ignored.
fn decode_login<'a>(mechanism: &[u8], message: &'a [u8]) -> Action<'a> {
    let mut parts = message.splitn(3, |byte| *byte == 0);
    match (mechanism, parts.nth(1), parts.next()) {
        (b"PLAIN", Some(user), Some(password)) => Action::LogIn(user, password),
        _ => Action::Reply(RequestResult::Failed(Failure::WrongPassword)),
    }
}

/// The fields of a request that its responses repeat.
#[derive(Clone, Copy)]
pub(crate) struct Packet {
    pub opcode: u8,
    pub opaque: [u8; 4],
    pub is_quiet: bool,
}

impl Packet {
    /// Appends a response with the extras, the key and the value in `body`.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>, status: u8, token: u64, body: [&[u8]; 3]) {
        let [extras, key, value] = body.map(<[u8]>::len);
        let length = u32::try_from(extras + key + value).expect("values are bounded");
        let [extras, key] = [extras, key].map(|it| u8::try_from(it).expect("keys are short"));
        let start = [RESPONSE_MAGIC, self.opcode, 0, key, extras, 0, 0, status];
        put(out, [&start, &length.to_be_bytes(), &self.opaque, &token.to_be_bytes()]);
        put(out, body);
    }

    /// Appends an item, and returns whether the client has read it.
    #[inline]
    pub fn encode_item(self, out: &mut Vec<u8>, item: &Item<'_>) -> bool {
        let key = match Command::of(self.opcode) {
            Command::Count { .. } if self.is_quiet => return false,
            Command::Count { .. } => {
                let counter = number::<u64>(item.value).unwrap_or_default();
                self.encode(out, 0, item.token, [b"", b"", &counter.to_be_bytes()]);
                return false;
            }
            Command::Get { has_key: true, .. } => item.key,
            _ => b"",
        };
        self.encode(out, 0, item.token, [&item.lower_flags().to_be_bytes(), key, item.value]);
        true
    }

    #[inline]
    pub fn encode_outcome(self, out: &mut Vec<u8>, echo: &[u8], outcome: RequestResult<'_>) {
        let (status, message) = match (outcome, Command::of(self.opcode)) {
            (RequestResult::Found(1..), _) => return,
            (RequestResult::Found(0) | RequestResult::Done(_), _) if self.is_quiet => return,
            (RequestResult::Done(token), Command::Store(_)) => {
                return self.encode(out, 0, token, [b""; 3]);
            }
            (RequestResult::Done(_), Command::Version) => (0x00, VERSION),
            (RequestResult::Done(_), Command::Mechanisms) => (0x00, "PLAIN"),
            (RequestResult::Done(_), Command::Authenticate) => (0x00, "Authenticated"),
            (RequestResult::Done(_), _) => (0x00, ""),
            (RequestResult::Found(0), Command::Get { has_key: true, .. }) => {
                return self.encode(out, 0x01, 0, [b"", echo, b""]);
            }
            (RequestResult::Found(0) | RequestResult::NotFound, _)
            | (RequestResult::NotStored, Command::Store(Mode::Replace))
            | (RequestResult::Failed(Failure::UnknownCommand), Command::Stats) => {
                (0x01, "Not found")
            }
            (RequestResult::Exists, _) | (RequestResult::NotStored, Command::Store(Mode::Add)) => {
                (0x02, "Data exists for key.")
            }
            (RequestResult::NotStored, _) => (0x05, "Not stored."),
            (RequestResult::Failed(failure), _) => status_of(failure),
        };
        self.encode(out, status, 0, [b"", b"", message.as_bytes()]);
    }
}

fn status_of(failure: Failure<'_>) -> (u8, &str) {
    match failure {
        Failure::TooLarge => (0x03, "Too large."),
        Failure::Refused(ErrorCode::TooLarge, message) => (0x03, message),
        Failure::Invalid(message) => (0x04, message),
        Failure::NotANumber => (0x06, "Non-numeric server-side value for incr or decr"),
        Failure::Unauthenticated | Failure::WrongPassword => (0x20, "Auth failure."),
        Failure::Refused(ErrorCode::Denied, message) => (0x20, message),
        Failure::UnknownCommand | Failure::ShortBody => (0x81, "Unknown command"),
        Failure::Refused(ErrorCode::MemoryLimit, message) => (0x82, message),
        // A temporary failure.
        Failure::Refused(_, message) => (0x86, message),
    }
}
