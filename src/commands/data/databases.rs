//! Commands on whole databases, and commands that move keys between them.

use std::borrow::Cow;

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply, Version};

use super::collection::charge;
use super::keys::{READ, check_headroom, copied};
use crate::admin::consul_database::{check_unreserved, reserved};
use crate::command_error::{Checked, CommandError};
use crate::glob;
use crate::key_order::position;
use crate::keyspace::{Keyspace, KeyspaceMut, Permissions, Target};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Growth, Reach, Role, ScriptWork};
use crate::spec::{
    About, Answered, Argument, CommandSpec, Handler, KEY, Kind, argument, optional, row, token,
    word,
};
use crate::words::{database, integer, is, short_integer};

pub(crate) const READ_SLOW: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@keyspace", "@read", "@slow"],
    arguments: &[],
    ..READ
};

pub(super) const FLUSH: About = About {
    growth: Growth::Flush,
    reach: Reach::Also(Target::Flush),
    flags: &[Flag::Write],
    categories: &["@keyspace", "@write", "@slow", "@dangerous"],
    group: "server",
    arguments: &[optional(argument(
        "flush-type",
        Kind::OneOf(&[word("async", "ASYNC"), word("sync", "SYNC")]),
    ))],
    ..READ_SLOW
};

const PATTERN: Argument = argument("pattern", Kind::Pattern);

pub(super) const CURSOR: Argument = argument("cursor", Kind::Integer);
pub(super) const MATCH: Argument = optional(token("MATCH", "pattern", Kind::Pattern));
pub(super) const COUNT: Argument = optional(token("COUNT", "count", Kind::Integer));
pub(super) const SCAN_COMPLEXITY: &str = "O(1) for every call; O(N) for all of them";

pub(crate) const ROWS: &[CommandSpec] = &[
    row(
        "keys",
        2,
        Handler::Read(|args, keys, reply| keys_like(None, args, keys, reply)),
        READ_SLOW,
    )
    .listing(keys_like)
    .summary("Returns all keys that match a pattern.")
    .reach(Reach::Also(Target::AllKeys))
    .script_work(ScriptWork::AllKeys)
    .categories(&["@keyspace", "@read", "@slow", "@dangerous"])
    .complexity("O(N) where N is the number of keys")
    .arguments(&[PATTERN]),
    row("scan", -2, Handler::Read(|args, keys, reply| scan(None, args, keys, reply)), READ_SLOW)
        .listing(scan)
        .summary("Returns some keys and a cursor for the next ones.")
        .reach(Reach::Also(Target::AllKeys))
        .script_work(ScriptWork::Scan)
        .role(Role::Scans)
        .since("2.8.0")
        .complexity(SCAN_COMPLEXITY)
        .arguments(&[CURSOR, MATCH, COUNT, optional(token("TYPE", "type", Kind::String))]),
    row(
        "randomkey",
        1,
        Handler::Read(|args, keys, reply| randomkey(None, args, keys, reply)),
        READ_SLOW,
    )
    .listing(randomkey)
    .summary("Returns a random key.")
    .reach(Reach::Also(Target::AllKeys))
    .script_work(ScriptWork::RandomKey),
    row("dbsize", 1, Handler::Read(dbsize), READ_SLOW)
        .summary("Returns the number of keys.")
        .reach(Reach::Also(Target::AllKeys))
        .flags(&[Flag::ReadOnly, Flag::Fast])
        .categories(&["@keyspace", "@read", "@fast"])
        .group("server"),
    row("flushdb", -1, Handler::Write(flushdb), FLUSH).summary("Removes all keys of the database."),
    row("flushall", -1, Handler::Write(flushall), FLUSH)
        .growth(Growth::FlushAll)
        .summary("Removes all keys of all databases."),
    row("move", 3, Handler::Write(move_key), READ_SLOW)
        .summary("Moves a key to another database, where it must not exist.")
        .flags(&[Flag::Write, Flag::Fast])
        .categories(&["@keyspace", "@write", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::ReadUpdate)])
        .arguments(&[KEY, argument("db", Kind::Integer)]),
    row("swapdb", 3, Handler::Write(swapdb), READ_SLOW)
        .summary("Exchanges the keys of two databases.")
        .reach(Reach::Also(Target::Databases))
        .flags(&[Flag::Write, Flag::Fast])
        .categories(&["@keyspace", "@write", "@fast", "@dangerous"])
        .since("4.0.0")
        .group("server")
        .arguments(&[argument("index1", Kind::Integer), argument("index2", Kind::Integer)]),
];

