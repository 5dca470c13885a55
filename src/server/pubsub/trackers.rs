//! Client-side caching (`CLIENT TRACKING`): sends invalidations to clients that cache values.
//!
//! A key is invalidated once, and again only after the client has reread it. An invalidation
//! follows the replies to all earlier requests, because a queued reply may hold the value from
//! before the change.

use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Bound;

use kvorum_commands::acl::User;
use kvorum_commands::{Push, ScriptCalls, Tracking, TrackingMode, each_read_key};
use kvorum_core::Node;
use kvorum_protocol::{Event, LogIndex, Read, Request, Term, What};
use kvorum_replica::watch::{Index, Target};

use super::Recipients;
use super::tracking_table::{Reader, TrackingTable};

/// Broadcast invalidations are sent early when their keys have this many bytes.
const BROADCAST_BYTES_SOFT: usize = 256 << 10;

/// A tracking client.
struct Tracker {
    tracking: Tracking,
    /// The `REDIRECT` target's connection.
    redirect: Option<u64>,
    /// Whether the keys that its scripts read are tracked.
    tracks_scripts: bool,
}

impl Tracker {
    /// Returns the prefix that a key matches. A client's prefixes do not overlap.
    fn prefix_of(&self, key: &[u8]) -> Option<&[u8]> {
        let mut before =
            self.tracking.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().map(|prefix| &**prefix)
    }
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
    /// The changed keys that `BCAST` connections have yet to receive, and their size.
    broadcasts: Vec<(u64, Box<[u8]>)>,
    broadcast_bytes: usize,
    /// Connections whose scripts have made too many calls to track their keys.
    overflowed: Vec<u64>,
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

    /// Returns the number of pairs of a tracked key and its reader.
    pub fn items(&self) -> usize {
        self.table.items()
    }

    /// Returns the number of distinct `BCAST` prefixes.
    pub fn prefixes(&self) -> usize {
        let prefixes = self.trackers.values().flat_map(|tracker| &tracker.tracking.prefixes);
        prefixes.collect::<HashSet<_>>().len()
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
        self.trackers.insert(id, Tracker { tracking, redirect, tracks_scripts: false });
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

    /// Sets whether the keys that a connection's scripts read from now on are tracked.
    pub fn track_scripts(&mut self, id: u64, is_tracked: bool) {
        self.trackers.entry(id).and_modify(|tracker| tracker.tracks_scripts = is_tracked);
    }

    /// Tracks the keys that the scripts of a connection's request have read.
    pub fn track_script_reads(&mut self, id: u64, calls: &ScriptCalls) {
        if !self.trackers.get(&id).is_some_and(|tracker| tracker.tracks_scripts) {
            return;
        }
        if calls.is_truncated() {
            return self.overflowed.push(id);
        }
        for call in calls.iter() {
            each_read_key(&Request::Read(Read::Call(call)), &mut |key| self.track(id, key, None));
        }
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
    pub fn on_event(&mut self, event: &Event<'_>, node: &Node, sender: &mut impl Recipients) {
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
        let is_own = |id, tracking: &Tracking| tracking.skips_own && writer == Some(id);
        let may_read = |user: &User| user.may_read(event.database, key);
        for reader in self.table.remove(key) {
            let Some(Tracker { tracking, .. }) = self.trackers.get(&reader.id) else { continue };
            let may_have_new_value =
                writer == Some(reader.id) && (is_forwarded || reader.last_write >= event.version);
            // A client that may not read this key has read its namesake in another database.
            if may_have_new_value || !sender.passes(reader.id, may_read) {
                self.table.add(key, reader);
            } else if !is_own(reader.id, tracking) && tracking.mode != TrackingMode::Broadcast {
                self.invalidate(reader.id, Some(&[key]), sender);
            }
        }
        self.prefixes.each(ANY_DATABASE, key, |id| {
            if !is_own(id, &self.trackers[&id].tracking) && sender.passes(id, may_read) {
                self.broadcasts.push((id, key.into()));
                self.broadcast_bytes += size_of::<(u64, Box<[u8]>)>() + key.len();
            }
        });
        if self.broadcast_bytes > BROADCAST_BYTES_SOFT {
            self.send_broadcasts(sender);
        }
    }

    /// Sends the changed keys to the `BCAST` connections, in one message for each prefix.
    pub fn send_broadcasts(&mut self, sender: &mut impl Recipients) {
        let mut changed = std::mem::take(&mut self.broadcasts);
        self.broadcast_bytes = 0;
        changed.sort_unstable();
        changed.dedup();
        let group = |(id, key): &(u64, Box<[u8]>)| (*id, self.trackers[id].prefix_of(key));
        for group in changed.chunk_by(|one, other| group(one) == group(other)) {
            let keys: Vec<&[u8]> = group.iter().map(|(_, key)| &**key).collect();
            self.invalidate(group[0].0, Some(&keys), sender);
        }
    }

    /// Invalidates all keys.
    pub fn on_gap(&mut self, sender: &mut impl Recipients) {
        self.send_broadcasts(sender);
        self.table = TrackingTable::default();
        self.trackers.keys().for_each(|id| self.invalidate(*id, None, sender));
    }

    /// Invalidates the keys that exceed the table's limits, or that could not be added to it.
    pub fn evict(&mut self, keys_max: usize, sender: &mut impl Recipients) {
        while let Some((key, readers)) = self.table.pop_excess(keys_max) {
            readers.iter().for_each(|reader| self.invalidate(reader.id, Some(&[&key]), sender));
        }
        while let Some(id) = self.overflowed.pop() {
            self.invalidate(id, None, sender);
        }
    }

    fn invalidate(&self, id: u64, keys: Option<&[&[u8]]>, sender: &mut impl Recipients) {
        let Some(Tracker { tracking, redirect, .. }) = self.trackers.get(&id) else { return };
        match (tracking.redirect, *redirect) {
            (Some(_), Some(other)) if sender.is_open(other) => {
                sender.push(other, &Push::Invalid { keys, is_redirected: true });
            }
            (Some(number), _) => sender.push(id, &Push::NobodyThere(number)),
            (None, _) => sender.push(id, &Push::Invalid { keys, is_redirected: false }),
        }
    }
}
