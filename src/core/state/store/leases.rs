//! The items of leases, and what follows from them: which leases end when, which keys belong to
//! each, and who waits for a key.
//!
//! ```text
//! key                    value
//! id of the lease, u64   u64 time to live in ms, u64 token; then, if it waits for a key:
//!     (big-endian)       u8 place, u16 length of the key, key, value
//! empty                  u64 log time at which the last term began while there were leases
//! ```
//!
//! The deadline of the item is that of the lease. It is not due before an entry of the log says so.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_protocol::keyspace::LEASES;
use kvorum_protocol::limits::{DATABASES, KEYS_PER_LEASE_MAX};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::deadlines::Deadlines;
use super::hasher::KeyHash;
use super::{Item, Store, shard_of};

/// What a key of a lease costs here, about.
const KEY_BYTES: usize = 24;

/// The same for who waits, beside the name of the key.
const WAITING_BYTES: usize = 64;

/// What the item of a lease says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms<'a> {
    /// How long it lasts after each renewal.
    pub ttl_ms: u64,
    /// The entry that has made the key of its lock; 0: it waits, or is not that of a lock.
    pub token: LogIndex,
    /// What it waits for.
    pub wait: Option<Wait<'a>>,
}

/// A key that a lease is to have when its turn comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait<'a> {
    /// Where the keys of the database are.
    pub place: u8,
    /// The key.
    pub key: &'a [u8],
    /// What is to be stored there.
    pub value: &'a [u8],
}

impl<'a> Terms<'a> {
    /// Reads the value of an item; `None` for any other bytes.
    #[must_use]
    pub fn decode(value: &'a [u8]) -> Option<Terms<'a>> {
        let (ttl_ms, rest) = value.split_first_chunk()?;
        let (token, rest) = rest.split_first_chunk()?;
        let (ttl_ms, token) = (u64::from_le_bytes(*ttl_ms), u64::from_le_bytes(*token));
        let wait = match rest.split_first_chunk() {
            None if rest.is_empty() => None,
            None => return None,
            Some((&[place, low, high], rest)) => {
                let key_len = usize::from(u16::from_le_bytes([low, high]));
                let (key, value) = rest.split_at_checked(key_len)?;
                Some(Wait { place, key, value }).filter(|_| place < DATABASES)
            }
        };
        let is_whole = wait.is_some() || rest.is_empty();
        is_whole.then_some(Terms { ttl_ms, token: LogIndex(token), wait })
    }

    /// The value of the item.
    ///
    /// # Panics
    /// When the key is longer than a `u16` can say.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut value = [self.ttl_ms.to_le_bytes(), self.token.0.to_le_bytes()].concat();
        if let Some(Wait { place, key, value: stored }) = self.wait {
            let key_len = u16::try_from(key.len()).expect("bounded by KEY_BYTES_MAX");
            value.push(place);
            value.extend_from_slice(&key_len.to_le_bytes());
            value.extend_from_slice(key);
            value.extend_from_slice(stored);
        }
        value
    }
}

/// The id in the key of an item.
#[must_use]
pub fn id_of(key: &[u8]) -> Option<LogIndex> {
    key.try_into().ok().map(u64::from_be_bytes).map(LogIndex)
}

/// Whether an item of these bytes may stand among the leases.
pub(super) fn are_sound(key: &[u8], value: &[u8]) -> bool {
    match key {
        [] => value.len() == size_of::<u64>(),
        key => id_of(key).is_some() && Terms::decode(value).is_some(),
    }
}

/// The name of a queue.
fn queue_name(place: u8, key: &[u8]) -> Box<[u8]> {
    [&[place], key].concat().into()
}

