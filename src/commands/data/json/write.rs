//! The commands that store, merge and remove values of any type.

use std::collections::BTreeMap;

use kvorum_collections::{Collection, Kind};
use kvorum_json::{Document, Edits, Json, Need, Path, Precision, Type};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::RESTORED_BYTES_MAX;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::{DecodeError, LogTimeMs};

use super::{Call, Change, JsonResult, NO_KEY, OTHER_TYPE, Query, Stored, Target};
use crate::command_error::CommandError::{OverLimit, Syntax, WrongArity};
use crate::data::collection::notify;
use crate::keyspace::KeyspaceMut;
use crate::words::is;

const NOT_ROOT: &str = "ERR new objects must be created at the root";

/// The effect of a write on the values that exist and on those that do not.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    IfAbsent,
    IfPresent,
    Merge,
}

impl Call<'_, '_> {
    /// Returns the change that stores `new` at a path.
    fn put(
        &mut self,
        document: Option<Stored<'_>>,
        path: &Path,
        new: Document,
        mode: Mode,
    ) -> JsonResult<Change> {
        let need = if mode == Mode::Merge { Need::Value } else { Need::Nothing };
        match document {
            Some(document) => {
                let target = self.target(document, path, need)?;
                self.put_into(target, new, mode)
            }
            None if mode == Mode::IfPresent => Ok(Change::None),
            None if path.is_root() => Ok(Change::Text(new.text)),
            None => Err(NOT_ROOT.into()),
        }
    }

    fn put_into(&mut self, target: Target<'_>, new: Document, mode: Mode) -> JsonResult<Change> {
        let (document, path) = (target.json(), target.path());
        let (matches, mut edits) = (self.select(path, document)?, Edits::new(document));
        for found in matches.iter().filter(|_| mode != Mode::IfAbsent) {
            found.admit(&new, 0)?;
            let mut merged = Vec::new();
            if mode == Mode::Merge {
                kvorum_json::merge(found.value, new.json(), &mut self.work, &mut merged)?;
            }
            edits.replace(
                found.value.text(),
                &[if mode == Mode::Merge { &merged } else { &new.text }],
            )?;
        }
        let creates = edits.is_empty() && mode != Mode::IfPresent;
        if creates && !path.is_static() {
            return Err("Err wrong static path".into());
        }
        if creates && matches.is_empty() {
            let mut path = path.clone();
            let name = path.pop_name().ok_or("ERR array index out of range")?;
            let parent = self.select(&path, document)?.pop();
            if let Some(parent) = parent.filter(|it| it.value.kind() == Type::Object) {
                parent.admit(&new, 1)?;
                edits.append(parent.value, &[name, new.text].join(&b':'))?;
            }
        }
        let (text, _) = self.finish(edits)?;
        target.change(text)
    }

    fn put_status(&mut self, is_stored: bool) {
        if is_stored { self.reply.simple("OK") } else { self.reply.null() }
    }
}

/// Returns the expiry time of a document that exists, without reading a cold one.
fn deadline_of(keys: &dyn KeyspaceMut, key: &[u8]) -> JsonResult<Option<Option<LogTimeMs>>> {
    match keys.find(key) {
        Some(found) if found.value.kind() != Some(Kind::Json) => Err(OTHER_TYPE.into()),
        found => Ok(found.map(|found| found.deadline)),
    }
}

pub(super) fn set(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (key, mut mode, mut words) = (args.get(1), Mode::Set, args.from(4));
    let mut precision = None;
    while let Some(word) = words.next() {
        match mode {
            Mode::Set if is(word, "NX") => mode = Mode::IfAbsent,
            Mode::Set if is(word, "XX") => mode = Mode::IfPresent,
            _ if is(word, "FPHA") => precision = Some(words.next().ok_or(Syntax)?),
            _ => return Err(Syntax.into()),
        }
    }
    let (path, mut new) = (Path::parse(args.get(2))?, call.parse(args.get(3))?);
    if let Some(name) = precision.filter(|_| Rules::of(call.reply.cluster_version).shortens_floats)
    {
        let precision = Precision::parse(name).ok_or("ERR invalid FPHA type")?;
        precision.apply(&mut new, &mut call.work)?;
    }
    if !path.is_root() {
        let document = call.find(keys, key)?;
        let change = call.put(document, &path, new, mode)?;
        call.put_status(!matches!(change, Change::None));
        change.store(keys, key, "json.set");
        return Ok(());
    }
    let deadline = deadline_of(keys, key)?;
    let is_stored = mode != deadline.map_or(Mode::IfPresent, |_| Mode::IfAbsent);
    if is_stored {
        keys.put(key, Collection::Packed(Kind::Json, new.text), deadline.flatten());
        notify(keys, Kind::Json, "json.set", key);
    }
    call.put_status(is_stored);
    Ok(())
}

