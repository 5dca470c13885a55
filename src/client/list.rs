//! Keys with a prefix, in order and page by page.

use std::collections::VecDeque;
use std::time::Instant;

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{SlotSet, hash_slot};

use super::calls::{Calls, Routed, Versioned, wrong_answer};
use super::client::Client;
use super::error::{Error, ErrorKind};
use super::value::Value;
use crate::calls::split;

/// An iterator over keys and values in key order, from [`Calls::list`]. It stops after the first
/// error.
#[derive(Clone, Debug)]
pub struct List<'a>(Pages<'a>);

/// An iterator over keys in order, from [`Calls::list_keys`]. It stops after the first error.
#[derive(Clone, Debug)]
pub struct ListKeys<'a>(Pages<'a>);

#[derive(Clone, Debug)]
struct Pages<'a> {
    calls: Calls<'a>,
    prefix: Vec<u8>,
    has_values: bool,
    /// The last key received.
    after: Option<Vec<u8>>,
    /// More pages may follow.
    has_more: bool,
    page: Option<Page>,
    /// The rest of the listing, in a sharded store.
    merge: Option<Merge>,
}

/// One page of keys, read atomically.
#[derive(Clone, Debug)]
pub(super) struct Page {
    /// The log index that the page reflects.
    pub(super) version: LogIndex,
    /// More keys follow the last one.
    pub(super) has_more: bool,
    has_values: bool,
    words: std::vec::IntoIter<Value>,
}

impl Page {
    /// Returns the command for the keys that start with `prefix` and sort after `after`.
    pub(super) fn command<'w>(
        prefix: &'w [u8],
        after: Option<&'w [u8]>,
        has_values: bool,
    ) -> Vec<&'w [u8]> {
        let mut words = vec![b"LIST", prefix];
        words.extend(after.into_iter().flat_map(|after| [&b"AFTER"[..], after]));
        words.extend(has_values.then_some(&b"WITHVALUES"[..]));
        words
    }

    /// Reads the reply to that command.
    pub(super) fn parse(reply: Value, has_values: bool) -> Result<Page, Error> {
        let Value::Array(words) = reply else { return Err(wrong()) };
        let mut words = words.into_iter();
        let (Some(Value::Integer(more)), Some(version)) = (words.next(), words.next()) else {
            return Err(wrong());
        };
        // An empty page must be the last, or the iteration would never end.
        let has_more = more == 1 && words.len() > 0;
        Ok(Page { version: index(&version)?, has_more, has_values, words })
    }

    /// The next key, with its value if that was asked for.
    pub(super) fn next(&mut self) -> Result<Option<(Vec<u8>, Versioned)>, Error> {
        let key = match self.words.next() {
            Some(Value::Bytes(key)) => key,
            Some(_) => return Err(wrong()),
            None => return Ok(None),
        };
        if !self.has_values {
            return Ok(Some((key, Versioned { version: LogIndex(0), value: Vec::new() })));
        }
        match (self.words.next(), self.words.next()) {
            (Some(version), Some(Value::Bytes(value))) => {
                Ok(Some((key, Versioned { version: index(&version)?, value })))
            }
            _ => Err(wrong()),
        }
    }

    /// The type of the key that [`next`](Page::next) has returned, in a listing `WITHTYPES`.
    pub(super) fn next_type(&mut self) -> Result<String, Error> {
        match self.words.next() {
            Some(Value::Bytes(name)) => String::from_utf8(name).map_err(|_| wrong()),
            _ => Err(wrong()),
        }
    }
}

