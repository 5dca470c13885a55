//! Checks watch histories under faults, for the guarantees that etcd's robustness tests check.
//!
//! Each write also creates a journal key that describes it. A final Range of the journal thus gives
//! the whole history without a watch, including the writes whose outcome was unknown. Each response
//! must continue that history exactly where its stream stands, which implies these guarantees:
//!
//! | guarantee | meaning |
//! |---|---|
//! | ordered, unique | Events arrive in the order of their revisions, and only once. |
//! | reliable | No event is missing, unless the watch ends with a compaction. |
//! | atomic | The events of one revision are in one response. |
//! | resumable | A watch begins at its start revision, on any node. |
//! | `prev_kv` | Each event has the value that it has replaced. |
//! | bookmarkable | No header or progress notification is ahead of the events. |
//!
//! A seed determines the faults and the requests, but not their timing. `KVORUM_ETCD_SEEDS` sets
//! the number of seeds.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::{Client, Error, Options};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use crate::harness::{Kvorum, Unary as _, bytes, delete, get_from, put, txn};
use crate::support::{SetOnDrop, until};

const WRITERS: u64 = 3;

/// The start and the end of the range of each watcher.
const RANGES: [(&str, &str); 4] =
    [("a", "z"), ("key/", "key0"), ("key/", "key/3"), ("key/0", "key/1")];

/// The revisions that are written before, and during, each fault.
const REVISIONS_PER_STEP: i64 = 100;

/// The time after which a client suspects that its node is paused.
const TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Terminate,
    Pause,
    KillAll,
}

/// The state that the threads of one run share.
#[derive(Default)]
struct Run {
    endpoints: Vec<String>,
    /// The journal key of each acknowledged write, by its revision.
    acknowledged: Mutex<Vec<(i64, Bytes)>>,
    /// The next revision of each watcher.
    positions: [AtomicI64; RANGES.len()],
    stops_writers: AtomicBool,
    stops_watchers: AtomicBool,
}

/// One watch, and the responses that it has received.
#[derive(Clone)]
struct Stream {
    request: WatchCreateRequest,
    responses: Vec<WatchResponse>,
}

/// Returns the operations of a write: its journal key, a put, and a put or a delete of another key.
fn operations(journal_key: &str, plan: u8) -> [Operation; 3] {
    let [first, second] = [plan % 5, (plan % 5 + 1 + plan / 5 % 4) % 5].map(|n| format!("key/{n}"));
    let last = match plan < 128 {
        true => Operation::Put(put(&second, journal_key)),
        false => Operation::DeleteRange(delete(&second)),
    };
    let journal = put(journal_key, &plan.to_string());
    [Operation::Put(journal), Operation::Put(put(&first, journal_key)), last]
}

impl Run {
    fn connect(&self, random: &mut StdRng) -> Client {
        let options = Options { timeout: TIMEOUT, ..Options::default() };
        until("a node accepts", || Client::connect(self.endpoints.choose(random)?, &options).ok())
    }

    fn revision(&self) -> i64 {
        self.acknowledged.lock().unwrap().last().map_or(1, |(revision, _)| *revision)
    }

    fn write(&self, writer: u64, mut random: StdRng) {
        let mut client = self.connect(&mut random);
        for number in (0..u64::MAX).take_while(|_| !self.stops_writers.load(Relaxed)) {
            let key = format!("log/{writer}/{number}");
            match txn(operations(&key, random.random())).try_send(&client) {
                Ok(TxnResponse { header, .. }) => {
                    self.acknowledged.lock().unwrap().push((header.unwrap().revision, bytes(&key)));
                }
                Err(_) => client = self.connect(&mut random),
            }
        }
    }