fn is_visible(user: Option<&dyn Permissions>, keys: &dyn Keyspace, key: &[u8]) -> bool {
    user.is_none_or(|user| user.may_read(keys.database(), key))
}

fn keys_like(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let pattern = args.get(1);
    let mut found = Found::default();
    let mut is_listed = |key: &[u8]| is_visible(user, keys, key) && is_matched(pattern, key, reply);
    keys.each_matching(&mut is_listed, &mut |key| found.push(key));
    keys.count_work(found.printed.len());
    found.put(reply);
    Ok(())
}

/// Buffers encoded keys, because their count precedes them in the reply.
#[derive(Default)]
struct Found {
    count: usize,
    printed: Vec<u8>,
}

impl Found {
    fn push(&mut self, key: &[u8]) {
        self.count += 1;
        Reply::new(&mut self.printed, Version::Resp3).bulk(key);
    }

    fn put(self, reply: &mut Reply<'_>) {
        reply.printed_array(self.count, &[&self.printed]);
    }
}

/// The default `COUNT` of SCAN.
const SCAN_COUNT: usize = 10;

/// What a command of the `SCAN` family iterates over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    Keys,
    Fields,
    Members,
    /// The members of a sorted set, under a cluster version that has `NOSCORES`.
    Scores,
}

/// The options of the `SCAN` family.
pub(super) struct ScanOptions<'a> {
    pub(super) pattern: &'a [u8],
    pub(super) count: usize,
    /// `TYPE`, which only `SCAN` has.
    kind: Option<&'a [u8]>,
    /// `NOVALUES` of `HSCAN`, or `NOSCORES` of `ZSCAN`.
    pub(super) no_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(super) fn parse(
        mut words: impl Iterator<Item = &'a [u8]>,
        scanned: Scanned,
    ) -> Result<ScanOptions<'a>, CommandError<'static>> {
        let mut options =
            ScanOptions { pattern: b"*", count: SCAN_COUNT, kind: None, no_values: false };
        while let Some(option) = words.next() {
            let mut value = || words.next().ok_or(CommandError::Syntax);
            if is(option, "COUNT") {
                let count = usize::try_from(integer(value()?)?).ok();
                options.count = count.filter(|count| *count > 0).ok_or(CommandError::Syntax)?;
            } else if is(option, "MATCH") {
                options.pattern = value()?;
            } else if is(option, "TYPE") && scanned == Scanned::Keys {
                options.kind = Some(value()?);
            } else if is(option, "NOVALUES") && scanned == Scanned::Fields
                || is(option, "NOSCORES") && scanned == Scanned::Scores
            {
                options.no_values = true;
            } else if is(option, "NOVALUES") && scanned != Scanned::Keys {
                return Err(CommandError::Words("ERR NOVALUES option can only be used in HSCAN"));
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

fn scan(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let cursor = cursor(args.get(1))?;
    let ScanOptions { pattern, count, kind, .. } = ScanOptions::parse(args.from(2), Scanned::Keys)?;
    let mut found = Found::default();
    let next = keys.scan(cursor, count, &mut |key, item| {
        if kind.is_none_or(|kind| is(kind, item.value.type_name()))
            && is_visible(user, keys, key)
            && is_matched(pattern, key, reply)
        {
            found.push(key);
        }
    });
    let next = next.ok_or(CommandError::Words(
        "TRYAGAIN the keys are being brought into another order, and cannot be scanned until then",
    ))?;
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    found.put(reply);
    Ok(())
}

/// Parses a cursor like C's `strtoul`: it may have a sign, and an empty one is 0.
pub(super) fn cursor(word: &[u8]) -> Result<u64, CommandError<'static>> {
    let (is_negative, digits) = match word {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if word.is_empty() {
        return Ok(0);
    }
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let number = std::str::from_utf8(digits).ok().filter(|_| is_number);
    let number = number.and_then(|number| number.parse::<u64>().ok());
    let number = number.ok_or(CommandError::Words("ERR invalid cursor"))?;
    Ok(if is_negative { number.wrapping_neg() } else { number })
}

fn randomkey(
    user: Option<&dyn Permissions>,
    _: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let key = match keys.any() {
        Some(key) if !is_visible(user, keys, &key) => {
            visible_key(user, keys, reply)?.map(Cow::Owned)
        }
        key => key,
    };
    match key {
        Some(key) => reply.bulk(&key),
        None => reply.null(),
    }
    Ok(())
}

/// Returns a random key that the user may read. Visits all keys only if further draws find none.
fn visible_key(
    user: Option<&dyn Permissions>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked<Option<Vec<u8>>> {
    /// A draw costs about as much as a visit of this many keys.
    const DRAW_KEYS: usize = 64;
    const DRAWS_MAX: usize = 4096;
    let count = keys.count(keys.database()).keys;
    for _ in 0..DRAWS_MAX.min(count / DRAW_KEYS) {
        charge(reply, DRAW_KEYS, 0)?;
        if let Some(key) = keys.any().filter(|key| is_visible(user, keys, key)) {
            return Ok(Some(key.into_owned()));
        }
    }
    charge(reply, count, 0)?;
    // The least rank does not depend on the order of the visits, which differs between nodes.
    let (salt, mut least) = (keys.random(), None::<(u64, Vec<u8>)>);
    keys.each_matching(&mut |key| is_visible(user, keys, key), &mut |key| {
        let rank = position(key) ^ salt;
        if least.as_ref().is_none_or(|(other, name)| (rank, key) < (*other, name)) {
            least = Some((rank, key.to_vec()));
        }
    });
    Ok(least.map(|(_, key)| key))
}

fn dbsize(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(keys.count(keys.database()).keys as u64);
    Ok(())
}

/// `ASYNC` and `SYNC` are equivalent: no flush waits for the memory to be freed.
fn check_flush(args: Arguments<'_>) -> Result<(), CommandError<'_>> {
    match args.len() {
        1 => Ok(()),
        2 if is(args.get(1), "ASYNC") || is(args.get(1), "SYNC") => Ok(()),
        _ => Err(CommandError::Syntax),
    }
}

fn flushdb<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    check_flush(args)?;
    check_unreserved(keys, &[keys.database()])?;
    keys.flush(keys.database());
    (keys.database() == 0).then(|| keys.drop_indexes());
    reply.simple("OK");
    Ok(())
}

fn flushall<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    check_flush(args)?;
    let spared = reserved(keys);
    (0..DATABASES).filter(|it| Some(*it) != spared).for_each(|database| keys.flush(database));
    keys.drop_indexes();
    reply.simple("OK");
    Ok(())
}

fn move_key(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, here, there) = (args.get(1), keys.database(), database(args.get(2))?);
    if here == there {
        return Err(CommandError::Words("ERR source and destination objects are the same"));
    }
    check_unreserved(keys, &[there])?;
    let moved = copied(key, keys).filter(|_| keys.of(there).find(key).is_none());
    let is_moved = moved.is_some();
    if let Some((value, deadline, attributes)) = moved {
        check_headroom(keys, key, there)?;
        keys.remove(key);
        keys.select(there);
        value.store(keys, key, deadline, attributes);
        keys.inherit_usage(key);
        keys.select(here);
        keys.notify(Class::Generic, "move_from", key);
        keys.select(there);
        keys.notify(Class::Generic, "move_to", key);
        keys.select(here);
    }
    reply.unsigned(u64::from(is_moved));
    Ok(())
}

fn swapdb(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    short_integer(args.get(1)).map_err(|_| CommandError::Words("ERR invalid first DB index"))?;
    short_integer(args.get(2)).map_err(|_| CommandError::Words("ERR invalid second DB index"))?;
    let (one, other) = (database(args.get(1))?, database(args.get(2))?);
    check_unreserved(keys, &[one, other])?;
    // Locks stay in their database, which a script's write overlay cannot represent.
    let is_script = keys.leases().is_none();
    if is_script
        && Rules::of(keys.cluster_version()).protects_locks
        && (keys.has_locks(one) || keys.has_locks(other))
    {
        return Err(CommandError::Words(
            "ERR a script cannot swap a database that has locks; send SWAPDB directly or in MULTI",
        ));
    }
    keys.swap(one, other);
    reply.simple("OK");
    Ok(())
}

/// Matches a key or an element against a pattern, and charges a script for the work.
pub(super) fn is_matched(pattern: &[u8], key: &[u8], reply: &mut Reply<'_>) -> bool {
    if pattern == b"*" {
        return true;
    }
    // The pattern after the first star may be retried at each byte of the key.
    let tried = memchr::memchr(b'*', pattern).map_or(0, |star| pattern.len() - star);
    reply.affords(4 * (pattern.len() + tried * key.len())) && glob::matches(pattern, key)
}
