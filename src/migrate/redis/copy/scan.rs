//! Copies keys with `SCAN` and `DUMP`.
//!
//! Redis counts the replies that a client has not read against `maxmemory`, and evicts keys to make
//! space for them. So the keys are measured first, and each pipeline is limited in bytes.

use std::fmt::Display;

use kvorum_client::Value;

use super::check_database;
use crate::redis::connection::Connection;
use crate::redis::{Error, quoted};
use crate::target::Target;
use crate::unix_time_ms;
use kvorum_formats::Bytes;

/// The bounds on the replies of one pipeline. The lower one fits in the buffer that Redis has
/// allocated for each connection anyway.
const PIPELINE_BYTES_MIN: u64 = 16 << 10;
const PIPELINE_BYTES_MAX: u64 = 4 << 20;

/// The limit of a pipeline if the source does not report its memory.
const PIPELINE_BYTES_BLIND: u64 = 256 << 10;

/// A key up to this size is read even from a full source, and is about the most that a collection
/// in a compact encoding takes.
const SMALL_KEY_BYTES: u64 = 64 << 10;

/// Copies all keys of a server. Calls `begin` before each write, and `copied` after it.
pub(super) fn scan_and_dump(
    connection: &mut Connection,
    target: &mut Target,
    ignores_memory_max: bool,
    begin: &mut dyn FnMut() -> Result<(), Error>,
    copied: &mut dyn FnMut(),
    skips: &dyn Fn(&dyn Display) -> bool,
) -> Result<(), Error> {
    let skip =
        |what: &dyn Display| if skips(what) { Ok(()) } else { Err(Error::unsupported(what)) };
    let is_absolute = connection.has_command("PEXPIRETIME")?;
    let max = connection.info_number("memory", "maxmemory")?;
    let policy = connection.info_text("memory", "maxmemory_policy")?;
    let refuses_large = !ignores_memory_max && policy.is_none_or(|it| it != "noeviction");
    for number in connection.databases()? {
        let database = match check_database(number) {
            Ok(database) => database,
            Err(error) => {
                skip(&error)?;
                continue;
            }
        };
        let mut cursor = connection.select(number)?.then(|| "0".to_owned());
        while cursor.is_some() {
            let keys = connection.scan(&mut cursor)?;
            for pipeline in pipelines(connection, &keys, max, refuses_large, &skip)? {
                dump(connection, &pipeline, is_absolute, &mut |key, expires_at, payload| {
                    begin()?;
                    match target.restore(database, key, expires_at, payload) {
                        Ok(()) => copied(),
                        Err(error) if error.is_unsupported() => skip(&error)?,
                        Err(error) => return Err(error.into()),
                    }
                    Ok(())
                })?;
            }
        }
    }
    Ok(())
}

/// Divides keys into pipelines that fit in the free part of the source's `maxmemory`. A key that
/// does not fit is read alone, or passed to `skip` if the caller `refuses_large`.
fn pipelines<'k>(
    connection: &mut Connection,
    keys: &'k [Vec<u8>],
    maxmemory: Option<u64>,
    refuses_large: bool,
    skip: &dyn Fn(&dyn Display) -> Result<(), Error>,
) -> Result<Vec<Vec<&'k [u8]>>, Error> {
    let free = match maxmemory {
        Some(0) => Some(u64::MAX),
        Some(max) => {
            connection.info_number("memory", "used_memory")?.map(|it| max.saturating_sub(it))
        }
        None => None,
    };
    let bytes_max = free
        .map_or(PIPELINE_BYTES_BLIND, |it| (it / 4).clamp(PIPELINE_BYTES_MIN, PIPELINE_BYTES_MAX));
    let (mut pipelines, mut bytes) = (Vec::<Vec<&[u8]>>::new(), 0_u64);
    for (key, size) in keys.iter().zip(sizes(connection, keys)?) {
        // `DUMP` builds the payload, and then copies it into the reply.
        if let Some((size, free)) = size.zip(free)
            && refuses_large
            && size > SMALL_KEY_BYTES.max(free / 2)
        {
            skip(&format_args!(
                "key {} takes {}, but Redis at {} has only {} of its maxmemory free, so DUMP could \
                 make it evict keys; raise its maxmemory, import an RDB file, or pass \
                 --ignore-memory-max",
                quoted(key),
                Bytes(size),
                connection.address,
                Bytes(free)
            ))?;
            continue;
        }
        // A key of unknown size is read alone.
        let size = size.unwrap_or(u64::MAX);
        bytes = bytes.saturating_add(size);
        match pipelines.last_mut() {
            Some(pipeline) if bytes <= bytes_max => pipeline.push(key),
            _ => {
                pipelines.push(vec![key]);
                bytes = size;
            }
        }
    }
    Ok(pipelines)
}

/// Returns the approximate size of each key's payload, if it can be determined.
fn sizes(connection: &mut Connection, keys: &[Vec<u8>]) -> Result<Vec<Option<u64>>, Error> {
    let mut ask = |before: &[&[u8]], after: &[&[u8]]| {
        keys.iter().for_each(|key| connection.queue(&[before, &[&key[..]], after].concat()));
        connection.flush()?;
        keys.iter().map(|_| connection.reply()).collect::<Result<Vec<_>, _>>()
    };
    let number = |reply: &Value| reply.as_integer().map(i64::unsigned_abs);
    // A sample would miss a few large elements.
    let usages = ask(&[b"MEMORY", b"USAGE"], &[b"SAMPLES", b"0"])?;
    if !usages.iter().any(|reply| matches!(reply, Value::Error(_))) {
        return Ok(usages.iter().map(number).collect());
    }
    let (lengths, encodings) = (ask(&[b"STRLEN"], &[])?, ask(&[b"OBJECT", b"ENCODING"], &[])?);
    let size = |(length, encoding): (&Value, &Value)| {
        let is_compact = matches!(encoding.as_bytes(), Some(b"listpack" | b"ziplist" | b"intset"));
        number(length).or(is_compact.then_some(SMALL_KEY_BYTES))
    };
    Ok(lengths.iter().zip(&encodings).map(size).collect())
}

/// Receives the name, the expiry time and the payload of a key.
type Take<'a> = &'a mut dyn FnMut(&[u8], Option<u64>, &[u8]) -> Result<(), Error>;

/// Reads keys in one pipeline.
fn dump(
    connection: &mut Connection,
    keys: &[&[u8]],
    is_absolute: bool,
    take: Take<'_>,
) -> Result<(), Error> {
    let expiry = if is_absolute { "PEXPIRETIME" } else { "PTTL" };
    for key in keys {
        connection.queue(&[&b"DUMP"[..], key]);
        connection.queue(&[expiry.as_bytes(), key]);
    }
    connection.flush()?;
    let start = if is_absolute { 0 } else { unix_time_ms() };
    for key in keys {
        match (connection.reply()?, connection.reply()?) {
            (Value::Error(mut text), _) | (_, Value::Error(mut text)) => {
                if text.starts_with("NOPERM") {
                    text += "; grant ~* +@read with ACL SETUSER";
                }
                let command = format!("DUMP or {expiry} of {}", quoted(key));
                return Err(connection.refusal(&command, &text));
            }
            // The key has been deleted since the scan.
            (Value::Null, _) | (_, Value::Integer(-2)) => {}
            (Value::Bytes(payload), Value::Integer(time)) => {
                take(key, u64::try_from(time).ok().map(|it| it.saturating_add(start)), &payload)?;
            }
            _ => return Err(connection.unexpected("DUMP")),
        }
    }
    Ok(())
}
