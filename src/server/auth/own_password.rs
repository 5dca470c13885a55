//! This node's password for `default`, from `--password-file` or `KVORUM_PASSWORD`.
//!
//! Only the replicated users decide who logs in, and this password is an input to them: once most
//! voters have a new one, the leader [stores it](crate::discovery::store_password) in `default`.
//! So a member without the file is closed too, and an unchanged file does not undo a revocation.
//!
//! A node applies its password by itself only in place of `nopass`, if it is the only member, or if
//! the cluster version is too old to store it.

use std::fmt;

use kvorum_commands::acl::{DEFAULT, User, changed_default};
use kvorum_core::Node;
use kvorum_protocol::limits::PASSWORD_BYTES_MAX;
use kvorum_protocol::resp::Arguments;

use super::hashes::hash_of_default;
use super::{Users, derived_password, has_own_users, sha256};

/// The values that a node derives from its password, which it does not keep.
pub struct OwnPassword {
    /// The hash, as `default` stores it.
    pub hash: Box<str>,
    /// The password with which `kvorum shard add` logs in as a group at an empty node that has the
    /// same password. The administrator may not know that one.
    pub join_token: String,
}

/// Omits the secrets.
impl fmt::Debug for OwnPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnPassword(..)")
    }
}

impl OwnPassword {
    /// Hashes a password, which is slow. Returns `None` if it is too long.
    pub fn new(password: &[u8]) -> Option<OwnPassword> {
        (password.len() <= PASSWORD_BYTES_MAX).then(|| OwnPassword {
            hash: hash_of_default(password),
            join_token: derived_password(sha256(password).as_bytes(), "join"),
        })
    }
}

/// Why a change of `default` would not have its effect.
#[derive(Clone, Copy, Debug)]
pub enum Overruled {
    /// The change makes it `nopass`, after which the leader would store the password again.
    Opens,
    /// The change removes this node's password, which the cluster has not stored yet.
    IsEarly,
}

impl Overruled {
    /// Returns the error for the client.
    pub fn message(self) -> &'static str {
        match self {
            Overruled::Opens => {
                "the user default has the password of --password-file or KVORUM_PASSWORD; restart \
                 the nodes without it before you set nopass"
            }
            Overruled::IsEarly => {
                "cannot remove the password of --password-file before the cluster has stored it; \
                 finish the upgrade and give it to most voters, or change the file on every node"
            }
        }
    }
}

impl Users {
    /// Returns this node's password.
    pub fn own_password(&self) -> Option<&OwnPassword> {
        self.own_password.as_ref()
    }

    /// Replaces this node's password.
    pub fn set_own_password(&mut self, password: OwnPassword) {
        self.own_password = Some(password);
        self.seen = None;
    }

    /// Returns the last hash that the cluster has taken from its voters.
    pub fn stored_file_password(&self) -> Option<&str> {
        self.stored_file_password.as_deref()
    }

    /// Whether this node has another password than the one that the cluster has stored.
    #[inline]
    pub fn has_unstored_password(&self) -> bool {
        self.own_password().is_some_and(|own| self.stored_file_password() != Some(&own.hash))
    }

    /// Returns this node's password, unless `default` rejects it.
    pub fn valid_own_password(&self) -> Option<&OwnPassword> {
        self.own_password().filter(|own| self.default_has_password(&own.hash))
    }

    /// Whether `default` has the password with this hash.
    pub fn default_has_password(&self, hash: &str) -> bool {
        self.get(DEFAULT).is_some_and(|default| default.passwords().any(|known| known == hash))
    }

    /// Notes the stored password, and adds this node's own if that applies.
    pub(super) fn apply_own_password(&mut self, default: &mut User, node: &Node) {
        self.stored_file_password = default.file_password().map(Into::into);
        let can_store = node.replicated().versions().stores_password_file();
        let applies = default.needs_no_password()
            || node.raft().membership().is_alone() && has_own_users(node)
            || !can_store && default.file_password().is_none();
        if let Some(own) = self.own_password().filter(|_| applies) {
            default.set_file_password(&own.hash);
        }
    }

    /// Checks that this node's password does not overrule an `ACL` command with hashed passwords.
    ///
    /// # Errors
    /// The command would not have its effect.
    pub fn check_change(&self, args: Arguments<'_>) -> Result<(), Overruled> {
        let changed = self.get(DEFAULT).and_then(|default| changed_default(default, args));
        let (Some(own), Some(changed)) = (self.own_password(), changed) else { return Ok(()) };
        let is_local = self.has_unstored_password() && self.valid_own_password().is_some();
        if changed.needs_no_password() {
            Err(Overruled::Opens)
        } else if is_local && changed.passwords().all(|hash| *hash != *own.hash) {
            Err(Overruled::IsEarly)
        } else {
            Ok(())
        }
    }
}
