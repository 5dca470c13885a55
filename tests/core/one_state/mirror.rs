//! A mirror built from one copy of the state plus the watch history always has the same keys,
//! however rarely it reads.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_core::state::history::{Position, Step};
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{Batch, Event, LogIndex, What};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{BOUNDS, SEEDS, draw};

/// The keys of one database, with their versions and values.
type Keys = BTreeMap<Vec<u8>, (LogIndex, Vec<u8>)>;

pub struct Mirror {
    databases: Vec<Keys>,
    position: Position,
}

/// Returns the strings of a database. Its history for watchers has no collections.
fn keys_of(state: &State, database: u8) -> Keys {
    let mut keys = Keys::new();
    state.store.database(state.metadata.db_index(database)).each(|item| {
        if item.is_string() {
            keys.insert(item.key().to_vec(), (item.version(), item.value().to_vec()));
        }
    });
    keys
}

/// Also has the keys that have expired, because an event will report their expiry or eviction.
fn listed(state: &State, database: u8) -> Keys {
    let due = state.store.expiry().due_items(state.store.time());
    let due = due.filter(|it| it.is_string() && it.database() == state.metadata.db_index(database));
    let due = due.map(|item| (item.key().to_vec(), (item.version(), Vec::new())));
    due.chain(keys_of(state, database)).collect()
}

impl Mirror {
    /// Lists everything, at `applied`.
    pub fn of(state: &State, applied: LogIndex) -> Mirror {
        let position = state.history.position(applied, applied).expect("the end is there");
        Mirror { databases: (0..DATABASES).map(|number| listed(state, number)).collect(), position }
    }

    /// Reads all available changes, and returns their number.
    pub fn read(&mut self, state: &State, applied: LogIndex) -> usize {
        let (mut replaced, mut count) = (Vec::new(), 0);
        let Mirror { databases, position } = self;
        loop {
            let delivered = position.delivered();
            let step = state.read_history(position, applied, |event| {
                assert!(event.version > delivered, "no event is delivered twice");
                count += 1;
                let Event { version, database, what } = *event;
                let keys = &mut databases[usize::from(database)];
                match what {
                    What::Set { key, value } => {
                        keys.insert(key.to_vec(), (version, value.to_vec()));
                    }
                    What::Deleted(key) | What::Evicted(key) => {
                        let gone = keys.remove(key);
                        assert!(gone.is_some() || replaced.contains(&database), "it was there");
                    }
                    What::Expired(key) => drop(keys.remove(key)),
                    What::Replaced => {
                        keys.clear();
                        replaced.push(database);
                    }
                }
            });
            match step {
                Step::Entry => {}
                Step::End => break,
                Step::Lost => panic!("all of it is kept"),
            }
        }
        for database in replaced {
            databases[usize::from(database)] = listed(state, database);
        }
        count
    }

    pub fn check(&self, state: &State, seed: u64) {
        for (number, keys) in (0..).zip(&self.databases) {
            let mut there = keys.clone();
            // These keys have expired, but no event has reported that yet.
            for item in state.store.expiry().due_items(state.store.time()) {
                if item.database() == state.metadata.db_index(number) {
                    there.remove(item.key());
                }
            }
            assert_eq!(there, keys_of(state, number), "log {seed}, database {number}");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_mirror_of_the_history_equals_the_state() {
        let mut delivered = 0;
        for seed in 0..SEEDS {
            let (log, _) = draw::log(seed);
            let rng = &mut SmallRng::seed_from_u64(seed);
            let mut state = State::new(seed, BOUNDS);
            state.history.set_bytes_max(usize::MAX);
            let mut mirrors: Vec<Mirror> = Vec::new();
            for batch in &log {
                let (first, time) = (batch.header().first_index, batch.header().log_time);
                state.history.follow(batch, first, BATCH_HEADER_BYTES);
                let mirrors = &mut mirrors;
                let _ = for_each_entry(
                    batch.bytes(),
                    BATCH_HEADER_BYTES,
                    first,
                    &mut state,
                    |state| &state.store,
                    |state, entry| {
                        apply(state, time, entry);
                        for mirror in mirrors.iter_mut() {
                            if rng.random_bool(0.3) {
                                delivered += mirror.read(state, entry.index);
                                mirror.check(state, seed);
                            }
                        }
                        if mirrors.len() < 5 && rng.random_bool(0.05) {
                            mirrors.push(Mirror::of(state, entry.index));
                        }
                        ControlFlow::Continue(())
                    },
                );
            }
        }
        assert!(delivered > 1000, "{delivered} events");
    }

    /// A reader never gets a partial history.
    #[test]
    fn a_reader_that_lags_beyond_the_history_is_lost() {
        let (log, _) = draw::log(1);
        let mut state = State::new(1, BOUNDS);
        state.history.set_bytes_max(4000);
        let mut first = None;
        let mut applied = LogIndex(0);
        for batch in &log {
            state.history.follow(batch, batch.header().first_index, BATCH_HEADER_BYTES);
            applied = batch.header().last_index();
            first = first.or_else(|| state.history.position(LogIndex(0), applied));
        }
        assert!(state.history.bytes() <= 4000 + log.last().unwrap().bytes().len());
        let mut first = first.expect("it began there");
        assert_eq!(state.read_history(&mut first, applied, |_| {}), Step::Lost);
        assert_eq!(state.history.position(LogIndex(0), applied), None);
        // The retained history is readable from its first entry.
        let oldest = (0..applied.0)
            .find(|delivered| state.history.position(LogIndex(*delivered), applied).is_some());
        let mut position = state.history.position(LogIndex(oldest.unwrap()), applied).unwrap();
        assert_eq!(state.read_history(&mut position, applied, |_| {}), Step::Entry);
        assert_eq!(position.delivered(), LogIndex(oldest.unwrap() + 1));
        // The state is replaced.
        let mut end = state.history.position(applied, applied).unwrap();
        state.history = state.history.restarted();
        assert_eq!(state.read_history(&mut end, applied, |_| {}), Step::Lost);
    }

    #[test]
    fn old_history_is_dropped() {
        let (log, _) = draw::log(1);
        let time = |batch: &Batch| batch.header().log_time.0;
        let last = log.last().unwrap();
        let ms = (time(last) - time(&log[0])) / 2;
        let mut state = State::new(1, BOUNDS);
        state.history.set_bytes_max(usize::MAX);
        state.history.set_ms_max(Some(ms));
        for batch in &log {
            state.history.follow(batch, batch.header().first_index, BATCH_HEADER_BYTES);
        }
        let kept = log.iter().find(|batch| time(last) - time(batch) <= ms).unwrap();
        let (first, applied) = (kept.header().first_index.0, last.header().last_index());
        assert!(first > 2, "all is young");
        assert!(state.history.position(LogIndex(first - 1), applied).is_some());
        assert_eq!(state.history.position(LogIndex(first - 2), applied), None);
    }
}
