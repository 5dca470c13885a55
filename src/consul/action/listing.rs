//! `GET /v1/kv/PREFIX` with `recurse` or `keys`.
//!
//! A listing of several slices begins with a scan for its [`Estimate`].
//!
//! Each later slice first updates the elements that have changed. Only if it has updated all of
//! them does it add further keys. The elements then match the current state up to the cursor.

use std::mem;
use std::ops::ControlFlow::{Break, Continue};
use std::rc::Rc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kvorum_protocol::LogIndex;
use kvorum_state::consul::{Facts, Keys};
use kvorum_state::history::Step;
use kvorum_state::store::Item;
use kvorum_state::store::Wanted;
use kvorum_state::store::tier::{Waiter, fetch};
use serde::Serialize;

use super::Context;
use super::elements::Elements;
use super::estimate::Estimate;
use super::rendering::{Budget, ELEMENT_BYTES, SLICE_BYTES, Slice, Stage};
use crate::response::{Checked, Response, Sequence, to_json};
use crate::waits::key_change;

/// The work for a change in the history, in the unit of [`SLICE_BYTES`].
const CHANGE_BYTES: usize = 128;

/// The work for an element of the estimate.
const ESTIMATED_BYTES: usize = 256;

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

enum Size {
    Unknown,
    /// The estimate includes the keys up to the cursor.
    Estimating(Estimate),
    Expected(usize),
}

/// The part of a listing that has been read.
pub struct Listing {
    prefix_len: usize,
    /// The prefixes that the user may list.
    pub(super) parts: Rc<[String]>,
    only_names: bool,
    separator: Option<String>,
    /// The work of a slice for further keys.
    slice_bytes: usize,
    /// Its work for changes. It doubles when a slice does not reduce the backlog, so that the
    /// listing ends under any load.
    update_bytes: usize,
    /// The unread entries and the changed elements that the last slice has left, if any.
    backlog: Option<(u64, usize)>,
    /// The history has been read up to this entry.
    version: LogIndex,
    /// The keys up to this one have been read.
    cursor: Option<Vec<u8>>,
    /// Whether a slice ends to wait for a window of sorted keys, if their index does not fit.
    awaits_windows: bool,
    size: Size,
    pub(super) elements: Elements,
}

impl Listing {
    pub fn new(context @ &Context { request, state, free, .. }: &Context<'_>) -> Listing {
        let only_names = request.has("keys");
        // Consul accepts both spellings.
        let separator = request.given("separator").or(request.given("seperator"));
        Listing {
            prefix_len: request.argument.len(),
            parts: context.listable_parts().into_iter().map(String::from).collect(),
            only_names,
            separator: separator.filter(|_| only_names).map(String::from),
            slice_bytes: SLICE_BYTES,
            update_bytes: SLICE_BYTES,
            backlog: None,
            version: state.store.applied(),
            cursor: None,
            awaits_windows: true,
            size: Size::Unknown,
            elements: Elements::new(free),
        }
    }

    /// Returns the approximate memory that the next slice may add. Values grow by a third in
    /// base64.
    pub fn growth_max(&self) -> usize {
        (self.slice_bytes.max(self.update_bytes) / 3).saturating_mul(4)
    }

    pub fn expected_bytes(&self) -> Option<usize> {
        if let Size::Expected(bytes) = self.size { Some(bytes) } else { None }
    }

    pub fn reset_slices(&mut self) {
        self.slice_bytes = SLICE_BYTES;
        self.update_bytes = SLICE_BYTES;
        self.backlog = None;
    }