    /// Follows a range, and resumes on a random node after each error and at random times.
    fn watch(&self, watcher: usize, mut random: StdRng) -> Vec<Stream> {
        let (mut streams, mut next, (key, end)) = (Vec::new(), 1, RANGES[watcher]);
        while !self.stops_watchers.load(Relaxed) {
            if random.random_bool(0.2) {
                next = (next - random.random_range(0..REVISIONS_PER_STEP)).max(1);
            }
            let request = WatchCreateRequest {
                key: bytes(key),
                range_end: bytes(end),
                start_revision: next,
                prev_kv: true,
                progress_notify: true,
                ..WatchCreateRequest::default()
            };
            let client = self.connect(&mut random);
            let Ok(mut call) = client.open("/etcdserverpb.Watch/Watch") else { continue };
            let mut action = Some(WatchAction::Create(request.clone()));
            let mut responses = Vec::new();
            while !self.stops_watchers.load(Relaxed) && !random.random_bool(0.01) {
                let progress = WatchAction::Progress(WatchProgressRequest {});
                if let Some(action) = action.take().or(random.random_bool(0.2).then_some(progress))
                {
                    call.send(&WatchRequest { request: Some(action) }).unwrap();
                }
                let response: WatchResponse = match call.receive() {
                    Ok(response) => response.expect("a watch never ends with the status OK"),
                    Err(Error::TimedOut) if random.random_bool(0.9) => {
                        action = Some(WatchAction::Progress(WatchProgressRequest {}));
                        continue;
                    }
                    Err(_) => break,
                };
                next = next.max(header(&response) + 1).max(response.compact_revision);
                self.positions[watcher].store(next, Relaxed);
                responses.push(response);
                if responses.last().is_some_and(|it| it.canceled) {
                    break;
                }
            }
            streams.push(Stream { request, responses });
        }
        streams
    }

    /// Waits for more writes, and compacts at a recent revision.
    fn advance(&self, random: &mut StdRng) {
        let goal = self.revision() + REVISIONS_PER_STEP;
        until("the writers continue", || (self.revision() >= goal).then_some(()));
        let revision = goal - random.random_range(0..REVISIONS_PER_STEP / 2);
        let request = CompactionRequest { revision, physical: random.random() };
        until("the history is compacted", || match request.try_send(&self.connect(random)) {
            Err(error) if !error.is(kvorum_etcd::Error::Compacted) => None,
            _ => Some(()),
        });
    }

    fn inject_faults(&self, kvorum: &mut Kvorum, random: &mut StdRng) {
        let kinds = [Fault::Kill, Fault::Terminate, Fault::Pause, Fault::Pause, Fault::KillAll];
        let mut faults: Vec<_> = kinds.iter().flat_map(|it| [(*it, 0), (*it, 1)]).collect();
        faults.shuffle(random);
        for (fault, distance) in faults {
            self.advance(random);
            let leader = kvorum.cluster.leader();
            let node = (leader - 1 + distance) % 3 + 1;
            println!("revision {}: {fault:?} node {node}, leader {leader}", self.revision());
            match fault {
                Fault::Kill => kvorum.cluster.kill(node),
                Fault::Terminate => drop(kvorum.cluster.terminate(node)),
                Fault::Pause => kvorum.cluster.pause(node),
                Fault::KillAll => {
                    (1..=3).for_each(|id| kvorum.cluster.kill(id));
                    (1..=3).filter(|id| *id != node).for_each(|id| kvorum.cluster.start_node(id));
                }
            }
            self.advance(random);
            match fault {
                Fault::Pause => kvorum.cluster.resume(node),
                _ => kvorum.cluster.start_node(node),
            }
        }
    }
}

