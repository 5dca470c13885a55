//! Bitmap commands. Bit 0 is the most significant bit of the first byte.

use kvorum_protocol::cluster_version::{COMMANDS, RELEASE_0_1_3, Rules};
use kvorum_protocol::limits::{COMBINED_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use super::bitop::Operation;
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
use kvorum_collections::vectorized;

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

const OPERATION: Argument = argument("operation", Kind::OneOf(OPERATIONS));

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
        .arguments(&[OPERATION, argument("destkey", Kind::Key), many(KEY)])
        .options_version(|args| match Operation::named(args.get(1)) {
            Some(operation) if operation.is_from_redis_8() => RELEASE_0_1_3,
            _ => COMMANDS,
        }),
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
    /// Returns the work of a pass over the range, which takes eight bytes at once.
    fn work(self) -> usize {
        self.end.saturating_sub(self.start) / 64
    }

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
        // An overflow check would prevent vectorization.
        let add = |sum: usize, word: &[u8; 8]| {
            sum.wrapping_add(u64::from_ne_bytes(*word).count_ones() as usize)
        };
        let whole = vectorized(
            #[inline(always)]
            || words.iter().fold(0, add),
        );
        single + whole + rest.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
    }

    /// Returns the position of the first bit that equals `wanted`.
    fn position(self, wanted: bool) -> Option<usize> {
        let (mut before, bytes, mut after) = self.split();
        let is_wanted = |at: &usize| bit(self.value, *at) == wanted;
        let first = before.end;
        let boring = if wanted { 0 } else { 0xff };
        before.find(is_wanted).or_else(|| {
            let block = [boring; 256];
            let blocks = bytes.as_chunks().0.iter().take_while(|it| **it == block).count();
            let at = (blocks * block.len()..bytes.len()).find(|at| bytes[*at] != boring);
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
    keys.count_work(bits.map_or(0, Bits::work));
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
    keys.count_work(bits.map_or(0, Bits::work));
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

fn bitop<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let has_all = Rules::of(keys.cluster_version()).has_redis_8_options;
    let operation = Operation::named(args.get(1)).filter(|it| has_all || !it.is_from_redis_8());
    let operation = operation.ok_or(CommandError::Syntax)?;
    if let Some(error) = operation.arity_error(args.len() - 3) {
        return Err(CommandError::Words(error));
    }
    let lengths = args.from(3).map(|key| value(key, keys).map(<[u8]>::len));
    if lengths.sum::<Checked<usize>>()? > COMBINED_BYTES_MAX {
        return Err(CommandError::Words("ERR the values are over the limit of 1 GiB for BITOP"));
    }
    let others = args.from(4).map(|key| value(key, keys));
    let result = operation.apply(value(args.get(3), keys)?, others.collect::<Checked<_>>()?);
    keys.count_work(result.len().saturating_mul(args.len() - 3) / 8);
    if result.is_empty() {
        delete_one(keys, args.get(2));
    } else {
        store(keys, args.get(2), &result, None);
    }
    reply.unsigned(result.len() as u64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_different_bit_is_found_in_a_long_value() {
        for (at, wanted) in (3..6400).step_by(7).zip([true, false].into_iter().cycle()) {
            let mut value = [if wanted { 0 } else { 0xff }; 800];
            value[at / 8] ^= mask(at);
            let bits = Bits { value: &value, start: 3, end: 6400 };
            assert_eq!(bits.position(wanted), Some(at));
            assert_eq!(bits.count(), if wanted { 1 } else { 6396 });
        }
    }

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
