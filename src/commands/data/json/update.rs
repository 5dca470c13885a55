//! The commands that change booleans, numbers, strings and arrays.

use std::collections::BTreeMap;
use std::ops::Range;

use kvorum_json::{Document, Edits, Json, Match, Need, Number, Type};
use kvorum_protocol::resp::{Arguments, Reply};

use super::read::{len_of, put_number};
use super::{Call, Failure, JsonResult, NO_KEY, Query, clamp, integer, missing, wrong_type};
use crate::data::collection::put_element;
use crate::keyspace::KeyspaceMut;

const NO_ARRAY: &str = " or not an array";

/// The result for one match.
#[derive(Clone, Copy)]
enum Changed<'d> {
    /// The match has another type.
    Skipped,
    Length(usize),
    Boolean(bool),
    Number(Number),
    Popped(Option<Json<'d>>),
}

/// A command that changes the matches of one type.
struct Update<'a> {
    event: &'static str,
    kind: Type,
    query: &'a Query<'a>,
    need: Need<'a>,
    /// Returns the error for a legacy path without such a match.
    error: fn(&Query<'_>) -> Failure,
}

/// Changes a match. It also gets the numbers of children that are left out before and after its
/// text.
type Change<'c> =
    &'c dyn for<'d> Fn(&mut Edits<'d>, Match<'d>, [usize; 2]) -> JsonResult<Changed<'d>>;

impl<'a> Update<'a> {
    /// `elements` returns those that the command needs of an array of some length.
    fn of_arrays(
        event: &'static str,
        query: &'a Query<'a>,
        elements: &'a dyn Fn(usize) -> Range<usize>,
    ) -> Update<'a> {
        let (need, error) = (Need::Children(elements), |query: &Query<'_>| query.missing(NO_ARRAY));
        Update { event, kind: Type::Array, query, need, error }
    }

    fn run(
        self,
        call: &mut Call<'_, '_>,
        keys: &mut dyn KeyspaceMut,
        key: &[u8],
        change: Change<'_>,
    ) -> JsonResult {
        let document = call.find(keys, key)?.ok_or(NO_KEY)?;
        let target = call.target(document, &self.query.path, self.need)?;
        let (matches, mut edits) = (call.matches(&target)?, Edits::new(target.json()));
        // A value that is matched several times changes once.
        let (mut results, mut firsts) = (Vec::with_capacity(matches.len()), BTreeMap::new());
        for (number, found) in matches.iter().enumerate() {
            let start = edits.range_of(found.value.text()).start;
            let first = if matches.len() > 1 { *firsts.entry(start).or_insert(number) } else { 0 };
            results.push(match results.get(first) {
                Some(earlier) => *earlier,
                None if found.value.kind() == self.kind => {
                    change(&mut edits, *found, target.omitted())?
                }
                None => Changed::Skipped,
            });
        }
        self.put_results(call.reply, &results)?;
        call.check_reply()?;
        let (text, _) = call.finish(edits)?;
        target.change(text)?.store(keys, key, self.event);
        Ok(())
    }

    fn put_results(&self, reply: &mut Reply<'_>, results: &[Changed<'_>]) -> JsonResult {
        let (is_legacy, has_numbers) = (self.query.path.is_legacy(), self.kind == Type::Number);
        // RESP3 has an array of the numbers for any path, and RESP2 their JSON text.
        if has_numbers {
            reply.alternatives();
        }
        if has_numbers || !is_legacy {
            reply.array(results.len());
            results.iter().try_for_each(|result| result.put(reply))?;
        }
        match results.iter().rfind(|result| !matches!(result, Changed::Skipped)) {
            _ if !is_legacy && has_numbers => {
                let texts = Vec::from_iter(results.iter().map(Changed::text));
                put_element(reply, &[b"[", &*texts.join(&b','), b"]"].concat())?;
            }
            _ if !is_legacy => {}
            Some(last @ (Changed::Number(_) | Changed::Boolean(_))) => {
                put_element(reply, &last.text())?
            }
            Some(last) => last.put(reply)?,
            None => match (self.error)(self.query) {
                Failure::Text(text) if has_numbers => reply.error(text.as_bytes()),
                error => return Err(error),
            },
        }
        Ok(())
    }
}

impl Changed<'_> {
    fn put(&self, reply: &mut Reply<'_>) -> JsonResult {
        match *self {
            Changed::Skipped | Changed::Popped(None) => reply.null(),
            Changed::Length(len) => reply.unsigned(len as u64),
            Changed::Boolean(is_true) => reply.unsigned(is_true.into()),
            Changed::Number(number) => put_number(reply, number),
            Changed::Popped(Some(value)) => put_element(reply, value.text())?,
        }
        Ok(())
    }

    /// Returns the JSON text of a number or a boolean, or else `null`.
    fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        match self {
            Changed::Number(number) => number.put(&mut text),
            Changed::Boolean(is_true) => text.extend(is_true.to_string().bytes()),
            _ => text.extend(Json::NULL.text()),
        }
        text
    }
}

pub(super) fn toggle(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, error) = (&Query::at(args, 2)?, |it: &Query<'_>| it.missing(" or not a bool"));
    let update =
        Update { event: "json.toggle", kind: Type::Boolean, query, need: Need::COUNT, error };
    update.run(call, keys, args.get(1), &|edits, Match { value, .. }, _| {
        let new = Changed::Boolean(value.text() != b"true");
        Ok(edits.replace(value.text(), &[&new.text()]).map(|()| new)?)
    })
}

