//! The replicated state: all that applied entries have made, the same on every node that has
//! applied as many.
//!
//! [`apply`] executes the entries of the log on the [`store`] of the keys and on the clients'
//! [`sessions`], and says what came of each ([`outcome`]). The commands of a client reach it
//! through one [`door`], which also runs their [`scripts`] and keeps [`leases`]; [`charter`] has
//! what holds for all of it. [`digest`] hashes the state; [`snapshot`] says what it was at one
//! index, and [`history`] what the last entries did to it.

pub mod apply;
pub mod charter;
pub mod digest;
pub mod door;
pub mod history;
pub mod leases;
pub mod outcome;
pub mod replies;
pub mod scripts;
pub mod sessions;
pub mod settings;
pub mod snapshot;
pub mod store;

use std::cell::Cell;

use kvorum_protocol::resp::{Args, Slice};
use kvorum_protocol::{Event, LogIndex, LogTimeMs, cluster_version};

use crate::core::seeded::seeded;
use crate::core::state::charter::Charter;
use crate::core::state::door::View;
use crate::core::state::history::{History, Position, Step, Told};
use crate::core::state::replies::Replies;
use crate::core::state::scripts::Scripts;
use crate::core::state::sessions::{SessionBounds, Sessions};
use crate::core::state::store::{HashSecret, Item, KeyHash, Store};

/// What [`apply`](crate::core::state::apply::apply) changes, and nothing else does.
pub struct State {
    /// The keys and their values.
    pub store: Store,
    /// What is remembered so that a write which is sent again is not applied again.
    pub sessions: Sessions,
    /// What holds for all of it.
    pub charter: Charter,
    /// What commands of sessions have answered.
    pub replies: Replies,
    /// What the last entries did, for those who watch.
    pub history: History,
    /// What the entry that was applied last has answered, if it was a command.
    pub reply: Vec<u8>,
    /// Log time as a read is told it: it goes on between two entries.
    pub read_time: LogTimeMs,
    /// How many keys were removed since the start because they had ended.
    pub ended: u64,
    /// How many made room for others.
    pub evicted: u64,
    /// How much of a command is applied at once. While one [is midway](Slice::is_midway) the keys
    /// are those of no index, and its entry is to be applied again.
    pub slice: Slice,
    /// About how many keys entries have worked on since the start, beside one each.
    pub further_keys: u64,
    /// Room for the arguments of a command.
    args: Args,
    /// What runs scripts.
    pub(in crate::core) scripts: Scripts,
    /// For reads that ask for any key: the last random number.
    chance: Cell<u64>,
    /// The bug that it shall have.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<crate::core::seeded::Bug>,
}

impl State {
    /// The state before the first entry. `secret` keys the table.
    #[must_use]
    pub fn new(secret: impl Into<HashSecret>, bounds: SessionBounds) -> State {
        State::with_charter(Charter::default(), secret, bounds)
    }

    /// The same with another charter, for the keys and sessions of a snapshot.
    #[must_use]
    pub fn with_charter(
        charter: Charter,
        secret: impl Into<HashSecret>,
        bounds: SessionBounds,
    ) -> State {
        let mut store = Store::new(secret);
        if charter.version > cluster_version::OLDEST {
            store.keep_creation();
        }
        State {
            chance: Cell::new(store.hash(b"chance").as_number()),
            store,
            sessions: Sessions::new(bounds),
            charter,
            replies: Replies::default(),
            history: History::default(),
            reply: Vec::new(),
            read_time: LogTimeMs(0),
            ended: 0,
            evicted: 0,
            slice: Slice::WHOLE,
            further_keys: 0,
            args: Args::new(),
            scripts: Scripts::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// The state hash, which is kept up to date with every change.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.charter.hash(digest::state(self.store.digest(), self.sessions.digest()))
    }

    /// The same, summed up from nothing: it takes a walk over the whole state. It differs from
    /// [`hash`](State::hash) when memory was damaged.
    #[must_use]
    pub fn hash_from_scratch(&self) -> u64 {
        let (store, sessions) = (&self.store, &self.sessions);
        let contents = digest::state(store.digest_from_scratch(), sessions.digest_from_scratch());
        self.charter.hash(contents)
    }

    /// Bytes asked of the allocator: what `--memory-max` limits. The history has a limit of its
    /// own: a key that was just replaced must not count twice.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.store.bytes() + self.sessions.bytes() + self.replies.bytes()
    }

    /// Returns the step limit of scripts that is in force.
    #[must_use]
    pub fn script_steps_max(&self) -> i64 {
        scripts::steps_max(self.charter.version, &self.store)
    }

    /// How many steps scripts have taken on this state, those that only read among them.
    #[inline]
    #[must_use]
    pub fn script_steps(&self) -> u64 {
        self.scripts.steps_total()
    }

    /// The value of a key of database 0, with its version.
    #[inline]
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        self.get_hashed(self.store.hash(key), key)
    }

    /// The same with what [`Store::hash`] has answered for the key.
    #[inline]
    #[must_use]
    pub fn get_hashed(&self, hash: KeyHash, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        self.found(hash, key).map(|item| (item.version(), item.value()))
    }

    /// The item that a GET finds.
    #[inline]
    #[must_use]
    pub fn found(&self, hash: KeyHash, key: &[u8]) -> Option<&Item> {
        seeded!(self, EndsWithoutEntry && self.is_due(key), return None);
        let place = self.charter.places[0];
        self.store.read(if place == 0 { hash } else { self.store.hash_in(place, key) }, place, key)
    }

    /// The item of a key of database 0, with what [`Store::hash`] has answered for the key.
    #[inline]
    #[must_use]
    pub fn item_hashed(&self, hash: KeyHash, key: &[u8]) -> Option<&Item> {
        match self.charter.places[0] {
            0 => self.store.item_hashed(hash, 0, key),
            place => self.store.item(place, key),
        }
    }

    /// Tells what the next entry did to keys: see [`History::read`].
    pub fn read_history<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        mut each: impl FnMut(&Event<'a>),
    ) -> Step {
        self.read_whole_history(position, applied, |told| {
            if let Told::Event(event) = told {
                each(event);
            }
        })
    }

    /// The same with what it says beside.
    pub fn read_whole_history<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        each: impl FnMut(&Told<'a>),
    ) -> Step {
        let find = |database, key: &[u8]| {
            let item = self.store.item(self.charter.place(database), key)?;
            Some((item.version(), item.value()))
        };
        self.history.read(position, applied, find, each)
    }

    /// A database, to look at.
    #[must_use]
    pub fn view(&self, database: u8) -> View<'_> {
        // Steps of the golden ratio, mixed: no two reads in a row choose alike.
        let chance = self.chance.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.chance.set(chance);
        let chance = digest::mix(chance, chance.rotate_left(32) | 1);
        let time = self.store.time().max(self.read_time);
        self.scripts.begin(self.charter.version);
        View::new(&self.store, &self.charter, &self.scripts, database, time, chance)
    }
}
