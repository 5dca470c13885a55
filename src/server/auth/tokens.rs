//! The tokens of etcd clients.
//!
//! A token has a user's name, the id of the member that issued it, and a MAC of the name and the
//! user's password hashes. The key of the MAC is a random record of that member in the replicated
//! state. So every member accepts a token, also after a restart, until a password changes. No
//! command returns the key, so the hashes in `ACL LIST` do not suffice to make a token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvorum_protocol::NodeId;

use super::{Access, Users, is_same_secret, keyed_hash};

impl Users {
    /// Returns the token of an enabled user. `key` is the key of `member`.
    pub fn issue_token(&self, name: &str, member: NodeId, key: &str) -> String {
        let hashes = self.hashes(name.as_bytes(), &[]);
        let kind: &[u8] = if hashes.is_some() { b"passwords" } else { b"nopass" };
        let hashes = hashes.iter().flatten().map(|hash| hash.as_bytes());
        let mac = keyed_hash(key.as_bytes(), [name.as_bytes(), kind].into_iter().chain(hashes));
        format!("{}.{member}.{}", URL_SAFE_NO_PAD.encode(name), URL_SAFE_NO_PAD.encode(mac))
    }

    /// Returns the access of a valid token's user. `key_of` returns the key of a member.
    pub fn verify_token<'k>(
        &self,
        token: &[u8],
        key_of: impl FnOnce(NodeId) -> Option<&'k str>,
    ) -> Option<Access> {
        let mut parts = str::from_utf8(token).ok()?.split('.');
        let name = String::from_utf8(URL_SAFE_NO_PAD.decode(parts.next()?).ok()?).ok()?;
        let member = NodeId(parts.next()?.parse().ok()?);
        let expected = self.issue_token(&name, member, key_of(member)?);
        self.admit(&name).filter(|_| is_same_secret(expected.as_bytes(), token))
    }
}
