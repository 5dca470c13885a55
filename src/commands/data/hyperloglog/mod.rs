//! HyperLogLog commands.

mod cache;
mod dense;
mod registers;
mod sketch;
mod sparse;

use kvorum_protocol::Class;
use kvorum_protocol::cluster_version::STREAMS;
use kvorum_protocol::resp::{Arguments, Reply};
pub(super) use registers::murmur_hash_64a;

use super::budget::Budget;
use super::collection::charge;
use crate::command_error::Checked;
use crate::keyspace::{Keyspace, KeyspaceMut, find_string};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{ABOUT, About, CommandSpec, Handler, KEY, Kind, argument, many, optional, row};
use registers::REGISTERS;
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

/// Charges a script for the search of a register in a sparse value.
fn charge_search(sketch: &Sketch<'_>, reply: &mut Reply<'_>) -> Checked {
    if sketch.is_dense() { Ok(()) } else { charge(reply, 0, DECODE_WORK * sketch.len()) }
}

fn pfadd(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let mut sketch = find(keys, args.get(1))?.unwrap_or_else(Sketch::empty);
    charge(reply, 0, REGISTERS)?;
    // Skipping repeated elements bounds the number of searches in a sparse value.
    let mut added = vec![0; if sketch.is_dense() || args.len() <= 3 { 0 } else { REGISTERS }];
    for (index, rank) in args.from(2).map(registers::locate) {
        match added.get_mut(index) {
            Some(highest) if *highest >= rank => continue,
            Some(highest) => *highest = rank,
            None => {}
        }
        charge_search(&sketch, reply)?;
        sketch.raise(index, rank)?;
    }
    reply.unsigned(sketch.is_changed().into());
    if sketch.is_changed() {
        let value = sketch.into_value();
        store(keys, args.get(1), &value);
    }
    Ok(())
}

/// Calls `visit` for each key in `args` that exists, and charges a script for decoding it.
fn each_sketch(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    mut visit: impl FnMut(Sketch<'_>) -> Checked,
) -> Checked {
    let count = args.len() - 1;
    Budget::default().spend(reply, 0, count.saturating_mul(REGISTERS))?;
    for key in args.from(1) {
        let Some(sketch) = find(keys, key)? else { continue };
        charge(reply, 0, DECODE_WORK * sketch.len())?;
        visit(sketch)?;
    }
    Ok(())
}

/// Unlike Redis, this caches nothing in the value, so it is a read that any node can serve.
fn pfcount(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let only = if args.len() == 2 { find(keys, args.get(1))? } else { None };
    if let Some(cached) = only.and_then(|sketch| sketch.cached_estimate()) {
        reply.signed(cached);
        return Ok(());
    }
    charge(reply, 0, DECODE_WORK * REGISTERS)?;
    let mut estimate = 0;
    if args.len() == 2 {
        each_sketch(args, keys, reply, |sketch| {
            let compute = || sketch.registers().map(|it| registers::estimate(&it));
            estimate = cache::estimate(args.get(1), sketch.as_bytes(), compute)?;
            Ok(())
        })?;
    } else {
        let mut union = [0; REGISTERS];
        each_sketch(args, keys, reply, |sketch| sketch.merge_into(&mut union))?;
        estimate = registers::estimate(&union);
    }
    reply.signed(estimate);
    Ok(())
}

fn pfmerge(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    charge(reply, 0, DECODE_WORK * REGISTERS)?;
    let (mut union, mut is_dense) = ([0; REGISTERS], false);
    each_sketch(args, keys, reply, |sketch| {
        is_dense |= sketch.is_dense();
        sketch.merge_into(&mut union)
    })?;
    let mut sketch = find(keys, args.get(1))?.unwrap_or_else(Sketch::empty);
    if is_dense {
        sketch.set_dense(&union);
    } else {
        // The bytes of a sparse value depend on the order of its changes, which must be Redis's.
        let before = sketch.registers()?;
        let groups = union.as_chunks::<8>().0.iter().enumerate();
        for (group, ranks) in groups.filter(|(_, ranks)| **ranks != [0; 8]) {
            for (index, &rank) in (8 * group..).zip(ranks).filter(|(_, rank)| **rank > 0) {
                charge_search(&sketch, reply)?;
                if before[index] < rank {
                    sketch.raise(index, rank)?;
                }
            }
        }
    }
    let value = sketch.into_value();
    store(keys, args.get(1), &value);
    reply.simple("OK");
    Ok(())
}

/// Returns the registers of a valid HyperLogLog, which do not depend on its encoding.
#[must_use]
pub fn hyperloglog_registers(value: &[u8]) -> Option<Vec<u8>> {
    Some(Sketch::parse(value).ok()?.registers().ok()?.to_vec())
}