    /// Does one slice. Returns `None` if the elements are complete.
    pub fn advance(&mut self, context: &Context<'_>, waiter: Waiter) -> Checked<Option<Slice>> {
        let (keys, store) = (context.keys()?, &context.state.store);
        if let Size::Estimating(_) = self.size {
            let mut found = Vec::new();
            self.cursor = self.scan(keys, &mut found);
            return self.estimate(context, &found);
        }
        if self.follow_history(context).is_none() {
            // With longer slices, it ends even if the history is always too short.
            self.slice_bytes = self.slice_bytes.saturating_mul(2);
            self.awaits_windows = false;
            self.update_bytes = SLICE_BYTES;
            self.backlog = None;
            self.cursor = None;
            self.elements = Elements::new(context.free);
        }
        if (0..self.update_bytes / CHANGE_BYTES).all(|_| self.elements.expire_one(store.time())) {
            return Ok(Some(Slice::Partial));
        }
        // Looking up a changed directory may take a pass, which each waiting slice would repeat.
        self.awaits_windows &= self.separator.is_none() || self.elements.changed().is_empty();
        let first_part = self.parts.first().filter(|_| self.cursor.is_none());
        if first_part.is_some_and(|part| self.must_wait(keys, part, None)) {
            return Ok(Some(Slice::Partial));
        }
        let (lag, mut found) = (store.applied().0 - self.version.0, Vec::new());
        let updated = if lag == 0 { self.find_changed(keys, &mut found) } else { 0 };
        let is_current = lag == 0 && updated == self.elements.changed().len();
        let cursor = if is_current { self.scan(keys, &mut found) } else { self.cursor.clone() };
        if let (Size::Unknown, Some(_)) = (&self.size, &cursor) {
            self.size = Size::Estimating(Estimate::new(self.version));
            self.cursor = cursor;
            return self.estimate(context, &found);
        }
        if !self.only_names
            && !fetch(store, waiter, &|each| found.iter().for_each(|it| each(Wanted::Value(it.1))))
        {
            return Ok(Some(Slice::Fetching));
        }
        self.elements.remove_changed(updated);
        for (name, item) in found {
            self.insert(keys, name, item)?;
            context.check_memory(self.elements.bytes())?;
        }
        self.cursor = cursor;

        let backlog = (!is_current).then_some((lag, self.elements.changed().len()));
        let former = mem::replace(&mut self.backlog, backlog);
        if backlog.zip(former).is_some_and(|(backlog, former)| backlog >= former) {
            self.update_bytes = self.update_bytes.saturating_mul(2);
        }
        Ok(self.cursor.is_some().then_some(Slice::Partial))
    }

    /// Adds the elements of a slice to the estimate.
    fn estimate(
        &mut self,
        context: &Context<'_>,
        found: &[(&str, &Item)],
    ) -> Checked<Option<Slice>> {
        let Size::Estimating(estimate) = &mut self.size else { unreachable!("the scan has begun") };
        let keys = context.keys()?;
        for (name, item) in found {
            let value_len = (!self.only_names).then(|| item.value_len());
            estimate.add(name, value_len, LogIndex(keys.modify_index(item)));
        }
        estimate.check(context)?;
        if self.cursor.is_none() || estimate.is_outrun(context) {
            self.size = Size::Expected(estimate.expected_bytes());
            self.cursor = None;
        }
        Ok(Some(Slice::Partial))
    }

    /// Moves the complete elements to the next stage.
    pub fn encode(&mut self) -> Stage {
        if self.elements.json_bytes() == 0 && !(self.only_names && self.prefix_len == 0) {
            return Stage::Done(Response::text(404, ""));
        }
        let (mut elements, mut array) = (self.elements.take(), Sequence::new("["));
        let budget = Rc::<Budget>::default();
        Stage::Encoding(
            Rc::clone(&budget),
            Box::pin(async move {
                while let Some(json) = elements.pop() {
                    array.push(&json)?;
                    budget.spend(json.len()).await;
                }
                Ok(array.finish("]"))
            }),
        )
    }

