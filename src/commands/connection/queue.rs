//! A connection's commands queued since `MULTI`, and its watched keys.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use kvorum_protocol::catalog::check_call;
use kvorum_protocol::command::{Call, Check, Expected, Transaction, TransactionBuilder};
use kvorum_protocol::limits::{LARGE_TRANSACTION_CALLS_MAX, Limits, TRANSACTION_BYTES_DEFAULT};
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::response::Response;
use kvorum_protocol::shards::hash_slot;
use kvorum_protocol::types::LogIndex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::command_error::{CommandError, SEARCH_IN_WRITE};

/// The most node-local commands in one transaction. Each can take as long as `CLIENT LIST`.
const LOCAL_COMMANDS_MAX: usize = 256;

/// Such a command would see documents that Redis has already deleted.
const AFTER_DROPPED_DOCUMENTS: CommandError<'static> = CommandError::Words(
    "ERR the documents of a dropped index are deleted after the transaction, so only index \
     definitions can follow in it; send this command after EXEC",
);

/// The limits of a transaction that depend on its node.
#[derive(Clone, Copy, Debug)]
pub struct TransactionLimits {
    /// `--transaction-bytes-max`.
    pub bytes_max: usize,
    /// The size for which the node has memory now.
    pub memory_bytes: usize,
}

impl Default for TransactionLimits {
    fn default() -> TransactionLimits {
        let bytes_max = TRANSACTION_BYTES_DEFAULT;
        TransactionLimits { bytes_max, memory_bytes: bytes_max }
    }
}

impl TransactionLimits {
    /// Checks the size and the number of commands that a transaction would have.
    fn check(self, bytes: usize, calls: usize) -> Result<(), CommandError<'static>> {
        const MEMORY: &str = "the memory that open transactions share is used up; split it, retry \
                              when others have ended, or raise a memory limit that applies: \
                              --memory-per-user-max, --memory-per-address-max, or the container's \
                              beyond --memory-max";
        let fits = bytes <= self.bytes_max.min(self.memory_bytes);
        if fits && calls <= LARGE_TRANSACTION_CALLS_MAX {
            return Ok(());
        }
        let limits = [
            (bytes, self.bytes_max, "bytes", "split it, or raise --transaction-bytes-max"),
            (calls, LARGE_TRANSACTION_CALLS_MAX, "commands", "split it"),
            (bytes, self.memory_bytes, "bytes", MEMORY),
        ];
        match limits.into_iter().find(|(amount, limit, ..)| amount > limit) {
            Some((_, limit, unit, remedy)) => {
                Err(CommandError::TransactionTooLarge { limit, unit, remedy })
            }
            None => Ok(()),
        }
    }
}

/// A queued command such as `INFO`, whose result differs between nodes. It is not part of the log
/// entry: the client's node executes it after the other commands of the transaction.
#[derive(Clone, Debug)]
pub struct LocalCommand {
    /// The position of its reply in the reply of `EXEC`.
    pub position: usize,
    call: Vec<u8>,
}

impl LocalCommand {
    /// Copies a command.
    #[must_use]
    pub fn new(position: usize, database: u8, args: Arguments<'_>) -> LocalCommand {
        let mut call = Vec::new();
        Call::encode(database, args.from(0), &mut call);
        LocalCommand { position, call }
    }

    /// Returns the command.
    #[must_use]
    pub fn call(&self) -> Call<'_> {
        Call::written(&self.call)
    }
}

/// How a queued command executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Queued {
    Read,
    /// As a read that no log entry may contain.
    Search,
    Write,
    /// As a write that changes only the definitions of indexes.
    Definition,
    /// As a definition whose documents are deleted after the transaction.
    DropWithDocuments,
    /// As a [`LocalCommand`].
    Local,
}

/// A key whose version `WATCH` has asked for.
#[derive(Debug)]
struct Watched {
    database: u8,
    key: Box<[u8]>,
    /// `None` until the reply has arrived, and after an error.
    version: Option<LogIndex>,
    /// The entry at which `WATCH` has found the key missing.
    missing_at: Option<LogIndex>,
    token: WatchToken,
}

