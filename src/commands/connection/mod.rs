//! The per-connection state of RESP.

pub(crate) mod libraries;
pub(crate) mod push;
pub(crate) mod queue;
pub(crate) mod subscriptions;
pub(crate) mod tracking;

use kvorum_protocol::limits::{CHECKS_MAX, Limits, RESP_NAME_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Version};
use kvorum_protocol::response::Response;
use kvorum_protocol::types::LogIndex;

use crate::command_error::{CommandError, NameError};
use crate::connection::queue::{
    Exec, FailedWatch, LocalCommand, MissingKey, Queue, TransactionLimits, WatchToken,
};
use crate::connection::subscriptions::{SubscriptionKind, Subscriptions};
use crate::connection::tracking::{Caching, Tracking};
use queue::Queued;

/// The node's id, minus one, is above these bits of a `CLIENT ID`, so that an id that reaches
/// another node through a load balancer names no connection there. An id stays below 2^53.
pub const CLIENT_ID_BITS: u32 = 37;

/// The `CLIENT REPLY` mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    #[default]
    All,
    /// Skip the reply to the next command.
    AllButNext,
    /// Skip the reply to the current command.
    AllButThis,
    Nothing,
}

/// The state of one RESP connection; five words until the client names itself.
#[derive(Debug, Default)]
pub struct ConnectionState {
    mode: Mode,
    version: Version,
    reply_mode: ReplyMode,
    read_only: bool,
    /// Whether the client has sent `CLIENT NO-TOUCH ON`.
    pub is_no_touch: bool,
    /// The selected database.
    database: u8,
    names: Option<Box<Names>>,
    /// The queued commands and watched keys for the next `EXEC`.
    pub(crate) queue: Option<Box<Queue>>,
    /// `None` without subscriptions.
    subscriptions: Option<Box<Subscriptions>>,
    /// The `CLIENT TRACKING` options.
    tracking: Option<Box<Tracking>>,
    caching: Caching,
    /// The current command.
    command: CommandNumber,
    /// Whether the connection is in `MONITOR` mode.
    is_monitor: bool,
    /// Whether the client has sent `CLIENT CAPA redirect`. `RESET` keeps it, as in Valkey.
    pub(crate) follows_redirects: bool,
}

/// Each is empty until it is set.
#[derive(Debug, Default)]
struct Names {
    connection: Box<str>,
    library: Box<str>,
    library_version: Box<str>,
}

/// Selects one of a connection's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Connection,
    Library,
    LibraryVersion,
}

impl ConnectionState {
    /// Creates the state of a connection to a port in this mode.
    #[must_use]
    pub fn new(mode: Mode) -> ConnectionState {
        ConnectionState { mode, ..ConnectionState::default() }
    }

    /// Creates the state that `CLIENT LIST` shows for a client of another protocol.
    #[must_use]
    pub fn of_protocol(name: &str, database: u8) -> ConnectionState {
        let mut state = ConnectionState { database, ..ConnectionState::default() };
        state.set_name(Name::Library, name);
        state
    }

    /// Returns the mode of the connection's port.
    #[inline]
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The protocol version that replies are printed in.
    #[inline]
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    pub(crate) fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// Returns whether the reply to the current command is sent (`CLIENT REPLY`).
    #[inline]
    #[must_use]
    pub fn wants_reply(&self) -> bool {
        matches!(self.reply_mode, ReplyMode::All | ReplyMode::AllButNext)
    }

    pub(crate) fn set_reply_mode(&mut self, reply_mode: ReplyMode) {
        self.reply_mode = reply_mode;
    }

    /// `CLIENT REPLY SKIP`, which may itself be skipped, and has no effect after `OFF`.
    pub(crate) fn skip_next(&mut self) {
        if self.reply_mode != ReplyMode::Nothing {
            self.reply_mode = ReplyMode::AllButNext;
        }
    }

    /// Makes a command the current one, which the statistics then count.
    #[inline]
    pub fn begin_command(&mut self, command: CommandNumber) {
        self.command = command;
    }

