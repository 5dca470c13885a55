//! A request, independent of its protocol.

use kvorum_commands::memcached::{Mode, Options};
use kvorum_protocol::command::{Call, CallBuilder};

use crate::outcome::RequestResult;

/// The state of a connection that decoding depends on.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// A larger value is skipped.
    pub value_bytes_max: usize,
    /// The client must authenticate first.
    pub needs_login: bool,
}

/// The start of the input.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub enum Decoded<'a> {
    /// A complete request.
    Request(Request<'a>),
    /// An incomplete request of at least this many bytes.
    NeedMore(usize),
    /// Input of another protocol, or a line without an end. The connection closes.
    Foreign,
}

/// A request.
#[derive(Debug)]
pub struct Request<'a> {
    /// The work for the server.
    pub action: Action<'a>,
    /// The form of the reply.
    pub style: Style,
    /// The part of the input that the encoder needs.
    pub echo: &'a [u8],
    /// Its length. This may exceed the input if its value is skipped.
    pub length: usize,
}

/// The work that a request needs.
#[derive(Debug)]
pub enum Action<'a> {
    /// Reads or changes items.
    Operate(Operation<'a>),
    /// Only replies.
    Reply(RequestResult<'static>),
    /// Replies, and closes the connection.
    Close(RequestResult<'static>),
    /// Lists the statistics that these words select.
    Stats(Keys<'a>),
    /// Authenticates with this user name and password.
    LogIn(&'a [u8], &'a [u8]),
}

/// The form of a reply.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    pub(crate) form: Form,
    /// The usual reply is omitted; in the text protocol, any reply.
    pub(crate) is_quiet: bool,
    /// The request is a `set` with an oversized value, which deletes the item instead.
    pub(crate) is_oversized: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// `VALUE` lines, optionally with tokens.
    Values { has_tokens: bool },
    /// The value of a counter.
    Counter,
    /// One word, which is this one on success.
    Word(&'static str),
    /// The reply to the meta command with this second letter.
    Meta(u8),
    /// A packet.
    Binary { opcode: u8, opaque: [u8; 4] },
}

impl Style {
    pub(crate) const fn new(form: Form) -> Style {
        Style { form, is_quiet: false, is_oversized: false }
    }

    /// Whether the request has `noreply`, so that only closing the connection can report an error.
    #[inline]
    #[must_use]
    pub fn hides_errors(&self) -> bool {
        self.is_quiet && !matches!(self.form, Form::Meta(_) | Form::Binary { .. })
    }
}

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Reads items.
    Get,
    /// Reads items and changes their TTLs.
    GetAndTouch,
    /// Reads one item, and may change it.
    Fetch,
    /// Stores an item.
    Set,
    /// Deletes or invalidates an item.
    Delete,
    /// Changes a counter.
    Count,
    /// Deletes all items.
    Flush,
}

/// The keys of an operation.
#[derive(Clone, Copy, Debug)]
pub enum Keys<'a> {
    /// A key of any bytes.
    One(&'a [u8]),
    /// Words that are separated by spaces.
    Words(&'a [u8]),
}

impl<'a> Iterator for Keys<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (key, rest) = match *self {
            Keys::One(key) => (key, &[][..]),
            Keys::Words(words) => first_word(words)?,
        };
        *self = Keys::Words(rest);
        Some(key)
    }

    #[inline(always)]
    fn count(self) -> usize {
        if let Keys::One(_) = self { 1 } else { self.fold(0, |count, _| count + 1) }
    }
}

/// Splits `user password`.
pub(crate) fn credentials(value: &[u8]) -> Option<(&[u8], &[u8])> {
    let (user, rest) = first_word(value)?;
    Some((user, rest.get(1..).filter(|password| !password.is_empty())?))
}

/// Splits a line after its first word.
#[inline(always)]
pub(crate) fn first_word(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let line = &line[line.iter().position(|byte| *byte != b' ')?..];
    Some(line.split_at(word_bytes(line)))
}

