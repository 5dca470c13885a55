//! The answers of other groups that can show that this node's data is an old copy.

use std::collections::BTreeMap;

use kvorum_protocol::shards::{Map, SLOTS};

use super::Rejection;

/// The facts that the other groups have reported. The server stores them while they suspend the
/// node, because those groups may be down after a restart. A stored verdict would also apply to
/// newer files that the operator copies into the same directory.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Evidence {
    /// The latest claims and the removed groups in their maps.
    #[prost(message, required, tag = 1)]
    pub(super) claims: Map,
    /// At the root: the store to which `users_version` belongs.
    #[prost(uint64, tag = 2)]
    pub(super) users_store: u64,
    /// The highest index of the root at which another group has received the users.
    #[prost(uint64, tag = 3)]
    pub(super) users_version: u64,
    /// The last denial from each address.
    #[prost(btree_map = "string, message", tag = 4)]
    pub(super) denials: BTreeMap<String, Denial>,
    /// The leaders of this group that they name, and that this node's log may lack as members.
    #[prost(uint32, repeated, tag = 5)]
    pub(super) new_members: Vec<u32>,
    /// The fingerprint of this root's users, once they are known to be old. Elections can take its
    /// log past `users_version`, but they do not change the users.
    #[prost(uint64, optional, tag = 6)]
    pub(super) old_users: Option<u64>,
    /// The highest term of this group in their maps.
    #[prost(uint64, tag = 7)]
    pub(super) term: u64,
}

impl Evidence {
    /// Whether all claims are for slots that exist.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.claims.claims.iter().all(|it| it.first <= it.last && it.last < SLOTS.into())
    }
}

/// The final rejection of one version of a store's secret.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Denial {
    #[prost(bool, tag = 1)]
    is_removed: bool,
    #[prost(uint64, tag = 2)]
    store: u64,
    #[prost(uint64, tag = 3)]
    secret_version: u64,
}

impl Denial {
    pub(super) fn new(rejection: Rejection, (store, secret_version): (u64, u64)) -> Denial {
        Denial { is_removed: rejection == Rejection::Removed, store, secret_version }
    }
}