impl<'a> Pages<'a> {
    fn new(calls: Calls<'a>, prefix: &[u8], has_values: bool) -> Pages<'a> {
        let prefix = prefix.to_vec();
        Pages { calls, prefix, has_values, after: None, has_more: true, page: None, merge: None }
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, Versioned)>, Error> {
        loop {
            if let Some(page) = &mut self.page
                && let Some(found) = page.next()?
            {
                if page.words.len() == 0 {
                    self.after = Some(found.0.clone());
                }
                return Ok(Some(found));
            }
            if let Some(merge) = &mut self.merge {
                while merge.wanted().is_some() {
                    let routed = self.calls.routed(Instant::now())?;
                    add_page(merge, routed, &self.prefix, self.has_values)?;
                }
                return Ok(merge.pop());
            }
            if !self.has_more {
                return Ok(None);
            }
            let words = Page::command(&self.prefix, self.after.as_deref(), self.has_values);
            let alone = |_| self.calls.direct().command(&words).map(Some);
            let Some(reply) = self.calls.direct_or_routed(alone, |_| Ok(None))? else {
                self.merge = Some(Merge::new(self.after.take()));
                continue;
            };
            let page = Page::parse(reply, self.has_values)?;
            // Monotonic reads: no page is older than the previous one.
            let seen = &mut self.calls.options.min_version;
            *seen = (*seen).max(page.version);
            self.has_more = page.has_more;
            self.page = Some(page);
        }
    }

    fn next_or_end(&mut self) -> Option<Result<(Vec<u8>, Versioned), Error>> {
        let next = self.next();
        if next.is_err() {
            self.has_more = false;
            self.page = None;
            self.merge = None;
        }
        next.transpose()
    }
}

/// Fetches the next page for a merge.
fn add_page(
    merge: &mut Merge,
    mut routed: Routed<'_>,
    prefix: &[u8],
    has_values: bool,
) -> Result<(), Error> {
    let run = merge.wanted().expect("checked by the caller");
    routed.options.min_version = routed.options.min_version.max(run.version);
    let part =
        routed.part(&run.slots, |_| Page::command(prefix, run.after.as_deref(), has_values))?;
    let mut page = Page::parse(part.value, has_values)?;
    let pairs = std::iter::from_fn(|| page.next().transpose()).collect::<Result<Vec<Pair>, _>>()?;
    merge.add(&part.slots, page.version, pairs, page.has_more);
    Ok(())
}

fn wrong() -> Error {
    wrong_answer(ErrorKind::NotApplied)
}

fn index(value: &Value) -> Result<LogIndex, Error> {
    let number = value.as_integer().and_then(|number| u64::try_from(number).ok());
    number.map(LogIndex).ok_or_else(wrong)
}

impl Iterator for List<'_> {
    type Item = Result<(Vec<u8>, Versioned), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next_or_end()
    }
}

impl Iterator for ListKeys<'_> {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next_or_end()?.map(|(key, _)| key))
    }
}

impl<'a> Calls<'a> {
    /// Iterates over the keys that start with `prefix`, in byte order, with their values:
    ///
    /// ```no_run
    /// # fn main() -> Result<(), kvorum_client::Error> {
    /// # let client = kvorum_client::Client::connect(["127.0.0.1:6379"], Default::default())?;
    /// for found in client.list("config/") {
    ///     let (key, found) = found?;
    ///     println!("{} has {} bytes", key.escape_ascii(), found.value.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The iterator is lazy and fetches pages of up to 1 MiB. Each page is read atomically, and is
    /// at least as recent as the previous one. In a sharded store, the pages of all groups are
    /// merged.
    #[must_use]
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> List<'a> {
        List(Pages::new(*self, prefix.as_ref(), true))
    }

    /// Like `list`, without the values.
    #[must_use]
    pub fn list_keys(&self, prefix: impl AsRef<[u8]>) -> ListKeys<'a> {
        ListKeys(Pages::new(*self, prefix.as_ref(), false))
    }
}

impl Client {
    /// [`Calls::list`] under the client's options.
    #[must_use]
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> List<'_> {
        self.calls().list(prefix)
    }

    /// [`Calls::list_keys`] under the client's options.
    #[must_use]
    pub fn list_keys(&self, prefix: impl AsRef<[u8]>) -> ListKeys<'_> {
        self.calls().list_keys(prefix)
    }
}

