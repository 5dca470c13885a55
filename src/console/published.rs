//! The copies of the users and of the map that the node keeps current for the console's threads.
//!
//! The console uses the users to end the sessions of a user that has changed, and to show only what
//! a user may read. The copy never grants a permission.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_commands::acl::User;
use kvorum_protocol::shards::Map;

/// The rules and the passwords of a user on this node.
#[derive(PartialEq, Eq)]
pub struct Profile {
    /// The replicated rules.
    pub user: User,
    /// Whether this node accepts any password for the user.
    pub is_open: bool,
}

impl Profile {
    /// Whether the user is enabled and must present a password.
    pub fn is_protected(&self) -> bool {
        self.user.is_on() && self.user.passwords().len() > 0 && !self.is_open
    }
}

/// All users by name.
pub type Profiles = HashMap<Box<str>, Arc<Profile>>;

/// The latest users. There are none until the node has loaded its state.
pub type PublishedUsers = Published<Profiles>;

/// The latest map, if the cluster is sharded. It has only the verified members, because the console
/// sends them passwords.
pub type PublishedMap = Published<Map>;

/// A value that one thread replaces, and others read. The lock is held only to copy or replace a
/// pointer.
#[derive(Clone, Debug, Default)]
pub struct Published<T>(Arc<Mutex<Option<Arc<T>>>>);

impl<T> Published<T> {
    /// Returns the latest value, if one has been set.
    pub fn get(&self) -> Option<Arc<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the value.
    pub fn set(&self, value: T) {
        let value = Some(Arc::new(value));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = value;
    }
}

impl PublishedUsers {
    /// Returns one user.
    pub fn profile(&self, name: &str) -> Option<Arc<Profile>> {
        self.get()?.get(name).cloned()
    }
}
