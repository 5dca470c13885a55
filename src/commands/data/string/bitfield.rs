//! `BITFIELD`: integers of arbitrary width within a string.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::VALUE_BYTES_MAX;
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use super::bits::{offset, readable_bits};
use super::{READ, WRITE, value};
use crate::command_error::CommandError;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    Answered, Argument, CommandSpec, Handler, KEY, Kind, argument, many, row, token, word,
};
use crate::words::{integer, is};

const ENCODING: Argument = argument("encoding", Kind::String);
const OFFSET: Argument = argument("offset", Kind::Integer);
const GET: Argument = token("GET", "get-block", Kind::Block(&[ENCODING, OFFSET]));

pub(crate) const ROWS: &[CommandSpec] = &[
    row("bitfield", -2, Handler::Write(bitfield), WRITE)
        .summary("Reads, sets and increments integers of any width within a string.")
        .categories(&["@write", "@bitmap", "@slow"])
        .key_specs(&[KeySpec::one(1, KeyUse::ReadUpdate).variable(key_use)])
        .since("3.2.0")
        .group("bitmap")
        .complexity("O(1) for each subcommand")
        .arguments(&[KEY, many(argument("operation", Kind::OneOf(&[GET, SET, ADD, OVERFLOW])))]),
    row("bitfield_ro", -2, Handler::Read(bitfield_ro), READ)
        .summary("Reads numbers of any width within a value.")
        .categories(&["@read", "@bitmap", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::Read)])
        .since("6.0.0")
        .group("bitmap")
        .complexity("O(1) for each subcommand")
        .arguments(&[KEY, many(GET)]),
];

/// `BITFIELD` writes its key only with `SET` or `INCRBY`.
fn key_use(args: Arguments<'_>) -> KeyUse {
    let writes = args.from(1).skip(1).any(|word| is(word, "SET") || is(word, "INCRBY"));
    if writes { KeyUse::ReadUpdate } else { KeyUse::Read }
}

const SET: Argument =
    token("SET", "set-block", Kind::Block(&[ENCODING, OFFSET, argument("value", Kind::Integer)]));
const ADD: Argument = token(
    "INCRBY",
    "incrby-block",
    Kind::Block(&[ENCODING, OFFSET, argument("increment", Kind::Integer)]),
);
const OVERFLOW: Argument = token(
    "OVERFLOW",
    "overflow-block",
    Kind::OneOf(&[word("wrap", "WRAP"), word("sat", "SAT"), word("fail", "FAIL")]),
);

/// The overflow behaviour.
#[derive(Clone, Copy, Debug)]
enum Overflow {
    /// Discards the high bits.
    Wrap,
    /// Clamps to the field's range.
    Saturate,
    /// Writes nothing.
    Fail,
}

/// The position and encoding of an integer.
#[derive(Clone, Copy, Debug)]
struct Field {
    offset: usize,
    bits: u32,
    is_signed: bool,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy, Debug)]
struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

impl Field {
    fn read<'a>(kind: &'a [u8], place: &[u8], limit: usize) -> Result<Field, CommandError<'a>> {
        let no_type = CommandError::Words(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
             but i64 is.",
        );
        let (is_signed, width) = match kind {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => return Err(no_type),
        };
        let bits = integer(width).ok().and_then(|bits| u32::try_from(bits).ok());
        let bits = bits.filter(|bits| (1..=if is_signed { 64 } else { 63 }).contains(bits));
        let bits = bits.ok_or(no_type)?;
        let offset = match place {
            [b'#', number @ ..] => offset(number, bits as usize, limit)?,
            place => offset(place, 1, limit)?,
        };
        Ok(Field { offset, bits, is_signed })
    }

    /// Returns the index of the field's last byte.
    fn last_byte(self) -> usize {
        (self.offset + self.bits as usize - 1) / 8
    }

    fn least(self) -> i128 {
        if self.is_signed { -(1 << (self.bits - 1)) } else { 0 }
    }

    fn most(self) -> i128 {
        if self.is_signed { (1 << (self.bits - 1)) - 1 } else { (1 << self.bits) - 1 }
    }

    /// Returns the bytes that contain the field as one integer, and the field's shift within it.
    fn window(self, value: &[u8]) -> (u128, usize) {
        let bytes = self.offset / 8..=self.last_byte();
        let shift = 8 * (bytes.end() + 1) - self.offset - self.bits as usize;
        let byte = |at| u128::from(value.get(at).copied().unwrap_or(0));
        (bytes.fold(0, |number, at| number << 8 | byte(at)), shift)
    }

    fn get(self, value: &[u8]) -> i64 {
        let (window, shift) = self.window(value);
        self.wrap((window >> shift).cast_signed())
    }

    /// Truncates a number to the field's width.
    fn wrap(self, number: i128) -> i64 {
        let unused = 128 - self.bits;
        let number = match self.is_signed {
            true => number << unused >> unused,
            false => (number.cast_unsigned() << unused >> unused).cast_signed(),
        };
        i64::try_from(number).expect("there are at most 64 bits with a sign, and 63 without")
    }

    /// Returns the bytes that contain the field, with the field set to `number`.
    fn with(self, value: &[u8], number: i64) -> Vec<u8> {
        let (window, shift) = self.window(value);
        let mask = (1_u128 << self.bits) - 1;
        let number = i128::from(number).cast_unsigned() & mask;
        let window = window & !(mask << shift) | number << shift;
        window.to_be_bytes()[15 + self.offset / 8 - self.last_byte()..].to_vec()
    }

    /// Interprets a client's number. For an unsigned field it is cast to unsigned, as in Redis.
    fn named(self, number: i64) -> i128 {
        if self.is_signed { number.into() } else { number.cast_unsigned().into() }
    }

    /// Applies the overflow behaviour. Returns `None` if nothing is to be written.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (least, most) = (self.least(), self.most());
        if (least..=most).contains(&number) {
            return Some(self.wrap(number));
        }
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Saturate => Some(self.wrap(number.clamp(least, most))),
            Overflow::Fail => None,
        }
    }
}

