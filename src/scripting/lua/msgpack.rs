//! The `cmsgpack` library.

use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, Lua};
use super::base::put_functions;
use super::built::Built;
use crate::numbers::to_integer;

const FUNCTIONS: &[(&[u8], Function)] = &[
    (b"pack", pack),
    (b"unpack", unpack),
    (b"unpack_one", unpack_one),
    (b"unpack_limit", unpack_limit),
];

const TEXTS: &[(&[u8], &[u8])] = &[(b"_NAME", b"cmsgpack"), (b"_VERSION", b"lua-cmsgpack 0.4.0")];

/// Tables nested deeper than this are encoded as nil.
const DEPTH_MAX: u32 = 16;

/// Maximum nesting depth when decoding, which prevents a native stack overflow.
const READ_DEPTH_MAX: u32 = 1000;

/// Registers the library as a global.
pub fn open(lua: Lua) {
    lua.push_table(0, FUNCTIONS.len() + TEXTS.len());
    put_functions(lua, FUNCTIONS);
    for (name, text) in TEXTS {
        lua.push_text(text);
        lua.set_name(-2, name);
    }
    lua.set_name(GLOBALS, b"cmsgpack");
}

extern "C-unwind" fn pack(lua: Lua) -> c_int {
    if lua.top() == 0 {
        lua.refuse_argument(0, c"MessagePack pack needs input.");
    }
    let mut built = Built::begin(lua);
    for at in 1..=lua.top() {
        lua.make_room(1);
        lua.push(at);
        put(lua, &mut built, 0);
        lua.pop(1);
    }
    built.push(lua);
    1
}

/// Encodes the value on top of the stack without popping it.
fn put(lua: Lua, built: &mut Built, depth: u32) {
    lua.surcharge(3);
    lua.charge(2);
    match lua.kind(-1) {
        Kind::String => {
            let text = lua.text(-1);
            put_head(lua, built, text.len(), &[(32, 0xa0), (1 << 8, 0xd9), (1 << 16, 0xda)], 0xdb);
            built.add(lua, text);
        }
        Kind::Boolean => built.add(lua, &[if lua.boolean(-1) { 0xc3 } else { 0xc2 }]),
        Kind::Number => put_number(lua, built, lua.number(-1)),
        Kind::Table if depth < DEPTH_MAX => put_table(lua, built, depth + 1),
        _ => built.add(lua, &[0xc0]),
    }
}

/// Encodes a type tag and a length. A length below the first bound is part of the tag; a longer one
/// follows it in as few bytes as possible.
fn put_head(lua: Lua, built: &mut Built, length: usize, bounds: &[(usize, u8)], longest: u8) {
    let (within, _) = bounds[0];
    let found = bounds.iter().find(|(bound, _)| length < *bound);
    let bytes = u32::try_from(length).expect("below the arena").to_be_bytes();
    match found {
        Some((bound, kind)) if *bound == within => built.add(lua, &[kind | bytes[3]]),
        Some((256, kind)) => built.add(lua, &[*kind, bytes[3]]),
        Some((_, kind)) => built.add(lua, &[*kind, bytes[2], bytes[3]]),
        None => built.add(lua, &[longest, bytes[0], bytes[1], bytes[2], bytes[3]]),
    }
}

/// Encodes a number in its shortest lossless form.
fn put_number(lua: Lua, built: &mut Built, number: f64) {
    let integer = to_integer(number);
    let is_integer = integer as f64 == number;
    let mut room = [0; 9];
    let length = match integer {
        _ if !is_integer => float(number, &mut room),
        -32..128 => {
            room[0] = integer.to_be_bytes()[7];
            1
        }
        _ => {
            let (kind, bytes) = match integer {
                0..0x100 => (0xcc, 1),
                0x100..0x1_0000 => (0xcd, 2),
                0x1_0000..0x1_0000_0000 => (0xce, 4),
                0x1_0000_0000.. => (0xcf, 8),
                -0x80..0 => (0xd0, 1),
                -0x8000..-0x80 => (0xd1, 2),
                -0x8000_0000..-0x8000 => (0xd2, 4),
                _ => (0xd3, 8),
            };
            room[0] = kind;
            room[1..=bytes].copy_from_slice(&integer.to_be_bytes()[8 - bytes..]);
            bytes + 1
        }
    };
    built.add(lua, &room[..length]);
}

