//! What those hear who watch keys. Any member can tell it: it follows from what is applied.

use kvorum_protocol::{LogIndex, Notices};

use super::Node;
use crate::core::seeded::seeded;
use crate::core::state::history::{Position, Step, Told};
use crate::core::state::settings;

impl Node {
    /// Where to read what comes behind the entry at `told`; `None` when that is not all kept any
    /// more.
    #[must_use]
    pub fn position(&self, told: LogIndex) -> Option<Position> {
        seeded!(self, WatchSkipsWhatIsGone, return self.position_from(told));
        self.state.history.position(told, self.applied())
    }

    /// Where to read what comes behind the last applied entry.
    #[must_use]
    pub fn here(&self) -> Position {
        self.position(self.applied()).expect("there is nothing to be lost")
    }

    /// Passes over applied entries that only set keys of database 0 which are not watched.
    #[inline]
    pub fn skip_sets(&self, position: &mut Position, is_watched: impl Fn(&[u8]) -> bool) {
        self.state.history.skip_sets(position, self.applied(), is_watched);
    }

    /// Calls `each` for everything that the next applied entry did, in order.
    pub fn read_whole_history<'a>(
        &'a self,
        position: &mut Position,
        each: impl FnMut(&Told<'a>),
    ) -> Step {
        self.state.read_whole_history(position, self.applied(), each)
    }

    /// Keeps the history behind a position until it is said again, however long it becomes: for one
    /// who reads on whenever something is applied, and must not miss anything.
    pub fn hold_history(&mut self, position: Option<&Position>) {
        self.state.history.hold(position);
    }

    /// Which things that happen to keys are published here.
    #[must_use]
    pub fn notices(&self) -> Notices {
        self.state.history.notices()
    }

    /// Sets this node's own `notify-keyspace-events`, unless the cluster has the setting.
    pub fn set_notices(&mut self, default: Notices) {
        let notices = settings::keyspace_events(&self.state.store).unwrap_or(default);
        self.state.history.set_notices(notices);
    }

    /// Whether no key has ended that the log has not removed: whoever was told everything up to
    /// [`applied`](Node::applied) knows the keys that exist, and no others.
    #[must_use]
    pub fn has_told_ends(&self) -> bool {
        let time = self.state.store.time();
        let is_whole = !self.is_loading() && !self.is_midway();
        is_whole && self.state.store.first_deadline().is_none_or(|first| first > time)
    }
}