    /// Whether the connection is in no mode that changes how a plain command is executed.
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.mode != Mode::Sentinel
            && self.reply_mode == ReplyMode::All
            && self.queue.is_none()
            && self.subscriptions.is_none()
            && self.tracking.is_none()
    }

    /// Returns the current command.
    #[inline]
    #[must_use]
    pub fn command(&self) -> CommandNumber {
        self.command
    }

    /// Advances the `CLIENT REPLY` and `CLIENT CACHING` state once the current command has been
    /// executed or submitted.
    #[inline(always)]
    pub fn end_command(&mut self) {
        self.reply_mode = match self.reply_mode {
            ReplyMode::AllButNext => ReplyMode::AllButThis,
            ReplyMode::AllButThis => ReplyMode::All,
            other => other,
        };
        if self.tracking.is_some() && !self.is_in_transaction() {
            self.caching = self.caching.end_command();
        }
    }

    /// Returns whether `READONLY` is set, which allows stale reads from this node's own state.
    #[inline]
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.read_only
    }

    pub(crate) fn set_read_only(&mut self, read_only: bool) {
        self.read_only = read_only;
    }

    /// Returns the selected database.
    #[inline]
    #[must_use]
    pub fn database(&self) -> u8 {
        self.database
    }

    /// Returns the database of the next command, after any `SELECT` in an open transaction.
    #[inline]
    #[must_use]
    pub fn next_database(&self) -> u8 {
        self.queue.as_ref().and_then(|queue| queue.database()).unwrap_or(self.database)
    }

    pub(crate) fn select(&mut self, database: u8) {
        self.database = database;
    }

    // Push messages

    /// Whether the connection receives the output of `MONITOR`.
    #[must_use]
    pub fn is_monitor(&self) -> bool {
        self.is_monitor
    }

    /// `MONITOR`.
    pub(crate) fn begin_to_monitor(&mut self) {
        self.is_monitor = true;
    }

    /// Returns whether the connection has any subscription.
    #[must_use]
    pub fn is_subscribed(&self) -> bool {
        self.subscriptions.is_some()
    }

    /// Returns whether the subscription is new.
    pub(crate) fn subscribe(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.subscriptions.get_or_insert_default().add(kind, name)
    }

    /// Returns whether the subscription existed.
    pub fn unsubscribe(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        let Some(subscriptions) = &mut self.subscriptions else { return false };
        let has_listened = subscriptions.remove(kind, name);
        if subscriptions.is_empty() {
            self.subscriptions = None;
        }
        has_listened
    }

    /// Returns the subscription count that Redis reports for this kind.
    pub(crate) fn subscription_count(&self, kind: SubscriptionKind) -> usize {
        self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.count(kind))
    }

    /// The names or patterns of a kind, in order.
    pub(crate) fn subscriptions(&self, kind: SubscriptionKind) -> impl Iterator<Item = &[u8]> {
        let subscriptions = self.subscriptions.iter();
        subscriptions.flat_map(move |subscriptions| subscriptions.of(kind)).map(|name| &**name)
    }

    /// Returns the `CLIENT TRACKING` options, or `None` if tracking is off.
    #[inline]
    #[must_use]
    pub fn tracking(&self) -> Option<&Tracking> {
        self.tracking.as_deref()
    }

    pub(crate) fn track(&mut self, tracking: Option<Tracking>) {
        self.tracking = tracking.map(Box::new);
        if self.tracking.is_none() {
            self.caching = Caching::Unspecified;
        }
    }

    /// Returns whether to track the keys that the current command reads.
    #[inline]
    #[must_use]
    pub fn remembers_keys(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| tracking.remembers(self.caching))
    }

    /// `CLIENT CACHING`.
    pub(crate) fn request_caching(&mut self) {
        self.caching = Caching::Next;
    }

    pub(crate) fn is_caching_requested(&self) -> bool {
        self.caching != Caching::Unspecified
    }

    /// Carries `CLIENT CACHING` over the current command, which is a `CLIENT` subcommand.
    pub(crate) fn defer_caching(&mut self) {
        if self.caching == Caching::Now {
            self.caching = Caching::Next;
        }
    }

    // Transactions

    /// Returns whether the connection is between `MULTI` and `EXEC` or `DISCARD`.
    #[inline]
    #[must_use]
    pub fn is_in_transaction(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.is_open())
    }

    /// Returns the number of queued commands, or `None` outside a transaction.
    pub(crate) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().and_then(|queue| queue.count())
    }

    /// Returns the size of the queued commands.
    #[inline]
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes())
    }

    /// Whether the connection has watched keys or an unfinished transaction.
    #[must_use]
    pub fn has_transaction_state(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns the queued commands that are not part of the request that `EXEC` makes.
    #[must_use]
    pub fn local_commands(&self) -> &[LocalCommand] {
        self.queue.as_ref().map_or(&[], |queue| queue.local_commands())
    }

    pub(crate) fn begin_transaction(&mut self) -> Result<(), CommandError<'static>> {
        self.queue.get_or_insert_default().begin(self.database)
    }

    /// Sets the limits of the open transaction.
    pub fn limit_transaction(&mut self, limits: TransactionLimits) {
        self.queue.iter_mut().for_each(|queue| queue.limits = limits);
    }

    pub(crate) fn queue<'a>(
        &mut self,
        kind: Queued,
        args: Arguments<'a>,
        selected: Option<u8>,
        limits: &Limits,
    ) -> Result<(), CommandError<'a>> {
        let queue = self.queue.as_mut().expect("it takes the command");
        queue.push(kind, args, selected, limits)
    }

    /// The command in `args` was refused.
    #[cold]
    pub(crate) fn note_refusal(&mut self, args: Arguments<'_>, refusal: &CommandError<'_>) {
        let is = |name: &[u8]| args.get(0).eq_ignore_ascii_case(name);
        if is(b"WATCH") && args.len() > 1 && !self.is_in_transaction() {
            let slot =
                if let CommandError::Moved { slot, .. } = refusal { Some(*slot) } else { None };
            let failed = FailedWatch::new(args.from(1), slot);
            return self.queue.get_or_insert_default().note_failed_watch(failed);
        }
        let Some(queue) = &mut self.queue else { return };
        if matches!(refusal, CommandError::NoMulti(_)) {
            // Keep the watched keys.
            return;
        }
        if is(b"EXEC") {
            self.forget_transaction();
        } else if !matches!(refusal, CommandError::NestedMulti | CommandError::WatchInMulti) {
            queue.refuse();
        }
    }

    /// Notes that the command with this name was discarded unread, so that no transaction runs
    /// without it.
    pub fn note_discarded(&mut self, name: &[u8]) {
        if name.eq_ignore_ascii_case(b"WATCH") && !self.is_in_transaction() {
            let failed = FailedWatch::new(std::iter::empty(), None);
            self.queue.get_or_insert_default().note_failed_watch(failed);
        } else if let Some(queue) = &mut self.queue {
            queue.refuse();
        }
    }

    pub(crate) fn transaction<'a>(
        &self,
        out: &'a mut Vec<u8>,
    ) -> Result<Exec<'a>, CommandError<'static>> {
        self.queue.as_ref().ok_or(CommandError::NoMulti("EXEC"))?.exec(out)
    }

    pub(crate) fn forget_transaction(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.forget();
        }
        self.drop_empty_queue();
    }

    fn drop_empty_queue(&mut self) {
        if self.queue.as_ref().is_some_and(|queue| queue.is_empty()) {
            self.queue = None;
        }
    }

    /// Records that the node accepted the transaction. A `SELECT` in it takes effect only if the
    /// transaction executes.
    pub fn end_transaction(&mut self, tag: u32) {
        let chosen = self.queue.take().and_then(|queue| queue.database());
        let chosen = chosen.filter(|chosen| *chosen != self.database);
        self.queue = chosen.map(|chosen| Box::new(Queue::selecting(tag, chosen)));
    }

    /// Handles the reply to the transaction under `tag`. Later commands whose database depends on
    /// the outcome are dispatched only after this.
    pub fn transaction_answered(&mut self, tag: u32, response: &Response<'_>) {
        let chosen = self.queue.as_ref().and_then(|queue| queue.chosen());
        let Some((_, chosen)) = chosen.filter(|(own, _)| *own == tag) else { return };
        self.queue = None;
        // A null means that a watched key has changed.
        let has_executed = |reply: &[u8]| reply.starts_with(b"*") && !reply.starts_with(b"*-1");
        if matches!(response, Response::Reply { reply, .. } if has_executed(reply)) {
            self.database = chosen;
        }
    }

    /// Returns whether the selected database depends on a pending `EXEC`.
    #[inline]
    pub(crate) fn is_selecting(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.chosen().is_some())
    }

    pub(crate) fn may_watch(&self, keys: usize) -> bool {
        self.watched_keys() + keys <= CHECKS_MAX
    }

    pub(crate) fn watched_keys(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.watched_keys())
    }

    /// Records that the node accepted the `WATCH` in `args`, whose reply comes under `tag`.
    /// `track` gets the database and each key.
    pub fn watch(
        &mut self,
        tag: u32,
        args: Arguments<'_>,
        track: impl Fn(u8, &[u8]) -> WatchToken,
    ) {
        let database = self.database;
        self.queue.get_or_insert_default().watch(tag, database, args, track);
    }

    /// Sets the version that `EXEC` expects of each key that was missing at its `WATCH`.
    pub fn stamp_missing_keys(&mut self, stamp: impl Fn(&MissingKey<'_>) -> LogIndex) {
        self.queue.iter_mut().for_each(|queue| queue.stamp_missing(&stamp));
    }

    /// Returns the tag of the first pending `WATCH`, and the databases and the keys from that one
    /// on, if an `EXEC` that writes would wait for it.
    #[must_use]
    pub fn awaited_watch(&self) -> Option<(u32, impl Iterator<Item = (u8, &[u8])>)> {
        self.queue.as_ref()?.awaited_watch()
    }

    /// Sets whether each pending `WATCH` executes right before the entry of the current `EXEC`.
    pub fn set_watches_pinned(&mut self, are_pinned: bool) {
        self.queue.iter_mut().for_each(|queue| queue.are_asked_pinned = are_pinned);
    }

    /// Undoes the last `watch`, because the node did not accept it.
    pub fn unwatch_last(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.forget_last();
        }
        self.drop_empty_queue();
    }

    /// Handles the reply to a `WATCH`. Returns false if it is not a list of versions and must be
    /// sent to the client.
    pub fn watched(&mut self, tag: u32, response: &Response<'_>) -> bool {
        let Some(queue) = &mut self.queue else { return true };
        let is_watching = queue.watched(tag, response);
        self.drop_empty_queue();
        is_watching
    }

    /// Returns the name from `CLIENT SETNAME`, or an empty string.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name_of(Name::Connection)
    }

    pub(crate) fn name_of(&self, which: Name) -> &str {
        self.names.as_deref().map_or("", |names| match which {
            Name::Connection => &names.connection,
            Name::Library => &names.library,
            Name::LibraryVersion => &names.library_version,
        })
    }

    /// An empty name removes it.
    pub(crate) fn set_name(&mut self, which: Name, name: &str) {
        let names = self.names.get_or_insert_default();
        let place = match which {
            Name::Connection => &mut names.connection,
            Name::Library => &mut names.library,
            Name::LibraryVersion => &mut names.library_version,
        };
        *place = name.into();
    }

    /// `RESET`: restores RESP2, no name and `READWRITE`. The library name and version stay, as in
    /// Redis.
    pub(crate) fn reset(&mut self) {
        self.version = Version::Resp2;
        if self.reply_mode != ReplyMode::AllButThis {
            self.reply_mode = ReplyMode::All;
        }
        self.read_only = false;
        self.is_no_touch = false;
        self.database = 0;
        self.queue = None;
        self.subscriptions = None;
        self.is_monitor = false;
        self.track(None);
        if self.names.is_some() {
            self.set_name(Name::Connection, "");
        }
    }
}

/// Checks a name that a client gives itself.
pub(crate) fn check_name(name: &[u8]) -> Result<&str, NameError> {
    if name.len() > RESP_NAME_BYTES_MAX {
        return Err(NameError::TooLong);
    }
    match std::str::from_utf8(name) {
        Ok(name) if name.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(name),
        _ => Err(NameError::SpecialCharacters),
    }
}

/// The kind of Redis server that a port presents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A server without sharding, which also answers `SENTINEL`.
    #[default]
    Standalone,
    /// A node of Redis Cluster.
    Cluster,
    /// A Sentinel, which serves no data.
    Sentinel,
}

impl Mode {
    /// Returns the name in `INFO` and `HELLO`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Mode::Standalone => "standalone",
            Mode::Cluster => "cluster",
            Mode::Sentinel => "sentinel",
        }
    }
}

/// A command's number in the table; 0 for an unknown command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandNumber(pub(crate) u16);

impl CommandNumber {
    #[inline]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}
