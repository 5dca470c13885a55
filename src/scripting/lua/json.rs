//! The `cjson` library.

use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, Lua, upvalue};
use super::base::put_functions;
use super::built::Built;
use super::libc::print_steps;
use crate::json::{Reader, Token, unescape};
use crate::numbers::digits;

const FUNCTIONS: &[(&[u8], Function)] = &[
    (b"encode", encode),
    (b"decode", decode),
    (b"encode_sparse_array", encode_sparse_array),
    (b"encode_max_depth", encode_max_depth),
    (b"decode_max_depth", decode_max_depth),
    (b"encode_number_precision", encode_number_precision),
    (b"encode_keep_buffer", encode_keep_buffer),
    (b"encode_invalid_numbers", encode_invalid_numbers),
    (b"decode_invalid_numbers", decode_invalid_numbers),
];

/// Registers the library as a global.
pub fn open(lua: Lua) {
    lua.push_table(0, FUNCTIONS.len() + 4);
    put_functions(lua, FUNCTIONS);
    lua.push_null();
    lua.set_name(-2, b"null");
    lua.push_text(b"cjson");
    lua.set_name(-2, b"_NAME");
    lua.push_text(b"2.1.0");
    lua.set_name(-2, b"_VERSION");
    lua.push(-1);
    lua.push_function(new, 1);
    lua.set_name(-2, b"new");
    lua.set_name(GLOBALS, b"cjson");
}

/// The `cjson` settings. A change lasts until the script ends.
#[derive(Clone, Copy)]
pub struct Settings {
    /// Whether an excessively sparse array is encoded as an object instead of raising an error.
    converts_sparse: bool,
    /// An array is excessively sparse if its highest index exceeds both `sparse_safe` and this
    /// multiple of its element count.
    sparse_ratio: i32,
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    precision: i32,
    keeps_buffer: bool,
    /// How NaN and infinity are encoded.
    odd_numbers: OddNumbers,
    takes_odd_numbers: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OddNumbers {
    Refused,
    Written,
    Null,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            keeps_buffer: true,
            odd_numbers: OddNumbers::Refused,
            takes_odd_numbers: true,
        }
    }
}

/// An upper bound for the length of a printed number.
const NUMBER_BYTES_MAX: usize = 32;

/// Caps the depth settings, to prevent a native stack overflow.
const DEPTH_MAX: i32 = 1000;

extern "C-unwind" fn new(lua: Lua) -> c_int {
    // Settings last for one script only, so a separate instance is not needed.
    lua.push(upvalue(1));
    1
}

fn check_one(lua: Lua) {
    if lua.top() != 1 {
        lua.refuse_argument(1, c"expected 1 argument");
    }
}

extern "C-unwind" fn encode(lua: Lua) -> c_int {
    check_one(lua);
    let mut built = Built::begin(lua);
    put(lua, &mut built, 0);
    built.push(lua);
    1
}

/// Encodes the value on top of the stack without popping it.
fn put(mut lua: Lua, built: &mut Built, depth: i32) {
    lua.surcharge(4);
    lua.charge(2);
    let settings = lua.header().json;
    match lua.kind(-1) {
        Kind::String => put_string(lua, built, lua.text(-1)),
        Kind::Number => put_number(lua, built, lua.number(-1), &settings),
        Kind::Boolean => built.add(lua, if lua.boolean(-1) { b"true" } else { b"false" }),
        Kind::Nil => built.add(lua, b"null"),
        Kind::Other if lua.is_null(-1) => built.add(lua, b"null"),
        Kind::Table => {
            let depth = depth + 1;
            if depth > settings.encode_depth.min(DEPTH_MAX) || !lua.has_room(5) {
                fail_at_depth(lua, b"Cannot serialise, excessive nesting (", depth, b")");
            }
            match length_of_list(lua, &settings) {
                Some(count @ 1..) => put_list(lua, built, count, depth),
                _ => put_object(lua, built, depth),
            }
        }
        _ => refuse_value(lua, b"type not supported"),
    }
}

fn fail_at_depth(lua: Lua, before: &[u8], depth: i32, behind: &[u8]) -> ! {
    lua.push_position(1);
    lua.push_text(before);
    lua.push_integer(depth.into());
    lua.push_text(behind);
    lua.concatenate(4);
    lua.raise()
}

