//! HyperLogLog commands.

mod registers;
mod sketch;
mod sparse;

use kvorum_protocol::Class;
use kvorum_protocol::cluster_version::STREAMS;
use kvorum_protocol::resp::{Arguments, Reply};

use super::budget::Budget;
use super::collection::charge;
use crate::command_error::Checked;
use crate::keyspace::{Keyspace, KeyspaceMut, find_string};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{ABOUT, About, CommandSpec, Handler, KEY, Kind, argument, many, optional, row};
use registers::{REGISTERS, Registers};
use sketch::Sketch;

/// The cost of decoding one byte of a value, in bytes that could be copied in the same time.
const DECODE_WORK: usize = 16;

const FAMILY: About = About {
    since: "2.8.9",
    group: "hyperloglog",
    complexity: "O(N) where N is the number of keys",
    cluster_version: STREAMS,
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("pfadd", -2, Handler::Write(pfadd), FAMILY)
        .summary("Counts elements in a HyperLogLog, and creates it if the key is absent.")
        .flags(&[Flag::Write, Flag::DenyOom, Flag::Fast])
        .categories(&["@write", "@hyperloglog", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::Insert)])
        .complexity("O(1) for each element")
        .arguments(&[KEY, optional(many(argument("element", Kind::String)))]),
    row("pfcount", -2, Handler::Read(pfcount), FAMILY)
        .summary("Estimates the number of distinct elements in the union of HyperLogLogs.")
        .flags(&[Flag::ReadOnly])
        .categories(&["@read", "@hyperloglog", "@slow"])
        .key_specs(&[KeySpec::range(1, -1, 1, KeyUse::ReadCached)])
        .arguments(&[many(KEY)]),
    row("pfmerge", -2, Handler::Write(pfmerge), FAMILY)
        .summary("Adds the elements of HyperLogLogs to another one.")
        .flags(&[Flag::Write, Flag::DenyOom])
        .categories(&["@write", "@hyperloglog", "@slow"])
        .key_specs(&[KeySpec::one(1, KeyUse::ReadInsert), KeySpec::range(2, -1, 1, KeyUse::Read)])
        .arguments(&[
            argument("destkey", Kind::Key),
            optional(many(argument("sourcekey", Kind::Key))),
        ]),
];

fn find<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Option<Sketch<'k>>> {
    find_string(keys, key)?.map(Sketch::parse).transpose()
}

/// Stores a value, and keeps the key's expiry time.
fn store(keys: &mut dyn KeyspaceMut, key: &[u8], value: &[u8]) {
    let deadline = keys.find(key).and_then(|found| found.deadline);
    keys.set(key, value, deadline);
    keys.notify(Class::String, "pfadd", key);
}

/// Raises a register, and charges a script for the search in a sparse value.
fn raise(sketch: &mut Sketch<'_>, index: usize, rank: u8, reply: &mut Reply<'_>) -> Checked {
    if !sketch.is_dense() {
        charge(reply, 0, DECODE_WORK * sketch.len())?;
    }
    sketch.raise(index, rank)
}

fn pfadd(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let mut sketch = find(keys, args.get(1))?.unwrap_or_else(Sketch::empty);
    charge(reply, 0, REGISTERS)?;
    // Skipping repeated elements bounds the number of searches in a sparse value.
    let mut added: Registers = [0; REGISTERS];
    for (index, rank) in args.from(2).map(registers::locate) {
        if added[index] < rank {
            added[index] = rank;
            raise(&mut sketch, index, rank, reply)?;
        }
    }
    reply.unsigned(sketch.is_changed().into());
    if sketch.is_changed() {
        let value = sketch.into_value();
        store(keys, args.get(1), &value);
    }
    Ok(())
}

/// Returns the union of the keys in `args`, and whether one of them is dense.
fn union(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked<(Registers, bool)> {
    let count = args.len() - 1;
    Budget::default().spend(reply, 0, count.saturating_mul(REGISTERS))?;
    let (mut registers, mut is_dense) = ([0; REGISTERS], false);
    for key in args.from(1) {
        let Some(sketch) = find(keys, key)? else { continue };
        charge(reply, 0, DECODE_WORK * sketch.len())?;
        sketch.merge_into(&mut registers)?;
        is_dense |= sketch.is_dense();
    }
    Ok((registers, is_dense))
}

/// Unlike Redis, this caches nothing in the value, so it is a read that any node can serve.
fn pfcount(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let only = if args.len() == 2 { find(keys, args.get(1))? } else { None };
    let estimate = match only.and_then(|sketch| sketch.cached_estimate()) {
        Some(cached) => cached,
        None => {
            charge(reply, 0, DECODE_WORK * REGISTERS)?;
            registers::estimate(&union(args, keys, reply)?.0)
        }
    };
    reply.signed(estimate);
    Ok(())
}

fn pfmerge(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    charge(reply, 0, DECODE_WORK * REGISTERS)?;
    let (registers, is_dense) = union(args, keys, reply)?;
    let mut sketch = find(keys, args.get(1))?.unwrap_or_else(Sketch::empty);
    if is_dense {
        sketch.make_dense()?;
    }
    for (index, rank) in registers.into_iter().enumerate().filter(|(_, rank)| *rank > 0) {
        raise(&mut sketch, index, rank, reply)?;
    }
    let value = sketch.into_value();
    store(keys, args.get(1), &value);
    reply.simple("OK");
    Ok(())
}

/// Returns the registers of a valid HyperLogLog, which do not depend on its encoding.
#[must_use]
pub fn hyperloglog_registers(value: &[u8]) -> Option<Vec<u8>> {
    let mut registers = [0; REGISTERS];
    Sketch::parse(value).ok()?.merge_into(&mut registers).ok()?;
    Some(registers.to_vec())
}
