//! From nothing to many keys, each insert timed: no growth of the table may stop the world.
//!
//! The slowest inserts are not the table's. They are the first to touch a huge page that
//! [`kvorum::allocator`] has not touched ahead, or the machine has stopped the thread.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use kvorum::core::state::store::Store;
use kvorum_protocol::LogIndex;
use rustix::time::{ClockId, clock_gettime};

use super::{VALUE, numbered};

const GOAL_NS: u128 = 1_000_000;

/// Inserts `keys` keys of 16 bytes with values of 100, and prints what that took.
pub fn run(keys: u64) {
    let resident_before = resident_bytes();
    let mut store = Store::new(1);
    let began = Instant::now();
    let mut wall = histogram();
    let mut cpu = histogram();
    kvorum::allocator::start_prefaulting();
    let (mut wall_at, mut cpu_at) = (Instant::now(), thread_cpu_ns());
    let mut slow = Vec::new();
    for number in 0..keys {
        store.set(LogIndex(number + 1), &numbered(number), &VALUE);
        let (wall_now, cpu_now) = (Instant::now(), thread_cpu_ns());
        let wall_ns = wall_now.duration_since(wall_at).as_nanos();
        wall.saturating_record(u64::try_from(wall_ns).unwrap_or(u64::MAX));
        cpu.saturating_record(cpu_now - cpu_at);
        if wall_ns > GOAL_NS {
            slow.push((number, wall_ns / 1000));
        }
        (wall_at, cpu_at) = (wall_now, cpu_now);
    }
    println!("{keys} inserts of 16 + 100 bytes, each with the reading of two clocks");
    print("elapsed, with what else the machine did", &wall);
    print("of this thread's processor time", &cpu);
    println!("  over 1 ms, as (insert, us): {slow:?}");
    println!(
        "  a loop that only reads the clock, for as long: {:?} us",
        stalls_us(began.elapsed())
    );
    let keys = store.len().max(1);
    println!(
        "{} resident and {} counted bytes a key",
        (resident_bytes() - resident_before) / keys,
        store.bytes() / keys
    );
}

/// The times over the goal for which the machine stops a thread that does nothing.
fn stalls_us(length: Duration) -> Vec<u128> {
    let mut last = Instant::now();
    let end = last + length;
    let times = std::iter::repeat_with(Instant::now).take_while(|now| *now < end);
    let gaps = times.map(|now| now - std::mem::replace(&mut last, now));
    gaps.filter(|gap| gap.as_nanos() > GOAL_NS).map(|gap| gap.as_micros()).collect()
}

/// Of nanoseconds, up to ten seconds.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 10_000_000_000, 3).expect("good bounds")
}

fn print(what: &str, histogram: &Histogram<u64>) {
    let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0;
    println!(
        "  p50 {:.2}  p99 {:.2}  p99.99 {:.1}  p99.9999 {:.1}  max {:.1} us {what}",
        at(0.5),
        at(0.99),
        at(0.9999),
        at(0.999_999),
        at(1.0),
    );
}

fn thread_cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (seconds, nanos) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
    seconds * 1_000_000_000 + nanos
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux has it");
    let pages = statm.split(' ').nth(1).expect("the second figure is the resident set");
    pages.parse::<usize>().expect("a number") * rustix::param::page_size()
}
