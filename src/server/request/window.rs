//! Limits the pending commands of a connection whose work has no bound, such as scripts.
//!
//! A linearizable read waits for the writes that were committed before it, so a long pipeline of
//! slow commands would delay all clients. Their work is not predicted: each full window measures
//! it for the next one.

/// The first window. Redis executes about as many commands of a connection without a pause.
const SIZE_INITIAL: u64 = 128;
const SIZE_MIN: u64 = 4;
const SIZE_MAX: u64 = 1024;

/// The work of a window, which takes some tens of milliseconds.
const STEPS: u64 = 4_000_000;

/// A connection's window of costly commands.
#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    pending: u64,
    /// The node's steps when the first pending command was submitted.
    start_steps: u64,
    /// The number of commands in the last window, if it was full.
    filled: Option<u64>,
}

impl Window {
    pub const fn new() -> Window {
        Window { size: SIZE_INITIAL, pending: 0, start_steps: 0, filled: None }
    }

    /// Counts a command, given the steps that the node has done. Returns whether the window is
    /// full, so that the next request must wait until all are answered.
    pub fn add(&mut self, steps: u64) -> bool {
        if self.pending == 0 {
            if let Some(count) = self.filled.take() {
                let done = steps.saturating_sub(self.start_steps).max(1);
                self.size = (count * STEPS / done).clamp(SIZE_MIN, SIZE_MAX);
            }
            self.start_steps = steps;
        }
        self.pending += 1;
        self.filled = (self.pending >= self.size).then_some(self.pending);
        self.filled.is_some()
    }

    /// Records that all commands are answered.
    #[inline]
    pub fn clear(&mut self) {
        self.pending = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_work_of_its_commands() {
        let (mut window, mut steps) = (Window::new(), 0);
        let sizes = [STEPS / 10, STEPS, STEPS, 1, 1].map(|steps_each| {
            let size = (1..).find(|_| window.add(steps)).unwrap();
            steps += size * steps_each;
            window.clear();
            size
        });
        assert_eq!(sizes, [SIZE_INITIAL, 10, SIZE_MIN, SIZE_MIN, SIZE_MAX]);
    }
}
