//! Detects that an applied entry has changed the users since the last poll. Pending reads then wait
//! for the next poll, so that the shell can first close the connections that lost a permission.

use kvorum_protocol::limits::USERS;
use kvorum_state::store::Store;

/// A summary of the users as of the end of the last poll.
#[derive(PartialEq, Eq)]
pub(crate) struct ReportedUsers {
    fingerprint: u64,
    /// The version of the store's confirmed secret. All older secrets are invalid.
    secret_version: u64,
}

impl ReportedUsers {
    #[inline]
    pub(crate) fn of(store: &Store) -> ReportedUsers {
        ReportedUsers {
            fingerprint: store.databases.fingerprint(USERS),
            secret_version: store.slots.extension().confirmed_secret_version,
        }
    }

    /// Whether the users have changed since.
    #[inline]
    pub(crate) fn are_stale(&self, store: &Store) -> bool {
        *self != ReportedUsers::of(store)
    }
}
