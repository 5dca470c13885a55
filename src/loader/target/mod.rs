//! Writes the keys and the commands of a Redis to a kvorum cluster.
//!
//! Every request is a transaction in the client's session, so it is applied exactly once, even
//! across a failover. Requests are sent by threads, while the caller prepares the next one.
//!
//! | what | how | order |
//! |---|---|---|
//! | small keys | `SET` or `RESTORE`, thousands in a [`Batch`] | a few batches at once |
//! | a large key | an [`Upload`] of parts | one part at a time |
//! | commands | the caller's [`Batch`] | alone, after everything before it |
//!
//! Keys replace keys, or [keep](Mode) them, so a failed import can be repeated. Commands cannot.
//!
//! Each group of a sharded store has its own batches and its own order. A write to a slot that has
//! left its group fails, so the caller [holds the moves](Groups::hold).

mod batch;
mod capacity;
mod checker;
mod consul;
mod error;
mod keys;
mod parts;
mod probe;
mod rehearsal;
mod reserved;
mod upload;
mod writer;

use kvorum_client::{CallOptions, Cause, Client, Value as Reply};
use kvorum_commands::FOLLOWED_PREFIX;
use kvorum_protocol::Limits;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::detail::Detail;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::IMPORTING;

use crate::groups::{Groups, if_permitted};
use crate::unix_time_ms;
use keys::{expire, single_command, single_size, split};
use kvorum_formats::{Input, Key, Name, RdbReader, Record, Value};
use writer::Writer;

pub use batch::Batch;
pub use capacity::{Capacity, Memory, Usage};
pub use checker::{Checker, key_memory};
pub use consul::serve_consul;
pub use error::{Error, TargetError, with_remedy};
pub use keys::commands_of;
pub use parts::{Part, Parts};
pub use probe::Probe;
pub use reserved::Reserved;
pub use upload::{Add, Staging, TEMPORARY_TTL_MS, Upload, UploadError, in_slot};

/// The bytes that a request may need beside its commands, or beside one key and its value.
pub const REQUEST_OVERHEAD_BYTES: usize = 2048;

/// The effect of the keys and libraries that a [`Target`] receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They replace those with the same names.
    Overwrite,
    /// They are stored only if their names are unused, which is checked atomically for each.
    KeepExisting,
    /// They are checked, and nothing is written.
    DryRun {
        /// Whether the real run has [`Mode::KeepExisting`].
        keeps_existing: bool,
    },
}

impl Mode {
    /// Whether existing keys and libraries stay.
    pub fn keeps_existing(self) -> bool {
        matches!(self, Mode::KeepExisting | Mode::DryRun { keeps_existing: true })
    }
}

/// The numbers of keys and libraries that a [`Target`] has received.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// All keys.
    pub keys: u64,
    /// The keys that existed, and were kept.
    pub kept_keys: u64,
    /// The libraries that were not loaded, because their name or that of a function was in use.
    pub kept_libraries: u64,
    /// The pending entries of large streams that were dropped, because their entries are deleted.
    pub lost_pending: u64,
}

/// A store that is being filled.
pub struct Target {
    groups: Groups,
    /// One for each group.
    writers: Vec<Writer>,
    capacity: Capacity,
    /// The beginning of every batch.
    empty: Batch,
    warnings: Vec<String>,
    /// Whether each database may have received keys.
    written: [bool; DATABASES as usize],
    /// The effect of the keys that it receives.
    pub mode: Mode,
    checker: Option<Box<Checker>>,
    /// Without the keys that the writers have kept.
    counts: Counts,
}

impl Target {
    /// Reads the limits of the groups.
    ///
    /// # Errors
    /// The leader of a group did not answer.
    pub fn connect(groups: Groups) -> Result<Target, TargetError> {
        let (capacity, empty) = (Capacity::of(&groups)?, Batch::default());
        let writers = groups.clients().iter().map(|client| Writer::new(client, &empty)).collect();
        let (mode, counts) = (Mode::Overwrite, Counts::default());
        Ok(Target {
            groups,
            writers,
            capacity,
            empty,
            warnings: Vec::new(),
            written: Default::default(),
            mode,
            checker: None,
            counts,
        })
    }