/// Returns the bytes before the first space. Words are too short for `memchr` to pay.
#[inline(always)]
fn word_bytes(line: &[u8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (chunks, rest) = line.as_chunks::<8>();
    for (at, chunk) in chunks.iter().enumerate() {
        // A space becomes 0, and the first such byte is the first to get its top bit by a borrow.
        let bytes = u64::from_le_bytes(*chunk) ^ u64::from_le_bytes([b' '; 8]);
        let spaces = bytes.wrapping_sub(ONES) & !bytes & (ONES << 7);
        if spaces != 0 {
            return 8 * at + spaces.trailing_zeros() as usize / 8;
        }
    }
    8 * chunks.len() + rest.iter().position(|byte| *byte == b' ').unwrap_or(rest.len())
}

/// A request for data.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'a> {
    /// Its kind.
    pub verb: Verb,
    /// Its keys.
    pub keys: Keys<'a>,
    /// The value to store.
    pub value: &'a [u8],
    /// Its further arguments.
    pub options: Options,
}

impl<'a> Action<'a> {
    /// Returns an operation without a value.
    #[inline]
    pub(crate) fn on(verb: Verb, keys: Keys<'a>, options: Options) -> Action<'a> {
        Action::Operate(Operation { verb, keys, value: b"", options })
    }

    /// Returns the operation that stores a value.
    #[inline(always)]
    pub(crate) fn store(
        key: &'a [u8],
        value: &'a [u8],
        mut options: Options,
        context: Context,
    ) -> Action<'a> {
        if matches!(options.mode, Mode::Append | Mode::Prepend) {
            options.length_max = Some(context.value_bytes_max as u64);
            // Only these modes take the token 0 as no condition.
            options.token.take_if(|token| *token == 0);
        }
        // The default needs no bytes in the log.
        if options.expiry().is_some_and(|expiry| expiry.0 == 0) {
            options.steps = Default::default();
        }
        Action::Operate(Operation { verb: Verb::Set, keys: Keys::One(key), value, options })
    }

    /// Returns the action for an oversized value. An unconditional `set` deletes the old value, so
    /// that no client reads an outdated one.
    pub(crate) fn refuse_value(key: &'a [u8], options: &Options, style: &mut Style) -> Action<'a> {
        style.is_oversized = true;
        match (options.mode, options.token) {
            (Mode::Set, None) => Action::on(Verb::Delete, Keys::One(key), Options::default()),
            _ => Action::Reply(RequestResult::NotStored),
        }
    }
}

impl<'a> Operation<'a> {
    /// Returns the operation that only reads the same keys.
    #[must_use]
    pub fn as_read(&self) -> Operation<'a> {
        Operation { verb: Verb::Get, options: Options::default(), ..*self }
    }

    /// Returns the user and the password, if this write has the form of a text client's login.
    #[must_use]
    pub fn credentials(&self, style: Style) -> Option<(&'a [u8], &'a [u8])> {
        let is_set = matches!((self.options.mode, self.options.token), (Mode::Set, None));
        credentials(self.value).filter(|_| is_set && matches!(style.form, Form::Word(_)))
    }

    /// Encodes its call in `scratch`.
    #[inline]
    pub fn call<'s>(&self, database: u8, scratch: &'s mut Vec<u8>) -> Call<'s> {
        let name = match self.verb {
            Verb::Get => "MCGET",
            Verb::GetAndTouch => "MCGAT",
            Verb::Fetch if self.options.creates() => "MCGETADD",
            Verb::Fetch => "MCGETEX",
            Verb::Set => "MCSET",
            Verb::Delete => "MCDEL",
            Verb::Count => "MCINCR",
            Verb::Flush => "MCFLUSH",
        };
        let mut call = CallBuilder::new(database, name.as_bytes(), scratch);
        if let (Verb::GetAndTouch, Some(expiry)) = (self.verb, self.options.expiry()) {
            call.push(itoa::Buffer::new().format(expiry.0).as_bytes());
        }
        for key in self.keys {
            call.push(key);
        }
        if self.verb == Verb::Set {
            call.push(self.value);
        }
        if !matches!(self.verb, Verb::Get | Verb::GetAndTouch) {
            self.options.write(|word| call.push(word));
        }
        call.finish()
    }
}
