//! Reads an RDB file: a magic word and a version, records, an end marker and a checksum.
//!
//! A record begins with an opcode or with the type byte of a value, which is followed by the key's
//! name and its value. Some opcodes, such as that of an expiry time, apply to the next key.

use kvorum_collections::stream::Stream;
use kvorum_commands::rdb::{
    self, Budget, CollectionType, Item, ModuleData, Reader, Templates, Version, put_length,
};
use kvorum_protocol::Limits;
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::limits::{COMBINED_ELEMENTS_MAX, DATABASES};

use super::error::{FileError, Problem};
use super::input::{BUFFER_BYTES_MAX, Input};
use super::value::{Large, Size, Small, Unread, Value, Visit};

pub mod opcode {
    pub const HASH_TEMPLATE: u8 = 242;
    /// In Redis, metadata of modules for the next key. In Valkey, a slot migration in progress.
    pub const KEY_METADATA_OR_SLOT_IMPORT: u8 = 243;
    pub const SLOT_INFO: u8 = 244;
    pub const FUNCTION: u8 = 245;
    pub const MODULE_AUX: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const AUX: u8 = 250;
    pub const RESIZE: u8 = 251;
    pub const EXPIRY_MS: u8 = 252;
    pub const EXPIRY_SECONDS: u8 = 253;
    pub const SELECT: u8 = 254;
    pub const END: u8 = 255;
}

/// The name of an auxiliary field that stands for search indexes. Its value has the strings that
/// may be aliases, separated by zero bytes. It is empty if there are too many, and for Valkey.
pub const SEARCH_INDEXES: &[u8] = b"search-indexes";

const KEY_METADATA: &str = "kvorum does not support the metadata that a module has attached";

/// The first version with a checksum.
const CHECKSUMS: Version = Version(5);

/// The most bytes of a [`Small`] collection in the file, and after decompression.
const SMALL_BYTES_MAX: usize = 256 << 10;
const SMALL_INFLATED_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(2 * SMALL_BYTES_MAX <= BUFFER_BYTES_MAX);

/// A record that matters to an import.
pub enum Record<'r> {
    /// A property of the file, such as `repl-offset`, or in Redis 5 and 6 a script, named `lua`.
    Aux {
        /// The name of the property.
        name: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
    },
    /// A library of functions.
    Function {
        /// The offset of the record.
        offset: u64,
        /// The library's code.
        code: Vec<u8>,
    },
    /// A key.
    Key(Key<'r>),
    /// Something that kvorum cannot store, and that the reader has skipped.
    Unsupported(FileError),
}

/// A key with its value.
pub struct Key<'r> {
    /// The offset of the type byte.
    pub offset: u64,
    /// The database.
    pub database: u8,
    /// The name.
    pub name: Vec<u8>,
    /// The expiry time in Unix milliseconds, which is positive and may have passed.
    pub expires_at: Option<u64>,
    /// The value.
    pub value: Value<'r>,
}

impl Key<'_> {
    /// Returns whether the key, or each field of a small hash, has expired by this Unix time.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at.is_some_and(|at| at <= now_ms)
            || matches!(&self.value, Value::Small(small) if small.size.has_expired(now_ms))
    }
}

/// Reads the records of an RDB file.
pub struct RdbReader<'i, 'a> {
    input: &'i mut Input<'a>,
    version: Version,
    limits: Limits,
    database: u64,
    /// The offset of the current record.
    offset: u64,
    /// The [`Large`] collection that comes next in the input, and its name.
    unread: Option<(CollectionType, Vec<u8>)>,
    templates: Templates,
    /// The plain encoding of the current [`Small`] hash, if the file has it with a template.
    plain: Vec<u8>,
    /// Whether the input has only one value, which can therefore be skipped whatever its type.
    is_payload: bool,
    has_valkey_filters: bool,
}

/// Returns whether a file that begins with these bytes claims to be an RDB file.
pub fn is_rdb_start(start: &[u8]) -> bool {
    start.starts_with(b"REDIS") || start.starts_with(b"VALKEY")
}

fn version_of(header: &[u8; 9]) -> Option<Version> {
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    str::from_utf8(digits).ok()?.parse().ok().map(Version)
}

