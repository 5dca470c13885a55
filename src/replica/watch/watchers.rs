//! Delivers key events to watches, each at its own pace.
//!
//! A live (up-to-date) watch is looked up by the changed key. A watch that starts at an old
//! version, or whose client is slow, lags: it reads the history itself, one slice per turn, until
//! it is live. So a slow client costs no memory. If the history has dropped its position, the watch
//! is notified and ends.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;
use kvorum_core::{Instant, Node};
use kvorum_protocol::limits::{WATCH_BYTES_MAX, WATCHES_PER_CONNECTION_MAX};
use kvorum_protocol::{LogIndex, Response, What};
use kvorum_state::history::{Notification, Position, Step};
use slab::Slab;

use crate::watch::events::{Change, Marker};
use crate::watch::index::{Index, Target};
use crate::watch::progress::Progress;
use crate::watch::{Backpressure, Listeners};

/// Entries that lagging watches read per turn, in total and each. An irrelevant entry takes 20 ns.
const TURN_ENTRIES: usize = 16_384;
const SLICE_ENTRIES: usize = 4096;

/// Lagging watches served per turn.
const TURN_WATCHES: usize = 1024;

/// Approximate memory per watch, including table entries but not its prefix.
const WATCH_BYTES: usize = 256;

/// The limit that prevents another watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TooMany {
    /// The connection's limit on the number of watches.
    OfConnection,
    /// The node's memory limit for all watches.
    OfNode,
}

/// A client's request for a watch.
#[derive(Debug)]
pub struct WatchRequest {
    /// The id of the client's connection.
    pub connection: u64,
    /// The request tag, which all responses carry.
    pub tag: u32,
    /// The keys to watch.
    pub target: Target,
    /// Whether the watch reports collections in addition to strings.
    pub with_collections: bool,
}

/// An active watch.
struct Watch {
    connection: u64,
    /// The request tag, which all its responses carry.
    tag: u32,
    target: Target,
    with_collections: bool,
    state: State,
    /// The last entry delivered while the watch was live.
    delivered: LogIndex,
    /// The version of the last progress notification.
    confirmed: LogIndex,
    /// The position of its last matching event within the entry being delivered.
    last_event: usize,
}

impl Watch {
    /// Whether the watch reports the type of key that has changed.
    fn reports(&self, change: &Change<'_>) -> bool {
        self.with_collections || !change.is_collection
    }

    /// Sends another response to the watch request.
    fn answer(&self, response: &Response<'_>, listeners: &mut impl Listeners) {
        listeners.answer(self.connection, self.tag, response);
    }
}

/// Whether a watch is live or lagging.
enum State {
    /// Live, but skips entries up to `from`. `slot` is its position among the watches of its
    /// target.
    Live { from: LogIndex, slot: usize },
    /// Lagging. `is_paused` means paused until the client reads its output.
    Lagging { at: ResumeAt, is_paused: bool },
}

/// The position from which a lagging watch resumes.
#[derive(Clone, Copy)]
enum ResumeAt {
    /// After this entry, if the history still holds it.
    Entry(LogIndex),
    At(Position),
}

/// All watches of this node's clients.
#[derive(Default)]
pub struct Watchers {
    /// History position already sent to live watches. Meaningless while there are no watches.
    live: Option<Position>,
    watches: Slab<Watch>,
    by_connection: HashMap<u64, Vec<usize>, RandomState>,
    /// Live watches.
    index: Index<usize>,
    /// Lagging watches that are not paused.
    lagging: BTreeSet<usize>,
    /// The round-robin cursor in `lagging`.
    next: usize,
    progress: Progress,
    /// Approximate memory of all watches.
    bytes: usize,
    /// Scratch buffer for the watches that match an event.
    found: Vec<usize>,
}

impl Watchers {
    /// Whether there are no watches.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    /// Returns the number of watches.
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Returns their approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a connection has a watch.
    pub fn has(&self, connection: u64) -> bool {
        self.by_connection.contains_key(&connection)
    }

