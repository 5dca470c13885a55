//! Times each insert into a growing store, to check that no table resize causes a long pause.

use std::time::Instant;

use hdrhistogram::Histogram;
use kvorum_core::state::store::Store;
use kvorum_protocol::LogIndex;

use super::pauses::Steps;
use super::{VALUE, numbered};

/// Inserts `keys` keys of 16 bytes with values of 100, and prints the cost.
pub fn run(keys: u64, steps: &mut Steps) {
    let resident_before = resident_bytes();
    kvorum_server::allocator::start();
    let (mut store, mut times) = (Store::new(1), histogram());
    let mut last = Instant::now();
    for number in 0..keys {
        store.set(LogIndex(number + 1), &numbered(number), &VALUE);
        let now = Instant::now();
        let took = now - std::mem::replace(&mut last, now);
        times.saturating_record(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
        steps.add(took);
    }
    let [p50, p99, p9999] = [0.5, 0.99, 0.9999].map(|at| times.value_at_quantile(at) as f64 / 1e3);
    println!("{keys} inserts of 16 + 100 bytes: p50 {p50:.2}  p99 {p99:.2}  p99.99 {p9999:.1} us");
    let keys = store.len().max(1);
    println!(
        "{} resident and {} counted bytes a key",
        (resident_bytes() - resident_before) / keys,
        store.bytes() / keys
    );
}

/// Of nanoseconds, up to ten seconds.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 10_000_000_000, 3).expect("good bounds")
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux has it");
    let pages = statm.split(' ').nth(1).expect("the second figure is the resident set");
    pages.parse::<usize>().expect("a number") * rustix::param::page_size()
}