fn header(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

/// Replays the journal in `stored`, checks that it leads to `stored`, and returns its events.
fn replay(stored: &[KeyValue], acknowledged: &[(i64, Bytes)]) -> Vec<Event> {
    let mut journal: Vec<_> = stored.iter().filter(|kv| kv.key.starts_with(b"log/")).collect();
    journal.sort_by_key(|kv| kv.mod_revision);
    for (revision, key) in acknowledged {
        let entry = journal.get(usize::try_from(revision - 2).unwrap());
        assert_eq!(entry.map(|kv| &kv.key), Some(key), "the write of revision {revision}");
    }
    let (mut keys, mut events) = (BTreeMap::<Bytes, KeyValue>::new(), Vec::new());
    for (mod_revision, entry) in (2..).zip(journal) {
        let [name, plan] = [&entry.key, &entry.value].map(|it| str::from_utf8(it).unwrap());
        for operation in operations(name, plan.parse().unwrap()) {
            let mut kv = KeyValue { mod_revision, ..KeyValue::default() };
            let (kind, prev_kv) = match operation {
                Operation::Put(PutRequest { key, value, .. }) => {
                    let old = keys.get(&key);
                    kv.create_revision = old.map_or(mod_revision, |old| old.create_revision);
                    kv.version = old.map_or(1, |old| old.version + 1);
                    (kv.key, kv.value) = (key.clone(), value);
                    (EventType::Put, keys.insert(key, kv.clone()))
                }
                Operation::DeleteRange(DeleteRangeRequest { key, .. }) => {
                    let Some(old) = keys.remove(&key) else { continue };
                    kv.key = key;
                    (EventType::Delete, Some(old))
                }
                _ => unreachable!("writers only put and delete"),
            };
            events.push(Event { kind: kind.into(), kv: Some(kv), prev_kv });
        }
    }
    assert!(keys.values().eq(stored), "the stored keys differ from their journal");
    events
}

impl Stream {
    /// Checks that each response has exactly the events up to the revision in its header.
    fn check(&self, history: &[Event]) -> Result<(), String> {
        let WatchCreateRequest { key, range_end, start_revision, .. } = &self.request;
        let mut next = *start_revision;
        for response in &self.responses {
            let [from, to] = [next, next.max(header(response) + 1)]
                .map(|limit| history.partition_point(|event| revision(event) < limit));
            let is_watched = |it: &&Event| (key..range_end).contains(&&it.kv.as_ref().unwrap().key);
            let expected: Vec<_> = history[from..to].iter().filter(is_watched).collect();
            let is_in_order = match response {
                WatchResponse { canceled: true, .. } => response.compact_revision > next,
                WatchResponse { created: true, .. } => true,
                _ => header(response) + 1 >= next,
            };
            if !is_in_order || !response.events.iter().eq(expected.iter().copied()) {
                let request = &self.request;
                return Err(format!("{request:?} at {next}:\n{response:?}\nexpected {expected:?}"));
            }
            next = next.max(header(response) + 1);
        }
        Ok(())
    }
}

/// Asserts that the check finds a lost, a repeated and a swapped event, and a lost `prev_kv`.
fn check_the_check(streams: &[Stream], history: &[Event]) {
    let suits = |it: &WatchResponse| it.events.len() > 1 && it.events[1].prev_kv.is_some();
    let found = streams.iter().find_map(|it| Some((it, it.responses.iter().position(suits)?)));
    let (stream, at) = found.unwrap();
    let defects: [fn(&mut Vec<Event>); 5] = [
        Vec::clear,
        |events| drop(events.pop()),
        |events| events.push(events[0].clone()),
        |events| events.swap(0, 1),
        |events| events[1].prev_kv = None,
    ];
    for defect in defects {
        let mut stream = stream.clone();
        defect(&mut stream.responses[at].events);
        assert!(stream.check(history).is_err());
    }
}

fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    // Frequent snapshots make some nodes catch up from a snapshot instead of the log.
    let mut kvorum = Kvorum::prepare(3, &["--snapshot-log-bytes-min=64kb"]);
    kvorum.start_all();
    let run = &Run { endpoints: kvorum.endpoints.clone(), ..Run::default() };
    let streams: Vec<Stream> = thread::scope(|scope| {
        let _stop = (SetOnDrop(&run.stops_writers), SetOnDrop(&run.stops_watchers));
        for writer in 0..WRITERS {
            let random = StdRng::seed_from_u64(random.random());
            scope.spawn(move || run.write(writer, random));
        }
        let watchers: [_; RANGES.len()] = std::array::from_fn(|watcher| {
            let random = StdRng::seed_from_u64(random.random());
            scope.spawn(move || run.watch(watcher, random))
        });
        run.inject_faults(&mut kvorum, &mut random);
        run.stops_writers.store(true, Relaxed);
        let last = run.revision();
        for position in &run.positions {
            until("the watcher catches up", || (position.load(Relaxed) > last).then_some(()));
        }
        run.stops_watchers.store(true, Relaxed);
        watchers.into_iter().flat_map(|watcher| watcher.join().unwrap()).collect()
    });

    let stored = until("a read succeeds", || get_from("a").try_send(&kvorum.client(1)).ok());
    let history = replay(&stored.kvs, &run.acknowledged.lock().unwrap());
    for stream in &streams {
        stream.check(&history).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    check_the_check(&streams, &history);
    let responses = || streams.iter().flat_map(|stream| &stream.responses);
    let events: usize = responses().map(|it| it.events.len()).sum();
    let notifications = responses().filter(|it| it.events.is_empty() && it.watch_id < 0).count();
    let compacted = responses().filter(|it| it.canceled).count();
    let counts = format!("{events} events, {notifications} notifications, {compacted} compacted");
    println!("seed {seed}: {} writes, {} streams, {counts}", run.revision(), streams.len());
    // Watchers that only ever skip compacted revisions would prove nothing.
    assert!(events > history.len() / 2 && notifications > 0, "{counts}");
}

mod slow {
    use super::*;

    #[test]
    fn watch_histories_are_complete_under_faults() {
        let seeds = std::env::var("KVORUM_ETCD_SEEDS").map_or(1, |count| count.parse().unwrap());
        (0..seeds).for_each(run);
    }
}
