//! Turns a write of an AOF into commands that kvorum accepts, and that each fit in a request.
//! In a sharded store, it also assigns them to the groups.

use kvorum_commands::Observed;
use kvorum_protocol::Limits;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::Args;

use crate::groups::Groups;
use crate::redis::replay::{is, translate};
use crate::redis::restore::Restore;
use crate::redis::unsupported::Screen;
use crate::target::{Add, Error, REQUEST_OVERHEAD_BYTES};
use kvorum_formats::{Problem, Write};

/// Receives a command and its database.
pub(super) type AddTo<'a> = &'a mut dyn FnMut(u8, &[&[u8]]);

/// Like [`convert_plain`], but also handles the commands of a slot migration.
pub(super) fn convert(
    write: &Write<'_>,
    limits: Limits,
    screen: &mut Screen,
    add: AddTo<'_>,
) -> Result<u64, Error> {
    let database = write.checked_database()?;
    let mut trim = |bounds: &[&[u8]]| {
        let words = [&[&b"IMPORT"[..], b"FLUSHSLOTS"], bounds].concat();
        (0..DATABASES).for_each(|database| add(database, &words));
    };
    match *write.words {
        [name, _, _, ref bounds @ ..] if is(name, "TRIMSLOTS") => trim(bounds),
        [name, verb, slot, ..] if is(name, "CLUSTER") && is(verb, "FLUSHSLOT") => {
            trim(&[slot, slot])
        }
        [name, verb, ..]
            if is(name, "CLUSTER") && (is(verb, "SETSLOT") || is(verb, "SYNCSLOTS")) => {}
        _ => return convert_plain(write, limits, screen, &mut |words| add(database, words)),
    }
    Ok(0)
}

/// Calls `add` with the commands that have the effect of a write. Returns the number of a stream's
/// pending entries that they lose.
///
/// # Errors
/// kvorum lacks the command, or it is too large. Nothing was added, unless the error is in a large
/// `RESTORE` payload.
fn convert_plain(
    write: &Write<'_>,
    limits: Limits,
    screen: &mut Screen,
    add: Add<'_>,
) -> Result<u64, Error> {
    let unsupported = |what: String| Error::File(write.error(Problem::Unsupported(what)));
    let bytes_max = limits.request_bytes_max() - REQUEST_OVERHEAD_BYTES;
    let key_bytes = write.words.get(1).map_or(0, |key| key.len());
    let value_bytes_max = limits.value_bytes_max.min(bytes_max.saturating_sub(key_bytes + 256));
    if let [name, key, value, ref options @ ..] = *write.words
        && value.len() > value_bytes_max
        && (is(name, "SET") || is(name, "APPEND"))
    {
        let mut chunks = value.chunks(value_bytes_max.max(1));
        add(&[&[name, key, chunks.next().unwrap_or_default()], options].concat());
        chunks.for_each(|chunk| add(&[b"APPEND", key, chunk]));
        return Ok(0);
    }
    if let Some(restore) = Restore::of(write.words)
        && (restore.payload.len() > value_bytes_max || restore.is_newer())
    {
        let added = restore.commands(write.checked_database()?, limits, add);
        return added.map_err(|error| match error {
            Error::File(error) => write.error(error.problem).into(),
            error => error,
        });
    }
    let longest = write.words[1..].iter().map(|word| word.len()).max().unwrap_or(0);
    if longest > limits.value_bytes_max.max(limits.key_bytes_max) {
        return Err(unsupported(format!(
            "an argument of {longest} bytes is over the server's --value-bytes-max of {}",
            limits.value_bytes_max
        )));
    }
    let mut checked = Ok(());
    let translated = translate(write.words, bytes_max, &mut |words| {
        if checked.is_ok() {
            checked = screen.check(words).map(|()| add(words));
        }
    });
    checked.map_err(unsupported)?;
    translated.map(|()| 0).map_err(|what| write.error(Problem::Unreadable(what)).into())
}

/// Receives a command and the position of its group.
type Send<'a> = &'a mut dyn FnMut(usize, &[&[u8]]);

/// Calls `send` with the commands that together have the effect of `words`.
///
/// # Errors
/// The command cannot run in a store with several groups. Nothing was sent.
pub(super) fn route(groups: &Groups, words: &[&[u8]], send: Send<'_>) -> Result<(), String> {
    let count = groups.clients().len();
    if count == 1 {
        send(0, words);
        return Ok(());
    }
    let mut args = Args::new();
    words.iter().for_each(|word| args.add(word));
    let command = Observed::new(args.of(&[]));
    // The root reports an invalid command.
    let name = command.name().unwrap_or_default();
    let owners: Vec<_> = command.keys().into_iter().map(|key| groups.position(key)).collect();
    let mut send_each = |name: &[u8], step| {
        for (element, owner) in words[1..].chunks(step).zip(&owners) {
            send(*owner, &[&[name], element].concat());
        }
    };
    let refuse = |cause: &str| {
        let name = name.to_ascii_uppercase();
        Err(format!("{name} {cause}; import an RDB file instead, or import before sharding"))
    };
    match (name.split('|').next().unwrap_or_default(), &owners[..]) {
        ("swapdb" | "ft._createifnx" | "ft.create", _) => {
            return refuse("is not supported in a sharded store");
        }
        ("eval" | "evalsha" | "fcall", []) => return refuse("declares no keys, so has no group"),
        ("flushall" | "flushdb" | "function" | "script" | "import", _) => {
            (0..count).for_each(|group| send(group, words));
        }
        (_, []) => send(0, words),
        (_, [first, rest @ ..]) if rest.iter().all(|owner| owner == first) => send(*first, words),
        ("del" | "unlink", _) => send_each(words[0], 1),
        // Redis logs MSETNX only if its condition has held.
        ("mset" | "msetnx", _) => send_each(b"MSET", 2),
        _ => return refuse("has keys in several groups"),
    }
    Ok(())
}
