//! Leases and locks whose clients run, wait, pause and crash.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use kvorum::client::{Check, Client, Command, LockOptions, LogIndex, SetOptions, Value};

use super::{connect, options};
use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::{PATIENCE, until};

const SECOND: Duration = Duration::from_secs(1);

fn client_of(server: &Server) -> Client {
    Client::connect([server.address()], options()).unwrap()
}

/// Waits until log time has advanced by a duration.
fn wait_log_time(client: &Client, time: Duration) {
    client.set_with("witness", "", SetOptions::default().ttl(time)).unwrap();
    until("time has passed", || client.get("witness").unwrap().is_none().then_some(()));
}

#[test]
fn leased_keys_exist_while_the_lease_is_held() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let lease = client.lease(SECOND).unwrap();
    let version = lease.set("service", "here").unwrap();
    client.transaction(&[], &[Command::set("other", "here"), lease.attach("other")]).unwrap();
    assert_eq!(client.get("service").unwrap().unwrap().version, version);
    // Longer than the TTL.
    wait_log_time(&client, SECOND * 5 / 2);
    assert!(!lease.is_lost() && lease.left() > SECOND / 4, "{:?}", lease.left());
    assert!(client.get("service").unwrap().is_some() && client.get("other").unwrap().is_some());
    lease.release().unwrap();
    assert!(client.get("service").unwrap().is_none() && client.get("other").unwrap().is_none());
}

#[test]
fn the_holder_is_notified_when_its_lease_ends() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let (lease, lock) = (client.lease(SECOND).unwrap(), client.lock("lock").unwrap());
    let notified = Arc::new(AtomicUsize::new(0));
    let count = |notified: &Arc<AtomicUsize>| {
        let notified = Arc::clone(notified);
        move || {
            notified.fetch_add(1, Ordering::Relaxed);
        }
    };
    lease.on_lost(count(&notified));
    client.command(&["LEASE", "REVOKE", &lease.id().to_string()]).unwrap();
    until("the holder is notified", || (notified.load(Ordering::Relaxed) == 1).then_some(()));
    assert!(lease.is_lost() && lease.left().is_zero() && !lock.is_lost());
    lease.on_lost(count(&notified));
    assert_eq!(notified.load(Ordering::Relaxed), 2, "a later callback runs immediately");
    assert!(lease.set("k", "v").is_err());
}

#[test]
fn a_lock_has_one_holder_at_a_time() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let lock = client.try_lock("lock").unwrap().expect("it is free");
    assert!(client.try_lock("lock").unwrap().is_none());
    let soon = LockOptions::default().wait(Duration::from_millis(100));
    assert!(client.lock_with("lock", soon).unwrap().is_none());
    assert!(lock.write(&[Command::set("k", "first")]).unwrap().is_some());
    let first = lock.token();
    drop(lock);
    let lock = client.lock("lock").unwrap();
    assert!(lock.token() > first, "tokens grow");
    let old = Check::created_by("lock", first);
    assert_eq!(client.transaction(&[old], &[Command::set("k", "late")]).unwrap(), None);
    assert_eq!(client.get("k").unwrap().unwrap().value, b"first");
}

/// Counts the live leases that were granted after an entry.
fn leases_after(client: &Client, entry: LogIndex) -> usize {
    let last = client.set("mark", "").unwrap();
    let ids = entry.0 + 1..last.0;
    let infos: Vec<_> = ids.map(|id| Command::new(&["LEASE", "INFO", &id.to_string()])).collect();
    let answers = client.transaction(&[], &infos).unwrap().unwrap();
    answers.iter().filter(|answer| **answer != Value::Null).count()
}

mod slow {
    use super::*;

    /// All clients wait concurrently, and none is skipped.
    #[test]
    fn a_hundred_clients_acquire_a_lock_in_order() {
        const COUNT: usize = 100;
        let server = Server::start(&[]);
        let client = client_of(&server);
        let first = client.lock("lock").unwrap();
        let served = Mutex::new(Vec::new());
        let is_inside = AtomicBool::new(false);
        thread::scope(|scope| {
            for number in 0..COUNT {
                let (own, served, is_inside) = (client.clone(), &served, &is_inside);
                scope.spawn(move || {
                    let lock = own.lock("lock").unwrap();
                    assert!(!is_inside.swap(true, Ordering::SeqCst), "two have it");
                    served.lock().unwrap().push((number, lock.token()));
                    is_inside.store(false, Ordering::SeqCst);
                });
                // The next client starts once this one is queued.
                until("it waits", || (leases_after(&client, first.token()) > number).then_some(()));
            }
            drop(first);
        });
        let served = served.into_inner().unwrap();
        assert!(served.iter().map(|(number, _)| *number).eq(0..COUNT), "{served:?}");
        assert!(served.is_sorted_by(|one, other| one.1 < other.1), "tokens grow");
    }

    #[test]
    fn leases_survive_an_outage_longer_than_their_ttl() {
        let mut cluster = Cluster::start(3);
        let client = connect(&cluster);
        let lease = client.lease(SECOND).unwrap();
        lease.set("service", "here").unwrap();
        let lock = client.lock_with("leader", LockOptions::default().ttl(SECOND).value("me"));
        let lock = lock.unwrap().expect("it is free");
        let (notify, notified) = channel();
        lock.on_lost(move || notify.send(()).expect("the test listens"));
        let ids: Vec<usize> = cluster.running().collect();
        ids.iter().for_each(|id| cluster.kill(*id));
        notified.recv_timeout(PATIENCE).expect("nobody knows whether another one has the lock");
        assert!(lock.is_lost() && !lease.is_lost());
        let began = Instant::now();
        until("it would have ended", || (began.elapsed() > 2 * SECOND).then_some(()));
        ids.iter().for_each(|id| cluster.start_node(*id));
        cluster.leader();
        assert_eq!(client.get("service").unwrap().unwrap().value, b"here");
        assert_eq!(client.elected("leader").unwrap().unwrap().version, lock.token());
        until("the lock is renewed", || (!lock.is_lost()).then_some(()));
        wait_log_time(&client, 2 * SECOND);
        assert!(!lease.is_lost() && client.get("service").unwrap().is_some());
        assert!(lock.write(&[Command::set("k", "v")]).unwrap().is_some());
    }

    #[test]
    fn a_registry_of_100_000_keys_on_10_000_leases_renews_in_few_entries() {
        const TTL: Duration = Duration::from_secs(10);
        let server = Server::start(&["--fsync", "never"]);
        let client = client_of(&server);
        let register = |service: usize| {
            let lease = client.lease(TTL).unwrap();
            let keys = (0..10).map(|number| format!("services/{service}/{number}"));
            let writes = keys.flat_map(|key| [Command::set(&key, "here"), lease.attach(&key)]);
            client.transaction(&[], &writes.collect::<Vec<_>>()).unwrap();
            lease
        };
        let leases: Vec<_> = (0..10_000).map(register).collect();
        let version = || client.set("mark", "").unwrap().0;
        let before = version();
        wait_log_time(&client, TTL + SECOND);
        let entries = version() - before;
        assert!(entries < 200, "{entries} entries for 30,000 renewals");
        assert!(leases.iter().all(|lease| !lease.is_lost()));
        assert_eq!(client.list("services/").count(), 100_000);
        leases.into_iter().for_each(|lease| lease.release().unwrap());
        assert_eq!(client.list("services/").count(), 0);
    }
}
