//! `IMPORT`: the replicated state of `kvorum import` while it replays the commands of a Redis.
//!
//! An *import transaction* starts with `IMPORT ADVANCE`, which moves a *position*, such as a
//! replication offset, from an expected value to a new one. The other commands run only if the
//! expected value is recorded. The writes and the position share a log entry, so no crash, retry
//! or second importer can apply a write twice.
//!
//! A Redis replica never expires a key by its own clock, because a command that extends the TTL
//! may still be on its way. While a position is recorded, the state machine therefore *holds*
//! expired keys and hash fields: clients do not see them, but import transactions do.
//!
//! All positions are in one item, whose TTL limits the hold. A position thus never outlives a key
//! that the commands after it may need.

use kvorum_protocol::cluster_version::{ETCD, RELEASE_0_1_3, Rules};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::shards::{SLOTS, hash_slot};
use kvorum_protocol::types::LogTimeMs;

use super::keys::delete_one;
use crate::admin::consul_database::reserved;
use crate::command_error::Checked;
use crate::command_error::CommandError::{Syntax, Words};
use crate::keyspace::{Found, Keyspace, KeyspaceMut, Target, within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Reach};
use crate::spec::{ABOUT, About, Argument, CommandSpec, Handler, Kind, argument, help, many, row};
use crate::words::{integer, is};

/// The key of the positions in the [`SETTINGS`] database.
pub const IMPORT_RECORD: &[u8] = b"import";

/// The position after a command of an import transaction has failed.
pub const IMPORT_FAILED: &str = "failed";

/// Ends the name of the hidden key that holds a hash with its expired fields.
pub const HELD_HASH_SUFFIX: &[u8] = b"\0kvorum-held";

const POSITIONS_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 64;
const POSITION_BYTES_MAX: usize = 512;
const HOLD_MS_MAX: u64 = 86_400_000;

