//! The items of the lease database. Numbers are little-endian, except for the id.
//!
//! ```text
//! key                  value
//! u64 id, big-endian   u64 TTL in ms; bit 63 is set if the extension is present
//!                      u64 token
//!                      extension: u64 paused ms, u8 grace used, u8 length of the user, user
//!                      lock, if any: u8 db_index, u16 length of the key, key, value
//! `e`, i64 id          a lease of the etcd keyspace: as above, without a token, user or lock
//! `consul-timer`, ...  a timer of Consul's API, with such a value
//! empty                u64 restarted at; from cluster version 4 on: u64 resumed at, u64 paused ms
//! ```
//!
//! Before cluster version 4 a lease has no extension, and names its lock only while it waits.
//! The deadline of a lease's item is the earliest time at which the lease can expire.

use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

/// The key of the [`Outages`] item.
pub const OUTAGES: &[u8] = b"";

/// The start of the key of a [timer](crate::consul).
pub const CONSUL_TIMER: &[u8] = b"consul-timer";

/// Marks a TTL that the extension follows.
const EXTENDED: u64 = 1 << 63;

/// The value of a lease's item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms<'a> {
    /// How long the lease lasts after each renewal.
    pub ttl_ms: u64,
    /// The entry that created the key of its lock; 0 if the lease waits or has no lock.
    pub token: LogIndex,
    /// The part of [`Outages::paused_ms`] that the lease's deadline already accounts for.
    pub paused_ms: u64,
    /// Whether the deadline includes the grace for reconnecting.
    pub has_used_grace: bool,
    /// The user that requested the lease; `None` if it was granted before cluster version 4.
    pub user: Option<&'a [u8]>,
    /// The lock that the lease holds or waits for.
    pub lock: Option<Lock<'a>>,
}

/// The key of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock<'a> {
    /// The index of its database in the store.
    pub db_index: u8,
    /// The key.
    pub key: &'a [u8],
    /// The value to store when a waiting lease acquires the lock; empty afterwards.
    pub value: &'a [u8],
}

impl<'a> Terms<'a> {
    /// Decodes the value of an item; `None` for any other bytes.
    #[must_use]
    pub fn decode(mut value: &'a [u8]) -> Option<Terms<'a>> {
        let (first, token) = (take_u64(&mut value)?, LogIndex(take_u64(&mut value)?));
        let mut terms = Terms { ttl_ms: first & !EXTENDED, token, ..Terms::default() };
        if first & EXTENDED != 0 {
            terms.paused_ms = take_u64(&mut value)?;
            let (&[grace @ 0..=1, length], rest) = value.split_first_chunk()? else { return None };
            let user;
            (user, value) = rest.split_at_checked(usize::from(length))?;
            terms.has_used_grace = grace == 1;
            terms.user = Some(user).filter(|user| !user.is_empty());
        }
        if !value.is_empty() {
            let (&[db_index @ ..DATABASES, low, high], rest) = value.split_first_chunk()? else {
                return None;
            };
            let (key, value) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
            terms.lock = Some(Lock { db_index, key, value });
        }
        Some(terms)
    }

    /// Encodes the value of the item.
    ///
    /// # Panics
    /// When the key or the user's name is over its limit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let is_extended = self.paused_ms > 0 || self.has_used_grace || self.user.is_some();
        let first = if is_extended { self.ttl_ms | EXTENDED } else { self.ttl_ms };
        let mut out = [first.to_le_bytes(), self.token.0.to_le_bytes()].concat();
        if is_extended {
            let user = self.user.unwrap_or_default();
            out.extend_from_slice(&self.paused_ms.to_le_bytes());
            out.push(u8::from(self.has_used_grace));
            out.push(u8::try_from(user.len()).expect("bounded by USER_BYTES_MAX"));
            out.extend_from_slice(user);
        }
        if let Some(Lock { db_index, key, value }) = self.lock {
            let key_len = u16::try_from(key.len()).expect("bounded by KEY_BYTES_MAX");
            out.push(db_index);
            out.extend_from_slice(&key_len.to_le_bytes());
            out.extend_from_slice(key);
            out.extend_from_slice(value);
        }
        out
    }

    /// Whether the lease has acquired a lock.
    #[must_use]
    pub fn is_holder(&self) -> bool {
        self.token != LogIndex(0)
    }
}