impl<'i, 'a> RdbReader<'i, 'a> {
    /// Reads the header.
    ///
    /// # Errors
    /// The input is not an RDB file.
    pub fn open(input: &'i mut Input<'a>) -> Result<Self, FileError> {
        input.start_checksum();
        let mut reader = RdbReader::of_value(input, Version(0), Limits::MAX);
        let header = reader.decode(|it| it.array()).and_then(|header| {
            version_of(&header).ok_or(Problem::Damaged("the header is not that of an RDB file"))
        });
        reader.version = header.map_err(|problem| FileError::at(reader.offset, problem))?;
        Ok(reader)
    }

    fn of_value(input: &'i mut Input<'a>, version: Version, limits: Limits) -> Self {
        RdbReader {
            offset: input.offset(),
            input,
            version,
            limits,
            database: 0,
            unread: None,
            templates: Templates::default(),
            plain: Vec::new(),
            is_payload: false,
            has_valkey_filters: false,
        }
    }

    /// Whether it has skipped a Bloom filter of Valkey.
    #[must_use]
    pub fn has_valkey_filters(&self) -> bool {
        self.has_valkey_filters
    }

    /// Reports the keys that a server with these limits refuses as unsupported.
    #[must_use]
    pub fn with_limits(self, limits: Limits) -> Self {
        RdbReader { limits, ..self }
    }

    /// Calls `take` with the key whose value is in a payload of `DUMP`.
    ///
    /// # Errors
    /// The payload is damaged or unsupported, or `take` fails.
    pub fn read_payload<E: From<FileError>>(
        (database, name, expires_at): (u8, &[u8], Option<u64>),
        payload: &[u8],
        limits: Limits,
        take: impl FnOnce(Key<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let damaged = || FileError {
            offset: 0,
            key: Some((database.into(), name.to_vec())),
            problem: Problem::Damaged("wrong checksum of a DUMP payload"),
        };
        let (content, version) = rdb::unseal(payload).map_err(|_| damaged())?;
        let (&type_byte, value) = content.split_first().ok_or_else(damaged)?;
        let mut input = Input::new(value);
        let mut reader = RdbReader::of_value(&mut input, version, limits);
        reader.database = database.into();
        reader.is_payload = true;
        if type_byte == opcode::KEY_METADATA_OR_SLOT_IMPORT {
            return Err(reader
                .of_key(name.to_vec(), Problem::Unsupported(KEY_METADATA.into()))
                .into());
        }
        take(reader.key(type_byte, name.to_vec(), expires_at.map(|at| at.max(1)))?)
    }

    /// Returns the next record, or `None` once the checksum is verified.
    ///
    /// # Errors
    /// The input is truncated, damaged or unreadable.
    #[expect(clippy::should_implement_trait, reason = "the records borrow from the reader")]
    pub fn next(&mut self) -> Result<Option<Record<'_>>, FileError> {
        if self.unread.is_some()
            && let Err(error) = self.read(&mut |_| true)
            && !error.is_unsupported()
        {
            return Err(error);
        }
        let (mut expires_at, mut has_metadata) = (None, false);
        let record = loop {
            self.offset = self.input.offset();
            match self.step(&mut expires_at, &mut has_metadata) {
                Ok(Step::Continue) => {}
                Ok(Step::End) => return Ok(None),
                Ok(Step::Aux(name, value)) => return Ok(Some(Record::Aux { name, value })),
                Ok(Step::Function(code)) => {
                    return Ok(Some(Record::Function { offset: self.offset, code }));
                }
                Ok(Step::Key(type_byte, name)) if has_metadata => {
                    let error =
                        self.of_key(name.clone(), Problem::Unsupported(KEY_METADATA.into()));
                    break self.key(type_byte, name, None).and(Err(error));
                }
                Ok(Step::Key(type_byte, name)) => break self.key(type_byte, name, expires_at),
                Err(problem) => break Err(FileError::at(self.offset, problem)),
            }
        };
        match record {
            Ok(key) => Ok(Some(Record::Key(key))),
            Err(error) if error.is_unsupported() => Ok(Some(Record::Unsupported(error))),
            Err(error) => Err(error),
        }
    }

