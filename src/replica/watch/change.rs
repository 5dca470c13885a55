//! The changes that watches receive.

use kvorum_protocol::{Event, KeyChange, Response, What};

use super::Listeners;
use kvorum_state::history::Notification;

/// An event from the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    /// The event. For a collection that was written, its value is the name of the type.
    pub(super) event: Event<'a>,
    /// Whether the key is a collection, which only some watches report.
    pub(super) is_collection: bool,
}

impl<'a> Change<'a> {
    /// Returns the change that a notification describes, if any.
    #[inline]
    pub(super) fn of(notification: &Notification<'a>) -> Option<Change<'a>> {
        match *notification {
            Notification::Event(event) => Some(Change { event, is_collection: false }),
            Notification::Collection(mut event, kind) => {
                if let What::Set { value, .. } = &mut event.what {
                    *value = kind.name().as_bytes();
                }
                Some(Change { event, is_collection: true })
            }
            Notification::Skipped { .. }
            | Notification::Named { .. }
            | Notification::Published { .. }
            | Notification::Handover(_) => None,
        }
    }

    /// Sends the change to the watch `tag`. `is_last` marks the watch's last change of the entry.
    pub(super) fn send(
        &self,
        (connection, tag): (u64, u32),
        is_last: bool,
        listeners: &mut impl Listeners,
    ) {
        let change = KeyChange::new(&self.event, is_last).expect("the event has a key");
        if self.is_collection && matches!(self.event.what, What::Set { .. }) {
            listeners.report_collection(connection, tag, &change);
        } else {
            listeners.answer(connection, tag, &Response::Changed(change));
        }
    }
}