pub(super) fn merge(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (document, patch) = (call.find(keys, args.get(1))?, call.parse(args.get(3))?);
    let change = call.put(document, &Path::parse(args.get(2))?, patch, Mode::Merge)?;
    call.put_status(!matches!(change, Change::None));
    change.store(keys, args.get(1), "json.merge");
    Ok(())
}

pub(super) fn mset(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    if args.len() % 3 != 1 {
        return Err(WrongArity("json.mset").into());
    }
    let (mut changes, mut bytes, mut uses) = (BTreeMap::new(), 0, BTreeMap::new());
    args.from(1).step_by(3).for_each(|key| *uses.entry(key).or_insert(0) += 1);
    for at in (1..args.len()).step_by(3) {
        let (key, new) = (args.get(at), call.parse(args.get(at + 2))?);
        let (stored, path) = (call.find(keys, key)?, Path::parse(args.get(at + 1))?);
        // A later path of the same key must see this change, so that needs the whole text.
        let whole = match changes.get(key) {
            Some(Change::Text(text)) => Some(Json::new(text)),
            _ => stored.filter(|_| uses[key] > 1).map(|it| call.whole(it)).transpose()?,
        };
        let change = match whole {
            Some(document) => call.put_into(Target::Whole(document, &path), new, Mode::Set)?,
            None => call.put(stored, &path, new, Mode::Set)?,
        };
        if !matches!(change, Change::None) {
            bytes += change.text_len();
            bytes -= changes.insert(key, change).map_or(0, |former| former.text_len());
        }
        if bytes > RESTORED_BYTES_MAX {
            let what = "size of the changed documents";
            return Err(OverLimit(DecodeError::TooLarge { what, limit: RESTORED_BYTES_MAX }).into());
        }
    }
    for key in args.from(1).step_by(3) {
        changes.remove(key).unwrap_or(Change::None).store(keys, key, "json.mset");
    }
    call.put_status(true);
    Ok(())
}

pub(super) fn del(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (key, Query { path, .. }) = (args.get(1), Query::at(args, 2)?);
    let mut count = 0;
    if path.is_root() && deadline_of(keys, key)?.is_some() {
        count = keys.remove(key).into();
        notify(keys, Kind::Json, "json.del", key);
    } else if let Some(document) = call.find(keys, key)? {
        let target = call.target(document, &path, Need::Nothing)?;
        let mut edits = Edits::new(target.json());
        // A filter can match a scalar at the root, which Redis keeps.
        call.matches(&target)?
            .iter()
            .filter(|found| found.depth > 0)
            .for_each(|found| edits.remove(found.name, found.value));
        let (text, removed) = call.finish(edits)?;
        count = removed;
        target.change(text)?.store(keys, key, "json.del");
    }
    call.reply.unsigned(count as u64);
    Ok(())
}

pub(super) fn clear(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, document) = (Query::at(args, 2)?, call.find(keys, args.get(1))?.ok_or(NO_KEY)?);
    let target = call.target(document, &query.path, Need::Value)?;
    let mut edits = Edits::new(target.json());
    for value in call.matches(&target)?.iter().map(|found| found.value) {
        if value.is_container() && !value.inner().is_empty() {
            edits.replace(
                value.text(),
                &[if value.kind() == Type::Array { b"[]" } else { b"{}" }],
            )?;
        } else if value.number().is_some_and(|number| number.to_f64() != 0.0) {
            edits.replace(value.text(), &[b"0"])?;
        }
    }
    let (text, count) = call.finish(edits)?;
    target.change(text)?.store(keys, args.get(1), "json.clear");
    call.reply.unsigned(count as u64);
    Ok(())
}