    /// Prepares for a new watch, which sees entries applied from now on. Returns the last index
    /// sent to live watches.
    pub fn open(&mut self, node: &Node) -> LogIndex {
        node.state().history.expect_watches();
        node.state().history.set_watched(true);
        let live =
            self.live.filter(|_| !self.is_empty()).unwrap_or_else(|| node.replicated().here());
        self.live = Some(live);
        live.delivered()
    }

    /// Starts a watch on the entries after `from`: the applied index, unless the client chose a
    /// version (`is_chosen`). `live` is the last index sent to live watches.
    ///
    /// # Errors
    /// A watch limit is reached.
    pub fn begin(
        &mut self,
        request: WatchRequest,
        from: LogIndex,
        is_chosen: bool,
        live: LogIndex,
    ) -> Result<(), TooMany> {
        let WatchRequest { connection, tag, target, with_collections } = request;
        let bytes = WATCH_BYTES + 2 * target.prefix.len();
        if self.bytes + bytes > WATCH_BYTES_MAX {
            return Err(TooMany::OfNode);
        }
        let own = self.by_connection.entry(connection).or_default();
        if own.len() == WATCHES_PER_CONNECTION_MAX {
            return Err(TooMany::OfConnection);
        }
        self.bytes += bytes;
        let state = State::Lagging { at: ResumeAt::Entry(from), is_paused: false };
        let confirmed = if is_chosen { LogIndex(0) } else { from };
        let watch = Watch {
            connection,
            tag,
            target,
            with_collections,
            state,
            delivered: from,
            confirmed,
            last_event: 0,
        };
        let id = self.watches.insert(watch);
        own.push(id);
        if from > live || !is_chosen {
            self.set_live(id, from);
        } else {
            self.lagging.insert(id);
        }
        Ok(())
    }

    /// Ends the watches that a connection has under this tag.
    pub fn end(&mut self, connection: u64, tag: u32) {
        let own = self.by_connection.get(&connection).into_iter().flatten();
        let ended: Vec<usize> = own.copied().filter(|id| self.watches[*id].tag == tag).collect();
        ended.into_iter().for_each(|id| self.remove(id));
    }

    /// Ends all watches of a closed connection.
    pub fn forget(&mut self, connection: u64) {
        for id in self.by_connection.remove(&connection).unwrap_or_default() {
            self.take(id);
        }
    }

    /// Ends a watch.
    fn remove(&mut self, id: usize) {
        let connection = self.take(id).connection;
        let own = self.by_connection.get_mut(&connection).expect("it has this watch");
        own.retain(|other| *other != id);
        if own.is_empty() {
            self.by_connection.remove(&connection);
        }
    }

    /// Removes a watch everywhere except from its connection's list.
    fn take(&mut self, id: usize) -> Watch {
        self.unlink(id);
        let watch = self.watches.remove(id);
        self.bytes -= WATCH_BYTES + 2 * watch.target.prefix.len();
        watch
    }

    /// Removes a watch from the live index or the lagging set.
    fn unlink(&mut self, id: usize) {
        let State::Live { slot, .. } = self.watches[id].state else {
            self.lagging.remove(&id);
            return;
        };
        if let Some(moved) = self.index.remove(&self.watches[id].target, slot) {
            match &mut self.watches[moved].state {
                State::Live { slot: moved_slot, .. } => *moved_slot = slot,
                State::Lagging { .. } => unreachable!("it was in the index"),
            }
        }
    }

    /// Makes a watch live for entries after `from`.
    fn set_live(&mut self, id: usize, from: LogIndex) {
        self.unlink(id);
        let watch = &mut self.watches[id];
        watch.state = State::Live { from, slot: self.index.insert(&watch.target, id) };
    }

    /// Makes a watch lag, so that it reads the history from `at`.
    fn set_lagging(&mut self, id: usize, at: ResumeAt, is_paused: bool) {
        self.unlink(id);
        self.watches[id].state = State::Lagging { at, is_paused };
        if !is_paused {
            self.lagging.insert(id);
        }
    }

