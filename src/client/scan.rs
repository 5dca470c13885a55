//! All keys with a prefix, page by page.

use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::shards::{SlotSet, hash_slot};

use super::calls::{Calls, Routed, split, wrong_answer};
use super::error::{Cause, Error, ErrorKind};
use super::value::Value;

/// The `COUNT` hint: roughly how many keys a server examines per page.
const KEYS_PER_PAGE: &str = "1000";

/// The retry delay while a server is reordering its keys.
const PAUSE: Duration = Duration::from_millis(20);

/// An iterator over keys, from [`Calls::scan`]. It stops after the first error.
#[derive(Clone, Debug)]
pub struct Scan<'a> {
    calls: Calls<'a>,
    pattern: Vec<u8>,
    /// The slots that have more pages.
    runs: Vec<Run>,
    page: std::vec::IntoIter<Value>,
}

/// Slots that are scanned together.
#[derive(Clone, Debug)]
struct Run {
    slots: SlotSet,
    /// The cursor of the next page. The slots start again if they have left its group.
    cursor: Vec<u8>,
    /// The group of the cursor; `None` for the client's own cluster.
    group: Option<u32>,
}

const START: &[u8] = b"0";

impl<'a> Scan<'a> {
    pub(super) fn new(calls: Calls<'a>, prefix: &[u8]) -> Scan<'a> {
        let runs = vec![Run { slots: SlotSet::all(), cursor: START.to_vec(), group: None }];
        Scan { calls, pattern: pattern(prefix), runs, page: Vec::new().into_iter() }
    }

    /// Fetches the next page of a run.
    fn fetch(&mut self, run: Run) -> Result<(), Error> {
        let words = |cursor| {
            vec![&b"SCAN"[..], cursor, b"MATCH", &self.pattern, b"COUNT", KEYS_PER_PAGE.as_bytes()]
        };
        let alone = |_| Ok((self.calls.direct().command(&words(&run.cursor))?, None));
        let sharded = |routed: &Routed<'_>| {
            let own = run.group.unwrap_or(routed.store.seed);
            let cursor = |group| if group == own { &run.cursor } else { START };
            let part = routed.part(&run.slots, |group| words(cursor(group)))?;
            Ok((part.value, Some((part.group, part.slots))))
        };
        let deadline = Instant::now() + self.calls.timeout();
        let (answer, shown) = loop {
            match self.calls.direct_or_routed(alone, sharded) {
                Err(error) if *error.cause() == Cause::Busy && Instant::now() < deadline => {
                    thread::sleep(PAUSE);
                }
                answer => break answer?,
            }
        };
        let wrong = || wrong_answer(ErrorKind::NotApplied);
        let Value::Array(parts) = answer else { return Err(wrong()) };
        let [Value::Bytes(cursor), Value::Array(mut keys)] =
            <[Value; 2]>::try_from(parts).map_err(|_| wrong())?
        else {
            return Err(wrong());
        };
        let next = match shown {
            None => Run { cursor, ..run },
            Some((group, shown)) => {
                let (slots, rest) = split(&run.slots, &shown);
                keys.retain(|key| key.as_bytes().is_none_or(|key| slots.contains(hash_slot(key))));
                self.runs.extend((!rest.is_empty()).then_some(Run { slots: rest, ..run }));
                Run { slots, cursor, group: Some(group) }
            }
        };
        self.runs.extend((next.cursor != START).then_some(next));
        self.page = keys.into_iter();
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.page.next() {
                Some(Value::Bytes(key)) => return Some(Ok(key)),
                Some(_) => {
                    self.runs = Vec::new();
                    self.page = Vec::new().into_iter();
                    return Some(Err(wrong_answer(ErrorKind::NotApplied)));
                }
                None => {}
            }
            let run = self.runs.pop()?;
            if let Err(error) = self.fetch(run) {
                self.runs.clear();
                return Some(Err(error));
            }
        }
    }
}

/// Returns the glob pattern for all keys that start with `prefix`, with special characters escaped.
fn pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if b"*?[]\\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_matched_literally() {
        for (prefix, expected) in
            [("user:", "user:*"), ("", "*"), ("a*[x]?\\", "a\\*\\[x\\]\\?\\\\*")]
        {
            assert_eq!(pattern(prefix.as_bytes()), expected.as_bytes());
        }
    }
}