/// Parses the operations, whose offsets must be below `limit`.
fn operations(args: Arguments<'_>, limit: usize) -> Result<Vec<Operation>, CommandError<'_>> {
    let (mut operations, mut overflow) = (Vec::new(), Overflow::Wrap);
    let mut words = args.from(2);
    while let Some(word) = words.next() {
        if is(word, "OVERFLOW") && words.len() >= 1 {
            overflow = match words.next().unwrap_or_default() {
                word if is(word, "WRAP") => Overflow::Wrap,
                word if is(word, "SAT") => Overflow::Saturate,
                word if is(word, "FAIL") => Overflow::Fail,
                _ => return Err(CommandError::Words("ERR Invalid OVERFLOW type specified")),
            };
            continue;
        }
        let make = match word {
            word if is(word, "GET") && words.len() >= 2 => None,
            word if is(word, "SET") && words.len() >= 3 => Some(Action::Set as fn(i64) -> Action),
            word if is(word, "INCRBY") && words.len() >= 3 => Some(Action::Add as _),
            _ => return Err(CommandError::Syntax),
        };
        let (kind, place) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let field = Field::read(kind, place, limit)?;
        let action = match make {
            Some(make) => make(integer(words.next().unwrap_or_default())?),
            None => Action::Get,
        };
        operations.push(Operation { field, action, overflow });
    }
    Ok(operations)
}

fn bitfield_ro<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let operations = operations(args, readable_bits(keys))?;
    if operations.iter().any(|operation| !matches!(operation.action, Action::Get)) {
        return Err(CommandError::Words("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let value = value(args.get(1), keys)?;
    reply.array(operations.len());
    operations.iter().for_each(|operation| reply.signed(operation.field.get(value)));
    Ok(())
}

fn bitfield<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, operations) = (args.get(1), operations(args, readable_bits(keys))?);
    let length = value(key, keys)?.len();
    let mut has_grown = false;
    let writes = operations.iter().filter(|operation| !matches!(operation.action, Action::Get));
    if let Some(last) = writes.map(|operation| operation.field.last_byte()).max() {
        if last >= VALUE_BYTES_MAX {
            return Err(CommandError::Words("ERR bit offset is not an integer or out of range"));
        }
        // Grow the value to fit every write, even one that then fails on overflow.
        if last >= length {
            keys.patch(key, last, &[0]);
            has_grown = true;
        }
    }
    reply.array(operations.len());
    let mut has_changed = false;
    for Operation { field, action, overflow } in operations {
        let value = value(key, keys)?;
        let before = field.get(value);
        let (after, answers_before) = match action {
            Action::Get => {
                reply.signed(before);
                continue;
            }
            Action::Set(number) => (field.fit(field.named(number), overflow), true),
            Action::Add(more) => {
                (field.fit(i128::from(before) + i128::from(more), overflow), false)
            }
        };
        let Some(after) = after else {
            reply.null();
            continue;
        };
        if after != before || !Rules::of(keys.cluster_version()).bitfield_skips_unchanged {
            let bytes = field.with(value, after);
            keys.patch(key, field.offset / 8, &bytes);
        }
        has_changed |= has_grown || after != before;
        reply.signed(if answers_before { before } else { after });
    }
    if has_changed {
        keys.notify(Class::String, "setbit", key);
    }
    Ok(())
}