type Pair = (Vec<u8>, Versioned);

/// The state of a listing of all slots.
///
/// The slots are partitioned into *runs*, each with its own position in the key order. A page
/// advances only those slots of a run that its group has shown. The other slots become a new run at
/// the old position. Each key is thus listed once, however often its slot moves.
#[derive(Clone, Debug)]
struct Merge {
    runs: Vec<Run>,
}

/// Slots that are listed together.
#[derive(Clone, Debug)]
struct Run {
    slots: SlotSet,
    /// The last key of the last page, in whichever slot.
    after: Option<Vec<u8>>,
    /// The log index of the last page.
    version: LogIndex,
    has_more: bool,
    pairs: VecDeque<Pair>,
}

impl Run {
    fn needs_page(&self) -> bool {
        self.has_more && self.pairs.is_empty()
    }
}

impl Merge {
    /// Starts after a key.
    fn new(after: Option<Vec<u8>>) -> Merge {
        let (slots, version) = (SlotSet::all(), LogIndex(0));
        Merge { runs: vec![Run { slots, after, version, has_more: true, pairs: VecDeque::new() }] }
    }

    /// Returns a run that needs a page before the next key is known.
    fn wanted(&self) -> Option<&Run> {
        self.runs.iter().find(|run| run.needs_page())
    }

    /// Adds the page for the [`wanted`](Merge::wanted) run, from a group that has shown some of its
    /// slots.
    fn add(&mut self, shown: &SlotSet, version: LogIndex, page: Vec<Pair>, more: bool) {
        let run = self.runs.iter_mut().find(|run| run.needs_page()).expect("a page was wanted");
        let (slots, rest) = split(&run.slots, shown);
        let after = page.last().map(|(key, _)| key.clone());
        let pairs = page.into_iter().filter(|(key, _)| slots.contains(hash_slot(key))).collect();
        let old = std::mem::replace(run, Run { slots, after, version, has_more: more, pairs });
        if !rest.is_empty() {
            self.runs.push(Run { slots: rest, ..old });
        }
    }

    /// Removes the next key, once no page is wanted.
    fn pop(&mut self) -> Option<Pair> {
        let runs = self.runs.iter_mut().filter(|run| !run.pairs.is_empty());
        runs.min_by(|one, other| one.pairs[0].0.cmp(&other.pairs[0].0))?.pairs.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::Map;
    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn each_key_is_listed_once_and_in_order_while_slots_move_between_pages() {
        let keys: Vec<_> = (0..100).map(|n| format!("{n:02}").into_bytes()).collect();
        let (mut rng, mut map) = (SmallRng::seed_from_u64(1), Map::new(7, Default::default()));
        let (mut merge, mut listed) = (Merge::new(Some(keys[0].clone())), Vec::new());
        let mut moves = 0;
        loop {
            while let Some(run) = merge.wanted() {
                if moves < 8 {
                    moves += 1;
                    let first = rng.random_range(0..12_000);
                    map.assign(&(first..first + 4000).collect(), rng.random_range(1..4), moves);
                }
                let shown = map.slots_of(map.owner(run.slots.iter().next().unwrap()));
                let is_next = |key: &&Vec<u8>| Some(*key) > run.after.as_ref();
                let rest = keys.iter().filter(is_next).filter(|it| shown.contains(hash_slot(it)));
                let value = Versioned { version: LogIndex(0), value: Vec::new() };
                let page: Vec<_> = rest.take(9).map(|key| (key.clone(), value.clone())).collect();
                let has_more = page.len() == 9;
                merge.add(&shown, LogIndex(0), page, has_more);
            }
            let Some((key, _)) = merge.pop() else { break };
            listed.push(key);
        }
        assert_eq!((&listed[..], moves), (&keys[1..], 8));
    }
}