/// `JSON.NUMINCRBY` and `JSON.NUMMULTBY`.
pub(super) fn calculate<const ADDS: bool>(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, operand) = (&Query::at(args, 2)?, call.parse(args.get(3))?.json().number());
    let error = |it: &Query<'_>| it.missing(" or does not contains a number");
    let event = if ADDS { "json.numincrby" } else { "json.nummultby" };
    let update = Update { event, kind: Type::Number, query, need: Need::COUNT, error };
    update.run(call, keys, args.get(1), &|edits, Match { value, .. }, _| {
        let new = Changed::Number(match value.number().zip(operand).ok_or("bad input number")? {
            (Number::Integer(old), Number::Integer(by)) => {
                let exact = if ADDS { old.checked_add(by) } else { old.checked_mul(by) };
                exact.and_then(Number::integer).ok_or("ERR numeric overflow")?
            }
            (old, by) => {
                let (old, by) = (old.to_f64(), by.to_f64());
                Number::float(if ADDS { old + by } else { old * by })
                    .ok_or("ERR result is not a number")?
            }
        });
        Ok(edits.replace(value.text(), &[&new.text()]).map(|()| new)?)
    })
}

pub(super) fn strappend(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (path, suffix) =
        if args.len() > 3 { (args.get(2), args.get(3)) } else { (&b"."[..], args.get(2)) };
    let (query, suffix) = (&Query::parse(path)?, call.parse(suffix)?);
    let added = suffix.json().string().map(|string| string.len());
    let error = |it: &Query<'_>| it.missing(" or not a string");
    let update =
        Update { event: "json.strappend", kind: Type::String, query, need: Need::COUNT, error };
    update.run(call, keys, args.get(1), &|edits, Match { value, .. }, _| {
        let added = added.ok_or_else(|| wrong_type("string", suffix.json()))?;
        edits.append(value, suffix.json().inner())?;
        Ok(Changed::Length(len_of(value) + added))
    })
}

/// Parses the arguments from `first` on, and joins them with commas.
fn elements(call: &mut Call<'_, '_>, args: Arguments<'_>, first: usize) -> JsonResult<Document> {
    let mut all = call.parse(args.get(first))?;
    for word in args.from(first + 1) {
        let Document { text, depth } = call.parse(word)?;
        all.text.push(b',');
        all.text.extend(text);
        all.depth = all.depth.max(depth);
    }
    Ok(all)
}

pub(super) fn arrappend(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, new) = (&Query::at(args, 2)?, elements(call, args, 3)?);
    let error = |query: &Query<'_>| missing(query.text, NO_ARRAY);
    let update = Update { error, ..Update::of_arrays("json.arrappend", query, &|len| len..len) };
    update.run(call, keys, args.get(1), &|edits, array, omitted| {
        array.admit(&new, 1)?;
        edits.append(array.value, &new.text)?;
        Ok(Changed::Length(whole_len(array, omitted) + args.len() - 3))
    })
}

fn whole_len(array: Match<'_>, [before, after]: [usize; 2]) -> usize {
    before + len_of(array.value) + after
}

pub(super) fn arrinsert(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, index, new) =
        (&Query::at(args, 2)?, integer(args.get(3))?, elements(call, args, 4)?);
    let place = |len| clamp(index, len, len)..clamp(index, len, len);
    let update = Update::of_arrays("json.arrinsert", query, &place);
    update.run(call, keys, args.get(1), &|edits, array, omitted| {
        let len = array.admit(&new, 1).map(|()| whole_len(array, omitted))?;
        match array.value.children().nth(place(len).start - omitted[0]) {
            _ if index.unsigned_abs() > len as u64 => return Err("ERR index out of bounds".into()),
            Some(next) => edits.replace(&next.text()[..0], &[&new.text, b","])?,
            None => edits.append(array.value, &new.text)?,
        }
        Ok(Changed::Length(len + args.len() - 4))
    })
}

pub(super) fn arrpop(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, index) = (&Query::at(args, 2)?, args.from(2).nth(1).map_or(Ok(-1), integer)?);
    let popped = |len: usize| {
        let position = clamp(index, len, len.saturating_sub(1));
        position..len.min(position + 1)
    };
    let update = Update::of_arrays("json.arrpop", query, &popped);
    update.run(call, keys, args.get(1), &|edits, array, omitted| {
        let position = popped(whole_len(array, omitted)).start - omitted[0];
        let element = array.value.children().nth(position);
        Ok(Changed::Popped(element.inspect(|it| edits.remove(*it, *it))))
    })
}

pub(super) fn arrtrim(
    call: &mut Call<'_, '_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> JsonResult {
    let (query, start, stop) = (&Query::at(args, 2)?, integer(args.get(3))?, integer(args.get(4))?);
    let kept = |len| {
        let start = clamp(start, len, len);
        start..(clamp(stop, len, len) + 1).clamp(start, len)
    };
    let around_removed = |len| match kept(len) {
        Range { start: 0, end } => end..len,
        Range { start, end } => 0..if end == len { start } else { len },
    };
    let update = Update::of_arrays("json.arrtrim", query, &around_removed);
    update.run(call, keys, args.get(1), &|edits, array, omitted| {
        let (len, elements) =
            (whole_len(array, omitted), (omitted[0]..).zip(array.value.children()));
        let kept = kept(len);
        for removed in [0..kept.start, kept.end..len] {
            let up_to_end = elements.clone().take(removed.end.saturating_sub(omitted[0]));
            let mut run = up_to_end.skip_while(|it| it.0 < removed.start).map(|it| it.1);
            if let Some(first) = run.next() {
                edits.remove(first, run.last().unwrap_or(first));
            }
        }
        Ok(Changed::Length(kept.len()))
    })
}
