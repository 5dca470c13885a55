//! A copy of the users for other threads. The console uses it to end the sessions of a user that
//! has changed, and to show only what a user may read. It never grants a permission.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_commands::acl::{DEFAULT, User};

use super::Users;

/// The rules and the passwords of a user on this node.
#[derive(PartialEq, Eq)]
pub struct Profile {
    /// The replicated rules.
    pub user: User,
    /// Whether this node accepts any password for the user.
    pub is_open: bool,
    /// The hash of `--password-file`, which applies to `default`.
    node_password: Option<Box<str>>,
}

impl Profile {
    /// Whether the user is enabled and must present a password.
    pub fn is_protected(&self) -> bool {
        let has_password = self.user.passwords().len() > 0 || self.node_password.is_some();
        self.user.is_on() && has_password && !self.is_open
    }
}

/// All users by name.
pub type Profiles = HashMap<Box<str>, Arc<Profile>>;

/// The latest [`Profiles`]. The lock is held only to copy or replace a pointer.
#[derive(Clone, Default)]
pub struct PublishedUsers(Arc<Mutex<Option<Arc<Profiles>>>>);

impl PublishedUsers {
    /// Returns the users, or `None` until the node has loaded its state.
    pub fn get(&self) -> Option<Arc<Profiles>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns one user.
    pub fn profile(&self, name: &str) -> Option<Arc<Profile>> {
        self.get()?.get(name).cloned()
    }
}

impl Users {
    /// Updates the copy, if another thread needs one.
    pub(super) fn publish(&self) {
        let Some(PublishedUsers(published)) = &self.published else { return };
        let profiles = self.accounts.iter().map(|(name, account)| {
            let node_password = self.password.clone().filter(|_| &**name == DEFAULT);
            let (user, is_open) = (account.user.clone(), self.is_open(account));
            (name.clone(), Arc::new(Profile { user, is_open, node_password }))
        });
        let profiles = Some(Arc::new(profiles.collect()));
        *published.lock().unwrap_or_else(PoisonError::into_inner) = profiles;
    }
}