const FAMILY: About = About {
    flags: &[Flag::Write, Flag::Admin, Flag::NoScript],
    categories: &["@write", "@admin", "@slow", "@dangerous"],
    since: "8.4.0",
    group: "server",
    complexity: "O(N) where N is the number of positions",
    cluster_version: ETCD,
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[row("import", -2, Handler::Subcommand, FAMILY)
    .summary("Commands with which kvorum import follows a Redis.")
    .flags(&[])
    .categories(&["@slow"])
    .complexity("Depends on the subcommand.")
    .parent_of(SUBCOMMANDS)];

const RANGES: Argument = many(argument(
    "range",
    Kind::Block(&[argument("first", Kind::Integer), argument("last", Kind::Integer)]),
));

const READS: About = About {
    flags: &[Flag::ReadOnly, Flag::Admin, Flag::NoScript],
    categories: &["@admin", "@slow", "@dangerous"],
    ..FAMILY
};

const SUBCOMMANDS: &[CommandSpec] = &[
    row("import|advance", 6, Handler::Write(advance), FAMILY)
        .growth(Growth::Never)
        .summary("Changes a position. A transaction that starts with it runs as on a replica.")
        .reach(Reach::Position(4))
        .arguments(&[
            argument("name", Kind::String),
            argument("expected", Kind::String),
            argument("new", Kind::String),
            argument("hold-milliseconds", Kind::Integer),
        ]),
    row("import|end", 2, Handler::Write(end), FAMILY)
        .growth(Growth::Never)
        .summary("Removes all positions, which stops the imports and frees the expired keys."),
    row("import|flushslots", -4, Handler::Write(flush_slots), FAMILY)
        .growth(Growth::Never)
        .summary("Removes the keys in ranges of hash slots from the selected database.")
        .reach(Reach::Also(Target::Flush))
        .complexity("O(N) where N is the number of keys")
        .arguments(&[RANGES]),
    row("import|prune", -5, Handler::Write(prune), FAMILY)
        .growth(Growth::Never)
        .summary("Like IMPORT FLUSHSLOTS, but only for keys that were not written after a version.")
        .reach(Reach::Also(Target::Flush))
        .complexity("O(N) where N is the number of keys")
        .cluster_version(RELEASE_0_1_3)
        .arguments(&[argument("version", Kind::Integer), RANGES]),
    row("import|version", 2, Handler::Read(version), READS)
        .summary("Returns the current version, which the versions of all later changes exceed.")
        .complexity("O(1)")
        .cluster_version(RELEASE_0_1_3),
    row("import|positions", 2, Handler::Read(positions), READS)
        .summary("Returns the position of each import that can be resumed."),
    row("import|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .categories(&["@slow"])
        .complexity("O(1)"),
];

/// The item at [`IMPORT_RECORD`]: one line with a name, a space and a position for each import.
#[derive(Default)]
struct Record {
    positions: Vec<(String, String)>,
    deadline: LogTimeMs,
}

impl Record {
    fn read(keys: &dyn Keyspace) -> Record {
        let settings = keys.of(SETTINGS);
        let Some(found) = settings.find(IMPORT_RECORD) else { return Record::default() };
        let text = String::from_utf8_lossy(found.value.as_string().unwrap_or_default());
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        Record {
            positions: pairs.map(|(name, position)| (name.into(), position.into())).collect(),
            deadline: found.deadline.unwrap_or_default(),
        }
    }

    fn store(&self, keys: &mut dyn KeyspaceMut) {
        let lines = self.positions.iter().flat_map(|(name, position)| [name, " ", position, "\n"]);
        let text: String = lines.collect();
        within(keys, SETTINGS, |settings| match text.is_empty() {
            true => _ = settings.remove(IMPORT_RECORD),
            false => settings.set(IMPORT_RECORD, text.as_bytes(), Some(self.deadline)),
        });
    }
}

/// An `IMPORT ADVANCE` whose expected position is the recorded one.
pub(crate) struct Advance {
    /// The record without the position that changes.
    others: Record,
    name: String,
    new: String,
}

impl Advance {
    /// Returns whether a transaction with this first call is an import transaction.
    pub(crate) fn is_named_by(call: Call<'_>, keys: &dyn Keyspace) -> bool {
        let mut words = call.iter();
        let mut is_next = |name| words.next().is_some_and(|word| is(word, name));
        call.len() == 6
            && is_next("IMPORT")
            && is_next("ADVANCE")
            && Rules::of(keys.cluster_version()).has_import
    }

    /// Validates the arguments, and compares the expected position with the recorded one.
    pub(crate) fn check(args: Arguments<'_>, keys: &dyn Keyspace) -> Checked<Advance> {
        let name = text(args.get(2), NAME_BYTES_MAX);
        let name = name.filter(|name| !name.is_empty() && !name.contains(' '));
        let name =
            name.ok_or(Words("ERR a name must have 1 to 64 printable bytes and no space"))?;
        let new = text(args.get(4), POSITION_BYTES_MAX);
        let new = new.ok_or(Words("ERR a position must have at most 512 printable bytes"))?;
        let hold_ms = u64::try_from(integer(args.get(5))?).ok();
        let hold_ms = hold_ms.filter(|hold_ms| (1..=HOLD_MS_MAX).contains(hold_ms));
        let hold_ms = hold_ms.ok_or(Words("ERR the hold must be from 1 to 86400000 ms"))?;

        let mut others = Record::read(keys);
        let at = others.positions.iter().position(|(known, _)| *known == name);
        let recorded = at.map(|at| others.positions.remove(at).1).unwrap_or_default();
        if recorded.as_bytes() != args.get(3) {
            return Err(Words("IMPORTCONFLICT the recorded position is not the expected one"));
        }
        if others.positions.len() >= POSITIONS_MAX {
            return Err(Words("ERR the limit of 1024 positions is reached; run IMPORT END"));
        }
        others.deadline = others.deadline.max(LogTimeMs(keys.time().0.saturating_add(hold_ms)));
        Ok(Advance { others, name, new })
    }

    /// Records the new position, or [`IMPORT_FAILED`].
    pub(crate) fn finish(self, keys: &mut dyn KeyspaceMut, has_failed: bool) {
        let Advance { others: mut record, name, new } = self;
        let new = if has_failed { IMPORT_FAILED.to_owned() } else { new };
        if !new.is_empty() {
            record.positions.push((name, new));
        }
        record.store(keys);
    }
}

/// Encodes the entry that removes the record if it has expired into `scratch`, which must be empty.
/// It changes no position, so it is harmless if an import has started in the meantime.
pub fn remove_expired_import(scratch: &mut Vec<u8>) -> Call<'_> {
    let words = ["IMPORT", "ADVANCE", "expiry", "", "", "1"];
    Call::encode(0, words.into_iter().map(str::as_bytes), scratch);
    Call::written(scratch)
}

/// Returns a word if it is printable ASCII of a limited length.
fn text(word: &[u8], bytes_max: usize) -> Option<String> {
    let is_valid = word.len() <= bytes_max && word.iter().all(|byte| (b' '..=b'~').contains(byte));
    is_valid.then(|| String::from_utf8_lossy(word).into_owned())
}

/// `IMPORT ADVANCE name expected new hold-milliseconds`. An empty position stands for none.
fn advance(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    Advance::check(args, keys)?.finish(keys, false);
    reply.simple("OK");
    Ok(())
}

/// `IMPORT END`. Returns the number of positions removed.
fn end(_: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(Record::read(keys).positions.len() as u64);
    Record::default().store(keys);
    Ok(())
}

fn positions(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let Record { positions, .. } = Record::read(keys);
    reply.map(positions.len());
    for (name, position) in positions {
        reply.bulk(name.as_bytes());
        reply.bulk(position.as_bytes());
    }
    Ok(())
}

fn version(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(keys.version().0);
    Ok(())
}

/// `IMPORT PRUNE version first last [first last ...]`.
///
/// After a copy over existing keys, it removes those that the copy has not written. A field that
/// expires gives its hash a new version too, but the held copy records the earlier one.
fn prune(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let version = u64::try_from(integer(args.get(2))?).map_err(|_| Syntax)?;
    let is_old = |key: &[u8], found: &Found<'_>| {
        version >= if key.ends_with(HELD_HASH_SUFFIX) { found.created.0 } else { found.version.0 }
    };
    remove_in_slots(args, 3, keys, reply, Some(&is_old))
}

