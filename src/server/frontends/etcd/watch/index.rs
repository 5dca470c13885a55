//! Finds the watchers of a changed key.
//!
//! A [`Watcher`] stores no events, only the span of revisions that it has yet to read from the
//! history. The index follows the history, and extends the spans of the watchers that each change
//! concerns. So an idle watcher costs no time, and a slow one no memory.
//!
//! Watchers are grouped by the common prefix of the keys in their range, which for a single key or
//! a prefix is the range itself. A change costs one hash lookup for each prefix length in use.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use foldhash::HashMap;
use kvorum_etcd::{Code, KeyRange, View};

use crate::frontends::etcd::limits::WATCH_BYTES_MAX;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::CallId;

/// The lookups and watchers that one call of [`WatchIndex::dispatch`] visits, about a millisecond.
const DISPATCH_STEPS_MAX: usize = 1 << 15;

/// Longer prefixes are cut to this length, which bounds the lookups for a change.
const PREFIX_BYTES_MAX: usize = 128;

/// The memory of a watcher besides its keys, with its entries in the index and in its stream.
const WATCHER_BYTES: usize = 320;

const TOO_MANY: Status = Status::fixed(
    Code::ResourceExhausted,
    "kvorum: the watches on this node have reached their memory limit of 256 MiB; cancel some, or \
     watch at another member",
);

/// The watchers of one call that have fallen behind, in that order.
pub struct Inbox {
    call: CallId,
    ids: RefCell<VecDeque<i64>>,
}

impl Inbox {
    pub fn new(call: CallId) -> Rc<Inbox> {
        Rc::new(Inbox { call, ids: RefCell::default() })
    }

    /// Appends a watcher, and returns whether it is the only one.
    pub fn push(&self, id: i64) -> bool {
        let mut ids = self.ids.borrow_mut();
        ids.push_back(id);
        ids.len() == 1
    }

    pub fn pop(&self) -> Option<i64> {
        self.ids.borrow_mut().pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.ids.borrow().is_empty()
    }

    pub fn clear(&self) {
        self.ids.borrow_mut().clear();
    }
}

/// A position in the history of a range of keys.
///
/// Invariant: among the revisions from `next` on that the index has dispatched, only those up to
/// `last` can change the range.
pub struct Watcher {
    pub inbox: Rc<Inbox>,
    id: i64,
    pub key: Box<[u8]>,
    pub range_end: Box<[u8]>,
    next: Cell<i64>,
    last: Cell<i64>,
    /// Its position in its group.
    position: Cell<usize>,
}

impl Watcher {
    /// Creates a watcher that appears as `id` in `inbox`.
    pub fn new(inbox: &Rc<Inbox>, id: i64, key: &[u8], range_end: &[u8]) -> Watcher {
        let (next, last, position) = Default::default();
        let (key, range_end) = (key.into(), range_end.into());
        Watcher { inbox: Rc::clone(inbox), id, key, range_end, next, last, position }
    }

    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.key, &self.range_end)
    }

    /// Returns the first revision that it has not read.
    pub fn next(&self) -> i64 {
        self.next.get()
    }

    /// Returns the last revision that it must read.
    pub fn last(&self) -> i64 {
        self.last.get()
    }

    pub fn is_behind(&self) -> bool {
        self.next <= self.last
    }

    /// Records that it has read all revisions up to this one.
    pub fn pass(&self, revision: i64) {
        self.next.set(revision + 1);
    }

    /// Adds revisions that may change its range. Returns whether its call must be woken.
    fn extend(&self, first: i64, last: i64) -> bool {
        if last < self.next() {
            return false;
        }
        let was_behind = self.is_behind();
        self.last.set(self.last().max(last));
        if !was_behind {
            self.next.set(self.next().max(first));
        }
        !was_behind && self.inbox.push(self.id)
    }

    /// Returns a prefix of all keys in its range.
    fn prefix(&self) -> &[u8] {
        let (key, end) = (&self.key, &self.range_end);
        let common = key.iter().zip(end).take_while(|(one, other)| one == other).count();
        let length = match (key.get(common), &end[common..]) {
            _ if end.is_empty() => key.len(),
            _ if **end == [0] => 0,
            (Some(last), [after]) if last.checked_add(1) == Some(*after) => common + 1,
            _ => common,
        };
        &key[..length.min(PREFIX_BYTES_MAX)]
    }

    fn bytes(&self) -> usize {
        WATCHER_BYTES + self.key.len() + self.range_end.len() + self.prefix().len()
    }
}

