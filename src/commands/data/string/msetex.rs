//! `MSETEX`.

use kvorum_protocol::Class;
use kvorum_protocol::cluster_version::STREAMS;
use kvorum_protocol::command::check_key;
use kvorum_protocol::limits::Limits;
use kvorum_protocol::resp::{Arguments, Reply};

use super::options::{
    Condition, EX, EXAT, KEEPTTL, Known, Lifetime, NX_OR_XX, Options, PX, PXAT, lifetime,
};
use super::{MSET, PAIRS, store};
use crate::command_error::CommandError;
use crate::keyspace::KeyspaceMut;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{Answered, CommandSpec, Handler, Kind, argument, row};
use crate::words::short_integer;

pub(crate) const ROWS: &[CommandSpec] = &[row("msetex", -4, Handler::Write(msetex), MSET)
    .summary("Stores several values with one TTL, optionally if all or none of the keys exist.")
    .flags(&[Flag::Write, Flag::DenyOom, Flag::MovableKeys])
    .key_specs(&[KeySpec::counted_pairs(1, KeyUse::Overwrite)])
    .since("8.4.0")
    .arguments(&[
        argument("numkeys", Kind::Integer),
        PAIRS,
        NX_OR_XX,
        lifetime(&[EX, PX, EXAT, PXAT, KEEPTTL]),
    ])
    .cluster_version(STREAMS)];

fn msetex<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let pairs = short_integer(args.get(1)).ok().and_then(|count| usize::try_from(count).ok());
    let pairs =
        pairs.filter(|count| *count > 0).ok_or(CommandError::Words("ERR invalid numkeys value"))?;
    if pairs > (args.len() - 2) / 2 {
        return Err(CommandError::Words("ERR wrong number of key-value pairs"));
    }
    let Options { condition, lifetime, .. } = Options::read(args, 2 + 2 * pairs, Known::Msetex)?;
    let deadline = lifetime.deadline("msetex", keys.time(), None)?;
    let key = |pair: usize| args.get(2 + 2 * pair);
    if !reply.slice.is_midway() {
        // Only keys at fixed positions are checked before a command runs.
        let checked = (0..pairs).try_for_each(|pair| check_key(key(pair), &Limits::MAX));
        checked.map_err(CommandError::OverLimit)?;
    }
    // The first steps check the condition for each key, and the others store the keys.
    let checks = if condition == Condition::Always { 0 } else { pairs };
    for step in reply.slice.take(checks + pairs) {
        let Some(pair) = step.checked_sub(checks) else {
            if condition.holds(keys.find(key(step)).as_ref())? {
                continue;
            }
            reply.slice.finish();
            reply.unsigned(0);
            return Ok(());
        };
        let deadline = match lifetime {
            Lifetime::Kept => keys.find(key(pair)).and_then(|found| found.deadline),
            _ => deadline,
        };
        // Redis emits this event before `set`.
        if lifetime.is_given() {
            keys.notify(Class::Generic, "expire", key(pair));
        }
        store(keys, key(pair), args.get(3 + 2 * pair), deadline);
    }
    reply.unsigned(1);
    Ok(())
}
