//! The search for a server that accepts a request.

use std::time::{Duration, Instant};

use super::router::{NodeIndex, ReadFrom, Router};
use super::tried::Tried;

/// The backoff after all servers were tried, doubled with each round. An election takes a few
/// milliseconds after a crash, and 300 to 600 ms after a leader goes silent.
const ROUND_WAIT: Duration = Duration::from_millis(2);
const ROUND_WAIT_MAX: Duration = Duration::from_millis(50);

/// The server that a search looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader, or a server that may redirect to it.
    Leader,
    /// A server for a read.
    Read(ReadFrom),
}

/// The result of a search step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// Try this server. It is not returned again in the same round.
    Node(NodeIndex),
    /// No server is available. Search again at this time.
    Wait(Instant),
}

/// Tries each server at most once per round and backs off between rounds, so that circular
/// redirects do not cause a busy loop.
#[derive(Debug, Default)]
pub struct Search {
    /// Servers that were found in this round.
    tried: Tried,
    /// The number of unsuccessful rounds.
    rounds: u32,
    /// The end of the current backoff.
    waits_until: Option<Instant>,
}

impl Search {
    /// The next server to try.
    pub fn next(&mut self, router: &mut Router, target: Target, now: Instant) -> Found {
        if let Some(until) = self.waits_until.filter(|until| *until > now) {
            return Found::Wait(until);
        }
        self.waits_until = None;
        let node = match target {
            Target::Leader => router.for_write(&self.tried, now),
            Target::Read(from) => router.for_read(from, &self.tried, now),
        };
        match node {
            Some(node) => {
                self.tried.insert(node);
                Found::Node(node)
            }
            None => Found::Wait(self.end_round(router, now)),
        }
    }

    /// Ends the round and returns the end of the backoff, after which all servers are candidates
    /// again.
    pub fn end_round(&mut self, router: &mut Router, now: Instant) -> Instant {
        let longest = (ROUND_WAIT * (1 << self.rounds.min(16))).min(ROUND_WAIT_MAX);
        let until = now + router.jitter(longest);
        self.rounds += 1;
        self.tried.clear();
        self.waits_until = Some(until);
        until
    }

    /// Resets the search after a server accepted the request.
    #[inline]
    pub fn succeeded(&mut self) {
        self.tried.clear();
        self.rounds = 0;
        self.waits_until = None;
    }
}
