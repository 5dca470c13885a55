//! Bitmap commands. Bit 0 is the most significant bit of the first byte.

use kvorum_protocol::cluster_version::{COMMANDS, RELEASE_0_1_3, Rules};
use kvorum_protocol::limits::{COMBINED_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use super::{READ, WRITE, store, value};
use crate::command_error::{Checked, CommandError};
use crate::data::keys::delete_one;
use crate::keyspace::{Keyspace, KeyspaceMut, find_string};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::ScriptWork;
use crate::spec::{
    About, Answered, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, word,
};
use crate::words::{integer, is};

const READ_BITS: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@bitmap", "@fast"],
    since: "2.2.0",
    group: "bitmap",
    ..READ
};

const COUNT_BITS: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@bitmap", "@slow"],
    since: "2.6.0",
    complexity: "O(N) where N is the length of the value",
    ..READ_BITS
};

const WRITE_BITS: About =
    About { categories: &["@write", "@bitmap", "@slow"], since: "2.2.0", group: "bitmap", ..WRITE };

const OFFSET: Argument = argument("offset", Kind::Integer);
const START: Argument = argument("start", Kind::Integer);
const END: Argument = argument("end", Kind::Integer);
const UNIT: Argument =
    optional(argument("unit", Kind::OneOf(&[word("byte", "BYTE"), word("bit", "BIT")])));

#[rustfmt::skip]
const OPERATIONS: &[Argument] = &[
    word("and", "AND"), word("or", "OR"), word("xor", "XOR"), word("not", "NOT"),
    word("diff", "DIFF"), word("diff1", "DIFF1"), word("andor", "ANDOR"), word("one", "ONE"),
];

/// The arguments of `BITOP` before cluster version 9.
pub(crate) const FORMER_BITOP: &[Argument] = &bitop_arguments(OPERATIONS.split_at(4).0);

const fn bitop_arguments(operations: &'static [Argument]) -> [Argument; 3] {
    [argument("operation", Kind::OneOf(operations)), argument("destkey", Kind::Key), many(KEY)]
}

pub(crate) const ROWS: &[CommandSpec] = &[
    row("setbit", 4, Handler::Write(setbit), WRITE_BITS)
        .summary("Sets a bit of a string and returns its former value.")
        .arguments(&[KEY, OFFSET, argument("value", Kind::Integer)]),
    row("getbit", 3, Handler::Read(getbit), READ_BITS)
        .summary("Returns a bit of a value.")
        .arguments(&[KEY, OFFSET]),
    row("bitcount", -2, Handler::Read(bitcount), COUNT_BITS)
        .summary("Counts the bits that are set in a part of a value.")
        .script_work(ScriptWork::Values)
        .arguments(&[KEY, optional(argument("range", Kind::Block(&[START, END, UNIT])))]),
    row("bitpos", -3, Handler::Read(bitpos), COUNT_BITS)
        .summary("Finds the first bit that is set, or that is not.")
        .script_work(ScriptWork::Values)
        .since("2.8.7")
        .arguments(&[
            KEY,
            argument("bit", Kind::Integer),
            optional(argument(
                "range",
                Kind::Block(&[
                    START,
                    optional(argument("end-unit-block", Kind::Block(&[END, UNIT]))),
                ]),
            )),
        ]),
    row("bitop", -4, Handler::Write(bitop), WRITE_BITS)
        .summary("Combines strings bit by bit, and stores the result.")
        .script_work(ScriptWork::Values)
        .key_specs(&[KeySpec::one(2, KeyUse::Overwrite), KeySpec::range(3, -1, 1, KeyUse::Read)])
        .since("2.6.0")
        .complexity("O(N) where N is the length of the longest value")
        .arguments(&bitop_arguments(OPERATIONS))
        .options_version(|args| Selection::named(args.get(1)).map_or(COMMANDS, |_| RELEASE_0_1_3)),
];

const NO_OFFSET: CommandError<'static> =
    CommandError::Words("ERR bit offset is not an integer or out of range");

/// The number of bits that Redis can address: those of 512 MiB.
const REDIS_BITS: usize = 1 << 32;

/// Returns the limit for the offset of a read. Bits beyond the longest value are 0.
pub(crate) fn readable_bits(keys: &dyn Keyspace) -> usize {
    if Rules::of(keys.cluster_version()).reads_any_bit { REDIS_BITS } else { 8 * VALUE_BYTES_MAX }
}

/// Parses a number of fields that are `width` bits wide, and returns their bits. The result must be
/// below `limit`.
pub(crate) fn offset(
    word: &[u8],
    width: usize,
    limit: usize,
) -> Result<usize, CommandError<'static>> {
    let number = integer(word).ok().and_then(|number| usize::try_from(number).ok());
    let offset = number.and_then(|number| number.checked_mul(width));
    offset.filter(|offset| *offset < limit).ok_or(NO_OFFSET)
}