/// What follows from the items. Keys are named by their hash, as in [`Deadlines`].
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// When each lease ends.
    ends: Deadlines,
    /// The keys of each lease, with those that were flushed and are not swept away yet.
    keys: BTreeMap<LogIndex, BTreeSet<KeyHash>>,
    /// Who waits for a key, by its place and name: first come, first served.
    queues: BTreeMap<Box<[u8]>, BTreeSet<LogIndex>>,
    /// The queues whose key the present entry has removed. Empty between two entries.
    vacated: Vec<Box<[u8]>>,
    bytes: usize,
}

impl Leases {
    /// An item that has to do with leases is in the table.
    pub(super) fn insert(&mut self, hash: KeyHash, item: &Item) {
        if let Some(lease) = item.lease() {
            self.bytes += KEY_BYTES;
            self.keys.entry(lease).or_default().insert(hash);
        }
        if item.database() != LEASES {
            return;
        }
        if let Some(deadline) = item.deadline() {
            self.ends.insert(deadline, hash);
        }
        if let Some((id, wait)) = waiting(item) {
            let name = queue_name(wait.place, wait.key);
            self.bytes += WAITING_BYTES + name.len();
            self.queues.entry(name).or_default().insert(id);
        }
    }

    /// It is not any more.
    pub(super) fn remove(&mut self, hash: KeyHash, item: &Item) {
        if let Some(lease) = item.lease()
            && let Some(keys) = self.keys.get_mut(&lease)
        {
            self.bytes -= KEY_BYTES;
            keys.remove(&hash);
            if keys.is_empty() {
                self.keys.remove(&lease);
            }
        }
        if item.database() != LEASES {
            return;
        }
        if let Some(deadline) = item.deadline() {
            self.ends.remove(deadline, hash);
        }
        if let Some((id, wait)) = waiting(item) {
            let name = queue_name(wait.place, wait.key);
            self.bytes -= WAITING_BYTES + name.len();
            if let Some(queue) = self.queues.get_mut(&name) {
                queue.remove(&id);
                if queue.is_empty() {
                    self.queues.remove(&name);
                }
            }
        }
    }

    /// Adds what follows from other items.
    pub(super) fn take_in(&mut self, others: Leases) {
        self.ends.take_in(others.ends);
        for (lease, keys) in others.keys {
            self.keys.entry(lease).or_default().extend(keys);
        }
        for (name, queue) in others.queues {
            self.queues.entry(name).or_default().extend(queue);
        }
        self.bytes += others.bytes;
    }

    /// A key has gone, or is being replaced.
    #[inline]
    pub(super) fn note_gone(&mut self, place: u8, key: &[u8]) {
        if !self.queues.is_empty() {
            self.vacate(place, key);
        }
    }

    #[cold]
    fn vacate(&mut self, place: u8, key: &[u8]) {
        let name = queue_name(place, key);
        if self.queues.contains_key(&name) && self.vacated.last() != Some(&name) {
            self.vacated.push(name);
        }
    }

    /// All keys of a database have gone.
    pub(super) fn note_flushed(&mut self, place: u8) {
        let names = self.queues.keys().filter(|name| name[0] == place);
        self.vacated.extend(names.cloned());
    }

    /// Bytes asked of the allocator, about.
    pub(super) fn bytes(&self) -> usize {
        self.ends.bytes() + self.bytes
    }
}

/// The id of a lease that waits, and for what.
fn waiting(item: &Item) -> Option<(LogIndex, Wait<'_>)> {
    Some((id_of(item.key())?, Terms::decode(item.value())?.wait?))
}

impl Item {
    /// The log time at which its key ends by itself: that of a lease is for the log to end.
    #[inline]
    pub(super) fn own_deadline(&self) -> Option<LogTimeMs> {
        self.deadline().filter(|_| self.database() != LEASES)
    }

    /// Whether it is a lease, or ends with one.
    #[inline]
    pub(super) fn has_to_do_with_leases(&self) -> bool {
        self.lease().is_some() || self.database() == LEASES
    }
}

impl Store {
    /// Whether there is or was any lease.
    #[must_use]
    pub fn has_leases(&self) -> bool {
        self.databases[usize::from(LEASES)].keys > 0
    }