fn float(number: f64, room: &mut [u8; 9]) -> usize {
    #[expect(clippy::cast_possible_truncation, reason = "it is compared with what it was")]
    let short = number as f32;
    if f64::from(short) == number {
        room[0] = 0xca;
        room[1..5].copy_from_slice(&short.to_be_bytes());
        return 5;
    }
    room[0] = 0xcb;
    room[1..].copy_from_slice(&number.to_be_bytes());
    9
}

/// Encodes a table as an array if its keys are consecutive from 1, and otherwise as a map.
fn put_table(lua: Lua, built: &mut Built, depth: u32) {
    let (mut count, mut highest) = (0_usize, 0.0_f64);
    let mut is_list = true;
    lua.make_room(4);
    lua.push_nil();
    while lua.next(-2) {
        lua.charge(1);
        lua.pop(1);
        let key = if lua.kind(-1) == Kind::Number { lua.number(-1) } else { 0.0 };
        is_list &= key >= 1.0 && key.fract() == 0.0;
        highest = highest.max(key);
        count += 1;
    }
    let is_list = is_list && highest == count as f64;
    if is_list {
        put_head(lua, built, count, &[(16, 0x90), (1 << 16, 0xdc)], 0xdd);
        for number in 1..=c_int::try_from(count).expect("below the arena") {
            lua.get_at(-1, number);
            put(lua, built, depth);
            lua.pop(1);
        }
        return;
    }
    put_head(lua, built, count, &[(16, 0x80), (1 << 16, 0xde)], 0xdf);
    lua.push_nil();
    while lua.next(-2) {
        lua.push(-2);
        put(lua, built, depth);
        lua.pop(1);
        put(lua, built, depth);
        lua.pop(1);
    }
}

extern "C-unwind" fn unpack(lua: Lua) -> c_int {
    push_some(lua, 0, 0)
}

extern "C-unwind" fn unpack_one(lua: Lua) -> c_int {
    let start = lua.optional_integer(2, 0);
    push_some(lua, 1, start)
}

extern "C-unwind" fn unpack_limit(lua: Lua) -> c_int {
    let (limit, start) = (lua.check_integer(2), lua.optional_integer(3, 0));
    push_some(lua, limit, start)
}

/// Pushes all decoded values if `limit` and `start` are 0. Otherwise pushes the next offset (-1 at
/// the end), followed by at most `limit` values.
fn push_some(lua: Lua, limit: i64, start: i64) -> c_int {
    let text = lua.check_text(1);
    let length = i64::try_from(text.len()).expect("below the arena");
    if start < 0 || limit < 0 {
        let parts: [&[u8]; 2] = [b"Invalid request to unpack with offset of ", b" and limit of "];
        fail_with(lua, parts, [start, length]);
    }
    if start > length {
        fail_with(lua, [b"Start offset ", b" greater than input length "], [start, length]);
    }
    let is_all = limit == 0 && start == 0;
    let mut reader = Reader { rest: &text[usize::try_from(start).expect("not negative")..] };
    let mut count = 0;
    while !reader.rest.is_empty() && (is_all || i64::from(count) < limit) {
        lua.make_room(2);
        reader.push(lua, 0);
        count += 1;
    }
    if is_all {
        return count;
    }
    match reader.rest.len() {
        0 => lua.push_integer(-1),
        left => lua.push_count(text.len() - left),
    }
    lua.insert(-count - 1);
    count + 1
}

