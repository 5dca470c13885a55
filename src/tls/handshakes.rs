//! Limits the TLS handshake work per iteration of an event loop.

/// The number of handshakes advanced per iteration. Each takes a few hundred microseconds, during
/// which all other connections wait.
const PER_TURN: usize = 4;

/// The handshake budget of the current iteration; zero before the first.
#[derive(Debug, Default)]
pub struct Handshakes {
    left: usize,
}

impl Handshakes {
    /// Resets the budget for a new iteration.
    pub fn begin_turn(&mut self) {
        self.left = PER_TURN;
    }

    /// Takes one handshake from the budget. Returns false if the budget is exhausted.
    pub fn take(&mut self) -> bool {
        let left = self.left.checked_sub(1);
        self.left = left.unwrap_or_default();
        left.is_some()
    }
}