/// Raises an error about the value on top of the stack.
fn refuse_value(lua: Lua, why: &[u8]) -> ! {
    let kind = lua.name_of_kind(-1);
    lua.push_position(1);
    lua.push_text(b"Cannot serialise ");
    lua.push_text(kind);
    lua.push_text(b": ");
    lua.push_text(why);
    lua.concatenate(5);
    lua.raise()
}

/// Returns the highest key of the table on top of the stack, if all keys are positive integers.
#[expect(clippy::cast_possible_truncation, reason = "it is compared before")]
fn length_of_list(lua: Lua, settings: &Settings) -> Option<i32> {
    let (mut highest, mut count) = (0.0, 0.0);
    lua.push_nil();
    while lua.next(-2) {
        lua.charge(1);
        lua.pop(1);
        let key = if lua.kind(-1) == Kind::Number { lua.number(-1) } else { 0.0 };
        if key < 1.0 || key.fract() != 0.0 {
            lua.pop(1);
            return None;
        }
        highest = key.max(highest);
        count += 1.0;
    }
    let is_sparse = settings.sparse_ratio > 0
        && highest > count * f64::from(settings.sparse_ratio)
        && highest > f64::from(settings.sparse_safe);
    if is_sparse && !settings.converts_sparse {
        refuse_value(lua, b"excessively sparse array");
    }
    (!is_sparse && highest <= f64::from(i32::MAX)).then_some(highest as i32)
}

fn put_list(lua: Lua, built: &mut Built, count: i32, depth: i32) {
    for number in 1..=count {
        built.add(lua, if number == 1 { b"[" } else { b"," });
        lua.get_at(-1, number);
        put(lua, built, depth);
        lua.pop(1);
    }
    built.add(lua, b"]");
}

fn put_object(mut lua: Lua, built: &mut Built, depth: i32) {
    let settings = lua.header().json;
    let mut before: &[u8] = b"{";
    lua.push_nil();
    while lua.next(-2) {
        built.add(lua, before);
        before = b",";
        match lua.kind(-2) {
            Kind::Number => {
                built.add(lua, b"\"");
                put_number(lua, built, lua.number(-2), &settings);
                built.add(lua, b"\"");
            }
            Kind::String => put_string(lua, built, lua.text(-2)),
            _ => {
                lua.pop(1);
                refuse_value(lua, b"table key must be a number or string");
            }
        }
        built.add(lua, b":");
        put(lua, built, depth);
        lua.pop(1);
    }
    built.add(lua, if before == b"{" { b"{}" } else { b"}" });
}

fn put_number(lua: Lua, built: &mut Built, number: f64, settings: &Settings) {
    if !number.is_finite() {
        match settings.odd_numbers {
            OddNumbers::Refused => {
                lua.push_number(number);
                refuse_value(lua, b"must not be NaN or Inf");
            }
            OddNumbers::Null => return built.add(lua, b"null"),
            OddNumbers::Written if number.is_nan() => return built.add(lua, b"nan"),
            OddNumbers::Written => {}
        }
    }
    let precision = usize::try_from(settings.precision).expect("it was checked");
    lua.charge(print_steps(precision));
    built.write(lua, NUMBER_BYTES_MAX, |out| {
        out.extend_from_slice(digits(number, precision).as_bytes())
    });
}

fn put_string(lua: Lua, built: &mut Built, text: &[u8]) {
    lua.charge(text.len() / 4);
    let controls = text.iter().filter(|byte| byte.is_ascii_control()).count();
    lua.surcharge(8 * controls);
    // An escape has two bytes, or six for a control character.
    built.write(lua, 2 + 2 * text.len() + 4 * controls, |out| {
        out.push(b'"');
        for &byte in text {
            let letter = match byte {
                b'"' | b'\\' | b'/' => byte,
                8 => b'b',
                b'\t' => b't',
                b'\n' => b'n',
                12 => b'f',
                b'\r' => b'r',
                0..32 | 127 => {
                    out.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                    continue;
                }
                _ => {
                    out.push(byte);
                    continue;
                }
            };
            out.extend_from_slice(&[b'\\', letter]);
        }
        out.push(b'"');
    });
}

