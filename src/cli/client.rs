//! The one-shot client commands: `get`, `set`, `delete`, `incr`, `expire`, `ttl` and `ping`.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use kvorum_client::{Check, Client, Command, SetOptions, SetOutcome, Ttl, Value, Versioned};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::VALUE_BYTES_MAX;
use kvorum_protocol::shards::{hash_slot, parse_moved};
use serde_json::json;

use crate::Error;
use crate::list::warn_if_pattern;
use crate::output::{JsonFlag, Stdout, with_bytes};
use crate::servers::{ClientError, KeyFlags, invalid};

/// The limits on the keys that `delete --prefix` sends in one request.
const DELETE_BATCH_KEYS: usize = 1000;
const DELETE_BATCH_BYTES: usize = 256 << 10;

#[derive(Debug, clap::Args)]
pub(super) struct PingFlags {
    #[command(flatten)]
    client: KeyFlags,
}

#[derive(Debug, clap::Args)]
pub(super) struct GetFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: KeyFlags,
    /// Print the key's version before the value, for use with `set --if-version`
    #[arg(long)]
    version: bool,
    /// The key
    key: OsString,
}

#[derive(Debug, clap::Args)]
pub(super) struct SetFlags {
    #[command(flatten)]
    client: KeyFlags,
    /// Expire the key after this time, such as 500ms, 10s, 5m, 2h or 7d
    #[arg(long, value_name = "TIME", value_parser = time)]
    ttl: Option<Duration>,
    /// Set the key only if it does not exist
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Set the key only if it has this version; 0 means that it does not exist
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    /// Set the key only if the enclosing `kvorum lock` still holds its lock
    ///
    /// In a sharded store, the key and the lock need the same {hash tag}.
    #[arg(long, conflicts_with_all = ["if_absent", "if_version"])]
    if_locked: bool,
    /// The key
    key: OsString,
    /// The value, or - to read it from standard input
    #[arg(allow_hyphen_values = true)]
    value: OsString,
}

#[derive(Debug, clap::Args)]
pub(super) struct DeleteFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: KeyFlags,
    /// Treat each KEY as a prefix, and delete all keys that start with it, in batches (not atomic)
    ///
    /// An empty prefix is rejected.
    #[arg(long)]
    prefix: bool,
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<OsString>,
}

#[derive(Debug, clap::Args)]
pub(super) struct IncrFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: KeyFlags,
    /// The key
    key: OsString,
    /// The increment
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
}

#[derive(Debug, clap::Args)]
pub(super) struct ExpireFlags {
    #[command(flatten)]
    client: KeyFlags,
    /// The key
    key: OsString,
    /// The TTL: seconds, a duration such as 500ms, 5m, 2h or 7d, or `never` to remove it
    #[arg(value_parser = time_or_never)]
    time: Lifetime,
}

/// The TTL argument of `expire`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    For(Duration),
    Unlimited,
}

#[derive(Debug, clap::Args)]
pub(super) struct TtlFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: KeyFlags,
    /// The key
    key: OsString,
}

/// Parses a duration with a unit, such as `500ms`.
pub(super) fn time(word: &str) -> Result<Duration, String> {
    match kvorum_protocol::duration::parse_ms(word) {
        Some(ms @ 1..) => Ok(Duration::from_millis(ms)),
        _ => {
            Err("expected a positive duration with a unit, such as 500ms, 10s, 5m, 2h or 7d".into())
        }
    }
}

fn time_or_never(word: &str) -> Result<Lifetime, String> {
    match word {
        "never" => Ok(Lifetime::Unlimited),
        _ => {
            let is_seconds = word.bytes().all(|byte| byte.is_ascii_digit());
            let ttl = if is_seconds { time(&format!("{word}s")) } else { time(word) };
            let expected = "expected positive seconds, a duration such as 500ms or 5m, or never";
            ttl.map(Lifetime::For).map_err(|_| expected.into())
        }
    }
}

pub(super) fn ping(flags: &PingFlags) -> Result<(), Error> {
    // Connecting includes authentication and one round trip.
    flags.client.client()?;
    writeln!(Stdout, "PONG")
}

