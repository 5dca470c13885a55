//! One pass over the files of an import, which either checks them or stores them.

use kvorum_collections::Kind;
use kvorum_protocol::Limits;
use kvorum_protocol::cluster_version::RELEASE_0_1_3;

use super::commands::{convert, now_ms};
use super::error::{FileError, Problem};
use super::import::{Failure, Options};
use super::loader::Loader;
use super::probe::Probe;
use super::rehearsal::Rehearsal;
use super::routing::route;
use super::source::START_BYTES;
use super::tail::Cut;
use super::value::Measured;
use super::{
    Input, Key, Large, Name, RdbReader, Record, Replay, Size, Small, Value, Write, estimate, rdb,
};
use crate::groups::Groups;
use crate::target::{commands_of, is_name_conflict};

/// The length of the random marker that follows a diskless transfer, which `redis-cli --rdb -`
/// cannot remove from its output.
const END_MARKER_BYTES: usize = 40;

/// The contents of an input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The keys of RDB files, without those in `expired`.
    pub keys: u64,
    /// The keys that had expired before the import.
    pub expired: u64,
    /// The libraries of functions in RDB files.
    pub libraries: u64,
    /// The commands of AOF files, without `SELECT`, `MULTI` and `EXEC`.
    pub commands: u64,
    /// The keys, commands and module records that kvorum cannot store.
    pub unsupported: u64,
    /// The estimated memory of the keys. Only a pass that checks computes it.
    pub memory_bytes: u64,
    /// Whether the input is an AOF or the base of one.
    pub is_aof: bool,
}

/// The estimated memory that an input needs in one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Need {
    /// The memory of the keys. Only a pass that checks computes it.
    pub(super) key_bytes: u64,
    /// The bytes of the commands' arguments.
    pub(super) command_bytes: u64,
}

/// Something that a pass has found.
pub(super) enum Notice<'a> {
    /// The pass continues without this.
    Skipped(&'a FileError),
    /// The bytes that the server which saved the file had allocated.
    SourceMemory(u64),
}

type Notify<'a> = &'a mut dyn FnMut(Notice<'_>);

pub(super) struct Pass<'t> {
    pub(super) summary: Summary,
    /// One for each group.
    pub(super) needs: Vec<Need>,
    /// The first unsupported record of the current file.
    pub(super) first_unsupported: Option<FileError>,
    /// `None` in a pass that checks.
    pub(super) loader: Option<Loader<'t>>,
    /// `None` if an earlier pass has found nothing to skip.
    pub(super) rehearsal: Option<Rehearsal>,
    /// `None` unless the pass checks a target.
    pub(super) probe: Option<Probe>,
    /// Whether the target keeps its keys and libraries.
    pub(super) keeps_existing: bool,
    /// `None` if there is no target.
    groups: Option<Groups>,
    options: Options,
    limits: Limits,
    now: u64,
}

