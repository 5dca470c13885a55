//! Client-side caching (`CLIENT TRACKING`): sends invalidations to clients that cache values.
//!
//! A key is invalidated once, and again only after the client has reread it. An invalidation
//! follows the replies to all earlier requests, because a queued reply may hold the value from
//! before the change.

use std::collections::{HashMap, VecDeque};

use kvorum_commands::{Push, Tracking, TrackingMode};
use kvorum_protocol::{Event, LogIndex, Term, What};

use super::PushSender;
use super::tracking_table::{Reader, TrackingTable};
use crate::core::Node;
use crate::watch::{Index, Target};

/// A tracking client.
struct Tracker {
    tracking: Tracking,
    /// The `REDIRECT` target's connection.
    redirect: Option<u64>,
}

/// A write by a `NOLOOP` connection.
struct OwnWrite {
    version: LogIndex,
    /// The term of its admission. In a later term, another entry may have its index.
    term: Term,
    connection: u64,
    /// The connection's reads did not know this index, so they may have come after the write.
    is_forwarded: bool,
}

/// Tracking ignores the database number.
const ANY_DATABASE: u8 = 0;

fn keys_with(prefix: &[u8]) -> Target {
    Target { database: ANY_DATABASE, is_whole_key: false, prefix: prefix.into() }
}

/// All tracking clients.
#[derive(Default)]
pub struct Trackers {
    trackers: HashMap<u64, Tracker>,
    table: TrackingTable,
    /// The connections in `BCAST` mode, by prefix.
    prefixes: Index<u64>,
    /// In the order of their versions.
    own_writes: VecDeque<OwnWrite>,
    /// The last entry that replaced all keys of a database.
    replaced: LogIndex,
}

impl Trackers {
    /// Whether there are no tracking clients.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.trackers.is_empty()
    }

    /// Returns the number of tracking clients.
    pub fn len(&self) -> usize {
        self.trackers.len()
    }

    /// Returns the number of tracked keys.
    pub fn keys(&self) -> usize {
        self.table.len()
    }

    /// Enables tracking for a connection. Invalidations go to `redirect`, if given.
    pub fn add(&mut self, id: u64, tracking: Tracking, redirect: Option<u64>) {
        // Keep its tracked keys: it may still cache them.
        self.remove(id);
        if tracking.mode == TrackingMode::Broadcast {
            for prefix in &tracking.prefixes {
                self.prefixes.insert(&keys_with(prefix), id);
            }
        }
        self.trackers.insert(id, Tracker { tracking, redirect });
    }

    fn remove(&mut self, id: u64) {
        let Some(Tracker { tracking, .. }) = self.trackers.remove(&id) else { return };
        if tracking.mode == TrackingMode::Broadcast {
            for prefix in &tracking.prefixes {
                self.prefixes.remove_anywhere(&keys_with(prefix), id);
            }
        }
    }

    /// Disables tracking for a connection.
    pub fn disable(&mut self, id: u64) {
        self.remove(id);
        if self.trackers.is_empty() {
            self.table = TrackingTable::default();
            self.own_writes = VecDeque::new();
        }
    }

    /// Tracks a key that a connection reads after its write `last_write`. `None` means that the
    /// read is part of its next write.
    pub fn track(&mut self, id: u64, key: &[u8], last_write: Option<LogIndex>) {
        self.table.add(key, Reader { id, last_write: last_write.unwrap_or(LogIndex(u64::MAX)) });
    }

    /// Records a write by a `NOLOOP` connection.
    pub fn note_own_write(&mut self, connection: u64, version: LogIndex, term: Term) {
        self.push_own_write(OwnWrite { version, term, connection, is_forwarded: false });
    }

    /// Records a forwarded write that was just applied, if its connection has set `NOLOOP`.
    pub fn note_forwarded_write(&mut self, connection: u64, version: LogIndex, term: Term) {
        if self.trackers.get(&connection).is_some_and(|tracker| tracker.tracking.skips_own) {
            self.push_own_write(OwnWrite { version, term, connection, is_forwarded: true });
        }
    }

    fn push_own_write(&mut self, write: OwnWrite) {
        // Entries from an earlier term may have been replaced.
        while self.own_writes.pop_back_if(|last| last.version >= write.version).is_some() {}
        self.own_writes.push_back(write);
    }

    /// Sends the invalidations for an event.
    pub fn on_event(&mut self, event: &Event<'_>, node: &Node, sender: &mut PushSender<'_>) {
        if self.is_empty() {
            return;
        }
        let key = match event.what {
            What::Set { key, .. } | What::Deleted(key) => key,
            What::Expired(key) | What::Evicted(key) => key,
            // An entry that flushes several databases invalidates only once.
            What::Replaced if self.replaced == event.version => return,
            What::Replaced => {
                self.replaced = event.version;
                return self.on_gap(sender);
            }
        };
        while self.own_writes.pop_front_if(|first| first.version < event.version).is_some() {}
        let own = self.own_writes.front();
        let own = own.filter(|own| own.version == event.version);
        let own = own.filter(|own| own.term == node.status().term);
        let (writer, is_forwarded) =
            (own.map(|own| own.connection), own.is_some_and(|own| own.is_forwarded));
        for reader in self.table.remove(key) {
            if writer == Some(reader.id) && (is_forwarded || reader.last_write >= event.version) {
                // It may already cache the new value.
                self.table.add(key, reader);
            } else {
                self.invalidate(reader.id, Some(key), writer, sender);
            }
        }
        self.prefixes.each(ANY_DATABASE, key, |id| self.invalidate(id, Some(key), writer, sender));
    }

    /// Invalidates all keys.
    pub fn on_gap(&mut self, sender: &mut PushSender<'_>) {
        self.table = TrackingTable::default();
        self.trackers.keys().for_each(|id| self.invalidate(*id, None, None, sender));
    }

    /// Evicts tracked keys beyond the table's limits, and invalidates them at their readers.
    pub fn evict(&mut self, sender: &mut PushSender<'_>) {
        while let Some((key, readers)) = self.table.pop_excess() {
            readers.iter().for_each(|reader| self.invalidate(reader.id, Some(&key), None, sender));
        }
    }

    fn invalidate(
        &self,
        id: u64,
        key: Option<&[u8]>,
        writer: Option<u64>,
        sender: &mut PushSender<'_>,
    ) {
        let Some(Tracker { tracking, redirect }) = self.trackers.get(&id) else { return };
        if tracking.skips_own && writer == Some(id) {
            return;
        }
        match (tracking.redirect, *redirect) {
            (Some(_), Some(other)) if sender.is_open(other) => {
                sender.push(other, &Push::Invalid { key, is_redirected: true });
            }
            (Some(number), _) => sender.push(id, &Push::NobodyThere(number)),
            (None, _) => sender.push(id, &Push::Invalid { key, is_redirected: false }),
        }
    }
}
