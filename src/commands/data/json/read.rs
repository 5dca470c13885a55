//! The commands that read documents.

use std::borrow::Cow;
use std::collections::BTreeSet;

use kvorum_json::{Json, Layout, Need, Number, Type, put_string};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::{Arguments, Reply};

use super::{
    Call, Failure, JsonResult, NO_KEY, Query, SCAN_WORK, Stored, clamp, integer, missing,
    wrong_type,
};
use crate::command_error::CommandError::{ReplyTooLarge, WrongArity};
use crate::data::collection::put_element;
use crate::keyspace::Keyspace;
use crate::score;
use crate::words::is;

impl Call<'_, '_> {
    fn null(&mut self) -> JsonResult {
        self.reply.null();
        Ok(())
    }

    /// Returns the text of the first match, or with `lists` that of an array of all.
    fn text_of<'d>(
        &mut self,
        query: &Query<'_>,
        document: Stored<'d>,
        lists: bool,
    ) -> JsonResult<Option<Cow<'d, [u8]>>> {
        if query.path.is_root() {
            let text = document.json().text();
            self.work.spend(text.len() / SCAN_WORK)?;
            return Ok(Some(if lists { [b"[", text, b"]"].concat().into() } else { text.into() }));
        }
        let target = self.target(document, &query.path, Need::Value)?;
        let matches = self.matches(&target)?;
        let mut texts = matches.iter().map(|found| found.value.text());
        if !lists {
            return Ok(texts.next().map(|text| text.to_vec().into()));
        }
        let len = 2 + texts.clone().map(|text| 1 + text.len()).sum::<usize>();
        let mut list = Vec::with_capacity(
            Some(len).filter(|it| *it < self.reply.capacity_left()).ok_or(ReplyTooLarge)?,
        );
        list.push(b'[');
        for text in texts {
            list.extend_from_slice(text);
            list.push(b',');
        }
        list.pop_if(|byte| *byte == b',');
        list.push(b']');
        Ok(Some(list.into()))
    }

    /// Returns an object with the result of each path.
    fn text_of_all(&mut self, paths: &[&[u8]], document: Stored<'_>) -> JsonResult<Vec<u8>> {
        let (mut text, mut seen, mut lists) = (Vec::new(), BTreeSet::new(), false);
        for path in paths {
            lists |= !Query::parse(path)?.path.is_legacy();
        }
        for path in paths.iter().filter(|path| seen.insert(**path)) {
            if Rules::of(self.reply.cluster_version).limits_work_by_path {
                self.work.allow(document.text_len());
            }
            let value = self.text_of(&Query::parse(path)?, document, lists)?;
            text.push(if text.is_empty() { b'{' } else { b',' });
            put_string(path, &mut text);
            text.push(b':');
            text.extend_from_slice(&value.ok_or_else(|| missing(path, ""))?);
            if text.len() >= self.reply.capacity_left() {
                return Err(ReplyTooLarge.into());
            }
        }
        text.push(b'}');
        Ok(text)
    }

    /// Replies with `put` for the matches, or with null where it returns false. `put` also gets the
    /// number of children that the text of a match leaves out. For a legacy path, `error` gets the
    /// first match if that is unsuitable, or none, and returns `None` for null.
    fn inspect(
        &mut self,
        query: &Query<'_>,
        document: Stored<'_>,
        need: Need<'_>,
        error: &dyn Fn(Option<Json<'_>>) -> Option<Failure>,
        put: &dyn Fn(&mut Self, Json<'_>, usize) -> JsonResult<bool>,
    ) -> JsonResult {
        let target = self.target(document, &query.path, need)?;
        let (matches, omitted) = (self.matches(&target)?, target.omitted().iter().sum());
        if query.path.is_legacy() {
            return match matches.first().map(|first| first.value) {
                Some(value) if put(self, value, omitted)? => Ok(()),
                first => error(first).map_or_else(|| self.null(), Err),
            };
        }
        self.reply.array(matches.len());
        matches.iter().try_for_each(|found| match put(self, found.value, omitted)? {
            true => self.check_reply(),
            false => self.null(),
        })
    }

    /// Replies with the lengths of the matches of one type.
    fn put_lengths(
        &mut self,
        query: &Query<'_>,
        document: Stored<'_>,
        kind: Type,
        error: &dyn Fn(Option<Json<'_>>) -> Option<Failure>,
    ) -> JsonResult {
        self.inspect(query, document, Need::COUNT, error, &|call, value, omitted| {
            if value.kind() == kind {
                call.reply.unsigned((len_of(value) + omitted) as u64);
            }
            Ok(value.kind() == kind)
        })
    }

    /// Replies to a command on a key that does not exist.
    fn no_key(&mut self, query: &Query<'_>, error: Failure) -> JsonResult {
        if query.path.is_legacy() { self.null() } else { Err(error) }
    }

    fn put_resp(&mut self, value: Json<'_>) -> JsonResult {
        self.work.spend(2 * value.text().len())?;
        match (value.kind(), value.string(), value.number()) {
            (_, Some(string), _) => put_element(self.reply, &string)?,
            (_, _, Some(number)) => put_number(self.reply, number),
            (Type::Boolean, ..) => {
                self.reply.simple(if value.text() == b"true" { "true" } else { "false" })
            }
            (kind @ (Type::Array | Type::Object), ..) => {
                let has_names = kind == Type::Object;
                self.reply.array(1 + (len_of(value) << usize::from(has_names)));
                self.reply.simple(if has_names { "{" } else { "[" });
                for (name, child) in value.members() {
                    has_names.then(|| self.put_resp(name)).transpose()?;
                    self.put_resp(child)?;
                }
            }
            _ => self.reply.null(),
        }
        self.check_reply()
    }
}

/// Returns the number of a string's bytes, or of a container's children.
pub(super) fn len_of(value: Json<'_>) -> usize {
    value.string().map_or_else(|| value.children().count(), |string| string.len())
}

/// Appends an integer, or a double if RESP has no such integer.
pub(super) fn put_number(reply: &mut Reply<'_>, number: Number) {
    let integer = if let Number::Integer(it) = number { i64::try_from(it).ok() } else { None };
    match integer {
        Some(integer) => reply.signed(integer),
        None => score::put(reply, number.to_f64()),
    }
}

pub(super) fn get(call: &mut Call<'_, '_>, args: Arguments<'_>, keys: &dyn Keyspace) -> JsonResult {
    let (mut layout, mut words) = (Layout::default(), args.from(2));
    let (mut last, mut earlier) = (None, Vec::new());
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(WrongArity("json.get"));
        match word {
            _ if is(word, "INDENT") => layout.indent = value()?,
            _ if is(word, "NEWLINE") => layout.newline = value()?,
            _ if is(word, "SPACE") => layout.space = value()?,
            _ if is(word, "NOESCAPE") => {}
            _ if is(word, "FORMAT") => return Err("ERR the option FORMAT is not supported".into()),
            path => earlier.extend(last.replace(path)),
        }
    }
    let Some(document) = call.find(keys, args.get(1))? else { return call.null() };
    let mut text = if earlier.is_empty() {
        let query = Query::parse(last.unwrap_or(b"."))?;
        call.text_of(&query, document, !query.path.is_legacy())?.ok_or_else(|| query.missing(""))?
    } else {
        earlier.extend(last);
        call.text_of_all(&earlier, document)?.into()
    };
    if layout != Layout::default() {
        let capacity = call.reply.capacity_left();
        let formatted = layout.format(Json::new(&text), capacity);
        super::charge(call.reply, 0, formatted.as_ref().map_or(capacity, Vec::len) * SCAN_WORK)?;
        text = formatted.ok_or(ReplyTooLarge)?.into();
    }
    Ok(put_element(call.reply, &text)?)
}

pub(super) fn mget(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = Query::at(args, args.len() - 1)?;
    call.reply.array(args.len() - 2);
    for key in args.from(1).take(args.len() - 2) {
        let document = call.find(keys, key).ok().flatten();
        let text = document.map(|it| call.text_of(&query, it, !query.path.is_legacy()));
        match text.transpose()?.flatten() {
            Some(text) => put_element(call.reply, &text)?,
            None => call.reply.null(),
        }
    }
    Ok(())
}

pub(super) fn kind(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let (query, document) = (Query::at(args, 2)?, call.find(keys, args.get(1))?);
    // RESP3 has the reply of RESP2 within another array.
    call.reply.alternatives();
    call.reply.array(1);
    let start = call.reply.out.len();
    match document {
        Some(document) => {
            call.inspect(&query, document, Need::COUNT, &|_| None, &|call, value, _| {
                Ok(put_element(call.reply, value.type_name().as_bytes()).map(|()| true)?)
            })?
        }
        None => call.reply.null(),
    }
    call.reply.out.extend_from_within(start..);
    Ok(())
}

pub(super) fn strlen(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = &Query::at(args, 2)?;
    let Some(document) = call.find(keys, args.get(1))? else {
        return call.no_key(query, NO_KEY.into());
    };
    call.put_lengths(query, document, Type::String, &|first| {
        Some(first.map_or_else(|| query.missing(""), |it| wrong_type("string", it)))
    })
}

pub(super) fn arrlen(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = &Query::at(args, 2)?;
    let Some(document) = call.find(keys, args.get(1))? else {
        return call.no_key(query, NO_KEY.into());
    };
    call.put_lengths(query, document, Type::Array, &|first| {
        Some(missing(query.text, first.map_or("", |_| " or not an array")))
    })
}

pub(super) fn objlen(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = &Query::at(args, 2)?;
    let Some(document) = call.find(keys, args.get(1))? else {
        return call.no_key(query, query.missing(" or not an object"));
    };
    call.put_lengths(query, document, Type::Object, &|first| {
        first.map(|it| wrong_type("object", it))
    })
}

pub(super) fn objkeys(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = &Query::at(args, 2)?;
    let Some(document) = call.find(keys, args.get(1))? else {
        return call.no_key(query, NO_KEY.into());
    };
    let error = |first: Option<Json<'_>>| first.map(|_| query.missing(" or not an object"));
    call.inspect(query, document, Need::Value, &error, &|call, value, _| {
        if value.kind() == Type::Object {
            call.reply.array(len_of(value));
            value.members().try_for_each(|(name, _)| call.put_resp(name))?;
        }
        Ok(value.kind() == Type::Object)
    })
}

pub(super) fn resp(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = &Query::at(args, 2)?;
    let Some(document) = call.find(keys, args.get(1))? else { return call.null() };
    call.inspect(query, document, Need::Value, &|_| Some(query.missing("")), &|call, value, _| {
        call.put_resp(value).map(|()| true)
    })
}

pub(super) fn memory(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let query = &Query::at(args, 3)?;
    let Some(document) = call.find(keys, args.get(2))? else {
        if query.path.is_legacy() {
            call.reply.unsigned(0)
        } else {
            call.reply.array(0)
        }
        return Ok(());
    };
    call.inspect(query, document, Need::Value, &|_| Some(query.missing("")), &|call, value, _| {
        call.reply.unsigned(value.text().len() as u64);
        Ok(true)
    })
}

pub(super) fn arrindex(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
) -> JsonResult {
    let (query, wanted) = (&Query::at(args, 2)?, call.parse(args.get(3))?);
    let mut bounds = args.from(4).map(integer);
    let (start, stop) = (bounds.next().unwrap_or(Ok(0))?, bounds.next().unwrap_or(Ok(0))?);
    bounds.next().map_or(Ok(()), |_| Err(WrongArity("json.arrindex")))?;
    let document = call.find(keys, args.get(1))?.ok_or_else(|| missing(query.text, ""))?;
    let error = |first: Option<Json<'_>>| {
        Some(first.map_or_else(|| query.missing(""), |it| wrong_type("array", it)))
    };
    call.inspect(query, document, Need::Value, &error, &|call, array, _| {
        if array.kind() != Type::Array {
            return Ok(false);
        }
        let (len, mut found) = (len_of(array), -1);
        let end = if stop == 0 { len } else { clamp(stop, len, len) };
        let elements = (0..).zip(array.children()).take(end);
        for (index, element) in elements.skip(clamp(start, len, len.saturating_sub(1))) {
            if element.equals(wanted.json(), &mut call.work)? {
                found = index;
                break;
            }
        }
        call.reply.signed(found);
        Ok(true)
    })
}