    /// Calls `set_lagging` for each live watch that is due to see `version` and matches `matches`.
    fn set_all_lagging(
        &mut self,
        version: LogIndex,
        at: ResumeAt,
        matches: impl Fn(&Target) -> bool,
    ) {
        let is_affected = |watch: &Watch| {
            matches!(watch.state, State::Live { from, .. } if from < version)
                && matches(&watch.target)
        };
        let all = self.watches.iter().filter(|(_, watch)| is_affected(watch));
        let all: Vec<usize> = all.map(|(id, _)| id).collect();
        all.into_iter().for_each(|id| self.set_lagging(id, at, false));
    }

    /// Makes the live watches of a key read the entry `version` themselves, and so find its gap.
    fn skip(&mut self, version: LogIndex, database: u8, key: &[u8], before: &Position) {
        let mut found = Vec::new();
        self.index.each(database, key, |id| found.push(id));
        for id in found {
            if matches!(self.watches[id].state, State::Live { from, .. } if from < version) {
                self.set_lagging(id, ResumeAt::At(*before), false);
            }
        }
    }

    /// Handles the loss of the history after `last_sent`. `applied` is the last applied index.
    fn on_history_lost(&mut self, last_sent: LogIndex, applied: LogIndex) {
        self.set_all_lagging(applied, ResumeAt::Entry(last_sent), |_| true);
    }

    /// Ends the watches that have waited for a version in the gap between two entries, if a power
    /// failure has lost that version.
    #[cold]
    fn cancel_lost(
        &mut self,
        node: &Node,
        before: LogIndex,
        after: LogIndex,
        listeners: &mut impl Listeners,
    ) {
        let is_lost = |watch: &Watch| {
            matches!(watch.state, State::Live { from, .. }
                if before < from && from < after && node.replicated().position(from).is_none())
        };
        let lost = self.watches.iter().filter(|(_, watch)| is_lost(watch));
        for id in lost.map(|(id, _)| id).collect::<Vec<_>>() {
            self.cancel(id, after, listeners);
        }
    }

    /// Resumes a connection's paused watches after its client has read.
    pub fn resume(&mut self, connection: u64) {
        for id in self.by_connection.get(&connection).into_iter().flatten() {
            if let State::Lagging { is_paused, .. } = &mut self.watches[*id].state {
                *is_paused = false;
                self.lagging.insert(*id);
            }
        }
    }

    /// Sends the events of the entries applied since the last call.
    pub fn listen(&mut self, now: Instant, node: &Node, listeners: &mut impl Listeners) {
        node.state().history.set_watched(!self.is_empty());
        let Some(mut live) = self.live.filter(|_| !self.is_empty()) else { return };
        let (mut events, mut gaps) = (Vec::new(), Vec::new());
        loop {
            node.replicated().skip_sets(&mut live, |key| self.index.has(0, key));
            let before = live;
            events.clear();
            let mut handover = None;
            let wants = |database, key: &[u8]| self.index.has(database, key);
            let step = node.replicated().read_whole_history(&mut live, wants, |item| match *item {
                Notification::Handover(encoded) => handover = Some(encoded),
                Notification::Skipped { version, database, key } => {
                    gaps.push((version, database, key))
                }
                _ => events.extend(Change::of(item)),
            });
            for (version, database, key) in gaps.drain(..) {
                self.skip(version, database, key, &before);
            }
            if live.delivered() > before.delivered().next() {
                self.cancel_lost(node, before.delivered(), live.delivered(), listeners);
            }
            match step {
                // A watch under backpressure resumes from `before` later.
                Step::Entry => self.send_entry(&events, &before, listeners),
                Step::End => break,
                Step::Lost => {
                    self.on_history_lost(before.delivered(), node.applied());
                    live = node.replicated().here();
                }
            }
            if let Some(encoded) = handover {
                self.hand_over_live(Marker { version: live.delivered(), encoded }, node, listeners);
            }
        }
        self.live = Some(live);
        self.catch_up(node, live.delivered(), listeners);
        self.send_progress(
            now,
            live.delivered(),
            node.replicated().has_reported_expiry(),
            listeners,
        );
    }