pub(super) fn get(flags: &GetFlags) -> Result<(), Error> {
    let (connected, key) = (flags.client.connect()?, flags.key.as_bytes());
    // Outside database 0, the version needs the permission for a second command.
    let found = if flags.client.database == 0 || flags.version || flags.json.is_set {
        connected.calls().get(key)
    } else {
        let unversioned = |value: &[u8]| Versioned { version: LogIndex(0), value: value.to_vec() };
        connected.calls().command(&[b"GET", key]).map(|reply| reply.as_bytes().map(unversioned))
    };
    let found = found.map_err(|error| match error.is_wrong_type() {
        true => ClientError::NotString(error),
        false => ClientError::Call(error),
    });
    let found = found?.ok_or(Error::NotFound)?;
    if flags.json.is_set {
        let fields = [("key", flags.key.as_bytes()), ("value", &found.value)];
        let object = with_bytes(json!({ "version": found.version.0 }), &fields);
        return writeln!(Stdout, "{object}");
    }
    if flags.version {
        write!(Stdout, "{} ", found.version)?;
    }
    Stdout.write_all(&found.value)?;
    writeln!(Stdout)
}

pub(super) fn set(flags: &SetFlags) -> Result<(), Error> {
    let value = if flags.value == "-" {
        // Read one byte beyond the limit to detect an oversized value.
        let mut value = Vec::new();
        let limit = u64::try_from(VALUE_BYTES_MAX).expect("fits") + 1;
        io::stdin().lock().take(limit).read_to_end(&mut value).map_err(ClientError::Input)?;
        value
    } else {
        flags.value.as_bytes().to_vec()
    };
    let (connected, key) = (flags.client.connect()?, flags.key.as_bytes());
    let mut options = SetOptions::default();
    if let Some(ttl) = flags.ttl {
        options = options.ttl(ttl);
    }
    if let Some(version) = flags.if_version.or(flags.if_absent.then_some(0)) {
        options = options.if_version(LogIndex(version));
    }
    if flags.if_locked {
        let command = Command::set_with(key, value, options);
        let answers =
            connected.calls().transaction(&[lock_of_command(flags.client.database)?], &[command]);
        let answers = answers.map_err(ClientError::Call)?.ok_or(Error::Locked(None))?;
        if let Some(Value::Error(message)) = answers.first() {
            return Err(ClientError::Call(kvorum_client::Error::failed(message)).into());
        }
        return writeln!(Stdout, "OK");
    }
    // The plain SET request is cheaper than the command.
    if options == SetOptions::default() {
        connected.calls().set(key, value).map_err(ClientError::Call)?;
    } else if let SetOutcome::Conflict(version) =
        connected.calls().set_with(key, value, options).map_err(ClientError::Call)?
    {
        return Err(Error::Conflict(version));
    }
    writeln!(Stdout, "OK")
}

/// Returns a check that the enclosing `kvorum lock` still holds its lock.
fn lock_of_command(database: u8) -> Result<Check, ClientError> {
    if let Some(other) = env::var(LOCK_DATABASE).ok().filter(|it| *it != database.to_string()) {
        return Err(ClientError::LockElsewhere(other));
    }
    let token = env::var(LOCK_TOKEN).ok().and_then(|token| token.parse().ok());
    match (env::var_os(LOCK_NAME), token) {
        (Some(name), Some(token)) => Ok(Check::created_by(name.as_bytes(), LogIndex(token))),
        _ => Err(ClientError::NoLock),
    }
}

pub(super) fn incr(flags: &IncrFlags) -> Result<(), Error> {
    let sum = flags.client.connect()?.calls().incr(flags.key.as_bytes(), flags.by);
    let sum = sum.map_err(ClientError::Call)?;
    let object = with_bytes(json!({ "value": sum }), &[("key", flags.key.as_bytes())]);
    flags.json.print(sum, &object)
}

pub(super) fn expire(flags: &ExpireFlags) -> Result<(), Error> {
    let (connected, key) = (flags.client.connect()?, flags.key.as_bytes());
    let exists = match flags.time {
        Lifetime::For(ttl) => connected.calls().expire(key, ttl),
        // `PERSIST` alone does not distinguish an absent key from one without a TTL.
        Lifetime::Unlimited => connected
            .calls()
            .transaction(&[Check::exists(key)], &[Command::new(&[b"PERSIST", key])])
            .map(|answers| answers.is_some()),
    };
    if !exists.map_err(ClientError::Call)? {
        return Err(Error::NotFound);
    }
    writeln!(Stdout, "OK")
}

pub(super) fn ttl(flags: &TtlFlags) -> Result<(), Error> {
    let ttl = flags.client.connect()?.calls().ttl(flags.key.as_bytes());
    let (text, ms) = match ttl.map_err(ClientError::Call)? {
        Ttl::Unlimited => ("none".to_owned(), None),
        Ttl::Left(left) => {
            (format!("{}.{:03}", left.as_secs(), left.subsec_millis()), Some(left.as_millis()))
        }
        _ => return Err(Error::NotFound),
    };
    let object = with_bytes(json!({ "ttl_ms": ms }), &[("key", flags.key.as_bytes())]);
    flags.json.print(text, &object)
}

