//! Parses the arguments of the commands that take `FIELDS numfields field ...`.
//!
//! Redis 8 has three grammars for them, each with its own error texts.

use std::ops::Range;

use kvorum_collections::FIELD_DEADLINE_MAX;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::types::LogTimeMs;

use crate::command_error::{Checked, CommandError};
use crate::keyspace::Keyspace;
use crate::words::{Unit, integer, is};

const REPEATED_FIELDS: CommandError<'static> =
    CommandError::Words("ERR FIELDS keyword specified multiple times");

const MISSING_FIELDS: CommandError<'static> = CommandError::Words("ERR missing FIELDS argument");

fn unknown_argument(word: &[u8]) -> CommandError<'_> {
    CommandError::Quoted("ERR unknown argument: ", word)
}

/// Parses an expiry argument into milliseconds of log time. The time may have passed.
pub(super) fn deadline(
    command: &'static str,
    unit: Unit,
    word: &[u8],
    now: LogTimeMs,
) -> Checked<u64> {
    let number = integer(word)?;
    if number < 0 {
        return Err(CommandError::Words("ERR invalid expire time, must be >= 0"));
    }
    let deadline = unit.deadline(number, now).and_then(|deadline| u64::try_from(deadline).ok());
    deadline
        .filter(|deadline| *deadline <= FIELD_DEADLINE_MAX)
        .ok_or(CommandError::ExpireTime(command))
}

/// Returns the positions of the fields of a command without options, such as `HTTL`.
pub(super) fn only_fields(args: Arguments<'_>) -> Checked<Range<usize>> {
    let error = match integer(args.get(3)) {
        _ if !is(args.get(2), "FIELDS") => {
            "ERR Mandatory argument FIELDS is missing or not at the right position"
        }
        Ok(..=0) | Err(_) => "ERR Number of fields must be a positive integer",
        Ok(count) if usize::try_from(count) == Ok(args.len() - 4) => return Ok(4..args.len()),
        Ok(_) => "ERR The `numfields` parameter must match the number of arguments",
    };
    Err(CommandError::Words(error))
}

/// Returns the positions of the arguments that the count at `at` announces, `width` for each field.
fn counted(
    args: Arguments<'_>,
    at: usize,
    width: usize,
    invalid_count: &'static str,
) -> Checked<Range<usize>> {
    let count = integer(args.get(at)).ok().filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.and_then(|count| usize::try_from(count).ok());
    let words = count.ok_or(CommandError::Words(invalid_count))?.saturating_mul(width);
    if words >= args.len() - at {
        return Err(CommandError::Words("ERR wrong number of arguments"));
    }
    Ok(at + 1..at + 1 + words)
}

/// The condition of `HEXPIRE` and its variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// `NX`.
    NoTtl,
    /// `XX`.
    HasTtl,
    /// `GT`.
    Later,
    /// `LT`.
    Earlier,
}

impl Condition {
    fn named(word: &[u8]) -> Option<Condition> {
        let names = [
            ("NX", Condition::NoTtl),
            ("XX", Condition::HasTtl),
            ("GT", Condition::Later),
            ("LT", Condition::Earlier),
        ];
        names.into_iter().find_map(|(name, condition)| is(word, name).then_some(condition))
    }

    /// A field without an expiry time counts as having an infinite TTL.
    pub(super) fn holds(self, before: Option<u64>, deadline: u64) -> bool {
        match self {
            Condition::Always => true,
            Condition::NoTtl => before.is_none(),
            Condition::HasTtl => before.is_some(),
            Condition::Later => before.is_some_and(|before| deadline > before),
            Condition::Earlier => before.is_none_or(|before| deadline < before),
        }
    }
}