    /// Sends one entry's events to the live watches.
    #[inline]
    fn send_entry(
        &mut self,
        events: &[Change<'_>],
        before: &Position,
        listeners: &mut impl Listeners,
    ) {
        match events {
            [] => return,
            [change] if change.event.what != What::Replaced => {
                return self.send_event(change, |_| true, before, listeners);
            }
            _ => {}
        }
        for event in events.iter().map(|it| it.event).filter(|event| event.what == What::Replaced) {
            // These watches find the replacement in the history and end, a slice per turn.
            let matches = |target: &Target| target.database == event.database;
            self.set_all_lagging(event.version, ResumeAt::At(*before), matches);
        }
        for (number, change) in events.iter().enumerate() {
            let Some(key) = change.event.what.key() else { continue };
            self.index.each(change.event.database, key, |id| {
                if self.watches[id].reports(change) {
                    self.watches[id].last_event = number;
                }
            });
        }
        for (number, change) in events.iter().enumerate() {
            self.send_event(change, |watch| watch.last_event == number, before, listeners);
        }
    }

    /// Sends one event. `is_last` returns whether it is a watch's last event of the entry.
    fn send_event(
        &mut self,
        change: &Change<'_>,
        is_last: impl Fn(&Watch) -> bool,
        before: &Position,
        listeners: &mut impl Listeners,
    ) {
        let event = &change.event;
        let Some(key) = event.what.key() else { return };
        let mut found = std::mem::take(&mut self.found);
        self.index.each(event.database, key, |id| found.push(id));
        for id in found.drain(..) {
            let watch = &mut self.watches[id];
            if matches!(watch.state, State::Live { from, .. } if from >= event.version)
                || !watch.reports(change)
            {
                continue;
            }
            // Backpressure applies only between entries, so that an entry is never split.
            if watch.delivered != event.version {
                match listeners.backpressure(watch.connection) {
                    Backpressure::Open => watch.delivered = event.version,
                    backpressure => {
                        self.set_lagging(
                            id,
                            ResumeAt::At(*before),
                            backpressure == Backpressure::Full,
                        );
                        continue;
                    }
                }
            }
            change.send(watch.connection, watch.tag, is_last(watch), listeners);
        }
        self.found = found;
    }

    /// Passes a handover to the live watches. It is rare, and so ignores backpressure.
    #[cold]
    fn hand_over_live(&mut self, marker: Marker<'_>, node: &Node, listeners: &mut impl Listeners) {
        let is_due =
            |it: &Watch| matches!(it.state, State::Live { from, .. } if from < marker.version);
        let all = self.watches.iter().filter(|(_, watch)| is_due(watch));
        for id in all.map(|(id, _)| id).collect::<Vec<_>>() {
            self.hand_over(id, marker, node, listeners);
        }
    }

    /// Passes a handover to one watch. Returns whether the watch has ended.
    fn hand_over(
        &mut self,
        id: usize,
        marker: Marker<'_>,
        node: &Node,
        listeners: &mut impl Listeners,
    ) -> bool {
        let Watch { connection, tag, ref target, delivered, .. } = self.watches[id];
        let has_ended = marker.send(connection, tag, target, delivered, node, listeners);
        if has_ended {
            self.remove(id);
        }
        has_ended
    }

    /// Advances lagging watches toward `live`.
    fn catch_up(&mut self, node: &Node, live: LogIndex, listeners: &mut impl Listeners) {
        let mut entries_left = TURN_ENTRIES;
        let turn = self.lagging.range(self.next..).chain(self.lagging.range(..self.next));
        let turn: Vec<usize> = turn.copied().take(TURN_WATCHES).collect();
        for id in turn {
            if entries_left == 0 || listeners.is_spent() {
                break;
            }
            self.next = id + 1;
            self.advance(id, node, live, &mut entries_left, listeners);
        }
    }

    /// Advances one lagging watch by a slice.
    fn advance(
        &mut self,
        id: usize,
        node: &Node,
        live: LogIndex,
        entries_left: &mut usize,
        listeners: &mut impl Listeners,
    ) {
        let watch = &self.watches[id];
        let (connection, tag) = (watch.connection, watch.tag);
        let position = match watch.state {
            State::Lagging { at: ResumeAt::At(position), .. } => Some(position),
            State::Lagging { at: ResumeAt::Entry(from), .. } => node.replicated().position(from),
            State::Live { .. } => unreachable!("the watch is in the lagging set"),
        };
        let Some(mut position) = position else { return self.cancel(id, live, listeners) };
        let mut events = Vec::new();
        for _ in 0..SLICE_ENTRIES.min(*entries_left) {
            *entries_left -= 1;
            let before = position;
            events.clear();
            let (mut is_replaced, mut has_gap, mut handover) = (false, false, None);
            let (watch, target) = (&self.watches[id], &self.watches[id].target);
            let wants = |database, key: &[u8]| target.contains(database, key);
            let step = node.replicated().read_whole_history(&mut position, wants, |item| {
                if let Notification::Skipped { database, key, .. } = *item {
                    has_gap |= target.contains(database, key);
                } else if let Notification::Handover(encoded) = *item {
                    handover = Some(encoded);
                }
                let Some(change) = Change::of(item).filter(|it| watch.reports(it)) else { return };
                match change.event.what.key() {
                    None => is_replaced |= change.event.database == target.database,
                    Some(key) if target.contains(change.event.database, key) => events.push(change),
                    Some(_) => {}
                }
            });
            match step {
                Step::Lost => return self.cancel(id, live, listeners),
                Step::Entry if has_gap => return self.cancel(id, live, listeners),
                Step::Entry if is_replaced => {
                    return self.cancel(id, position.delivered(), listeners);
                }
                Step::Entry if events.is_empty() => {}
                Step::Entry => {
                    let backpressure = listeners.backpressure(connection);
                    if backpressure != Backpressure::Open {
                        return self.set_lagging(
                            id,
                            ResumeAt::At(before),
                            backpressure == Backpressure::Full,
                        );
                    }
                    for (number, change) in (1..).zip(&events) {
                        change.send(connection, tag, number == events.len(), listeners);
                    }
                }
                Step::End => {
                    assert_eq!(position.delivered(), live, "both have read to the same end");
                    self.progress.schedule(id);
                    return self.set_live(id, live);
                }
            }
            let marker = handover.map(|encoded| Marker { version: position.delivered(), encoded });
            if marker.is_some_and(|marker| self.hand_over(id, marker, node, listeners)) {
                return;
            }
        }
        self.set_lagging(id, ResumeAt::At(position), false);
    }

    /// Ends a watch, and notifies the client that a new one can start after `from`.
    fn cancel(&mut self, id: usize, from: LogIndex, listeners: &mut impl Listeners) {
        self.watches[id].answer(&Response::Behind { from }, listeners);
        self.remove(id);
    }

    /// Periodically sends progress notifications for `live` to live watches. Holds them back while
    /// an expired key is not yet removed through the log.
    fn send_progress(
        &mut self,
        now: Instant,
        live: LogIndex,
        is_complete: bool,
        listeners: &mut impl Listeners,
    ) {
        let watches = &mut self.watches;
        self.progress.send(now, live, is_complete, watches.capacity(), |id| {
            let Some(watch) = watches.get_mut(id) else { return false };
            let is_live = matches!(watch.state, State::Live { from, .. } if from <= live);
            if !is_live
                || watch.confirmed == live
                || listeners.backpressure(watch.connection) != Backpressure::Open
            {
                return false;
            }
            watch.confirmed = live;
            watch.answer(&Response::Progress { version: live }, listeners);
            true
        });
    }

    /// Returns the next timer deadline.
    #[inline]
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match &self.live {
            Some(_) if !self.lagging.is_empty() => Instant(0),
            Some(live) if !self.is_empty() => self.progress.deadline(live.delivered()),
            _ => Instant::NEVER,
        }
    }
}
