//! Clients that watch keys on any node, resuming from their last position. They read at random
//! times, disconnect midway and resume on another node.
//!
//! They never write and have their own random number generator.

use std::collections::VecDeque;

use kvorum_core::Now;
use kvorum_protocol::{KeyChange, LogIndex, Response};
use kvorum_replica::Replica;
use kvorum_replica::watch::{Backpressure, Listeners, Target, WatchRequest};

use super::invariants::{Change, Mirror};
use super::{Event, World};
use crate::world::chance::Chance;
use crate::world::time::{MILLISECOND, SECOND, Time};
use crate::world::{Checked, Place, ensure};

/// The watched prefixes: all keys, one kind, or a single key.
const PREFIXES: [&str; 5] = ["", "k", "e", "k0", "e0"];

/// The mean times between two reads.
const PACES: [Time; 3] = [10 * MILLISECOND, 200 * MILLISECOND, 3 * SECOND];

/// The probabilities of disconnecting after a read. Some watchers outlast a long partition.
const CHURN: [f64; 3] = [0.0, 0.01, 0.1];

/// The number of events that a node buffers for a client.
const UNREAD_MAX: usize = 8;

/// The number of reads within which a watcher must catch up at the end.
const FINAL_READS: usize = 1000;

enum Notification {
    Changed { version: LogIndex, change: Change, is_last: bool },
    Progress(LogIndex),
    Behind(LogIndex),
}

/// A connection to one life of a node.
struct Link {
    place: Place,
    life: u32,
    id: u64,
    unread: VecDeque<Notification>,
    /// The node waits until the client has read.
    is_full: bool,
}

struct Watcher {
    pace: Time,
    /// The probability of disconnecting after a read.
    churn: f64,
    link: Option<Link>,
    mirror: Mirror,
}

pub struct Watchers {
    chance: Chance,
    watchers: Vec<Watcher>,
    /// How many connections they have had.
    links: u64,
    /// The size of each node's watch history.
    pub history_bytes: usize,
}

impl Watchers {
    pub fn new(seed: u64) -> Watchers {
        let mut chance = Chance::new(!seed);
        let watchers = (0..chance.below(6)).map(|_| {
            let prefix = chance.one_of(&PREFIXES).as_bytes().into();
            let target = Target { database: 0, is_whole_key: chance.happens(0.2), prefix };
            let (pace, churn) = (chance.one_of(&PACES), chance.one_of(&CHURN));
            Watcher { pace, churn, link: None, mirror: Mirror::new(target) }
        });
        let watchers = watchers.collect();
        let history_bytes = chance.one_of(&[0, 2 << 10, 16 << 10, 32 << 20]);
        Watchers { chance, watchers, links: 0, history_bytes }
    }

    /// Sends the events of the entries that a replica has applied.
    pub fn notify(&mut self, replica: &mut Replica, now: &Now) {
        let Watchers { chance, watchers, .. } = self;
        let left = if chance.happens(0.2) { chance.below(4) } else { usize::MAX };
        replica.watchers.listen(now.monotonic, &replica.node, &mut Links { watchers, left });
    }
}

/// The connections, for one turn of a node.
struct Links<'a> {
    watchers: &'a mut [Watcher],
    /// The remaining number of events in this turn.
    left: usize,
}

impl Links<'_> {
    /// Returns a connection, unless it is closed.
    fn find(&mut self, id: u64) -> Option<&mut Link> {
        let mut links = self.watchers.iter_mut().filter_map(|watcher| watcher.link.as_mut());
        links.find(|link| link.id == id)
    }
}

impl Listeners for Links<'_> {
    fn backpressure(&mut self, id: u64) -> Backpressure {
        if self.is_spent() {
            return Backpressure::NextTurn;
        }
        let Some(link) = self.find(id) else { return Backpressure::Open };
        link.is_full = link.unread.len() >= UNREAD_MAX;
        if link.is_full { Backpressure::Full } else { Backpressure::Open }
    }

    fn is_spent(&self) -> bool {
        self.left == 0
    }

    fn report_collection(&mut self, _: u64, _: u32, change: &KeyChange<'_>) {
        panic!("a watch of strings received {change:?}");
    }

    fn answer(&mut self, id: u64, _: u32, response: &Response<'_>) {
        self.left = self.left.saturating_sub(1);
        let notification = match response {
            Response::Changed(change) => Notification::Changed {
                version: change.version,
                change: Change::from(change),
                is_last: change.is_last,
            },
            Response::Progress { version } => Notification::Progress(*version),
            Response::Behind { from } => Notification::Behind(*from),
            other => unreachable!("no watch receives {other:?}"),
        };
        if let Some(link) = self.find(id) {
            link.unread.push_back(notification);
        }
    }
}

impl World {
    pub fn start_watchers(&mut self) {
        for number in 0..self.test.watchers.watchers.len() {
            self.after(0, Event::Watch(number));
        }
    }

