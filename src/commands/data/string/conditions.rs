//! Writes that are conditional on a key's value, digest or version.

use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use super::options::{
    Condition, EX, EXAT, IFDEQ, IFDNE, IFEQ, IFNE, KEEPTTL, Known, Options, PX, PXAT, digest,
    lifetime,
};
use super::store;
use crate::command_error::{Checked, CommandError};
use crate::data::keys::delete_one;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::ScriptWork;
use crate::spec::{
    ABOUT, About, Answered, CommandSpec, Handler, KEY, Kind, argument, optional, row,
};
use crate::words::integer;

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@string", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "8.4.0",
    group: "string",
    arguments: &[KEY],
    ..ABOUT
};

const DELETE: About = About {
    flags: &[Flag::Write, Flag::Fast],
    categories: &["@write", "@string", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Remove)],
    needs_values: Some(|args| args.len() > 2),
    ..READ
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("digest", 2, Handler::Read(digest_command), READ)
        .summary("Returns 64 bits of XXH3 of a value, in hexadecimal.")
        .script_work(ScriptWork::Values)
        .complexity("O(N) where N is the length of the value"),
    row("delex", -2, Handler::Write(delex), DELETE)
        .summary("Removes a key if its value is as expected.")
        .script_work(ScriptWork::Values)
        .arguments(&[
            KEY,
            optional(argument("condition", Kind::OneOf(&[IFEQ, IFNE, IFDEQ, IFDNE]))),
        ]),
    row("delifeq", 3, Handler::Write(delifeq), DELETE)
        .summary("Removes a key if it has this value.")
        .arguments(&[KEY, argument("value", Kind::String)]),
    row("version", 2, Handler::Read(version), READ)
        .needs_values(|_| false)
        .summary("Returns the log index that last changed a key, 0 for an absent one."),
    row("cas", -4, Handler::Write(cas), DELETE)
        .needs_values(|_| false)
        .summary("Stores a value if the key has this version, or returns the one it has.")
        .flags(&[Flag::Write, Flag::DenyOom, Flag::Fast])
        .key_specs(&[KeySpec::one(1, KeyUse::ReadUpdate)])
        .arguments(&[
            KEY,
            argument("version", Kind::Integer),
            argument("value", Kind::String),
            lifetime(&[EX, PX, EXAT, PXAT, KEEPTTL]),
        ]),
];

fn digest_command(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    match keys.find(args.get(1)) {
        Some(found) => {
            let value = found.string()?;
            keys.count_work(value.len() / 8);
            reply.bulk(format!("{:016x}", digest(value)).as_bytes());
        }
        None => reply.null(),
    }
    Ok(())
}

fn delex<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let condition = match args.len() {
        2 => Condition::Always,
        4 => {
            let condition = Condition::comparison(args.get(2), &mut args.from(3))?;
            condition.ok_or(CommandError::Syntax)?
        }
        _ => return Err(CommandError::WrongArity("delex")),
    };
    delete_if(condition, args, keys, reply)
}

fn delifeq(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    delete_if(Condition::Equals(args.get(2)), args, keys, reply)
}

fn delete_if(
    condition: Condition<'_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let holds = condition.holds(keys.find(args.get(1)).as_ref())?;
    reply.unsigned(u64::from(holds && delete_one(keys, args.get(1))));
    Ok(())
}

fn version(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(keys.find(args.get(1)).map_or(0, |found| found.version.0));
    Ok(())
}

fn cas<'a>(args: Arguments<'a>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Answered<'a> {
    let (key, value) = (args.get(1), args.get(3));
    let expected = u64::try_from(integer(args.get(2))?).map_err(|_| CommandError::NotAnInteger)?;
    let options = Options::read(args, 4, Known::Cas)?;
    let (version, before) =
        keys.find(key).map_or((0, None), |found| (found.version.0, found.deadline));
    let deadline = options.lifetime.deadline("cas", keys.time(), before)?;
    if version == expected {
        store(keys, key, value, deadline);
        if options.lifetime.is_given() {
            keys.notify(Class::Generic, "expire", key);
        }
        reply.simple("OK");
    } else {
        reply.unsigned(version);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::digest;

    /// As the reference implementation of XXH3 has them.
    #[test]
    fn digests_are_those_of_xxh3() {
        assert_eq!(digest(b""), 0x2d06_8005_38d3_94c2);
    }
}
