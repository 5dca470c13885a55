//! The keys and directories that a listing has read.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use kvorum_protocol::LogTimeMs;

/// The memory of a name in a tree, beyond its bytes.
pub const NAME_BYTES: usize = 112;

/// More names than this are freed by another thread, because that takes over a millisecond.
const FREED_NAMES_MAX: usize = 20_000;

struct Element {
    json: Box<[u8]>,
    deadline: Option<LogTimeMs>,
}

/// The elements, by their names.
pub struct Elements {
    current: BTreeMap<String, Element>,
    /// Those with a TTL. An expired key is hidden before the history shows its removal.
    deadlines: BTreeSet<(LogTimeMs, String)>,
    changed: BTreeSet<String>,
    json_bytes: usize,
    name_bytes: usize,
    free: fn(Box<dyn Send>),
}

impl Elements {
    pub fn new(free: fn(Box<dyn Send>)) -> Elements {
        let (current, deadlines, changed) = Default::default();
        Elements { current, deadlines, changed, json_bytes: 0, name_bytes: 0, free }
    }

    /// Moves all elements out.
    pub fn take(&mut self) -> Elements {
        mem::replace(self, Elements::new(self.free))
    }

    pub fn json_bytes(&self) -> usize {
        self.json_bytes
    }

    /// Returns their approximate memory.
    pub fn bytes(&self) -> usize {
        self.json_bytes + self.name_bytes + self.names() * NAME_BYTES
    }

    fn names(&self) -> usize {
        self.current.len() + self.deadlines.len() + self.changed.len()
    }

    /// Returns the names that must be read again.
    pub fn changed(&self) -> &BTreeSet<String> {
        &self.changed
    }

    /// Removes so many of the first [changed](Elements::changed) names.
    pub fn remove_changed(&mut self, count: usize) {
        let names = (0..count).filter_map(|_| self.changed.pop_first());
        self.name_bytes -= names.map(|name| name.len()).sum::<usize>();
    }

    pub fn insert(&mut self, name: &str, json: &[u8], deadline: Option<LogTimeMs>) {
        if let Some(former) =
            self.current.insert(name.to_owned(), Element { json: json.into(), deadline })
        {
            self.release(name, &former);
        }
        self.deadlines.extend(deadline.map(|deadline| (deadline, name.to_owned())));
        self.json_bytes += json.len();
        self.name_bytes += name.len() * (1 + usize::from(deadline.is_some()));
    }

    /// Removes an element until it is read again.
    pub fn invalidate(&mut self, name: &str) {
        if let Some(element) = self.current.remove(name) {
            self.release(name, &element);
        }
        if self.changed.insert(name.to_owned()) {
            self.name_bytes += name.len();
        }
    }

    /// Invalidates one expired element. Returns false if there is none.
    pub fn expire_one(&mut self, now: LogTimeMs) -> bool {
        let expired = self.deadlines.first().filter(|(deadline, _)| *deadline <= now).cloned();
        expired.map(|(_, name)| self.invalidate(&name)).is_some()
    }

    /// Removes the first element, and returns its JSON.
    pub fn pop(&mut self) -> Option<Box<[u8]>> {
        let (name, element) = self.current.pop_first()?;
        self.release(&name, &element);
        Some(element.json)
    }

    fn release(&mut self, name: &str, Element { json, deadline }: &Element) {
        if let Some(deadline) = *deadline {
            self.deadlines.remove(&(deadline, name.to_owned()));
            self.name_bytes -= name.len();
        }
        self.json_bytes -= json.len();
        self.name_bytes -= name.len();
    }
}

impl Drop for Elements {
    fn drop(&mut self) {
        if self.names() > FREED_NAMES_MAX {
            let Elements { current, deadlines, changed, .. } = self;
            let trees = (mem::take(current), mem::take(deadlines), mem::take(changed));
            (self.free)(Box::new(trees));
        }
    }
}
