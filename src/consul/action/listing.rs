//! `GET /v1/kv/PREFIX` with `recurse` or `keys`.
//!
//! Each slice first updates the elements that have changed since the last one, and then adds
//! further keys. So after each slice, the elements match the current state up to the cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::ControlFlow::{Break, Continue};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kvorum_protocol::{LogIndex, LogTimeMs};
use kvorum_state::State;
use kvorum_state::consul::{Facts, Keys};
use kvorum_state::history::Step;
use kvorum_state::store::Item;
use kvorum_state::store::tier::Waiter;
use serde::Serialize;

use super::rendering::{Budget, ELEMENT_BYTES, SLICE_BYTES, Slice, Stage};
use super::{Context, listable_parts};
use crate::response::{Checked, Response, Sequence, to_json};
use crate::waits::key_change;

/// The JSON of a key.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Entry<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    value: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    session: &'a str,
    create_index: u64,
    modify_index: u64,
}

pub fn entry<'a>(key: &'a str, value: &[u8], facts: &'a Facts) -> Entry<'a> {
    Entry {
        lock_index: facts.lock_count,
        key,
        flags: facts.flags,
        value: (!value.is_empty()).then(|| BASE64_STANDARD.encode(value)),
        session: &facts.session,
        create_index: facts.created,
        modify_index: facts.modified,
    }
}

/// The part of a listing that has been read.
pub struct Listing {
    prefix_len: usize,
    /// The prefixes that the user may list.
    parts: Vec<String>,
    only_names: bool,
    separator: Option<String>,
    slice_bytes: usize,
    /// The version of the elements.
    version: LogIndex,
    /// The keys up to this one have been read.
    cursor: Option<Vec<u8>>,
    /// The JSON of each key or directory, and the total size.
    elements: BTreeMap<String, Vec<u8>>,
    pub(super) bytes: usize,
    /// The elements that the next slice reads again.
    changed: BTreeSet<String>,
    /// The elements with a TTL. An expired key is hidden before the history shows its removal.
    deadlines: BTreeSet<(LogTimeMs, String)>,
}

impl Listing {
    pub fn new(&Context { request, rules, state, .. }: &Context<'_>) -> Listing {
        let only_names = request.has("keys");
        // Consul accepts both spellings.
        let separator = request.given("separator").or(request.given("seperator"));
        Listing {
            prefix_len: request.argument.len(),
            parts: listable_parts(&request.argument, rules).into_iter().map(String::from).collect(),
            only_names,
            separator: separator.filter(|_| only_names).map(String::from),
            slice_bytes: SLICE_BYTES,
            version: state.store.applied(),
            cursor: None,
            elements: BTreeMap::new(),
            bytes: 0,
            changed: BTreeSet::new(),
            deadlines: BTreeSet::new(),
        }
    }

    /// Does one slice. Returns `None` if the elements are complete.
    pub fn advance(&mut self, context: &Context<'_>, waiter: Waiter) -> Checked<Option<Slice>> {
        let keys = context.keys()?;
        match self.take_changes(context) {
            Some(names) => self.changed.extend(names),
            // With longer slices, it ends even if the history is always too short.
            None => {
                *self = Listing {
                    slice_bytes: self.slice_bytes.saturating_mul(2),
                    ..Listing::new(context)
                }
            }
        }
        let mut found = Vec::from_iter(self.changed.iter().filter_map(|it| self.find(keys, it)));
        let cursor = self.scan(keys, &mut found);
        if !self.only_names
            && !context.state.store.fetch(waiter, &|each| found.iter().for_each(|it| each(it.1)))
        {
            return Ok(Some(Slice::Fetching));
        }
        for name in mem::take(&mut self.changed) {
            self.bytes -= self.elements.remove(&name).map_or(0, |json| json.len());
        }
        found.into_iter().try_for_each(|(name, item)| self.insert(keys, name, item))?;
        self.cursor = cursor;
        Ok(self.cursor.is_some().then_some(Slice::Partial))
    }

    /// Moves the complete elements to the next stage.
    pub fn encode(&mut self) -> Stage {
        if self.elements.is_empty() && !(self.only_names && self.prefix_len == 0) {
            return Stage::Done(Response::text(404, ""));
        }
        let (elements, mut array) = (mem::take(&mut self.elements), Sequence::new("["));
        array.reserve(self.bytes + elements.len());
        Stage::Encoding(Box::pin(async move {
            let budget = Budget::default();
            for json in elements.into_values() {
                array.push(&json)?;
                budget.spend(json.len()).await;
            }
            Ok(array.finish("]"))
        }))
    }

