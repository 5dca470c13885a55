//! The tracking table: which connections may cache which keys. Evicts the oldest keys when full.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use kvorum_protocol::LogIndex;

/// The memory limit, including the readers.
const BYTES_MAX: usize = 256 << 20;

/// Approximate overhead per key.
const KEY_BYTES_MIN: usize = 160;

/// Stale entries allowed in `order`, beyond one per live key.
const ORDER_SLACK: usize = 1024;

/// Keys, and their readers since the last change.
#[derive(Default)]
pub struct TrackingTable {
    keys: HashMap<Arc<[u8]>, Readers>,
    /// Keys in insertion order, with their sequence numbers. The entry of a removed or re-added key
    /// is dropped lazily.
    order: VecDeque<(u64, Arc<[u8]>)>,
    next_number: u64,
    /// The number of readers of all keys.
    items: usize,
    bytes: usize,
}

struct Readers {
    number: u64,
    /// Sorted by connection id.
    readers: Vec<Reader>,
}

/// A connection that has read a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader {
    pub id: u64,
    /// Its cached value includes its own writes up to this index.
    pub last_write: LogIndex,
}

impl Readers {
    fn bytes(&self, key: &[u8]) -> usize {
        KEY_BYTES_MIN + key.len() + size_of_val(&*self.readers)
    }
}

impl TrackingTable {
    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the number of readers of all keys.
    pub fn items(&self) -> usize {
        self.items
    }

    /// Records that a connection reads a key.
    pub fn add(&mut self, key: &[u8], reader: Reader) {
        if let Some(Readers { readers, .. }) = self.keys.get_mut(key) {
            match readers.binary_search_by_key(&reader.id, |other| other.id) {
                Ok(at) => readers[at] = reader,
                Err(at) => {
                    readers.insert(at, reader);
                    self.items += 1;
                    self.bytes += size_of::<Reader>();
                }
            }
            return;
        }
        let (key, readers): (Arc<[u8]>, _) =
            (key.into(), Readers { number: self.next_number, readers: vec![reader] });
        self.bytes += readers.bytes(&key);
        self.order.push_back((self.next_number, Arc::clone(&key)));
        self.keys.insert(key, readers);
        self.next_number += 1;
        self.items += 1;
        if self.order.len() > 2 * self.keys.len() + ORDER_SLACK {
            let keys = &self.keys;
            self.order.retain(|(number, key)| {
                keys.get(key).is_some_and(|readers| readers.number == *number)
            });
        }
    }

    /// Removes a changed key, and returns its readers.
    #[inline]
    pub fn remove(&mut self, key: &[u8]) -> Vec<Reader> {
        let Some(readers) = self.keys.remove(key) else { return Vec::new() };
        self.bytes -= readers.bytes(key);
        self.items -= readers.readers.len();
        readers.readers
    }

    /// Removes and returns the oldest key, if the table exceeds a limit. `keys_max` is 0 for none.
    pub fn pop_excess(&mut self, keys_max: usize) -> Option<(Arc<[u8]>, Vec<Reader>)> {
        self.pop_beyond(if keys_max == 0 { usize::MAX } else { keys_max }, BYTES_MAX)
    }

    fn pop_beyond(
        &mut self,
        keys_max: usize,
        bytes_max: usize,
    ) -> Option<(Arc<[u8]>, Vec<Reader>)> {
        while self.keys.len() > keys_max || self.bytes > bytes_max {
            let (number, key) = self.order.pop_front().expect("every key is in the order");
            if self.keys.get(&key).is_some_and(|readers| readers.number == number) {
                let readers = self.remove(&key);
                return Some((key, readers));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_keys_are_evicted_first() {
        let mut table = TrackingTable::default();
        let [one, other] = [3, 7].map(|id| Reader { id, last_write: LogIndex(id) });
        for number in 0..5000_u32 {
            table.add(&number.to_le_bytes(), other);
            table.add(&number.to_le_bytes(), one);
            table.add(b"again", one);
            assert_eq!(table.remove(b"again"), [one]);
        }
        assert!(table.order.len() <= 2 * table.len() + ORDER_SLACK);
        assert_eq!(table.remove(&0_u32.to_le_bytes()), [one, other]);
        for number in 1..4000_u32 {
            let (key, readers) = table.pop_beyond(1000, usize::MAX).expect("there are too many");
            assert_eq!((&*key, &readers[..]), (&number.to_le_bytes()[..], &[one, other][..]));
        }
        assert_eq!((table.pop_beyond(1000, usize::MAX), table.len()), (None, 1000));
        while table.pop_beyond(1000, 0).is_some() {}
        assert_eq!((table.bytes, table.len(), table.items()), (0, 0, 0));
    }
}