/// Bits past the end are 0.
fn bit(value: &[u8], offset: usize) -> bool {
    value.get(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

fn setbit(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, offset) = (args.get(1), offset(args.get(2), 1, 8 * VALUE_BYTES_MAX)?);
    let is_set = match integer(args.get(3)) {
        Ok(0) => false,
        Ok(1) => true,
        _ => return Err(CommandError::Words("ERR bit is not an integer or out of range")),
    };
    let value = value(key, keys)?;
    let was_set = bit(value, offset);
    let byte = value.get(offset / 8).copied().unwrap_or(0);
    let changed = if is_set { byte | mask(offset) } else { byte & !mask(offset) };
    if was_set != is_set || offset / 8 >= value.len() {
        keys.patch(key, offset / 8, &[changed]);
        keys.notify(Class::String, "setbit", key);
    }
    reply.unsigned(u64::from(was_set));
    Ok(())
}

fn getbit(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let offset = offset(args.get(2), 1, readable_bits(keys))?;
    reply.unsigned(u64::from(bit(value(args.get(1), keys)?, offset)));
    Ok(())
}

/// The bits of a value in the range `start..end`.
#[derive(Clone, Copy, Debug)]
struct Bits<'v> {
    value: &'v [u8],
    start: usize,
    end: usize,
}

impl<'v> Bits<'v> {
    /// Parses a range from argument `first` on: a start, an optional inclusive end, and `BYTE` or
    /// `BIT`. Returns `None` if the range is empty.
    fn read<'a>(
        value: &'v [u8],
        args: Arguments<'a>,
        first: usize,
    ) -> Result<Option<Bits<'v>>, CommandError<'a>> {
        let words = args.len() - first;
        let start = if words > 0 { integer(args.get(first))? } else { 0 };
        let unit = match (words > 2).then(|| args.get(first + 2)) {
            Some(word) if is(word, "BIT") => 1,
            Some(word) if !is(word, "BYTE") => return Err(CommandError::Syntax),
            _ => 8,
        };
        let end = if words > 1 { integer(args.get(first + 1))? } else { -1 };
        let length = i64::try_from(8 / unit * value.len()).expect("bounded by VALUE_BYTES_MAX");
        let from_end = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
        let (start, end) = (from_end(start), from_end(end).min(length - 1));
        let (Ok(start), Ok(end)) = (usize::try_from(start), usize::try_from(end)) else {
            return Ok(None);
        };
        Ok((start <= end).then(|| Bits { value, start: start * unit, end: (end + 1) * unit }))
    }

    /// Splits the range into leading bits, whole bytes and trailing bits.
    fn split(self) -> (std::ops::Range<usize>, &'v [u8], std::ops::Range<usize>) {
        let first = self.start.next_multiple_of(8).min(self.end);
        let last = (self.end / 8 * 8).max(first);
        let bytes = if first < last { &self.value[first / 8..last / 8] } else { &[] };
        (self.start..first, bytes, last..self.end)
    }

    fn count(self) -> usize {
        let (before, bytes, after) = self.split();
        let single = before.chain(after).filter(|at| bit(self.value, *at)).count();
        let (words, rest) = bytes.as_chunks::<8>();
        let whole: u32 = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones()).sum();
        single + (whole + rest.iter().map(|byte| byte.count_ones()).sum::<u32>()) as usize
    }

    /// Returns the position of the first bit that equals `wanted`.
    fn position(self, wanted: bool) -> Option<usize> {
        let (mut before, bytes, mut after) = self.split();
        let is_wanted = |at: &usize| bit(self.value, *at) == wanted;
        let first = before.end;
        let boring = if wanted { 0 } else { 0xff };
        before.find(is_wanted).or_else(|| {
            let at = bytes.iter().position(|byte| *byte != boring);
            let in_byte = |at: usize| (first + 8 * at..first + 8 * at + 8).find(is_wanted);
            at.and_then(in_byte).or_else(|| after.find(is_wanted))
        })
    }
}

fn bitcount<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    let Some(value) = find_string(keys, args.get(1))? else {
        reply.unsigned(0);
        return Ok(());
    };
    if !matches!(args.len(), 2 | 4 | 5) {
        return Err(CommandError::Syntax);
    }
    let bits = Bits::read(value, args, 2)?;
    // As in GETRANGE, and unlike BITPOS, negative bounds are compared before they are clamped.
    let is_backwards = args.len() > 2 && {
        let (start, end) = (integer(args.get(2))?, integer(args.get(3))?);
        start < 0 && end < 0 && start > end
    };
    let bits = bits.filter(|_| !is_backwards);
    reply.unsigned(bits.map_or(0, Bits::count) as u64);
    Ok(())
}

fn bitpos<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    let wanted = match integer(args.get(2))? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::Words("ERR The bit argument must be 1 or 0.")),
    };
    let Some(value) = find_string(keys, args.get(1))? else {
        reply.signed(if wanted { -1 } else { 0 });
        return Ok(());
    };
    if args.len() > 6 {
        return Err(CommandError::Syntax);
    }
    let bits = Bits::read(value, args, 3)?;
    let position = bits.and_then(|bits| bits.position(wanted));
    // Without an explicit end, the value counts as padded with zeros.
    let goes_on = !wanted && args.len() < 5 && bits.is_some();
    match position {
        Some(at) => reply.unsigned(at as u64),
        None if goes_on => reply.unsigned(8 * value.len() as u64),
        None => reply.signed(-1),
    }
    Ok(())
}