/// Makes the node track a watched key, for as long as a connection holds it.
pub type WatchToken = Arc<()>;

/// A key that was missing at its `WATCH`.
#[derive(Clone, Copy, Debug)]
pub struct MissingKey<'a> {
    /// The database that was selected.
    pub database: u8,
    /// The key.
    pub key: &'a [u8],
    /// The token that the node has issued for it.
    pub token: &'a WatchToken,
    /// The entry at which the `WATCH` has executed.
    pub since: LogIndex,
}

/// A `WATCH` that has failed. Its transaction would run unguarded, so `EXEC` discards it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedWatch {
    /// A hash of its keys, by which a repetition is recognized; 0 for several different commands.
    keys: u64,
    /// The slot for which it was redirected. A pooled connection goes on to serve other slots.
    slot: Option<u16>,
}

impl FailedWatch {
    pub(crate) fn new<'k>(keys: impl Iterator<Item = &'k [u8]>, slot: Option<u16>) -> FailedWatch {
        FailedWatch { keys: keys.fold(0, |hash, key| xxh3_64_with_seed(key, hash)), slot }
    }
}

/// A connection's state for its next `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The commands since `MULTI`; `None` before it.
    commands: Option<Commands>,
    watched: Vec<Watched>,
    /// The tag of each pending `WATCH`, and its keys in `watched`. Replies can arrive in any order.
    asked: VecDeque<(u32, Range<usize>)>,
    /// Whether the pending ones execute right before the entry of the current `EXEC`, which then
    /// need not check their keys.
    pub(crate) are_asked_pinned: bool,
    failed_watch: Option<FailedWatch>,
    /// The tag of a pending `EXEC`, and the database that becomes selected if it executes. The
    /// other fields are empty while this is set.
    chosen: Option<(u32, u8)>,
    pub(crate) limits: TransactionLimits,
}

#[derive(Debug, Default)]
struct Commands {
    transaction: TransactionBuilder,
    local: Vec<LocalCommand>,
    local_bytes: usize,
    /// The number of queued commands, even if the transaction is aborted.
    count: usize,
    /// The database that is selected after the queued commands.
    database: u8,
    /// One of them was refused: none will take effect.
    is_broken: bool,
    /// One of them may change the state.
    writes: bool,
    searches: bool,
    /// One of them is a [`Queued::DropWithDocuments`].
    drops_documents: bool,
}

