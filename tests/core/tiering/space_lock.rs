//! The lock that keeps the value files from taking the space of the reserve.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use kvorum_values::SpaceLock;

#[test]
fn an_allocation_that_waits_for_one_write_precedes_the_next() {
    for _ in 0..100 {
        let (space, is_allocated) = (SpaceLock::default(), AtomicBool::new(false));
        thread::scope(|scope| {
            let first_write = space.share();
            scope.spawn(|| {
                let _pending = space.begin_allocation();
                is_allocated.store(true, Relaxed);
            });
            while !space.is_claimed() {
                thread::yield_now();
            }
            assert!(!is_allocated.load(Relaxed));
            drop(first_write);
            let _next_write = space.share();
            assert!(is_allocated.load(Relaxed));
        });
    }
}