/// `IMPORT FLUSHSLOTS first last [first last ...]`.
fn flush_slots(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    remove_in_slots(args, 2, keys, reply, None)
}

type Condition<'a> = &'a dyn Fn(&[u8], &Found<'_>) -> bool;

/// Removes the keys that meet a condition, in the ranges of slots from argument `from` on.
fn remove_in_slots(
    args: Arguments<'_>,
    from: usize,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    condition: Option<Condition<'_>>,
) -> Checked {
    let bounds = args.len() - from;
    if !bounds.is_multiple_of(2) || bounds / 2 > SLOTS.into() {
        return Err(Syntax);
    }
    let mut is_flushed = vec![false; SLOTS.into()];
    for (first, last) in args.pairs_from(from) {
        let range = usize::try_from(integer(first)?).ok().zip(usize::try_from(integer(last)?).ok());
        let slots = range.and_then(|(first, last)| is_flushed.get_mut(first..=last));
        slots.ok_or(Words("ERR Invalid or out of range slot"))?.fill(true);
    }
    // Consul's keys do not come from the source of the import.
    if reserved(keys) == Some(keys.database()) {
        reply.simple("OK");
        return Ok(());
    }
    let mut flushed = Vec::new();
    // Unlike the writer, a view does not sort all keys first.
    let view = keys.of(keys.database());
    view.each(&mut |stored| {
        let key = stored.strip_suffix(HELD_HASH_SUFFIX).unwrap_or(stored);
        let is_met =
            |is_met: Condition<'_>| view.find(stored).is_some_and(|it| is_met(stored, &it));
        if is_flushed[usize::from(hash_slot(key))] && condition.is_none_or(is_met) {
            flushed.push(Box::<[u8]>::from(key));
        }
    });
    drop(view);
    // The order of the table differs between nodes.
    flushed.sort_unstable();
    for key in flushed {
        keys.restore_expired_fields(&key);
        delete_one(keys, &key);
    }
    reply.simple("OK");
    Ok(())
}
