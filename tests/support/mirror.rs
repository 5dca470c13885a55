//! A local copy of some keys, maintained by a watch during concurrent writes.
//!
//! The same keys are also listed repeatedly, each time at one log index. The copy must match the
//! listing at that index.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kvorum_client::{Client, LogIndex, Options, SetOptions, Value, Watch, WatchEvent, WatchFrom};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{PATIENCE, SetOnDrop, until};

/// The prefix of keys with a TTL, which listings omit slightly before the log removes them.
const ENDING: &str = "m:ending:";

type Keys = BTreeMap<Vec<u8>, (LogIndex, Vec<u8>)>;

/// The statistics of a run.
#[derive(Debug, Default)]
pub struct MirrorStats {
    /// The number of events received.
    pub events: usize,
    /// The number of resets.
    pub resets: usize,
    /// Listings that were compared.
    pub compared: usize,
}

/// Mirrors keys of the cluster at `servers` while `play` runs.
///
/// # Panics
/// If the mirror differs from a listing.
pub fn mirror_during(servers: &str, play: impl FnOnce()) -> MirrorStats {
    let connect = || {
        let options = Options { timeout: PATIENCE, ..Options::default() };
        Client::connect(servers.split(','), options).expect("a server lives")
    };
    let is_over = AtomicBool::new(false);
    // The index that the watch must reach, or 0 until it is known.
    let end = AtomicU64::new(0);
    thread::scope(|scope| {
        let (is_over, end, connect) = (&is_over, &end, &connect);
        let over = SetOnDrop(is_over);
        let watcher = scope.spawn(move || {
            let watch = connect().watch_from("m:", WatchFrom::AllKeys);
            watch_until(watch.expect("it makes sense"), end)
        });
        for seed in 0..2 {
            scope.spawn(move || write(&connect(), seed, is_over));
        }
        let lister = scope.spawn(move || {
            let (client, mut listings) = (connect(), Vec::new());
            while !is_over.load(Ordering::Relaxed) {
                listings.push(list(&client));
            }
            listings
        });
        play();
        drop(over);
        let mut listings = lister.join().expect("it lists");
        let client = connect();
        let last = until("all that end have ended", || {
            client.set("m:last", "").expect("a leader serves");
            let listing = list(&client);
            let is_ending = |key: &Vec<u8>| key.starts_with(ENDING.as_bytes());
            (!listing.1.keys().any(is_ending)).then_some(listing)
        });
        end.store(last.0.0, Ordering::Relaxed);
        listings.push(last);
        compare(&watcher.join().expect("it watches"), &listings)
    })
}

/// Collects events up to the final progress mark.
fn watch_until(mut watch: Watch, end: &AtomicU64) -> Vec<WatchEvent> {
    let mut events = Vec::new();
    loop {
        let event = watch.wait(PATIENCE).expect("only servers fail").expect("something happens");
        let end = end.load(Ordering::Relaxed);
        let is_end =
            matches!(event, WatchEvent::Progress { version } if end > 0 && version.0 >= end);
        events.push(event);
        if is_end {
            return events;
        }
    }
}

/// Makes all kinds of changes until it is stopped.
fn write(client: &Client, seed: u64, is_over: &AtomicBool) {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        count += 1;
        let value = format!("{seed}.{count}");
        let [one, two, three] = ["a", "b", "c"].map(|kind| {
            let number = rng.random_range(0..60);
            format!("m:{kind}{number}")
        });
        match rng.random_range(0..8) {
            0..4 => drop(client.set(one, value).expect("a leader serves")),
            4 => drop(client.delete_many(&[one, two]).expect("a leader serves")),
            5 => {
                let pairs = [(&one, &value), (&two, &value), (&three, &value)];
                client.set_many(&pairs).expect("a leader serves");
            }
            6 => drop(client.command(&["APPEND", &one, &value]).expect("a leader serves")),
            _ => {
                let ttl = SetOptions::default().ttl(Duration::from_millis(count % 200 + 1));
                let key = format!("{ENDING}{}", count % 20);
                client.set_with(key, value, ttl).expect("a leader serves");
            }
        }
    }
}

/// All keys as they are at one point of the log.
fn list(client: &Client) -> (LogIndex, Keys) {
    let words = ["LIST", "m:", "WITHVALUES"];
    let Ok(Value::Array(reply)) = client.command(&words) else { panic!("no list") };
    let index = |value: &Value| LogIndex(value.as_integer().expect("a number").unsigned_abs());
    assert_eq!(reply[0], Value::Integer(0), "there is more than a page");
    let found = reply[2..].chunks(3).map(|found| {
        let bytes = |value: &Value| value.as_bytes().expect("bytes").to_vec();
        (bytes(&found[0]), (index(&found[1]), bytes(&found[2])))
    });
    (index(&reply[1]), found.collect())
}

/// Replays the events, and compares the result with each listing.
fn compare(events: &[WatchEvent], listings: &[(LogIndex, Keys)]) -> MirrorStats {
    let (mut stats, mut keys) = (MirrorStats::default(), Keys::new());
    let end = listings.last().expect("there is one");
    let mut listings = listings.iter().peekable();
    // Whether the mirror is complete, and its index.
    let (mut is_whole, mut last) = (false, LogIndex(0));
    // One entry may both expire a key and set it.
    let mut of_last: Vec<(&[u8], bool)> = Vec::new();
    for event in events {
        stats.events += 1;
        let (key, version, value) = match event {
            WatchEvent::Set { key, version, value } => (key, *version, Some(value)),
            WatchEvent::Deleted { key, version } => (key, *version, None),
            WatchEvent::Expired { key, version } => (key, *version, None),
            WatchEvent::Reset => {
                stats.resets += 1;
                (is_whole, keys) = (false, Keys::new());
                continue;
            }
            WatchEvent::Progress { version } => {
                while let Some((at, there)) = listings.next_if(|(at, _)| at <= version) {
                    if is_whole && *at >= last {
                        assert_same(*at, &keys, there);
                        stats.compared += 1;
                    }
                }
                (is_whole, last) = (true, *version);
                of_last.clear();
                continue;
            }
            other => panic!("{other:?}"),
        };
        if is_whole {
            while let Some((at, there)) = listings.next_if(|(at, _)| *at < version) {
                if *at >= last {
                    assert_same(*at, &keys, there);
                    stats.compared += 1;
                }
            }
            assert!(version >= last, "{event:?} comes after {last}");
            if version > last {
                of_last.clear();
            }
            let what = (&key[..], value.is_some());
            assert!(!of_last.contains(&what), "{event:?} comes twice");
            of_last.push(what);
            last = version;
        }
        match value {
            Some(value) => drop(keys.insert(key.clone(), (version, value.clone()))),
            None => drop(keys.remove(key)),
        }
    }
    assert!(is_whole && listings.next().is_none(), "it ends too early");
    assert_eq!(keys, end.1, "at the end");
    stats
}

#[track_caller]
fn assert_same(at: LogIndex, keys: &Keys, there: &Keys) {
    let is_lasting = |key: &Vec<u8>| !key.starts_with(ENDING.as_bytes());
    let lasting = |keys: &Keys| -> Keys {
        keys.iter()
            .filter(|(key, _)| is_lasting(key))
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect()
    };
    assert_eq!(lasting(keys), lasting(there), "at {at}");
    for (key, found) in there {
        assert_eq!(keys.get(key), Some(found), "{} at {at}", key.escape_ascii());
    }
}
