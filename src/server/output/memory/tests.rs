//! Runs [`OutputMemory`] with modeled responses, clients and disk stalls.

use std::ops::Range;

use kvorum_consul::SLICE_BYTES;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MIB: usize = 1 << 20;
const LIMIT: usize = 80 * MIB;

/// Requests whose connections are indexes of `sizes`. A turn takes a millisecond.
#[derive(Default)]
struct Model {
    memory: OutputMemory,
    cached_bytes: Option<usize>,
    turn: u64,
    /// The sizes of the responses.
    sizes: Vec<usize>,
    unread: usize,
    /// The clients read so many bytes in each turn.
    rate: usize,
    /// In these turns, the slices of request 0 wait for the disk.
    stall: Range<u64>,
}

impl Model {
    fn new(mebibytes: &[usize], rate: usize) -> Model {
        let mut model = Model {
            sizes: mebibytes.iter().map(|it| it * MIB).collect(),
            rate,
            ..Model::default()
        };
        (0..mebibytes.len() as u64).for_each(|id| _ = model.memory.add(id, None, SLICE_BYTES));
        model
    }

    /// Makes all requests clients of one blocking query.
    fn share_query(&mut self) {
        self.memory.entries.values_mut().for_each(|it| it.variant = Some(String::new()));
    }

    fn evict(&mut self, mebibytes: usize) {
        self.memory.note_eviction(mebibytes * MIB);
    }

    /// Adds a request with an exact estimate.
    fn add_estimated(&mut self, mebibytes: usize) {
        let id = self.sizes.len() as u64;
        self.sizes.push(mebibytes * MIB);
        let ticket = self.memory.add(id, None, SLICE_BYTES);
        self.memory.estimate(ticket, mebibytes * MIB);
    }

    /// Returns the requests that have completed, and those that have timed out.
    fn run(&mut self, turns: usize) -> (Vec<u64>, Vec<u64>) {
        let (mut completed, mut failed, memory) = (Vec::new(), Vec::new(), &mut self.memory);
        let step = memory.element_bytes_max.max(SLICE_BYTES);
        for _ in 0..turns {
            let (used, mut woken) = (memory.bytes + self.unread, Vec::new());
            assert!(used <= LIMIT + memory.element_bytes_max, "{used} for {:?}", self.sizes);
            self.turn += 1;
            let now = Instant::default().after(Duration::from_millis(self.turn));
            memory.advance(now, used, LIMIT, &|variant| variant.and(self.cached_bytes), &mut woken);
            self.unread = self.unread.saturating_sub(self.rate);
            woken.extend((self.turn == self.stall.end).then_some(0));
            for id in woken {
                let entry = memory.entries.iter().find(|(_, it)| it.connection == id);
                let Some((&ticket, &Entry { grant, bytes, .. })) = entry else { continue };
                let size = self.sizes[usize::try_from(id).unwrap()];
                match grant {
                    Grant::Waiting => {}
                    Grant::Preempted => memory.wait(ticket, 0, SLICE_BYTES),
                    Grant::Active { .. } if id == 0 && self.stall.contains(&self.turn) => {}
                    Grant::Active { cached: None, .. } if bytes + step < size => {
                        memory.wait(ticket, bytes + step, SLICE_BYTES)
                    }
                    Grant::Active { .. } => {
                        memory.remove(ticket);
                        completed.push(id);
                        self.unread += size;
                    }
                    Grant::TimedOut => {
                        memory.remove(ticket);
                        failed.push(id);
                    }
                }
            }
        }
        (completed, failed)
    }
}

#[test]
fn the_largest_responses_do_not_wait_for_fast_clients() {
    assert_eq!(Model::new(&[60; 3], MIB).run(3 * 60 * MIB / SLICE_BYTES).0, [0, 1, 2]);
}

#[test]
fn a_short_response_passes_those_that_wait_for_slow_clients() {
    let sizes = [&[60; 50][..], &[1]].concat();
    assert_eq!(Model::new(&sizes, 10 << 10).run(8000).0, [0, 50, 1]);
}

#[test]
fn after_an_eviction_smaller_responses_go_first() {
    let sizes = [&[40; 20][..], &[9, 5]].concat();
    let mut estimated = Model::default();
    sizes.iter().for_each(|size| estimated.add_estimated(*size));
    for (mut model, order) in [(Model::new(&sizes, 0), [20, 21]), (estimated, [21, 20])] {
        assert_eq!(model.run(1000).0, [0]);
        model.evict(4);
        assert!(model.run(1000).0.is_empty());
        model.evict(40);
        assert_eq!(model.run(4000).0, order);
    }
}

#[test]
fn the_clients_of_one_query_share_its_size() {
    let mut model = Model::new(&[40; 100], 0);
    model.share_query();
    model.run(1000);
    assert!(model.memory.entries.values().all(|it| matches!(it.size, Size::Large)));
}