    /// Sets the mode, which is [`Mode::Overwrite`] at first.
    #[must_use]
    pub fn with_mode(self, mode: Mode) -> Target {
        Target { mode, ..self }
    }

    /// Accepts keys in the database of Consul's keys, because they come from kvorum itself.
    #[must_use]
    pub fn with_consul_keys(mut self) -> Target {
        self.capacity.reserved = Reserved::None;
        self
    }

    /// Returns the database whose keys are unsupported.
    #[must_use]
    pub fn reserved(&self) -> Reserved {
        self.capacity.reserved
    }

    /// From now on, reports the keys and libraries that the groups would reject as unsupported. A
    /// dry run also checks the permissions, including those for the flush if the caller `replaces`.
    ///
    /// # Errors
    /// A request failed or is denied.
    pub fn rehearse(&mut self, replaces: bool) -> Result<(), TargetError> {
        let mut checker = Checker::new(self, replaces);
        if matches!(self.mode, Mode::DryRun { .. }) {
            checker = checker.with_permissions(self);
            for client in self.groups.clients().iter().filter(|_| replaces) {
                flush_commands(client)?.into_iter().try_for_each(|words| checker.require(words))?;
            }
        }
        self.checker = Some(Box::new(checker));
        Ok(())
    }

    /// Returns the lowest cluster version of the groups. A user without `INFO` cannot read it.
    pub fn cluster_version(&self) -> u16 {
        let versions = self.groups().clients().iter().filter_map(|client| {
            let status = client.status(&client.leader().ok()??).ok()?;
            status.split(' ').find_map(|field| field.strip_prefix("cluster_version=")?.parse().ok())
        });
        versions.fold(NEWEST, u16::min)
    }

    /// Returns the target's `FUNCTION DUMP`, if it has libraries and the user may read them.
    pub fn functions(&self) -> Option<Vec<u8>> {
        let dump = self.groups().clients()[0].command(&["FUNCTION", "DUMP"]).ok()?;
        let (content, _) = kvorum_commands::rdb::unseal(dump.as_bytes()?).ok()?;
        dump.as_bytes().filter(|_| !content.is_empty()).map(Vec::from)
    }

    /// Checks without a write that no import follows a Redis.
    ///
    /// # Errors
    /// An import does, so that a write would be refused.
    pub fn check_writable(&self) -> Result<(), TargetError> {
        match self.groups.clients().iter().any(is_following) {
            true => Err(kvorum_client::Error::failed(IMPORTING).into()),
            false => Ok(()),
        }
    }

    /// Returns the counts, which are complete after a [`flush`](Self::flush).
    #[must_use]
    pub fn counts(&self) -> Counts {
        let batched: u64 = self.writers.iter().map(|writer| writer.kept).sum();
        Counts { kept_keys: self.counts.kept_keys + batched, ..self.counts }
    }