/// The request that `EXEC` produces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Exec<'a> {
    /// A transaction that may write.
    Write(Transaction<'a>),
    /// A read-only transaction.
    Read(Transaction<'a>),
    /// A `WATCH` reply is pending; retry later.
    Later,
}

impl Queue {
    /// Returns the state that remains while a transaction containing `SELECT` is pending.
    pub(crate) fn selecting(tag: u32, database: u8) -> Queue {
        Queue { chosen: Some((tag, database)), ..Queue::default() }
    }

    pub(crate) fn chosen(&self) -> Option<(u32, u8)> {
        self.chosen
    }

    pub(crate) fn is_open(&self) -> bool {
        self.commands.is_some()
    }

    /// Returns the number of queued commands, or `None` before `MULTI`.
    pub(crate) fn count(&self) -> Option<usize> {
        self.commands.as_ref().map(|commands| commands.count)
    }

    /// Returns the size of the queued commands.
    pub(crate) fn bytes(&self) -> usize {
        self.commands.as_ref().map_or(0, |it| it.transaction.bytes() + it.local_bytes)
    }

    pub(crate) fn local_commands(&self) -> &[LocalCommand] {
        self.commands.as_ref().map_or(&[], |commands| &commands.local)
    }

    /// Whether nothing is kept.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_none()
            && self.watched.is_empty()
            && self.asked.is_empty()
            && self.failed_watch.is_none()
            && self.chosen.is_none()
    }

    /// Discards the queued commands and watched keys. Replies to `WATCH` may still arrive.
    pub(crate) fn forget(&mut self) {
        self.commands = None;
        self.failed_watch = None;
        self.watched.clear();
        self.asked.iter_mut().for_each(|(_, keys)| *keys = 0..0);
    }

    /// `MULTI`.
    pub(crate) fn begin(&mut self, database: u8) -> Result<(), CommandError<'static>> {
        if self.commands.is_some() {
            return Err(CommandError::NestedMulti);
        }
        self.commands = Some(Commands { database, ..Commands::default() });
        Ok(())
    }

    /// A command was refused: `EXEC` will be, too.
    pub(crate) fn refuse(&mut self) {
        if let Some(commands) = &mut self.commands {
            commands.is_broken = true;
            commands.transaction = TransactionBuilder::default();
        }
    }

    /// Queues a command. For `SELECT`, `selected` is the new database.
    pub(crate) fn push<'a>(
        &mut self,
        kind: Queued,
        args: Arguments<'a>,
        selected: Option<u8>,
        limits: &Limits,
    ) -> Result<(), CommandError<'a>> {
        let commands = self.commands.as_mut().expect("a command is queued after MULTI");
        if commands.is_broken {
            return Ok(());
        }
        let transaction = &mut commands.transaction;
        let bytes = args.from(0).map(|argument| argument.len() + 4).sum::<usize>();
        if kind == Queued::Local && commands.local.len() >= LOCAL_COMMANDS_MAX {
            let (limit, unit) = (LOCAL_COMMANDS_MAX, "node-local commands");
            return Err(CommandError::TransactionTooLarge { limit, unit, remedy: "split it" });
        }
        let total = transaction.bytes() + commands.local_bytes + bytes;
        self.limits.check(total, transaction.calls() + 1)?;
        if bytes > limits.key_bytes_max.min(limits.value_bytes_max) {
            let mut call = Vec::new();
            Call::encode(commands.database, args.from(0), &mut call);
            check_call(Call::trusted(&call), limits).map_err(CommandError::OverLimit)?;
        }
        commands.database = selected.unwrap_or(commands.database);
        if kind != Queued::Local {
            let is_definition = matches!(kind, Queued::Definition | Queued::DropWithDocuments);
            if commands.drops_documents && !is_definition {
                return Err(AFTER_DROPPED_DOCUMENTS);
            }
            commands.drops_documents |= kind == Queued::DropWithDocuments;
            commands.writes |= kind == Queued::Write || is_definition;
            commands.searches |= kind == Queued::Search;
            if commands.writes && commands.searches {
                return Err(SEARCH_IN_WRITE);
            }
            transaction.call(commands.database, args.from(0));
        } else {
            commands.local.push(LocalCommand::new(commands.count, commands.database, args));
            commands.local_bytes += bytes;
        }
        commands.count += 1;
        Ok(())
    }

    /// `EXEC`: encodes the transaction into `out`. The queue is kept until the node accepts it.
    pub(crate) fn exec<'a>(&self, out: &'a mut Vec<u8>) -> Result<Exec<'a>, CommandError<'static>> {
        let commands = self.commands.as_ref().ok_or(CommandError::NoMulti("EXEC"))?;
        if commands.is_broken {
            return Err(CommandError::Aborted);
        }
        if !self.asked.is_empty() && !self.are_asked_pinned {
            return Ok(Exec::Later);
        }
        let mut transaction = Cow::Borrowed(&commands.transaction);
        for Watched { database, key, version, .. } in &self.watched {
            let Some(version) = *version else { continue };
            let expected = Expected::Version(version);
            transaction.to_mut().check(&Check { database: *database, key, expected });
        }
        out.clear();
        transaction.encode(out);
        let transaction = Transaction::trusted(out);
        Ok(match commands.writes {
            true => Exec::Write(transaction),
            false => Exec::Read(transaction),
        })
    }

    /// Returns the tag of the first pending `WATCH`, and the keys from that one on, if an `EXEC`
    /// that writes would wait for it.
    pub(crate) fn awaited_watch(&self) -> Option<(u32, impl Iterator<Item = (u8, &[u8])>)> {
        let writes = self.commands.as_ref().is_some_and(|it| it.writes);
        let (tag, keys) = self.asked.front().filter(|_| writes)?;
        Some((*tag, self.watched[keys.start..].iter().map(|it| (it.database, &*it.key))))
    }

    /// Returns the database that is selected after `EXEC`.
    pub(crate) fn database(&self) -> Option<u8> {
        self.commands.as_ref().map(|commands| commands.database)
    }

    /// Records keys whose versions have been requested.
    pub(crate) fn watch(
        &mut self,
        tag: u32,
        database: u8,
        args: Arguments<'_>,
        track: impl Fn(u8, &[u8]) -> WatchToken,
    ) {
        let (keys, first) = (args.from(1), self.watched.len());
        self.asked.push_back((tag, first..first + keys.len()));
        self.watched.extend(keys.map(|key| Watched {
            database,
            key: key.into(),
            version: None,
            missing_at: None,
            token: track(database, key),
        }));
    }

    /// Sets the version that `EXEC` expects of each missing key.
    pub(crate) fn stamp_missing(&mut self, stamp: impl Fn(&MissingKey<'_>) -> LogIndex) {
        for Watched { database, key, version, missing_at, token } in &mut self.watched {
            if let Some(since) = *missing_at {
                *version = Some(stamp(&MissingKey { database: *database, key, token, since }));
            }
        }
    }

    pub(crate) fn note_failed_watch(&mut self, failed: FailedWatch) {
        let is_first = self.failed_watch.is_none_or(|it| it.keys == failed.keys);
        let is_redirect =
            failed.slot.is_some() && self.failed_watch.is_some_and(|it| it.slot.is_some());
        let several = FailedWatch { keys: 0, slot: None };
        self.failed_watch = Some(if is_first || is_redirect { failed } else { several });
    }

    /// Forgets a redirected `WATCH` if the transaction is for another slot.
    pub(crate) fn note_slot(&mut self, slot: u16) {
        self.failed_watch.take_if(|failed| failed.slot.is_some_and(|it| it != slot));
    }

    pub(crate) fn has_failed_watch(&self) -> bool {
        self.failed_watch.is_some()
    }

    /// Undoes the last `watch`.
    pub(crate) fn forget_last(&mut self) {
        let (_, keys) = self.asked.pop_back().expect("they were asked for");
        self.watched.truncate(keys.start);
    }

    pub(crate) fn watched_keys(&self) -> usize {
        self.watched.len()
    }

    /// Stores the versions for the pending `WATCH` with `tag`. Returns false for any other
    /// response.
    pub(crate) fn watched(&mut self, tag: u32, response: &Response<'_>) -> bool {
        let at = self.asked.iter().position(|(asked, _)| *asked == tag);
        // The transaction of a pinned `WATCH` has already been submitted.
        let Some((_, asked)) = at.and_then(|at| self.asked.remove(at)) else { return true };
        let keys = self.watched[asked.clone()].iter().map(|it| &*it.key);
        let is_moved =
            matches!(response, Response::Error { message, .. } if message.starts_with("MOVED "));
        let slot = keys.clone().next().filter(|_| is_moved).map(hash_slot);
        let failed = FailedWatch::new(keys, slot);
        let (index, reply) = match *response {
            Response::Reply { version, reply } => (version, reply),
            _ => (LogIndex(0), &b""[..]),
        };
        let Some(versions) = versions(reply) else {
            if !asked.is_empty() {
                self.note_failed_watch(failed);
            }
            return false;
        };
        self.failed_watch.take_if(|it| it.keys == failed.keys && !asked.is_empty());
        for (watched, version) in self.watched[asked].iter_mut().zip(versions) {
            watched.version = Some(version);
            watched.missing_at = (version == LogIndex(0)).then_some(index);
        }
        true
    }
}

/// The numbers of an array.
fn versions(reply: &[u8]) -> Option<Vec<LogIndex>> {
    let text = std::str::from_utf8(reply.strip_prefix(b"*")?).ok()?;
    let mut lines = text.lines();
    let count: usize = lines.next()?.parse().ok()?;
    let version = |line: &str| line.strip_prefix(':')?.parse().ok().map(LogIndex);
    let versions = lines.map(version).collect::<Option<Vec<_>>>()?;
    (versions.len() == count).then_some(versions)
}
