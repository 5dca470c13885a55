//! Access to the watch history. Any member can serve watches, because events derive from applied
//! entries.

use kvorum_crash::inject_bug;
use kvorum_protocol::{Batch, LogIndex, Notices};
use kvorum_state::history::{Notification, Position, Step};
use kvorum_state::settings;

use crate::replicated::ReplicatedState;

impl ReplicatedState {
    /// Starts the history's segment for a batch that is about to be applied.
    pub(crate) fn follow(&mut self, batch: &Batch, first: LogIndex, offset: usize) {
        // A watch that started at another member or group may resume here.
        if !self.raft.membership().is_alone() || self.state.store.slots.is_sharded() {
            self.state.history.expect_watches();
        }
        self.state.history.follow(batch, first, offset);
    }

    /// Returns the history position after entry `index`, or `None` if that entry was lost or later
    /// ones have been dropped.
    #[must_use]
    pub fn position(&self, index: LogIndex) -> Option<Position> {
        inject_bug!(self, WatchSkipsWhatIsGone, return self.position_from(index));
        self.state.history.position(index, self.applied())
    }

    /// Returns the history position after the last applied entry.
    #[must_use]
    pub fn here(&self) -> Position {
        self.position(self.applied()).expect("there is nothing to be lost")
    }

    /// Skips applied entries that only set unwatched keys in database 0.
    #[inline]
    pub fn skip_sets(&self, position: &mut Position, is_watched: impl Fn(&[u8]) -> bool) {
        self.state.history.skip_sets(position, self.applied(), is_watched);
    }

    /// Calls `each` for every event of the next applied entry, in order.
    pub fn read_whole_history<'a>(
        &'a self,
        position: &mut Position,
        wants: impl Fn(u8, &[u8]) -> bool,
        each: impl FnMut(&Notification<'a>),
    ) -> Step {
        self.state.read_whole_history(position, self.applied(), wants, each)
    }

    /// Returns the keyspace notifications enabled on this node.
    #[must_use]
    pub fn notices(&self) -> Notices {
        self.state.history.notices()
    }

    /// Sets this node's own `notify-keyspace-events`, unless the cluster has the setting.
    pub(crate) fn set_notices(&mut self, default: Notices) {
        let notices = settings::keyspace_events(&self.state.store).unwrap_or(default);
        self.state.history.set_notices(notices);
    }

    /// Whether the log has removed all expired keys. If so, a watcher that has received all events
    /// up to [`applied`](crate::Node::applied) knows exactly which keys exist.
    #[must_use]
    pub fn has_reported_expiry(&self) -> bool {
        let time = self.state.store.time();
        self.is_readable()
            && self.state.store.deadlines.first_unskipped().is_none_or(|first| first > time)
    }
}