    /// Reads an opcode and its operands, or a type byte and a name.
    fn step(&mut self, expiry: &mut Option<u64>, has_metadata: &mut bool) -> Result<Step, Problem> {
        // Redis writes -1 for none. Any other time before 1970 has passed.
        let time = |ms: i64| (ms != -1).then_some(ms.max(1).cast_unsigned());
        match self.decode(|it| it.byte())? {
            opcode::END => return self.check_end().map(|()| Step::End),
            opcode::SELECT => self.database = self.decode(|it| it.length())?,
            opcode::EXPIRY_MS => *expiry = time(i64::from_le_bytes(self.decode(|it| it.array())?)),
            opcode::EXPIRY_SECONDS => {
                *expiry = time(i64::from(u32::from_le_bytes(self.decode(|it| it.array())?)) * 1000);
            }
            // Each node keeps its own statistics for eviction, and its tables grow as needed.
            opcode::FREQUENCY => _ = self.decode(|it| it.byte())?,
            opcode::IDLE => self.skip_lengths(1)?,
            opcode::RESIZE => self.skip_lengths(2)?,
            opcode::SLOT_INFO => self.skip_lengths(3)?,
            opcode::AUX => return self.decode(|it| Ok(Step::Aux(string(it)?, string(it)?))),
            opcode::FUNCTION => return self.decode(string).map(Step::Function),
            opcode::MODULE_AUX => {
                let read = |it: ModuleData<'_>| {
                    (it.name(), it.integer(1), it.strings().unwrap_or_default().join(&0))
                };
                match self.decode(|it| ModuleData::read(it).map(read))? {
                    // The search module writes both even without an index or a dictionary.
                    (name, Some(1..), strings) if name == "ft_index0" => {
                        return Ok(Step::Aux(SEARCH_INDEXES.into(), strings));
                    }
                    (name, ..) if name == "Vk-Search" => {
                        return Ok(Step::Aux(SEARCH_INDEXES.into(), Vec::new()));
                    }
                    (name, ..) if name == "ft_index0" || name == "scdtype00" => {}
                    (name, ..) => {
                        let what =
                            format!("kvorum does not support the data of module type {name}");
                        return Err(Problem::Unsupported(what));
                    }
                }
            }
            opcode::HASH_TEMPLATE if self.version.has_templates() => {
                let mut templates = std::mem::take(&mut self.templates);
                self.decode(|it| templates.read(it))?;
                self.templates = templates;
            }
            opcode::KEY_METADATA_OR_SLOT_IMPORT if self.version >= Version::VALKEY_9 => {
                let what = "the file was saved during a slot migration, so some of its slots are \
                            incomplete; save it again when the migration has ended";
                return Err(Problem::Unreadable(what.to_owned()));
            }
            opcode::KEY_METADATA_OR_SLOT_IMPORT => {
                self.decode(skip_key_metadata)?;
                *has_metadata = true;
            }
            unknown @ 0x80.. => return Err(self.unknown("opcode", unknown)),
            // A name that is too long to hold leaves the value unread.
            type_byte => match self.decode(string) {
                Err(Problem::Unsupported(_)) => return Err(Problem::Damaged("a huge key name")),
                name => return Ok(Step::Key(type_byte, name?)),
            },
        }
        Ok(Step::Continue)
    }

    fn skip_lengths(&mut self, count: usize) -> Result<(), Problem> {
        self.decode(|it| (0..count).try_for_each(|_| it.length().map(drop)))
    }

    fn check_end(&mut self) -> Result<(), Problem> {
        let computed = self.input.finish_checksum();
        if self.version < CHECKSUMS {
            return Ok(());
        }
        // A server with `rdbchecksum no` writes zeros.
        let stored = self.decode(|it| it.array())?;
        if stored == computed || stored == [0; 8] {
            Ok(())
        } else {
            Err(Problem::Damaged("wrong checksum"))
        }
    }

    fn unknown(&self, what: &str, byte: u8) -> Problem {
        let cause = match self.version.is_future() {
            true => "the format is newer than that of Redis 8.10 and Valkey 9.2",
            false => "the input is damaged, or not from a release of Redis or Valkey",
        };
        let what = format!("unknown {what} {byte}: {cause}");
        if self.is_payload {
            return Problem::Unsupported(what);
        }
        Problem::Unreadable(format!(
            "{what}; import the rest --from a running server with --scan --skip-unsupported"
        ))
    }

    /// Reads a key's value, or stops before it if it is large.
    fn key(
        &mut self,
        type_byte: u8,
        name: Vec<u8>,
        expires_at: Option<u64>,
    ) -> Result<Key<'_>, FileError> {
        let found = match CollectionType::of(type_byte, self.version) {
            Some(collection) => Ok(match self.measure_small(collection) {
                Some((len, size)) => Found::Small(collection, len, size),
                None => Found::Large(collection),
            }),
            None => self.whole_value(type_byte).map(Found::Whole),
        };
        let checked = found.map(|found| (found, self.check_place(&name)));
        let (found, database) = match checked {
            Ok((found, Ok(database))) => (found, database),
            Ok((found, Err(problem))) => {
                match found {
                    Found::Whole(_) => {}
                    Found::Small(_, len, _) => _ = self.input.take_buffered(len),
                    Found::Large(collection) => self.unread = Some((collection, name.clone())),
                }
                return Err(self.of_key(name, problem));
            }
            Err(problem) => return Err(self.of_key(name, problem)),
        };
        let offset = self.offset;
        let value = match found {
            Found::Whole(value) => value,
            Found::Small(collection, len, size) => {
                let (stored, version) = (self.input.take_buffered(len), self.version.portable());
                let (type_byte, encoded) = match collection.has_template() {
                    true => (rdb::HASH, &self.plain[..]),
                    false => (type_byte, stored),
                };
                Value::Small(Small { size, type_byte, version, encoded })
            }
            Found::Large(collection) => {
                self.unread = Some((collection, name.clone()));
                Value::Large(Large { kind: collection.kind(), reader: self })
            }
        };
        Ok(Key { offset, database, name, expires_at, value })
    }

    /// Checks that a key can exist in the current database, and returns that.
    fn check_place(&self, name: &[u8]) -> Result<u8, Problem> {
        if name.len() > self.limits.key_bytes_max {
            return Err(Problem::over_limit("name", self.limits.key_bytes_max));
        }
        check_database(self.database)
    }

    /// Reads a value that is held in memory as a whole, or skips one that kvorum cannot store.
    fn whole_value<'r>(&mut self, type_byte: u8) -> Result<Value<'r>, Problem> {
        let (name, value) = match type_byte {
            rdb::STRING => return self.decode(string).map(Value::String),
            rdb::MODULE => self.decode(|it| {
                ModuleData::read(it).map(|it| (it.name(), it.value(Rules::of(NEWEST))))
            })?,
            rdb::PATH_HASH if self.version.has_path_hashes() => {
                self.decode(skip_path_hash)?;
                let what = "kvorum does not support the path hashes of Valkey";
                return Err(Problem::Unsupported(what.to_owned()));
            }
            unknown => return Err(self.unknown("value type", unknown)),
        };
        self.has_valkey_filters |= name == rdb::VALKEY_FILTER_TYPE;
        match value {
            Some(value) => value.map(Value::Opaque).map_err(Problem::deferred),
            None => {
                Err(Problem::Unsupported(format!("kvorum does not support the module type {name}")))
            }
        }
    }

    /// Looks ahead, and returns the length and the totals of a collection that is small and valid.
    /// Any other is left to [`Unread::read`], which also finds out what is wrong with it.
    fn measure_small(&mut self, collection: CollectionType) -> Option<(usize, Size)> {
        let fitting = self.limits.value_bytes_max.saturating_sub(Small::FRAMING_BYTES);
        let len_max = SMALL_BYTES_MAX.min(fitting);
        let measured = loop {
            let unread = self.input.unread();
            let window = &unread[..unread.len().min(len_max)];
            let mut budget = Budget::new(COMBINED_ELEMENTS_MAX, SMALL_INFLATED_BYTES_MAX);
            let mut reader = Reader::new(window, &mut budget);
            let mut size = Size::new(collection.kind());
            self.plain.clear();
            let walked = collection.walk(&mut reader, &self.templates, &mut |item| {
                size.add(item);
                match collection.has_template() {
                    true => put_field(item, &mut self.plain, len_max),
                    false => Ok(()),
                }
            });
            let (len, may_grow) = (window.len() - reader.buffered().len(), window.len() < len_max);
            match walked {
                Ok(stream) => {
                    size.add_groups(stream.as_ref());
                    if collection.has_template() {
                        let mut count = Vec::new();
                        put_length(size.items, &mut count);
                        self.plain.splice(..0, count);
                    }
                    break Some((len, size));
                }
                Err(rdb::Error::Malformed) if may_grow && self.input.read_more() => {}
                Err(_) => break None,
            }
        };
        self.input.forget_end();
        measured
    }

    /// Runs a decoder on the input.
    fn decode<T>(
        &mut self,
        decoder: impl FnOnce(&mut Reader<'_>) -> rdb::Result<T>,
    ) -> Result<T, Problem> {
        let mut budget = Budget::new(usize::MAX, usize::MAX);
        let mut reader = Reader::streaming(self.input, &mut budget);
        match (decoder(&mut reader), reader.deferred()) {
            (Ok(decoded), None) => Ok(decoded),
            (Ok(_), Some(deferred)) => Err(Problem::deferred(deferred)),
            (Err(error), _) => Err(self.input.explain(error)),
        }
    }

    fn of_key(&self, name: Vec<u8>, problem: Problem) -> FileError {
        FileError { offset: self.offset, key: Some((self.database, name)), problem }
    }
}