/// An operation of `BITOP` that selects bits by which of the sources have them.
#[derive(Clone, Copy)]
struct Selection {
    /// Returns a byte of the result from that of the first source, the bits that any other source
    /// has, and the bits that several others have.
    select: fn(u8, u8, u8) -> u8,
    /// The error for a single source, if the operation needs more.
    too_few: Option<&'static str>,
}

impl Selection {
    fn named(word: &[u8]) -> Option<Selection> {
        Some(match word {
            _ if is(word, "DIFF") => Selection {
                select: |first, any, _| first & !any,
                too_few: Some("ERR BITOP DIFF must be called with at least two source keys."),
            },
            _ if is(word, "DIFF1") => Selection {
                select: |first, any, _| any & !first,
                too_few: Some("ERR BITOP DIFF1 must be called with at least two source keys."),
            },
            _ if is(word, "ANDOR") => Selection {
                select: |first, any, _| first & any,
                too_few: Some("ERR BITOP ANDOR must be called with at least two source keys."),
            },
            _ if is(word, "ONE") => {
                Selection { select: |first, any, several| (first ^ any) & !several, too_few: None }
            }
            _ => return None,
        })
    }

    fn apply<'a>(
        self,
        args: Arguments<'a>,
        keys: &dyn Keyspace,
    ) -> Result<Vec<u8>, CommandError<'a>> {
        if let Some(error) = self.too_few.filter(|_| args.len() == 4) {
            return Err(CommandError::Words(error));
        }
        let mut result = padded_first_source(args, keys)?;
        let mut others = vec![(0, 0); result.len()];
        for key in args.from(4) {
            for ((any, several), byte) in others.iter_mut().zip(value(key, keys)?) {
                *several |= *any & byte;
                *any |= byte;
            }
        }
        for (byte, (any, several)) in result.iter_mut().zip(others) {
            *byte = (self.select)(*byte, any, several);
        }
        Ok(result)
    }
}

/// Checks the sources of `BITOP`, and returns the first, padded with zeros to the longest.
fn padded_first_source<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
) -> Result<Vec<u8>, CommandError<'a>> {
    let (mut length, mut all) = (0, 0);
    for key in args.from(3) {
        let bytes = value(key, keys)?.len();
        (length, all) = (length.max(bytes), all + bytes);
    }
    if all > COMBINED_BYTES_MAX {
        return Err(CommandError::Words("ERR the values are over the limit of 1 GiB for BITOP"));
    }
    let mut first = value(args.get(3), keys)?.to_vec();
    first.resize(length, 0);
    Ok(first)
}

fn bitop<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let result = match Selection::named(args.get(1)) {
        Some(selection) if Rules::of(keys.cluster_version()).has_redis_8_options => {
            selection.apply(args, keys)?
        }
        _ => fold_sources(args, keys)?,
    };
    if result.is_empty() {
        delete_one(keys, args.get(2));
    } else {
        store(keys, args.get(2), &result, None);
    }
    reply.unsigned(result.len() as u64);
    Ok(())
}

/// Returns the result of `AND`, `OR`, `XOR` or `NOT`.
fn fold_sources<'a>(args: Arguments<'a>, keys: &dyn Keyspace) -> Result<Vec<u8>, CommandError<'a>> {
    let combine: fn(u8, u8) -> u8 = match args.get(1) {
        name if is(name, "AND") => |one, other| one & other,
        name if is(name, "OR") => |one, other| one | other,
        name if is(name, "XOR") => |one, other| one ^ other,
        name if is(name, "NOT") && args.len() == 4 => |one, _| !one,
        name if is(name, "NOT") => {
            let words = "ERR BITOP NOT must be called with a single source key.";
            return Err(CommandError::Words(words));
        }
        _ => return Err(CommandError::Syntax),
    };
    let mut result = padded_first_source(args, keys)?;
    let length = result.len();
    if args.len() == 4 && is(args.get(1), "NOT") {
        result.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
    }
    for key in args.from(4) {
        let other = value(key, keys)?;
        if is(args.get(1), "AND") {
            result.truncate(other.len());
        }
        result.iter_mut().zip(other).for_each(|(byte, other)| *byte = combine(*byte, *other));
    }
    result.resize(length, 0);
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Against a look at each bit.
    #[test]
    fn parts_are_counted_and_searched_as_bit_by_bit() {
        let value = [0xff, 0xff, 0, 0x81, 0xff, 0, 0, 0, 0, 0, 0, 0, 0x10, 0xfe];
        for start in 0..8 * value.len() {
            for end in start + 1..=8 * value.len() {
                let bits = Bits { value: &value, start, end };
                assert_eq!(bits.count(), (start..end).filter(|at| bit(&value, *at)).count());
                for wanted in [false, true] {
                    let first = (start..end).find(|at| bit(&value, *at) == wanted);
                    assert_eq!(bits.position(wanted), first, "{start} {end} {wanted}");
                }
            }
        }
    }
}
