//! Logs the group's subscribers before a script, whose `PUBLISH` returns their number.
//!
//! A store without scripts, or without subscribers, logs nothing.

use kvorum_commands::{Record, may_run_script};
use kvorum_protocol::{Command, Op};
use kvorum_state::settings;

use super::ReplicatedState;

/// The subscribers, as [`kvorum_commands::encode_subscribers`] returns them.
#[derive(Default)]
pub(crate) struct Subscribers {
    current: Vec<u8>,
    /// Whether the log may end with other ones.
    is_stale: bool,
    /// Whether this leader has logged any.
    has_logged: bool,
}

impl Subscribers {
    pub(crate) fn begin_leadership(&mut self) {
        self.is_stale = true;
        self.has_logged = false;
    }
}

impl ReplicatedState {
    /// Sets the subscribers of all members.
    pub(crate) fn set_subscribers(&mut self, encoded: Vec<u8>) {
        self.subscribers.is_stale |= self.subscribers.current != encoded;
        self.subscribers.current = encoded;
    }

    /// Appends the record if the leader's next write needs it.
    #[inline]
    pub(crate) fn log_subscribers_for(&mut self, next: &Command<'_>) {
        if self.subscribers.is_stale && may_run_script(next) {
            self.log_subscribers();
        }
    }

    #[cold]
    fn log_subscribers(&mut self) {
        let Subscribers { current, has_logged, .. } = &self.subscribers;
        let stored = settings::record(&self.state.store, Record::Subscribers);
        let is_stored = !has_logged && stored.map_or(&[][..], |it| it.value()) == current;
        if is_stored && (self.is_ready() || current.is_empty()) {
            // An entry of an earlier leader may still replace the record.
            self.subscribers.is_stale = !self.is_ready();
        } else {
            let mut scratch = Vec::new();
            let record = Command::new(Op::Call(Record::Subscribers.call(current, &mut scratch)));
            if self.push_own(&record).is_some() {
                self.subscribers.is_stale = false;
                self.subscribers.has_logged = true;
            }
        }
    }
}
