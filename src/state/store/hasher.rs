//! The keyed hash function, which determines a key's position in the table and in `SCAN` order.

use siphasher::sip::SipHasher13;

use super::item::Item;

/// The key of the hash function. It is hidden from clients to prevent hash flooding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HashSecret(pub u128);

/// Omits the secret.
impl std::fmt::Debug for HashSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HashSecret(..)")
    }
}

/// For tests, which need no secrecy.
impl From<u64> for HashSecret {
    fn from(seed: u64) -> HashSecret {
        HashSecret(u128::from(seed))
    }
}

/// The hash of a key in one store: computed once, used for the prefetch and for the lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub(super) u64);

impl KeyHash {
    /// Converts the hash of a key in database 0 to its hash in another one.
    #[inline]
    pub fn in_database(self, database: u8) -> KeyHash {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        KeyHash(self.0 ^ u64::from(database).wrapping_mul(GOLDEN_RATIO))
    }

    /// Returns the hash as a number that clients cannot predict.
    #[inline]
    #[must_use]
    pub fn as_number(self) -> u64 {
        self.0
    }
}

/// Hashes keys with SipHash-1-3, which resists hash flooding.
#[derive(Clone, Copy)]
pub(super) struct KeyHasher {
    pub(super) secret: HashSecret,
    sip: SipHasher13,
}

impl KeyHasher {
    pub(super) fn new(secret: HashSecret) -> KeyHasher {
        let sip = SipHasher13::new_with_key(&secret.0.to_le_bytes());
        KeyHasher { secret, sip }
    }

    /// Returns an 8-bit tag that identifies the key order in `SCAN` cursors and reveals almost
    /// nothing of the secret. Never 0, which is the initial cursor.
    pub(super) fn mark(&self) -> u64 {
        self.sip.hash(b"mark of the order") % 255 + 1
    }

    /// The hash of a key of database 0.
    #[inline]
    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash(self.sip.hash(key))
    }

    /// The hash of an item's key.
    #[inline]
    pub(super) fn hash_of(&self, item: &Item) -> KeyHash {
        self.hash_in(item.database(), item.key())
    }

    /// Hashes a key so that it gets a different position in each database.
    #[inline]
    pub(super) fn hash_in(&self, database: u8, key: &[u8]) -> KeyHash {
        self.hash(key).in_database(database)
    }
}
