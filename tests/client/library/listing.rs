//! Ordered, paginated listing during concurrent writes and server crashes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use kvorum::client::{Client, Options, ReadFrom};

use super::{connect_with, options};
use crate::support::cluster::Cluster;
use crate::support::server::Server;

/// Stores keys, each with a neighbour that may be created and deleted concurrently.
fn fill(client: &Client, keys: u32) {
    for first in (0..keys).step_by(10_000) {
        let numbers = first..keys.min(first + 10_000);
        let pairs: Vec<_> = numbers.map(|number| (key(number), number.to_string())).collect();
        client.set_many(&pairs).unwrap();
    }
}

fn key(number: u32) -> String {
    format!("item/{number:08}/stays")
}

#[test]
fn every_key_is_listed_once_and_in_order_while_servers_die() {
    let mut cluster = Cluster::start(3);
    let client = connect_with(&cluster, Options { read_from: ReadFrom::Random, ..options() });
    fill(&client, 20_000);
    client.set("other", "v").unwrap();
    let mut listed = client.list("item/");
    let mut expected = 0..20_000;
    for number in expected.by_ref().take(10_000) {
        let (found, versioned) = listed.next().expect("there are more").unwrap();
        assert_eq!(found, key(number).into_bytes());
        assert_eq!(versioned.value, number.to_string().into_bytes());
        assert!(versioned.version.0 > 0);
    }
    let leader = cluster.leader();
    cluster.kill(leader);
    for number in expected {
        assert_eq!(listed.next().expect("there are more").unwrap().0, key(number).into_bytes());
    }
    assert!(listed.next().is_none() && listed.next().is_none());
    assert_eq!(client.list_keys("item/").map(Result::unwrap).count(), 20_000);
    assert_eq!(client.list_keys("nothing").count(), 0);
}

/// A page ends at 1 MiB, but a single value may be larger.
#[test]
fn large_values_are_listed_one_per_page() {
    let server = Server::start(&[]);
    let client = Client::connect([server.address()], options()).unwrap();
    let values: BTreeMap<Vec<u8>, Vec<u8>> = (0..6u8)
        .map(|number| (vec![number], vec![number; 700_000 * usize::from(number)]))
        .collect();
    for (key, value) in &values {
        client.set(key, value).unwrap();
    }
    let listed = client.list("").map(|found| found.map(|(key, found)| (key, found.value)));
    assert_eq!(listed.collect::<Result<BTreeMap<_, _>, _>>().unwrap(), values);
}

mod slow {
    use super::*;

    /// The first listing builds the index, and the later ones only read pages, on one connection.
    #[test]
    fn a_long_listing_does_not_block_other_calls() {
        const KEYS: u32 = 300_000;
        let server = Server::start(&["--fsync", "never"]);
        let options = Options { connections_max: 1, ..options() };
        let client = Client::connect([server.address()], options).unwrap();
        fill(&client, KEYS);
        let is_over = AtomicBool::new(false);
        let mut waits = thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let (mut waits, mut number) = (Vec::new(), 0);
                while !is_over.load(Ordering::Relaxed) {
                    let comes = format!("item/{:08}/comes", number % KEYS);
                    let began = Instant::now();
                    client.set(&comes, "v").unwrap();
                    client.set(key(number % KEYS), "another").unwrap();
                    client.delete(&comes).unwrap();
                    waits.push(began.elapsed() / 3);
                    number = number.wrapping_add(7919);
                }
                waits
            });
            for _ in 0..3 {
                let keys = client.list("item/").map(|found| found.unwrap().0);
                let stay = keys.filter(|key| key.ends_with(b"stays"));
                assert!(stay.eq((0..KEYS).map(|number| key(number).into_bytes())));
            }
            is_over.store(true, Ordering::Relaxed);
            writer.join().unwrap()
        });
        waits.sort_unstable();
        let slow = waits[waits.len() * 99 / 100];
        println!("{} rounds; 99 %: {slow:?}, longest: {:?}", waits.len(), waits.last().unwrap());
        // If each listing blocked the client, there would be only three rounds.
        assert!(waits.len() > 100, "only {} rounds", waits.len());
    }
}
