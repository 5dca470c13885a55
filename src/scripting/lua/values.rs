//! Conversions between RESP replies and Lua values, following Redis's rules.

use std::ffi::c_int;

use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Token, Tokenizer, encode_bulk, encode_number, parse_integer};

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
pub fn put_failure(lua: Lua, name: &[u8]) {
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

/// Pushes the next value of a neutral reply, which a command of this node wrote.
pub fn push(lua: Lua, tokens: &mut Tokenizer<'_>, is_resp3: bool) {
    const VALID: &str = "a command writes a valid reply";
    lua.make_room(6);
    match tokens.token().expect(VALID) {
        Token::Bulk(length) => lua.push_text(tokens.string(length).expect(VALID)),
        Token::Verbatim(length) => {
            push_verbatim(lua, tokens.string(length).expect(VALID), is_resp3)
        }
        Token::Integer(digits) => lua.push_integer(parse_integer(digits).expect(VALID)),
        Token::Simple(text) => push_named(lua, b"ok", text),
        Token::Error(text) => {
            push_named(lua, b"err", text);
            lua.push_boolean(true);
            lua.set_name(-2, b"ignore_error_stats_update");
        }
        Token::Null | Token::NullBulk | Token::NullArray if is_resp3 => lua.push_nil(),
        Token::Null | Token::NullBulk | Token::NullArray => lua.push_boolean(false),
        Token::Pairs(pairs) if !is_resp3 => push_flattened(lua, tokens, pairs),
        Token::Array(length) | Token::Pairs(length) => push_list(lua, tokens, length, is_resp3),
        Token::Set(length) if is_resp3 => push_members(lua, tokens, length, false),
        Token::Set(length) => push_list(lua, tokens, length, false),
        Token::Map(keys) | Token::PairedMap(keys) if is_resp3 => {
            push_members(lua, tokens, keys, true)
        }
        Token::Map(keys) => push_list(lua, tokens, 2 * keys, false),
        Token::PairedMap(keys) => push_pairs(lua, tokens, keys),
        Token::Boolean(is_true) if is_resp3 => lua.push_boolean(is_true),
        Token::Boolean(is_true) => lua.push_integer(i64::from(is_true)),
        Token::Double(text) if is_resp3 => {
            let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
            lua.push_table(0, 1);
            lua.push_number(number.expect(VALID));
            lua.set_name(-2, b"double");
        }
        Token::BigNumber(text) if is_resp3 => push_named(lua, b"big_number", text),
        Token::Double(text) | Token::BigNumber(text) => lua.push_text(text),
        Token::Unknown => unreachable!("{VALID}"),
    }
}

fn push_named(lua: Lua, name: &[u8], word: &[u8]) {
    lua.push_table(0, 2);
    lua.push_text(word);
    lua.set_name(-2, name);
}

/// Pushes an array of pairs as one flat list, as RESP2 has it.
fn push_flattened(lua: Lua, tokens: &mut Tokenizer<'_>, pairs: usize) {
    lua.push_table(2 * pairs, 0);
    for (number, at) in (1..).zip(0..2 * pairs) {
        if at % 2 == 0 {
            // Skips the header of the pair.
            tokens.token();
        }
        push(lua, tokens, false);
        lua.set_at(-2, number);
    }
}

/// Pushes the keys and values of a map as a list of pairs, as RESP2 has the reply of `XREAD`.
fn push_pairs(lua: Lua, tokens: &mut Tokenizer<'_>, pairs: usize) {
    lua.push_table(pairs, 0);
    for (number, _) in (1..).zip(0..pairs) {
        push_list(lua, tokens, 2, false);
        lua.set_at(-2, number);
    }
}

fn push_list(lua: Lua, tokens: &mut Tokenizer<'_>, count: usize, is_resp3: bool) {
    lua.push_table(count, 0);
    for (number, _) in (1..).zip(0..count) {
        push(lua, tokens, is_resp3);
        lua.set_at(-2, number);
    }
}

/// Pushes `{map = {key = value}}` or `{set = {member = true}}`.
fn push_members(lua: Lua, tokens: &mut Tokenizer<'_>, count: usize, is_map: bool) {
    lua.push_table(0, 1);
    lua.push_table(0, count);
    for _ in 0..count {
        push(lua, tokens, true);
        if is_map {
            push(lua, tokens, true);
        } else {
            lua.push_boolean(true);
        }
        lua.set(-3);
    }
    lua.set_name(-2, if is_map { b"map" } else { b"set" });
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