    /// The item of a lease.
    #[must_use]
    pub fn lease(&self, id: LogIndex) -> Option<&Item> {
        self.item(LEASES, &id.0.to_be_bytes())
    }

    /// When the first key ends, or the first lease that is not renewed.
    #[must_use]
    pub fn first_end(&self) -> Option<LogTimeMs> {
        let (key, lease) = (self.first_deadline(), self.leases.ends.first());
        key.into_iter().chain(lease).min()
    }

    /// Whether there is a lease that can end.
    #[must_use]
    pub fn counts_leases(&self) -> bool {
        !self.leases.ends.is_empty()
    }

    /// The items of leases that were not renewed in time, the earliest first.
    pub fn due_leases(&self, time: LogTimeMs) -> impl Iterator<Item = &Item> {
        let due = self.leases.ends.due(time);
        due.filter_map(|(deadline, hash)| {
            self.items_with(hash)
                .find(|item| item.database() == LEASES && item.deadline() == Some(deadline))
        })
    }

    /// How many keys belong to a lease at most: those that went with their database may count.
    #[must_use]
    pub fn lease_keys_max(&self, id: LogIndex) -> usize {
        self.leases.keys.get(&id).map_or(0, BTreeSet::len)
    }

    /// The keys that belong to a lease, with the places where they are, in order.
    #[must_use]
    pub fn lease_keys(&self, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
        let hashes = self.leases.keys.get(&id).into_iter().flatten();
        let items = hashes.flat_map(|hash| self.items_with(*hash));
        let own = items.filter(|item| item.lease() == Some(id) && !self.is_flushed(item));
        let mut keys: Vec<_> = own.map(|item| (item.database(), item.key().into())).collect();
        // What is found by one hash may be found by another, too.
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Whether so many more keys may belong to a lease. All nodes say the same, however far they
    /// have swept away what was flushed.
    #[must_use]
    pub fn lease_has_room(&self, id: LogIndex, more: usize) -> bool {
        self.lease_keys_max(id) + more <= KEYS_PER_LEASE_MAX
            || self.lease_keys(id).len() + more <= KEYS_PER_LEASE_MAX
    }

    /// Who is the next to have a key.
    #[must_use]
    pub fn next_waiting(&self, place: u8, key: &[u8]) -> Option<LogIndex> {
        if self.leases.queues.is_empty() {
            return None;
        }
        self.leases.queues.get(&queue_name(place, key))?.first().copied()
    }

    /// Whether the present entry has removed or replaced keys that somebody waits for.
    #[inline]
    #[must_use]
    pub fn has_vacated(&self) -> bool {
        !self.leases.vacated.is_empty()
    }

    /// Takes the names of these keys: the place where each is, and behind it the key.
    pub fn take_vacated(&mut self) -> Vec<Box<[u8]>> {
        std::mem::take(&mut self.leases.vacated)
    }

    /// The items whose key may have this hash, and maybe others.
    pub(super) fn items_with(&self, hash: KeyHash) -> impl Iterator<Item = &Item> {
        let former = self.former.iter().flat_map(move |former| former.with_hash(hash));
        self.shards[shard_of(hash)].candidates(hash).chain(former)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_survive_encoding_and_nothing_else_passes() {
        let wait = Wait { place: 3, key: b"key", value: b"value" };
        let terms = |wait| Terms { ttl_ms: 1 << 60, token: LogIndex(9), wait };
        for terms in [terms(None), terms(Some(wait))] {
            assert_eq!(Terms::decode(&terms.encode()), Some(terms));
        }
        let whole = terms(Some(wait)).encode();
        for length in (0..22).filter(|length| *length != 16) {
            assert_eq!(Terms::decode(&whole[..length]), None, "length {length}");
        }
        let mut elsewhere = whole;
        elsewhere[16] = DATABASES;
        assert_eq!(Terms::decode(&elsewhere), None);
    }
}
