//! Checks keys, libraries and commands before they are written.

use kvorum_collections::{Collection, Kind};
use kvorum_protocol::Limits;
use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_3, RELEASE_0_1_4, Rules};

use super::rehearsal::Rehearsal;
use super::{Error, Probe, Reserved, Target, TargetError, commands_of};
use kvorum_formats::{FileError, Key, Large, Measured, Name, Problem, Size, Small, Value};
use kvorum_protocol::detail::Detail;

/// Finds what a target would reject or deny.
pub struct Checker {
    /// `None` if an earlier check has found nothing to skip.
    rehearsal: Option<Rehearsal>,
    /// `None` if permissions are not checked.
    probe: Option<Probe>,
    /// Whether the target keeps its keys and libraries.
    keeps_existing: bool,
    limits: Limits,
    reserved: Reserved,
}

impl Checker {
    /// Returns a checker that accepts everything.
    pub fn disabled(limits: Limits) -> Checker {
        Checker {
            rehearsal: None,
            probe: None,
            keeps_existing: false,
            limits,
            reserved: Reserved::None,
        }
    }

    /// Returns a checker for an empty cluster of this release.
    pub fn offline(limits: Limits) -> Checker {
        Checker {
            rehearsal: Some(Rehearsal::new(NEWEST, limits, None)),
            ..Checker::disabled(limits)
        }
    }

    /// Returns a checker with the target's libraries, unless the import `replaces` them.
    pub fn new(target: &Target, replaces: bool) -> Checker {
        let (limits, kept) = (target.limits(), if replaces { None } else { target.functions() });
        let rehearsal = Some(Rehearsal::new(target.cluster_version(), limits, kept.as_deref()));
        Checker {
            rehearsal,
            probe: None,
            keeps_existing: target.mode.keeps_existing(),
            limits,
            reserved: target.reserved(),
        }
    }

    /// Also checks the user's permissions.
    pub fn with_permissions(self, target: &Target) -> Checker {
        Checker { probe: Some(Probe::new(&target.groups().clients()[0])), ..self }
    }

    /// Whether it checks anything.
    pub fn is_enabled(&self) -> bool {
        self.rehearsal.is_some()
    }

    /// Checks that the target would accept a command.
    pub fn rehearse(&mut self, database: u8, words: &[&[u8]]) -> Result<(), Problem> {
        self.reserved.check_command(database, words)?;
        let Some(rehearsal) = &mut self.rehearsal else { return Ok(()) };
        match rehearsal.run(database, words) {
            Err(reason)
                if !(self.keeps_existing && Detail::of(&reason) == Some(Detail::NameInUse)) =>
            {
                let name = words[0].to_ascii_uppercase();
                let name = name.escape_ascii();
                Err(Problem::Unsupported(format!("{reason}, so {name} would fail")))
            }
            _ => Ok(()),
        }
    }

    /// Checks the permission for a command. A denial may surface only in a later call.
    pub fn require(&mut self, words: &[&[u8]]) -> Result<(), TargetError> {
        self.probe.as_mut().map_or(Ok(()), |probe| probe.require(words))
    }

    /// Checks that the target would load a library, or keep its own.
    pub fn check_function(&mut self, offset: u64, code: &[u8]) -> Result<(), Error> {
        let words: &[&[u8]] = match self.keeps_existing {
            true => &[b"FUNCTION", b"LOAD", code],
            false => &[b"FUNCTION", b"LOAD", b"REPLACE", code],
        };
        self.rehearse(0, words).map_err(|problem| FileError::at(offset, problem))?;
        Ok(self.require(words)?)
    }

    /// Checks the commands that store a key. A large value is left unread.
    pub fn rehearse_key(&mut self, key: &Key<'_>, is_aof: bool) -> Result<(), Error> {
        self.reserved.check_key(key)?;
        let Some(rehearsal) = &mut self.rehearsal else { return Ok(()) };
        if !is_aof || matches!(key.value, Value::Large(_)) {
            rehearsal.forget_keys();
        }
        let (&Key { offset, database, expires_at, .. }, version) = (key, rehearsal.version());
        let failed =
            |problem| FileError { offset, key: Some((database.into(), key.name.clone())), problem };
        let value = match &key.value {
            Value::Small(Small { size: Size { kind: Kind::Array, .. }, .. })
            | Value::Large(Large { kind: Kind::Array, .. })
                if !Rules::of(version).has_arrays =>
            {
                let what = format!(
                    "an array needs cluster version {RELEASE_0_1_3}, and the target has {version}"
                );
                return Err(failed(Problem::Unsupported(what)).into());
            }
            Value::Opaque(_) if !Rules::of(version).has_modules => {
                let what = format!(
                    "a JSON document or a Bloom filter needs cluster version {RELEASE_0_1_4}, and \
                     the target has {version}"
                );
                return Err(failed(Problem::Unsupported(what)).into());
            }
            Value::Opaque(value) if rehearsal.is_complete => Value::Opaque(value.clone()),
            Value::String(string) if rehearsal.is_complete => Value::String(string.clone()),
            Value::Small(small) => Value::Small(*small),
            _ => return Ok(()),
        };
        let mut result = Ok(());
        let copy = Key { offset, database, name: key.name.clone(), expires_at, value };
        commands_of(copy, self.limits, &mut |words| {
            if result.is_ok() {
                result = self.rehearse(database, words);
            }
        })?;
        Ok(result.map_err(failed)?)
    }

