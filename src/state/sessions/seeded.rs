//! Injected bugs that lose sessions or their outcomes.

use kvorum_protocol::{LogIndex, SessionSequence};

use crate::digest;
use crate::sessions::Sessions;
use crate::sessions::walk::SessionSlice;

impl Sessions {
    /// Forgets every session.
    pub fn forget_all(&mut self) {
        *self = Sessions::new(self.bounds);
    }

    /// Forgets that a write was applied.
    pub fn forget(&mut self, name: SessionSequence) {
        let Some(slot) = self.table.slot_of(LogIndex(name.session)) else { return };
        let session = self.table.at_mut(slot);
        if let Some(at) = session.slot(name, &mut self.sums.digest, None)
            && let Some(outcome) = session.outcomes[at].take()
        {
            self.sums.digest.subtract(digest::outcome(name, &outcome));
        }
    }

    /// Ends a snapshot walk without returning any session.
    pub fn skip_walk(&mut self) -> SessionSlice {
        self.walk = None;
        SessionSlice { sessions: 0, is_last: true }
    }

    /// Forgets the pre-images of sessions used during a snapshot walk.
    pub fn forget_cut(&mut self) {
        if let Some(walk) = &mut self.walk {
            walk.used.clear();
        }
    }
}