impl Unread for RdbReader<'_, '_> {
    fn read(&mut self, visit: Visit<'_>) -> Result<(Size, Option<Stream>), FileError> {
        let (collection, name) = self.unread.take().expect("a large value is read once");
        let (mut size, limit) = (Size::new(collection.kind()), self.limits.value_bytes_max);
        let templates = std::mem::take(&mut self.templates);
        let walked = self.decode(|reader| {
            collection.walk(reader, &templates, &mut |item| {
                size.add(item);
                let continues = size.longest > limit || visit(item);
                if continues { Ok(()) } else { Err(rdb::Error::Malformed) }
            })
        });
        self.templates = templates;
        let problem = match walked {
            Ok(stream) if size.longest <= limit => {
                size.add_groups(stream.as_ref());
                return Ok((size, stream));
            }
            Ok(_) => Problem::Unsupported(format!(
                "an element of {} bytes is over the server's --value-bytes-max of {limit}",
                size.longest
            )),
            Err(problem) => problem,
        };
        Err(self.of_key(name, problem))
    }
}

enum Step {
    Continue,
    End,
    Aux(Vec<u8>, Vec<u8>),
    Function(Vec<u8>),
    /// A type byte and a name, which the value follows.
    Key(u8, Vec<u8>),
}

enum Found<'r> {
    Whole(Value<'r>),
    /// The next bytes of the buffer.
    Small(CollectionType, usize, Size),
    Large(CollectionType),
}

