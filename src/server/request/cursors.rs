//! The cursors of aggregations. They belong to a node, and any of its connections can read them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_core::search::{Cursor, Search};
use kvorum_core::{Instant, Node};
use kvorum_protocol::limits::{CURSOR_BYTES_MAX, CURSORS_MAX};

/// Under a memory limit, the cursors may take this fraction of it, and at least the second size.
const MEMORY_PART: u64 = 16;
const BYTES_MIN: u64 = 8 << 20;

const TOO_MANY: &[u8] = b"-Too many cursors allocated for index; read or delete the others, or \
    lower their MAXIDLE\r\n";
const TOO_LARGE: &[u8] = b"-OOM the remaining rows of this node's cursors exceed their limit; \
    load fewer fields, or omit SORTBY, GROUPBY and LIMIT, so that each read loads its own rows\r\n";

/// The cursors that no search is reading.
#[derive(Default)]
pub(super) struct Cursors {
    by_id: BTreeMap<u64, (Cursor, Instant)>,
    expiries: BTreeSet<(Instant, u64)>,
    pub bytes: usize,
}

impl Cursors {
    /// Gives a search the cursor that it names.
    pub fn open(&mut self, search: &mut Search, now: Instant) {
        self.expire(now);
        // Some clients have 31 bits for an id. An old id must not find a cursor after a restart.
        let mut ids = std::iter::repeat_with(|| rand::random_range(1..1 << 31));
        let id = ids.find(|id| !self.by_id.contains_key(id)).expect("the ids never end");
        search.open_cursor(id, |id| self.take(id));
    }

    /// Keeps the cursor of a search that has ended. Returns the error if it cannot.
    pub fn keep(
        &mut self,
        search: &mut Search,
        node: &Node,
        now: Instant,
    ) -> Option<&'static [u8]> {
        let cursor = search.take_cursor()?;
        let part = node.config().memory_total().map(|max| BYTES_MIN.max(max / MEMORY_PART));
        let bytes_max = part.unwrap_or(u64::MAX).min(CURSOR_BYTES_MAX as u64);
        let refusal = self.refusal(&cursor, bytes_max).and_then(|_| {
            self.delete_orphans();
            self.refusal(&cursor, bytes_max)
        });
        if refusal.is_some() {
            free(cursor.bytes(), cursor);
            return refusal;
        }
        let expiry = now.after(Duration::from_millis(cursor.idle_ms));
        self.bytes += cursor.bytes();
        self.expiries.insert((expiry, cursor.id));
        self.by_id.insert(cursor.id, (cursor, expiry));
        None
    }

    /// Returns the error for a cursor that exceeds a limit.
    fn refusal(&self, cursor: &Cursor, bytes_max: u64) -> Option<&'static [u8]> {
        if (self.bytes + cursor.bytes()) as u64 > bytes_max {
            return Some(TOO_LARGE);
        }
        (self.by_id.len() == CURSORS_MAX || self.by_id.contains_key(&cursor.id)).then_some(TOO_MANY)
    }

    /// Deletes the cursors of dropped indexes, which otherwise stay until they expire.
    fn delete_orphans(&mut self) {
        let orphans = self.by_id.values().filter(|it| it.0.is_orphaned());
        for id in Vec::from_iter(orphans.map(|it| it.0.id)) {
            self.delete(id);
        }
    }

    fn delete(&mut self, id: u64) {
        if let Some(cursor) = self.take(id) {
            free(cursor.bytes(), cursor);
        }
    }

    /// Returns the time at which the next one expires.
    #[inline]
    pub fn deadline(&self) -> Instant {
        self.expiries.first().map_or(Instant::NEVER, |it| it.0)
    }

    #[inline]
    pub fn expire(&mut self, now: Instant) {
        while let Some(&(_, id)) = self.expiries.first().filter(|it| it.0 <= now) {
            self.delete(id);
        }
    }

    fn take(&mut self, id: u64) -> Option<Cursor> {
        let (cursor, expiry) = self.by_id.remove(&id)?;
        self.expiries.remove(&(expiry, id));
        self.bytes -= cursor.bytes();
        Some(cursor)
    }
}

/// Frees the results of a search or a cursor; large ones on another thread.
pub(super) fn free(bytes: usize, results: impl Send + 'static) {
    const FREED_BYTES_MAX: usize = 4 << 20;
    if bytes > FREED_BYTES_MAX {
        // Without a thread, they are freed here.
        _ = std::thread::Builder::new().name("search".into()).spawn(|| drop(results));
    }
}
