//! Step-counting versions of the `string` functions that can run long within one Lua instruction.

use std::ffi::c_int;

use super::BYTES_PER_STEP;
use super::api::{Function, GLOBALS, Kind, Lua, upvalue};
use super::base::{count_by_length, put_functions};
use super::built::Built;
use crate::pattern::{Capture, Matcher, PatternError, is_plain};

const FUNCTIONS: &[(&[u8], Function)] =
    &[(b"find", find), (b"match", match_once), (b"gmatch", gmatch), (b"gsub", gsub), (b"rep", rep)];

/// Installs the functions in `string`.
pub fn open(mut lua: Lua) {
    lua.get_name(GLOBALS, b"string");
    put_functions(lua, FUNCTIONS);
    if lua.header().is_hardened {
        // The name that `gmatch` had in Lua 5.0.
        lua.get_name(-1, b"gmatch");
        lua.set_name(-2, b"gfind");
    }
    count_by_length(lua, &[b"format", b"lower", b"reverse", b"upper"]);
    lua.pop(1);
}

/// Converts a Lua position (from 1, or negative from the end) to a byte offset.
fn offset(place: i64, length: usize) -> usize {
    let length = i64::try_from(length).expect("below the arena");
    let place = if place < 0 { place + length + 1 } else { place };
    usize::try_from((place - 1).clamp(0, length)).expect("not negative")
}

extern "C-unwind" fn rep(lua: Lua) -> c_int {
    let text = lua.check_text(1);
    let count = usize::try_from(lua.check_integer(2)).unwrap_or(0);
    let bytes = text.len().saturating_mul(count);
    lua.surcharge(4);
    lua.charge(bytes / BYTES_PER_STEP + if bytes > 0 { count / 8 } else { 0 });
    let mut built = Built::begin(lua);
    if bytes > 0 {
        built.write(lua, bytes, |out| {
            out.reserve(bytes);
            let (start, end) = (out.len(), out.len() + bytes);
            out.extend_from_slice(text);
            while out.len() < end {
                out.extend_from_within(start..out.len().min(start + end - out.len()));
            }
        });
    }
    built.push(lua);
    1
}

fn matcher<'a>(mut lua: Lua, subject: &'a [u8], pattern: &'a [u8]) -> Matcher<'a> {
    lua.surcharge(2 + pattern.len() / 4);
    let mut matcher = Matcher::new(subject, pattern, 0);
    matcher.counts_sets = lua.header().counts_loops;
    matcher
}

/// Matches at one offset, and charges the steps.
fn match_at(mut lua: Lua, matcher: &mut Matcher<'_>, place: usize, first: usize) -> Option<usize> {
    matcher.steps = lua.header().steps;
    let found = matcher.match_at(place, first);
    lua.header().steps = matcher.steps;
    match found {
        Ok(found) => found,
        Err(PatternError::Malformed(why)) => lua.fail(why.as_bytes()),
        Err(PatternError::TooLong) => {
            lua.charge(1);
            unreachable!("no steps are left")
        }
    }
}

/// Pushes a capture, or the whole match when there is none.
fn push_capture(lua: Lua, matcher: &Matcher<'_>, number: usize, whole: &[u8], subject: &[u8]) {
    match matcher.captures().get(number) {
        None if number == 0 => lua.push_text(whole),
        Some(Capture::Part(start, end)) => lua.push_text(&subject[*start..*end]),
        Some(Capture::Place(place)) => lua.push_count(place + 1),
        Some(Capture::Open(_)) => lua.fail(b"unfinished capture"),
        None => lua.fail(b"invalid capture index"),
    }
}

/// Pushes all captures. If there are none and `with_whole` is set, pushes the whole match.
fn push_captures(
    lua: Lua,
    matcher: &Matcher<'_>,
    whole: &[u8],
    subject: &[u8],
    with_whole: bool,
) -> c_int {
    let count = matcher.captures().len().max(usize::from(with_whole));
    let pushed = c_int::try_from(count).expect("at most CAPTURES_MAX");
    lua.make_room(pushed);
    (0..count).for_each(|number| push_capture(lua, matcher, number, whole, subject));
    pushed
}

extern "C-unwind" fn find(lua: Lua) -> c_int {
    look_for(lua, true)
}

extern "C-unwind" fn match_once(lua: Lua) -> c_int {
    look_for(lua, false)
}