    /// Returns the groups.
    #[must_use]
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Returns the capacity at the time of [`connect`](Self::connect).
    #[must_use]
    pub fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// Returns the limits on keys and values.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.capacity.limits
    }

    /// Returns the size that a [`Batch`] must not exceed.
    #[must_use]
    pub fn request_bytes_max(&self) -> usize {
        self.limits().request_bytes_max() - REQUEST_OVERHEAD_BYTES
    }

    /// Counts the keys in all databases, for an input that needs an empty target.
    ///
    /// # Errors
    /// The request failed, or the target is to keep existing keys.
    pub fn keys(&self) -> Result<u64, TargetError> {
        if self.mode == Mode::KeepExisting {
            return Err(TargetError::NeedsEmpty);
        }
        self.groups.clients().iter().map(|client| Ok(key_count(client)?)).sum()
    }

    /// Sets or removes the *guard*: a command that precedes the others in every later request of
    /// keys or functions, and in every [`batch`](Self::batch). It must make the later guards fail
    /// if its request does. With a guard, large keys are written in place.
    ///
    /// # Errors
    /// An earlier write failed.
    pub fn set_guard(&mut self, words: Option<&[&[u8]]>) -> Result<(), TargetError> {
        self.flush()?;
        self.empty = words.map_or_else(Batch::default, Batch::guarded);
        let clients = self.groups.clients().iter();
        self.writers = clients.map(|client| Writer::new(client, &self.empty)).collect();
        Ok(())
    }

    /// Returns a batch that has only the guard.
    #[must_use]
    pub fn batch(&self) -> Batch {
        self.empty.clone()
    }

    /// Stores a key, as the [`Mode`] specifies.
    ///
    /// # Errors
    /// This write or an earlier one failed, or a large value cannot be read.
    pub fn key(&mut self, key: Key<'_>) -> Result<(), Error> {
        let is_empty = matches!(&key.value, Value::Small(small) if small.size.is_empty());
        self.reserved().check_key(&key)?;
        self.checker.as_mut().map_or(Ok(()), |checker| checker.rehearse_key(&key, false))?;
        // Storing such a key could only delete an existing one. Under a guard, a later command may
        // extend its TTL.
        if self.empty.writes.calls() == 0 && (is_empty || key.has_expired(unix_time_ms())) {
            return Ok(());
        }
        self.note_database(key.database);
        match self.mode {
            Mode::DryRun { .. } => {
                self.checker.as_mut().map_or(Ok(()), |it| it.check_key(key, false).map(drop))?
            }
            _ => self.store(key)?,
        }
        self.counts.keys += 1;
        Ok(())
    }

    /// Warns at the first key of a database that has a size limit.
    fn note_database(&mut self, database: u8) {
        if self.written.get_mut(usize::from(database)).is_none_or(|it| std::mem::replace(it, true))
        {
            return;
        }
        for it in self
            .capacity
            .databases
            .iter()
            .filter(|it| it.database == Some(database) && it.max < u64::MAX)
        {
            let (free, place) = (it.max.saturating_sub(it.used), &it.place);
            self.warnings.push(format!(
                "{free} bytes are free{place}; further data exceeds its limit in --database-limits"
            ));
        }
    }

    fn store(&mut self, key: Key<'_>) -> Result<(), Error> {
        let keeps = self.mode == Mode::KeepExisting;
        let (offset, database, limits) = (key.offset, key.database, self.limits());
        let Some((bytes, inflated_bytes)) = single_size(&key, limits) else {
            return self.upload(key);
        };
        Ok(self.queue(&key.name, bytes, |batch| {
            single_command(&key, keeps, &mut |words| batch.command(offset, database, words));
            batch.inflated_bytes += inflated_bytes;
        })?)
    }

    /// Stores a key with a command that can be repeated, and whose first argument is the key.
    ///
    /// # Errors
    /// An earlier write failed, or this one would be denied.
    pub fn key_command(&mut self, database: u8, words: &[&[u8]]) -> Result<(), TargetError> {
        self.counts.keys += 1;
        self.note_database(database);
        if matches!(self.mode, Mode::DryRun { .. }) {
            return self.command(database, words);
        }
        let bytes = words.iter().map(|word| word.len()).sum();
        self.queue(words[1], bytes, |batch| batch.command(0, database, words))
    }

    /// Sends a command to the groups that own slots. A dry run checks only its permission.
    pub fn command(&mut self, database: u8, words: &[&[u8]]) -> Result<(), TargetError> {
        if matches!(self.mode, Mode::DryRun { .. }) {
            return self.checker.as_mut().map_or(Ok(()), |checker| checker.require(words));
        }
        let mut batch = self.batch();
        batch.command(0, database, words);
        let mut owners = (0..self.writers.len()).filter(|at| self.groups.has_slots(*at));
        owners.try_for_each(|at| self.writers[at].submit(batch.clone()))
    }

    /// Adds a command of this size to the next batch of a key's group.
    fn queue(
        &mut self,
        key: &[u8],
        bytes: usize,
        add: impl FnOnce(&mut Batch),
    ) -> Result<(), TargetError> {
        let bytes_max = self.request_bytes_max();
        let writer = &mut self.writers[self.groups.position(key)];
        if !writer.keys.is_empty() && writer.keys.bytes() + bytes > bytes_max {
            writer.send_keys()?;
        }
        add(&mut writer.keys);
        if writer.keys.is_full() { writer.send_keys() } else { Ok(()) }
    }

    /// Stores the value in a payload of `DUMP`, whatever its size.
    ///
    /// # Errors
    /// Those of [`key`](Self::key), or the payload is invalid or unsupported.
    pub fn restore(
        &mut self,
        database: u8,
        name: &[u8],
        expires_at: Option<u64>,
        payload: &[u8],
    ) -> Result<(), Error> {
        let limits = self.limits();
        RdbReader::read_payload((database, name, expires_at), payload, limits, |key| self.key(key))
    }

    /// Stores a library of functions in every group, as the [`Mode`] specifies.
    ///
    /// # Errors
    /// An earlier write failed.
    pub fn function(&mut self, offset: u64, code: &[u8]) -> Result<(), TargetError> {
        if self.mode != Mode::KeepExisting {
            return self.submit_to_all(offset, &[b"FUNCTION", b"LOAD", b"REPLACE", code]);
        }
        self.flush()?;
        self.submit_to_all(offset, &[b"FUNCTION", b"LOAD", code])?;
        let mut conflict = None;
        for writer in &mut self.writers {
            match writer.flush() {
                Err(TargetError::Command { message, .. })
                    if Detail::of(&message) == Some(Detail::NameInUse) =>
                {
                    conflict = Some(message);
                }
                result => result?,
            }
        }
        if let Some(message) = conflict {
            let header = Name(code.split(|byte| *byte == b'\n').next().unwrap_or_default());
            let cause = message.trim_start_matches("ERR ");
            self.warnings.push(format!("did not load the library {header}: {cause}"));
            self.counts.kept_libraries += 1;
        }
        Ok(())
    }

    fn submit_to_all(&mut self, offset: u64, words: &[&[u8]]) -> Result<(), TargetError> {
        if matches!(self.mode, Mode::DryRun { .. }) {
            return Ok(());
        }
        let mut batch = self.batch();
        batch.command(offset, 0, words);
        self.writers.iter_mut().try_for_each(|writer| writer.submit(batch.clone()))
    }

    /// Stores what a record of an RDB file holds.
    ///
    /// # Errors
    /// Those of [`key`](Self::key), or the record is unsupported.
    pub fn record(&mut self, record: Record<'_>) -> Result<(), Error> {
        match record {
            Record::Key(key) => self.key(key),
            Record::Function { offset, code } => {
                self.checker.as_mut().map_or(Ok(()), |it| it.check_function(offset, &code))?;
                Ok(self.function(offset, &code)?)
            }
            // The commands after the file may call these scripts by their digests.
            Record::Aux { name, value } if name == b"lua" => {
                Ok(self.submit_to_all(0, &[b"SCRIPT", b"LOAD", &value])?)
            }
            Record::Aux { .. } => Ok(()),
            Record::Unsupported(error) => Err(error.into()),
        }
    }

    /// Waits for all earlier writes to the group at a [position](Groups::position), and then sends
    /// it a batch in the background.
    ///
    /// # Errors
    /// An earlier write failed, and the batch is not sent.
    pub fn submit(&mut self, group: usize, batch: Batch) -> Result<(), TargetError> {
        self.written.fill(true);
        self.writers[group].submit(batch)
    }

    /// Waits until all writes are acknowledged or have failed.
    ///
    /// # Errors
    /// A write failed, or would be denied.
    pub fn flush(&mut self) -> Result<(), TargetError> {
        self.checker.as_deref_mut().map_or(Ok(()), Checker::flush)?;
        let results: Vec<_> = self.writers.iter_mut().map(Writer::flush).collect();
        results.into_iter().collect()
    }

    /// Checks that no group has evicted keys since [`connect`](Self::connect).
    ///
    /// # Errors
    /// A group has. If that `is_allowed`, it causes only a warning.
    pub fn check_evictions(&mut self, is_allowed: bool) -> Result<(), TargetError> {
        let is_written = |database| self.written[usize::from(database)];
        self.capacity
            .check_evictions(&self.groups, is_written, is_allowed, |it| self.warnings.push(it))
    }

    /// Returns the warnings since the last call.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    fn upload(&mut self, key: Key<'_>) -> Result<(), Error> {
        let group = self.groups.position(&key.name);
        self.writers[group].flush()?;
        let Key { offset, database, name, expires_at, value } = key;
        let failed = |error| match error {
            UploadError::Call(error) if *error.cause() != Cause::CommandFailed => error.into(),
            error => TargetError::Key { offset, name: name.clone(), message: error.to_string() },
        };
        let staging = match self.empty.writes.calls() {
            0 => Staging::Reused,
            _ => Staging::InPlace(self.empty.writes.clone()),
        };
        let limits = self.limits();
        let (client, is_sharded) = (&self.groups.clients()[group], self.groups.map().is_some());
        let mut upload = Upload::new(client, database, name.clone(), staging, is_sharded)
            .keeping_existing(self.mode == Mode::KeepExisting);
        // Under a guard, a later command may extend the TTL of a field.
        let now_ms = (self.empty.writes.calls() == 0).then(unix_time_ms);
        let mut has_parts = false;
        let lost = split(&name, value, limits, now_ms, &mut |part| {
            if part.is_empty() {
                return Ok(());
            }
            has_parts = true;
            let written = upload.write(part.is_lasting, &mut |key, add| part.commands(key, add));
            written.map(|warning| self.warnings.extend(warning)).map_err(failed)
        })?;
        // All fields have expired, so a commit could only delete an existing key.
        if !has_parts {
            return Ok(());
        }
        if !upload.commit(|key, add| expire(key, expires_at, add)).map_err(failed)? {
            self.counts.kept_keys += 1;
        } else if lost > 0 {
            self.counts.lost_pending += lost as u64;
            self.warnings.push(format!(
                "stream {} lost {lost} pending entries that were deleted, because its groups \
                 exceed --value-bytes-max",
                Name(&name)
            ));
        }
        Ok(())
    }
}

