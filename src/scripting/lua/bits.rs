//! The `bit` library: bitwise operations on 32-bit integers.

use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, Lua};
use super::base::put_functions;

const FUNCTIONS: &[(&[u8], Function)] = &[
    (b"tobit", tobit),
    (b"bnot", bnot),
    (b"band", band),
    (b"bor", bor),
    (b"bxor", bxor),
    (b"lshift", lshift),
    (b"rshift", rshift),
    (b"arshift", arshift),
    (b"rol", rol),
    (b"ror", ror),
    (b"bswap", bswap),
    (b"tohex", tohex),
];

/// Registers the library as a global.
pub fn open(lua: Lua) {
    lua.push_table(0, FUNCTIONS.len());
    put_functions(lua, FUNCTIONS);
    lua.set_name(GLOBALS, b"bit");
}

/// Returns the low 32 bits of an argument. Adding 2^52 + 2^51 rounds it to an integer in the low
/// bits of the mantissa.
#[expect(clippy::cast_possible_truncation, reason = "the lower half is meant")]
fn bits(lua: Lua, number: c_int) -> u32 {
    const ROUNDS_TO_ONE: f64 = 6_755_399_441_055_744.0;
    (lua.check_number(number) + ROUNDS_TO_ONE).to_bits() as u32
}

fn answer(lua: Lua, bits: u32) -> c_int {
    lua.push_integer(bits.cast_signed().into());
    1
}

fn fold(lua: Lua, join: impl Fn(u32, u32) -> u32) -> c_int {
    let first = bits(lua, 1);
    answer(lua, (2..=lua.top()).rev().fold(first, |all, at| join(all, bits(lua, at))))
}

fn shift(lua: Lua, shift: impl Fn(u32, u32) -> u32) -> c_int {
    answer(lua, shift(bits(lua, 1), bits(lua, 2) & 31))
}

extern "C-unwind" fn tobit(lua: Lua) -> c_int {
    answer(lua, bits(lua, 1))
}

extern "C-unwind" fn bnot(lua: Lua) -> c_int {
    answer(lua, !bits(lua, 1))
}

extern "C-unwind" fn band(lua: Lua) -> c_int {
    fold(lua, |one, other| one & other)
}

extern "C-unwind" fn bor(lua: Lua) -> c_int {
    fold(lua, |one, other| one | other)
}

extern "C-unwind" fn bxor(lua: Lua) -> c_int {
    fold(lua, |one, other| one ^ other)
}

extern "C-unwind" fn lshift(lua: Lua) -> c_int {
    shift(lua, |bits, by| bits << by)
}

extern "C-unwind" fn rshift(lua: Lua) -> c_int {
    shift(lua, |bits, by| bits >> by)
}

extern "C-unwind" fn arshift(lua: Lua) -> c_int {
    shift(lua, |bits, by| (bits.cast_signed() >> by).cast_unsigned())
}

extern "C-unwind" fn rol(lua: Lua) -> c_int {
    shift(lua, u32::rotate_left)
}

extern "C-unwind" fn ror(lua: Lua) -> c_int {
    shift(lua, u32::rotate_right)
}

extern "C-unwind" fn bswap(lua: Lua) -> c_int {
    answer(lua, bits(lua, 1).swap_bytes())
}

/// Formats the low digits in hexadecimal. A negative digit count selects upper case.
extern "C-unwind" fn tohex(lua: Lua) -> c_int {
    let number = bits(lua, 1);
    let count = if lua.kind(2) == Kind::None { 8 } else { bits(lua, 2).cast_signed() };
    let letters = if count < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
    let mut digits = [0; 8];
    for (place, digit) in digits.iter_mut().rev().enumerate() {
        *digit = letters[(number >> (4 * place) & 15) as usize];
    }
    lua.push_text(&digits[8 - count.unsigned_abs().min(8) as usize..]);
    1
}
