//! One pass over the files of an import, which either checks them or stores them.

use kvorum_protocol::Limits;

use super::Options;
use super::commands::{convert, route};
use super::loader::Loader;
use crate::groups::Groups;
use crate::redis::restore::LOST_PENDING;
use crate::redis::unsupported::Screen;
use crate::target::{Checker, Error};
use crate::unix_time_ms;
use kvorum_formats::{
    Cut, FileError, Input, Key, Problem, RdbReader, Record, Replay, START_BYTES, Value, Write,
    is_rdb_start,
};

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
    /// A dry run continues after this, but an import would fail.
    Unsupported(&'a FileError),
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
    pub(super) checker: Checker,
    /// `None` if there is no target.
    groups: Option<Groups>,
    options: Options,
    limits: Limits,
    screen: Screen,
    now: u64,
}

impl<'t> Pass<'t> {
    pub(super) fn new(
        is_aof: bool,
        checker: Checker,
        loader: Option<Loader<'t>>,
        groups: Option<Groups>,
        options: Options,
        limits: Limits,
    ) -> Pass<'t> {
        let summary = Summary { is_aof, ..Summary::default() };
        let needs = vec![Need::default(); groups.as_ref().map_or(1, |it| it.clients().len())];
        let now = unix_time_ms();
        Pass {
            summary,
            needs,
            first_unsupported: None,
            loader,
            checker,
            groups,
            options,
            limits,
            screen: Screen::default(),
            now,
        }
    }

    /// Reads an RDB file, commands, or both, as far as they are whole.
    pub(super) fn file(
        &mut self,
        input: &mut Input<'_>,
        notify: Notify<'_>,
    ) -> Result<Option<Cut>, Error> {
        if is_rdb_start(input.look_ahead(START_BYTES)) {
            match self.records(input, notify) {
                Err(Error::File(error)) if error.is_truncated() => {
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

    fn records(&mut self, input: &mut Input<'_>, notify: Notify<'_>) -> Result<(), Error> {
        let mut reader = RdbReader::open(input)?.with_limits(self.limits);
        while let Some(record) = reader.next()? {
            let result = self.record(record, notify);
            self.tolerate(result, notify)?;
        }
        self.screen.has_valkey_filters |= reader.has_valkey_filters();
        Ok(())
    }

    fn record(&mut self, record: Record<'_>, notify: Notify<'_>) -> Result<(), Error> {
        match record {
            Record::Key(key) => return self.key(key),
            Record::Unsupported(error) => return Err(error.into()),
            Record::Function { offset, ref code } => {
                self.checker.check_function(offset, code)?;
                self.summary.libraries += 1;
            }
            Record::Aux { ref name, ref value } => match &name[..] {
                b"lua" => {
                    let words = [&b"SCRIPT"[..], b"LOAD", value];
                    self.checker
                        .rehearse(0, &words)
                        .map_err(|problem| FileError::at(0, problem))?;
                    self.checker.require(&words)?;
                }
                b"aof-base" | b"aof-preamble" => {
                    self.summary.is_aof |= value == b"1";
                    return Ok(());
                }
                kvorum_formats::SEARCH_INDEXES => {
                    let what = "the search indexes of a file are not imported; import --from a \
                                Redis that has loaded it, or run FT.CREATE and FT.ALIASADD again";
                    return Err(FileError::at(0, Problem::Unsupported(what.into())).into());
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

    fn key(&mut self, key: Key<'_>) -> Result<(), Error> {
        // A command of an AOF may extend a TTL that has ended by now.
        let has_expired = !self.summary.is_aof && key.has_expired(self.now);
        let is_empty = matches!(&key.value, Value::Small(small) if small.size.is_empty());
        self.checker.rehearse_key(&key, self.summary.is_aof)?;
        if let Some(loader) = &mut self.loader {
            loader.record(Record::Key(key), self.summary.is_aof)?;
        } else {
            let group = self.groups.as_ref().map_or(0, |groups| groups.position(&key.name));
            let bytes = self.checker.check_key(key, self.summary.is_aof)?;
            if !has_expired {
                self.needs[group].key_bytes += bytes;
                self.summary.memory_bytes += bytes;
            }
        }
        self.summary.expired += u64::from(has_expired);
        self.summary.keys += u64::from(!has_expired && !is_empty);
        Ok(())
    }

    fn write(&mut self, write: &Write<'_>) -> Result<(), Error> {
        if self.checker.is_enabled() {
            let mut result = Ok(());
            convert(write, self.limits, &mut self.screen, &mut |database, words| {
                if result.is_ok() {
                    result = self.checker.rehearse(database, words);
                }
            })?;
            result.map_err(|problem| write.error(problem))?;
        }
        if let Some(loader) = &mut self.loader {
            loader.begin(true)?;
        }
        let (mut stored, mut routed) = (Ok(()), Ok(()));
        let converted = convert(write, self.limits, &mut self.screen, &mut |database, words| {
            if stored.is_ok() {
                stored = self.checker.require(words).map_err(Error::from);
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
        let lost = stored.and(converted)?;
        routed.map_err(|what| Error::refused(format!("offset {}: {what}", write.offset)))?;
        self.summary.commands += 1;
        if lost > 0 {
            return Err(write.error(Problem::Unsupported(LOST_PENDING.into())).into());
        }
        Ok(())
    }

    /// Continues after something that kvorum cannot store, unless that would skip it unasked.
    fn tolerate(&mut self, result: Result<(), Error>, notify: Notify<'_>) -> Result<(), Error> {
        let Options { skips_unsupported, is_dry_run, .. } = self.options;
        match result {
            Err(Error::File(error))
                if error.is_unsupported() && (skips_unsupported || self.loader.is_none()) =>
            {
                self.summary.unsupported += 1;
                if skips_unsupported {
                    notify(Notice::Skipped(&error));
                } else if is_dry_run {
                    notify(Notice::Unsupported(&error));
                }
                self.first_unsupported.get_or_insert(error);
                Ok(())
            }
            result => result,
        }
    }
}
