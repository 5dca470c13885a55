//! The one-shot client commands: `get`, `set`, `delete`, `incr`, `expire`, `ttl`.

use std::env;
use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::VALUE_BYTES_MAX;

use super::Error;
use super::lock::{LOCK_NAME, LOCK_TOKEN};
use super::servers::{ClientError, ClientFlags};
use crate::client::{Check, Command, SetOptions, SetOutcome, Ttl, Value};

#[derive(Debug, clap::Args)]
pub(super) struct GetFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Print the version of the key and a space before the value, for set --if-version
    #[arg(long)]
    version: bool,
    /// The key
    key: OsString,
}

#[derive(Debug, clap::Args)]
pub(super) struct SetFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Let the key end after this time, such as 500ms, 10s, 5m, 2h or 7d
    #[arg(long, value_name = "TIME", value_parser = time)]
    ttl: Option<Duration>,
    /// Only if the key is absent
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Only if the key still has this version; 0: if it is absent
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    /// Only as long as nobody else has the lock under which kvorum lock runs this
    #[arg(long, conflicts_with_all = ["if_absent", "if_version"])]
    if_locked: bool,
    /// The key
    key: OsString,
    /// The value, or - for all of standard input
    #[arg(allow_hyphen_values = true)]
    value: OsString,
}

#[derive(Debug, clap::Args)]
pub(super) struct DeleteFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<OsString>,
}

#[derive(Debug, clap::Args)]
pub(super) struct IncrFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The key
    key: OsString,
    /// What is added
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
}

#[derive(Debug, clap::Args)]
pub(super) struct ExpireFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The key
    key: OsString,
    /// After this time, such as 500ms, 10s, 5m, 2h or 7d; or never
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
    client: ClientFlags,
    /// The key
    key: OsString,
}

/// Parses a duration with a unit, such as `500ms`.
pub(super) fn time(word: &str) -> Result<Duration, String> {
    let digits = word.find(|c: char| !c.is_ascii_digit()).unwrap_or(word.len());
    let (count, unit) = word.split_at(digits);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => 0,
    };
    let ms = count.parse::<u64>().ok().and_then(|count| count.checked_mul(unit_ms));
    match ms {
        Some(ms @ 1..) => Ok(Duration::from_millis(ms)),
        _ => Err("it is no time such as 500ms, 10s, 5m, 2h or 7d".into()),
    }
}

fn time_or_never(word: &str) -> Result<Lifetime, String> {
    match word {
        "never" => Ok(Lifetime::Unlimited),
        _ => time(word).map(Lifetime::For).map_err(|error| format!("{error}, nor never")),
    }
}

pub(super) fn get(flags: &GetFlags) -> Result<(), Error> {
    let found = flags.client.connect()?.calls().get(flags.key.as_bytes());
    let found = found.map_err(ClientError::Call)?.ok_or(Error::NotFound)?;
    let mut out = io::stdout().lock();
    if flags.version {
        write!(out, "{} ", found.version)?;
    }
    out.write_all(&found.value)?;
    out.write_all(b"\n")?;
    Ok(out.flush()?)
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
        let answers = connected.calls().transaction(&[lock_of_command()?], &[command]);
        let answers = answers.map_err(ClientError::Call)?.ok_or(Error::Locked(None))?;
        if let Some(Value::Error(words)) = answers.first() {
            return Err(ClientError::Call(crate::client::Error::failed(words)).into());
        }
        return Ok(writeln!(io::stdout(), "OK")?);
    }
    // Use the plain SET request where possible, because older servers support nothing else.
    if options == SetOptions::default() {
        connected.calls().set(key, value).map_err(ClientError::Call)?;
    } else if let SetOutcome::Conflict(version) =
        connected.calls().set_with(key, value, options).map_err(ClientError::Call)?
    {
        return Err(Error::Conflict(version));
    }
    Ok(writeln!(io::stdout(), "OK")?)
}

/// Returns a check that the enclosing `kvorum lock` still holds its lock.
fn lock_of_command() -> Result<Check, ClientError> {
    let token = env::var(LOCK_TOKEN).ok().and_then(|token| token.parse().ok());
    match (env::var_os(LOCK_NAME), token) {
        (Some(name), Some(token)) => Ok(Check::created_by(name.as_bytes(), LogIndex(token))),
        _ => Err(ClientError::NoLock),
    }
}

pub(super) fn incr(flags: &IncrFlags) -> Result<(), Error> {
    let sum = flags.client.connect()?.calls().incr(flags.key.as_bytes(), flags.by);
    Ok(writeln!(io::stdout(), "{}", sum.map_err(ClientError::Call)?)?)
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
    Ok(writeln!(io::stdout(), "OK")?)
}

pub(super) fn ttl(flags: &TtlFlags) -> Result<(), Error> {
    let ttl = flags.client.connect()?.calls().ttl(flags.key.as_bytes());
    match ttl.map_err(ClientError::Call)? {
        Ttl::Unlimited => Ok(writeln!(io::stdout(), "none")?),
        Ttl::Left(left) => {
            Ok(writeln!(io::stdout(), "{}.{:03}", left.as_secs(), left.subsec_millis())?)
        }
        _ => Err(Error::NotFound),
    }
}

pub(super) fn delete(flags: &DeleteFlags) -> Result<(), Error> {
    let keys: Vec<&[u8]> = flags.keys.iter().map(|key| key.as_bytes()).collect();
    let connected = flags.client.connect()?;
    let deleted = match keys[..] {
        [key] => connected.calls().delete(key),
        _ => connected.calls().delete_many(&keys),
    };
    match (deleted.map_err(ClientError::Call)?.count, keys.len()) {
        (0, _) => Err(Error::NotFound),
        (_, 1) => Ok(writeln!(io::stdout(), "OK")?),
        (count, of) => Ok(writeln!(io::stdout(), "OK {count} of {of}")?),
    }
}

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
        assert_eq!(time_or_never("1s"), Ok(Lifetime::For(Duration::from_secs(1))));
    }
}
