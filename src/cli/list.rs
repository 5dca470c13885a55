//! `kvorum list` and `kvorum keys`: print keys in order.

use std::ffi::{OsStr, OsString};
use std::iter;
use std::os::unix::ffi::OsStrExt as _;

use kvorum_client::Calls;
use kvorum_commands::matches;
use kvorum_protocol::text::Escaped;
use kvorum_storage::snapshot::Line;
use serde_json::json;

use crate::Error;
use crate::migrate::omissions;
use crate::output::{JsonFlag, Listing, warn, with_bytes};
use crate::servers::{ClientError, KeyFlags};

#[derive(Debug, clap::Args)]
pub(super) struct ListFlags {
    /// Print at most this many keys
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Print strings with their values as JSON lines
    ///
    /// The exit code is 1 if a key has another type. `kvorum export` includes all types.
    #[arg(long)]
    values: bool,
    /// With --values, leave out the keys that are not strings
    #[arg(long, requires = "values")]
    skip_unsupported: bool,
    #[command(flatten)]
    json: JsonFlag,
    /// The key prefix, not a pattern [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    #[command(flatten)]
    client: KeyFlags,
}

#[derive(Debug, clap::Args)]
pub(super) struct KeysFlags {
    #[command(flatten)]
    json: JsonFlag,
    /// A glob-style pattern, as for KEYS in Redis; quote it for the shell
    #[arg(default_value = "*")]
    pattern: OsString,
    #[command(flatten)]
    client: KeyFlags,
}

pub(super) fn run(flags: &ListFlags) -> Result<(), Error> {
    let (connected, prefix) = (flags.client.connect()?, flags.prefix.as_bytes());
    let limit = flags.limit.unwrap_or(usize::MAX);
    let mut out = Listing::new();
    let mut is_empty = true;
    if flags.values {
        is_empty = !print_values(flags, connected.calls(), limit, &mut out)?;
    } else {
        for key in connected.calls().list_keys(prefix).take(limit) {
            print_key(&key.map_err(ClientError::Call)?, &flags.json, &mut out)?;
            is_empty = false;
        }
    }
    if is_empty {
        warn_if_pattern("list", &flags.prefix);
    }
    out.flush()
}

/// Prints the strings, and reports keys of other types among them. Returns whether it found a key
/// of any type.
fn print_values(
    flags: &ListFlags,
    calls: Calls<'_>,
    limit: usize,
    out: &mut Listing,
) -> Result<bool, Error> {
    let (prefix, mut failure) = (flags.prefix.as_bytes(), None);
    // The server omits other types silently, so a listing of all keys runs alongside.
    let keys = calls.list_keys(prefix).map_while(|key| key.map_err(|it| failure = Some(it)).ok());
    let mut keys = keys.peekable();
    // A key that is only in that listing may also have been written or deleted in between.
    let is_collection = |key: &[u8]| calls.get(key).is_err_and(|error| error.is_wrong_type());
    let (mut printed, mut omitted, mut line) = (0, None, Vec::new());
    for found in calls.list(prefix).take(limit) {
        let (key, found) = found.map_err(ClientError::Call)?;
        let mut passed = iter::from_fn(|| keys.next_if(|other| *other <= key));
        omitted = omitted.or_else(|| passed.find(|other| *other != key && is_collection(other)));
        line.clear();
        Line { key: &key, value: &found.value, ..Line::default() }.append_to(&mut line);
        out.write_all(&line)?;
        printed += 1;
    }
    if printed < limit {
        omitted = omitted.or_else(|| keys.find(|key| is_collection(key)));
    }
    out.flush()?;
    failure.map_or(Ok(()), |error| Err(ClientError::Call(error)))?;
    if let Some(key) = &omitted {
        let what = format_args!(
            "--values omits keys that are not strings, such as {}; `kvorum export` includes all \
             types",
            Escaped(key)
        );
        omissions::unsupported(flags.skip_unsupported, what)?;
    }
    Ok(printed > 0 || omitted.is_some())
}

/// Filters the ordered index, because `KEYS` would block the server while it visits every key.
pub(super) fn keys(flags: &KeysFlags) -> Result<(), Error> {
    let (connected, pattern) = (flags.client.connect()?, flags.pattern.as_bytes());
    let prefix = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    let mut out = Listing::new();
    for key in connected.calls().list_keys(prefix) {
        let key = key.map_err(ClientError::Call)?;
        if pattern == b"*" || matches(pattern, &key) {
            print_key(&key, &flags.json, &mut out)?;
        }
    }
    out.flush()
}

fn print_key(key: &[u8], json: &JsonFlag, out: &mut Listing) -> Result<(), Error> {
    match json.is_set {
        true => writeln!(out, "{}", with_bytes(json!({}), &[("key", key)])),
        false => writeln!(out, "{}", Escaped(key)),
    }
}

/// Prints a warning if a prefix looks like a glob-style pattern.
pub(super) fn warn_if_pattern(command: &str, prefix: &OsStr) {
    if prefix.as_bytes().iter().any(|byte| b"*?".contains(byte)) {
        warn(format_args!(
            "warning: {command} takes a prefix, in which * and ? are ordinary characters; \
             `kvorum keys` takes a pattern"
        ));
    }
}