impl<'t> Pass<'t> {
    pub(super) fn new(
        is_aof: bool,
        loader: Option<Loader<'t>>,
        groups: Option<Groups>,
        options: Options,
        limits: Limits,
    ) -> Pass<'t> {
        let summary = Summary { is_aof, ..Summary::default() };
        let needs = vec![Need::default(); groups.as_ref().map_or(1, |it| it.clients().len())];
        let now = now_ms();
        Pass {
            summary,
            needs,
            first_unsupported: None,
            loader,
            rehearsal: None,
            probe: None,
            keeps_existing: false,
            groups,
            options,
            limits,
            now,
        }
    }

    /// Reads an RDB file, commands, or both, as far as they are whole.
    pub(super) fn file(
        &mut self,
        input: &mut Input<'_>,
        notify: Notify<'_>,
    ) -> Result<Option<Cut>, Failure> {
        if rdb::is_start(input.look_ahead(START_BYTES)) {
            match self.records(input, notify) {
                Err(Failure::File(error)) if error.is_truncated() => {
                    return Ok(Some(Cut { at: error.offset, error, is_in_rdb: true }));
                }
                read => read?,
            }
            let rest = input.look_ahead(END_MARKER_BYTES + 1);
            if rest.len() == END_MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit) {
                input.take_buffered(END_MARKER_BYTES);
            }
        }
        self.summary.is_aof |= matches!(input.look_ahead(1), [b'*' | b'#', ..]);
        Replay::default().run(input, &mut |write| {
            let result = self.write(&write);
            self.tolerate(result, notify)
        })
    }

    /// Checks that the target would accept a command.
    fn rehearse(&mut self, database: u8, words: &[&[u8]]) -> Result<(), Problem> {
        let Some(rehearsal) = &mut self.rehearsal else { return Ok(()) };
        match rehearsal.run(database, words) {
            Err(reason) if !(self.keeps_existing && is_name_conflict(&reason)) => {
                let name = words[0].to_ascii_uppercase();
                let name = name.escape_ascii();
                Err(Problem::Unsupported(format!("{reason}, so {name} would fail")))
            }
            _ => Ok(()),
        }
    }

    fn require(&mut self, words: &[&[u8]]) -> Result<(), Failure> {
        Ok(self.probe.as_mut().map_or(Ok(()), |probe| probe.require(words))?)
    }

    /// Checks that the target would load a library, or keep its own.
    pub(super) fn check_function(&mut self, offset: u64, code: &[u8]) -> Result<(), Failure> {
        let words: &[&[u8]] = match self.keeps_existing {
            true => &[b"FUNCTION", b"LOAD", code],
            false => &[b"FUNCTION", b"LOAD", b"REPLACE", code],
        };
        self.rehearse(0, words).map_err(|problem| FileError::at(offset, problem))?;
        self.require(words)
    }

    /// Checks the commands that store a key. A large value is left unread.
    pub(super) fn rehearse_key(&mut self, key: &Key<'_>) -> Result<(), Failure> {
        let Some(rehearsal) = &mut self.rehearsal else { return Ok(()) };
        if !self.summary.is_aof || matches!(key.value, Value::Large(_)) {
            rehearsal.forget_keys();
        }
        let (&Key { offset, database, expires_at, .. }, version) = (key, rehearsal.version());
        let failed =
            |problem| FileError { offset, key: Some((database.into(), key.name.clone())), problem };
        let value = match &key.value {
            Value::Small(Small { size: Size { kind: Kind::Array, .. }, .. })
            | Value::Large(Large { kind: Kind::Array, .. })
                if version < RELEASE_0_1_3 =>
            {
                let what = format!(
                    "an array needs cluster version {RELEASE_0_1_3}, and the target has {version}"
                );
                return Err(failed(Problem::Unsupported(what)).into());
            }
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

    /// Reads a key's value, checks the permissions to store it, and returns its memory.
    pub(super) fn check_key(&mut self, key: Key<'_>) -> Result<u64, Failure> {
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
                    permitted = Err(Failure::Refused(what));
                }
            })?;
            permitted
        };
        let (bytes, is_large) = match value {
            Value::String(ref string) => {
                let len = string.len();
                check(value)?;
                (len as u64, len > self.limits.value_bytes_max)
            }
            Value::Small(small) => {
                check(value).map(|()| (estimate::collection(small.size), false))?
            }
            Value::Large(large) => {
                let kind = large.kind;
                let mut measured = Measured(large, Size::new(kind));
                check(Value::Large(Large { kind, reader: &mut measured }))?;
                (estimate::collection(measured.1), true)
            }
        };
        // An upload to a temporary key checks that key, which counts as WATCH.
        if let Some(probe) = self.probe.as_mut().filter(|_| is_large && !self.summary.is_aof) {
            if self.keeps_existing {
                probe.require(&[b"RENAMENX", &name, &name])?;
                probe.require(&[b"PERSIST", &name])?;
                probe.require(&[b"PEXPIRE", &name, b"1"])?;
            }
            if self.keeps_existing || probe.permits(&[b"RENAME", &name, &name])? {
                probe.require(&[b"WATCH", &name])?;
            }
        }
        Ok(bytes)
    }

    fn records(&mut self, input: &mut Input<'_>, notify: Notify<'_>) -> Result<(), Failure> {
        let mut reader = RdbReader::open(input)?.with_limits(self.limits);
        while let Some(record) = reader.next()? {
            let result = self.record(record, notify);
            self.tolerate(result, notify)?;
        }
        Ok(())
    }

    fn record(&mut self, record: Record<'_>, notify: Notify<'_>) -> Result<(), Failure> {
        match record {
            Record::Key(key) => return self.key(key),
            Record::Unsupported(error) => return Err(error.into()),
            Record::Function { offset, ref code } => {
                self.check_function(offset, code)?;
                self.summary.libraries += 1;
            }
            Record::Aux { ref name, ref value } => match &name[..] {
                b"lua" => {
                    let words = [&b"SCRIPT"[..], b"LOAD", value];
                    self.rehearse(0, &words).map_err(|problem| FileError::at(0, problem))?;
                    self.require(&words)?;
                }
                b"aof-base" | b"aof-preamble" => {
                    self.summary.is_aof |= value == b"1";
                    return Ok(());
                }
                b"used-mem" => {
                    let bytes = str::from_utf8(value).ok().and_then(|bytes| bytes.parse().ok());
                    bytes.into_iter().for_each(|bytes| notify(Notice::SourceMemory(bytes)));
                    return Ok(());
                }
                _ => return Ok(()),
            },
        }
        let is_aof = self.summary.is_aof;
        self.loader.as_mut().map_or(Ok(()), |loader| loader.record(record, is_aof))
    }

    fn key(&mut self, key: Key<'_>) -> Result<(), Failure> {
        // A command of an AOF may extend a TTL that has ended by now.
        let has_expired = !self.summary.is_aof && key.expires_at.is_some_and(|at| at <= self.now);
        let is_empty = matches!(&key.value, Value::Small(small) if small.size.is_empty());
        self.rehearse_key(&key)?;
        if let Some(loader) = &mut self.loader {
            loader.record(Record::Key(key), self.summary.is_aof)?;
        } else {
            let group = self.groups.as_ref().map_or(0, |groups| groups.position(&key.name));
            let (name, has_ttl) = (key.name.clone(), key.expires_at.is_some());
            let bytes = estimate::key(&name, has_ttl, self.check_key(key)?);
            if !has_expired {
                self.needs[group].key_bytes += bytes;
                self.summary.memory_bytes += bytes;
            }
        }
        self.summary.expired += u64::from(has_expired);
        self.summary.keys += u64::from(!has_expired && !is_empty);
        Ok(())
    }

    fn write(&mut self, write: &Write<'_>) -> Result<(), Failure> {
        if self.rehearsal.is_some() {
            let mut result = Ok(());
            convert(write, self.limits, &mut |database, words| {
                if result.is_ok() {
                    result = self.rehearse(database, words);
                }
            })?;
            result.map_err(|problem| write.error(problem))?;
        }
        if let Some(loader) = &mut self.loader {
            loader.begin(true)?;
        }
        let (mut stored, mut routed) = (Ok(()), Ok(()));
        let converted = convert(write, self.limits, &mut |database, words| {
            if stored.is_ok() {
                stored = self.require(words);
            }
            let Some(groups) = self.groups.as_ref().filter(|_| routed.is_ok()) else { return };
            routed = route(groups, words, &mut |group, words| {
                let bytes = words[1..].iter().map(|word| word.len() as u64);
                self.needs[group].command_bytes += bytes.sum::<u64>();
                if let Some(loader) = self.loader.as_mut().filter(|_| stored.is_ok()) {
                    stored = loader.command(group, write.offset, database, words);
                }
            });
        });
        stored.and(converted.map_err(Failure::from))?;
        routed.map_err(|what| Failure::Refused(format!("offset {}: {what}", write.offset)))?;
        self.summary.commands += 1;
        Ok(())
    }

    /// Continues after something that kvorum cannot store, unless that would skip it unasked.
    fn tolerate(&mut self, result: Result<(), Failure>, notify: Notify<'_>) -> Result<(), Failure> {
        let Options { skips_unsupported, is_dry_run, .. } = self.options;
        match result {
            Err(Failure::File(error))
                if error.is_unsupported() && (skips_unsupported || self.loader.is_none()) =>
            {
                self.summary.unsupported += 1;
                if skips_unsupported || is_dry_run {
                    notify(Notice::Skipped(&error));
                }
                self.first_unsupported.get_or_insert(error);
                Ok(())
            }
            result => result,
        }
    }
}
