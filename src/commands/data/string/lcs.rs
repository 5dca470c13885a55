//! `LCS`: the longest common subsequence of two strings.

use kvorum_protocol::limits::VALUE_BYTES_MAX;
use kvorum_protocol::resp::{Arguments, Reply};

use super::READ;
use crate::command_error::CommandError;
use crate::keyspace::{Keyspace, find_string};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::ScriptWork;
use crate::spec::{
    Answered, CommandSpec, Handler, KEY, Kind, argument, optional, row, token, word,
};
use crate::words::{integer, is};

pub(crate) const ROWS: &[CommandSpec] = &[row("lcs", -3, Handler::Read(lcs), READ)
    .summary("Finds the longest common subsequence of two values.")
    .script_work(ScriptWork::Quadratic)
    .flags(&[Flag::ReadOnly])
    .categories(&["@read", "@string", "@slow"])
    .key_specs(&[KeySpec::range(1, 2, 1, KeyUse::Read)])
    .since("7.0.0")
    .complexity("O(N*M) where N and M are the lengths of the values")
    .arguments(&[
        argument("key1", KEY.kind),
        argument("key2", KEY.kind),
        optional(word("len", "LEN")),
        optional(word("idx", "IDX")),
        optional(token("MINMATCHLEN", "min-match-len", Kind::Integer)),
        optional(word("withmatchlen", "WITHMATCHLEN")),
    ])];

/// The options of `LCS`.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    /// `LEN`: return only the length.
    length: bool,
    /// `IDX`: return the matching ranges.
    ranges: bool,
    /// `MINMATCHLEN`: omit shorter ranges.
    least: usize,
    /// `WITHMATCHLEN`: include each range's length.
    with_lengths: bool,
}

impl Options {
    fn read(args: Arguments<'_>) -> Result<Options, CommandError<'_>> {
        let mut options = Options::default();
        let mut words = args.from(3);
        while let Some(word) = words.next() {
            if is(word, "IDX") {
                options.ranges = true;
            } else if is(word, "LEN") {
                options.length = true;
            } else if is(word, "WITHMATCHLEN") {
                options.with_lengths = true;
            } else if is(word, "MINMATCHLEN") {
                let least = integer(words.next().ok_or(CommandError::Syntax)?)?;
                options.least = usize::try_from(least).unwrap_or(0);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if options.ranges && options.length {
            return Err(CommandError::Words(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

fn lcs<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    let value = |at| {
        let found = find_string(keys, args.get(at));
        found.map_err(|_| CommandError::Words("ERR The specified keys must contain string values"))
    };
    let (one, other) = (value(1)?.unwrap_or_default(), value(2)?.unwrap_or_default());
    let options = Options::read(args)?;
    let table = Table::of(one, other).ok_or(CommandError::Words(
        "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
    ))?;
    keys.count_work(one.len() * other.len());
    if options.length {
        reply.unsigned(table.length().into());
        return Ok(());
    }
    let matches = table.matches(one, other);
    if options.ranges {
        put_ranges(matches, table.length(), options, reply);
    } else {
        let mut common: Vec<u8> = matches.map(|(at, _)| one[at]).collect();
        common.reverse();
        reply.bulk(&common);
    }
    Ok(())
}

/// The dynamic programming table: the LCS length for each pair of prefixes.
struct Table {
    cells: Vec<u32>,
    /// The number of cells per row.
    width: usize,
}

impl Table {
    /// `None` when the table would take more memory than the longest value.
    fn of(one: &[u8], other: &[u8]) -> Option<Table> {
        let width = other.len() + 1;
        let cells = (one.len() + 1).checked_mul(width)?;
        if cells.checked_mul(size_of::<u32>())? > VALUE_BYTES_MAX {
            return None;
        }
        let mut table = Table { cells: vec![0; cells], width };
        for (row, byte) in one.iter().enumerate() {
            let (before, here) = table.cells[row * width..].split_at_mut(width);
            for (column, candidate) in other.iter().enumerate() {
                here[column + 1] = match byte == candidate {
                    true => before[column] + 1,
                    false => before[column + 1].max(here[column]),
                };
            }
        }
        Some(table)
    }

    fn at(&self, row: usize, column: usize) -> u32 {
        self.cells[row * self.width + column]
    }

    fn length(&self) -> u32 {
        self.cells[self.cells.len() - 1]
    }

    /// Returns the positions of the common bytes in both strings, last first.
    fn matches(&self, one: &[u8], other: &[u8]) -> impl Iterator<Item = (usize, usize)> {
        let (mut row, mut column) = (one.len(), other.len());
        std::iter::from_fn(move || {
            while row > 0 && column > 0 {
                if one[row - 1] == other[column - 1] {
                    row -= 1;
                    column -= 1;
                    return Some((row, column));
                }
                if self.at(row - 1, column) > self.at(row, column - 1) {
                    row -= 1;
                } else {
                    column -= 1;
                }
            }
            None
        })
    }
}

/// A part that both strings have.
struct Range {
    one: usize,
    other: usize,
    length: usize,
}

fn put_ranges(
    matches: impl Iterator<Item = (usize, usize)>,
    length: u32,
    options: Options,
    reply: &mut Reply<'_>,
) {
    let mut ranges: Vec<Range> = Vec::new();
    for (one, other) in matches {
        match ranges.last_mut() {
            Some(range) if range.one == one + 1 && range.other == other + 1 => {
                *range = Range { one, other, length: range.length + 1 };
            }
            _ => ranges.push(Range { one, other, length: 1 }),
        }
    }
    ranges.retain(|range| range.length >= options.least);
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(ranges.len());
    for Range { one, other, length } in ranges {
        reply.array(if options.with_lengths { 3 } else { 2 });
        for start in [one, other] {
            reply.array(2);
            reply.unsigned(start as u64);
            reply.unsigned((start + length - 1) as u64);
        }
        if options.with_lengths {
            reply.unsigned(length as u64);
        }
    }
    reply.bulk(b"len");
    reply.unsigned(length.into());
}