    /// Lets a client read its events, and reconnect if necessary.
    pub fn watch(&mut self, number: usize) -> Checked {
        let Watchers { chance, watchers, .. } = &mut self.test.watchers;
        let delay = chance.wait(watchers[number].pace).max(MILLISECOND);
        let leaves = chance.happens(watchers[number].churn);
        // Events in flight may be lost when the connection closes.
        let count = if leaves { chance.below(UNREAD_MAX) } else { usize::MAX };
        if watchers[number].link.is_none() {
            let place = chance.below(self.machines.len());
            self.begin_watch(number, place);
        }
        self.after(delay, Event::Watch(number));
        self.read_events(number, count)?;
        if leaves {
            self.end_watch(number);
        }
        Ok(())
    }

    fn begin_watch(&mut self, number: usize, place: Place) {
        let machine = &mut self.machines[place];
        let Some(process) = machine.process.as_mut().filter(|_| machine.paused_until <= self.now)
        else {
            return;
        };
        let Watchers { chance, watchers, links, .. } = &mut self.test.watchers;
        let (keys, end) =
            (self.test.checks.ledger().effects().keys(), self.test.checks.ledger().end());
        let watcher = &mut watchers[number];
        // A new watcher lists the keys at some index.
        let mut is_chosen = true;
        if !watcher.mirror.has_begun() {
            is_chosen = chance.happens(0.7);
            let from = LogIndex(chance.between(0, end.0));
            watcher
                .mirror
                .list(keys, if is_chosen { from } else { process.replica.node.applied() });
        }
        *links += 1;
        let (from, target) = (watcher.mirror.position(), watcher.mirror.target().clone());
        let live = process.replica.watchers.open(&process.replica.node);
        let request = WatchRequest { connection: *links, tag: 0, target, with_collections: false };
        let begun = process.replica.watchers.begin(request, from, is_chosen, live);
        begun.expect("there is room for a few");
        let (life, unread) = (machine.life, VecDeque::new());
        watcher.link = Some(Link { place, life, id: *links, unread, is_full: false });
        let position = watcher.mirror.position();
        self.note("watch", || format!("w{number} watches at n{} from {position}", place + 1));
    }

    /// Reads up to `count` events.
    fn read_events(&mut self, number: usize, count: usize) -> Checked {
        let keys = self.test.checks.ledger().effects().keys();
        let watcher = &mut self.test.watchers.watchers[number];
        let Some(link) = &mut watcher.link else { return Ok(()) };
        for _ in 0..count.min(link.unread.len()) {
            match link.unread.pop_front().expect("it was counted") {
                Notification::Changed { version, change, is_last } => {
                    self.tally.watch_events += 1;
                    watcher.mirror.receive(keys, version, change, is_last)?;
                }
                Notification::Progress(version) => watcher.mirror.is_whole(keys, version)?,
                Notification::Behind(from) => {
                    let position = watcher.mirror.position();
                    ensure(from >= position, "a watch never goes back", || {
                        format!("w{number} is at {position}, and must resume after {from}")
                    })?;
                    // It lists the keys, and watches from there.
                    watcher.mirror.list(keys, from);
                    watcher.link = None;
                    return Ok(());
                }
            }
        }
        let machine = &mut self.machines[link.place];
        match &mut machine.process {
            Some(process) if machine.life == link.life => {
                if std::mem::take(&mut link.is_full) {
                    process.replica.watchers.resume(link.id);
                }
            }
            _ => self.end_watch(number),
        }
        Ok(())
    }

    /// Closes a connection, which loses its unread events.
    fn end_watch(&mut self, number: usize) {
        let watcher = &mut self.test.watchers.watchers[number];
        watcher.mirror.forget_part();
        let Some(link) = watcher.link.take() else { return };
        let machine = &mut self.machines[link.place];
        if let Some(process) = machine.process.as_mut().filter(|_| machine.life == link.life) {
            process.replica.watchers.forget(link.id);
        }
    }

    /// Checks that every watcher eventually receives all changes.
    pub fn check_watchers(&mut self) -> Checked {
        let end = self.test.checks.ledger().end();
        let places = (0..self.machines.len()).filter(|place| self.test.checks.is_member(*place));
        let places: Vec<Place> = places.collect();
        for number in 0..self.test.watchers.watchers.len() {
            // A removed node receives no more entries.
            let link = &self.test.watchers.watchers[number].link;
            if link.as_ref().is_some_and(|link| !places.contains(&link.place)) {
                self.end_watch(number);
            }
            for look in 0..FINAL_READS {
                let keys = self.test.checks.ledger().effects().keys();
                if self.test.watchers.watchers[number].mirror.lacks_nothing(keys, end).is_ok() {
                    break;
                }
                if self.test.watchers.watchers[number].link.is_none() {
                    self.begin_watch(number, places[look % places.len()]);
                }
                let Some(link) = &self.test.watchers.watchers[number].link else { continue };
                let now = self.clock(link.place);
                if let Some(process) = &mut self.machines[link.place].process {
                    self.test.watchers.notify(&mut process.replica, &now);
                }
                self.read_events(number, usize::MAX)?;
            }
            let keys = self.test.checks.ledger().effects().keys();
            self.test.watchers.watchers[number].mirror.lacks_nothing(keys, end)?;
        }
        Ok(())
    }
}
