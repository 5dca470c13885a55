//! `AROP`, which reduces the values in a range to one number.

use kvorum_protocol::resp::{Arguments, Reply, parse_integer};

use super::bounds;
use crate::command_error::Checked;
use crate::command_error::CommandError::{Words, WrongArity};
use crate::data::budget::Budget;
use crate::data::collection::{array, charge};
use crate::data::list::ranks::End;
use crate::data::string::extended::{Extended, WORD_BYTES_MAX};
use crate::keyspace::Keyspace;

/// The work of parsing a float, and of each of its digits.
const FLOAT_WORK: usize = 256;
const DIGIT_WORK: usize = 32;

enum Operation<'a> {
    /// The operation on any numbers, and on integers unless it overflows.
    Arithmetic(fn(Extended, Extended) -> Extended, fn(i64, i64) -> Option<i64>),
    Bitwise(fn(i64, i64) -> i64),
    Match(&'a [u8]),
    Used,
}

impl<'a> Operation<'a> {
    fn parse(args: Arguments<'a>) -> Checked<Self> {
        let operation = match &*args.get(4).to_ascii_uppercase() {
            b"SUM" => Self::Arithmetic(Extended::sum, i64::checked_add),
            b"MIN" => Self::Arithmetic(
                |least, next| if next < least { next } else { least },
                |least, next| Some(least.min(next)),
            ),
            b"MAX" => Self::Arithmetic(
                |most, next| if next > most { next } else { most },
                |most, next| Some(most.max(next)),
            ),
            b"AND" => Self::Bitwise(|one, other| one & other),
            b"OR" => Self::Bitwise(|one, other| one | other),
            b"XOR" => Self::Bitwise(|one, other| one ^ other),
            b"USED" => Self::Used,
            b"MATCH" if args.len() == 6 => return Ok(Self::Match(args.get(5))),
            b"MATCH" => return Err(Words("ERR MATCH requires a value argument")),
            _ => return Err(Words("ERR unknown operation")),
        };
        if args.len() == 5 { Ok(operation) } else { Err(WrongArity("arop")) }
    }
}

fn number(value: &[u8]) -> Option<Extended> {
    parse_integer(value).map(Extended::from).or_else(|| Extended::read(value))
}

/// Returns the work of [`number`]. For a float, it grows with the square of the digits that the
/// number has when it is written without an exponent.
fn work(value: &[u8]) -> usize {
    let may_be_float = matches!(value.first(), Some(b'0'..=b'9' | b'+' | b'-' | b'.'));
    if !may_be_float || value.len() > WORD_BYTES_MAX || parse_integer(value).is_some() {
        return value.len();
    }
    let exponent = value.splitn(2, |byte| b"eE".contains(byte)).nth(1);
    let exponent = exponent.and_then(|it| str::from_utf8(it).ok()?.parse::<i16>().ok());
    // An exponent beyond 16 bits is out of range, which the parser detects at once.
    let digits = value.len() + usize::from(exponent.map_or(0, i16::unsigned_abs));
    FLOAT_WORK + digits * (DIGIT_WORK + digits / 16)
}

/// Returns the result and its [`work`] if all values are integers. An [`Extended`] holds any `i64`
/// exactly, so its arithmetic in software would give the same result.
fn reduce_integers<'v>(
    mut values: impl Iterator<Item = (u64, &'v [u8])>,
    combine: fn(i64, i64) -> Option<i64>,
) -> Option<(i64, usize)> {
    let (_, first) = values.next()?;
    values.try_fold((parse_integer(first)?, first.len()), |(result, work), (_, value)| {
        Some((combine(result, parse_integer(value)?)?, work + value.len()))
    })
}

pub(super) fn arop(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (indexes, from) = bounds(args)?;
    let operation = Operation::parse(args)?;
    let range = array(keys, args.get(1))?.range(indexes);
    let values = || from.walk(range.clone()).map(|(_, value)| value);
    match operation {
        Operation::Used => {}
        Operation::Match(wanted) => {
            charge(reply, range.len(), 0)?;
            let compared = values().filter(|value| value.len() == wanted.len()).count();
            charge(reply, 0, compared * wanted.len())?;
        }
        _ => {
            let mut budget = Budget::default();
            budget.spend(reply, range.len(), 0)?;
            if let Operation::Arithmetic(_, combine) = operation
                && let Some((result, work)) = match from {
                    End::Front => reduce_integers(range.clone(), combine),
                    End::Back => reduce_integers(range.clone().rev(), combine),
                }
            {
                budget.spend(reply, 0, work)?;
                reply.bulk(Extended::from(result).print_significant().as_bytes());
                return Ok(());
            }
            budget.spend(reply, 0, values().map(work).sum())?;
        }
    }
    let numbers = values().filter_map(number);
    match operation {
        Operation::Used => reply.unsigned(range.len() as u64),
        Operation::Match(wanted) => {
            reply.unsigned(values().filter(|value| *value == wanted).count() as u64);
        }
        Operation::Arithmetic(combine, _) => match numbers.reduce(combine) {
            Some(result) => reply.bulk(result.print_significant().as_bytes()),
            None => reply.null(),
        },
        Operation::Bitwise(combine) => {
            match numbers.filter_map(Extended::truncated).reduce(combine) {
                Some(result) => reply.signed(result),
                None => reply.null(),
            }
        }
    }
    Ok(())
}
