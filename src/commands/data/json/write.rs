//! The commands that store, merge and remove values of any type.

use std::collections::BTreeMap;

use kvorum_collections::{Collection, Kind};
use kvorum_json::{Document, Edits, Json, Path, Precision, Type};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::RESTORED_BYTES_MAX;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::{DecodeError, LogTimeMs};

use super::{Call, NO_KEY, OTHER_TYPE, Outcome, Query, store};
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
    /// Returns the document with `new` at a path, unless that changes nothing.
    fn put(
        &mut self,
        document: Option<Json<'_>>,
        mut path: Path,
        new: Document,
        mode: Mode,
    ) -> Outcome<Option<Vec<u8>>> {
        let document = match document {
            Some(document) => document,
            None if mode == Mode::IfPresent => return Ok(None),
            None if path.is_root() => return Ok(Some(new.text)),
            None => return Err(NOT_ROOT.into()),
        };
        let (matches, mut edits) = (self.select(&path, document)?, Edits::new(document));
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
            let name = path.pop_name().ok_or("ERR array index out of range")?;
            let parent = self.select(&path, document)?.pop();
            if let Some(parent) = parent.filter(|it| it.value.kind() == Type::Object) {
                parent.admit(&new, 1)?;
                edits.append(parent.value, &[name, new.text].join(&b':'))?;
            }
        }
        Ok(self.finish(edits)?.0)
    }

    fn put_status(&mut self, is_stored: bool) {
        if is_stored { self.reply.simple("OK") } else { self.reply.null() }
    }
}

/// Returns the expiry time of a document that exists, without reading a cold one.
fn deadline_of(keys: &dyn KeyspaceMut, key: &[u8]) -> Outcome<Option<Option<LogTimeMs>>> {
    match keys.find(key) {
        Some(found) if found.value.kind() != Some(Kind::Json) => Err(OTHER_TYPE.into()),
        found => Ok(found.map(|found| found.deadline)),
    }
}

pub(super) fn set(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> Outcome {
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
        let text = call.put(document, path, new, mode)?;
        call.put_status(text.is_some());
        store(keys, key, text, "json.set");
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
) -> Outcome {
    let (document, patch) = (call.find(keys, args.get(1))?, call.parse(args.get(3))?);
    let text = call.put(document, Path::parse(args.get(2))?, patch, Mode::Merge)?;
    call.put_status(text.is_some());
    store(keys, args.get(1), text, "json.merge");
    Ok(())
}

pub(super) fn mset(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> Outcome {
    if args.len() % 3 != 1 {
        return Err(WrongArity("json.mset").into());
    }
    let (mut texts, mut bytes) = (BTreeMap::<_, Vec<u8>>::new(), 0);
    for at in (1..args.len()).step_by(3) {
        let (key, new) = (args.get(at), call.parse(args.get(at + 2))?);
        let document = texts.get(key).map(|text| Json::new(text)).or(call.find(keys, key)?);
        if let Some(text) = call.put(document, Path::parse(args.get(at + 1))?, new, Mode::Set)? {
            bytes += text.len();
            bytes -= texts.insert(key, text).map_or(0, |former| former.len());
        }
        if bytes > RESTORED_BYTES_MAX {
            let what = "size of the changed documents";
            return Err(OverLimit(DecodeError::TooLarge { what, limit: RESTORED_BYTES_MAX }).into());
        }
    }
    args.from(1).step_by(3).for_each(|key| store(keys, key, texts.remove(key), "json.mset"));
    call.put_status(true);
    Ok(())
}

pub(super) fn del(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> Outcome {
    let (key, Query { path, .. }) = (args.get(1), Query::at(args, 2)?);
    let (mut text, mut count) = (None, 0);
    if path.is_root() && deadline_of(keys, key)?.is_some() {
        count = keys.remove(key).into();
        notify(keys, Kind::Json, "json.del", key);
    } else if let Some(document) = call.find(keys, key)? {
        let mut edits = Edits::new(document);
        // A filter can match a scalar at the root, which Redis keeps.
        call.select(&path, document)?
            .iter()
            .filter(|found| found.depth > 0)
            .for_each(|found| edits.remove(found.name, found.value));
        (text, count) = call.finish(edits)?;
    }
    store(keys, key, text, "json.del");
    call.reply.unsigned(count as u64);
    Ok(())
}

pub(super) fn clear(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> Outcome {
    let (query, document) = (Query::at(args, 2)?, call.find(keys, args.get(1))?.ok_or(NO_KEY)?);
    let mut edits = Edits::new(document);
    for value in call.select(&query.path, document)?.iter().map(|found| found.value) {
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
    store(keys, args.get(1), text, "json.clear");
    call.reply.unsigned(count as u64);
    Ok(())
}
