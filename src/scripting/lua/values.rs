//! Conversions between RESP replies and Lua values, following Redis's rules.

use std::ffi::c_int;

use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{encode_bulk, encode_number, pair_count, parse_integer};

use super::api::{Kind, Lua};
use crate::numbers::{digits_17, to_integer};

/// Appends an error reply. Leading and trailing line breaks are removed, and others become spaces.
pub fn put_error(out: &mut Vec<u8>, parts: &[&[u8]]) {
    let text = parts.concat();
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = text.iter().position(|byte| !is_end(byte)).unwrap_or(text.len());
    let end = text.iter().rposition(|byte| !is_end(byte)).map_or(start, |last| last + 1);
    put_line(out, b'-', &[&text[start..end]]);
}

fn put_line(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    out.push(kind);
    let bytes = parts.iter().copied().flatten();
    out.extend(bytes.map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.extend_from_slice(b"\r\n");
}

/// Appends the reply for the error on top of the stack, with the name of the script and the line.
pub fn put_failure(lua: Lua, name: &str) {
    if lua.kind(-1) != Kind::Table {
        let words = lua.text(-1);
        return lua.run(|run| put_error(run.out, &[b"ERR ", words]));
    }
    lua.get_name(-1, b"err");
    lua.get_name(-2, b"source");
    lua.get_name(-3, b"line");
    let text = |at: c_int, otherwise| match lua.kind(at) {
        Kind::String | Kind::Number => lua.text(at),
        _ => otherwise,
    };
    let (words, source, line) = (text(-3, b"ERR unknown error"), text(-2, b""), text(-1, b""));
    lua.run(|run| match source.is_empty() || line.is_empty() {
        true => put_error(run.out, &[words]),
        false => {
            let name = name.as_bytes();
            let parts = [words, b" script: ", name, b", on ", source, b":", line, b"."];
            put_error(run.out, &parts);
        }
    });
}

/// Maximum nesting depth of a reply, which prevents a native stack overflow.
const DEPTH_MAX: u32 = 1000;

/// Pops a value and appends it as a reply.
pub fn put(mut lua: Lua) {
    lua.charge(2);
    match lua.kind(-1) {
        Kind::String => {
            let text = lua.text(-1);
            lua.charge(text.len() / super::BYTES_PER_STEP);
            lua.run(|run| match text.len() + run.out.len() > REPLY_BYTES_MAX {
                true => put_error(run.out, &[b"ERR the reply is over the limit"]),
                false => encode_bulk(run.out, text),
            });
        }
        Kind::Number => {
            let number = to_integer(lua.number(-1));
            lua.run(|run| encode_number(run.out, b':', number));
        }
        Kind::Boolean => {
            let is_true = lua.boolean(-1);
            lua.run(|run| {
                run.out.extend_from_slice(match (run.is_resp3, is_true) {
                    (true, true) => b"#t\r\n",
                    (true, false) => b"#f\r\n",
                    (false, true) => b":1\r\n",
                    (false, false) => b"_\r\n",
                });
            });
        }
        Kind::Table => {
            let is_too_deep = lua.run(|run| {
                run.depth += 1;
                run.depth > DEPTH_MAX
            });
            match is_too_deep || !lua.has_room(8) {
                true => lua.run(|run| put_error(run.out, &[b"ERR reached lua stack limit"])),
                false => put_table(lua),
            }
            lua.run(|run| run.depth -= 1);
        }
        _ => lua.run(|run| run.out.extend_from_slice(b"_\r\n")),
    }
    if lua.header().is_hardened {
        lua.check_buffer(lua.run(|run| run.out.len()));
    }
    lua.pop(1);
}

/// Encodes a table. A special field such as `err` selects the reply type; the default is an array.
fn put_table(mut lua: Lua) {
    if lua.header().is_hardened && !lua.has_hash_part(-1) {
        return put_list(lua);
    }
    lua.surcharge(16);
    if let Some(words) = field(lua, b"err", Kind::String) {
        lua.run(|run| put_error(run.out, &[words]));
    } else if let Some(words) = field(lua, b"ok", Kind::String) {
        lua.run(|run| put_line(run.out, b'+', &[words]));
    } else if field(lua, b"double", Kind::Number).is_some() {
        lua.surcharge(super::libc::print_steps(17));
        let number = lua.number(-1);
        lua.run(|run| put_line(run.out, b',', &[digits_17(number).as_bytes()]));
    } else if field(lua, b"map", Kind::Table).is_some() {
        return put_members(lua, b'%');
    } else if field(lua, b"set", Kind::Table).is_some() {
        return put_members(lua, b'~');
    } else if let Some(digits) = field(lua, b"big_number", Kind::String) {
        lua.run(|run| put_line(run.out, b'(', &[digits]));
    } else if field(lua, b"verbatim_string", Kind::Table).is_some() {
        return put_verbatim(lua);
    } else {
        return put_list(lua);
    }
    lua.pop(1);
}

/// Pushes a field of the table on top of the stack if it has type `kind`. Returns its bytes, which
/// are empty unless it is a string.
fn field<'a>(lua: Lua, name: &[u8], kind: Kind) -> Option<&'a [u8]> {
    lua.get_name(-1, name);
    if lua.kind(-1) != kind {
        lua.pop(1);
        return None;
    }
    let text = if kind == Kind::String { lua.text(-1) } else { &[] };
    lua.surcharge(8 + text.len() / 2);
    Some(text)
}

fn put_list(lua: Lua) {
    let start = lua.run(|run| run.out.len());
    let mut count = 0;
    loop {
        lua.get_at(-1, count + 1);
        if lua.kind(-1) == Kind::Nil {
            break;
        }
        put(lua);
        count += 1;
    }
    lua.pop(1);
    put_head(lua, b'*', start, count);
}

/// Inserts an aggregate's header before its elements, once their count is known.
fn put_head(lua: Lua, kind: u8, start: usize, count: c_int) {
    let moved = lua.run(|run| {
        let end = run.out.len();
        encode_number(run.out, kind, count);
        run.out[start..].rotate_left(end - start);
        run.out.len() - start
    });
    lua.charge(moved / super::BYTES_PER_STEP);
}

/// Encodes the table on top of the stack as a map, or its keys as a set.
fn put_members(lua: Lua, kind: u8) {
    let start = lua.run(|run| run.out.len());
    let mut count = 0;
    lua.push_nil();
    while lua.next(-2) {
        let value = lua.top();
        lua.push(value - 1);
        put(lua);
        match kind {
            b'%' => put(lua),
            _ => lua.pop(1),
        }
        count += 1;
    }
    lua.pop(1);
    put_head(lua, kind, start, count);
}

fn put_verbatim(lua: Lua) {
    let text = field(lua, b"string", Kind::String);
    if text.is_none() {
        lua.push_nil();
    }
    lua.push(-2);
    let format = field(lua, b"format", Kind::String);
    lua.run(|run| match (text, format) {
        (Some(text), Some(format)) => {
            let mut kind = [b' '; 3];
            kind.iter_mut().zip(format).for_each(|(place, byte)| *place = *byte);
            encode_number(run.out, b'=', text.len() + 4);
            run.out.extend_from_slice(&kind);
            run.out.push(b':');
            run.out.extend_from_slice(text);
            run.out.extend_from_slice(b"\r\n");
        }
        _ => run.out.extend_from_slice(b"_\r\n"),
    });
    lua.pop(if format.is_some() { 4 } else { 3 });
}

/// Pushes the first version-neutral reply in `reply` as a Lua value, and returns the remaining
/// bytes.
pub fn push(lua: Lua, reply: &[u8], is_resp3: bool) -> &[u8] {
    lua.make_room(6);
    let end = reply.iter().position(|byte| *byte == b'\r').expect("a reply has whole lines");
    let (word, rest) = (&reply[1..end], &reply[end + 2..]);
    match reply[0] {
        b'$' => {
            let (text, rest) = rest.split_at(count(word));
            lua.push_text(text);
            return &rest[2..];
        }
        b':' => lua.push_integer(number(word)),
        b'+' => push_named(lua, b"ok", word),
        b'-' => {
            push_named(lua, b"err", word);
            lua.push_boolean(true);
            lua.set_name(-2, b"ignore_error_stats_update");
        }
        b'_' => push_null(lua, is_resp3),
        b'*' if word == b"-1" => push_null(lua, is_resp3),
        b'*' => {
            return match pair_count(word) {
                Some(pairs) if !is_resp3 => push_flattened(lua, rest, pairs),
                pairs => push_list(lua, rest, pairs.unwrap_or_else(|| count(word)), is_resp3),
            };
        }
        b'%' if pair_count(word).is_some() => {
            let pairs = count(&word[1..]);
            return if is_resp3 {
                push_members(lua, rest, pairs, true)
            } else {
                push_pairs(lua, rest, pairs)
            };
        }
        b'~' if !is_resp3 => return push_list(lua, rest, count(word), is_resp3),
        b'%' if !is_resp3 => return push_list(lua, rest, 2 * count(word), is_resp3),
        b'%' | b'~' => return push_members(lua, rest, count(word), reply[0] == b'%'),
        b'#' if is_resp3 => lua.push_boolean(word == b"t"),
        b'#' => lua.push_integer(i64::from(word == b"t")),
        b',' if is_resp3 => {
            let number = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
            lua.push_table(0, 1);
            lua.push_number(number.expect("a double is a number"));
            lua.set_name(-2, b"double");
        }
        b'(' if is_resp3 => push_named(lua, b"big_number", word),
        b',' | b'(' => lua.push_text(word),
        b'=' => {
            let (text, rest) = rest.split_at(count(word));
            push_verbatim(lua, text, is_resp3);
            return &rest[2..];
        }
        other => unreachable!("no reply begins with {other}"),
    }
    rest
}

fn number(word: &[u8]) -> i64 {
    parse_integer(word).expect("a reply has a number here")
}

fn count(word: &[u8]) -> usize {
    usize::try_from(number(word)).expect("a length is not negative")
}

fn push_null(lua: Lua, is_resp3: bool) {
    if is_resp3 { lua.push_nil() } else { lua.push_boolean(false) }
}

fn push_named(lua: Lua, name: &[u8], word: &[u8]) {
    lua.push_table(0, 2);
    lua.push_text(word);
    lua.set_name(-2, name);
}

/// Pushes an array of pairs as one flat list, as RESP2 has it.
fn push_flattened(lua: Lua, mut rest: &[u8], pairs: usize) -> &[u8] {
    lua.push_table(2 * pairs, 0);
    for (number, at) in (1..).zip(0..2 * pairs) {
        let header = if at % 2 == 0 { b"*2\r\n".len() } else { 0 };
        rest = push(lua, &rest[header..], false);
        lua.set_at(-2, number);
    }
    rest
}

/// Pushes the keys and values of a map as a list of pairs, as RESP2 has the reply of `XREAD`.
fn push_pairs(lua: Lua, mut rest: &[u8], pairs: usize) -> &[u8] {
    lua.push_table(pairs, 0);
    for (number, _) in (1..).zip(0..pairs) {
        rest = push_list(lua, rest, 2, false);
        lua.set_at(-2, number);
    }
    rest
}

fn push_list(lua: Lua, mut rest: &[u8], count: usize, is_resp3: bool) -> &[u8] {
    lua.push_table(count, 0);
    for (number, _) in (1..).zip(0..count) {
        rest = push(lua, rest, is_resp3);
        lua.set_at(-2, number);
    }
    rest
}

/// Pushes `{map = {key = value}}` or `{set = {member = true}}`.
fn push_members(lua: Lua, mut rest: &[u8], count: usize, is_map: bool) -> &[u8] {
    lua.push_table(0, 1);
    lua.push_table(0, count);
    for _ in 0..count {
        rest = push(lua, rest, true);
        if is_map {
            rest = push(lua, rest, true);
        } else {
            lua.push_boolean(true);
        }
        lua.set(-3);
    }
    lua.set_name(-2, if is_map { b"map" } else { b"set" });
    rest
}

/// `text` starts with its format, such as `txt:`.
fn push_verbatim(lua: Lua, text: &[u8], is_resp3: bool) {
    let (format, text) = (&text[..3], &text[4..]);
    if !is_resp3 {
        return lua.push_text(text);
    }
    lua.push_table(0, 1);
    push_named(lua, b"string", text);
    lua.push_text(format);
    lua.set_name(-2, b"format");
    lua.set_name(-2, b"verbatim_string");
}