extern "C-unwind" fn decode(mut lua: Lua) -> c_int {
    check_one(lua);
    let text = lua.check_text(1);
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        lua.fail(b"JSON parser does not support UTF-16 or UTF-32");
    }
    lua.charge(text.len() / 4);
    let takes_odd_numbers = lua.header().json.takes_odd_numbers;
    let mut reader = Reader { text, at: 0, takes_odd_numbers };
    let first = reader.next();
    push(lua, &mut reader, first, 0);
    match reader.next() {
        (Token::End, _) => 1,
        other => refuse_token(lua, b"the end", other),
    }
}

fn refuse_token(lua: Lua, expected: &[u8], (found, at): (Token<'_>, usize)) -> ! {
    lua.push_position(1);
    lua.push_text(b"Expected ");
    lua.push_text(expected);
    lua.push_text(b" but found ");
    lua.push_text(found.name().as_bytes());
    lua.push_text(b" at character ");
    lua.push_count(at + 1);
    lua.concatenate(7);
    lua.raise()
}

/// Pushes the value that begins with a token.
fn push(lua: Lua, reader: &mut Reader<'_>, first: (Token<'_>, usize), depth: i32) {
    lua.surcharge(2);
    lua.charge(2);
    match first.0 {
        Token::String(text) => push_string(lua, text),
        Token::Number(number) => lua.push_number(number),
        Token::Boolean(boolean) => lua.push_boolean(boolean),
        Token::Null => lua.push_null(),
        Token::ObjectBegin => push_object(lua, reader, depth + 1),
        Token::ArrayBegin => push_list(lua, reader, depth + 1),
        _ => refuse_token(lua, b"value", first),
    }
}

fn push_string(lua: Lua, text: &[u8]) {
    if !text.contains(&b'\\') {
        return lua.push_text(text);
    }
    let mut built = Built::begin(lua);
    built.write(lua, text.len(), |out| unescape(text, out));
    built.push(lua);
}

fn check_depth(mut lua: Lua, reader: &Reader<'_>, depth: i32) {
    if depth > lua.header().json.decode_depth.min(DEPTH_MAX) || !lua.has_room(3) {
        lua.push_position(1);
        lua.push_text(b"Found too many nested data structures (");
        lua.push_integer(depth.into());
        lua.push_text(b") at character ");
        lua.push_count(reader.at);
        lua.concatenate(5);
        lua.raise();
    }
}

fn push_object(lua: Lua, reader: &mut Reader<'_>, depth: i32) {
    check_depth(lua, reader, depth);
    lua.push_table(0, 0);
    let mut token = reader.next();
    if token.0 == Token::ObjectEnd {
        return;
    }
    loop {
        let Token::String(key) = token.0 else {
            refuse_token(lua, b"object key string", token);
        };
        push_string(lua, key);
        let colon = reader.next();
        if colon.0 != Token::Colon {
            refuse_token(lua, b"colon", colon);
        }
        let value = reader.next();
        push(lua, reader, value, depth);
        lua.set(-3);
        match reader.next() {
            (Token::ObjectEnd, _) => return,
            (Token::Comma, _) => token = reader.next(),
            other => refuse_token(lua, b"comma or object end", other),
        }
    }
}

fn push_list(lua: Lua, reader: &mut Reader<'_>, depth: i32) {
    check_depth(lua, reader, depth);
    lua.push_table(0, 0);
    let mut token = reader.next();
    if token.0 == Token::ArrayEnd {
        return;
    }
    for number in 1.. {
        push(lua, reader, token, depth);
        lua.set_at(-2, number);
        match reader.next() {
            (Token::ArrayEnd, _) => return,
            (Token::Comma, _) => token = reader.next(),
            other => refuse_token(lua, b"comma or array end", other),
        }
    }
}

// Settings: each function sets one if given an argument, and returns the current value.