fn look_for(lua: Lua, is_find: bool) -> c_int {
    let (subject, pattern) = (lua.check_text(1), lua.check_text(2));
    let start = offset(lua.optional_integer(3, 1), subject.len());
    if is_find && (lua.boolean(4) || is_plain(pattern)) {
        lua.surcharge(pattern.len() / 2);
        lua.charge((subject.len() - start + pattern.len()) / BYTES_PER_STEP);
        let Some(found) = memchr::memmem::find(&subject[start..], pattern) else {
            lua.push_nil();
            return 1;
        };
        lua.push_count(start + found + 1);
        lua.push_count(start + found + pattern.len());
        return 2;
    }
    let mut matcher = matcher(lua, subject, pattern);
    let first = usize::from(matcher.is_anchored());
    let last = if first == 1 { start } else { subject.len() };
    for place in start..=last {
        let Some(end) = match_at(lua, &mut matcher, place, first) else { continue };
        if !is_find {
            return push_captures(lua, &matcher, &subject[place..end], subject, true);
        }
        lua.push_count(place + 1);
        lua.push_count(end);
        return 2 + push_captures(lua, &matcher, &[], subject, false);
    }
    lua.push_nil();
    1
}

/// Returns an iterator closure over the subject, the pattern and the current offset.
extern "C-unwind" fn gmatch(lua: Lua) -> c_int {
    lua.check_text(1);
    lua.check_text(2);
    lua.set_top(2);
    lua.push_count(0);
    lua.push_function(next_match, 3);
    1
}

extern "C-unwind" fn next_match(lua: Lua) -> c_int {
    let (subject, pattern) = (lua.text(upvalue(1)), lua.text(upvalue(2)));
    let start = offset(lua.optional_integer(upvalue(3), 0) + 1, subject.len() + 1);
    let mut matcher = matcher(lua, subject, pattern);
    for place in start..=subject.len() {
        if let Some(end) = match_at(lua, &mut matcher, place, 0) {
            // Advance by one byte after an empty match.
            lua.push_count(end + usize::from(end == place));
            lua.replace(upvalue(3));
            return push_captures(lua, &matcher, &subject[place..end], subject, true);
        }
    }
    0
}

extern "C-unwind" fn gsub(lua: Lua) -> c_int {
    let (subject, pattern) = (lua.check_text(1), lua.check_text(2));
    let kind = lua.kind(3);
    if !matches!(kind, Kind::Number | Kind::String | Kind::Function | Kind::Table) {
        lua.refuse_argument(3, c"string/function/table expected");
    }
    let most = lua.optional_integer(4, i64::MAX);
    let mut matcher = matcher(lua, subject, pattern);
    let first = usize::from(matcher.is_anchored());
    let (mut built, mut place, mut count) = (Built::begin(lua), 0, 0);
    while count < most {
        let found = match_at(lua, &mut matcher, place, first);
        if let Some(end) = found {
            count += 1;
            add_replacement(lua, &mut built, &matcher, kind, place, end, subject);
        }
        match found {
            Some(end) if end > place => place = end,
            _ if place < subject.len() => {
                built.add(lua, &subject[place..=place]);
                place += 1;
            }
            _ => break,
        }
        if first == 1 {
            break;
        }
    }
    built.add(lua, &subject[place..]);
    built.push(lua);
    lua.push_integer(count);
    2
}

fn add_replacement(
    lua: Lua,
    built: &mut Built,
    matcher: &Matcher<'_>,
    kind: Kind,
    start: usize,
    end: usize,
    subject: &[u8],
) {
    let whole = &subject[start..end];
    match kind {
        Kind::Function => {
            lua.push(3);
            let arguments = push_captures(lua, matcher, whole, subject, true);
            lua.call(arguments, 1);
        }
        Kind::Table => {
            push_capture(lua, matcher, 0, whole, subject);
            lua.index(3);
        }
        _ => return add_text(lua, built, matcher, whole, subject),
    }
    match lua.kind(-1) {
        Kind::String | Kind::Number => built.add(lua, lua.text(-1)),
        Kind::Nil => built.add(lua, whole),
        Kind::Boolean if !lua.boolean(-1) => built.add(lua, whole),
        _ => {
            lua.push_position(1);
            lua.push_text(b"invalid replacement value (a ");
            lua.push_text(lua.name_of_kind(-3));
            lua.push_text(b")");
            lua.concatenate(4);
            lua.raise();
        }
    }
    lua.pop(1);
}

/// Expands a replacement string, in which `%1` is a capture and `%0` is the whole match.
fn add_text(lua: Lua, built: &mut Built, matcher: &Matcher<'_>, whole: &[u8], subject: &[u8]) {
    let mut rest = lua.text(3);
    while let Some(at) = memchr::memchr(b'%', rest) {
        lua.surcharge(2);
        built.add(lua, &rest[..at]);
        match rest.get(at + 1).copied().unwrap_or(0) {
            b'0' => built.add(lua, whole),
            digit @ b'1'..=b'9' => {
                push_capture(lua, matcher, usize::from(digit - b'1'), whole, subject);
                built.add(lua, lua.text(-1));
                lua.pop(1);
            }
            other => built.add(lua, &[other]),
        }
        rest = rest.get(at + 2..).unwrap_or(&[]);
    }
    built.add(lua, rest);
}