fn fail_with(lua: Lua, parts: [&[u8]; 2], numbers: [i64; 2]) -> ! {
    lua.push_position(1);
    for (part, number) in parts.iter().zip(numbers) {
        lua.push_text(part);
        lua.push_integer(number);
    }
    lua.push_text(b".");
    lua.concatenate(6);
    lua.raise()
}

/// A MessagePack decoder.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, lua: Lua, bytes: usize) -> &'a [u8] {
        let Some((taken, rest)) = self.rest.split_at_checked(bytes) else {
            lua.fail(b"Missing bytes in input.")
        };
        self.rest = rest;
        taken
    }

    /// Reads a big-endian unsigned integer of `bytes` bytes.
    fn number(&mut self, lua: Lua, bytes: usize) -> u64 {
        self.take(lua, bytes).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn length(&mut self, lua: Lua, bytes: usize) -> usize {
        usize::try_from(self.number(lua, bytes)).expect("64 bits")
    }

    /// Pushes the next value.
    fn push(&mut self, mut lua: Lua, depth: u32) {
        lua.surcharge(1);
        lua.charge(2);
        let kind = self.take(lua, 1)[0];
        match kind {
            0..0x80 => lua.push_integer(kind.into()),
            0x80..0x90 => self.push_map(lua, usize::from(kind & 15), depth),
            0x90..0xa0 => self.push_list(lua, usize::from(kind & 15), depth),
            0xa0..0xc0 => lua.push_text(self.take(lua, usize::from(kind & 31))),
            0xc0 => lua.push_nil(),
            0xc2 | 0xc3 => lua.push_boolean(kind == 0xc3),
            0xca => {
                let bits = self.number(lua, 4).to_be_bytes();
                lua.push_number(f32::from_be_bytes(*bits.last_chunk().expect("8 bytes")).into());
            }
            0xcb => lua.push_number(f64::from_bits(self.number(lua, 8))),
            0xcc..=0xcf => lua.push_number(self.number(lua, 1 << (kind - 0xcc)) as f64),
            0xd0..=0xd3 => {
                let bytes = 1 << (kind - 0xd0);
                let unused = 64 - 8 * u32::try_from(bytes).expect("at most 8");
                let number = (self.number(lua, bytes) << unused).cast_signed() >> unused;
                lua.push_integer(number);
            }
            0xd9..=0xdb => {
                let length = self.length(lua, 1 << (kind - 0xd9));
                lua.push_text(self.take(lua, length));
            }
            0xdc | 0xdd => {
                let count = self.length(lua, 2 << (kind - 0xdc));
                self.push_list(lua, count, depth);
            }
            0xde | 0xdf => {
                let count = self.length(lua, 2 << (kind - 0xde));
                self.push_map(lua, count, depth);
            }
            // The integers from -32 to -1 are an error before cluster version 4.
            0xe0.. if lua.header().is_hardened => lua.push_integer(kind.cast_signed().into()),
            _ => lua.fail(b"Bad data format in input."),
        }
    }

    fn begin(&self, lua: Lua, depth: u32) {
        if depth > READ_DEPTH_MAX || !lua.has_room(4) {
            lua.fail(b"Bad data format in input.");
        }
        lua.push_table(0, 0);
    }

    fn push_list(&mut self, lua: Lua, count: usize, depth: u32) {
        self.begin(lua, depth);
        for (number, _) in (1..).zip(0..count) {
            self.push(lua, depth + 1);
            lua.set_at(-2, number);
        }
    }

    fn push_map(&mut self, lua: Lua, count: usize, depth: u32) {
        self.begin(lua, depth);
        for _ in 0..count {
            self.push(lua, depth + 1);
            self.push(lua, depth + 1);
            if lua.kind(-2) == Kind::Nil {
                lua.fail(b"table index is nil");
            }
            lua.set(-3);
        }
    }
}