    /// Returns the directory that stands for a key, if there is one.
    fn directory<'k>(&self, key: &'k str) -> Option<&'k str> {
        let separator = self.separator.as_deref()?;
        Some(&key[..self.prefix_len + key[self.prefix_len..].find(separator)? + separator.len()])
    }

    /// Finds the elements of the next slice. Returns the new cursor, or `None` at the end.
    fn scan<'s>(&self, keys: Keys<'s>, found: &mut Vec<(&'s str, &'s Item)>) -> Option<Vec<u8>> {
        let (mut cursor, mut bytes) = (self.cursor.clone(), 0);
        for part in &self.parts {
            loop {
                let mut next = None;
                keys.range(part, cursor.as_deref(), |key, item| {
                    let directory = key.and_then(|key| self.directory(key));
                    found.extend(directory.or(key).map(|name| (name, item)));
                    bytes += ELEMENT_BYTES + item.key().len();
                    bytes += if key.is_some() && !self.only_names { item.value_len() } else { 0 };
                    next = match directory {
                        // This skips its other keys, because UTF-8 has no byte 0xff.
                        Some(directory) => Some([directory.as_bytes(), &[0xff]].concat()),
                        None => (bytes >= self.slice_bytes).then(|| item.key().to_vec()),
                    };
                    if next.is_some() { Break(()) } else { Continue(()) }
                });
                match next {
                    None => break,
                    Some(_) if bytes >= self.slice_bytes => return next,
                    Some(_) => cursor = next,
                }
            }
        }
        None
    }

    /// Returns the elements that may have changed since the last call, or `None` if any may have.
    fn take_changes(&mut self, context: &Context<'_>) -> Option<BTreeSet<String>> {
        let (State { store, history, .. }, mut names) = (context.state, BTreeSet::new());
        while self.deadlines.first().is_some_and(|(deadline, _)| *deadline <= store.time()) {
            names.extend(self.deadlines.pop_first().map(|(_, name)| name));
        }
        let version = mem::replace(&mut self.version, store.applied());
        let Some(cursor) = self.cursor.as_deref().filter(|_| version != self.version) else {
            return Some(names);
        };
        let (mut position, mut is_replaced) = (history.position(version, self.version)?, false);
        let is_listed = |key: &&str| {
            key.as_bytes() <= cursor && self.parts.iter().any(|it| key.starts_with(it))
        };
        loop {
            let step =
                context.state.read_history_keys(&mut position, self.version, |notification| {
                    match key_change(notification, context.settings.database, self.version) {
                        Some((_, Some(key))) => {
                            let key = str::from_utf8(key).ok().filter(is_listed);
                            names.extend(
                                key.map(|key| self.directory(key).unwrap_or(key).to_owned()),
                            );
                        }
                        Some((_, None)) => is_replaced = true,
                        None => {}
                    }
                });
            if step != Step::Entry {
                return (step == Step::End && !is_replaced).then_some(names);
            }
        }
    }

    /// Looks up an element.
    fn find<'s>(&self, keys: Keys<'s>, name: &str) -> Option<(&'s str, &'s Item)> {
        let (is_directory, mut found) = (self.directory(name).is_some(), None);
        for part in self.parts.iter().filter(|it| it.starts_with(name) || name.starts_with(*it)) {
            keys.range(name.max(part), None, |key, item| {
                let key = key.filter(|key| is_directory || *key == name);
                found = found.or(key.map(|key| (&key[..name.len()], item)));
                if is_directory && found.is_none() { Continue(()) } else { Break(()) }
            });
        }
        found
    }

    /// Adds a key, or a directory with one of its items.
    fn insert(&mut self, keys: Keys<'_>, name: &str, item: &Item) -> Checked<()> {
        let json = match self.only_names {
            true => to_json(name),
            false => to_json(entry(name, item.value(), &keys.facts(item))),
        };
        self.bytes += json.len();
        self.elements.insert(name.to_owned(), json);
        self.deadlines.extend(item.deadline().map(|deadline| (deadline, name.to_owned())));
        Sequence::check_size(self.bytes)
    }
}