/// Returns an integer argument within `least..=most`, or `before` if the argument is absent.
fn number_setting(lua: Lua, at: c_int, before: i32, least: i32, most: i32) -> i32 {
    if matches!(lua.kind(at), Kind::None | Kind::Nil) {
        return before;
    }
    let number = i32::try_from(lua.check_integer(at)).ok();
    number.filter(|number| (least..=most).contains(number)).unwrap_or_else(|| {
        lua.push_text(b"expected integer between ");
        lua.push_integer(least.into());
        lua.push_text(b" and ");
        lua.push_integer(most.into());
        lua.concatenate(4);
        lua.refuse_argument_as_on_top(at)
    })
}

fn switch(lua: Lua, at: c_int, before: bool) -> bool {
    match lua.kind(at) {
        Kind::None | Kind::Nil => before,
        Kind::Boolean => lua.boolean(at),
        _ => match lua.check_text(at) {
            b"on" => true,
            b"off" => false,
            _ => refuse_option(lua, at),
        },
    }
}

fn refuse_option(lua: Lua, at: c_int) -> ! {
    lua.push_text(b"invalid option '");
    lua.push(at);
    lua.push_text(b"'");
    lua.concatenate(3);
    lua.refuse_argument_as_on_top(at)
}

fn check_count(lua: Lua, most: c_int) {
    if lua.top() > most {
        lua.refuse_argument(most + 1, c"found too many arguments");
    }
}

extern "C-unwind" fn encode_sparse_array(mut lua: Lua) -> c_int {
    check_count(lua, 3);
    let mut settings = lua.header().json;
    settings.converts_sparse = switch(lua, 1, settings.converts_sparse);
    settings.sparse_ratio = number_setting(lua, 2, settings.sparse_ratio, 0, i32::MAX);
    settings.sparse_safe = number_setting(lua, 3, settings.sparse_safe, 0, i32::MAX);
    lua.header().json = settings;
    lua.push_boolean(settings.converts_sparse);
    lua.push_integer(settings.sparse_ratio.into());
    lua.push_integer(settings.sparse_safe.into());
    3
}

/// Updates a numeric setting and returns it to Lua.
fn change_number(mut lua: Lua, most: i32, setting: impl Fn(&mut Settings) -> &mut i32) -> c_int {
    check_count(lua, 1);
    let before = *setting(&mut lua.header().json);
    let number = number_setting(lua, 1, before, 1, most);
    *setting(&mut lua.header().json) = number;
    lua.push_integer(number.into());
    1
}

extern "C-unwind" fn encode_max_depth(lua: Lua) -> c_int {
    change_number(lua, i32::MAX, |settings| &mut settings.encode_depth)
}

extern "C-unwind" fn decode_max_depth(lua: Lua) -> c_int {
    change_number(lua, i32::MAX, |settings| &mut settings.decode_depth)
}

extern "C-unwind" fn encode_number_precision(lua: Lua) -> c_int {
    change_number(lua, 14, |settings| &mut settings.precision)
}

extern "C-unwind" fn encode_keep_buffer(mut lua: Lua) -> c_int {
    check_count(lua, 1);
    let keeps = switch(lua, 1, lua.header().json.keeps_buffer);
    lua.header().json.keeps_buffer = keeps;
    lua.push_boolean(keeps);
    1
}

extern "C-unwind" fn encode_invalid_numbers(mut lua: Lua) -> c_int {
    check_count(lua, 1);
    let before = lua.header().json.odd_numbers;
    let is_null = lua.kind(1) == Kind::String && lua.text(1) == b"null";
    let odd_numbers = match is_null {
        true => OddNumbers::Null,
        false if matches!(lua.kind(1), Kind::None | Kind::Nil) => before,
        false if switch(lua, 1, false) => OddNumbers::Written,
        false => OddNumbers::Refused,
    };
    lua.header().json.odd_numbers = odd_numbers;
    match odd_numbers {
        OddNumbers::Null => lua.push_text(b"null"),
        other => lua.push_boolean(other == OddNumbers::Written),
    }
    1
}

extern "C-unwind" fn decode_invalid_numbers(mut lua: Lua) -> c_int {
    check_count(lua, 1);
    let takes = switch(lua, 1, lua.header().json.takes_odd_numbers);
    lua.header().json.takes_odd_numbers = takes;
    lua.push_boolean(takes);
    1
}
