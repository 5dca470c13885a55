//! The commands that store a key.

use kvorum_collections::Collection;
use kvorum_commands::{keyspace, rdb};
use kvorum_protocol::Limits;

use super::{Add, Error, Part, Parts, REQUEST_OVERHEAD_BYTES, TargetError};
use kvorum_formats::{Key, Value};

/// Returns the size of the command that stores a key, and that of its content, if one suffices.
pub(super) fn single_size(key: &Key<'_>, limits: Limits) -> Option<(usize, usize)> {
    let len = match &key.value {
        Value::String(string) => string.len(),
        Value::Opaque(value) => payload(value).len(),
        // It has at most a quarter of the smallest request, and so has a batch that is not full.
        Value::Small(small) => return Some((0, usize::try_from(small.size.bytes).ok()?)),
        Value::Large(_) => return None,
    };
    let bytes = key.name.len() + len;
    let fits = len <= limits.value_bytes_max
        && bytes + REQUEST_OVERHEAD_BYTES <= limits.request_bytes_max();
    fits.then_some((bytes, bytes))
}

fn payload(value: &Collection) -> Vec<u8> {
    let value = keyspace::Value::Collection(value.as_ref());
    rdb::dump(value, rdb::Dialect::Redis8_8, usize::MAX).expect("it has no limit").0
}

/// Adds the command that stores a string or a small collection, and that `keeps` an existing key.
pub(super) fn single_command(key: &Key<'_>, keeps: bool, add: Add<'_>) {
    let expires_at = key.expires_at.map(|at| at.to_string());
    match (&key.value, expires_at.as_deref().map(str::as_bytes)) {
        (Value::String(string), None) if keeps => add(&[b"SET", &key.name, string, b"NX"]),
        (Value::String(string), Some(at)) if keeps => {
            add(&[b"SET", &key.name, string, b"NX", b"PXAT", at]);
        }
        (Value::Small(small), at) if keeps => {
            add(&[b"RESTORE", &key.name, at.unwrap_or(b"0"), &small.payload(), b"ABSTTL"]);
        }
        (Value::String(string), None) => add(&[b"SET", &key.name, string]),
        (Value::String(string), Some(at)) => add(&[b"SET", &key.name, string, b"PXAT", at]),
        (Value::Small(small), at) if !small.size.is_empty() => {
            let at = at.unwrap_or(b"0");
            add(&[b"RESTORE", &key.name, at, &small.payload(), b"REPLACE", b"ABSTTL"]);
        }
        (Value::Opaque(value), at) => {
            let words: [&[u8]; 6] =
                [b"RESTORE", &key.name, at.unwrap_or(b"0"), &payload(value), b"ABSTTL", b"REPLACE"];
            add(&words[..words.len() - usize::from(keeps)]);
        }
        _ => add(&[b"DEL", &key.name]),
    }
}

/// Passes on the parts of a large value. Returns the number of pending entries that it loses.
pub(super) fn split(
    name: &[u8],
    value: Value<'_>,
    limits: Limits,
    now_ms: Option<u64>,
    take: &mut dyn FnMut(&Part) -> Result<(), TargetError>,
) -> Result<usize, Error> {
    let parts = Parts::new(name, limits, now_ms, take);
    match value {
        Value::String(string) => Ok(parts.string(&string, None).map(|()| 0)?),
        Value::Opaque(value) => {
            Ok(parts.value(keyspace::Value::Collection(value.as_ref()), true).map(|()| 0)?)
        }
        Value::Large(collection) => parts.collection(collection),
        Value::Small(_) => unreachable!("a small collection needs one command"),
    }
}

pub(super) fn expire(key: &[u8], expires_at: Option<u64>, add: Add<'_>) {
    if let Some(at) = expires_at {
        add(&[b"PEXPIREAT", key, at.to_string().as_bytes()]);
    }
}

/// Adds commands that store a key in place, and that each fit in a request. Returns the number of
/// pending entries that they lose.
///
/// # Errors
/// A large value cannot be read.
pub fn commands_of(key: Key<'_>, limits: Limits, add: Add<'_>) -> Result<usize, Error> {
    if single_size(&key, limits).is_some() {
        single_command(&key, false, add);
        return Ok(0);
    }
    add(&[b"DEL", &key.name]);
    let lost = split(&key.name, key.value, limits, None, &mut |part| {
        part.commands(&key.name, add);
        Ok(())
    })?;
    expire(&key.name, key.expires_at, add);
    Ok(lost)
}
