//! A bounded, non-blocking queue of lines for a writer thread. Lines that do not fit are dropped,
//! and their count precedes the next line that fits.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The lines that wait.
#[derive(Debug)]
pub struct LineQueue {
    state: Mutex<State>,
    said: Condvar,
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
    /// The thread was woken by `call`.
    is_called: bool,
}

impl LineQueue {
    /// Creates an empty queue with a capacity of `bytes_max`.
    pub const fn new(bytes_max: usize, lost_line: fn(u64) -> Vec<u8>) -> LineQueue {
        let state = State { lines: Vec::new(), lost: 0, is_writing: false, is_called: false };
        LineQueue {
            state: Mutex::new(state),
            said: Condvar::new(),
            written: Condvar::new(),
            bytes_max,
            lost_line,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: a panicking thread must still log.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds whole lines, with their ends, or counts them as lost.
    pub fn push(&self, lines: &[u8]) {
        let mut state = self.lock();
        if state.lines.len() + lines.len() > self.bytes_max {
            state.lost += memchr::memchr_iter(b'\n', lines).count() as u64;
            return;
        }
        if state.lost > 0 {
            let told = (self.lost_line)(std::mem::take(&mut state.lost));
            state.lines.extend(told);
        }
        state.lines.extend_from_slice(lines);
        drop(state);
        self.said.notify_one();
    }

    /// Wakes the thread without a line.
    pub fn call(&self) {
        self.lock().is_called = true;
        self.said.notify_one();
    }

    /// Waits for lines or a [`call`](LineQueue::call). Returns the lines, and whether there was a
    /// call; both can come together. The lines that were taken before count as written.
    pub fn take(&self) -> (Vec<u8>, bool) {
        let mut state = self.lock();
        state.is_writing = false;
        if state.lines.is_empty() {
            self.written.notify_all();
        }
        let has_nothing = |state: &mut State| state.lines.is_empty() && !state.is_called;
        let state = self.said.wait_while(state, has_nothing);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        (std::mem::take(&mut state.lines), std::mem::take(&mut state.is_called))
    }

    /// Waits at most `patience` for the queued lines to be written.
    pub fn finish(&self, patience: Duration) {
        let is_unsaid = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(self.written.wait_timeout_while(self.lock(), patience, is_unsaid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_line_says_how_many_were_lost() {
        let queue = LineQueue::new(1000, |lost| format!("{lost} lost\n").into());
        let long = vec![b'x'; 998];
        [&long[..], b"one\n", b"two\n"].into_iter().for_each(|line| queue.push(line));
        assert_eq!(queue.take().0.len(), long.len());
        queue.push(b"four\n");
        assert_eq!(queue.take().0, b"2 lost\nfour\n");
    }

    #[test]
    fn a_call_is_delivered_once_with_or_without_lines() {
        let queue = LineQueue::new(1000, |_| Vec::new());
        for (lines, is_called) in [(&b""[..], true), (b"one\n", true), (b"two\n", false)] {
            queue.push(lines);
            if is_called {
                queue.call();
            }
            assert_eq!(queue.take(), (lines.to_vec(), is_called));
        }
    }
}
