//! A bounded, non-blocking queue of lines for a writer thread. Lines that do not fit are dropped,
//! and their count precedes the next line that fits.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The queue of lines.
#[derive(Debug)]
pub struct LineQueue {
    state: Mutex<State>,
    pushed: Condvar,
    written: Condvar,
    bytes_max: usize,
    /// Formats the notice of dropped lines.
    lost_line: fn(u64) -> Vec<u8>,
}

#[derive(Debug)]
struct State {
    /// Whole lines.
    lines: Vec<u8>,
    /// Lines dropped since the last one that fit.
    lost: u64,
    /// The thread has taken lines, and is not done with them.
    is_writing: bool,
    /// The thread was woken by `wake`.
    is_woken: bool,
}

impl LineQueue {
    /// Creates an empty queue with a capacity of `bytes_max`.
    pub const fn new(bytes_max: usize, lost_line: fn(u64) -> Vec<u8>) -> LineQueue {
        let state = State { lines: Vec::new(), lost: 0, is_writing: false, is_woken: false };
        LineQueue {
            state: Mutex::new(state),
            pushed: Condvar::new(),
            written: Condvar::new(),
            bytes_max,
            lost_line,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: a panicking thread must still log.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds complete lines, including their newlines, or counts them as lost.
    pub fn push(&self, lines: &[u8]) {
        let mut state = self.lock();
        if state.lines.len() + lines.len() > self.bytes_max {
            state.lost += memchr::memchr_iter(b'\n', lines).count() as u64;
            return;
        }
        if state.lost > 0 {
            let notice = (self.lost_line)(std::mem::take(&mut state.lost));
            state.lines.extend(notice);
        }
        state.lines.extend_from_slice(lines);
        drop(state);
        self.pushed.notify_one();
    }

    /// Wakes the thread without a line.
    pub fn wake(&self) {
        self.lock().is_woken = true;
        self.pushed.notify_one();
    }

    /// Waits for lines or a [`wake`](LineQueue::wake). Returns the lines, and whether the thread
    /// was woken; both can happen together. Lines taken earlier count as written.
    pub fn take(&self) -> (Vec<u8>, bool) {
        let mut state = self.lock();
        state.is_writing = false;
        if state.lines.is_empty() {
            self.written.notify_all();
        }
        let is_idle = |state: &mut State| state.lines.is_empty() && !state.is_woken;
        let state = self.pushed.wait_while(state, is_idle);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        (std::mem::take(&mut state.lines), std::mem::take(&mut state.is_woken))
    }

    /// Passes the queued lines to `write`, without waiting for any.
    pub fn drain(&self, write: impl FnOnce(&[u8])) {
        let mut state = self.lock();
        state.is_writing = true;
        let lines = std::mem::take(&mut state.lines);
        drop(state);
        write(&lines);
        self.lock().is_writing = false;
        self.written.notify_all();
    }

    /// Waits at most `timeout` for the queued lines to be written.
    pub fn finish(&self, timeout: Duration) {
        let is_pending = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(self.written.wait_timeout_while(self.lock(), timeout, is_pending));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_line_is_preceded_by_the_count_of_lost_lines() {
        let queue = LineQueue::new(1000, |lost| format!("{lost} lost\n").into());
        let long = vec![b'x'; 998];
        [&long[..], b"one\n", b"two\n"].into_iter().for_each(|line| queue.push(line));
        assert_eq!(queue.take().0.len(), long.len());
        queue.push(b"four\n");
        assert_eq!(queue.take().0, b"2 lost\nfour\n");
    }

    #[test]
    fn a_wakeup_is_delivered_once_with_or_without_lines() {
        let queue = LineQueue::new(1000, |_| Vec::new());
        for (lines, is_woken) in [(&b""[..], true), (b"one\n", true), (b"two\n", false)] {
            queue.push(lines);
            if is_woken {
                queue.wake();
            }
            assert_eq!(queue.take(), (lines.to_vec(), is_woken));
        }
    }
}