fn string(reader: &mut Reader<'_>) -> rdb::Result<Vec<u8>> {
    reader.string().map(Into::into)
}

/// Checks that kvorum has a database.
pub(super) fn check_database(database: u64) -> Result<u8, Problem> {
    let missing = || format!("kvorum has no database {database}, only 0 to {}", DATABASES - 1);
    let database = u8::try_from(database).ok().filter(|database| *database < DATABASES);
    database.ok_or_else(|| Problem::Unsupported(missing()))
}

/// Appends a field to the plain encoding of a hash, unless that could then exceed `len_max`.
fn put_field(item: Item<'_>, plain: &mut Vec<u8>, len_max: usize) -> rdb::Result {
    /// The most bytes of the field's two lengths, and of the hash's count.
    const LENGTHS_BYTES: usize = 15;
    let Item::Element(field) = item else { return Err(rdb::Error::Malformed) };
    if plain.len() + field.name().len() + field.value().len() + LENGTHS_BYTES > len_max {
        return Err(rdb::Error::TooLarge { what: "hash", limit: len_max });
    }
    for string in [field.name(), field.value()] {
        put_length(string.len() as u64, plain);
        plain.extend_from_slice(string);
    }
    Ok(())
}

/// Skips the paths of a path hash, each of which has fields with values.
fn skip_path_hash(reader: &mut Reader<'_>) -> rdb::Result {
    (0..reader.length()?).try_for_each(|_| {
        reader.string()?;
        (0..reader.length()?)
            .try_for_each(|_| reader.string().and_then(|_| reader.string()).map(drop))
    })
}

/// Skips what modules have attached to the next key.
fn skip_key_metadata(reader: &mut Reader<'_>) -> rdb::Result {
    (0..reader.length()?).try_for_each(|_| {
        let _class: [u8; 4] = reader.array()?;
        ModuleData::read_fields(reader).map(drop)
    })
}