/// Parses what follows the time of `HEXPIRE`: the condition and the fields, in any order.
pub(super) fn condition_and_fields(
    args: Arguments<'_>,
) -> Result<(Condition, Range<usize>), CommandError<'_>> {
    let (mut condition, mut is_ambiguous, mut fields, mut at) = (Condition::Always, false, None, 3);
    while at < args.len() {
        let word = args.get(at);
        at += 1;
        if !is(word, "FIELDS") {
            let named = Condition::named(word).ok_or(unknown_argument(word))?;
            is_ambiguous |= condition != Condition::Always && condition != named;
            condition = named;
        } else if fields.is_some() {
            return Err(REPEATED_FIELDS);
        } else if args.len() - at < 2 {
            return Err(CommandError::Words(
                "ERR FIELDS requires at least numfields and one field argument",
            ));
        } else {
            let invalid_count = "ERR Parameter `numFields` should be greater than 0";
            at = fields.insert(counted(args, at, 1, invalid_count)?).end;
        }
    }
    let fields = fields.ok_or(MISSING_FIELDS)?;
    if is_ambiguous {
        return Err(CommandError::Words("ERR Multiple condition flags specified"));
    }
    Ok((condition, fields))
}

/// What distinguishes the grammars of `HGETEX` and `HSETEX`.
pub(super) struct Grammar {
    command: &'static str,
    /// Each field has a value, and `FNX` and `FXX` are allowed.
    sets: bool,
    /// The expiry option that takes no time.
    flag: &'static str,
    /// The error for a second expiry option.
    conflict: &'static str,
}

pub(super) const HGETEX: Grammar = Grammar {
    command: "hgetex",
    sets: false,
    flag: "PERSIST",
    conflict: "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
};

pub(super) const HSETEX: Grammar = Grammar {
    command: "hsetex",
    sets: true,
    flag: "KEEPTTL",
    conflict: "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
};

/// The arguments of `HGETEX` or `HSETEX`.
#[derive(Default)]
pub(super) struct Options {
    /// The positions of the fields, and of their values if they have any.
    pub(super) fields: Range<usize>,
    /// The time of `EX`, `PX`, `EXAT` or `PXAT`.
    pub(super) deadline: Option<u64>,
    /// `PERSIST` or `KEEPTTL`. It excludes a deadline.
    pub(super) has_flag: bool,
    /// Whether all fields must exist (`FXX`) or none may (`FNX`).
    pub(super) must_exist: Option<bool>,
    /// Whether the key must exist (`XX`) or must not (`NX`), as in Valkey.
    pub(super) key_must_exist: Option<bool>,
}

impl Grammar {
    /// Parses the options and the fields after the key, in any order.
    pub(super) fn parse<'a>(
        &self,
        args: Arguments<'a>,
        keys: &dyn Keyspace,
    ) -> Result<Options, CommandError<'a>> {
        let now = keys.time();
        let has_key_conditions = self.sets && Rules::of(keys.cluster_version()).has_redis_8_options;
        let (mut options, mut at) = (Options::default(), 2);
        while at < args.len() {
            let (word, is_last) = (args.get(at), at + 1 == args.len());
            let unit = Unit::of_option(word);
            at += 1;
            if is(word, "FIELDS") {
                if !options.fields.is_empty() {
                    return Err(REPEATED_FIELDS);
                } else if is_last {
                    return Err(CommandError::WrongArity(self.command));
                }
                let width = 1 + usize::from(self.sets);
                options.fields = counted(args, at, width, "ERR invalid number of fields")?;
                at = options.fields.end;
            } else if unit.is_some() || is(word, self.flag) {
                if options.has_flag || options.deadline.is_some() {
                    return Err(CommandError::Words(self.conflict));
                }
                match unit {
                    None => options.has_flag = true,
                    Some(_) if is_last => {
                        return Err(CommandError::Words("ERR missing expire time"));
                    }
                    Some(unit) => {
                        options.deadline = Some(deadline(self.command, unit, args.get(at), now)?);
                        at += 1;
                    }
                }
            } else if has_key_conditions && (is(word, "NX") || is(word, "XX")) {
                let must = is(word, "XX");
                if options.key_must_exist.replace(must) == Some(!must) {
                    return Err(CommandError::Syntax);
                }
            } else if !(self.sets && (is(word, "FNX") || is(word, "FXX"))) {
                return Err(unknown_argument(word));
            } else if options.must_exist.replace(is(word, "FXX")).is_some() {
                return Err(CommandError::Words(
                    "ERR Only one of FXX or FNX arguments can be specified",
                ));
            }
        }
        if options.fields.is_empty() { Err(MISSING_FIELDS) } else { Ok(options) }
    }
}
