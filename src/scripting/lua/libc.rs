//! The functions that `replaced.h` puts in the place of the C library's.
//!
//! The mathematical functions differ in their last digit between C libraries and processors, and
//! all nodes must compute the same numbers. The functions that pass over whole strings count their
//! work as steps, because one Lua instruction can compare megabytes.

use std::ffi::{CStr, c_char, c_int, c_void};

use super::api::Lua;
use super::arena::{BYTES_PER_STEP, header_of, order};

macro_rules! functions {
    ($($exported:ident = $function:ident($($argument:ident),+);)+) => {$(
        // SAFETY: no other symbol has this name.
        #[unsafe(no_mangle)]
        extern "C" fn $exported($($argument: f64),+) -> f64 {
            libm::$function($($argument),+)
        }
    )+};
}

functions! {
    kvorum_lua_pow = pow(base, exponent);
    kvorum_lua_exp = exp(x);
    kvorum_lua_log = log(x);
    kvorum_lua_log10 = log10(x);
    kvorum_lua_sin = sin(x);
    kvorum_lua_cos = cos(x);
    kvorum_lua_tan = tan(x);
    kvorum_lua_asin = asin(x);
    kvorum_lua_acos = acos(x);
    kvorum_lua_atan = atan(x);
    kvorum_lua_atan2 = atan2(y, x);
    kvorum_lua_sinh = sinh(x);
    kvorum_lua_cosh = cosh(x);
    kvorum_lua_tanh = tanh(x);
}

unsafe extern "C" {
    /// Returns the steps that Lua's loops have taken on this thread since the last call.
    pub safe fn kvorum_lua_take_steps() -> u64;
    /// Passes a block to the write barrier, which does not access it.
    pub safe fn kvorum_lua_touch_block(block: *const c_void, bytes: usize);
    fn kvorum_lua_read_number(text: *const c_char, end: *mut *mut c_char) -> f64;
    fn memcmp(one: *const c_void, other: *const c_void, bytes: usize) -> c_int;
}

/// Aborts the script if a long loop in Lua's source has used up its steps.
// SAFETY: no other symbol has this name.
#[unsafe(no_mangle)]
extern "C-unwind" fn kvorum_lua_check_steps(lua: Lua) {
    lua.charge_with_loops(0);
}

/// Compares two strings bytewise up to a NUL, regardless of the locale.
///
/// # Safety
/// Both must be Lua strings, which are NUL-terminated and in the arena.
// SAFETY: no other symbol has this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn kvorum_lua_strcoll(one: *const c_char, other: *const c_char) -> c_int {
    let (one, other) = (one.cast::<u8>(), other.cast::<u8>());
    // SAFETY: the caller is Lua, which holds no Rust reference into the arena.
    let header = unsafe { header_of(one) };
    if header.is_over {
        // Report a difference, because Lua would continue after an equal segment.
        return 1;
    }
    let mut at = 0;
    let difference = loop {
        // SAFETY: neither string has ended before `at`.
        let (one, other) = unsafe { (*one.add(at), *other.add(at)) };
        if one != other || one == 0 {
            break order(one, other);
        }
        at += 1;
    };
    header.charge_bytes(at);
    header.surcharge(1 + at / BYTES_PER_STEP);
    difference
}

/// The fixed cost of parsing a number that is not a short integer.
const READ_STEPS: usize = 64;

/// Parses a number, like `strtod`.
///
/// # Safety
/// The requirements of `strtod` apply, and `text` must be in the arena.
// SAFETY: no other symbol has this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn kvorum_lua_strtod(text: *const c_char, end: *mut *mut c_char) -> f64 {
    // SAFETY: the caller guarantees that `text` is NUL-terminated.
    if let Some((number, length)) = unsafe { short_integer(text.cast()) } {
        // SAFETY: the string has `length` digits. They are too few to count as a step.
        unsafe { *end = text.add(length).cast_mut() };
        return number;
    }
    // SAFETY: guaranteed by the caller, which holds no reference into the arena.
    unsafe {
        let header = header_of(text);
        header.surcharge(READ_STEPS + CStr::from_ptr(text).count_bytes() / 4);
        if header.is_over {
            *end = text.cast_mut();
            return 0.0;
        }
        let number = kvorum_lua_read_number(text, end);
        header.charge_bytes((*end).addr() - text.addr());
        number
    }
}

/// Returns the value and length of a string of only a few digits. This common case is ten times
/// faster here than in `strtod`.
///
/// # Safety
/// `text` must be NUL-terminated.
unsafe fn short_integer(text: *const u8) -> Option<(f64, usize)> {
    const { assert!((f64::DIGITS as usize) < BYTES_PER_STEP) };
    let mut number = 0_u64;
    for at in 0..=f64::DIGITS as usize {
        // SAFETY: the text has not ended before `at`.
        match unsafe { *text.add(at) } {
            0 => return Some((number as f64, at)),
            digit @ b'0'..=b'9' => number = number * 10 + u64::from(digit - b'0'),
            _ => break,
        }
    }
    None
}

/// Returns the steps for formatting a number with `length` digits.
pub fn print_steps(length: usize) -> usize {
    40 + 2 * length
}

/// Charges for a number that Lua has formatted, and returns `length`.
///
/// # Safety
/// `lua` must point into its arena.
// SAFETY: no other symbol has this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn kvorum_lua_printed(lua: *const c_void, length: c_int) -> c_int {
    let steps = i64::try_from(print_steps(usize::try_from(length).unwrap_or(0)));
    // SAFETY: guaranteed by the caller, Lua, which holds no reference into the arena.
    let header = unsafe { header_of(lua) };
    header.charge(steps.expect("a few"));
    // Very long numbers cost more per digit.
    header.surcharge(usize::try_from(length - 32).unwrap_or(0));
    length
}

/// Compares bytes, like `memcmp`. Lua uses it to search a hash bucket when it interns a string.
///
/// # Safety
/// The requirements of `memcmp` apply, and `other` must be in the arena.
// SAFETY: no other symbol has this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn kvorum_lua_memcmp(
    one: *const c_void,
    other: *const c_void,
    bytes: usize,
) -> c_int {
    // SAFETY: guaranteed by the caller, which holds no reference into the arena.
    unsafe {
        let header = header_of(other);
        header.charge_bytes(BYTES_PER_STEP + bytes);
        memcmp(one, other, bytes)
    }
}
