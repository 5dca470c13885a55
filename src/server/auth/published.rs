//! Copies the users for the console's threads.

use std::sync::Arc;

use kvorum_console::Profile;

use super::Users;

impl Users {
    /// Updates the copy, if the node has a console.
    pub(super) fn publish(&self) {
        let Some(published) = &self.published else { return };
        let profiles = self.accounts.iter().map(|(name, account)| {
            let (user, is_open) = (account.user.clone(), self.is_open(account));
            (name.clone(), Arc::new(Profile { user, is_open }))
        });
        published.set(profiles.collect());
    }
}
