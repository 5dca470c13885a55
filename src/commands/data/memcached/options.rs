//! The options of the commands, which are words such as `FLAGS 16 EXPIRY 300`.

use kvorum_protocol::resp::Arguments;
use kvorum_protocol::types::LogTimeMs;

use crate::command_error::CommandError;
use crate::words::{integer, is, number};

/// A larger expiry time is a Unix time.
const RELATIVE_SECONDS_MAX: u64 = 30 * 86_400;

/// An expiry time in Memcached's notation: 0 is never, a negative number has passed, up to 30 days
/// are seconds from now, and anything larger is a Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry(pub i64);

impl Expiry {
    pub(super) fn deadline(self, now: LogTimeMs) -> Option<LogTimeMs> {
        Some(LogTimeMs(match u64::try_from(self.0) {
            Ok(0) => return None,
            Ok(seconds @ ..=RELATIVE_SECONDS_MAX) => now.0.saturating_add(1000 * seconds),
            Ok(_) => self.0.saturating_mul(1000).unsigned_abs(),
            Err(_) => 0,
        }))
    }
}

/// An option that reads or changes the expiry time. Such options take effect in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// `EXPIRY`: replaces the expiry time.
    Expire(Expiry),
    /// `CREATE`: creates a missing item with this expiry time.
    Create(Expiry),
    /// `RECACHE`: selects a winner if the item expires before this time.
    Recache(Expiry),
    /// `TTL`: returns the TTL as it is here, instead of the final one.
    Report,
}

/// The condition and the effect of `MCSET`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Stores the value.
    #[default]
    Set,
    /// Stores it if the key is absent.
    Add,
    /// Stores it if the item exists.
    Replace,
    /// Adds it after the item's value.
    Append,
    /// Adds it before the item's value.
    Prepend,
}

/// The options of any of the commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `ADD`, `REPLACE`, `APPEND` or `PREPEND`.
    pub mode: Mode,
    /// `FLAGS`: the client's flags.
    pub flags: u64,
    /// `CAS`: the token that the item must have.
    pub token: Option<u64>,
    /// `MAXLEN`: the longest result of `APPEND` and `PREPEND`.
    pub length_max: Option<u64>,
    /// `BY`: the change of a counter, if it is not 1.
    pub delta: Option<u64>,
    /// `INITIAL`: the value of a new counter.
    pub initial: u64,
    /// `DECR`: the counter decreases.
    pub decrements: bool,
    /// `INVALIDATE`: marks the item as stale, instead of deleting it or refusing an older token.
    pub invalidates: bool,
    /// `CLAIM`: the client can become the winner.
    pub claims: bool,
    /// `NOVALUE`: the reply has an empty value.
    pub omits_value: bool,
    /// Filled from the front.
    pub steps: [Option<Step>; 4],
}

impl Options {
    /// Returns the options that only replace the expiry time.
    #[inline]
    #[must_use]
    pub fn expiring(expiry: Expiry) -> Options {
        Options { steps: [Some(Step::Expire(expiry)), None, None, None], ..Options::default() }
    }

    /// Appends a step, whose kind must be new.
    pub fn push(&mut self, step: Step) {
        *self.steps.iter_mut().find(|it| it.is_none()).expect("each kind fits once") = Some(step);
    }

    /// Returns the argument of `EXPIRY`.
    #[inline]
    #[must_use]
    pub fn expiry(&self) -> Option<Expiry> {
        self.steps().find_map(|it| if let Step::Expire(expiry) = it { Some(expiry) } else { None })
    }

    /// Whether they have `CREATE`.
    #[must_use]
    pub fn creates(&self) -> bool {
        self.steps().any(|step| matches!(step, Step::Create(_)))
    }

    #[inline]
    pub(super) fn steps(&self) -> impl Iterator<Item = Step> {
        self.steps.iter().map_while(|step| *step)
    }

    /// Parses the arguments from `first` on. Each of the `known` options may occur once.
    #[inline]
    pub(super) fn parse(
        args: Arguments<'_>,
        first: usize,
        known: &[crate::spec::Argument],
    ) -> Result<Options, CommandError<'static>> {
        let (mut options, mut words, mut seen) = (Options::default(), args.from(first), 0_u32);
        while let Some(word) = words.next() {
            // The Memcached port writes upper case, which is faster to compare.
            let is_named = |name: &str| word == name.as_bytes() || is(word, name);
            let at = known.iter().position(|it| it.token.is_some_and(is_named));
            let at = at.filter(|at| seen >> at & 1 == 0).ok_or(CommandError::Syntax)?;
            let name = known[at].token.unwrap_or_default();
            seen |= 1 << at;
            let mut next = || words.next().ok_or(CommandError::Syntax);
            let unsigned = |word| number(word).ok_or(CommandError::NotAnInteger);
            match (name, options.mode) {
                ("EXPIRY", _) => options.push(Step::Expire(Expiry(integer(next()?)?))),
                ("CREATE", _) => options.push(Step::Create(Expiry(integer(next()?)?))),
                ("RECACHE", _) => options.push(Step::Recache(Expiry(integer(next()?)?))),
                ("TTL", _) => options.push(Step::Report),
                ("FLAGS", _) => options.flags = unsigned(next()?)?,
                ("CAS", _) => options.token = Some(unsigned(next()?)?),
                ("MAXLEN", _) => options.length_max = Some(unsigned(next()?)?),
                ("BY", _) => options.delta = Some(unsigned(next()?)?),
                ("INITIAL", _) => options.initial = unsigned(next()?)?,
                ("DECR", _) => options.decrements = true,
                ("INVALIDATE", _) => options.invalidates = true,
                ("CLAIM", _) => options.claims = true,
                ("NOVALUE", _) => options.omits_value = true,
                ("ADD", Mode::Set) => options.mode = Mode::Add,
                ("REPLACE", Mode::Set) => options.mode = Mode::Replace,
                ("APPEND", Mode::Set) => options.mode = Mode::Append,
                ("PREPEND", Mode::Set) => options.mode = Mode::Prepend,
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }

    /// Passes their words to `put`.
    #[inline]
    pub fn write(&self, mut put: impl FnMut(&[u8])) {
        let mut put = |words: &[&str]| words.iter().for_each(|word| put(word.as_bytes()));
        let mut digits = itoa::Buffer::new();
        for step in self.steps() {
            match step {
                Step::Expire(expiry) => put(&["EXPIRY", digits.format(expiry.0)]),
                Step::Create(expiry) => put(&["CREATE", digits.format(expiry.0)]),
                Step::Recache(expiry) => put(&["RECACHE", digits.format(expiry.0)]),
                Step::Report => put(&["TTL"]),
            }
        }
        let mut put_number = |name, number: u64| put(&[name, digits.format(number)]);
        (self.flags != 0).then(|| put_number("FLAGS", self.flags));
        self.token.inspect(|token| put_number("CAS", *token));
        self.length_max.inspect(|length| put_number("MAXLEN", *length));
        self.delta.inspect(|delta| put_number("BY", *delta));
        (self.initial != 0).then(|| put_number("INITIAL", self.initial));
        let mut put_if = |is_set: bool, name| _ = is_set.then(|| put(&[name]));
        put_if(self.mode == Mode::Add, "ADD");
        put_if(self.mode == Mode::Replace, "REPLACE");
        put_if(self.mode == Mode::Append, "APPEND");
        put_if(self.mode == Mode::Prepend, "PREPEND");
        put_if(self.decrements, "DECR");
        put_if(self.invalidates, "INVALIDATE");
        put_if(self.claims, "CLAIM");
        put_if(self.omits_value, "NOVALUE");
    }
}