pub(super) fn delete(flags: &DeleteFlags) -> Result<(), Error> {
    let keys: Vec<&[u8]> = flags.keys.iter().map(|key| key.as_bytes()).collect();
    // An unset shell variable must not delete everything.
    if flags.prefix && keys.iter().any(|prefix| prefix.is_empty()) {
        let flag = match flags.client.database {
            0 => String::new(),
            database => format!("-n {database} "),
        };
        let reason =
            format!("the prefix is empty; to delete all keys, run `kvorum cli {flag}FLUSHDB`");
        return Err(Error::Usage(invalid("--prefix", &reason)));
    }
    let connected = flags.client.connect()?;
    let count = match keys[..] {
        _ if flags.prefix => keys.iter().map(|it| delete_prefix(&connected.client, it)).sum(),
        [key] => connected.calls().delete(key).map(|deleted| deleted.count.into()),
        _ => connected.calls().delete_many(&keys).map(|deleted| deleted.count.into()),
    };
    let count: u64 = count.map_err(ClientError::Call)?;
    let text = match (count, keys.len()) {
        (0, _) => {
            for prefix in flags.keys.iter().filter(|_| flags.prefix) {
                warn_if_pattern("delete --prefix", prefix);
            }
            return Err(Error::NotFound);
        }
        _ if flags.prefix => format!("OK {count}"),
        (_, 1) => "OK".to_owned(),
        (_, given) => format!("OK {count} of {given}"),
    };
    flags.json.print(text, &json!({ "deleted": count }))
}

/// Deletes the keys that start with `prefix`, and returns their number. Each request has its own
/// timeout.
fn delete_prefix(client: &Client, prefix: &[u8]) -> Result<u64, kvorum_client::Error> {
    let mut keys = client.list_keys(prefix).peekable();
    let (mut batch, mut bytes, mut count) = (Vec::new(), 0, 0);
    while let Some(key) = keys.next().transpose()? {
        bytes += key.len();
        batch.push(key);
        if batch.len() == DELETE_BATCH_KEYS || bytes >= DELETE_BATCH_BYTES || keys.peek().is_none()
        {
            count += delete_batch(client, &std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    Ok(count)
}

/// Deletes keys of any slots with one request for each group, and returns how many existed.
fn delete_batch(client: &Client, keys: &[Vec<u8>]) -> Result<u64, kvorum_client::Error> {
    let map = match client.delete_many(keys) {
        Err(error) if error.message().is_some_and(|it| it.starts_with("CROSSSLOT")) => {
            client.shard_map()?.ok_or(error)?
        }
        deleted => return Ok(deleted?.count.into()),
    };
    let mut by_group: BTreeMap<u32, Vec<&[u8]>> = BTreeMap::new();
    keys.iter().for_each(|key| by_group.entry(map.owner(hash_slot(key))).or_default().push(key));
    let mut count = 0;
    for (group, keys) in by_group {
        count += match client.group(group)?.delete_many(&keys) {
            // A slot has just moved, so route each key.
            Err(error) if error.message().and_then(parse_moved).is_some() => {
                let counts = keys.iter().map(|key| client.delete(key).map(|it| it.count));
                counts.sum::<Result<u32, _>>()?
            }
            deleted => deleted?.count,
        };
    }
    Ok(count.into())
}

/// The environment variables that name the command's lock.
pub(super) const LOCK_NAME: &str = "KVORUM_LOCK_NAME";
pub(super) const LOCK_DATABASE: &str = "KVORUM_LOCK_DATABASE";
pub(super) const LOCK_TOKEN: &str = "KVORUM_LOCK_TOKEN";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit() {
        for (word, ms) in [("500ms", 500), ("10s", 10_000), ("5m", 300_000), ("7d", 604_800_000)] {
            assert_eq!(time(word), Ok(Duration::from_millis(ms)));
        }
        for word in ["", "10", "0s", "-1s", "1.5s", "s", "10 s", "1w", "99999999999999999999s"] {
            assert!(time(word).is_err(), "{word}");
        }
        assert_eq!(time_or_never("never"), Ok(Lifetime::Unlimited));
        assert_eq!(time_or_never("10"), Ok(Lifetime::For(Duration::from_secs(10))));
        assert_eq!(time_or_never("1s"), Ok(Lifetime::For(Duration::from_secs(1))));
    }
}