    /// Returns the directory that stands for a key, if there is one.
    fn directory<'k>(&self, key: &'k str) -> Option<&'k str> {
        let separator = self.separator.as_deref()?;
        Some(&key[..self.prefix_len + key[self.prefix_len..].find(separator)? + separator.len()])
    }

    /// Whether the sorted keys for a slice are not ready yet. If so, requests them.
    fn must_wait(&self, keys: Keys<'_>, part: &str, cursor: Option<&[u8]>) -> bool {
        let element_bytes = match self.size {
            Size::Estimating(_) => ESTIMATED_BYTES,
            _ => ELEMENT_BYTES,
        };
        self.awaits_windows && !keys.is_ordered(part, cursor, self.slice_bytes / element_bytes)
    }

    /// Finds the elements of the next slice. Returns the new cursor, or `None` at the end.
    fn scan<'s>(&self, keys: Keys<'s>, found: &mut Vec<(&'s str, &'s Item)>) -> Option<Vec<u8>> {
        let (mut cursor, mut bytes) = (self.cursor.clone(), 0);
        for part in &*self.parts {
            // No key of the part sorts after it, because UTF-8 has no byte 0xff.
            let end = Some([part.as_bytes(), &[0xff]].concat());
            while cursor < end {
                if cursor.is_some() && self.must_wait(keys, part, cursor.as_deref()) {
                    return cursor;
                }
                let mut next = None;
                keys.range(part, cursor.as_deref(), |key, item| {
                    let directory = key.and_then(|key| self.directory(key));
                    found.extend(directory.or(key).map(|name| (name, item)));
                    bytes += if key.is_some() { self.work(item) } else { ELEMENT_BYTES };
                    next = match directory {
                        // This skips its other keys.
                        Some(directory) => Some([directory.as_bytes(), &[0xff]].concat()),
                        None => (bytes >= self.slice_bytes).then(|| item.key().to_vec()),
                    };
                    if next.is_some() { Break(()) } else { Continue(()) }
                });
                match next {
                    None => cursor.clone_from(&end),
                    Some(_) if bytes >= self.slice_bytes => return next,
                    Some(_) => cursor = next,
                }
            }
        }
        None
    }

    /// Returns the work for an element.
    fn work(&self, item: &Item) -> usize {
        let bytes = match self.size {
            Size::Estimating(_) => ESTIMATED_BYTES,
            _ if self.only_names => ELEMENT_BYTES,
            _ => ELEMENT_BYTES + item.value_len(),
        };
        bytes + item.key().len()
    }

    /// Invalidates the elements that the next entries have changed. Returns `None` if any may have
    /// changed.
    fn follow_history(&mut self, &Context { state, settings, .. }: &Context<'_>) -> Option<()> {
        let applied = state.store.applied();
        let version = mem::replace(&mut self.version, applied);
        if self.cursor.is_none() || version == applied {
            return Some(());
        }
        let (mut position, mut spent) = (state.history.position(version, applied)?, 0);
        while spent < self.update_bytes {
            let (mut changes, mut is_replaced) = (0, false);
            let step = state.read_history_keys(&mut position, applied, |notification| {
                changes += 1;
                match key_change(notification, settings.database, applied) {
                    Some((_, Some(key))) => {
                        self.name_of(key).into_iter().for_each(|it| self.elements.invalidate(it))
                    }
                    Some((_, None)) => is_replaced = true,
                    None => {}
                }
            });
            match step {
                _ if is_replaced => return None,
                Step::Entry => spent += CHANGE_BYTES * changes.max(1),
                Step::End => return Some(()),
                Step::Lost => return None,
            }
        }
        self.version = position.delivered();
        Some(())
    }

    /// Returns the name of a key's element, if the cursor has passed it.
    fn name_of<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        let key = str::from_utf8(key).ok().filter(|_| Some(key) <= self.cursor.as_deref())?;
        self.parts.iter().any(|it| key.starts_with(it)).then(|| self.directory(key).unwrap_or(key))
    }

    /// Looks up the first changed elements, and returns their number.
    fn find_changed<'s>(&self, keys: Keys<'s>, found: &mut Vec<(&'s str, &'s Item)>) -> usize {
        let mut spent = 0;
        let last = self.elements.changed().iter().position(|name| {
            let element = self.find(keys, name);
            found.extend(element);
            spent += element.map_or(ELEMENT_BYTES, |(_, item)| self.work(item));
            spent >= self.update_bytes
        });
        last.map_or(self.elements.changed().len(), |last| last + 1)
    }

    /// Looks up an element.
    fn find<'s>(&self, keys: Keys<'s>, name: &str) -> Option<(&'s str, &'s Item)> {
        if self.directory(name).is_none() {
            return keys.listed(name);
        }
        let mut found = None;
        for part in self.parts.iter().filter(|it| it.starts_with(name) || name.starts_with(*it)) {
            keys.range(name.max(part), None, |key, item| {
                found = found.or(key.map(|key| (&key[..name.len()], item)));
                if found.is_none() { Continue(()) } else { Break(()) }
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
        self.elements.insert(name, &json, item.deadline());
        Sequence::check_size(self.elements.json_bytes())
    }
}