    /// Reads a key's value, checks the permissions to store it, and returns the key's memory.
    pub fn check_key(&mut self, key: Key<'_>, is_aof: bool) -> Result<u64, Error> {
        let Key { offset, database, name, expires_at, value } = key;
        let mut check = |value: Value<'_>| {
            let is_large = matches!(value, Value::Large(_));
            let (key, mut permitted) =
                (Key { offset, database, name: name.clone(), expires_at, value }, Ok(()));
            commands_of(key, self.limits, &mut |words| {
                if permitted.is_ok() {
                    permitted = self.require(words);
                }
                // The groups of a large stream come last in the input, too late to skip the key.
                if is_large
                    && words[0] == b"RESTORE"
                    && let Some(Err(reason)) = self.rehearsal.as_mut().map(|it| it.run(0, words))
                {
                    let what = format!("key {}: {reason}; upgrade the target", Name(&name));
                    permitted = Err(TargetError::Refused(what));
                }
            })?;
            permitted.map_err(Error::from)
        };
        let (bytes, is_large) = match value {
            Value::Opaque(Collection::Large(_)) => unreachable!("an opaque value is packed"),
            Value::String(ref string) | Value::Opaque(Collection::Packed(_, ref string)) => {
                let len = string.len();
                check(value)?;
                (len as u64, len > self.limits.value_bytes_max)
            }
            Value::Small(small) => check(value).map(|()| (collection_memory(small.size), false))?,
            Value::Large(large) => {
                let kind = large.kind;
                let mut measured = Measured(large, Size::new(kind));
                check(Value::Large(Large { kind, reader: &mut measured }))?;
                (collection_memory(measured.1), true)
            }
        };
        // An upload to a temporary key checks that key, which counts as WATCH.
        if let Some(probe) = self.probe.as_mut().filter(|_| is_large && !is_aof) {
            if self.keeps_existing {
                probe.require(&[b"RENAMENX", &name, &name])?;
                probe.require(&[b"PERSIST", &name])?;
                probe.require(&[b"PEXPIRE", &name, b"1"])?;
            }
            if self.keeps_existing || probe.permits(&[b"RENAME", &name, &name])? {
                probe.require(&[b"WATCH", &name])?;
            }
        }
        Ok(key_memory(&name, expires_at.is_some(), bytes))
    }

    /// Completes the checks of permissions.
    pub fn flush(&mut self) -> Result<(), TargetError> {
        self.probe.as_mut().map_or(Ok(()), Probe::flush)
    }
}

/// The header of an item and its slot in the table.
const ITEM_BYTES: u64 = 28;

/// An expiry time and its entry in the index.
const TTL_BYTES: u64 = 28;

/// Estimates the memory of a key whose value takes `value_bytes`, as `--memory-max` counts it.
/// The figures follow the store's items and `Large::heap_bytes`. A test checks them.
pub fn key_memory(name: &[u8], has_ttl: bool, value_bytes: u64) -> u64 {
    let allocated = name.len() as u64 + value_bytes;
    // The allocator rounds up to at most a page.
    let rounding = (allocated / 10).min(2048);
    ITEM_BYTES + allocated + rounding + if has_ttl { TTL_BYTES } else { 0 }
}

/// Returns the memory of a collection.
fn collection_memory(size: Size) -> u64 {
    let Size { kind, items, bytes, longest, indexed, .. } = size;
    let packed_max = if kind == Kind::Hash { 512 } else { 128 };
    let is_packed = items <= packed_max && longest <= 64;
    let tree = |records: u64| 256 + records + records * 18 / 100;
    match kind {
        Kind::Json | Kind::Bloom => bytes,
        Kind::Stream => 800 + (bytes + 4 * items + 80 * indexed) * 9 / 8,
        Kind::Hash if is_packed => 6 + bytes + 2 * items + 8 * indexed,
        Kind::SortedSet if is_packed => 6 + bytes + 6 * items,
        Kind::Array if is_packed => 6 + bytes + 9 * items,
        _ if is_packed => 6 + bytes + items,
        Kind::Hash => tree(bytes + 6 * items + 33 * indexed),
        Kind::Set => tree(bytes + 5 * items),
        Kind::SortedSet => tree(2 * bytes + 22 * items),
        Kind::Array => tree(bytes + 9 * items),
        Kind::List => 256 + (bytes + items) * 106 / 100,
    }
}
