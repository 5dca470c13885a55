//! The client library's guarantees against real processes, including servers that crash, stall,
//! send invalid replies or are unreachable.
//!
//! `KVORUM_COUNTERS_SECONDS=600 cargo test --test client library::counters` runs the counter test
//! for ten minutes.

mod calls;
mod collections;
mod commands;
mod counters;
mod errors;
mod failover;
mod hostile;
mod leases;
mod listing;
mod watching;

use std::time::Duration;

use kvorum::client::{Client, Options};

use crate::support::cluster::Cluster;

/// Far longer than any call takes.
const TIMEOUT: Duration = Duration::from_secs(30);

fn options() -> Options {
    Options { timeout: TIMEOUT, ..Options::default() }
}

/// Returns a client that has the addresses of all nodes.
fn connect(cluster: &Cluster) -> Client {
    connect_with(cluster, options())
}

fn connect_with(cluster: &Cluster, options: Options) -> Client {
    Client::connect(cluster.servers().split(','), options).expect("a server lives")
}

/// Returns a key's value as a number, or 0 if it is absent.
fn number(client: &Client, key: &str) -> u64 {
    let found = client.get(key).expect("a server answers");
    found.map_or(0, |found| {
        let text = String::from_utf8(found.value).expect("digits");
        text.parse().expect("a number")
    })
}