#[test]
fn clients_that_repeat_medium_requests_do_not_starve_large_ones() {
    for rate in [20 << 10, MIB] {
        let (mut model, mut large) =
            (Model { unread: 30 * MIB, rate, ..Model::default() }, Vec::new());
        [60, 60, 60, 60, 20, 20, 20, 20].into_iter().for_each(|size| model.add_estimated(size));
        model.run(20);
        model.evict(60);
        let mut passed = 0;
        for _ in 0..25_000 {
            for id in model.run(1).0 {
                if id < 4 {
                    large.push(id);
                } else {
                    passed += usize::from(large.len() < 4);
                    model.add_estimated(20);
                }
            }
        }
        assert_eq!((large, passed), (vec![0, 1, 2, 3], 4), "{rate}");
    }
}

#[test]
fn all_responses_pass_a_stalled_one() {
    let mut model = Model { stall: 200..60_000, ..Model::new(&[60, 60, 1], MIB) };
    assert_eq!(model.run(1000).0, [2]);
    assert_eq!(model.run(9000).0, [1]);
    assert_eq!(model.run(51_000).0, [0]);
}

#[test]
fn a_response_gets_its_memory_back_after_a_stall() {
    let mut model = Model { stall: 5..3220, ..Model::new(&[60, 60], MIB) };
    assert_eq!(model.run(4000).0, [0, 1]);
}

#[test]
fn cached_responses_wait_too() {
    let mut model = Model::new(&[8; 20], 100 << 10);
    model.share_query();
    model.cached_bytes = Some(8 * MIB);
    assert_eq!(model.run(2000).0, Vec::from_iter(0..20));
}

#[test]
fn only_a_wait_for_memory_times_out() {
    let mut model = Model::new(&[50; 3], 0);
    // Time without a shortage does not count.
    model.turn = 100_000;
    assert!(model.run(29_000).1.is_empty() && model.memory.awaits_memory());
    assert_eq!(model.run(2000).1, [1, 2]);
    assert!(!model.memory.awaits_memory());
}

#[test]
fn an_enlarged_slice_that_does_not_fit_returns_to_its_normal_size() {
    let mut model = Model { unread: 50 * MIB, ..Model::new(&[1], 0) };
    model.memory.wait(0, MIB, 32 * MIB);
    assert!(model.run(1).0.is_empty());
    assert_eq!(model.run(20).0, [0]);
}

#[test]
fn only_long_stalled_clients_beyond_their_share_are_evicted() {
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let stalls = [(4, Some(0)), (5, Some(0)), (6, Some(0)), (7, Some(9)), (8, None), (9, Some(0))];
    let mut clients = Vec::from_iter((0..).zip(stalls).map(|(connection, (size, since))| Unread {
        bytes: size * MIB,
        connection,
        stalled_since: since.map(at),
    }));
    OutputMemory::default().choose_evictions(at(10), LIMIT, &mut clients);
    assert_eq!(Vec::from_iter(clients.iter().map(|it| it.connection)), [2, 5]);
}

#[test]
fn a_closed_connection_releases_its_memory() {
    let mut model = Model::new(&[60, 60], MIB);
    assert!(model.run(200).0.is_empty());
    model.memory.close(0);
    assert_eq!(model.run(300).0, [1]);
    assert_eq!(model.memory.bytes, 0);
}

#[test]
fn a_shutdown_ends_the_wait() {
    let mut model = Model::new(&[50; 2], 0);
    assert_eq!(model.run(1000), (vec![0], vec![]));
    let (start, mut woken) = (Instant::default(), Vec::new());
    model.memory.drain(start, &mut woken);
    assert!(woken.is_empty());
    model.memory.drain(start.after(DRAIN_MAX), &mut woken);
    assert_eq!((woken, model.memory.get(1).grant), (vec![1], Grant::TimedOut));
}

mod slow {
    use super::*;

    #[test]
    fn random_responses_complete_within_the_limit() {
        for mut rng in (0..200).map(StdRng::seed_from_u64) {
            let sizes = Vec::from_iter((0..8).map(|_| rng.random_range(1..=60)));
            let stall = rng.random_range(0..240)..rng.random_range(2900..4000);
            let mut model = Model { stall, ..Model::new(&sizes, rng.random_range(50 << 10..MIB)) };
            for (ticket, size) in (0..).zip(&sizes) {
                // An estimate may be missing, too low or too high.
                if let halves @ 1.. = rng.random_range(0..4) {
                    model.memory.estimate(ticket, size * MIB / 2 * halves);
                }
            }

            model.memory.element_bytes_max = rng.random_range(0..3) * 6 * MIB;
            let completed = (0..20).flat_map(|_| {
                model.evict(rng.random_range(0..60));
                model.run(1000).0
            });
            assert_eq!(completed.count(), sizes.len(), "{sizes:?}");
        }
    }
}