/// All watchers of a node.
#[derive(Default)]
pub struct WatchIndex {
    groups: HashMap<Box<[u8]>, Vec<Rc<Watcher>>>,
    /// The number of groups for each length of a prefix.
    lengths: BTreeMap<usize, usize>,
    /// The revision and the position of the next change to dispatch.
    cursor: (i64, u32),
    len: usize,
    bytes: usize,
}

impl WatchIndex {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a watcher that reads from the revision `start` on. If that is in the past, the watcher
    /// is behind at once, and its call is not woken.
    ///
    /// # Errors
    /// The watchers have reached their memory limit.
    pub fn add(
        &mut self,
        watcher: Watcher,
        start: i64,
        view: View<'_>,
    ) -> Result<Rc<Watcher>, Status> {
        if self.bytes + watcher.bytes() > WATCH_BYTES_MAX {
            return Err(TOO_MANY);
        }
        if self.len == 0 {
            self.cursor = (view.revision() + 1, 0);
        }
        self.len += 1;
        self.bytes += watcher.bytes();
        watcher.next.set(start);
        watcher.last.set(start - 1);
        watcher.extend(start, view.revision());
        let group = self.groups.entry(watcher.prefix().into()).or_default();
        if group.is_empty() {
            *self.lengths.entry(watcher.prefix().len()).or_default() += 1;
        }
        watcher.position.set(group.len());
        let watcher = Rc::new(watcher);
        group.push(Rc::clone(&watcher));
        Ok(watcher)
    }

    pub fn remove(&mut self, watcher: &Rc<Watcher>) {
        let (prefix, position) = (watcher.prefix(), watcher.position.get());
        let group = self.groups.get_mut(prefix).expect("the watcher is in the index");
        assert!(Rc::ptr_eq(&group.swap_remove(position), watcher), "it is removed once");
        group.get(position).inspect(|moved| moved.position.set(position));
        self.len -= 1;
        self.bytes -= watcher.bytes();
        if group.is_empty() {
            self.groups.remove(prefix);
            let groups = self.lengths.get_mut(&prefix.len()).expect("the group was counted");
            *groups -= 1;
            if *groups == 0 {
                self.lengths.remove(&prefix.len());
            }
        }
    }

    /// Returns the revision up to which every watcher that is not behind has all its events.
    pub fn dispatched(&self, view: View<'_>) -> i64 {
        if self.len == 0 { view.revision() } else { self.cursor.0 - 1 }
    }

    /// Yields the first unread revision of each watcher that is behind.
    pub fn positions(&self) -> impl Iterator<Item = i64> {
        self.groups.values().flatten().filter(|it| it.is_behind()).map(|it| it.next())
    }

    /// Looks at a bounded number of new changes, and calls `wake` for the calls that they concern.
    /// Returns whether changes remain.
    pub fn dispatch(&mut self, view: View<'_>, mut wake: impl FnMut(CallId)) -> bool {
        let (current, mut steps) = (view.revision(), 0);
        while self.len > 0 && self.cursor.0 <= current {
            let (revision, position) = self.cursor;
            let Ok(changes) = view.changes(revision, position) else {
                // The changes are purged, so each watcher must find out whether it needed them.
                let woken =
                    self.groups.values().flatten().filter(|it| it.extend(revision, current));
                woken.for_each(|watcher| wake(watcher.inbox.call));
                self.cursor = (current + 1, 0);
                break;
            };
            for change in changes {
                if steps >= DISPATCH_STEPS_MAX {
                    return true;
                }
                steps += 1;
                for (length, _) in self.lengths.range(..=change.key.len()) {
                    let group = self.groups.get(&change.key[..*length]).map_or(&[][..], |it| it);
                    steps += 1 + group.len();
                    for watcher in group.iter().filter(|it| it.range().contains(change.key)) {
                        if watcher.extend(revision, revision) {
                            wake(watcher.inbox.call);
                        }
                    }
                }
                self.cursor.1 += 1;
            }
            self.cursor = (revision + 1, 0);
        }
        false
    }
}
