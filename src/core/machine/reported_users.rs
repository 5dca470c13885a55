//! Detects changes of the users that the shell has not seen. Pending reads wait until it has.

use kvorum_protocol::limits::USERS;
use kvorum_state::store::Store;

/// The users at the end of the last poll, after which the shell checks them.
#[derive(PartialEq, Eq)]
pub(crate) struct ReportedUsers {
    fingerprint: u64,
    /// The version before which all secrets have ended.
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