/// The times in which no lease could be renewed. One item covers all leases, so recording an outage
/// takes constant time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outages {
    /// The end of the last outage before cluster version 4, which restarted every lease's TTL.
    pub restarted_at: LogTimeMs,
    /// The end of the last outage from cluster version 4 on.
    pub resumed_at: LogTimeMs,
    /// The total length of the outages from cluster version 4 on.
    pub paused_ms: u64,
}

impl Outages {
    /// Decodes the value of the item; `None` for any other bytes.
    #[must_use]
    pub fn decode(mut value: &[u8]) -> Option<Outages> {
        let restarted_at = LogTimeMs(take_u64(&mut value)?);
        if value.is_empty() {
            return Some(Outages { restarted_at, ..Outages::default() });
        }
        let (resumed_at, paused_ms) = (LogTimeMs(take_u64(&mut value)?), take_u64(&mut value)?);
        value.is_empty().then_some(Outages { restarted_at, resumed_at, paused_ms })
    }

    /// Encodes the value of the item.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.restarted_at.0, self.resumed_at.0, self.paused_ms];
        let count = if self.resumed_at == LogTimeMs(0) { 1 } else { numbers.len() };
        numbers[..count].iter().flat_map(|number| number.to_le_bytes()).collect()
    }
}

/// Returns the lease id in the key of an item.
#[must_use]
pub fn id_of(key: &[u8]) -> Option<LogIndex> {
    key.try_into().ok().map(u64::from_be_bytes).map(LogIndex)
}

/// Returns the key of a lease of the etcd keyspace.
#[must_use]
pub fn etcd_key(id: i64) -> [u8; 9] {
    let mut key = [b'e'; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// Returns the id in the key of a lease of the etcd keyspace.
#[must_use]
pub fn etcd_id_of(key: &[u8]) -> Option<i64> {
    key.strip_prefix(b"e")?.try_into().ok().map(i64::from_be_bytes)
}

/// Whether a key and a value form a valid item of the lease database.
pub(in crate::store) fn are_sound(key: &[u8], value: &[u8]) -> bool {
    match key {
        OUTAGES => Outages::decode(value).is_some(),
        key if id_of(key).is_none()
            && etcd_id_of(key).is_none()
            && !key.starts_with(CONSUL_TIMER) =>
        {
            false
        }
        _ => Terms::decode(value).is_some(),
    }
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let number;
    (number, *bytes) = bytes.split_first_chunk()?;
    Some(u64::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: Option<Lock<'_>> = Some(Lock { db_index: 3, key: b"key", value: b"value" });

    #[test]
    fn terms_round_trip_and_invalid_bytes_are_rejected() {
        let old = Terms { ttl_ms: 1 << 60, token: LogIndex(9), ..Terms::default() };
        let new = Terms { paused_ms: 7, has_used_grace: true, user: Some(b"ada"), ..old };
        for terms in [old, new, Terms { user: None, ..new }] {
            let with_lock = Terms { lock: LOCK, ..terms };
            let (head, mut whole) = (terms.encode(), with_lock.encode());
            assert_eq!(Terms::decode(&head), Some(terms));
            assert_eq!(Terms::decode(&whole), Some(with_lock));
            for length in (0..head.len() + 6).filter(|length| *length != head.len()) {
                assert_eq!(Terms::decode(&whole[..length]), None, "length {length}");
            }
            whole[head.len()] = DATABASES;
            assert_eq!(Terms::decode(&whole), None);
        }
    }

    /// The state hash covers these bytes, so members of cluster version 3 must compute the same.
    #[test]
    fn items_without_new_fields_keep_the_released_layout() {
        let waiting = Terms { ttl_ms: 1000, lock: LOCK, ..Terms::default() };
        assert_eq!(waiting.encode(), b"\xe8\x03\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x03\x03\0keyvalue");
        let old = Outages { restarted_at: LogTimeMs(5), ..Outages::default() };
        assert_eq!(old.encode(), 5_u64.to_le_bytes());
        for outages in [old, Outages { resumed_at: LogTimeMs(9), paused_ms: 2, ..old }] {
            assert_eq!(Outages::decode(&outages.encode()), Some(outages));
        }
    }
}