/// Returns whether a group has the position of a followed Redis, which the user may read.
fn is_following(client: &Client) -> bool {
    let Ok(Reply::Map(positions)) = client.command(&["IMPORT", "POSITIONS"]) else { return false };
    let mut names = positions.iter().filter_map(|(name, _)| name.as_bytes());
    names.any(|name| name.starts_with(FOLLOWED_PREFIX.as_bytes()))
}

/// Counts the keys in all databases of a group.
fn key_count(client: &Client) -> Result<u64, kvorum_client::Error> {
    let mut batch = Batch::default();
    (0..DATABASES).for_each(|database| batch.command(0, database, &[b"DBSIZE"]));
    let counts = client.with(CallOptions::default()).read_each(&batch.writes)?;
    let total = counts.iter().map(Reply::as_integer).sum::<Option<i64>>();
    total.map(i64::unsigned_abs).ok_or_else(|| kvorum_client::Error::failed("ERR DBSIZE failed"))
}

/// Returns the commands that delete a group's keys and functions. It omits one that has nothing to
/// delete, because the user may lack the permission for it.
///
/// # Errors
/// A request failed.
pub fn flush_commands(client: &Client) -> Result<Vec<&'static [&'static [u8]]>, TargetError> {
    let mut commands: Vec<&'static [&'static [u8]]> = Vec::new();
    if if_permitted(key_count(client))? != Some(0) {
        commands.push(&[b"FLUSHALL"]);
    }
    if if_permitted(client.command(&["FUNCTION", "LIST"]))? != Some(Reply::Array(Vec::new())) {
        commands.push(&[b"FUNCTION", b"FLUSH"]);
    }
    Ok(commands)
}

/// Stores an RDB file. `observe` sees each record first, and returns false to skip it. It also sees
/// a key or a library that turns out to be unsupported a second time, as such.
///
/// # Errors
/// The file is invalid, a record is unsupported and not skipped, or a write failed.
pub fn load(
    input: &mut Input<'_>,
    target: &mut Target,
    observe: &mut dyn FnMut(&Record<'_>) -> bool,
) -> Result<(), Error> {
    let mut reader = RdbReader::open(input)?.with_limits(target.limits());
    while let Some(record) = reader.next()? {
        let is_new = !matches!(record, Record::Unsupported(_));
        match if observe(&record) { target.record(record) } else { Ok(()) } {
            Err(Error::File(error)) if is_new && error.is_unsupported() => {
                let record = Record::Unsupported(error);
                if observe(&record) { target.record(record) } else { Ok(()) }
            }
            stored => stored,
        }?;
    }
    Ok(target.flush()?)
}
