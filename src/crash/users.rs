//! The user of each client connection, where a signal handler can read it.
//!
//! The log records a user only where the user changes an entry's result. For all other entries,
//! only the node that received the command can name the user.

use std::cell::RefCell;

thread_local! {
    /// Connection ids and user names, by the connection's slot. A row outlives its connection,
    /// whose last writes may still be applied, until the slot is reused.
    static USERS: RefCell<Vec<(u64, String)>> = const { RefCell::new(Vec::new()) };
}

/// The low half of a connection id is its slot, which `--connections-max` bounds.
fn slot(connection: u64) -> usize {
    (connection & u64::from(u32::MAX)).try_into().unwrap_or(usize::MAX)
}

/// Records the user of a connection. Must be called on the thread that applies entries.
pub fn set_user(connection: u64, user: &str) {
    USERS.with_borrow_mut(|users| {
        let slot = slot(connection);
        if users.len() <= slot {
            users.resize_with(slot + 1, Default::default);
        }
        let (id, name) = &mut users[slot];
        *id = connection;
        user.clone_into(name);
    });
}

/// Calls `read` with the user of a connection, unless its slot has been reused.
pub(super) fn with_user<T>(connection: u64, read: impl FnOnce(&str) -> T) -> Option<T> {
    USERS.with_borrow(|users| {
        let (_, name) = users.get(slot(connection)).filter(|(id, _)| *id == connection)?;
        Some(read(name))
    })
}
