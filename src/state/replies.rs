//! A cache of the replies of session commands, for answering retries. A session with a window of 1
//! keeps the reply of a pop itself.

use std::collections::VecDeque;

use kvorum_collections::ELEMENT_BYTES_MAX;
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::KEY_BYTES_MAX;
use kvorum_protocol::resp::parse_integer;

use crate::outcome::Applied;

/// The longest reply that counts as short.
const SHORT_BYTES_MAX: usize = 4096;

/// A longer reply is not kept. The reply of a pop fits: an element, its key and a score.
const REPLY_BYTES_MAX: usize = ELEMENT_BYTES_MAX + KEY_BYTES_MAX + 1024;

/// The newest long reply counts with at most this size, or it would displace all others.
const COUNTED_BYTES_MAX: usize = 17 << 20;

/// Size limit of the cache.
const ALL_BYTES_MAX: usize = 64 << 20;

/// Memory overhead per reply.
const OVERHEAD_BYTES: usize = size_of::<(LogIndex, Box<[u8]>)>();

/// The reply to a retry whose original reply is no longer cached.
const GONE: &[u8] = b"-REPLYGONE the write was applied before, and its reply is not kept; \
    read what it has changed\r\n";

/// The replies of recent commands. They are deterministic, but not part of the state hash or of
/// snapshots. A node started from a snapshot answers retries of older writes with `REPLYGONE`, and
/// does not apply them again.
///
/// Short and long replies have a queue each. A full cache drops the oldest reply of the larger
/// queue, so a few long replies cannot displace all short ones, and each kind can count on half.
#[derive(Default)]
pub struct Replies {
    short: Queue,
    long: Queue,
}

/// Replies in index order.
#[derive(Default)]
struct Queue {
    kept: VecDeque<(LogIndex, Box<[u8]>)>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, index: LogIndex, reply: &[u8]) {
        self.bytes += reply.len() + OVERHEAD_BYTES;
        self.kept.push_back((index, reply.into()));
    }

    fn drop_oldest(&mut self) {
        let (_, oldest) = self.kept.pop_front().expect("a queue with bytes has replies");
        self.bytes -= oldest.len() + OVERHEAD_BYTES;
    }

    fn get(&self, index: LogIndex) -> Option<&[u8]> {
        let at = self.kept.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(&self.kept[at].1)
    }
}

impl Replies {
    /// Classifies a reply. The shortest ones are stored in the outcome itself.
    #[must_use]
    pub fn outcome(reply: &[u8]) -> Applied {
        match reply {
            b"+OK\r\n" => Applied::RepliedOk,
            b"_\r\n" => Applied::RepliedNull,
            [b':', digits @ .., b'\r', b'\n'] => {
                let number = parse_integer(digits).and_then(|number| number.try_into().ok());
                number.map_or(Applied::Replied, Applied::RepliedNumber)
            }
            _ => Applied::Replied,
        }
    }

    /// Caches the reply of the entry at `index`.
    pub fn keep(&mut self, index: LogIndex, reply: &[u8]) {
        if reply.len() > REPLY_BYTES_MAX {
            return;
        }
        let queue = if reply.len() > SHORT_BYTES_MAX { &mut self.long } else { &mut self.short };
        queue.push(index, reply);
        let newest = self.long.kept.back().map_or(0, |(_, reply)| reply.len());
        let uncounted = newest.saturating_sub(COUNTED_BYTES_MAX);
        while self.bytes() - uncounted > ALL_BYTES_MAX {
            let Replies { short, long } = self;
            let larger = if long.bytes - uncounted > short.bytes { long } else { short };
            larger.drop_oldest();
        }
    }

    /// Writes the reply of the entry at `index` to `out`.
    pub fn recall(&self, index: LogIndex, applied: Applied, out: &mut Vec<u8>) {
        out.clear();
        match applied {
            Applied::RepliedOk => out.extend_from_slice(b"+OK\r\n"),
            Applied::RepliedNull => out.extend_from_slice(b"_\r\n"),
            Applied::RepliedNumber(number) => {
                out.extend_from_slice(format!(":{number}\r\n").as_bytes());
            }
            Applied::Replied => {
                let found = self.short.get(index).or_else(|| self.long.get(index));
                out.extend_from_slice(found.unwrap_or(GONE));
            }
            Applied::Nothing | Applied::Written | Applied::Deleted(_) => {}
            Applied::SessionExpired | Applied::SequenceTooOld | Applied::MemoryFull => {}
            Applied::Fenced | Applied::ReadOnly | Applied::Moved(_) => {}
        }
    }

    /// Returns the approximate allocated bytes.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.short.bytes + self.long.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_reply_is_returned_unchanged() {
        let mut replies = Replies::default();
        let all = [&b"+OK\r\n"[..], b"_\r\n", b":-7\r\n", b":99999999999\r\n", b"$1\r\na\r\n"];
        let mut outcomes = Vec::new();
        for (index, reply) in (1..).map(LogIndex).zip(all) {
            let applied = Replies::outcome(reply);
            if applied == Applied::Replied {
                replies.keep(index, reply);
            }
            outcomes.push((index, applied));
        }
        assert_eq!(outcomes.iter().filter(|(_, applied)| *applied == Applied::Replied).count(), 2);
        let mut out = Vec::new();
        for ((index, applied), reply) in outcomes.into_iter().zip(all) {
            replies.recall(index, applied, &mut out);
            assert_eq!(out, reply);
        }
    }

    #[test]
    fn the_oldest_reply_is_evicted_first_and_an_oversized_one_is_never_kept() {
        let mut replies = Replies::default();
        let reply = vec![b'a'; SHORT_BYTES_MAX];
        let fit = ALL_BYTES_MAX / (SHORT_BYTES_MAX + OVERHEAD_BYTES);
        (1..=fit as u64 + 1).for_each(|index| replies.keep(LogIndex(index), &reply));
        let recalled = |index| {
            let mut out = Vec::new();
            replies.recall(LogIndex(index), Applied::Replied, &mut out);
            out
        };
        assert_eq!(recalled(1), GONE);
        assert_eq!(recalled(2), reply);
        assert!(replies.bytes() <= ALL_BYTES_MAX);
        let mut replies = Replies::default();
        replies.keep(LogIndex(1), &vec![b'a'; REPLY_BYTES_MAX + 1]);
        assert_eq!(replies.bytes(), 0);
    }

    #[test]
    fn long_replies_do_not_displace_short_ones() {
        let (mut replies, long) = (Replies::default(), vec![b'a'; COUNTED_BYTES_MAX]);
        replies.keep(LogIndex(1), b"$1\r\na\r\n");
        (2..=6).for_each(|index| replies.keep(LogIndex(index), &long));
        let lengths = [1, 3, 4, 6].map(|index| {
            let mut out = Vec::new();
            replies.recall(LogIndex(index), Applied::Replied, &mut out);
            out.len()
        });
        assert_eq!(lengths, [7, GONE.len(), long.len(), long.len()]);
        assert!(replies.bytes() <= ALL_BYTES_MAX);

        replies.keep(LogIndex(7), &vec![b'a'; REPLY_BYTES_MAX]);
        replies.keep(LogIndex(8), b"$1\r\na\r\n");
        assert!(replies.short.get(LogIndex(1)).and(replies.long.get(LogIndex(7))).is_some());
    }
}
