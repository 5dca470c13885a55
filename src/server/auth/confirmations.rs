//! Confirms a correct password with a read barrier, because this node's users may be outdated.
//!
//! A login without a leader, or whose barrier fails, is *provisional*: an operator must be able to
//! log in to a cluster without a quorum. The next barrier that succeeds confirms it. If the user
//! loses a password before that, the connection is closed.

use slab::Slab;

use super::logins::Ticket;

/// The read barriers of logins, numbered from 1.
#[derive(Debug, Default)]
pub struct Confirmations {
    /// The logins that wait for the next barrier.
    waiting: Vec<Ticket>,
    /// The number and the logins of each barrier in flight, by its tag.
    running: Slab<(u64, Vec<Ticket>)>,
    /// The number of the latest barrier.
    begun: u64,
    /// The barrier that confirms the latest provisional login; `None` if all are confirmed.
    needed: Option<u64>,
}

impl Confirmations {
    /// Lets a login wait for the next barrier.
    pub fn ask(&mut self, ticket: Ticket) {
        self.waiting.push(ticket);
    }

    /// Records a provisional login, and returns the first barrier that can confirm it.
    pub fn defer(&mut self) -> u64 {
        *self.needed.insert(self.begun + 1)
    }

    /// Returns the tag of a barrier if the caller must begin one now.
    #[inline]
    pub fn begin(&mut self, has_leader: impl FnOnce() -> bool) -> Option<u32> {
        let retries = self.needed.is_some() && self.running.is_empty() && has_leader();
        if self.waiting.is_empty() && !retries {
            return None;
        }
        self.begun += 1;
        let tag = self.running.insert((self.begun, std::mem::take(&mut self.waiting)));
        Some(u32::try_from(tag).expect("the core limits its reads"))
    }

    /// Ends a barrier. Returns its logins, and its number if it confirms provisional ones.
    pub fn end(&mut self, tag: u32, has_succeeded: bool) -> (Vec<Ticket>, Option<u64>) {
        let (number, tickets) = self.running.remove(tag as usize);
        let confirms = has_succeeded && self.needed.is_some();
        self.needed.take_if(|needed| has_succeeded && *needed <= number);
        (tickets, confirms.then_some(number))
    }
}
