//! Parallel requests, and the pauses between repeated ones.

use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::Options;

/// The polling interval.
pub const PAUSE: Duration = Duration::from_millis(20);

/// TLS handshakes that start together can all time out, so they start at this interval.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `ask` for all servers or groups in parallel.
pub fn ask_all<K: Sync, T: Send>(targets: Vec<K>, ask: impl Fn(&K) -> T + Sync) -> Vec<(K, T)> {
    let answers: Vec<T> = thread::scope(|scope| {
        let asked: Vec<_> = targets.iter().map(|target| scope.spawn(|| ask(target))).collect();
        asked.into_iter().map(|it| it.join().expect("a request does not panic")).collect()
    });
    targets.into_iter().zip(answers).collect()
}

/// Like [`ask_all`], but staggers the targets that need a new TLS connection.
pub fn ask_staggered<K: Sync, T: Send>(
    options: &Options,
    targets: Vec<K>,
    is_new: impl Fn(&K) -> bool,
    ask: impl Fn(&K) -> T + Sync,
) -> Vec<(K, T)> {
    let mut next = Instant::now();
    let scheduled = targets.into_iter().map(|target| {
        let start_at = next;
        if options.tls.is_some() && is_new(&target) {
            next += HANDSHAKE_INTERVAL;
        }
        (target, start_at)
    });
    let replies = ask_all(scheduled.collect(), |(target, start_at)| {
        pause_until(*start_at);
        ask(target)
    });
    replies.into_iter().map(|((target, _), reply)| (target, reply)).collect()
}

/// Sleeps for one polling interval.
pub fn pause() {
    pause_until(Instant::now() + PAUSE);
}

/// Sleeps until the given time.
pub fn pause_until(until: Instant) {
    thread::sleep(until.saturating_duration_since(Instant::now()));
}
